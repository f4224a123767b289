//! Writes to the Leases of leader elections. The rules are in [`crate::leases`].
//!
//! With several members, a renewal in memory is acknowledged after every server with objects has confirmed it, or after
//! a log entry has carried it. One round of questions runs at a time, and covers all renewals before it.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};

use super::Driver;
use super::renewals::command_of;
use crate::ProposeError;
use crate::command::Outcome;
use crate::entry::Op;
use crate::leases::{LeaseWrite, is_election};
use crate::network::PeerRequest;
use crate::raft::queue::{Proposal, Reply};
use crate::raft::renewals::{Receipt, Renewals};
use crate::state::Position;
use skiff_object::Revision;

/// Far below the deadline of a renewal, which must still go through the log afterwards.
const ROUND_TIMEOUT: Duration = Duration::from_millis(500);
/// How long renewals go straight to the log after a server could not confirm any.
const PAUSE: Duration = Duration::from_secs(10);

/// The leader's renewals on their way to the other servers.
#[derive(Default)]
pub(super) struct Confirmations {
    pub round: Option<BoxFuture<'static, Round>>,
    /// Oldest first. The bound is that of the API's requests in flight.
    waiting: Vec<Renewal>,
    confirmed: Extent,
    /// The next renewal needs a log entry.
    needs_entry: bool,
    paused_until: Duration,
}

/// The volatile writes after the entry at `position`, up to `revision`.
#[derive(Clone, Copy, Default)]
struct Extent {
    position: Position,
    revision: Revision,
}

struct Renewal {
    extent: Extent,
    reply: Reply,
    outcome: Outcome,
}

pub(super) struct Round {
    extent: Extent,
    /// The worst answer.
    receipt: Receipt,
}

impl Driver {
    /// Starts the holds of a new leader, whose predecessor may have acknowledged renewals that are lost.
    pub(super) fn take_over_leases(&mut self) {
        if !self.is_alone() {
            self.shared.leases.hold_all(self.applier.state());
        }
        self.confirmations.needs_entry = true;
        self.confirmations.paused_until = Duration::ZERO;
    }

    /// Returns the proposal unless it would end a held lease. The check is here because a server that is elected while
    /// a proposal is on its way begins to hold only then.
    pub(super) fn guard_leases(&mut self, proposal: Proposal) -> Option<Proposal> {
        if proposal.lease_write != Some(LeaseWrite::Other) {
            return Some(proposal);
        }
        if !self.has_resumed() && !self.is_alone() {
            let _ = proposal.reply.send(Err(self.not_leader())); // the caller may be gone
            return None;
        }
        if let Some(refusal) = command_of(&proposal).and_then(|command| self.shared.leases.refusal(&command)) {
            self.answers.push((proposal.reply, refusal));
            return None;
        }

        // A start holds only the leases that it knows to be committed, and the next entry tells the followers' disks so.
        self.confirmations.needs_entry = true;
        Some(proposal)
    }

    /// Whether a renewal can expect the other servers' confirmation.
    pub(super) fn may_confirm(&self) -> bool {
        self.clock.elapsed() >= self.confirmations.paused_until && !self.node.is_transferring()
    }

    /// Keeps back the answer to the renewal that was just applied.
    pub(super) fn await_confirmation(&mut self, reply: Reply, outcome: Outcome) {
        let extent = self.extent();
        self.confirmations.waiting.push(Renewal { extent, reply, outcome });
    }

    /// Sends waiting renewals to the other servers, or to the log.
    pub(super) fn seek_confirmation(&mut self) {
        let extent = self.extent();
        let Confirmations { round, waiting, confirmed, needs_entry, .. } = &self.confirmations;
        let is_due = waiting.last().is_some_and(|last| last.extent.position == extent.position);
        // Every entry starts with the volatile writes before it.
        let is_entry_coming = !self.queue.is_empty() || self.node.last_index() > extent.position.index;
        if !is_due || is_entry_coming || round.is_some() || !self.has_resumed() {
            return;
        }
        if *needs_entry {
            self.confirmations.needs_entry = !self.settle_volatile();
            return;
        }

        let after = if confirmed.position == extent.position { confirmed.revision } else { Revision::ZERO };
        let mut restores = self.applier.restores();
        restores.retain(|op| matches!(op, Op::Restore(_, revision, _) if *revision > after));
        let message = Renewals { term: extent.position.term, position: extent.position, restores, after }.encode();

        // A witness takes no writes, so it need not hold leases.
        let asked = self.members.current().ids().filter(|id| *id != self.id && !self.witnesses.contains(id));
        let answers = join_all(asked.map(|id| self.network.ask(id, PeerRequest::Renewals, message.clone())));
        self.confirmations.round = Some(Box::pin(async move {
            let receipt = match tokio::time::timeout(ROUND_TIMEOUT, answers).await {
                Ok(answers) => answers.iter().map(Receipt::of).max().unwrap_or(Receipt::Confirmed),
                Err(_) => Receipt::Unable,
            };
            Round { extent, receipt }
        }));
    }

    pub(super) fn on_round(&mut self, Round { extent, receipt }: Round) {
        match receipt {
            Receipt::Confirmed => {
                self.confirmations.confirmed = extent;
                self.passed = (extent.position.index, extent.revision);
                self.acknowledge(|renewal| renewal.position == extent.position && renewal.revision <= extent.revision);
            }
            Receipt::Elsewhere => self.confirmations.needs_entry = true,
            Receipt::Unable => {
                self.confirmations.needs_entry = true;
                self.confirmations.paused_until = self.clock.elapsed() + PAUSE;
            }
        }
    }

    /// Acknowledges the renewals that the entry at `position` has carried, or an earlier entry of its leader.
    pub(super) fn acknowledge_logged(&mut self, position: Position) {
        self.acknowledge(|renewal| renewal.position.term == position.term && renewal.position.index < position.index);
    }

    /// Fails the renewals that neither a round nor the log will confirm any more.
    pub(super) fn abandon_renewals(&mut self) {
        // Both can still succeed after a transfer of leadership.
        if self.confirmations.round.is_some() || self.confirmations.waiting.is_empty() {
            return;
        }
        let has_given_up = self.failed || self.is_long_deposed();
        let term = self.applier.state().position().term;
        let lost = self.confirmations.waiting.extract_if(.., |it| has_given_up || it.extent.position.term != term);
        lost.for_each(|renewal| drop(renewal.reply.send(Err(ProposeError::Unknown))));
    }

    /// Logs the renewals in memory, because a server is about to lose them or may have lost them.
    pub(super) fn settle_elections(&mut self) {
        // An entry that is in flight has them already.
        let is_quiet = self.node.last_index() == self.applier.state().position().index;
        let is_unsaved = |op: &Op| matches!(op, Op::Restore(key, ..) if is_election(key));
        if !self.failed && self.has_resumed() && is_quiet && self.applier.restores().iter().any(is_unsaved) {
            self.settle_volatile();
        }
    }

    fn acknowledge(&mut self, is_safe: impl Fn(Extent) -> bool) {
        let safe = self.confirmations.waiting.extract_if(.., |renewal| is_safe(renewal.extent));
        self.answers.extend(safe.map(|renewal| (renewal.reply, renewal.outcome)));
    }

    fn extent(&self) -> Extent {
        let state = self.applier.state();
        Extent { position: state.position(), revision: state.revision() }
    }
}
