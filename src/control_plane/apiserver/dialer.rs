//! How the API server opens connections to nodes, pods and Services.

use futures_util::future::BoxFuture;
use std::io;
use tokio::io::{AsyncRead, AsyncWrite};

/// A bidirectional byte stream.
pub trait Wire: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Wire for T {}

pub type BoxWire = Box<dyn Wire>;

/// Opens connections to nodes and their pods.
pub trait Dialer: Send + Sync + 'static {
    /// Connects to a node's kubelet, including the TLS handshake.
    fn kubelet<'a>(&'a self, node: &'a str, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<BoxWire>>;

    /// Connects to a pod or node address, which is on `node` unless that is empty. With `tls`, the certificate is not
    /// verified.
    fn address<'a>(&'a self, node: &'a str, host: &'a str, port: u16, tls: bool) -> BoxFuture<'a, io::Result<BoxWire>>;
}
