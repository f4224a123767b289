//! Checks that certificate and key of a TLS secret match, like Go's `crypto/tls`.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ring::signature::{Ed25519KeyPair, KeyPair};
use x509_parser::parse_x509_certificate;

const RSA: &str = "1.2.840.113549.1.1.1";
const EC: &str = "1.2.840.10045.2.1";
const ED25519: &str = "1.3.101.112";

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const OBJECT_ID: u8 = 0x06;
const SEQUENCE: u8 = 0x30;
/// Tag of the public key in an EC private key.
const EC_PUBLIC: u8 = 0xA1;

/// The parts of a public key that are compared.
#[derive(Debug, PartialEq)]
enum PublicKey {
    /// Modulus and exponent.
    Rsa([Vec<u8>; 2]),
    /// The point; `None` if the private key does not include it.
    Ec(Option<Vec<u8>>),
    Ed25519(Vec<u8>),
}

/// Fails with the message of Go's `tls.X509KeyPair`.
pub fn check_pair(certificate: &[u8], key: &[u8]) -> Result<(), String> {
    let certificate = find_certificate(pem_blocks(certificate))?;
    let key = find_key(pem_blocks(key))?;
    let certificate = public_of_certificate(&certificate)?;
    match (&certificate, &public_of_key(&key).ok_or("tls: failed to parse private key")?) {
        (PublicKey::Ec(_), PublicKey::Ec(None)) => Ok(()),
        (public, private) if std::mem::discriminant(public) != std::mem::discriminant(private) => {
            Err("tls: private key type does not match public key type".into())
        }
        (public, private) if public != private => Err("tls: private key does not match public key".into()),
        _ => Ok(()),
    }
}

fn find_certificate(blocks: Vec<(String, Vec<u8>)>) -> Result<Vec<u8>, String> {
    let labels: Vec<String> = blocks.iter().map(|(label, _)| label.clone()).collect();
    if let Some((_, der)) = blocks.into_iter().find(|(label, _)| label == "CERTIFICATE") {
        return Ok(der);
    }
    Err(match labels.as_slice() {
        [] => "tls: failed to find any PEM data in certificate input".into(),
        [one] if one.ends_with("PRIVATE KEY") => {
            "tls: failed to find certificate PEM data in certificate input, but did \
             find a private key; PEM inputs may have been switched"
                .into()
        }
        labels => format!(
            "tls: failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks of the \
             following types: [{}]",
            labels.join(" ")
        ),
    })
}

fn find_key(blocks: Vec<(String, Vec<u8>)>) -> Result<Vec<u8>, String> {
    let labels: Vec<String> = blocks.iter().map(|(label, _)| label.clone()).collect();
    let is_key = |label: &str| label == "PRIVATE KEY" || label.ends_with(" PRIVATE KEY");
    if let Some((_, der)) = blocks.into_iter().find(|(label, _)| is_key(label)) {
        return Ok(der);
    }
    Err(match labels.as_slice() {
        [] => "tls: failed to find any PEM data in key input".into(),
        [one] if one == "CERTIFICATE" => {
            "tls: found a certificate rather than a key in the PEM for the private key".into()
        }
        labels => format!(
            "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping PEM blocks \
             of the following types: [{}]",
            labels.join(" ")
        ),
    })
}

/// Label and content of every complete block.
fn pem_blocks(text: &[u8]) -> Vec<(String, Vec<u8>)> {
    let text = String::from_utf8_lossy(text);
    let mut blocks = Vec::new();
    let mut rest = &*text;
    while let Some((_, found)) = rest.split_once("-----BEGIN ") {
        rest = found;
        let Some((label, body)) = found.split_once("-----") else { break };
        let Some((body, after)) = body.split_once(&format!("-----END {label}-----")) else { continue };
        // Headers end with an empty line.
        let body = match body.split_once("\n\n") {
            Some((headers, body)) if headers.contains(':') => body,
            _ => body,
        };
        let base64: String = body.split_whitespace().collect();
        if let Ok(der) = BASE64_STANDARD.decode(base64) {
            blocks.push((label.to_owned(), der));
            rest = after;
        }
    }
    blocks
}

fn public_of_certificate(der: &[u8]) -> Result<PublicKey, String> {
    let (_, certificate) = parse_x509_certificate(der).map_err(|_| "x509: malformed certificate")?;
    let key = certificate.public_key();
    let bits = key.subject_public_key.data.as_ref();
    match key.algorithm.algorithm.to_id_string().as_str() {
        RSA => rsa(bits).map(PublicKey::Rsa).ok_or_else(|| "x509: invalid RSA public key".into()),
        EC => Ok(PublicKey::Ec(Some(bits.to_vec()))),
        ED25519 => Ok(PublicKey::Ed25519(bits.to_vec())),
        _ => Err("tls: unknown public key algorithm".into()),
    }
}

/// Parses a private key in PKCS #1, PKCS #8 or SEC 1.
fn public_of_key(der: &[u8]) -> Option<PublicKey> {
    let key = expect(&mut &*der, SEQUENCE)?;
    let mut rest = key;
    expect(&mut rest, INTEGER)?; // the version
    match *rest.first()? {
        INTEGER => Some(PublicKey::Rsa([expect(&mut rest, INTEGER)?.to_vec(), expect(&mut rest, INTEGER)?.to_vec()])),
        SEQUENCE => {
            let algorithm = expect(&mut expect(&mut rest, SEQUENCE)?, OBJECT_ID)?;
            let inner = expect(&mut rest, OCTET_STRING)?;
            if algorithm == [0x2B, 0x65, 0x70] {
                let pair = Ed25519KeyPair::from_seed_unchecked(expect(&mut &*inner, OCTET_STRING)?).ok()?;
                return Some(PublicKey::Ed25519(pair.public_key().as_ref().to_vec()));
            }
            public_of_key(inner)
        }
        OCTET_STRING => {
            let mut public = None;
            while let Some((tag, value)) = next(&mut rest) {
                if tag == EC_PUBLIC {
                    // The first byte counts unused bits.
                    public = expect(&mut &*value, BIT_STRING)?.get(1..).map(<[u8]>::to_vec);
                }
            }
            Some(PublicKey::Ec(public))
        }
        _ => None,
    }
}

fn rsa(der: &[u8]) -> Option<[Vec<u8>; 2]> {
    let mut rest = expect(&mut &*der, SEQUENCE)?;
    Some([expect(&mut rest, INTEGER)?.to_vec(), expect(&mut rest, INTEGER)?.to_vec()])
}

/// Reads the next DER value if it has this tag.
fn expect<'d>(der: &mut &'d [u8], tag: u8) -> Option<&'d [u8]> {
    next(der).filter(|(found, _)| *found == tag).map(|(_, value)| value)
}

/// Reads the next DER value: tag and content.
fn next<'d>(der: &mut &'d [u8]) -> Option<(u8, &'d [u8])> {
    let (&[tag, first], rest) = der.split_first_chunk::<2>()?;
    let (len, rest) = match usize::from(first) {
        len @ 0..0x80 => (len, rest),
        long => {
            let (digits, rest) = rest.split_at_checked(long - 0x80).filter(|(digits, _)| digits.len() <= 4)?;
            (digits.iter().fold(0, |len, digit| len << 8 | usize::from(*digit)), rest)
        }
    };
    let (value, rest) = rest.split_at_checked(len)?;
    *der = rest;
    Some((tag, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_pairs_are_checked_for_each_algorithm() {
        let mut keys = Vec::new();
        for algorithm in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519] {
            let key = rcgen::KeyPair::generate_for(algorithm).unwrap();
            let certificate = rcgen::CertificateParams::new(["a".to_owned()]).unwrap().self_signed(&key).unwrap().pem();
            keys.push((certificate, key.serialize_pem()));
        }
        for (at, (certificate, _)) in keys.iter().enumerate() {
            for (other, (_, key)) in keys.iter().enumerate() {
                let expected = match (at == other, [at, other].contains(&2)) {
                    (true, _) => Ok(()),
                    (_, true) => Err("tls: private key type does not match public key type".to_owned()),
                    _ => Err("tls: private key does not match public key".to_owned()),
                };
                assert_eq!(check_pair(certificate.as_bytes(), key.as_bytes()), expected, "{at} {other}");
            }
        }
        let (certificate, key) = (keys[0].0.as_bytes(), keys[0].1.as_bytes());
        let refused = |certificate, key| check_pair(certificate, key).unwrap_err();
        assert_eq!(refused(b"a", b"a"), "tls: failed to find any PEM data in certificate input");
        assert_eq!(refused(certificate, b""), "tls: failed to find any PEM data in key input");
        assert!(refused(key, certificate).ends_with("PEM inputs may have been switched"));
        assert!(refused(certificate, certificate).starts_with("tls: found a certificate rather than a key"));
    }

    /// A short key; only its public numbers are read.
    #[test]
    fn rsa_keys_are_compared_by_modulus_and_exponent() {
        let key = [0x30, 0x09, 0x02, 0x01, 0x00, 0x02, 0x01, 0x0F, 0x02, 0x01, 0x03];
        let public = [0x30, 0x06, 0x02, 0x01, 0x0F, 0x02, 0x01, 0x03];
        assert_eq!(public_of_key(&key), rsa(&public).map(PublicKey::Rsa));
    }
}
