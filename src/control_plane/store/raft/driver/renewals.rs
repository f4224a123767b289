//! Volatile writes, which may be lost in a crash: applied in the leader's memory and sent to the others periodically,
//! so that an idle cluster writes nothing to disk.

use bytes::Bytes;

use super::Driver;
use crate::entry::{Entry, EntryBuilder, Op};
use crate::leases::is_election;
use crate::network::PeerRequest;
use crate::raft::queue::Proposal;
use crate::raft::renewals::{RENEWALS_BYTES_MAX, Renewals};
use crate::{ProposeError, Role};
use skiff_object::Revision;

impl Driver {
    /// Applies the command in memory if no log entry is in flight; otherwise the log is being written anyway.
    pub(super) fn accept_volatile(&mut self, proposal: Proposal, refusal: Option<ProposeError>) {
        let leads = self.leading.is_some_and(|(_, resumed)| resumed);
        let may = leads || (self.is_alone() && refusal.is_some());
        let all_applied = self.node.last_index() == self.applier.state().position().index;
        let quiet = self.node.is_idle() && self.queue.is_empty() && (all_applied || refusal.is_some());
        let few = self.is_alone() || self.applier.volatile_extent().0 < RENEWALS_BYTES_MAX;
        if may && quiet && few {
            let decoded = Entry::decode(&single(&proposal.encoded));
            let command = decoded.ok().and_then(|mut entry| entry.ops.pop());
            if let Some(Op::Command(command)) = command
                // A member may have been added since the handle marked the renewal.
                && (self.is_alone() || !command.writes.iter().any(|write| is_election(&write.key)))
                && let Ok(outcome) = self.applier.volatile(command)
            {
                self.answers.push((proposal.reply, outcome));
                return;
            }
        }
        match refusal {
            Some(error) => drop(proposal.reply.send(Err(error))),
            None => {
                self.reserving |= self.applier.state().reserved() <= self.applier.state().revision();
                self.queue.push(proposal);
            }
        }
    }

    /// Logs the renewals of leader elections before stopping: the next process may be of a version that holds no leases.
    pub(super) async fn save_elections(&mut self) {
        let is_unsaved = |op: &Op| matches!(op, Op::Restore(key, ..) if is_election(key));
        if !self.failed && self.applier.restores().iter().any(is_unsaved) {
            self.settle_volatile();
            self.advance();
            self.finish_writing().await;
        }
    }

    /// Sends new volatile writes to the other servers.
    pub(super) fn pass_renewals(&mut self) {
        let Role::Leader { term } = self.node.role() else { return };
        let position = self.applier.state().position();
        let (bytes, revision) = self.applier.volatile_extent();
        if bytes == 0 || self.passed == (position.index, revision) || self.leading.is_none_or(|(_, resumed)| !resumed) {
            return;
        }
        self.passed = (position.index, revision);
        let message = Renewals { term, position, restores: self.applier.restores() }.encode();
        let members = self.members.current();
        let ids = members.voters.iter().chain(&members.learners).filter(|id| **id != self.id);
        for id in ids {
            let telling = self.network.ask(*id, PeerRequest::Renewals, message.clone());
            #[expect(clippy::disallowed_methods, reason = "one request")]
            self.scope.spawn("renewals", async move { drop(telling.await) }); // the next message contains them again
        }
    }

    /// Applies the leader's volatile writes if they belong to this term and the same log entry.
    pub(super) fn follow(&mut self, renewals: Renewals) {
        let is_follower = matches!(self.node.role(), Role::Follower { term, .. } if term == renewals.term);
        if is_follower && !self.failed && !self.applier.follow(renewals.position, renewals.restores) {
            tracing::trace!("ignoring renewals for another log position");
        }
    }
}

fn single(command: &[u8]) -> Bytes {
    let mut entry = EntryBuilder::new(Revision::ZERO);
    entry.push(command);
    entry.finish().into()
}
