//! Why a container does not start yet.

use skiff_object::Timestamp;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    pub reason: String,
    pub message: String,
}

impl Waiting {
    pub fn new(reason: impl Into<String>, message: impl Into<String>) -> Self {
        Self { reason: reason.into(), message: message.into() }
    }
}

/// A failed start and its retry time.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    pub waiting: Waiting,
    pub retry_at: Timestamp,
}
