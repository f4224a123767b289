//! Requests between servers.
//!
//! The store knows other servers only by ID. Its caller provides a [`Network`] that finds them and delivers requests
//! to their [`super::Store::answer`]. Requests may be lost, repeated and delayed.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// Maximum size of a request or response.
pub const BODY_BYTES_MAX: usize = 32 << 20;

/// Delivers requests to other servers.
pub trait Network: Send + Sync + 'static {
    /// Sends a request to server `to` and returns its response.
    fn ask(&self, to: u64, ask: PeerRequest, body: Bytes) -> BoxFuture<'static, Result<Bytes, NetworkError>>;
}

pub type NetworkRef = Arc<dyn Network>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerRequest {
    /// Raft messages. The response is empty.
    Messages,
    /// The next part of a snapshot.
    State,
    /// Volatile writes of the leader. The response says whether the server has taken them.
    Renewals,
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NetworkError {
    #[error("address of server {id:x} is unknown")]
    NoAddress { id: u64 },
    #[error("server {id:x} is unreachable: {why}")]
    Unreachable { id: u64, why: String },
    #[error("server {id:x} rejected the request: {why}")]
    Refused { id: u64, why: String },
}

/// The network of a single server: no other server exists.
pub(super) struct NoPeers;

impl Network for NoPeers {
    fn ask(&self, to: u64, _ask: PeerRequest, _body: Bytes) -> BoxFuture<'static, Result<Bytes, NetworkError>> {
        Box::pin(std::future::ready(Err(NetworkError::NoAddress { id: to })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_single_server_has_no_address_of_another() {
        assert_eq!(NoPeers.ask(2, PeerRequest::Messages, Bytes::new()).await, Err(NetworkError::NoAddress { id: 2 }));
    }
}
