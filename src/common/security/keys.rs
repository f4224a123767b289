//! Reads keys in the PEM formats of OpenSSL and Go: PKCS #8, PKCS #1 and SEC 1.

use rcgen::{KeyPair, PublicKeyData};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};

use super::der::{self, NULL, OBJECT_ID, OCTET_STRING, SEQUENCE, element};

const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01];
const EC: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
const VERSION_0: &[u8] = &[0x02, 0x01, 0x00];
/// Tag of the curve in a SEC 1 key.
const CURVE: u8 = 0xa0;

/// Why a key cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("expected a private key in PEM format")]
    Missing,
    #[error("the key is protected by a passphrase: remove it with `openssl pkey`")]
    Encrypted,
    #[error("unsupported key: expected RSA with 2048, 3072 or 4096 bits, or ECDSA with P-256 or P-384")]
    Unsupported,
}

/// Makes a key on P-256. rcgen's default is P-384, whose handshakes take several times as long.
pub fn generate() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// The first private key in `pem`.
pub(crate) fn private_key(pem: &str) -> Result<KeyPair, KeyError> {
    if pem.contains("ENCRYPTED PRIVATE KEY") || pem.contains(",ENCRYPTED") {
        return Err(KeyError::Encrypted);
    }
    key_pair(&PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| KeyError::Missing)?)
}

/// The distinct SubjectPublicKeyInfos of the private keys in `pem`, then those of its public keys.
pub(crate) fn public_keys(pem: &str) -> Result<Vec<Vec<u8>>, KeyError> {
    let private = PrivateKeyDer::pem_slice_iter(pem.as_bytes())
        .map(|key| Ok(key_pair(&key.map_err(|_| KeyError::Missing)?)?.subject_public_key_info()));
    let public = SubjectPublicKeyInfoDer::pem_slice_iter(pem.as_bytes())
        .map(|key| key.map(|key| key.to_vec()).map_err(|_| KeyError::Missing));
    let mut keys = Vec::new();
    for key in private.chain(public) {
        let key = key?;
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    Ok(keys)
}

/// The key without its PKCS #8 envelope.
pub(crate) fn unwrapped(key: &KeyPair) -> Option<&[u8]> {
    der::content(der::elements(key.serialized_der())?.get(2)?)
}

fn key_pair(key: &PrivateKeyDer<'_>) -> Result<KeyPair, KeyError> {
    pkcs8(key).and_then(|key| KeyPair::try_from(key).ok()).ok_or(KeyError::Unsupported)
}

/// ring reads PKCS #8 only, which is an envelope around the other two formats.
pub(crate) fn pkcs8(key: &PrivateKeyDer<'_>) -> Option<Vec<u8>> {
    let bytes = key.secret_der();
    let algorithm = match key {
        PrivateKeyDer::Pkcs1(_) => [element(OBJECT_ID, RSA), element(NULL, &[])],
        PrivateKeyDer::Sec1(_) => {
            let curve = der::elements(bytes)?.into_iter().find(|part| part[0] == CURVE)?;
            [element(OBJECT_ID, EC), der::content(curve)?.to_vec()]
        }
        _ => return Some(bytes.to_vec()),
    };
    Some(element(
        SEQUENCE,
        &[VERSION_0, &element(SEQUENCE, &algorithm.concat()), &element(OCTET_STRING, bytes)].concat(),
    ))
}
