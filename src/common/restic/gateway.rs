//! How a node reaches the repositories, which only servers can open.

use futures_util::future::BoxFuture;

use crate::Body;

/// Sends a request to one of the servers. The caller sets the path and the ticket's header.
pub trait Gateway: Send + Sync + 'static {
    fn send(&self, request: http::Request<Body>) -> BoxFuture<'_, std::io::Result<http::Response<Body>>>;
}
