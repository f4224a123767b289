//! Membership changes and the state of the other members.

use std::time::Duration;

use tokio::sync::oneshot;

use super::Driver;
use crate::Role;

use crate::raft::membership::{Change, ChangeError, Members};
use crate::raft::status::{MemberStatus, Status};
use crate::state::Position;

/// A learner is promoted when it lacks at most this many entries.
const PROMOTE_LAG_MAX: u64 = 256;
/// A server that was silent for longer counts as unreachable.
const ALIVE_MAX: Duration = Duration::from_secs(3);
/// A snapshot that is no longer requested is dropped: while a server is receiving it, and otherwise.
const OFFER_IDLE_MAX: Duration = Duration::from_secs(20);
const OFFER_UNUSED_MAX: Duration = Duration::from_secs(3);

type Reply = oneshot::Sender<Result<(), ChangeError>>;

impl Driver {
    pub(super) fn change_members(&mut self, change: Change, reply: Reply) {
        match self.propose_change(change) {
            Ok(Some(position)) => self.changes.push_back((position, reply)),
            Ok(None) => drop(reply.send(Ok(()))),
            Err(error) => drop(reply.send(Err(error))),
        }
    }

    /// Returns `None` if the change has no effect.
    fn propose_change(&mut self, change: Change) -> Result<Option<Position>, ChangeError> {
        let leader = match self.node.role() {
            Role::Leader { .. } if self.has_resumed() => None,
            Role::Leader { .. } => return Err(ChangeError::Busy),
            Role::Follower { leader, .. } => Some(leader),
        };
        if let Some(leader) = leader {
            return Err(ChangeError::NotLeader { leader });
        }
        let members = self.members.current().clone();
        if members.auto_leave || !members.voters_outgoing.is_empty() {
            return Err(ChangeError::Busy);
        }
        match change {
            Change::Promote(id) if !members.contains(id) => return Err(ChangeError::NotLearner { id }),
            // The learner may run a version that holds no leases after an election.
            Change::Promote(_) if self.shared.leases.holds_any() => return Err(ChangeError::Busy),
            Change::Promote(id) if !members.is_voter(id) => {
                self.check_majority(id, &[&members.voters[..], &[id]].concat())?;
            }
            Change::Remove(id) if members.is_voter(id) => {
                self.check_majority(id, &Vec::from_iter(members.voters.iter().copied().filter(|voter| *voter != id)))?;
            }
            Change::Promote(_) | Change::Remove(_) | Change::Add(_) => (),
        }
        let Some(wanted) = members.raft_change(change) else { return Ok(None) };
        if change == Change::Remove(self.id) {
            self.transfer_leadership();
            return Err(ChangeError::Busy);
        }
        self.settle_volatile();
        self.node.propose_change(&wanted).map(Some).ok_or(ChangeError::Busy)
    }

    /// Writes volatile writes to the log before another server has to replay it. Returns whether it proposed an entry.
    pub(super) fn settle_volatile(&mut self) -> bool {
        let entry = self.begin_entry();
        entry.ops > 0 && self.node.propose(entry.finish()).is_some()
    }

    /// `voters` are those that the change of the server `id` would leave.
    fn check_majority(&self, id: u64, voters: &[u64]) -> Result<(), ChangeError> {
        let alive = voters.iter().filter(|voter| **voter == self.id || self.is_alive(**voter)).count();
        match alive > voters.len() / 2 {
            true => Ok(()),
            false => Err(ChangeError::NoMajority { id, alive, voters: voters.len() }),
        }
    }

    /// Raft lets only voters time out, so a learner or a removed server would name its last leader for ever.
    pub(super) fn has_lost(&self, leader: u64) -> bool {
        !self.members.current().is_voter(self.id) && !self.is_alive(leader)
    }

    pub(super) fn others_have_quorum(&self) -> bool {
        let voters = &self.members.current().voters;
        voters.iter().filter(|voter| **voter != self.id && self.is_alive(**voter)).count() > voters.len() / 2
    }

    fn is_alive(&self, id: u64) -> bool {
        self.heard.get(&id).is_some_and(|heard| self.clock.elapsed().saturating_sub(*heard) < ALIVE_MAX)
    }

    pub(super) fn change_applied(&mut self, position: Position, members: Members) {
        self.members.change(position.index, members);
        while self.changes.front().is_some_and(|(at, _)| at.index <= position.index) {
            let Some((at, reply)) = self.changes.pop_front() else { break };
            let _ = reply.send(if at == position { Ok(()) } else { Err(ChangeError::Unknown) });
        }
        self.publish_members();
    }

    pub(super) fn publish_members(&mut self) {
        let members = self.members.current();
        if !members.contains(self.id) && !members.voters.is_empty() {
            tracing::error!(
                "this server was removed from the cluster and receives no updates: to join again, stop it and move the \
                 folder `server` out of its data directory"
            );
        }
        if members.contains(self.id) {
            self.dir.finish_rejoining();
        }
        self.link.out.keep(&|id| members.contains(id));
        self.heard.retain(|id, _| members.contains(*id));
        self.shared.members.send_if_modified(|published| std::mem::replace(published, members.clone()) != *members);
    }

    /// On the leader, promotes learners that have caught up. Drops snapshots that no server fetches.
    pub(super) fn manage_members(&mut self) {
        let progress = self.node.progress();
        let restoring = progress.iter().filter(|(_, _, restoring)| *restoring);
        let restoring: Vec<u64> = restoring.map(|(id, _, _)| *id).collect();
        let patience = if restoring.is_empty() { OFFER_UNUSED_MAX } else { OFFER_IDLE_MAX };
        if self.shared.offers.is_open() && self.shared.offers.idle() > patience {
            self.end_offer();
            restoring.iter().for_each(|id| self.node.snapshot_failed(*id));
        }
        if !self.node.is_leader() {
            return;
        }
        let members = self.members.current().clone();
        let last = self.node.last_index();
        let caught_up = |(id, matched, restoring): &(u64, u64, bool)| {
            members.learners.contains(id) && !restoring && *matched > 0 && matched + PROMOTE_LAG_MAX >= last
        };
        let ready = progress.iter().find(|it| caught_up(it) && self.is_alive(it.0));
        if let Some(id) = ready.map(|(id, ..)| *id)
            && let Ok(Some(_)) = self.propose_change(Change::Promote(id))
        {
            let voters = members.voters.len() + 1;
            tracing::info!(id = format!("{id:x}"), voters, "promoting a learner that has caught up");
            if voters.is_multiple_of(2) {
                tracing::warn!(
                    voters,
                    "an even number of voters tolerates no more failures than one voter fewer: add a server"
                );
            }
        }
    }

    pub(super) fn status(&self) -> Status {
        let members = self.members.current();
        let (leader, term) = match self.node.role() {
            Role::Leader { term } => (Some(self.id), term),
            Role::Follower { term, leader } => (leader, term),
        };
        let progress = self.node.progress();
        let member = |id: u64| {
            let known = progress.iter().find(|(other, ..)| *other == id).filter(|_| self.node.is_leader());
            MemberStatus {
                id,
                is_voter: members.is_voter(id),
                matched: if id == self.id {
                    Some(self.node.last_index())
                } else {
                    known.map(|(_, matched, _)| *matched)
                },
                is_restoring: known.is_some_and(|(_, _, restoring)| *restoring),
                heard_ago: match id == self.id {
                    true => Some(Duration::ZERO),
                    false => self.heard.get(&id).map(|heard| self.clock.elapsed().saturating_sub(*heard)),
                },
            }
        };
        Status {
            id: self.id,
            leader,
            term,
            last_index: self.node.last_index(),
            applied_index: self.applier.state().position().index,
            members: members.ids().map(member).collect(),
        }
    }
}
