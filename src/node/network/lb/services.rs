//! Makes a node a candidate for the addresses that Services have from address pools.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::OnStop;
use super::election::id_of;
use skiff_base::service::Scope;
use skiff_client::{Cache, ObjectView, Snapshot};
use skiff_object::kind::{ENDPOINT_SLICE, NODE, SERVICE};
use skiff_object::view::{Node, Service, servicelb};

/// Changes within this time are handled together.
const DEBOUNCE: Duration = Duration::from_millis(100);
const LINK_CHECK_PERIOD: Duration = Duration::from_secs(5);

/// Runs until the scope stops.
pub fn start(scope: &Scope, cache: Arc<Cache>, node: String) {
    let (wanted, receiver) = watch::channel(BTreeSet::new());
    let ready = watch::Sender::new(BTreeSet::new());
    super::start_among(scope, &node, receiver, ready.subscribe(), OnStop::Keep);
    scope.supervise("load balancer addresses", move || {
        follow(cache.clone(), node.clone(), wanted.clone(), ready.clone())
    });
}

async fn follow(
    cache: Arc<Cache>,
    node: String,
    wanted: watch::Sender<BTreeSet<IpAddr>>,
    ready: watch::Sender<BTreeSet<u64>>,
) -> Result<(), Infallible> {
    let mut changes = cache.subscribe(&[&SERVICE, &ENDPOINT_SLICE, &NODE]);
    cache.synced().await;
    let mut was_offline = false;
    loop {
        // No change announces that the servers are gone.
        let is_candidate = !wanted.borrow().is_empty();
        let changed = tokio::select! {
            changed = changes.next() => changed,
            () = tokio::time::sleep(LINK_CHECK_PERIOD), if is_candidate => Vec::new(),
        };
        let is_offline = cache.client().is_offline();
        let mut is_ready_stale = std::mem::replace(&mut was_offline, is_offline) != is_offline
            || changed.iter().any(|(key, _)| NODE.is(key.resource()));

        if changed.iter().any(|(key, _)| !NODE.is(key.resource()) || key.name() == node) {
            let ips = addresses(&cache.snapshot(), &node);
            is_ready_stale |= wanted.send_if_modified(|known| std::mem::replace(known, ips) != *known);
        }
        if is_ready_stale && !wanted.borrow().is_empty() {
            // Without a server, this node does not know which nodes are Ready.
            ready.send_replace(if is_offline { BTreeSet::new() } else { ready_ids(&cache.snapshot()) });
        }
        tokio::time::sleep(DEBOUNCE).await;
    }
}

fn ready_ids(snap: &Snapshot) -> BTreeSet<u64> {
    snap.list::<Node>("").iter().filter(|node| node.is_ready()).map(|node| id_of(node.name())).collect()
}

/// The pool addresses that `node` can serve.
fn addresses(snap: &Snapshot, node: &str) -> BTreeSet<IpAddr> {
    if snap.find::<Node>("", node).is_none_or(|node| node.meta().label(servicelb::EXCLUDE_LABEL).is_some()) {
        return BTreeSet::new();
    }
    let has_endpoint = |service: &ObjectView<Service>| {
        let slices = snap.slices_of_service(service.namespace(), service.name());
        slices.iter().any(|slice| servicelb::ready_nodes(slice).any(|name| name == node))
    };
    let services = snap.list::<Service>("");
    let pooled = services.iter().filter(|service| servicelb::state(service) == Some(servicelb::ADDRESS_POOL));
    let served = pooled.filter(|service| service.spec.external_traffic_policy != "Local" || has_endpoint(service));
    served.flat_map(|service| servicelb::addresses(service)).collect()
}
