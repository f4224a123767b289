//! What clients of a leader election meet after a crash that lost renewals. The rules are in the store's `leases`.

use super::Api;
use skiff_object::{ObjectRef, Status, Tree, TreePath};
use skiff_store::{Command, Outcome, Payload, State, is_election};

const HELD: &str = "the server has restarted or taken over, and the holder may have renewed the lease before: \
                    try again after leaseDurationSeconds";

impl Api {
    /// Fails with a conflict if the store would refuse `command` because it holds a lease. The store's own refusal
    /// looks like a concurrent write, and would be retried in vain.
    pub(super) fn check_held_leases(&self, command: &Command) -> Result<(), Status> {
        match self.store.lease_refusal(command) {
            Some(Outcome::Failed { current: Some(lease), .. }) => {
                Err(Status::conflict(&lease.key().group_resource(), lease.key().name(), HELD))
            }
            _ => Ok(()),
        }
    }

    /// Writes `lease` again, unchanged. A cache that holds a lost renewal gets no event otherwise, and all updates made
    /// from it would conflict for ever.
    pub(super) async fn republish_lease(&self, lease: &ObjectRef) -> Result<(), Status> {
        let command = Command::update(lease.key().clone(), lease.revision(), Payload::of_object(lease));
        self.propose(command).await.map(drop) // if another write came first, that one is the event
    }
}

/// Whether `new` was made from a renewal of `old` that a crash has lost.
pub(super) fn follows_lost_renewal(state: &State, old: &ObjectRef, new: &Tree) -> bool {
    let is_lost = |version: u64| old.revision().0 < version && version <= state.revision().0;
    is_election(old.key()) && new.text("metadata.resourceVersion").parse().is_ok_and(is_lost)
}
