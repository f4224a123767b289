//! The consensus backend: the built-in Raft log or an external etcd.
//!
//! Both publish to the store's watch cache, role and members. This is what [`super::Store`] requires of them.

use bytes::Bytes;

use super::ProposeError;
use super::command::{Command, Outcome};
use super::etcd;
use super::network::PeerRequest;
use super::raft::{Change, ChangeError, Handle, RewriteError, Status};
use super::wire::WireError;

#[derive(Clone)]
pub(super) enum Backend {
    Raft(Handle),
    Etcd(etcd::Handle),
}

impl Backend {
    /// Proposes a command that has passed [`super::Command::check`].
    pub async fn propose(&self, command: Command) -> Result<Outcome, ProposeError> {
        match self {
            Self::Raft(raft) => raft.propose(command).await,
            // Boxed: the client's futures are deeply nested, and every request handler contains this one.
            Self::Etcd(etcd) => Box::pin(etcd.propose(command)).await,
        }
    }

    /// Waits until all writes acknowledged before the call are published here.
    pub async fn read_barrier(&self) -> Result<(), ProposeError> {
        match self {
            Self::Raft(raft) => raft.read_barrier().await,
            Self::Etcd(etcd) => etcd.read_barrier().await,
        }
    }

    /// Handles a request from another server of the cluster.
    pub fn answer(&self, ask: PeerRequest, question: &[u8]) -> Result<Bytes, WireError> {
        match self {
            Self::Raft(raft) => raft.answer(ask, question),
            // Servers with an external etcd do not send each other snapshots.
            Self::Etcd(_) => Ok(Bytes::new()),
        }
    }

    pub async fn change_members(&self, change: Change) -> Result<(), ChangeError> {
        match self {
            Self::Raft(raft) => raft.change_members(change).await,
            Self::Etcd(etcd) => etcd.change_members(change),
        }
    }

    pub async fn rewrite(&self) -> Result<(), RewriteError> {
        match self {
            Self::Raft(raft) => raft.rewrite().await,
            Self::Etcd(_) => Err(RewriteError::Failed { reason: "the state is kept in etcd".into() }),
        }
    }

    pub fn set_witnesses(&self, ids: Vec<u64>) {
        match self {
            Self::Raft(raft) => raft.set_witnesses(ids),
            Self::Etcd(_) => (), // etcd has its own leader election
        }
    }

    pub async fn set_election_timeout(&self, timeout: std::time::Duration) {
        match self {
            Self::Raft(raft) => raft.set_election_timeout(timeout).await,
            Self::Etcd(_) => (),
        }
    }

    pub async fn status(&self) -> Option<Status> {
        match self {
            Self::Raft(raft) => raft.status().await,
            Self::Etcd(etcd) => Some(etcd.status()),
        }
    }

    /// Requests a leadership transfer; the role shows the result.
    pub(crate) async fn transfer_leadership(&self) -> Result<(), ProposeError> {
        match self {
            Self::Raft(raft) => raft.transfer_leadership().await,
            Self::Etcd(etcd) => Box::pin(etcd.transfer_leadership()).await,
        }
    }

    /// Returns when the backend has stopped publishing.
    pub async fn closed(&self) {
        match self {
            Self::Raft(raft) => raft.closed().await,
            Self::Etcd(etcd) => etcd.closed().await,
        }
    }
}
