//! Leader election: combines etcd's leader key with the state of this server's lease.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::watch;

use super::proto::KeyValue;
use crate::store::Role;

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
    known: Arc<Mutex<Known>>,
    role: watch::Sender<Role>,
    /// Counts changes, for tasks that wait for one.
    changes: watch::Sender<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Known {
    pub leader: Option<LeaderKey>,
    /// This server's lease, while it certainly has not expired.
    pub lease: Option<i64>,
    /// While etcd is out of space for leases: the term in which this server may delete as long as nobody leads. Others
    /// may too.
    pub stand_in: Option<u64>,
}

impl Known {
    /// Whether this server may only delete.
    pub fn stands_in(&self) -> bool {
        self.leader.is_none() && self.stand_in.is_some()
    }

    pub fn leads(&self) -> bool {
        self.leader.as_ref().is_some_and(|key| self.lease == Some(key.lease))
    }

    /// A server is the leader if the leader key is on its lease and the lease has not expired.
    fn role(&self, before: Role) -> Role {
        match &self.leader {
            Some(key) if self.leads() => Role::Leader { term: key.term },
            Some(key) => Role::Follower { term: key.term, leader: Some(key.id) },
            None => match self.stand_in {
                Some(term) => Role::Leader { term },
                None => Role::Follower { term: before.term(), leader: None },
            },
        }
    }
}

impl LeaderElection {
    pub fn new(role: watch::Sender<Role>) -> Self {
        Self { known: Arc::default(), role, changes: watch::Sender::new(0) }
    }

    pub fn known(&self) -> Known {
        self.lock().clone()
    }

    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Updates the leader key. All earlier writes must have been published.
    pub fn set_leader(&self, leader: Option<LeaderKey>) {
        self.change(|known| {
            if leader.is_some() {
                known.stand_in = None;
            }
            known.leader = leader;
        });
    }

    pub fn set_lease(&self, lease: Option<i64>) {
        self.change(|known| known.lease = lease);
    }

    pub fn set_stand_in(&self, term: Option<u64>) {
        self.change(|known| known.stand_in = term);
    }

    fn change(&self, change: impl FnOnce(&mut Known)) {
        let mut known = self.lock();
        let before = known.clone();
        change(&mut known);
        if *known == before {
            return;
        }
        self.role.send_if_modified(|role| {
            let now = known.role(*role);
            std::mem::replace(role, now) != now
        });
        drop(known);
        self.changes.send_modify(|count| *count += 1);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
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
        election.set_stand_in(Some(60));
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
