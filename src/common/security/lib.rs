//! Keys, certificates and tokens.
//!
//! This module authenticates users. What they may do is decided in `api`.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "a test fails if its tasks panic"))]

mod bundle;
pub mod ca;
pub mod csr;
mod der;
pub mod dynamic_certificate;
pub mod encryption;
pub mod join;
pub mod join_proof;
pub mod jwt;
pub mod keys;
pub mod kubeconfig;
mod managed_certificate;
pub mod node_password;
pub mod pki;
mod requested;
pub mod rotation;
pub mod sealed;
pub mod tls;
mod token_key;
pub mod tokens;
pub mod x509;

use std::path::{Path, PathBuf};

use skiff_base::fs::FileError;
use skiff_base::text;

/// Why keys or certificates cannot be created, read or used.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("cannot create {what}")]
    Make { what: String, source: rcgen::Error },
    #[error("{what} is invalid: {why}")]
    Damaged { what: String, why: String },
    #[error("this machine's clock is wrong ({day}): set it, then start again")]
    Clock { day: String },
    #[error("no CA certificates found: install the package ca-certificates, or configure a CA file")]
    NoSystemRoots,
    #[error("cannot set up TLS")]
    Tls(#[from] rustls::Error),
}

impl SecurityError {
    fn damaged(what: impl Into<String>, why: impl std::fmt::Display) -> Self {
        Self::Damaged { what: what.into(), why: why.to_string() }
    }
}

/// A certificate and its private key in PEM.
#[derive(Clone)]
pub struct Identity {
    /// The leaf certificate, followed by intermediate ones.
    pub certificate: String,
    pub key: String,
}

/// Reads a file that a user may have written, in any encoding. `None` if it does not exist.
pub fn read_pem(path: &Path) -> Result<Option<String>, SecurityError> {
    match text::read(path) {
        Ok(pem) => Ok(Some(pem)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
            Err(SecurityError::damaged(path.display().to_string(), format!("expected PEM format: {error}")))
        }
        Err(source) => Err(SecurityError::Read { path: path.to_owned(), source }),
    }
}

/// Random bytes from the operating system, for keys and secrets.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    use ring::rand::SecureRandom;
    let mut bytes = [0; N];
    // Fails only if the kernel has no random number generator.
    ring::rand::SystemRandom::new().fill(&mut bytes).expect("the operating system provides random bytes");
    bytes
}

/// Compares secrets in constant time.
pub fn same_secret(one: &[u8], other: &[u8]) -> bool {
    // Comparing digests hides the length, too.
    use sha2::{Digest, Sha256};
    let (one, other) = (Sha256::digest(one), Sha256::digest(other));
    one.iter().zip(other).fold(0, |differ, (a, b)| differ | (a ^ b)) == 0
}
