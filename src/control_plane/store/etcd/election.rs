//! Leader election: combines etcd's leader key with the state of this server's lease.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::proto::KeyValue;
use crate::Role;

/// The leader key as last observed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LeaderKey {
    pub id: u64,
    /// Distinguishes processes with the same node name.
    pub instance: String,
    pub lease: i64,
    /// The revision at which the key was created.
    pub term: u64,
}

impl LeaderKey {
    /// Parses the value of a leader key; `None` if skiff did not write it.
    pub fn read(kv: &KeyValue) -> Option<Self> {
        let (id, instance) = std::str::from_utf8(&kv.value).ok()?.split_once(' ')?;
        Some(Self {
            id: u64::from_str_radix(id, 16).ok()?,
            instance: instance.to_owned(),
            lease: kv.lease,
            term: u64::try_from(kv.create_revision).ok()?,
        })
    }

    pub fn value(id: u64, instance: &str) -> String {
        format!("{id:016x} {instance}")
    }
}

/// The inputs of the role. Every change updates the role immediately.
#[derive(Clone)]
pub(super) struct LeaderElection {
    state: Arc<Mutex<ElectionState>>,
    role: watch::Sender<Role>,
    /// Counts changes, for tasks that wait for one.
    changes: watch::Sender<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ElectionState {
    pub leader: Option<LeaderKey>,
    /// This server's lease, while it certainly has not expired.
    pub lease: Option<i64>,
    /// While etcd is out of space for leases: the term in which this server may delete while there is no leader. Other
    /// servers may delete too.
    pub delete_only_term: Option<u64>,
}

impl ElectionState {
    /// Whether this server may only delete.
    pub fn is_delete_only(&self) -> bool {
        self.leader.is_none() && self.delete_only_term.is_some()
    }

    pub fn leads(&self) -> bool {
        self.leader.as_ref().is_some_and(|key| self.lease == Some(key.lease))
    }

    /// A server is the leader if the leader key is on its lease and the lease has not expired.
    fn role(&self, before: Role) -> Role {
        match &self.leader {
            Some(key) if self.leads() => Role::Leader { term: key.term },
            Some(key) => Role::Follower { term: key.term, leader: Some(key.id) },
            None => match self.delete_only_term {
                Some(term) => Role::Leader { term },
                None => Role::Follower { term: before.term(), leader: None },
            },
        }
    }
}

impl LeaderElection {
    pub fn new(role: watch::Sender<Role>) -> Self {
        Self { state: Arc::default(), role, changes: watch::Sender::new(0) }
    }

    pub fn state(&self) -> ElectionState {
        self.lock().clone()
    }

    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Updates the leader key. All earlier writes must have been published.
    pub fn set_leader(&self, leader: Option<LeaderKey>) {
        self.change(|state| {
            if leader.is_some() {
                state.delete_only_term = None;
            }
            state.leader = leader;
        });
    }

    pub fn set_lease(&self, lease: Option<i64>) {
        self.change(|state| state.lease = lease);
    }

    pub fn set_delete_only_term(&self, term: Option<u64>) {
        self.change(|state| state.delete_only_term = term);
    }

    fn change(&self, change: impl FnOnce(&mut ElectionState)) {
        let mut state = self.lock();
        let before = state.clone();
        change(&mut state);
        if *state == before {
            return;
        }
        self.role.send_if_modified(|role| {
            let now = state.role(*role);
            std::mem::replace(role, now) != now
        });
        drop(state);
        self.changes.send_modify(|count| *count += 1);
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, ElectionState> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(lease: i64, term: u64) -> Option<LeaderKey> {
        Some(LeaderKey { id: 1, instance: "a".into(), lease, term })
    }

    #[test]
    fn leadership_requires_the_leader_key_and_a_live_lease() {
        let role = watch::Sender::new(Role::Follower { term: 0, leader: None });
        let election = LeaderElection::new(role.clone());
        let now = || *role.borrow();
        election.set_lease(Some(7));
        assert_eq!(now(), Role::Follower { term: 0, leader: None });
        election.set_leader(key(7, 40));
        assert_eq!(now(), Role::Leader { term: 40 });
        election.set_lease(None);
        assert_eq!(now(), Role::Follower { term: 40, leader: Some(1) });
        election.set_lease(Some(7));
        assert_eq!(now(), Role::Leader { term: 40 });
        election.set_leader(key(8, 50));
        assert_eq!(now(), Role::Follower { term: 50, leader: Some(1) });
        election.set_leader(None);
        assert_eq!(now(), Role::Follower { term: 50, leader: None });
        election.set_delete_only_term(Some(60));
        assert_eq!(now(), Role::Leader { term: 60 });
        election.set_leader(key(8, 70));
        assert_eq!(now(), Role::Follower { term: 70, leader: Some(1) });
    }

    #[test]
    fn the_leader_key_encodes_identity_and_term() {
        let value = LeaderKey::value(0x2a, "abc").into();
        let kv = KeyValue { value, lease: 3, create_revision: 9, ..KeyValue::default() };
        let key = LeaderKey { id: 0x2a, instance: "abc".into(), lease: 3, term: 9 };
        assert_eq!(LeaderKey::read(&kv), Some(key));
        assert_eq!(LeaderKey::read(&KeyValue { value: "x".into(), ..kv }), None);
    }
}
