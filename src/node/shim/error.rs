//! Errors, told apart as far as containerd acts on the difference.

use std::fmt::{self, Display};

use containerd_shim_protos::ttrpc::Code;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, PartialEq)]
pub enum Error {
    NotFound(String),
    AlreadyExists(String),
    FailedPrecondition(String),
    InvalidArgument(String),
    Unimplemented(String),
    ShuttingDown,
    Cancelled,
    DeadlineExceeded,
    /// A signal has ended the OCI runtime, so it has not cleaned up.
    RuntimeKilled(String),
    Failed(String),
}

impl Error {
    pub fn code(&self) -> Code {
        match self {
            Error::NotFound(_) => Code::NOT_FOUND,
            Error::AlreadyExists(_) => Code::ALREADY_EXISTS,
            Error::FailedPrecondition(_) => Code::FAILED_PRECONDITION,
            Error::InvalidArgument(_) => Code::INVALID_ARGUMENT,
            Error::Unimplemented(_) => Code::UNIMPLEMENTED,
            Error::ShuttingDown => Code::UNAVAILABLE,
            Error::Cancelled => Code::CANCELLED,
            Error::DeadlineExceeded => Code::DEADLINE_EXCEEDED,
            Error::RuntimeKilled(_) | Error::Failed(_) => Code::UNKNOWN,
        }
    }
}

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Error::NotFound(text)
            | Error::AlreadyExists(text)
            | Error::FailedPrecondition(text)
            | Error::InvalidArgument(text)
            | Error::Unimplemented(text)
            | Error::RuntimeKilled(text)
            | Error::Failed(text) => text,
            Error::ShuttingDown => "the shim is shutting down",
            Error::Cancelled => "context canceled",
            Error::DeadlineExceeded => "context deadline exceeded",
        })
    }
}

/// Names the operation that failed.
pub trait Doing<T> {
    fn doing(self, operation: impl Display) -> Result<T>;
}

impl<T, E: Display> Doing<T> for std::result::Result<T, E> {
    fn doing(self, operation: impl Display) -> Result<T> {
        self.map_err(|error| failed(&operation, &error))
    }
}

#[cold]
fn failed(operation: &dyn Display, error: &dyn Display) -> Error {
    Error::Failed(format!("cannot {operation}: {error}"))
}
