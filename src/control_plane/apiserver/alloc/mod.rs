//! Allocates cluster IPs and node ports for Services.
//!
//! Allocations are derived from the stored Services, so they cannot leak or drift. Values that are not stored yet stay
//! reserved by [`Reservations`].

mod faults;
mod fields;
mod reservations;

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use ipnet::IpNet;
use parking_lot::Mutex;

use skiff_base::rand::Rand;
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath, json};
use skiff_object::view::{Service, ServiceCidr};
use skiff_object::{GroupResource, Key, Reason, Status};
use skiff_resources::core::service_checks::{is_headless, needs_health_check};
use skiff_resources::ip::parse_sloppy;
use skiff_store::{KeyRange, State, Store};

use super::admission::{Attributes, Operation};
use super::settings::Settings;
use fields::{FAMILIES, IPS, allocates_node_ports, is_external};
pub use reservations::Reservations;
use reservations::{Pending, Reserved};

const HEALTH_PORT: &str = "spec.healthCheckNodePort";

pub struct Allocator {
    cidrs: Vec<IpNet>,
    ports: RangeInclusive<u16>,
    store: Store,
    pending: Arc<Mutex<Pending>>,
}

/// The allocations of Services, stored or pending.
#[derive(Default)]
struct Allocations {
    addresses: HashSet<IpAddr>,
    ports: HashSet<u16>,
}

impl Allocations {
    fn add(&mut self, other: &Self) {
        self.addresses.extend(other.addresses.iter().copied());
        self.ports.extend(other.ports.iter().copied());
    }

    fn add_service(&mut self, service: &Service) {
        let spec = &service.spec;
        self.addresses.extend(spec.cluster_ips.iter().filter_map(|text| text.parse::<IpAddr>().ok()));
        let health_check = std::iter::once(spec.health_check_node_port);
        let ports = spec.ports.iter().map(|port| port.node_port).chain(health_check);
        self.ports.extend(ports.filter(|port| *port != 0));
    }
}

impl Allocator {
    pub fn new(settings: &Settings, store: Store) -> Self {
        Self {
            cidrs: settings.service_cidrs.clone(),
            ports: settings.node_ports.clone(),
            store,
            pending: Arc::default(),
        }
    }

    /// Allocates the addresses and ports that a created or updated Service needs and does not specify.
    pub fn reserve(&self, on: &Attributes<'_>, service: &mut Tree) -> Result<Reservations, Status> {
        if !on.is("services") || !matches!(on.operation, Operation::Create | Operation::Update) {
            return Ok(Reservations::default());
        }
        let refuse = |errors: FieldErrors, service: &Tree| {
            Err(errors.into_status(&on.resource.gvk("v1"), service.text("metadata.name")))
        };
        if let Some(old) = on.old {
            fields::keep_allocated(service, old);
        }
        fields::sync_cluster_ips(service, on.old);
        let served: Vec<&'static str> = self.cidrs.iter().map(|cidr| fields::family_of(&cidr.addr())).collect();
        let mut errors = FieldErrors::default();
        fields::set_families(service, on.old, &served, &mut errors);
        if !errors.is_empty() {
            return refuse(errors, service);
        }
        let mut pending = self.pending.lock();
        let state = self.store.state();
        let key = Key::of("services", on.namespace, service.text("metadata.name"));
        let mut used = stored(&state);
        pending.add_to(&mut used, &key, &state, on.now);
        let mut mine = Allocations::default();
        self.set_addresses(on, service, &used, &mut mine, &mut errors)?;
        if errors.is_empty() {
            let (range, used) = (&self.ports, &used.ports);
            let mut ports = Ports { range, used, taken: Vec::new(), rand: on.rand, is_dry_run: on.dry_run };
            match on.old {
                None => ports.allocate(service, &mut errors)?,
                Some(old) => ports.update(service, old, &mut errors)?,
            }
            if errors.is_empty() && needs_health_check(service) && !on.old.is_some_and(needs_health_check) {
                ports.allocate_health_check(service)?;
            }
            mine.ports = ports.taken.into_iter().filter_map(|port| u16::try_from(port).ok()).collect();
        }
        if !errors.is_empty() {
            return refuse(errors, service);
        }
        // Otherwise it would refuse the real request that runs beside it.
        if on.dry_run || (mine.addresses.is_empty() && mine.ports.is_empty()) {
            return Ok(Reservations::default());
        }
        let revision = state.get(&key).map(|stored| stored.revision());
        Ok(pending.hold(self.pending.clone(), Reserved { values: mine, service: key, revision, since: on.now }))
    }

    /// The configured ranges, then those of additional ServiceCIDRs that are not being deleted.
    fn ranges(&self) -> Vec<IpNet> {
        let mut ranges = self.cidrs.clone();
        let state = self.store.state();
        for object in state.range(&KeyRange::resource(&GroupResource::new("networking.k8s.io", "servicecidrs"))) {
            if object.key().name() != ServiceCidr::DEFAULT_NAME && !object.meta().is_deleting() {
                ranges.extend(object.view::<ServiceCidr>().networks());
            }
        }
        ranges
    }

    /// Allocates the cluster IPs that the Service needs: one for each family, but only the new ones of an update.
    fn set_addresses(
        &self,
        on: &Attributes<'_>,
        service: &mut Tree,
        used: &Allocations,
        mine: &mut Allocations,
        errors: &mut FieldErrors,
    ) -> Result<(), Status> {
        let families: Vec<String> =
            service.items(FAMILIES).iter().filter_map(Tree::as_str).map(str::to_owned).collect();
        let kept = match on.old {
            _ if is_external(service) || is_headless(service) => return Ok(()),
            Some(old) if fields::is_settled(service, Some(old)) || is_headless(old) => return Ok(()),
            Some(old) if !is_external(old) => match old.items(FAMILIES).len() {
                1 if families.len() == 2 => 1,
                _ => return Ok(()),
            },
            _ => 0,
        };
        let mut addresses: Vec<String> =
            service.items(IPS).iter().filter_map(Tree::as_str).map(str::to_owned).collect();
        addresses.resize(addresses.len().max(families.len()), String::new());
        let (given, ranges) = (json!(addresses), self.ranges());
        for (place, wanted) in families.iter().enumerate().skip(kept) {
            let mut of_family = ranges.iter().filter(|cidr| fields::family_of(&cidr.addr()) == wanted);
            if of_family.clone().next().is_none() {
                continue;
            }
            let text = &mut addresses[place];
            let allocated = match parse_sloppy(text) {
                Some(address) => check_address(address, &ranges, used).map(|()| address),
                None => Ok(of_family.find_map(|range| free_address(on.rand, range, used)).ok_or_else(|| {
                    range_is_full(&format!("serviceIP for Service {:?}", service.text("metadata.name")))
                })?),
            };
            match allocated {
                Ok(address) => {
                    if text.is_empty() {
                        *text = address.to_string();
                    }
                    mine.addresses.insert(address);
                }
                Err(why) => {
                    errors.invalid(IPS, given, why);
                    return Ok(());
                }
            }
        }
        if let Some(first) = addresses.first() {
            service.set("spec.clusterIP", first.as_str());
            service.set(IPS, json!(addresses));
        }
        Ok(())
    }
}

/// Includes the Service being updated: it keeps what it has without allocating, and must get none of it twice.
fn stored(state: &State) -> Allocations {
    let mut used = Allocations::default();
    for object in state.range(&KeyRange::resource(&GroupResource::new("", "services"))) {
        used.add_service(&object.view::<Service>());
    }
    used
}

/// Allocation of the node ports of one Service.
struct Ports<'p> {
    range: &'p RangeInclusive<u16>,
    /// Ports of stored and pending Services.
    used: &'p HashSet<u16>,
    taken: Vec<i64>,
    rand: &'p dyn Rand,
    is_dry_run: bool,
}

impl Ports<'_> {
    /// Ports of a new Service. Those with the same `port` and different protocols share a node port.
    fn allocate(&mut self, service: &mut Tree, errors: &mut FieldErrors) -> Result<(), Status> {
        if !has_node_ports(service) {
            return Ok(());
        }
        let allocates = allocates_node_ports(service);
        let requested: Vec<(Option<i64>, i64)> =
            service.items("spec.ports").iter().map(|port| (port.int("port"), node_port(port))).collect();
        let mut shared: HashMap<Option<i64>, i64> = HashMap::new();
        let ports = service.at_mut("spec.ports").and_then(Tree::as_array_mut).map(Vec::as_mut_slice);
        for (place, port) in ports.unwrap_or_default().iter_mut().enumerate() {
            let (number, own) = (port.int("port"), node_port(port));
            if own == 0 && !allocates {
                continue;
            }
            let known = shared.get(&number).copied();
            let wanted = match known {
                Some(known) if own == 0 || own == known => {
                    port.set("nodePort", known);
                    continue;
                }
                Some(_) => own,
                None => {
                    requested.iter().find(|(of, asked)| *of == number && *asked != 0).map_or(0, |(_, asked)| *asked)
                }
            };
            match self.take(wanted) {
                Ok(allocated) => {
                    port.set("nodePort", allocated);
                    shared.entry(number).or_insert(allocated);
                }
                Err(_) if wanted == 0 => return Err(range_is_full("nodePort")),
                Err(why) => {
                    errors.invalid(format!("spec.ports[{place}].nodePort"), wanted, why);
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Ports of an updated Service: those that the old one has stay allocated.
    fn update(&mut self, service: &mut Tree, old: &Tree, errors: &mut FieldErrors) -> Result<(), Status> {
        if !has_node_ports(service) {
            return Ok(());
        }
        let allocates = allocates_node_ports(service);
        let mut known: HashSet<i64> = old.items("spec.ports").iter().map(node_port).collect();
        let mut seen: HashSet<(String, i64)> = HashSet::new();
        let ports = service.at_mut("spec.ports").and_then(Tree::as_array_mut).map(Vec::as_mut_slice);
        for (place, port) in ports.unwrap_or_default().iter_mut().enumerate() {
            let own = node_port(port);
            if own == 0 && !allocates {
                continue;
            }
            let number = match own != 0 && known.contains(&own) {
                true => own,
                false => match self.take(own) {
                    Ok(number) => number,
                    Err(_) if own == 0 => return Err(range_is_full("nodePort")),
                    Err(why) => {
                        errors.invalid(format!("spec.ports[{place}].nodePort"), own, why);
                        return Ok(());
                    }
                },
            };
            port.set("nodePort", number);
            known.insert(number);
            let protocol = port.text("protocol").to_owned();
            if !seen.insert((protocol.clone(), number)) {
                return Err(Status::new(Reason::Unknown, format!("duplicate nodePort: {{{protocol} {number}}}")));
            }
        }
        Ok(())
    }

    fn allocate_health_check(&mut self, service: &mut Tree) -> Result<(), Status> {
        let wanted = service.int(HEALTH_PORT).unwrap_or(0);
        let number = self.take(wanted).map_err(|why| {
            let which = if wanted == 0 { "a" } else { "requested" };
            Status::internal(format!("failed to allocate {which} HealthCheck NodePort {wanted}: {why}"))
        })?;
        service.set(HEALTH_PORT, number);
        Ok(())
    }

    /// Allocates the port `wanted`, or any if it is 0.
    fn take(&mut self, wanted: i64) -> Result<i64, String> {
        const DRY_RUN_FIRST: i64 = 32_769;
        let is_used = |port: i64| u16::try_from(port).is_ok_and(|port| self.used.contains(&port));
        let is_taken = |port: &i64| is_used(*port) || self.taken.contains(port);
        let (low, high) = (i64::from(*self.range.start()), i64::from(*self.range.end()));
        let port = match wanted {
            // Like upstream, a dry run shows the port after the last one, and accepts ports out of range.
            0 if self.is_dry_run => self.taken.iter().max().map_or(DRY_RUN_FIRST, |last| last + 1),
            0 => {
                let probe = |band: Range<i64>| {
                    let len = band.end - band.start;
                    let start = (self.rand.next_u64() % len.max(1).unsigned_abs()) as i64;
                    (0..len).map(|step| band.start + (start + step) % len).find(|port| !is_taken(port))
                };
                let dynamic = low + static_ports(high - low + 1);
                probe(dynamic..high + 1).or_else(|| probe(low..dynamic)).ok_or("range is full")?
            }
            port if is_taken(&port) => return Err("provided port is already allocated".to_owned()),
            port if !self.is_dry_run && !(low..=high).contains(&port) => {
                let why = "provided port is not in the valid range. The range of valid ports is";
                return Err(format!("{why} {low}-{high}"));
            }
            port => port,
        };
        self.taken.push(port);
        Ok(port)
    }
}

/// How many ports at the start of a range of `len` are picked last, so that manifests can name them.
fn static_ports(len: i64) -> i64 {
    if len <= 16 { 0 } else { (len / 32).clamp(16, 128) }
}

/// Not the client's fault: the same request succeeds once another Service is deleted.
fn range_is_full(what: &str) -> Status {
    Status::internal(format!("failed to allocate a {what}: range is full"))
}

fn node_port(port: &Tree) -> i64 {
    port.int("nodePort").unwrap_or(0)
}

fn has_node_ports(service: &Tree) -> bool {
    matches!(service.text("spec.type"), "NodePort" | "LoadBalancer")
}

fn check_address(address: IpAddr, cidrs: &[IpNet], used: &Allocations) -> Result<(), String> {
    let Some(cidr) = cidrs.iter().find(|cidr| cidr.contains(&address)) else {
        let ranges: Vec<String> = cidrs.iter().map(ToString::to_string).collect();
        return Err(format!(
            "failed to allocate IP {address}: the provided IP ({address}) is not in the valid range. The range of valid IPs is {}",
            ranges.join(", ")
        ));
    };
    if address == cidr.network() || matches!(cidr, IpNet::V4(net) if IpAddr::V4(net.broadcast()) == address) {
        return Err(format!("failed to allocate IP {address}: the provided network does not match the current range"));
    }
    match used.addresses.contains(&address) {
        true => Err(format!("failed to allocate IP {address}: provided IP is already allocated")),
        false => Ok(()),
    }
}

/// Picks a free address, preferring the upper part of the range. The lower part is for static assignment.
fn free_address(rand: &dyn Rand, cidr: &IpNet, used: &Allocations) -> Option<IpAddr> {
    let bits = u32::from(cidr.max_prefix_len() - cidr.prefix_len()).min(20);
    let size = 1u64 << bits;
    let last = if cidr.addr().is_ipv4() { size.saturating_sub(1) } else { size };
    let reserved = (size / 16).clamp(16, 256).min(last.saturating_sub(1)).max(1);
    let probe = |from: u64, to: u64| {
        let len = to.saturating_sub(from);
        let start = if len == 0 { 0 } else { rand.next_u64() % len };
        (0..len).map(|step| nth(cidr, from + (start + step) % len)).find(|address| !used.addresses.contains(address))
    };
    probe(reserved, last).or_else(|| probe(1, reserved))
}

fn nth(cidr: &IpNet, n: u64) -> IpAddr {
    match cidr.network() {
        IpAddr::V4(base) => IpAddr::V4((u32::from(base).wrapping_add(n as u32)).into()),
        IpAddr::V6(base) => IpAddr::V6((u128::from(base).wrapping_add(u128::from(n))).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::subresource_tests::{observer, ok, send};
    use crate::outgoing::pool::test_webhook::world;
    use crate::testing::world_in;
    use skiff_base::rand::SystemRand;

    #[test]
    fn addresses_are_allocated_from_the_upper_band_first() {
        let cidr: IpNet = "10.0.0.0/27".parse().unwrap();
        let rand = SystemRand::seeded(1);
        let mut used = Allocations::default();
        let mut order = Vec::new();
        while let Some(address) = free_address(&*rand, &cidr, &used) {
            used.addresses.insert(address);
            order.push(address);
        }
        let lower: HashSet<IpAddr> = order[15..].iter().copied().collect();
        let upper: HashSet<IpAddr> = order[..15].iter().copied().collect();
        assert_eq!(order.len(), 30);
        assert!(lower.is_disjoint(&upper) && lower.iter().all(|ip| ip.to_string().len() <= "10.0.0.15".len()));
    }

    fn service(name: &str, spec: Tree) -> Tree {
        json!({"metadata": {"name": name}, "spec": spec})
    }

    #[test]
    fn node_ports_are_allocated_from_the_upper_band_first() {
        let rand = SystemRand::seeded(1);
        let used = HashSet::new();
        let mut ports =
            Ports { range: &(30_000..=30_019), used: &used, taken: Vec::new(), rand: &*rand, is_dry_run: false };

        let order: Vec<i64> = std::iter::from_fn(|| ports.take(0).ok()).collect();
        assert_eq!(order.len(), 20);
        assert!(order[..4].iter().all(|port| *port >= 30_016), "{order:?}");
    }

    #[test]
    fn a_full_range_of_node_ports_is_not_the_fault_of_the_request() {
        let rand = SystemRand::seeded(1);
        let used = HashSet::from([30_000]);
        let mut ports =
            Ports { range: &(30_000..=30_000), used: &used, taken: Vec::new(), rand: &*rand, is_dry_run: false };
        let old = service("s", json!({"type": "ClusterIP", "ports": [{"port": 80}]}));
        let mut new = service("s", json!({"type": "NodePort", "ports": [{"port": 80}]}));
        let mut errors = FieldErrors::default();

        assert_eq!(ports.allocate(&mut new, &mut errors).unwrap_err().code(), 500);
        assert_eq!(ports.update(&mut new, &old, &mut errors).unwrap_err().code(), 500);
    }

    #[tokio::test]
    async fn a_service_cannot_use_one_port_for_traffic_and_health_checks() {
        let world = world().await;
        let spec = json!({"type": "LoadBalancer", "ports": [{"port": 80, "nodePort": 30_080}]});
        ok(&world, "POST services", service("s", spec)).await;

        let local = |port: u16| json!({"spec": {"externalTrafficPolicy": "Local", "healthCheckNodePort": port}});
        assert_eq!(send(&world, "PATCH services/s", local(30_080)).await.0, 500);
        ok(&world, "PATCH services/s", local(30_081)).await;
        let moved = json!({"spec": {"ports": [{"port": 80, "nodePort": 30_081}]}});
        assert_eq!(send(&world, "PATCH services/s", moved).await.0, 422);
    }

    #[tokio::test]
    async fn a_full_range_is_not_the_fault_of_the_request() {
        let world = world_in("10.43.0.0/30").await;
        let mut codes = Vec::new();
        for name in ["a", "b", "c"] {
            codes.push(send(&world, "POST services", service(name, json!({"ports": [{"port": 80}]}))).await.0);
        }
        assert_eq!(codes, [201, 201, 500]);
    }

    #[tokio::test]
    async fn a_dry_run_reserves_nothing() {
        let world = world().await;
        let _hook = observer(&world).await;
        let wanted = service("s", json!({"clusterIP": "10.43.0.9", "ports": [{"port": 80}]}));

        let dry_run = send(&world, "POST services?dryRun=All", wanted.clone());
        futures_util::future::join(dry_run, ok(&world, "POST services", wanted)).await;
    }

    #[test]
    fn allocated_and_out_of_range_addresses_are_rejected() {
        let cidrs = ["10.0.0.0/24".parse().unwrap()];
        let used = Allocations { addresses: ["10.0.0.9".parse().unwrap()].into(), ..Allocations::default() };
        let check = |ip: &str| check_address(ip.parse().unwrap(), &cidrs, &used);
        assert_eq!(check("10.0.0.8"), Ok(()));
        assert!(check("10.0.0.9").unwrap_err().ends_with("provided IP is already allocated"));
        assert!(check("10.1.0.9").unwrap_err().contains("not in the valid range"));
    }
}
