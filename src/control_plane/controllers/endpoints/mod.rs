//! The Endpoints and EndpointSlice controllers.
//!
//! [`slices`] maintains the slices that proxies and DNS read. [`legacy`] maintains `Endpoints`. [`mirror`] creates
//! slices from user-managed `Endpoints` of Services without a selector.

pub mod legacy;
pub mod mirror;
mod pack;
mod ports;
pub mod slices;
mod subsets;
pub(crate) mod topology;
mod write;

use std::net::IpAddr;

use crate::node::autonomy;
use crate::runtime::{Failure, Plan};
use skiff_client::{Change, ObjectView, Snapshot};
use skiff_object::view::{EndpointSlice, LabelSelector, Pod, Service};
use skiff_object::{Key, Kind, Reason, StringMap};

/// The label that names the managing controller.
const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const SERVICE_NAME: &str = "kubernetes.io/service-name";
const ZONE: &str = "topology.kubernetes.io/zone";
const HEADLESS: &str = "service.kubernetes.io/headless";

/// Services that select the pod, or selected it before it changed.
fn services_of_pod(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let Some(namespace) = change.latest().map(|pod| pod.key().namespace()) else { return Vec::new() };
    if let (Some(before), Some(after)) = (&change.before, &change.after)
        && !matters(&ObjectView::new(before), &ObjectView::new(after))
    {
        return Vec::new();
    }
    let selecting = |labels| {
        snap.maybe_selecting::<Service>(namespace, labels).into_iter().filter(move |service| selects(service, labels))
    };
    change.states().flat_map(|pod| selecting(&pod.meta().labels)).map(|service| service.key().clone()).collect()
}

/// Whether a change of a pod can change any endpoint.
fn matters(before: &Option<ObjectView<Pod>>, after: &Option<ObjectView<Pod>>) -> bool {
    let (Some(before), Some(after)) = (before, after) else { return true };
    before.uid() != after.uid()
        || before.meta().labels != after.meta().labels
        || before.is_deleting() != after.is_deleting()
        || before.is_ready() != after.is_ready()
        || autonomy::was_ready(before) != autonomy::was_ready(after)
        || before.is_terminal() != after.is_terminal()
        || before.status.pod_ips != after.status.pod_ips
        || before.spec.node_name != after.spec.node_name
}

fn selects(service: &Service, labels: &StringMap) -> bool {
    let Some(selector) = service.spec.selector.as_ref().filter(|selector| !selector.is_empty()) else { return false };
    !service.is_external_name() && selector.iter().all(|(key, value)| labels.get(key) == Some(value))
}

/// The selected pods that have an IP and have not terminated.
fn pods_of(snap: &Snapshot, service: &ObjectView<Service>, terminating_too: bool) -> Vec<ObjectView<Pod>> {
    let Some(selector) = service.spec.selector.clone().filter(|labels| !labels.is_empty()) else { return Vec::new() };
    let mut pods = snap.select::<Pod>(service.namespace(), &LabelSelector::of(selector));
    pods.retain(|pod| {
        !pod.is_terminal()
            && !pod.status.pod_ips.is_empty()
            && (terminating_too || !pod.is_deleting())
            && selects(service, &pod.meta().labels)
    });
    pods
}

/// The pod's hostname, if its subdomain is the Service.
fn hostname<'a>(pod: &'a Pod, service: &ObjectView<Service>) -> Option<&'a str> {
    (!pod.spec.hostname.is_empty() && pod.spec.subdomain == service.name()).then_some(pod.spec.hostname.as_str())
}

/// The objects of `kind` that a slice of `manager` names, or named before it changed.
fn named_by_slice(change: &Change, manager: &str, kind: &Kind) -> Vec<Key> {
    let managed = change.states().filter(|slice| slice.meta().label(MANAGED_BY) == Some(manager));
    managed.filter_map(|slice| Some(kind.key(slice.key().namespace(), slice.meta().label(SERVICE_NAME)?))).collect()
}

/// The slices that `manager` keeps under the name of `key`. Proxies use them by their labels, whoever owns them.
fn managed_slices(snap: &Snapshot, key: &Key, manager: &str) -> Vec<ObjectView<EndpointSlice>> {
    let mut slices = snap.slices_of_service(key.namespace(), key.name());
    slices.retain(|slice| slice.meta().label(MANAGED_BY) == Some(manager) && !slice.is_deleting());
    slices
}

/// The failure of the last attempt, unless a stale cache explains it.
fn refusal(plan: &Plan) -> Option<Failure> {
    let is_stale =
        |failure: &&Failure| matches!(failure.reason, Reason::Conflict | Reason::AlreadyExists | Reason::NotFound);
    plan.failure().filter(|failure| !is_stale(failure)).cloned()
}

/// Pods and Endpoints may spell an address in any way, but an EndpointSlice takes only the canonical form.
fn canonical(ip: &str) -> String {
    ip.parse::<IpAddr>().map_or_else(|_| ip.to_owned(), |ip| ip.to_canonical().to_string())
}

fn is_ipv6(ip: &str) -> bool {
    ip.contains(':')
}

fn is_headless(service: &Service) -> bool {
    matches!(service.spec.cluster_ip.as_str(), "" | "None")
}
