//! Addresses and ports of Services that are not stored yet.
//!
//! A write can commit after its request has timed out or its client has gone. Its values then stay reserved until the
//! Service has changed, or for [`UNKNOWN_WRITE_HOLD`].

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::Allocations;
use skiff_object::{Key, Reason, Revision, Status, Timestamp};
use skiff_store::State;

/// How long a write without a known outcome keeps its values, if nothing shows what became of it.
const UNKNOWN_WRITE_HOLD: Duration = Duration::from_secs(300);

/// Reserves addresses and ports until dropped, and beyond that if their write may still commit.
#[derive(Default)]
pub struct Reservations {
    held: Option<(Arc<Mutex<Pending>>, Reserved)>,
    may_commit: bool,
}

/// The values for one write of a Service.
pub(super) struct Reserved {
    pub values: Allocations,
    pub service: Key,
    /// Of the stored Service. The write cannot commit on a later one.
    pub revision: Option<Revision>,
    pub since: Timestamp,
}

/// All reservations of this server.
#[derive(Default)]
pub(super) struct Pending {
    of_requests: Allocations,
    /// Of writes without a known outcome, whose requests have ended.
    unknown: Vec<Reserved>,
}

impl Reservations {
    /// Call before the write is proposed: a request that is cancelled does not cancel it.
    pub(crate) fn begin_write(&mut self) {
        self.may_commit = true;
    }

    /// Lets the values go with `self`, unless `error` leaves the outcome open.
    pub(crate) fn end_write(&mut self, error: Option<&Status>) {
        self.may_commit =
            error.is_some_and(|status| status.is(Reason::Timeout) || status.is(Reason::ServiceUnavailable));
    }
}

impl Drop for Reservations {
    fn drop(&mut self) {
        let Some((pending, reserved)) = self.held.take() else { return };
        let mut pending = pending.lock();
        pending.of_requests.addresses.retain(|address| !reserved.values.addresses.contains(address));
        pending.of_requests.ports.retain(|port| !reserved.values.ports.contains(port));
        if self.may_commit {
            pending.unknown.push(reserved);
        }
    }
}

impl Pending {
    /// `shared` is the lock that guards `self`.
    pub(crate) fn hold(&mut self, shared: Arc<Mutex<Self>>, reserved: Reserved) -> Reservations {
        self.of_requests.add(&reserved.values);
        Reservations { held: Some((shared, reserved)), may_commit: false }
    }

    /// Adds what `service` must not get to `used`, which holds the values in `state`.
    pub(crate) fn add_to(&mut self, used: &mut Allocations, service: &Key, state: &State, now: Timestamp) {
        self.unknown.retain(|write| {
            let revision = state.get(&write.service).map(|stored| stored.revision());
            revision == write.revision && now < write.since + UNKNOWN_WRITE_HOLD
        });

        used.add(&self.of_requests);
        // A retry may name the same values again: only one of the two writes can commit.
        for write in self.unknown.iter().filter(|write| write.service != *service) {
            used.add(&write.values);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::world;

    /// Whether the Service `name` is denied the port of `a`, some seconds after `end` has ended its request.
    fn is_denied(state: &State, end: impl FnOnce(Reservations), name: &str, secs: i64) -> bool {
        let key = |name: &str| Key::of("services", "default", name);
        let values = Allocations { ports: [30_080].into(), ..Allocations::default() };
        let reserved = Reserved { values, service: key("a"), revision: None, since: Timestamp::from_secs(0) };
        let pending: Arc<Mutex<Pending>> = Arc::default();
        let reservations = pending.lock().hold(pending.clone(), reserved);
        end(reservations);

        let mut used = Allocations::default();
        pending.lock().add_to(&mut used, &key(name), state, Timestamp::from_secs(secs));
        used.ports.contains(&30_080)
    }

    #[tokio::test]
    async fn a_write_that_may_still_commit_keeps_its_values_from_other_services() {
        let state = world().await.api.state();
        let cancelled = |mut reservations: Reservations| reservations.begin_write();
        let failed = |reason: Reason| {
            move |mut reservations: Reservations| {
                reservations.begin_write();
                reservations.end_write(Some(&Status::new(reason, "no")));
            }
        };

        assert!(is_denied(&state, cancelled, "b", 1));
        assert!(is_denied(&state, failed(Reason::Timeout), "b", 1));
        assert!(!is_denied(&state, cancelled, "a", 1), "a retry");
        assert!(!is_denied(&state, cancelled, "b", 300));
        assert!(!is_denied(&state, failed(Reason::Conflict), "b", 1));
        assert!(!is_denied(&state, drop, "b", 1), "nothing was proposed");
    }
}
