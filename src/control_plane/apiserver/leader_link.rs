//! How a follower sends a write to the leader.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::HeaderMap;
use http::{Method, StatusCode, Uri};

use skiff_object::{Status, User};

/// A write request as it was received.
pub struct Request {
    pub method: Method,
    pub uri: Uri,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// Why forwarding failed.
pub enum NoAnswer {
    /// The peer did not receive the request or is not the leader. The write had no effect.
    Untouched(Status),
    /// The outcome is unknown.
    Lost(Status),
}

/// Forwards requests to the leader.
pub trait LeaderForwarder: Send + Sync + 'static {
    /// Forwards the request of `user`. Returns the leader's response unchanged.
    fn ask<'a>(
        &'a self,
        user: &'a User,
        request: &'a Request,
    ) -> BoxFuture<'a, Result<(StatusCode, HeaderMap, Bytes), NoAnswer>>;

    /// The name and address of a member.
    fn describe(&self, member: u64) -> String;
}
