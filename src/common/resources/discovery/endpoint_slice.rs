//! EndpointSlice: a subset of the endpoints of a Service.

use crate::cells::some_of;
use crate::check::{Field, at, immutable};
use crate::defaults::each;
use crate::ip;
use crate::labels::check_labels;
use crate::{Column, ResourceDef, Rules, Version};
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::tree::{Tree, TreePath};
use std::collections::BTreeSet;

pub static DEF: ResourceDef = ResourceDef {
    columns: &[
        Column::NAME,
        Column::path("AddressType", "addressType"),
        Column::with("Ports", ports),
        Column::with("Endpoints", addresses),
        Column::AGE,
    ],
    rules: &EndpointSlice,
    ..ResourceDef::namespaced(
        "discovery.k8s.io",
        "EndpointSlice",
        "endpointslices",
        "endpointslice",
        &[Version::on("v1", "io.k8s.api.discovery.v1.EndpointSlice")],
    )
};

fn ports(object: &Tree) -> Tree {
    let shown = |port: &Tree| match port.int("port") {
        Some(number) => number.to_string(),
        None => port.get("name").and_then(Tree::as_str).unwrap_or("*").to_owned(),
    };
    some_of(object.items("ports").iter().map(shown).collect(), 3).into()
}

fn addresses(object: &Tree) -> Tree {
    let addresses = object.items("endpoints").iter().flat_map(|endpoint| endpoint.items("addresses"));
    some_of(addresses.filter_map(Tree::as_str).map(str::to_owned).collect(), 3).into()
}

const HOST_NAME: &str = "kubernetes.io/hostname";

/// The deprecated topology label for the node name is only allowed where the old object has it.
fn drop_topology(new: &mut Tree, old: &Tree) {
    let host = |endpoint: &Tree| endpoint.get("deprecatedTopology")?.get(HOST_NAME).cloned();
    let known: Vec<Tree> = old.items("endpoints").iter().filter_map(host).collect();
    each(new, "endpoints", |endpoint| {
        if let Some(node) = host(endpoint).filter(|node| known.contains(node)) {
            endpoint.set_default("nodeName", node);
        }
        endpoint.unset("deprecatedTopology");
    });
}

pub struct EndpointSlice;

impl Rules for EndpointSlice {
    fn default(&self, new: &mut Tree) {
        each(new, "ports", |port| {
            port.set_default("name", "");
            port.set_default("protocol", "TCP");
        });
    }

    fn prepare_create(&self, new: &mut Tree) {
        drop_topology(new, &Tree::Null);
    }

    fn prepare_update(&self, new: &mut Tree, old: &Tree) {
        if new.get("endpoints") != old.get("endpoints") {
            drop_topology(new, old);
        }
    }

    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        let root = Field::root(new);
        root.child("addressType").one_of(errors, &["FQDN", "IPv4", "IPv6"]);
        check_ports(&root.child("ports"), errors);
        if old.is_none_or(|old| old.get("endpoints") != new.get("endpoints")) {
            check_endpoints(&root.child("endpoints"), new.text("addressType"), errors);
        }
        if let Some(old) = old {
            immutable(errors, new, old, "addressType");
        }
    }

    fn warnings(&self, new: &Tree, _old: Option<&Tree>) -> Vec<String> {
        let warning = "spec.addressType: FQDN endpoints are deprecated";
        (new.text("addressType") == "FQDN").then(|| warning.to_owned()).into_iter().collect()
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn bumps_generation(&self, new: &Tree, old: &Tree) -> bool {
        ["ports", "endpoints"].iter().any(|field| new.get(field) != old.get(field))
            || at(new, "metadata.labels") != at(old, "metadata.labels")
    }
}

fn check_ports(ports: &Field, errors: &mut FieldErrors) {
    if ports.len() > 20_000 {
        return errors.too_many(&*ports.path, ports.len(), 20_000);
    }
    let mut seen = BTreeSet::new();
    for port in ports.items() {
        let (name, protocol, app) = (port.child("name"), port.child("protocol"), port.child("appProtocol"));
        name.format_unless_empty(errors, names::is_dns1123_label);
        name.unique(errors, &mut seen);
        protocol.among(errors, &["SCTP", "TCP", "UDP"]);
        app.optional_format(errors, names::is_qualified_name);
    }
}

fn check_endpoints(endpoints: &Field, kind: &str, errors: &mut FieldErrors) {
    if endpoints.len() > 1000 {
        return errors.too_many(&*endpoints.path, endpoints.len(), 1000);
    }
    for endpoint in endpoints.items() {
        let addresses = endpoint.child("addresses");
        if addresses.is_empty() {
            addresses.required(errors, "must contain at least 1 address");
        } else if addresses.len() > 100 {
            errors.too_many(&*addresses.path, addresses.len(), 100);
        }
        addresses.items().for_each(|address| check_address(&address, &addresses.path, kind, errors));
        let (node, host, hints) = (endpoint.child("nodeName"), endpoint.child("hostname"), endpoint.child("hints"));
        node.optional_format(errors, names::is_dns1123_subdomain);
        let topology = endpoint.child("deprecatedTopology");
        topology.max_items(errors, 16);
        check_labels(&topology, errors);
        host.optional_format(errors, names::is_dns1123_label);
        check_hints(&hints.child("forZones"), names::is_label_value, errors);
        check_hints(&hints.child("forNodes"), names::is_dns1123_subdomain, errors);
    }
}

/// Errors about the address family refer to the list.
fn check_address(address: &Field, list: &str, kind: &str, errors: &mut FieldErrors) {
    let before = errors.count();
    let parsed = match kind {
        "IPv4" => ip::check_legacy(address, errors),
        "IPv6" => ip::check_strict(address, errors),
        "FQDN" => return check_domain(address, errors),
        _ => return,
    };
    let Some(parsed) = parsed.filter(|_| errors.count() == before) else { return };
    if parsed.is_ipv4() != (kind == "IPv4") {
        errors.invalid(list, address.str(), format!("must be an {kind} address"));
    }
    ip::check_reachable(address, errors);
}

fn check_domain(name: &Field, errors: &mut FieldErrors) {
    let text = name.str().strip_suffix('.').unwrap_or(name.str());
    if name.is_empty() {
        return name.required(errors, "");
    }
    let messages = names::is_dns1123_subdomain(text);
    if !messages.is_empty() {
        errors.invalid(&*name.path, text, messages.join(","));
    } else if !text.contains('.') {
        errors.invalid(&*name.path, text, "should be a domain with at least two segments separated by dots");
    }
}

fn check_hints(hints: &Field, format: fn(&str) -> Vec<String>, errors: &mut FieldErrors) {
    if hints.len() > 8 {
        return errors.too_many(&*hints.path, hints.len(), 8);
    }
    let mut seen = BTreeSet::new();
    for hint in hints.items() {
        let name = hint.child("name");
        name.unique(errors, &mut seen);
        name.format(errors, format(name.str()));
    }
}
