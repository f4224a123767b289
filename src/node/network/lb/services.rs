//! Makes a node a candidate for the addresses that Services have from address pools, and tells the controller
//! which of them the node cannot hold.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::{OnStop, Peers, id_of};
use skiff_base::service::Scope;
use skiff_client::{Cache, ObjectView, Snapshot};
use skiff_object::PatchKind;
use skiff_object::kind::{ENDPOINT_SLICE, NODE, SERVICE};
use skiff_object::tree::json;
use skiff_object::view::servicelb::{OBSTACLES_ANNOTATION, Obstacle, Obstacles};
use skiff_object::view::{EndpointSlice, Node, Service, servicelb};

/// Changes within this time are handled together.
const DEBOUNCE: Duration = Duration::from_millis(100);
const LINK_CHECK_PERIOD: Duration = Duration::from_secs(5);
/// Changes of obstacles within this time cost one write.
const REPORT_DEBOUNCE: Duration = Duration::from_secs(1);
const REPORT_RETRY: Duration = Duration::from_secs(10);
/// Limits the size of the annotation.
const REPORTED_ADDRESSES_MAX: usize = 256;
const DELETED_NODES_MAX: usize = 256;

/// Runs until the scope stops. The node is no candidate while `is_removed`, whatever its frozen cache says.
pub fn start(scope: &Scope, cache: Arc<Cache>, node: String, is_removed: watch::Receiver<bool>) {
    let (wanted, receiver) = watch::channel(BTreeSet::new());
    let peers = watch::Sender::new(Peers::default());
    let obstacles = super::start(scope, &node, receiver, peers.subscribe(), OnStop::Keep);

    scope.supervise_with(
        "load balancer obstacles",
        (cache.clone(), node.clone(), obstacles),
        |(cache, node, found)| Box::pin(report(cache, node, found)),
    );
    scope.supervise("load balancer addresses", move || {
        follow(cache.clone(), node.clone(), wanted.clone(), peers.clone(), is_removed.clone())
    });
}

async fn follow(
    cache: Arc<Cache>,
    node: String,
    wanted: watch::Sender<BTreeSet<IpAddr>>,
    peers: watch::Sender<Peers>,
    mut is_removed: watch::Receiver<bool>,
) -> Result<(), !> {
    let mut changes = cache.subscribe(&[&SERVICE, &ENDPOINT_SLICE, &NODE]);
    cache.synced().await;
    let mut was_offline = false;
    let mut was_removed = false;
    let mut deleted = VecDeque::new();
    loop {
        // No change announces that the servers are gone.
        let is_candidate = !wanted.borrow().is_empty();
        let changed = tokio::select! {
            changed = changes.next() => changed,
            Ok(()) = is_removed.changed() => Vec::new(),
            () = tokio::time::sleep(LINK_CHECK_PERIOD), if is_candidate => Vec::new(),
        };
        for (key, _) in changed.iter().filter(|(key, change)| NODE.is(key.resource()) && change.after.is_none()) {
            deleted.truncate(DELETED_NODES_MAX - 1);
            deleted.push_front(id_of(key.name()));
        }

        let is_offline = cache.client().is_offline();
        let mut is_ready_stale = std::mem::replace(&mut was_offline, is_offline) != is_offline
            || changed.iter().any(|(key, _)| NODE.is(key.resource()));

        let is_out = *is_removed.borrow_and_update();
        let has_membership_changed = std::mem::replace(&mut was_removed, is_out) != is_out;
        if has_membership_changed || changed.iter().any(|(key, _)| !NODE.is(key.resource()) || key.name() == node) {
            let ips = if is_out { BTreeSet::new() } else { addresses(&cache.snapshot(), &node) };
            is_ready_stale |= wanted.send_if_modified(|known| std::mem::replace(known, ips) != *known);
        }
        if is_ready_stale && !wanted.borrow().is_empty() {
            // Without a server, this node does not know which nodes exist or are Ready.
            peers.send_replace(if is_offline { Peers::default() } else { nodes(&cache.snapshot(), &deleted) });
        }
        tokio::time::sleep(DEBOUNCE).await;
    }
}

/// A node that was cut off and deleted may still hold an address. That is seized, unlike an address of another cluster.
fn nodes(snap: &Snapshot, deleted: &VecDeque<u64>) -> Peers {
    let nodes = snap.list::<Node>("");
    Peers {
        members: Some(nodes.iter().map(|node| id_of(node.name())).chain(deleted.iter().copied()).collect()),
        ready: nodes.iter().filter(|node| node.is_ready()).map(|node| id_of(node.name())).collect(),
    }
}

/// Keeps the node's annotation equal to its obstacles.
async fn report(cache: &Cache, node: &str, obstacles: &mut watch::Receiver<Obstacles>) {
    let mut nodes = cache.subscribe(&[&NODE]);
    loop {
        tokio::time::sleep(REPORT_DEBOUNCE).await;
        let wanted = annotation(&obstacles.borrow_and_update());
        let own = cache.snapshot().find::<Node>("", node);

        if own.is_some_and(|own| own.meta().annotation(OBSTACLES_ANNOTATION) != wanted.as_deref()) {
            let body = json!({"metadata": {"annotations": {OBSTACLES_ANNOTATION: wanted}}});
            if let Err(error) = cache.client().patch(&NODE, &NODE.key("", node), "", PatchKind::Merge, &body).await {
                tracing::debug!(%error, "cannot report the addresses that this node cannot hold; retrying");
                tokio::time::sleep(REPORT_RETRY).await;
                continue;
            }
        }
        tokio::select! {
            _ = nodes.next() => (),
            Ok(()) = obstacles.changed() => (),
        }
    }
}

fn annotation(obstacles: &Obstacles) -> Option<String> {
    // Conflicts first: the other obstacles are normal for a node outside the network of a pool.
    let mut all = Vec::from_iter(obstacles);
    all.sort_by_key(|(_, obstacle)| !matches!(obstacle, Obstacle::InUse(_)));
    let listed: BTreeMap<_, _> = all.into_iter().take(REPORTED_ADDRESSES_MAX).collect();
    serde_json::to_string(&listed).ok().filter(|_| !listed.is_empty())
}

/// The pool addresses that `node` can serve.
fn addresses(snap: &Snapshot, node: &str) -> BTreeSet<IpAddr> {
    if snap.find::<Node>("", node).is_none_or(|node| node.meta().label(servicelb::EXCLUDE_LABEL).is_some()) {
        return BTreeSet::new();
    }
    let has_endpoint = |service: &ObjectView<Service>| {
        let slices = snap.slices_of_service(service.namespace(), service.name());
        slices.iter().any(|slice| serves_on(slice, node))
    };
    let services = snap.list::<Service>("");
    let pooled = services.iter().filter(|service| servicelb::state(service) == Some(servicelb::ADDRESS_POOL));
    let served = pooled.filter(|service| service.spec.external_traffic_policy != "Local" || has_endpoint(service));
    served.flat_map(|service| servicelb::addresses(service)).collect()
}

/// An endpoint that serves and does not terminate is unready only because the leader takes its machine for dead. The
/// node knows better, and may lose its last server before that suspicion is withdrawn.
fn serves_on(slice: &EndpointSlice, node: &str) -> bool {
    let mut local = slice.endpoints.iter().filter(|endpoint| endpoint.node_name.as_deref() == Some(node));
    local.any(|endpoint| {
        let conditions = &endpoint.conditions;
        conditions.ready.unwrap_or(true) || (conditions.serving == Some(true) && conditions.terminating != Some(true))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serves(node: &str, conditions: serde_json::Value) -> bool {
        let slice = serde_json::json!({"endpoints": [{"nodeName": node, "conditions": conditions}]});
        serves_on(&serde_json::from_str(&slice.to_string()).unwrap(), "n1")
    }

    #[test]
    fn a_node_that_is_taken_for_dead_stays_a_candidate() {
        assert!(serves("n1", serde_json::json!({"ready": false, "serving": true, "terminating": false})));
        assert!(!serves("n1", serde_json::json!({"ready": false, "serving": true, "terminating": true})));
        assert!(!serves("n1", serde_json::json!({"ready": false, "serving": false})));
        assert!(!serves("n2", serde_json::json!({"ready": true})));
    }
}
