//! Leases of leader elections: which renewals skip the disk, and why no crash ends a lease early.
//!
//! 1. A write is volatile only if it moves `renewTime` forward and changes nothing else. So holder and duration are
//!    always on disk.
//! 2. A lost renewal was sent before the next process started, and before the next leader was elected. With several
//!    members, all servers have confirmed that by their term. It has run out one lease duration after either event.
//! 3. Until then the lease is *held*: holder and duration cannot change, and it cannot be deleted. It does not matter
//!    what a candidate concludes from the older record, and no wall clock is read.
//! 4. On a single server, a renewal ends the hold: it is newer than all lost ones, and candidates see it. With several,
//!    it may be an old request that another server forwards late.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::KeyRange;
use crate::command::{Action, Command, Expect, Outcome, Payload, Write};
use crate::state::State;
use crate::watch_cache::WatchCache;
use skiff_base::clock::ClockRef;
use skiff_object::kind::NODE_LEASE_NAMESPACE;
use skiff_object::{GroupResource, Key, Object, Revision, Timestamp, Tree, TreePath};

/// Longer leases are renewed rarely, and would be held for too long after a start. Their renewals are durable.
const DURATION_SECS_MAX: u64 = 60;

const HOLDER: &str = "spec.holderIdentity";
const DURATION: &str = "spec.leaseDurationSeconds";
const RENEW_TIME: &str = "spec.renewTime";

/// Whether `key` names a Lease other than a node's heartbeat.
pub fn is_election(key: &Key) -> bool {
    key.as_str().starts_with("leases.coordination.k8s.io/") && key.namespace() != NODE_LEASE_NAMESPACE
}

/// What a command does to the Leases of leader elections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LeaseWrite {
    /// The command renews this lease, and does nothing else.
    Renewal(Key),
    Other,
}

/// Holds the leases whose renewals the previous process or leader may have lost.
pub(crate) struct LeaseGuard {
    /// When each hold ends, on the monotonic clock. Only a start and an election add entries.
    held: Mutex<BTreeMap<Key, Duration>>,
    watch_cache: Arc<WatchCache>,
    clock: ClockRef,
}

impl LeaseGuard {
    pub fn new(watch_cache: Arc<WatchCache>, clock: ClockRef) -> Self {
        Self { held: Mutex::default(), watch_cache, clock }
    }

    /// Holds each lease of `state` that can have had volatile renewals, for its duration.
    pub fn hold_all(&self, state: &State) {
        let now = self.clock.elapsed();
        let range = KeyRange::resource(&GroupResource::new("coordination.k8s.io", "leases"));
        let leases = state.range(&range).filter(|lease| is_election(lease.key()));
        let holds = leases.filter_map(|lease| Some((lease.key().clone(), now + volatile_duration(&lease.tree())?)));
        *self.held() = holds.collect();
    }

    pub fn holds_any(&self) -> bool {
        let now = self.clock.elapsed();
        self.held().values().any(|end| now < *end)
    }

    /// Ends the hold of a lease after a committed renewal.
    pub fn renewed(&self, key: &Key) {
        self.held().remove(key);
    }

    /// The outcome of `command` if it would take a held lease from its holder.
    pub fn refusal(&self, command: &Command) -> Option<Outcome> {
        command.writes.iter().enumerate().find_map(|(index, write)| {
            if !self.holds(&write.key) {
                return None;
            }
            // No race on the leader: every write that could change holder or duration meanwhile is refused here.
            let current = self.watch_cache.state().get(&write.key)?.clone();
            let keeps_holder = match &write.action {
                Action::Put(payload) => has_same_terms(&current.tree(), &tree_of(&write.key, payload)),
                Action::Delete => false,
            };
            (!keeps_holder).then_some(Outcome::Failed { index, current: Some(current) })
        })
    }

    /// Returns `None` if `command` writes no Lease of a leader election.
    pub fn classify(&self, command: &Command) -> Option<LeaseWrite> {
        let writes_lease = command.writes.iter().any(|write| is_election(&write.key));
        writes_lease.then(|| self.renewal(command).map_or(LeaseWrite::Other, LeaseWrite::Renewal))
    }

    /// The lease that `command` renews, if it does nothing else.
    fn renewal(&self, command: &Command) -> Option<Key> {
        let [Write { key, expect: Expect::Revision(revision), action: Action::Put(payload) }] = &command.writes[..]
        else {
            return None;
        };

        // The precondition ensures that the command replaces the version with which it is compared here.
        let state = self.watch_cache.state();
        let current = state.get(key).filter(|current| current.revision() == *revision)?;
        is_renewal(current.tree(), tree_of(key, payload)).then(|| key.clone())
    }

    fn holds(&self, key: &Key) -> bool {
        is_election(key) && self.held().get(key).is_some_and(|end| self.clock.elapsed() < *end)
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<Key, Duration>> {
        self.held.lock()
    }
}

fn tree_of(key: &Key, payload: &Payload) -> Tree {
    Object::spliced(key.clone(), Revision::ZERO, &payload.bytes, payload.revision_at).tree()
}

/// The duration of a lease whose renewals may be volatile.
fn volatile_duration(lease: &Tree) -> Option<Duration> {
    let secs = u64::try_from(lease.int(DURATION)?).ok()?;
    let is_short = (1..=DURATION_SECS_MAX).contains(&secs);
    (is_short && !lease.text(HOLDER).is_empty()).then_some(Duration::from_secs(secs))
}

fn has_same_terms(old: &Tree, new: &Tree) -> bool {
    old.text(HOLDER) == new.text(HOLDER) && old.int(DURATION) == new.int(DURATION)
}

fn is_renewal(old: Tree, new: Tree) -> bool {
    let is_later = renew_nanos(&old).zip(renew_nanos(&new)).is_some_and(|(before, after)| before < after);
    is_later && volatile_duration(&old).is_some() && without_times(old) == without_times(new)
}

fn renew_nanos(lease: &Tree) -> Option<i128> {
    Timestamp::parse(lease.text(RENEW_TIME)).map(Timestamp::as_nanos)
}

/// `lease` without the fields that every renewal changes.
fn without_times(mut lease: Tree) -> Tree {
    lease.unset(RENEW_TIME);
    lease.unset("metadata.resourceVersion");
    if let Some(Tree::Array(entries)) = lease.at_mut("metadata.managedFields") {
        for entry in entries {
            entry.unset("time");
        }
    }
    lease
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    fn lease(second: u32) -> Tree {
        let time = format!("2027-01-15T08:00:{second:02}.000000Z");
        let managed = json!([{"manager": "operator", "time": time.as_str()}]);
        let metadata = json!({"resourceVersion": second.to_string(), "managedFields": managed});
        let spec = json!({"holderIdentity": "a", "leaseDurationSeconds": 15, "renewTime": time.as_str()});
        json!({"metadata": metadata, "spec": spec})
    }

    fn with(mut lease: Tree, path: &str, value: Tree) -> Tree {
        lease.set(path, value);
        lease
    }

    #[test]
    fn a_renewal_moves_the_time_forward_and_changes_nothing_else() {
        assert!(is_renewal(lease(1), lease(3)));
        assert!(!is_renewal(lease(3), lease(3)));
        assert!(!is_renewal(lease(3), lease(1)));

        let changes = [(HOLDER, json!("b")), (DURATION, json!(10)), ("metadata.labels", json!({"a": "b"}))];
        for (path, value) in changes {
            assert!(!is_renewal(lease(1), with(lease(3), path, value)), "{path}");
        }
    }

    #[test]
    fn leases_that_a_start_does_not_hold_are_renewed_durably() {
        for (path, value) in [(HOLDER, json!("")), (DURATION, json!(61)), (DURATION, json!(0))] {
            let old = with(lease(1), path, value.clone());
            assert_eq!(volatile_duration(&old), None);
            assert!(!is_renewal(old, with(lease(3), path, value)), "{path}");
        }
    }
}
