//! Cluster membership, as stored and as Raft's configuration.

use std::collections::BTreeSet;

use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState};

use crate::wire::{Reader, WireError, put_u64};

/// A membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// As a learner: it receives the log but does not vote.
    Add(u64),
    /// Promotes a learner to a voter.
    Promote(u64),
    Remove(u64),
}

/// Why a membership change failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error("this server is not the leader")]
    NotLeader { leader: Option<u64> },
    #[error("another membership change is in progress: try again")]
    Busy,
    #[error(
        "after this change of server {id:x}, only {alive} of {voters} voters would be reachable, which is not a \
         majority: first start the servers that `skiff member status` shows as down"
    )]
    NoMajority { id: u64, alive: usize, voters: usize },
    #[error("server {id:x} is not a learner of this cluster")]
    NotLearner { id: u64 },
    #[error("leadership was lost during the change: check the members")]
    Unknown,
    #[error("the store is closed")]
    Closed,
    #[error("the datastore is etcd: use `etcdctl member` to change its members")]
    External,
}

/// The members of a cluster by ID. During a change both the old and the new voters count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    pub voters_outgoing: Vec<u64>,
    pub learners_next: Vec<u64>,
    pub auto_leave: bool,
}

impl Members {
    /// A single-member cluster.
    pub(crate) fn alone(id: u64) -> Self {
        Self { voters: vec![id], ..Self::default() }
    }

    /// The members that form a quorum.
    pub fn is_voter(&self, id: u64) -> bool {
        self.voters.contains(&id) || self.voters_outgoing.contains(&id)
    }

    pub fn contains(&self, id: u64) -> bool {
        self.is_voter(id) || self.learners.contains(&id) || self.learners_next.contains(&id)
    }

    /// Each member once, in ascending order.
    pub(crate) fn ids(&self) -> impl Iterator<Item = u64> + use<> {
        let lists = [&self.voters, &self.learners, &self.voters_outgoing, &self.learners_next];
        BTreeSet::from_iter(lists.into_iter().flatten().copied()).into_iter()
    }

    /// Whether `id` is the only member.
    pub fn is_alone(&self, id: u64) -> bool {
        let others = [&self.learners, &self.voters_outgoing, &self.learners_next];
        self.voters == [id] && others.iter().all(|ids| ids.is_empty()) && !self.auto_leave
    }

    pub(crate) fn encode(&self, into: &mut Vec<u8>) {
        for ids in [&self.voters, &self.learners, &self.voters_outgoing, &self.learners_next] {
            put_u64(into, ids.len() as u64);
            ids.iter().for_each(|id| put_u64(into, *id));
        }
        into.push(self.auto_leave.into());
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        let mut ids = || -> Result<Vec<u64>, WireError> { (0..reader.u64()?).map(|_| reader.u64()).collect() };
        let (voters, learners, voters_outgoing, learners_next) = (ids()?, ids()?, ids()?, ids()?);
        Ok(Self { voters, learners, voters_outgoing, learners_next, auto_leave: reader.byte()? != 0 })
    }

    /// The Raft configuration change for `change`; `None` if it has no effect.
    pub(super) fn raft_change(&self, change: Change) -> Option<ConfChangeV2> {
        let (kind, id) = match change {
            Change::Add(id) if self.contains(id) => return None,
            Change::Promote(id) if self.voters.contains(&id) => return None,
            Change::Remove(id) if !self.contains(id) => return None,
            Change::Add(id) => (ConfChangeType::AddLearnerNode, id),
            Change::Promote(id) => (ConfChangeType::AddNode, id),
            Change::Remove(id) => (ConfChangeType::RemoveNode, id),
        };
        let mut single = ConfChangeSingle::default();
        single.set_change_type(kind);
        single.node_id = id;
        let mut wanted = ConfChangeV2::default();
        wanted.set_changes(vec![single]);
        Some(wanted)
    }

    pub(super) fn to_raft(&self) -> ConfState {
        ConfState {
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            voters_outgoing: self.voters_outgoing.clone(),
            learners_next: self.learners_next.clone(),
            auto_leave: self.auto_leave,
        }
    }

    pub(super) fn of_raft(state: &ConfState) -> Self {
        Self {
            voters: state.voters.clone(),
            learners: state.learners.clone(),
            voters_outgoing: state.voters_outgoing.clone(),
            learners_next: state.learners_next.clone(),
            auto_leave: state.auto_leave,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_round_trip() {
        let members = Members { learners: vec![9, 300], auto_leave: true, ..Members::alone(1 << 60) };
        let mut bytes = Vec::new();
        members.encode(&mut bytes);
        assert_eq!(Members::decode(&mut Reader::new("members", &bytes)).unwrap(), members);
        assert!(!members.is_alone(1 << 60));
    }
}
