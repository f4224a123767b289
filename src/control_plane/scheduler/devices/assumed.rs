//! The changes to claims that the scheduler has decided and the snapshot may not show yet.

use std::collections::HashMap;

use super::allocation::Reservation;
use skiff_client::Snapshot;
use skiff_client::devices::PoolId;
use skiff_object::Key;
use skiff_object::view::{AllocatedDevice, ResourceClaim};

/// No pod is scheduled with one of these claims until its write has ended. A claim that is being deallocated has no devices.
#[derive(Default)]
pub struct AssumedClaims(HashMap<Key, Vec<AllocatedDevice>>);

impl AssumedClaims {
    pub(crate) fn assume(&mut self, reservations: &[Reservation]) {
        for reservation in reservations {
            if let Some(allocation) = &reservation.allocation {
                self.0.insert(reservation.key.clone(), allocation.devices.clone());
            }
        }
    }

    pub fn forget(&mut self, reservations: &[Reservation]) {
        for reservation in reservations.iter().filter(|reservation| reservation.allocation.is_some()) {
            self.0.remove(&reservation.key);
        }
    }

    pub(crate) fn begin_deallocation(&mut self, claim: &Key) {
        self.0.insert(claim.clone(), Vec::new());
    }

    pub(crate) fn end_deallocation(&mut self, claim: &Key) {
        self.0.remove(claim);
    }

    pub fn contains(&self, claim: &Key) -> bool {
        self.0.contains_key(claim)
    }

    /// The devices of the pool that claims have or are about to get. Administrative access takes nothing.
    pub(crate) fn in_use(&self, snap: &Snapshot, pool: PoolId<'_>) -> Vec<AllocatedDevice> {
        let is_pending =
            |key: &Key| snap.get::<ResourceClaim>(key).is_none_or(|claim| claim.status.allocation.is_none());
        let takes = |it: &&AllocatedDevice| it.driver == pool.driver && it.pool == pool.pool && !it.admin_access;

        let written = snap.claims_allocated_from(pool);
        let assumed = self.0.iter().filter(|(key, devices)| devices.iter().any(|it| takes(&it)) && is_pending(key));
        let all = written.iter().flat_map(|claim| claim.devices()).chain(assumed.flat_map(|(_, devices)| devices));
        all.filter(takes).cloned().collect()
    }
}
