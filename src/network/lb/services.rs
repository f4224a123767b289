//! Makes a node a candidate for the addresses that Services have from address pools.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::OnStop;
use skiff_base::service::Scope;
use skiff_client::{Cache, ObjectView, Snapshot};
use skiff_object::kind::{ENDPOINT_SLICE, NODE, SERVICE};
use skiff_object::view::{Node, Service, servicelb};

/// Changes within this time are handled together.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// Runs until the scope stops.
pub fn start(scope: &Scope, cache: Arc<Cache>, node: String) {
    let (wanted, receiver) = watch::channel(BTreeSet::new());
    super::start(scope, &node, receiver, OnStop::Keep);
    scope.supervise("load balancer addresses", move || follow(cache.clone(), node.clone(), wanted.clone()));
}

async fn follow(cache: Arc<Cache>, node: String, wanted: watch::Sender<BTreeSet<IpAddr>>) -> Result<(), Infallible> {
    let mut changes = cache.subscribe(&[&SERVICE, &ENDPOINT_SLICE, &NODE]);
    cache.synced().await;
    loop {
        if changes.next().await.iter().any(|(key, _)| !NODE.is(key.resource()) || key.name() == node) {
            let ips = addresses(&cache.snapshot(), &node);
            wanted.send_if_modified(|known| std::mem::replace(known, ips) != *known);
        }
        tokio::time::sleep(DEBOUNCE).await;
    }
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
