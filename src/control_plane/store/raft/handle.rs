//! The Raft backend of a [`crate::Store`] handle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot, watch};

use super::driver::RewriteError;
use super::membership::{Change, ChangeError};
use super::peers::decode;
use super::queue::{Input, Proposal};
use super::renewals::{Receipt, Renewals};
use super::snapshot_transfer::SnapshotSender;
use super::status::Status;
use super::transport::{Inbox, Incoming};
use crate::command::{Command, Outcome};
use crate::entry;
use crate::leases::{LeaseGuard, LeaseWrite};
use crate::network::PeerRequest;
use crate::watch_cache::WatchCache;
use crate::wire::WireError;
use crate::{BARRIER_MAX, ProposeError, Role};

/// Sends requests to the driver. Clones share it.
#[derive(Clone)]
pub(crate) struct Handle {
    pub inputs: mpsc::Sender<Input>,
    pub inbox: Inbox,
    pub offers: SnapshotSender,
    pub leases: Arc<LeaseGuard>,
    pub watch_cache: Arc<WatchCache>,
    pub role: watch::Receiver<Role>,
    /// This server is the only member.
    pub alone: Arc<AtomicBool>,
}

impl Handle {
    pub async fn propose(&self, mut command: Command) -> Result<Outcome, ProposeError> {
        let lease_write = self.leases.classify(&command);
        if let Some(write) = &lease_write {
            command.volatile = matches!(write, LeaseWrite::Renewal(_));
        }

        let (reply, answer) = oneshot::channel();
        let encoded = entry::encode_command(&command);
        let proposal = Proposal { encoded, volatile: command.volatile, lease_write: lease_write.clone(), reply };
        drop(command);
        self.inputs.send(Input::Propose(proposal)).await.map_err(|_| ProposeError::Closed)?;
        let outcome = answer.await.unwrap_or(Err(ProposeError::Unknown))?;

        if let Some(LeaseWrite::Renewal(key)) = lease_write
            && matches!(outcome, Outcome::Committed { .. })
            && self.alone.load(Ordering::Acquire)
        {
            self.leases.renewed(&key);
        }
        Ok(outcome)
    }

    pub async fn read_barrier(&self) -> Result<(), ProposeError> {
        let (reply, answer) = oneshot::channel();
        self.inputs.send(Input::ConsistentRead(reply)).await.map_err(|_| ProposeError::Closed)?;
        match tokio::time::timeout(BARRIER_MAX, answer).await {
            Ok(answered) => answered.unwrap_or(Err(ProposeError::Closed)),
            Err(_) => Err(ProposeError::NotLeader { leader: None }),
        }
    }

    pub fn answer(&self, ask: PeerRequest, question: &[u8]) -> Result<Bytes, WireError> {
        match ask {
            PeerRequest::Messages => {
                for message in decode(question)? {
                    let _ = self.inbox.try_send(Incoming::Message(message)); // Raft repeats dropped messages
                }
                Ok(Bytes::new())
            }
            PeerRequest::Renewals => {
                let renewals = Renewals::decode(&Bytes::copy_from_slice(question))?;
                Ok(self.take_renewals(renewals).encode())
            }
            PeerRequest::State => self.offers.answer(question),
        }
    }

    /// The driver publishes a term before it sends a vote in it, so a confirmation precedes every later election.
    fn take_renewals(&self, renewals: Renewals) -> Receipt {
        let fits = renewals.continues(*self.role.borrow(), &self.watch_cache.state());
        // The index of a later consistent read comes through the same inbox, so that read sees the renewals.
        let is_queued = self.inbox.try_send(Incoming::Renewals(renewals)).is_ok();

        if fits && is_queued { Receipt::Confirmed } else { Receipt::Elsewhere }
    }

    pub async fn change_members(&self, change: Change) -> Result<(), ChangeError> {
        let (reply, answer) = oneshot::channel();
        self.inputs.send(Input::Change(change, reply)).await.map_err(|_| ChangeError::Closed)?;
        answer.await.unwrap_or(Err(ChangeError::Unknown))
    }

    pub async fn rewrite(&self) -> Result<(), RewriteError> {
        let (reply, answer) = oneshot::channel();
        self.inputs.send(Input::Rewrite(reply)).await.map_err(|_| RewriteError::Closed)?;
        answer.await.unwrap_or(Err(RewriteError::Closed))
    }

    pub fn set_witnesses(&self, ids: Vec<u64>) {
        let _ = self.inputs.try_send(Input::Witnesses(ids)); // sent again whenever the members change
    }

    pub async fn set_election_timeout(&self, timeout: std::time::Duration) {
        let _ = self.inputs.send(Input::ElectionTimeout(timeout)).await; // a closed store holds no elections
    }

    pub async fn status(&self) -> Option<Status> {
        let (reply, answer) = oneshot::channel();
        self.inputs.send(Input::Status(reply)).await.ok()?;
        answer.await.ok()
    }

    /// Requests a leadership transfer; the role shows the result.
    pub(crate) async fn transfer_leadership(&self) -> Result<(), ProposeError> {
        self.inputs.send(Input::TransferLeadership).await.map_err(|_| ProposeError::Closed)
    }

    pub async fn closed(&self) {
        self.inputs.closed().await;
    }
}
