//! Certificate chains. An input has the unsigned bodies of certificates, from the peer's to the trusted one.
//!
//! They are signed here. Otherwise nearly every change would end at the signature, before the constraints.
#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use ring::signature::{Ed25519KeyPair, KeyPair};
use rustls_pki_types::CertificateDer;
use skiff_security::{tls, x509};

const NOW_SECS: i64 = 1_900_000_000;
const SEPARATOR: u8 = b'~';
const CERTIFICATES_MAX: usize = 10;
/// The algorithm identifier of Ed25519, and the headers of the bit strings that follow it.
const ED25519: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70";
const KEY_HEADER: &[u8] = b"\x03\x21\x00";
const SIGNATURE_HEADER: &[u8] = b"\x03\x41\x00";

static KEY: LazyLock<Ed25519KeyPair> = LazyLock::new(|| Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap());

fuzz_target!(|input: &[u8]| {
    let mut chain: Vec<_> = input.splitn(CERTIFICATES_MAX, |byte| *byte == SEPARATOR).map(sign).collect();
    let root = chain[chain.len() - 1].clone();
    for name in ["web.a.test", "192.0.2.1"] {
        tls::verify_name(&chain[0], &name.try_into().unwrap()).ok();
    }

    let Ok(verifier) = tls::ChainVerifier::new(std::slice::from_ref(&root)) else { return };
    let Ok(until_secs) = verifier.accepts_until(&chain, NOW_SECS) else { return };
    for end in [&chain[0], &root] {
        let info = x509::certificate_info(end).unwrap();
        assert!(info.not_before_secs <= NOW_SECS && (NOW_SECS..=info.not_after_secs).contains(&until_secs));
    }

    let mut damaged = chain[0].to_vec();
    *damaged.last_mut().unwrap() ^= 1;
    chain[0] = damaged.into();
    assert!(verifier.accepts(&chain, NOW_SECS).is_err(), "a wrong signature is accepted");
});

/// A certificate for [`KEY`], signed by it.
fn sign(body: &[u8]) -> CertificateDer<'static> {
    let mut body = body.to_vec();
    let header = [ED25519, KEY_HEADER].concat();
    let key = KEY.public_key().as_ref();
    if let Some(at) = body.windows(header.len() + key.len()).position(|it| it.starts_with(&header)) {
        body[at + header.len()..][..key.len()].copy_from_slice(key);
    }

    let content = [&body, ED25519, SIGNATURE_HEADER, KEY.sign(&body).as_ref()].concat();
    let header = match (content.len() as u16).to_be_bytes() {
        [0, low] => vec![0x30, 0x81, low],
        [high, low] => vec![0x30, 0x82, high, low],
    };
    [header, content].concat().into()
}
