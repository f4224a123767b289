//! HTTP/1.1 clients for connections that the caller opens.

use std::error::Error;

use http_body::Body;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

use skiff_base::service::Scope;

/// Sends requests over `stream`. A task of `scope` drives the connection until the sender is dropped and the last response
/// has been read, or until the connection is upgraded.
pub async fn client<S, B>(scope: &Scope, stream: S) -> hyper::Result<SendRequest<B>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let (sender, connection) = handshake(TokioIo::new(stream)).await?;
    #[expect(clippy::disallowed_methods, reason = "one connection")]
    scope.spawn("http client", async move {
        // A pending request returns the error as well.
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%error, "HTTP connection ended");
        }
    });
    Ok(sender)
}
