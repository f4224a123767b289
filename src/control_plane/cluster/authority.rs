//! Which nodes a server may dial without their tunnel.
//!
//! A copy of a cluster has the keys and the Node objects of the original, and kubelets obey both alike. A node shows
//! which one it belongs to by calling it: with its tunnel, or by renewing its lease.

use skiff_client::identity::Identity;
use skiff_object::Revision;
use skiff_object::kind::{LEASE, NODE_LEASE_NAMESPACE};
use skiff_store::Store;

pub struct Authority {
    store: Store,
    /// The data directory may be a clone, so what it had at the start proves nothing.
    started_at: Revision,
}

/// What is dialed on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Kubelet,
    /// A pod or a port of the node, for webhooks and proxied requests.
    Address,
}

impl Authority {
    pub fn new(store: Store) -> Self {
        let started_at = store.state().revision();
        Self { store, started_at }
    }

    pub fn covers(&self, node: &str, target: Target) -> bool {
        let state = self.store.state();
        let renewed = state.get(&LEASE.key(NODE_LEASE_NAMESPACE, node)).map(|lease| lease.revision());
        let restored = Identity::find(|key| state.get(key)).and_then(|identity| identity.restored_revision());
        covers(target, Revisions { renewed, restored, started: self.started_at })
    }
}

struct Revisions {
    /// Of the node's lease.
    renewed: Option<Revision>,
    restored: Option<Revision>,
    started: Revision,
}

fn covers(target: Target, Revisions { renewed, restored, started }: Revisions) -> bool {
    match (target, renewed) {
        // Such a Node was made by hand, or its kubelet has only just registered it.
        (_, None) => restored.is_none(),
        // Writes wait for webhooks, which therefore do not wait for a heartbeat after each restart.
        (Target::Address, renewed) => renewed > restored,
        (Target::Kubelet, renewed) => renewed > restored.max(Some(started)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For the kubelet and for an address, on a server that started at revision 100.
    fn check(renewed: Option<u64>, restored: Option<u64>) -> [bool; 2] {
        let revisions =
            || Revisions { renewed: renewed.map(Revision), restored: restored.map(Revision), started: Revision(100) };
        [Target::Kubelet, Target::Address].map(|target| covers(target, revisions()))
    }

    #[test]
    fn a_restored_server_dials_only_nodes_that_have_called_it() {
        assert_eq!(check(Some(50), Some(50)), [false, false]);
        assert_eq!(check(None, Some(50)), [false, false]);
        assert_eq!(check(Some(101), Some(50)), [true, true]);
    }

    #[test]
    fn a_kubelet_is_dialed_only_after_a_heartbeat_since_the_start() {
        assert_eq!(check(Some(100), None), [false, true]);
        assert_eq!(check(Some(101), None), [true, true]);
        assert_eq!(check(None, None), [true, true]);
    }
}
