//! Address pools: each Service gets an address for each IP family. Its status is the only record of that.
//!
//! Services share an address only if all of them allow it, by the rules of MetalLB.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::{IpAddrRange, IpNet, Ipv4AddrRange, Ipv6AddrRange};

use super::request::{self, SHARING_ANNOTATION};
use super::{Pending, family};
use skiff_client::ObjectView;
use skiff_object::view::Service;
use skiff_object::view::servicelb::{self, ADDRESS_POOL, DEFAULT_POOL, NODES_POOL};

/// `[NAME=]FIRST-LAST`, `[NAME=]CIDR` or `[NAME=]IP`. Ranges of the same name are one pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolRange {
    pool: String,
    pub first: IpAddr,
    pub last: IpAddr,
}

impl FromStr for PoolRange {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (pool, range) = text.split_once('=').unwrap_or((DEFAULT_POOL, text));
        let pool = pool.trim().to_ascii_lowercase();
        if pool.is_empty() || pool == NODES_POOL {
            return Err("expected a pool name other than 'nodes' before '='");
        }
        let (first, last) = bounds(range.trim())
            .filter(|(first, last)| first <= last && family(*first) == family(*last))
            .filter(|(first, last)| is_unicast(*first) && is_unicast(*last))
            .ok_or(
                "expected a range of unicast addresses such as 192.168.1.240-192.168.1.250 or lan=192.168.1.240/28",
            )?;
        Ok(Self { pool, first, last })
    }
}

fn bounds(range: &str) -> Option<(IpAddr, IpAddr)> {
    if let Ok(network) = range.parse::<IpNet>() {
        // The first address of an IPv6 network is the anycast address of its routers.
        let skipped = usize::from(network.addr().is_ipv6() && network.prefix_len() < 127);
        return Some((network.hosts().nth(skipped)?, network.hosts().next_back()?));
    }
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    Some((first.trim().parse().ok()?, last.trim().parse().ok()?))
}

/// Whether other machines could reach one machine at `ip`.
pub fn is_unicast(ip: IpAddr) -> bool {
    !(ip.is_unspecified() || ip.is_loopback() || ip.is_multicast())
}

impl PoolRange {
    fn contains(&self, ip: IpAddr) -> bool {
        (self.first..=self.last).contains(&ip)
    }

    fn addresses(&self) -> Option<IpAddrRange> {
        match (self.first, self.last) {
            (IpAddr::V4(first), IpAddr::V4(last)) => Some(Ipv4AddrRange::new(first, last).into()),
            (IpAddr::V6(first), IpAddr::V6(last)) => Some(Ipv6AddrRange::new(first, last).into()),
            _ => None,
        }
    }
}

type Users<'a> = BTreeMap<IpAddr, Vec<&'a ObjectView<Service>>>;

/// Hands out addresses in the order of the requests.
pub(super) struct PoolAllocator<'a> {
    ranges: &'a [PoolRange],
    /// Addresses in the statuses. One that is given up is free only when the snapshot shows that.
    held: Users<'a>,
    /// Addresses that this allocator has handed out.
    granted: Users<'a>,
    /// Addresses that some Service asks for. Others get them last.
    requested: BTreeSet<IpAddr>,
    /// Addresses of nodes and of the control plane.
    reserved: BTreeSet<IpAddr>,
}

impl<'a> PoolAllocator<'a> {
    pub fn new(ranges: &'a [PoolRange], services: &'a [ObjectView<Service>], reserved: BTreeSet<IpAddr>) -> Self {
        let mut held = Users::new();
        for service in services {
            servicelb::addresses(service).into_iter().for_each(|ip| held.entry(ip).or_default().push(service));
        }
        let requested = services.iter().flat_map(request::addresses).filter_map(|ip| ip.parse().ok()).collect();
        Self { ranges, held, granted: Users::new(), requested, reserved }
    }

    /// The addresses of `service`; `None` if it uses no pool.
    pub fn assign(&mut self, service: &'a ObjectView<Service>) -> Option<Result<Vec<IpAddr>, Pending>> {
        let named = request::pool(service, !self.ranges.is_empty());
        let requested = request::addresses(service);
        let first = requested.first().and_then(|ip| ip.parse().ok());
        let implied = self.ranges.iter().find(|range| first.is_some_and(|ip| range.contains(ip)));
        let implied = implied.or_else(|| self.ranges.iter().find(|range| range.pool == DEFAULT_POOL));
        let pool = named.or_else(|| Some(implied?.pool.clone())).filter(|pool| pool != NODES_POOL)?;
        let assigned = self.choose(service, &pool, &requested);
        assigned.iter().flatten().for_each(|ip| self.granted.entry(*ip).or_default().push(service));
        Some(assigned.map_err(|message| Pending { reason: "AllocationFailed", message }))
    }

    /// Whether `service` has addresses from a pool that is no longer configured, and has not asked for those of nodes.
    pub fn lacks_pool_of(&self, service: &ObjectView<Service>) -> bool {
        let is_configured = |ip: IpAddr| self.ranges.iter().any(|range| range.contains(ip));
        servicelb::state(service) == Some(ADDRESS_POOL)
            && request::pool(service, true).as_deref() != Some(NODES_POOL)
            && !servicelb::addresses(service).into_iter().any(is_configured)
    }

    fn choose(&self, service: &ObjectView<Service>, pool: &str, requested: &[&str]) -> Result<Vec<IpAddr>, String> {
        let families = &service.spec.ip_families;
        let is_usable = |range: &&PoolRange| range.pool == pool && families.iter().any(|it| it == family(range.first));
        let ranges: Vec<&PoolRange> = self.ranges.iter().filter(is_usable).collect();
        if ranges.is_empty() {
            return Err(format!("--servicelb-pool has no pool {pool:?} with {} addresses", families.join(" or ")));
        }
        let current = servicelb::addresses(service);
        let is_in_pool = |ip: &IpAddr| ranges.iter().any(|range| range.contains(*ip));
        let obstacle = |ip: &IpAddr| self.obstacle(service, *ip, current.contains(ip));
        let check = |text: &&str| match text.parse().ok().filter(is_in_pool) {
            Some(ip) => obstacle(&ip).map_or(Ok(ip), |why| Err(format!("The requested address {ip} is used by {why}"))),
            None => Err(format!("The requested address {text:?} is not in pool {pool:?}, or of another IP family")),
        };
        let mut preferred = requested.iter().map(check).collect::<Result<Vec<IpAddr>, String>>()?;
        preferred.extend(current.iter().copied().filter(is_in_pool));
        if request::sharing(service).is_some() {
            // Of the addresses in use, only those of Services with the same key have no obstacle.
            preferred.extend(self.held.keys().chain(self.granted.keys()).copied().filter(is_in_pool));
        }

        let of_family = |wanted: &String| {
            let preferred = preferred.iter().copied().filter(|ip| family(*ip) == wanted);
            let ranges = ranges.iter().filter(|range| family(range.first) == wanted);
            let all = ranges.filter_map(|range| range.addresses()).flatten();
            let unrequested = all.clone().filter(|ip| !self.requested.contains(ip));
            preferred.chain(unrequested).chain(all).find(|ip| obstacle(ip).is_none())
        };
        let ips: Vec<IpAddr> = families.iter().filter_map(of_family).collect();
        if ips.is_empty() {
            return Err(format!("Pool {pool:?} has no free address. Add a range with --servicelb-pool"));
        }
        Ok(ips)
    }

    /// Who keeps `service` from using `ip`, and why.
    fn obstacle(&self, service: &ObjectView<Service>, ip: IpAddr, is_holder: bool) -> Option<String> {
        if self.reserved.contains(&ip) {
            return Some("a node or the control plane".into());
        }

        // If holders no longer fit together, the first one keeps the address.
        let holders = self.held.get(&ip).filter(|_| !is_holder).into_iter().flatten();
        let is_foreign = |other: &ObjectView<Service>| servicelb::state(other) != Some(ADDRESS_POOL);
        let held = holders.map(|other| (*other, is_foreign(other)));
        let granted = self.granted.get(&ip).into_iter().flatten().map(|other| (*other, false));
        held.chain(granted).find_map(|(other, is_foreign)| {
            let why = if is_foreign { "which has it from elsewhere".into() } else { conflict(service, other)? };
            Some(format!("Service {}/{}, {why}", other.namespace(), other.name()))
        })
    }
}

/// Why `service` cannot share an address with `other`.
fn conflict(service: &ObjectView<Service>, other: &ObjectView<Service>) -> Option<String> {
    let sharing = request::sharing(service);
    if sharing.is_none() || sharing != request::sharing(other) {
        return Some(format!("and sharing needs the same annotation {SHARING_ANNOTATION} on both"));
    }

    let (own, theirs) = (&service.spec, &other.spec);
    let taken = own.ports.iter().find(|a| theirs.ports.iter().any(|b| a.port == b.port && a.protocol == b.protocol));
    if let Some(port) = taken {
        return Some(format!("which has port {}/{} too", port.port, port.protocol));
    }

    // One node receives the traffic of both, and with the policy Local it needs their endpoints.
    let is_local = [own, theirs].iter().any(|spec| spec.external_traffic_policy == "Local");
    let has_same_pods = own.selector.as_ref().is_some_and(|it| !it.is_empty()) && own.selector == theirs.selector;
    (is_local && !has_same_pods).then(|| "and with externalTrafficPolicy Local, both need the same selector".into())
}
