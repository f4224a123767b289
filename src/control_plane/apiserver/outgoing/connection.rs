//! A TLS connection as hyper-util's pool needs it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use http::Extensions;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use tokio_rustls::client::TlsStream;

use crate::dialer::BoxWire;

pub struct PooledConnection(TokioIo<TlsStream<BoxWire>>, HasResponded);

/// Attached to each response and error of a connection.
#[derive(Clone, Default)]
struct HasResponded(Arc<AtomicBool>);

impl PooledConnection {
    pub fn new(stream: TlsStream<BoxWire>) -> Self {
        Self(TokioIo::new(stream), HasResponded::default())
    }
}

/// Records that the connection of a response with these extensions has worked.
pub fn mark_used(extensions: &mut Extensions) {
    if let Some(HasResponded(flag)) = extensions.remove() {
        flag.store(true, Ordering::Relaxed);
    }
}

/// Whether the connection has carried an earlier response.
pub fn was_used(connected: &Connected) -> bool {
    let mut extensions = Extensions::new();
    connected.get_extras(&mut extensions);
    extensions.remove().is_some_and(|HasResponded(flag)| flag.load(Ordering::Relaxed))
}

impl Connection for PooledConnection {
    fn connected(&self) -> Connected {
        Connected::new().extra(self.1.clone())
    }
}

impl Read for PooledConnection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into)
    }
}

impl Write for PooledConnection {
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
