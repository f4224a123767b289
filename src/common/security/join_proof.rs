//! How a server proves that it knows a join secret, to a machine whose token lacks the hash of the CA.
//!
//! Both run SPAKE2 with the secret, and the server confirms its CA certificate with the resulting key. Whoever lacks the
//! secret learns nothing from the messages, and can test one guess for each of its proofs. A machine in the middle can
//! only pass on the right certificate.

use ring::hmac;
use serde::{Deserialize, Serialize};
use spake2::{Ed25519Group, Identity, Password, Spake2};

/// A server has a server token and an agent token, and may have the bootstrap token that is asked for.
const PROOFS_MAX: usize = 3;
const MACHINE: &[u8] = b"skiff joining machine";
const SERVER: &[u8] = b"skiff server";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Challenge {
    /// One for each proof, since a run of SPAKE2 must not be used twice.
    messages: [Vec<u8>; PROOFS_MAX],
    /// The public part of a token that has the form of a bootstrap token.
    pub bootstrap_id: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub struct Proof {
    message: Vec<u8>,
    /// The HMAC of the CA certificate.
    tag: Vec<u8>,
}

/// The side of the joining machine.
pub struct Verifier([Spake2<Ed25519Group>; PROOFS_MAX]);

impl Verifier {
    pub fn start(secret: &str) -> (Self, Challenge) {
        let runs: [_; PROOFS_MAX] = std::array::from_fn(|_| {
            Spake2::start_a(&Password::new(secret), &Identity::new(MACHINE), &Identity::new(SERVER))
        });
        let messages = runs.each_ref().map(|(_, message)| message.clone());
        let bootstrap_id = secret.split_once('.').filter(|(id, rest)| id.len() == 6 && rest.len() == 16);
        (
            Self(runs.map(|(run, _)| run)),
            Challenge { messages, bootstrap_id: bootstrap_id.map(|(id, _)| id.to_owned()) },
        )
    }

    /// Returns whether somebody who knows the secret has confirmed `authority_pem`.
    pub fn accepts(self, proofs: &[Proof], authority_pem: &str) -> bool {
        self.0.into_iter().zip(proofs).any(|(run, proof)| {
            let key = run.finish(&proof.message).map(|key| hmac::Key::new(hmac::HMAC_SHA256, &key));
            key.is_ok_and(|key| hmac::verify(&key, authority_pem.as_bytes(), &proof.tag).is_ok())
        })
    }
}

impl Challenge {
    /// Returns a proof for each of the server's `secrets`, or `None` if the challenge is invalid.
    pub fn answer(&self, secrets: &[String], authority_pem: &str) -> Option<Vec<Proof>> {
        let prove = |(theirs, secret): (&Vec<u8>, &String)| {
            let (run, message) = Spake2::<Ed25519Group>::start_b(
                &Password::new(secret),
                &Identity::new(MACHINE),
                &Identity::new(SERVER),
            );
            let key = hmac::Key::new(hmac::HMAC_SHA256, &run.finish(theirs).ok()?);
            Some(Proof { message, tag: hmac::sign(&key, authority_pem.as_bytes()).as_ref().to_vec() })
        };
        self.messages.iter().zip(secrets).map(prove).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(secrets: &[&str], confirmed: &str) -> bool {
        let (verifier, challenge) = Verifier::start("sesame");
        let secrets: Vec<String> = secrets.iter().map(|secret| (*secret).to_owned()).collect();
        verifier.accepts(&challenge.answer(&secrets, confirmed).unwrap(), "the CA")
    }

    #[test]
    fn only_a_server_with_the_secret_confirms_its_authority() {
        assert!(is_accepted(&["sesame"], "the CA"));
        assert!(is_accepted(&["of servers", "of agents", "sesame"], "the CA"));

        assert!(!is_accepted(&[], "the CA"));
        assert!(!is_accepted(&["guess"], "the CA"));
        assert!(!is_accepted(&["one", "guess", "too", "sesame"], "the CA"));
        assert!(!is_accepted(&["sesame"], "the CA of the server behind a machine in the middle"));
    }

    #[test]
    fn a_recorded_proof_and_a_damaged_challenge_are_refused() {
        let secrets = ["sesame".to_owned()];
        let (_, mut challenge) = Verifier::start("sesame");
        let recorded = challenge.answer(&secrets, "the CA").unwrap();
        assert!(!Verifier::start("sesame").0.accepts(&recorded, "the CA"));

        challenge.messages[0].pop();
        assert!(challenge.answer(&secrets, "the CA").is_none());
    }
}
