//! What a Service asks of the load balancer, in skiff's annotations or in those of MetalLB and kube-vip.

use std::net::IpAddr;

use skiff_client::ObjectView;
use skiff_object::view::Service;
use skiff_object::view::servicelb::{IPS_ANNOTATION, POOL_ANNOTATION};

pub const SHARING_ANNOTATION: &str = "skiff.io/allow-shared-ip";
const KUBE_VIP_IPS: &str = "kube-vip.io/loadbalancerIPs";

// The first annotation of each list that a Service has counts.
const POOL: [&str; 3] = [POOL_ANNOTATION, "metallb.io/address-pool", "metallb.universe.tf/address-pool"];
const IPS: [&str; 4] =
    [IPS_ANNOTATION, "metallb.io/loadBalancerIPs", "metallb.universe.tf/loadBalancerIPs", KUBE_VIP_IPS];
const SHARING: [&str; 3] = [SHARING_ANNOTATION, "metallb.io/allow-shared-ip", "metallb.universe.tf/allow-shared-ip"];

/// With whom a Service shares its addresses.
#[derive(PartialEq, Eq)]
pub enum Sharing<'a> {
    Key(&'a str),
    /// kube-vip needs no key: Services that request the same address share it.
    KubeVip,
}

fn first<'a>(service: &'a ObjectView<Service>, names: &[&str]) -> Option<&'a str> {
    names.iter().find_map(|name| service.meta().annotation(name)).map(str::trim)
}

/// The name of the pool. Without any pools, MetalLB's annotation is ignored, as in k3s.
pub fn pool(service: &ObjectView<Service>, has_pools: bool) -> Option<String> {
    first(service, if has_pools { &POOL } else { &POOL[..1] }).map(str::to_ascii_lowercase)
}

/// The requested addresses as written. 0.0.0.0 asks kube-vip for any address.
pub fn addresses(service: &ObjectView<Service>) -> Vec<&str> {
    let listed = first(service, &IPS).filter(|it| !it.is_empty()).unwrap_or(&service.spec.load_balancer_ip);
    let is_any = |ip: &str| ip.is_empty() || ip.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    listed.split(',').map(str::trim).filter(|ip| !is_any(ip)).collect()
}

pub fn sharing(service: &ObjectView<Service>) -> Option<Sharing<'_>> {
    match first(service, &SHARING) {
        Some(key) => (!key.is_empty()).then_some(Sharing::Key(key)),
        None => first(service, &[KUBE_VIP_IPS]).filter(|_| !addresses(service).is_empty()).map(|_| Sharing::KubeVip),
    }
}

/// A warning if the Service asks for a pool or for other addresses than those of the nodes, which it got.
pub fn ignored(service: &ObjectView<Service>, assigned: &[IpAddr]) -> Option<String> {
    let what = unmet(service, assigned)?;
    Some(format!("The Service has the addresses of the nodes. The requested {what} needs --servicelb-pool"))
}

/// Names the pool or the address that the Service asks for, and that is not among `assigned`.
pub fn unmet(service: &ObjectView<Service>, assigned: &[IpAddr]) -> Option<String> {
    let is_missing = |text: &&str| !text.parse().is_ok_and(|ip: IpAddr| assigned.contains(&ip));
    let address = addresses(service).into_iter().find(is_missing).map(|ip| format!("address {ip:?}"));
    let pool = first(service, &POOL[1..]).map(|name| format!("pool {name:?}"));
    address.or(pool)
}
