//! Serves unary gRPC calls on a Unix socket, for plugins and for agents that monitor them.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{HeaderMap, Request, Response};
use tokio::net::{UnixListener, UnixStream};
use tonic::{Code, Status};

use super::authority;

pub(crate) const SOCKET: &str = "kubelet.sock";
/// More wait until one ends. Only root can connect.
const CONNECTIONS_MAX: usize = 128;
const CALLS_MAX: u32 = 32;
const REQUEST_BYTES_MAX: usize = 32 << 10;
/// Before each message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

pub trait Service: Sync {
    /// Answers the encoded request of a method with an encoded response.
    fn answer<'a>(&'a self, method: &'a str, request: &'a [u8]) -> BoxFuture<'a, Result<Vec<u8>, Status>>;
}

/// Replaces [`SOCKET`] in `dir`. Returns only if that fails.
pub async fn serve(dir: &Path, service: &dyn Service) -> Result<(), String> {
    let listener = bind(dir).map_err(|error| format!("cannot listen on {}: {error}", dir.join(SOCKET).display()))?;
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => connections.push(Box::pin(serve_connection(stream, service))),
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            },
            Some(()) = connections.next() => (),
        }
    }
}

pub fn decode<M: prost::Message + Default>(request: &[u8]) -> Result<M, Status> {
    M::decode(request).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn bind(dir: &Path) -> io::Result<UnixListener> {
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, fs::Permissions::from_mode(0o750))?;
    // The path may be longer than an address can be.
    let handle = File::open(dir)?;
    let path = format!("/proc/self/fd/{}/{SOCKET}", handle.as_raw_fd());
    let _ = fs::remove_file(&path);
    UnixListener::bind(path)
}

async fn serve_connection(stream: UnixStream, service: &dyn Service) {
    let (from_client, to_client) = stream.into_split();
    let (repairing, repaired) = tokio_util::io::simplex::new(REQUEST_BYTES_MAX);

    let serving = async {
        let mut builder = h2::server::Builder::new();
        let handshake = builder.max_concurrent_streams(CALLS_MAX).handshake(tokio::io::join(repaired, to_client));
        let Ok(mut connection) = handshake.await else { return };
        let mut calls = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = connection.accept() => match accepted {
                    Some(Ok((request, response))) => calls.push(answer(request, response, service)),
                    _ => return,
                },
                Some(_) = calls.next() => (),
            }
        }
    };
    tokio::select! {
        () = serving => (),
        _ = authority::copy(from_client, repairing) => (),
    }
}

async fn answer(
    request: Request<RecvStream>,
    mut response: SendResponse<Bytes>,
    service: &dyn Service,
) -> Result<(), h2::Error> {
    let (head, mut body) = request.into_parts();
    let mut bytes = Vec::new();
    while bytes.len() <= REQUEST_BYTES_MAX
        && let Some(chunk) = body.data().await
    {
        let chunk = chunk?;
        body.flow_control().release_capacity(chunk.len())?;
        bytes.extend_from_slice(&chunk);
    }
    let result = match bytes.split_at_checked(PREFIX_BYTES) {
        _ if bytes.len() > REQUEST_BYTES_MAX => Err(Status::resource_exhausted("the request is too large")),
        Some(([0, ..], message)) => service.answer(head.uri.path(), message).await,
        _ => Err(Status::unimplemented("expected one message without compression")),
    };

    let mut head = Response::new(());
    head.headers_mut().insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static("application/grpc"));
    let mut stream = response.send_response(head, false)?;
    if let Ok(message) = &result {
        stream.send_data([&[0][..], &(message.len() as u32).to_be_bytes(), message].concat().into(), false)?;
    }
    let mut trailers = HeaderMap::new();
    let _ = result.err().unwrap_or_else(|| Status::new(Code::Ok, "")).add_header(&mut trailers);
    stream.send_trailers(trailers)
}
