//! gRPC calls to a plugin's Unix socket.

use std::fs::{File, OpenOptions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::OFlag;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Status};

use skiff_base::error::ErrorChain;

/// Where plugins create their sockets, in the kubelet's directory.
pub const REGISTRY: &str = "plugins_registry";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Of a plugin's message in an Event.
const MESSAGE_CHARS_MAX: usize = 1024;

#[derive(Clone, PartialEq, prost::Message)]
pub struct Empty {}

pub struct Connection {
    channel: Channel,
    /// The path of a socket may be longer than an address can be, so the channel uses this handle.
    _socket: File,
}

/// A failed call, as Go's gRPC prints it.
#[derive(Debug, thiserror::Error)]
#[error("rpc error: code = {code:?} desc = {message}")]
pub struct CallError {
    pub code: Code,
    message: String,
}

impl Connection {
    pub async fn open(path: &Path) -> Result<Self, CallError> {
        let failed = |error: &dyn std::fmt::Display| CallError {
            code: Code::Unavailable,
            message: format!("cannot connect to {}: {error}", path.display()),
        };
        let socket = OpenOptions::new().read(true).custom_flags(OFlag::O_PATH.bits()).open(path);
        let socket = socket.map_err(|error| failed(&error))?;

        let handle = PathBuf::from(format!("/proc/self/fd/{}", socket.as_raw_fd()));
        let dialed = tokio::time::timeout(CONNECT_TIMEOUT, crate::client::dial(&handle)).await;
        let channel = dialed.map_err(|error| failed(&error))?.map_err(|error| failed(&ErrorChain(&error)))?;
        Ok(Self { channel, _socket: socket })
    }

    /// The plugin learns the timeout too.
    pub async fn call<Q, R>(&self, method: &'static str, request: Q, timeout: Duration) -> Result<R, CallError>
    where
        Q: prost::Message + 'static,
        R: prost::Message + Default + 'static,
    {
        let mut client = tonic::client::Grpc::new(self.channel.clone());
        let mut request = tonic::Request::new(request);
        request.set_timeout(timeout);

        let call = async {
            client.ready().await.map_err(|error| Status::unavailable(ErrorChain(&error).to_string()))?;
            client.unary(request, PathAndQuery::from_static(method), tonic_prost::ProstCodec::default()).await
        };
        let late = |_| Status::deadline_exceeded(format!("no answer within {timeout:?}"));
        let answer = tokio::time::timeout(timeout, call).await.map_err(late).flatten();
        Ok(answer.map_err(CallError::from)?.into_inner())
    }

    /// Calls a method without arguments that answers for as long as the plugin runs.
    pub async fn watch<R>(&self, method: &'static str) -> Result<tonic::Streaming<R>, CallError>
    where
        R: prost::Message + Default + 'static,
    {
        let mut client = tonic::client::Grpc::new(self.channel.clone());
        client.ready().await.map_err(|error| Status::unavailable(ErrorChain(&error).to_string()))?;
        let request = tonic::Request::new(Empty {});
        let answer =
            client.server_streaming(request, PathAndQuery::from_static(method), tonic_prost::ProstCodec::default());
        Ok(answer.await?.into_inner())
    }
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        // Only the errors of the transport have a source. They say nothing about what the plugin has done.
        match std::error::Error::source(&status) {
            Some(cause) if crate::client::has_expired(&status) => {
                Self { code: Code::DeadlineExceeded, message: ErrorChain(cause).to_string() }
            }
            Some(cause) => Self { code: Code::Unavailable, message: ErrorChain(cause).to_string() },
            None => Self { code: status.code(), message: status.message().chars().take(MESSAGE_CHARS_MAX).collect() },
        }
    }
}

impl CallError {
    /// Whether the operation has ended, as opposed to possibly still running in the plugin.
    pub fn is_final(&self) -> bool {
        use Code::{Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable};
        !matches!(self.code, Aborted | Cancelled | DeadlineExceeded | ResourceExhausted | Unavailable)
    }
}
