//! DER encoding for what rcgen cannot express.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rcgen::{Error, KeyPair, SigningKey};

const BIT_STRING: u8 = 0x03;
pub const OCTET_STRING: u8 = 0x04;
pub const NULL: u8 = 0x05;
pub const OBJECT_ID: u8 = 0x06;
pub const SEQUENCE: u8 = 0x30;
pub const SET: u8 = 0x31;

/// Fields of a certificate, by their position.
#[derive(Clone, Copy)]
pub enum Field {
    Issuer = 3,
    Subject = 5,
    PublicKey = 6,
}

/// Replaces fields of a certificate that `key` signed, and signs it again if that changed it.
pub fn replace_fields(certificate: &[u8], fields: &[(Field, &[u8])], key: &KeyPair) -> Result<Vec<u8>, Error> {
    let invalid = || Error::CouldNotParseCertificate;
    let outer = elements(certificate).and_then(|all| <[_; 3]>::try_from(all).ok());
    let [original, algorithm, _] = outer.ok_or_else(invalid)?;
    let mut parts = elements(original).ok_or_else(invalid)?;
    for (field, value) in fields {
        *parts.get_mut(*field as usize).ok_or_else(invalid)? = value;
    }
    let body = element(SEQUENCE, &parts.concat());
    if body == original {
        return Ok(certificate.to_vec());
    }
    let signature = element(BIT_STRING, &[&[0][..], &key.sign(&body)?].concat());
    Ok(element(SEQUENCE, &[&body, algorithm, &signature].concat()))
}

/// An element without its header.
pub fn content(of: &[u8]) -> Option<&[u8]> {
    let (header, len) = header(of)?;
    of.get(header..)?.get(..len)
}

/// Encodes a DER element.
pub fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let len = content.len().to_be_bytes();
    let len = &len[len.iter().take_while(|byte| **byte == 0).count()..];
    let header = match len {
        [] => vec![tag, 0],
        [short] if *short < 0x80 => vec![tag, *short],
        _ => [&[tag, 0x80 | len.len() as u8], len].concat(),
    };
    [header.as_slice(), content].concat()
}

/// The elements inside a DER element, with their headers.
pub fn elements(of: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest = content(of)?;
    let mut found = Vec::new();
    while !rest.is_empty() {
        let (header, len) = header(rest)?;
        let (one, others) = rest.split_at_checked(header.checked_add(len)?)?;
        found.push(one);
        rest = others;
    }
    Some(found)
}

/// Lengths of an element's header and content.
fn header(of: &[u8]) -> Option<(usize, usize)> {
    match *of.get(1)? {
        short @ 0..0x80 => Some((2, short.into())),
        long => {
            let bytes = of.get(2..2 + usize::from(long & 0x7f)).filter(|bytes| bytes.len() <= 4)?;
            Some((2 + bytes.len(), bytes.iter().fold(0, |len, byte| len << 8 | usize::from(*byte))))
        }
    }
}

/// A certificate in PEM.
pub fn pem(der: &[u8]) -> String {
    let text = BASE64_STANDARD.encode(der);
    let lines: Vec<&str> = (0..text.len()).step_by(64).map(|at| &text[at..text.len().min(at + 64)]).collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn der_elements_of_all_lengths_round_trip() {
        for len in [0, 1, 127, 128, 255, 256, 70_000] {
            let inner = element(0x0c, &vec![7; len]);
            let outer = element(SEQUENCE, &[&inner[..], &inner].concat());
            assert_eq!(elements(&outer).unwrap(), [&inner[..], &inner], "{len}");
            assert_eq!(elements(&outer[..outer.len() - 1]), None);
        }
    }
}
