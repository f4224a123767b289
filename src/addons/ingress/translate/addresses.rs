//! The addresses of Gateways, and ports that LoadBalancer Services take from the proxy.
//!
//! A Gateway gets its own addresses through a LoadBalancer Service that the service proxy ignores. The node that holds
//! such an address therefore receives its connections itself.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::super::COMPONENT;
use super::super::rule::Source;
use super::super::table::Frontend;
use super::super::trust::fingerprint;
use super::{Problem, Translator};
use skiff_base::hex::hex;
use skiff_object::kind::{INGRESS, SERVICE};
use skiff_object::tree::json;
use skiff_object::view::gateway::GatewaySpec;
use skiff_object::view::ingress::is_front_service;
use skiff_object::view::servicelb::{self, DEFAULT_POOL, IPS_ANNOTATION, NODES_POOL, POOL_ANNOTATION};
use skiff_object::view::{Ingress, Service, condition};
use skiff_object::{Key, ObjectRef, StringMap, Tree, TreePath};

const PROXY_LABEL: &str = "service.kubernetes.io/service-proxy-name";
const GATEWAY_LABEL: &str = "gateway.networking.k8s.io/gateway-name";
/// A digest of what a Service was generated from.
pub const DIGEST_ANNOTATION: &str = "ingress.skiff.io/digest";
/// Leaves room for prefix and suffix in the 63 characters of a Service's name.
const NAME_LEN_MAX: usize = 46;
const LABEL_LEN_MAX: usize = 63;

/// What the Service that reserves addresses is made of.
pub(super) struct Request<'a> {
    pub pool: &'a str,
    pub addresses: &'a [IpAddr],
    pub ports: BTreeSet<u16>,
    pub labels: StringMap,
    pub annotations: StringMap,
}

pub fn is_load_balancer(service: &ObjectRef) -> bool {
    service.view::<Service>().spec.kind == "LoadBalancer"
}

pub fn is_generated(service: &ObjectRef) -> bool {
    service.meta().label(PROXY_LABEL) == Some(COMPONENT) || is_front_service(service)
}

pub fn is_current(stored: &ObjectRef, wanted: &Tree) -> bool {
    let digest = wanted.at("metadata.annotations").and_then(|all| all.get(DIGEST_ANNOTATION)?.as_str());
    let has_type = stored.view::<Service>().spec.kind == wanted.text("spec.type");
    is_generated(stored) && has_type && stored.meta().annotation(DIGEST_ANNOTATION) == digest
}

/// The values in `spec.addresses`.
pub(super) fn requested(spec: &GatewaySpec) -> Result<Vec<IpAddr>, Problem> {
    let unsupported = |what: String| Problem("UnsupportedAddress", format!("{what} is not an IP address"));
    if let Some(other) = spec.addresses.iter().find(|it| !matches!(it.kind.as_str(), "IPAddress" | "")) {
        return Err(unsupported(format!("type {}", other.kind)));
    }
    let values = spec.addresses.iter().map(|it| &it.value).filter(|value| !value.is_empty());
    values.map(|value| value.parse().map_err(|_| unsupported(format!("{value:?}")))).collect()
}

impl Translator<'_> {
    /// The Gateway's own addresses. `None` if it shares those of the nodes.
    pub(super) fn dedicated_addresses(
        &mut self,
        source: &Source,
        spec: &GatewaySpec,
        class: &ObjectRef,
    ) -> Option<Result<Vec<IpAddr>, Problem>> {
        let requested = requested(spec).ok()?;
        let named = spec.infrastructure.annotations.get(POOL_ANNOTATION).or(class.meta().annotation(POOL_ANNOTATION));
        let named = named.filter(|pool| !pool.trim().eq_ignore_ascii_case(NODES_POOL));
        let pool = named.or((!requested.is_empty()).then_some(DEFAULT_POOL))?;
        let (name, id) = (source.object.key().name().replace('.', "-"), fingerprint([source.object.meta().uid()]));
        let key = SERVICE.key(source.namespace(), &format!("gateway-{name:.NAME_LEN_MAX$}-{}", hex(&id[..4])));
        if self.inputs.addresses.is_some() {
            let mut labels = spec.infrastructure.labels.clone();
            let name = source.object.key().name();
            labels.extend((name.len() <= LABEL_LEN_MAX).then_some((GATEWAY_LABEL, name)));
            let ports = spec.listeners.iter().map(|listener| listener.port).collect();
            let annotations = spec.infrastructure.annotations.clone();
            let request = Request { pool, addresses: &requested, ports, labels, annotations };
            self.out.services.insert(key.clone(), service(&key, source, request));
        }
        self.out.references.services.insert(key.clone());
        Some(assigned(key.name(), self.inputs.services.get::<Service>(&key).as_deref(), requested))
    }

    /// Warns of Services whose rules catch connections to the nodes before the proxy can accept them.
    pub(super) fn report_taken_ports(&mut self) {
        let Some(published) = self.inputs.addresses.filter(|_| !self.out.table.ports.is_empty()) else { return };
        for service in self.inputs.services.list::<Service>("") {
            let is_on_nodes = servicelb::addresses(&service).iter().any(|address| published.contains(address));
            if !is_on_nodes || is_front_service(service.object()) {
                continue;
            }
            let winner = Source { kind: &SERVICE, object: service.object().clone() };
            for number in service.spec.ports.iter().filter(|port| port.protocol == "TCP").map(|port| port.port) {
                let Some(port) = self.out.table.ports.get(&(number, Frontend::Shared)) else { continue };
                let loser = port.source.clone();
                let message = format!(
                    "{winner} takes port {number} of the nodes, so {loser} and other routes on that port get no \
                     requests there; give the Service another port or an address from a pool"
                );
                let problem = Problem("PortUnavailable", message.clone());
                self.ingresses_on(number).iter().for_each(|ingress| self.add_fault(ingress, &problem));
                self.remark(&loser, problem);
                self.remark(&winner, Problem("PortConflict", message));
            }
        }
    }

    /// The served Ingresses that need the port.
    fn ingresses_on(&self, port: u16) -> Vec<Source> {
        let settings = &self.out.table.settings;
        let has_tls = |source: &Source| !source.object.view::<Ingress>().spec.tls.is_empty();
        let served = self.out.statuses.iter().map(|(source, _)| source).filter(|source| *source.kind == INGRESS);
        served
            .filter(|it| port == if has_tls(it) { settings.https_port } else { settings.http_port })
            .cloned()
            .collect()
    }
}

pub(super) fn assigned(name: &str, service: Option<&Service>, requested: Vec<IpAddr>) -> Result<Vec<IpAddr>, Problem> {
    let mark = service.and_then(|service| condition(&service.status.conditions, servicelb::CONDITION));
    let Some((service, mark)) = service.zip(mark) else {
        return Err(Problem("AddressNotAssigned", format!("waiting for servicelb to give Service {name} an address")));
    };
    let reason = if requested.is_empty() { "AddressNotAssigned" } else { "AddressNotUsable" };
    if servicelb::state(service) != Some(servicelb::ADDRESS_POOL) {
        return Err(Problem(reason, format!("Service {name}: {}", mark.message)));
    }
    let assigned = servicelb::addresses(service);
    match requested.iter().find(|address| !assigned.contains(address)) {
        Some(address) => {
            Err(Problem(reason, format!("{address} is not assigned; the limit is one for each IP family")))
        }
        None => Ok(if requested.is_empty() { assigned } else { requested }),
    }
}

pub(super) fn service(key: &Key, owner: &Source, request: Request<'_>) -> Tree {
    let Request { pool, addresses: requested, ports, mut labels, mut annotations } = request;
    labels.insert(PROXY_LABEL, COMPONENT);
    annotations.insert(POOL_ANNOTATION, pool);
    annotations.extend((!requested.is_empty()).then(|| (IPS_ANNOTATION, servicelb::message(requested))));
    annotations.insert(DIGEST_ANNOTATION, hex(&fingerprint([format!("{ports:?}{labels:?}{annotations:?}")])));
    json!({
        "metadata": {
            "namespace": key.namespace(),
            "name": key.name(),
            "labels": labels,
            "annotations": annotations,
            "ownerReferences": [owner_reference(owner)],
        },
        "spec": {
            "type": "LoadBalancer",
            "loadBalancerClass": servicelb::CLASS,
            "allocateLoadBalancerNodePorts": false,
            "ipFamilyPolicy": "PreferDualStack",
            "ports": tcp_ports(&ports),
        },
    })
}

pub fn owner_reference(owner: &Source) -> Tree {
    let (name, uid) = (owner.object.key().name(), owner.object.meta().uid());
    json!({"apiVersion": owner.kind.api_version(), "kind": owner.kind.kind, "name": name, "uid": uid})
}

pub fn tcp_ports(ports: &BTreeSet<u16>) -> Vec<Tree> {
    ports.iter().map(|port| json!({"name": format!("port-{port}"), "port": port, "protocol": "TCP"})).collect()
}
