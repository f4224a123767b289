//! The cluster's zone (Kubernetes DNS specification 1.1.0).
//!
//! Answers come straight from the snapshot: nothing is precomputed, so nothing can be out of date
//! and an idle zone costs nothing.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::reversed;
use skiff_client::{ObjectView, Snapshot};
use skiff_object::view::{Endpoint, EndpointPort, EndpointSlice, Node, Service};

/// The version of the specification, which `dns-version` answers.
const SCHEMA_VERSION: &str = "1.1.0";
pub(super) const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// The names for which this server is authoritative.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Zone {
    /// Such as `cluster.local`.
    pub domain: String,
    /// Ranges for whose reverse lookups it is authoritative.
    pub own_addresses: Vec<IpNet>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    A,
    Aaaa,
    Srv,
    Ptr,
    Txt,
    Cname,
    /// All of the types above.
    Any,
    /// A type without records in this zone.
    Other,
}

impl Lookup {
    pub fn wants(self, kind: Self) -> bool {
        self == kind || self == Self::Any
    }

    pub fn wants_address(self, ip: IpAddr) -> bool {
        self.wants(if ip.is_ipv4() { Self::A } else { Self::Aaaa })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Data {
    A(Ipv4Addr),
    Aaaa(Ipv6Addr),
    Srv { port: u16, weight: u16, target: String },
    Ptr(String),
    Txt(String),
    Cname(String),
}

impl From<IpAddr> for Data {
    fn from(ip: IpAddr) -> Self {
        match ip {
            IpAddr::V4(ip) => Self::A(ip),
            IpAddr::V6(ip) => Self::Aaaa(ip),
        }
    }
}

/// One record; names have no final dot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub name: String,
    pub data: Data,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records {
    pub answers: Vec<Record>,
    /// Addresses for the additional section.
    pub additional: Vec<Record>,
    /// Overrides the default TTL.
    pub ttl_secs: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The name exists, but may have no record of the queried type.
    Known(Records),
    /// NXDOMAIN.
    NoSuchName,
    /// An ExternalName Service, whose target has to be resolved.
    Alias { record: Record, target: String },
    /// Outside the zone: forward the query.
    Elsewhere,
}

impl Zone {
    /// Answers a question about `name`, which is lower-case and has no final dot.
    pub fn answer(&self, snap: &Snapshot, name: &str, qtype: Lookup) -> Answer {
        if let Some(ip) = reversed(name) {
            return self.reverse(snap, name, ip, qtype);
        }
        let Some(inner) = name
            .strip_suffix(&self.domain)
            .and_then(|inner| inner.strip_suffix('.').or(inner.is_empty().then_some("")))
        else {
            return node(snap, name, qtype);
        };
        let labels: Vec<&str> = inner.split('.').rev().collect();
        match labels.as_slice() {
            ["" | "svc" | "pod"] => Answer::Known(Records::default()),
            ["dns-version"] => known(name, qtype, Lookup::Txt, [Data::Txt(SCHEMA_VERSION.into())]),
            ["svc" | "pod", namespace] => {
                exists(snap.object(&skiff_object::Key::of("namespaces", "", namespace)).is_some())
            }
            ["pod", namespace, ip] => self.pod(snap, name, namespace, ip, qtype),
            ["svc", namespace, service, rest @ ..] => match snap.find::<Service>(namespace, service) {
                Some(service) => self.service(snap, name, &service, rest, qtype),
                None => Answer::NoSuchName,
            },
            _ => Answer::NoSuchName,
        }
    }

    fn pod(&self, snap: &Snapshot, name: &str, namespace: &str, dashed: &str, qtype: Lookup) -> Answer {
        let known_namespace = snap.object(&skiff_object::Key::of("namespaces", "", namespace)).is_some();
        let ip = dashed.replace('-', ".").parse().or_else(|_| dashed.replace('-', ":").parse());
        match ip {
            Ok(ip) if known_namespace => addresses(name, qtype, [ip]),
            _ => Answer::NoSuchName,
        }
    }

    fn service(
        &self,
        snap: &Snapshot,
        name: &str,
        service: &ObjectView<Service>,
        rest: &[&str],
        qtype: Lookup,
    ) -> Answer {
        if service.is_external_name() {
            let target = service.spec.external_name.trim_end_matches('.').to_owned();
            let record = Record { name: name.into(), data: Data::Cname(target.clone()) };
            return if rest.is_empty() { Answer::Alias { record, target } } else { Answer::NoSuchName };
        }
        match rest {
            [] if service.is_headless() => {
                let members = self.members(snap, service);
                // A headless Service without endpoints is NXDOMAIN.
                exists_with(!members.is_empty(), addresses(name, qtype, members.into_iter().map(|(_, ip)| ip)))
            }
            [] => addresses(name, qtype, cluster_ips(service)),
            [protocol, port] if protocol.starts_with('_') && port.starts_with('_') => {
                self.srv(snap, name, service, &port[1..], &protocol[1..], qtype)
            }
            [host] if service.is_headless() => {
                let members = self.members(snap, service).into_iter().filter(|(member, _)| member == host);
                let ips: Vec<IpAddr> = members.map(|(_, ip)| ip).collect();
                exists_with(!ips.is_empty(), addresses(name, qtype, ips))
            }
            _ => Answer::NoSuchName,
        }
    }

    fn srv(
        &self,
        snap: &Snapshot,
        name: &str,
        service: &ObjectView<Service>,
        port: &str,
        protocol: &str,
        qtype: Lookup,
    ) -> Answer {
        let base = format!("{}.{}.svc.{}", service.name(), service.namespace(), self.domain);
        let mut targets: Vec<(u16, String, IpAddr)> = Vec::new();
        if service.is_headless() {
            for slice in slices(snap, service) {
                for known in slice.ports.iter().filter(|known| port_is(known, port, protocol)) {
                    for (host, ip) in ready(service, &slice) {
                        targets.push((known.port.unwrap_or_default(), format!("{host}.{base}"), ip));
                    }
                }
            }
        } else {
            let matching = |known: &&skiff_object::view::ServicePort| {
                known.name.eq_ignore_ascii_case(port) && protocol_name(&known.protocol).eq_ignore_ascii_case(protocol)
            };
            for known in service.spec.ports.iter().filter(matching) {
                targets.extend(cluster_ips(service).map(|ip| (known.port, base.clone(), ip)));
            }
        }
        if targets.is_empty() {
            return Answer::NoSuchName;
        }
        let weight = (100 / targets.len()).max(1) as u16;
        let Answer::Known(mut records) = known(
            name,
            qtype,
            Lookup::Srv,
            unique(targets.iter().map(|(port, target, _)| Data::Srv { port: *port, weight, target: target.clone() })),
        ) else {
            return Answer::NoSuchName;
        };
        if !records.answers.is_empty() {
            let address = |(_, target, ip): &(u16, String, IpAddr)| Record { name: target.clone(), data: (*ip).into() };
            records.additional = targets.iter().map(address).collect();
        }
        Answer::Known(records)
    }

    /// The endpoints of a headless Service, by host name.
    fn members(&self, snap: &Snapshot, service: &ObjectView<Service>) -> Vec<(String, IpAddr)> {
        slices(snap, service).iter().flat_map(|slice| ready(service, slice)).collect()
    }

    fn reverse(&self, snap: &Snapshot, name: &str, ip: IpAddr, qtype: Lookup) -> Answer {
        for service in snap.list::<Service>("") {
            let base = || format!("{}.{}.svc.{}", service.name(), service.namespace(), self.domain);
            if cluster_ips(&service).any(|own| own == ip) {
                return known(name, qtype, Lookup::Ptr, [Data::Ptr(base())]);
            }
            if service.is_headless()
                && let Some((host, _)) = self.members(snap, &service).into_iter().find(|(_, member)| *member == ip)
            {
                return known(name, qtype, Lookup::Ptr, [Data::Ptr(format!("{host}.{}", base()))]);
            }
        }
        if self.own_addresses.iter().any(|net| net.contains(&ip)) { Answer::NoSuchName } else { Answer::Elsewhere }
    }
}

/// Node names resolve, as in k3s.
fn node(snap: &Snapshot, name: &str, qtype: Lookup) -> Answer {
    let Some(node) = snap.find::<Node>("", name) else { return Answer::Elsewhere };
    let internal = node.status.addresses.iter().filter(|address| address.kind == "InternalIP");
    addresses(name, qtype, internal.filter_map(|address| address.address.parse().ok()))
}

fn slices(snap: &Snapshot, service: &ObjectView<Service>) -> Vec<ObjectView<EndpointSlice>> {
    let mut slices = snap.list::<EndpointSlice>(service.namespace());
    slices.retain(|slice| slice.meta().label(SERVICE_NAME_LABEL) == Some(service.name()));
    slices
}

/// Host names and addresses of the published endpoints.
fn ready(service: &ObjectView<Service>, slice: &ObjectView<EndpointSlice>) -> Vec<(String, IpAddr)> {
    let is_published =
        |endpoint: &&Endpoint| service.spec.publish_not_ready_addresses || endpoint.conditions.ready.unwrap_or(true);
    let named = |endpoint: &Endpoint| {
        let ip: IpAddr = endpoint.addresses.first()?.parse().ok()?;
        let host = endpoint.hostname.clone().filter(|host| !host.is_empty());
        Some((host.unwrap_or_else(|| ip.to_string().replace(['.', ':'], "-")).to_lowercase(), ip))
    };
    slice.endpoints.iter().filter(is_published).filter_map(named).collect()
}

fn cluster_ips(service: &ObjectView<Service>) -> impl Iterator<Item = IpAddr> {
    let spec = &service.spec;
    let ips = if spec.cluster_ips.is_empty() { std::slice::from_ref(&spec.cluster_ip) } else { &spec.cluster_ips };
    ips.iter().filter_map(|ip| ip.parse().ok())
}

fn port_is(known: &EndpointPort, name: &str, protocol: &str) -> bool {
    known.name.as_deref().unwrap_or_default().eq_ignore_ascii_case(name)
        && protocol_name(known.protocol.as_deref().unwrap_or_default()).eq_ignore_ascii_case(protocol)
}

fn protocol_name(protocol: &str) -> &str {
    if protocol.is_empty() { "TCP" } else { protocol }
}

/// A positive answer with the addresses of the queried family.
fn addresses(name: &str, qtype: Lookup, ips: impl IntoIterator<Item = IpAddr>) -> Answer {
    let wanted = unique(ips.into_iter().filter(|ip| qtype.wants_address(*ip)).map(Data::from));
    let answers = wanted.into_iter().map(|data| Record { name: name.into(), data }).collect();
    Answer::Known(Records { answers, ..Records::default() })
}

/// A positive answer, with `data` if it has the queried type.
fn known(name: &str, qtype: Lookup, kind: Lookup, data: impl IntoIterator<Item = Data>) -> Answer {
    let mut records = Records::default();
    if qtype.wants(kind) {
        records.answers = data.into_iter().map(|data| Record { name: name.into(), data }).collect();
    }
    Answer::Known(records)
}

fn exists(exists: bool) -> Answer {
    exists_with(exists, Answer::Known(Records::default()))
}

fn exists_with(exists: bool, answer: Answer) -> Answer {
    if exists { answer } else { Answer::NoSuchName }
}

fn unique(data: impl Iterator<Item = Data>) -> Vec<Data> {
    let mut all: Vec<Data> = Vec::new();
    for one in data {
        if !all.contains(&one) {
            all.push(one);
        }
    }
    all
}

#[cfg(test)]
#[path = "zone_tests.rs"]
mod tests;
