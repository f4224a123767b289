//! ResourceClaims: makes them from templates, releases them, and evicts pods from tainted devices.
//!
//! The scheduler allocates them.

pub mod eviction;
pub mod generate;
pub mod release;
#[cfg(test)]
mod tests;

use skiff_client::{Change, Snapshot};
use skiff_object::Key;

fn pods_of_claim(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let Some(claim) = change.latest().map(|claim| claim.key()) else { return Vec::new() };
    snap.pods_with_resource_claim(claim.namespace(), claim.name()).iter().map(|pod| pod.key().clone()).collect()
}
