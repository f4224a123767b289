//! The messages with which a server proves its join secret. Both sides read them before they know the other.
#![no_main]

use libfuzzer_sys::fuzz_target;
use skiff_security::join_proof::{Challenge, Proof, Verifier};

fuzz_target!(|input: &[u8]| {
    if let Ok(challenge) = serde_json::from_slice::<Challenge>(input) {
        challenge.answer(&["sesame".to_owned()], "the CA");
    }
    if let Ok(proofs) = serde_json::from_slice::<Vec<Proof>>(input) {
        assert!(!Verifier::start("sesame").0.accepts(&proofs, "the CA"), "a proof without the secret was accepted");
    }
});
