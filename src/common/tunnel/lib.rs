//! Reverse tunnel: servers reach nodes that only make outbound connections.
//!
//! ```text
//! agent                                                      server
//!   │ POST /v1-skiff/tunnel ─────────────────────────────────► │ session: a long-running response
//!   │ ◄──────────────────── {"id":7,"target":"10.42.3.9:8443"} │ dial request
//!   │ connects to the pod                                      │
//!   │ POST /v1-skiff/tunnel/stream, x-skiff-stream: 7 ───────► │ request body: data from the pod
//!   │ ◄─────────────────────────────────────────────────────── │ response body: data to the pod
//! ```
//!
//! All of these are HTTP/2 streams of the connection on which the agent calls the API: one port, one TLS session, and
//! flow control for each stream. An agent has a session with every server that it can reach ([`ServerPool`]); a server
//! without one asks the others. An agent connects only to its own kubelet, its own addresses and its own pods.

mod agent;
mod choice;
mod failover;
mod pool;
mod relay;
mod sessions;
mod stream;

use serde::{Deserialize, Serialize};

pub use agent::Agent;
pub use pool::ServerPool;
pub use relay::{start_relay, start_shortcut};
pub use sessions::Sessions;
use stream::Connection;
pub use stream::{body_of, bytes_of, connection, outgoing, writer};

/// The endpoint at which an agent opens a session.
pub const SESSION: &str = "/v1-skiff/tunnel";
/// The endpoint at which an agent delivers a requested connection.
pub const STREAM: &str = "/v1-skiff/tunnel/stream";
/// The endpoint at which a server asks a peer whether it has a session with a node.
pub const HAS_NODE: &str = "/v1-skiff/tunnel/node";
/// The endpoint at which a server dials through a peer. The request and response bodies carry the data.
pub const CONNECT: &str = "/v1-skiff/tunnel/connect";

/// The header with the dial request's ID.
pub const STREAM_ID: &str = "x-skiff-stream";
/// The header with the dial error.
pub const STREAM_ERROR: &str = "x-skiff-stream-error";
/// The headers with the node and the target on it.
pub const NODE_NAME: &str = "x-skiff-node";
pub const TARGET: &str = "x-skiff-target";

/// The target name of the node's kubelet, regardless of its address.
pub const KUBELET: &str = "kubelet";
/// With this target, a request says that the server has dropped the connection of that ID. The end of the stream cannot
/// say so while it waits behind data that the target does not read.
const HANG_UP: &str = "hang-up";

/// A server's request for a connection on an agent's node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DialRequest {
    pub id: u64,
    /// [`KUBELET`], or an address and a port.
    pub target: String,
}
