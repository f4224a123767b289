//! The cluster's zone (Kubernetes DNS specification 1.1.0), with the further answers of CoreDNS.
//!
//! Answers come straight from the snapshot: nothing is precomputed, so nothing can be out of date
//! and an idle zone costs nothing.

use std::collections::HashSet;
use std::hash::Hash;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::reversed;
use skiff_client::{ObjectView, Snapshot};
use skiff_object::ObjectRef;
use skiff_object::kind::{ENDPOINT_SLICE, NAMESPACE};
use skiff_object::view::{EndpointSlice, Node, Service, ingress, servicelb};

/// The version of the specification, which `dns-version` answers.
const SCHEMA_VERSION: &str = "1.1.0";

/// The names for which this server is authoritative.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Zone {
    /// Such as `cluster.local`.
    pub domain: String,
    /// Ranges for whose reverse lookups it is authoritative.
    pub own_addresses: Vec<IpNet>,
    /// The addresses of this server.
    #[serde(default)]
    pub servers: Vec<IpAddr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    A,
    Aaaa,
    Srv,
    Ptr,
    Txt,
    Cname,
    Ns,
    Soa,
    /// All of the types above.
    Any,
    /// A type without records in this zone.
    Other,
}

impl Lookup {
    pub fn wants(self, kind: Self) -> bool {
        self == kind || self == Self::Any
    }

    pub(crate) fn wants_address(self, ip: IpAddr) -> bool {
        self.wants(if ip.is_ipv4() { Self::A } else { Self::Aaaa })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Data {
    A(Ipv4Addr),
    Aaaa(Ipv6Addr),
    Srv {
        port: u16,
        weight: u16,
        target: String,
    },
    Ptr(String),
    Txt(String),
    Cname(String),
    Ns(String),
    /// That of the zone with the record's name.
    Soa,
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
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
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
    /// SERVFAIL.
    Failed,
    Refused,
    /// An ExternalName Service, whose target has to be resolved.
    Alias {
        record: Record,
        target: String,
    },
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
        let has_namespace = |name: &str| snap.object(&NAMESPACE.key("", name)).is_some();
        match labels.as_slice() {
            [""] if qtype == Lookup::Soa => known(name, qtype, Lookup::Soa, [Data::Soa]),
            [""] if qtype == Lookup::Ns => known(name, qtype, Lookup::Ns, [Data::Ns(format!("ns.dns.{name}"))]),
            ["dns", "ns"] => addresses(name, qtype, self.servers.iter().copied()),
            ["" | "svc" | "pod"] => Answer::Known(Records::default()),
            ["dns-version"] => known(name, qtype, Lookup::Txt, [Data::Txt(SCHEMA_VERSION.into())]),
            ["svc" | "pod", namespace] if has_namespace(namespace) => Answer::Known(Records::default()),
            ["pod", namespace, dashed] if has_namespace(namespace) => {
                let ip = dashed.replace('-', ".").parse::<IpAddr>().or_else(|_| dashed.replace('-', ":").parse());
                ip.map_or(Answer::NoSuchName, |ip| addresses(name, qtype, [ip]))
            }
            ["svc", namespace, service, rest @ ..] => match find_service(snap, namespace, service) {
                Some(service) => self.service(snap, name, &service, rest, qtype),
                None => Answer::NoSuchName,
            },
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
        let (host, port) = match rest {
            [] => (None, None),
            [host] => (Some(*host), None),
            [protocol, port] => (None, Some([*port, *protocol].map(|label| label.strip_prefix('_').unwrap_or(label)))),
            _ => return Answer::NoSuchName,
        };
        if service.is_external_name() {
            let target = service.spec.external_name.trim_end_matches('.').to_owned();
            let record = Record { name: name.into(), data: Data::Cname(target.clone()) };
            return match (rest, qtype) {
                ([], Lookup::Srv) => known(name, qtype, Lookup::Srv, [Data::Srv { port: 0, weight: 100, target }]),
                ([], _) => Answer::Alias { record, target },
                _ => Answer::NoSuchName,
            };
        }

        let mut targets = match service.is_headless() || host.is_some() {
            true => {
                snap.slices_of_service(service.namespace(), service.name()).iter().flat_map(endpoint_targets).collect()
            }
            false => service_targets(service),
        };
        targets.retain(|target| {
            let has_port = |[name, protocol]: [&str; 2]| target.port.as_ref().is_some_and(|it| it.is(name, protocol));
            host.is_none_or(|host| target.host.as_deref() == Some(host)) && port.is_none_or(has_port)
        });
        match qtype {
            _ if targets.is_empty() => Answer::NoSuchName,
            Lookup::Srv => srv(name, &self.name_of(service.namespace(), service.name()), &targets),
            _ => addresses(name, qtype, targets.iter().map(|target| target.ip)),
        }
    }

    fn name_of(&self, namespace: &str, service: &str) -> String {
        format!("{service}.{namespace}.svc.{}", self.domain)
    }

    fn reverse(&self, snap: &Snapshot, name: &str, ip: IpAddr, qtype: Lookup) -> Answer {
        // Most objects need not be parsed.
        let quoted = format!("\"{ip}\"");
        let mentions = |object: &&ObjectRef| std::str::from_utf8(&object.bytes()).is_ok_and(|it| it.contains(&quoted));

        let mut names = Vec::new();
        for service in snap.range("services/").filter(mentions).filter_map(ObjectView::<Service>::new) {
            names.extend(
                cluster_ips(&service)
                    .filter(|own| *own == ip)
                    .map(|_| self.name_of(service.namespace(), service.name())),
            );
        }
        let prefix = ENDPOINT_SLICE.resource().prefix();
        for slice in snap.range(&prefix).filter(mentions).filter_map(ObjectView::<EndpointSlice>::new) {
            let Some(service) = slice.meta().label(servicelb::SERVICE_LABEL) else { continue };
            let hosts = endpoint_targets(&slice).into_iter().filter(|target| target.ip == ip).filter_map(|it| it.host);
            names.extend(hosts.map(|host| format!("{host}.{}", self.name_of(slice.namespace(), service))));
        }

        match names.is_empty() {
            false => known(name, qtype, Lookup::Ptr, unique(names.into_iter().map(Data::Ptr))),
            true if self.own_addresses.iter().any(|net| net.contains(&ip)) => Answer::NoSuchName,
            true => Answer::Elsewhere,
        }
    }
}

fn find_service(snap: &Snapshot, namespace: &str, name: &str) -> Option<ObjectView<Service>> {
    snap.find(namespace, name).or_else(|| snap.find(namespace, ingress::stand_in_for(namespace, name)?))
}

/// One address and port behind a Service's name.
struct Target {
    /// `None` for a cluster IP.
    host: Option<String>,
    ip: IpAddr,
    port: Option<Port>,
}

#[derive(Clone)]
struct Port {
    name: String,
    protocol: String,
    number: u16,
}

impl Port {
    fn is(&self, name: &str, protocol: &str) -> bool {
        let own_protocol = if self.protocol.is_empty() { "TCP" } else { &self.protocol };
        self.name.eq_ignore_ascii_case(name) && own_protocol.eq_ignore_ascii_case(protocol)
    }
}

/// Each address with each port, or without one if there is none.
fn targets(hosts: impl Iterator<Item = (Option<String>, IpAddr)>, ports: impl Iterator<Item = Port>) -> Vec<Target> {
    let mut ports: Vec<Option<Port>> = ports.map(Some).collect();
    if ports.is_empty() {
        ports.push(None);
    }
    let with_ports = |(host, ip): (Option<String>, IpAddr)| {
        ports.iter().map(move |port| Target { host: host.clone(), ip, port: port.clone() })
    };
    hosts.flat_map(with_ports).collect()
}

fn service_targets(service: &ObjectView<Service>) -> Vec<Target> {
    let ports = service.spec.ports.iter();
    let ports = ports.map(|port| Port { name: port.name.clone(), protocol: port.protocol.clone(), number: port.port });
    targets(cluster_ips(service).map(|ip| (None, ip)), ports)
}

/// Of the ready endpoints. One without a host name is named after its address.
fn endpoint_targets(slice: &ObjectView<EndpointSlice>) -> Vec<Target> {
    let ready = slice.endpoints.iter().filter(|endpoint| endpoint.conditions.ready.unwrap_or(true));
    let hosts = ready.flat_map(|endpoint| {
        endpoint.addresses.iter().filter_map(|address| {
            let host = endpoint.hostname.clone().filter(|host| !host.is_empty());
            Some((Some(host.unwrap_or_else(|| address.replace(['.', ':'], "-")).to_lowercase()), address.parse().ok()?))
        })
    });
    let ports = slice.ports.iter().filter_map(|port| {
        let name = port.name.clone().unwrap_or_default();
        let protocol = port.protocol.clone().unwrap_or_default();
        Some(Port { name, protocol, number: port.port? })
    });
    targets(hosts, ports)
}

/// `service` is the Service's own name.
fn srv(name: &str, service: &str, targets: &[Target]) -> Answer {
    let weight = (100 / targets.len()).max(1) as u16;
    let host =
        |target: &Target| target.host.as_ref().map_or_else(|| service.to_owned(), |host| format!("{host}.{service}"));
    let with_port = || targets.iter().filter_map(|target| Some((target, target.port.as_ref()?.number)));

    let answers = with_port().map(|(target, port)| Data::Srv { port, weight, target: host(target) });
    let answers = unique(answers.map(|data| Record { name: name.into(), data }));
    let additional = unique(with_port().map(|(target, _)| Record { name: host(target), data: target.ip.into() }));
    Answer::Known(Records { answers, additional, ttl_secs: None })
}

/// Node names resolve, as in k3s.
fn node(snap: &Snapshot, name: &str, qtype: Lookup) -> Answer {
    let Some(node) = snap.find::<Node>("", name) else { return Answer::Elsewhere };
    let internal = node.status.addresses.iter().filter(|address| address.kind == "InternalIP");
    addresses(name, qtype, internal.filter_map(|address| address.address.parse().ok()))
}

pub(crate) fn cluster_ips(service: &ObjectView<Service>) -> impl Iterator<Item = IpAddr> {
    let spec = &service.spec;
    let ips = if spec.cluster_ips.is_empty() { std::slice::from_ref(&spec.cluster_ip) } else { &spec.cluster_ips };
    ips.iter().filter_map(|ip| ip.parse().ok())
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

fn unique<T: Clone + Eq + Hash>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut seen = HashSet::new();
    items.filter(|item| seen.insert(item.clone())).collect()
}

#[cfg(test)]
#[path = "zone_tests.rs"]
mod tests;
