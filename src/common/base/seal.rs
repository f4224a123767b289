//! The interface between the store and encryption at rest.
//!
//! The store knows only resources and bytes. Implementations of [`Seal`] choose the keys.

use std::sync::Arc;

/// Why data cannot be encrypted or decrypted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    #[error("encrypted with key {key:?}, which this server does not have")]
    NoKey { key: String },
    #[error("cannot decrypt with key {key:?}: the data was modified or moved")]
    Damaged { key: String },
    #[error("unknown encryption format")]
    Format,
    #[error("key {key:?} cannot encrypt")]
    Refused { key: String },
}

/// Authenticated encryption of the store's data.
pub trait Seal: Send + Sync + 'static {
    /// Identifies the current keys and rules, also after a restart. Zero if nothing is encrypted. It changes when data
    /// would be encrypted differently.
    fn generation(&self) -> u64;
    /// Whether objects of `resource` (`secrets`, `widgets.example.com`) are encrypted.
    fn covers(&self, resource: &str) -> bool;
    /// Encrypts objects of `resource`. Decryption needs the same `context`.
    fn seal(&self, resource: &str, plain: &[u8], context: &[u8]) -> Result<Vec<u8>, SealError>;
    fn open(&self, sealed: &[u8], context: &[u8]) -> Result<Vec<u8>, SealError>;
    /// A copy with the current keys and rules, which later changes do not affect.
    fn now(&self) -> SealRef;
}

pub type SealRef = Arc<dyn Seal>;

/// Encrypts nothing and has no keys.
pub struct NoSeal;

impl NoSeal {
    pub fn shared() -> SealRef {
        Arc::new(Self)
    }
}

impl Seal for NoSeal {
    fn generation(&self) -> u64 {
        0
    }

    fn covers(&self, _resource: &str) -> bool {
        false
    }

    fn seal(&self, _resource: &str, plain: &[u8], _context: &[u8]) -> Result<Vec<u8>, SealError> {
        Ok(plain.to_vec())
    }

    fn open(&self, sealed: &[u8], _context: &[u8]) -> Result<Vec<u8>, SealError> {
        Err(SealError::NoKey { key: key_of(sealed).ok_or(SealError::Format)? })
    }

    fn now(&self) -> SealRef {
        Self::shared()
    }
}

/// The name of the key. It is the first part of encrypted data, so that an error can name a missing key.
///
/// ```text
/// sealed = length:u8 name rest
/// ```
pub fn key_of(sealed: &[u8]) -> Option<String> {
    Some(split_key(sealed)?.0.to_owned())
}

pub fn split_key(sealed: &[u8]) -> Option<(&str, &[u8])> {
    let (len, rest) = sealed.split_first()?;
    let (name, rest) = rest.split_at_checked(usize::from(*len))?;
    Some((std::str::from_utf8(name).ok()?, rest))
}
