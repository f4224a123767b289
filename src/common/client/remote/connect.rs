//! TLS connections to one server, for hyper's connection pool.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use http::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use rustls::CertificateError::{NotValidForName, NotValidForNameContext};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use skiff_transport as transport;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to the endpoint, whatever host the URI contains.
#[derive(Clone)]
pub struct Connector {
    server: transport::Connector,
    /// Cancelling it closes the existing connections.
    closing: Arc<ArcSwap<CancellationToken>>,
}

impl Connector {
    pub fn new(mut server: transport::Connector) -> Self {
        server.timeout = CONNECT_TIMEOUT;
        if let Some(tls) = &mut server.tls {
            Arc::make_mut(tls).alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        }
        Self { server, closing: Arc::default() }
    }

    /// Makes all existing connections fail.
    pub fn close_all(&self) {
        self.closing.swap(Arc::default()).cancel();
    }

    async fn connect(self) -> io::Result<TlsIo> {
        let host = self.server.host.clone();
        let closed = Box::pin(self.closing.load().child_token().cancelled_owned());
        let stream = self.server.connect().await.map_err(|error| with_remedy(error, &host))?;
        Ok(TlsIo(TokioIo::new(stream), closed))
    }
}

fn with_remedy(error: io::Error, host: &str) -> io::Error {
    match transport::tls_error(&error) {
        Some(rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
            io::Error::new(error.kind(), format!("{error}; start the server with --tls-san {host}"))
        }
        _ => error,
    }
}

impl tower_service::Service<Uri> for Connector {
    type Response = TlsIo;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TlsIo>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        Box::pin(self.clone().connect())
    }
}

pub struct TlsIo(TokioIo<transport::Connection>, Pin<Box<WaitForCancellationFutureOwned>>);

impl Connection for TlsIo {
    fn connected(&self) -> Connected {
        let is_http2 = matches!(self.0.inner(), transport::Connection::Right(tls) if tls.get_ref().1.alpn_protocol() == Some(b"h2"));
        if is_http2 { Connected::new().negotiated_h2() } else { Connected::new() }
    }
}

impl Read for TlsIo {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.0).poll_read(cx, into) {
            Poll::Pending => self.1.as_mut().poll(cx).map(|()| Err(io::ErrorKind::ConnectionAborted.into())),
            ready => ready,
        }
    }
}

impl Write for TlsIo {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_name_calls_for_tls_san() {
        let message = |why| with_remedy(io::Error::other(rustls::Error::InvalidCertificate(why)), "k.test").to_string();
        assert!(message(NotValidForName).ends_with("--tls-san k.test"));
        assert!(!message(rustls::CertificateError::Expired).contains("--tls-san"));
    }
}
