//! Volatile writes, which may be lost in a crash: applied in the leader's memory and sent to the others periodically,
//! so that an idle cluster writes nothing to disk.

use super::Driver;
use crate::command::{Command, Outcome};
use crate::entry::{Entry, EntryBuilder, Op};
use crate::network::PeerRequest;
use crate::raft::queue::Proposal;
use crate::raft::renewals::{RENEWALS_BYTES_MAX, Renewals};
use crate::{ProposeError, Role};
use skiff_object::Revision;

impl Driver {
    /// Applies the command in memory if no log entry is in flight; otherwise the log is being written anyway.
    pub(super) fn accept_volatile(&mut self, proposal: Proposal, refusal: Option<ProposeError>) {
        let needs_confirmation = proposal.lease_write.is_some() && !self.is_alone();
        let may = match needs_confirmation {
            true => self.has_resumed() && self.may_confirm(),
            false => self.has_resumed() || (self.is_alone() && refusal.is_some()),
        };
        let all_applied = self.node.last_index() == self.applier.state().position().index;
        let quiet = self.node.is_idle() && self.queue.is_empty() && (all_applied || refusal.is_some());
        let few = self.is_alone() || self.applier.volatile_extent().0 < RENEWALS_BYTES_MAX;
        if may
            && quiet
            && few
            && let Some(command) = command_of(&proposal)
            && let Ok(outcome) = self.applier.volatile(command)
        {
            match outcome {
                Outcome::Committed { .. } if needs_confirmation => self.await_confirmation(proposal.reply, outcome),
                _ => self.answers.push((proposal.reply, outcome)),
            }
            return;
        }
        match refusal {
            Some(error) => drop(proposal.reply.send(Err(error))),
            None => {
                self.reserving |= self.applier.state().reserved() <= self.applier.state().revision();
                self.queue.push(proposal);
            }
        }
    }

    /// Sends new volatile writes to the other servers.
    pub(super) fn pass_renewals(&mut self) {
        let Role::Leader { term } = self.node.role() else { return };
        let position = self.applier.state().position();
        let (bytes, revision) = self.applier.volatile_extent();
        if bytes == 0 || self.passed == (position.index, revision) || !self.has_resumed() {
            return;
        }
        self.passed = (position.index, revision);
        let message = Renewals { term, position, restores: self.applier.restores(), after: Revision::ZERO }.encode();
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
        if !self.failed && renewals.continues(self.node.role(), self.applier.state()) {
            self.applier.follow(renewals.restores);
        }
    }
}

pub(super) fn command_of(proposal: &Proposal) -> Option<Command> {
    let mut entry = EntryBuilder::new(Revision::ZERO);
    entry.push(&proposal.encoded);
    match Entry::decode(&entry.finish().into()).ok()?.ops.pop()? {
        Op::Command(command) => Some(command),
        _ => None,
    }
}
