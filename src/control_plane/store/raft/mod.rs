//! Consensus and log: makes proposals durable, replicates and applies them. The only module that names raft and
//! raft-engine.

mod driver;
mod engine_files;
mod frames;
mod handle;
mod inspect;
mod log;
mod membership;
mod node;
mod peers;
mod queue;
mod recover;
mod renewals;
mod snapshot_transfer;
mod status;
mod storage;
mod transport;

pub use driver::RewriteError;
pub(super) use driver::{Driver, Shared};
pub(super) use handle::Handle;
pub use membership::{Change, ChangeError, Members};
pub(super) use peers::Peers;
pub(super) use queue::Input;
pub use recover::OpenError;
pub(super) use recover::{recover, replay, restart_log};
pub(super) use snapshot_transfer::SnapshotSender;
pub use status::{MemberStatus, Status};
pub(super) use transport::Link;
