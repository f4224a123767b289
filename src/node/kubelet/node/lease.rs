//! The node's heartbeat: renewals of its Lease.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::Notify;

use super::Node;
use skiff_client::outage::log_failure;
use skiff_object::kind::{LEASE, NODE, NODE_LEASE_NAMESPACE};
use skiff_object::tree::json;
use skiff_object::{Reason, Status, Tree, TreePath};

/// The node is unreachable after so many missing heartbeats.
pub(crate) const HEARTBEATS_PER_LEASE: u64 = 4;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

impl Node {
    pub(super) async fn keep_lease(&self, missed: &Notify) {
        let mut is_complete = false;
        loop {
            let renewed = if is_complete { self.renew().await.map(|()| true) } else { self.write_lease().await };
            is_complete = *renewed.as_ref().unwrap_or(&false);
            if let Err(status) = &renewed {
                log_failure(status, format_args!("cannot renew the node's lease"));
            }

            let pause = if renewed.is_ok() { self.config.settings.heartbeat_interval } else { RETRY_PAUSE };
            tokio::select! {
                () = tokio::time::sleep(pause) => (),
                // A restored lease may have the duration of an earlier, shorter interval.
                () = missed.notified() => is_complete = false,
            }
        }
    }

    /// Sends only the time.
    async fn renew(&self) -> Result<(), Status> {
        let key = LEASE.key(NODE_LEASE_NAMESPACE, &self.config.node_name);
        self.client.patch_quietly(&LEASE, &key, "", &json!({"spec": {"renewTime": self.now().micros()}})).await
    }

    /// Creates or updates the lease. Returns whether it has its owner: the Node may not exist yet.
    async fn write_lease(&self) -> Result<bool, Status> {
        let name = &self.config.node_name;
        let existing = self.client.find(&LEASE, NODE_LEASE_NAMESPACE, name).await?;
        let new = || json!({"metadata": {"name": name, "namespace": NODE_LEASE_NAMESPACE}});
        let mut lease: Tree = existing.as_ref().map_or_else(new, |lease| lease.tree());
        lease.set("spec.holderIdentity", name.as_str());
        lease
            .set("spec.leaseDurationSeconds", HEARTBEATS_PER_LEASE * self.config.settings.heartbeat_interval.as_secs());
        lease.set("spec.renewTime", self.now().micros());
        if lease.items("metadata.ownerReferences").is_empty()
            && let Some(node) = self.client.find(&NODE, "", name).await?
        {
            let owner = json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": node.meta().uid()});
            lease.set("metadata.ownerReferences", vec![owner]);
        }

        let has_owner = !lease.items("metadata.ownerReferences").is_empty();
        // Nothing would ever collect the lease of a deleted Node.
        if !has_owner && self.is_registered.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let written = match existing {
            Some(_) => self.client.update(&LEASE, lease).await,
            None => self.client.create(&LEASE, lease).await,
        };
        match written {
            Err(status) if status.is(Reason::Conflict) => Ok(false),
            written => written.map(|_| has_owner),
        }
    }
}
