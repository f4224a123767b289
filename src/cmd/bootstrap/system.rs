//! Namespaces, priority classes, the `kubernetes` service, and the configuration for aggregated API servers.

use std::net::IpAddr;

use ipnet::IpNet;

use super::{BootstrapObject, keep_stored, overwrite_fields};
use skiff_object::Tree;
use skiff_object::tree::json;

/// Values that the objects contain.
#[derive(Clone)]
pub struct BootstrapConfig {
    /// Advertised addresses of the servers that are up, at least one.
    pub servers: Vec<IpAddr>,
    /// Those of the other servers.
    pub unready_servers: Vec<IpAddr>,
    pub port: u16,
    /// Cluster IP of the `kubernetes` service.
    pub service_ip: IpAddr,
    pub service_cidrs: Vec<IpNet>,
    pub client_ca_pem: String,
    pub request_header_ca_pem: String,
    /// `YYYY-MM-DD`.
    pub today: String,
}

pub fn namespaces() -> Vec<BootstrapObject> {
    ["default", "kube-system", "kube-public", "kube-node-lease"]
        .map(|name| {
            BootstrapObject::new(
                json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}),
                keep_stored,
            )
        })
        .into()
}

pub fn objects(config: &BootstrapConfig) -> Vec<BootstrapObject> {
    vec![
        priority_class(
            "system-node-critical",
            2_000_001_000,
            "Used for system critical pods that must not be moved from their current node.",
        ),
        priority_class(
            "system-cluster-critical",
            2_000_000_000,
            "Used for system critical pods that must run in the cluster, but can be moved to another node if necessary.",
        ),
        service_cidr(config),
        service(config),
        authentication(config),
        token_tracking(config),
    ]
    .into_iter()
    // A starting server knows only itself. Overwriting the endpoints would make agents forget the others.
    .chain(servers(config).into_iter().map(|object| BootstrapObject::new(object.tree, keep_stored)))
    .collect()
}

impl BootstrapConfig {
    /// Addresses that an endpoint may have. A server that listens on loopback only has none.
    fn reachable(&self) -> impl Iterator<Item = &IpAddr> {
        self.servers.iter().filter(|ip| !ip.is_loopback())
    }
}

/// The endpoints of the `kubernetes` service.
pub fn servers(config: &BootstrapConfig) -> Vec<BootstrapObject> {
    vec![endpoint_slice(config), endpoints(config)]
}

/// Records since when the use of legacy service-account tokens is tracked.
fn token_tracking(config: &BootstrapConfig) -> BootstrapObject {
    let metadata = json!({"namespace": "kube-system", "name": "kube-apiserver-legacy-service-account-token-tracking"});
    let data = json!({"since": config.today});
    BootstrapObject::new(
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}),
        keep_stored,
    )
}

fn priority_class(name: &str, value: i64, description: &str) -> BootstrapObject {
    let tree = json!({
        "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name},
        "value": value, "description": description,
    });
    BootstrapObject::new(tree, keep_stored)
}

fn service_cidr(config: &BootstrapConfig) -> BootstrapObject {
    let cidrs: Vec<String> = config.service_cidrs.iter().map(IpNet::to_string).collect();
    let tree = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": {"name": "kubernetes"},
        "spec": {"cidrs": cidrs},
    });
    BootstrapObject::new(tree, keep_stored)
}

pub fn service(config: &BootstrapConfig) -> BootstrapObject {
    let tree = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {
            "name": "kubernetes", "namespace": "default",
            "labels": {"component": "apiserver", "provider": "kubernetes"},
        },
        "spec": {
            "type": "ClusterIP", "sessionAffinity": "None", "clusterIP": config.service_ip,
            "ports": [{"name": "https", "protocol": "TCP", "port": 443, "targetPort": config.port}],
        },
    });
    BootstrapObject::new(tree, |wanted, stored| overwrite_fields(wanted, stored, &["spec.ports"]))
}

fn endpoints(config: &BootstrapConfig) -> BootstrapObject {
    let addresses: Vec<Tree> = config.reachable().map(|ip| json!({"ip": ip})).collect();
    let subset =
        || json!({"addresses": addresses, "ports": [{"name": "https", "port": config.port, "protocol": "TCP"}]});
    let subsets: Vec<Tree> = (!addresses.is_empty()).then(subset).into_iter().collect();
    let tree = json!({
        "apiVersion": "v1", "kind": "Endpoints",
        "metadata": {
            "name": "kubernetes", "namespace": "default",
            "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"},
        },
        "subsets": subsets,
    });
    BootstrapObject::new(tree, |wanted, stored| overwrite_fields(wanted, stored, &["subsets"]))
}

fn endpoint_slice(config: &BootstrapConfig) -> BootstrapObject {
    // A server without an address advertises 127.0.0.1, and the slice's family cannot change later.
    let is_ipv4 = config.servers.iter().find(|ip| !ip.is_loopback()).unwrap_or(&config.service_ip).is_ipv4();
    let family = if is_ipv4 { "IPv4" } else { "IPv6" };

    // Agents learn all servers from this list, and proxies use the ready ones.
    let all = config.servers.iter().chain(&config.unready_servers);
    let of_family = all.filter(|ip| !ip.is_loopback() && ip.is_ipv4() == is_ipv4);
    let endpoint = |ip: &IpAddr| json!({"addresses": [ip], "conditions": {"ready": config.servers.contains(ip)}});
    let endpoints: Vec<Tree> = of_family.map(endpoint).collect();
    let tree = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {
            "name": "kubernetes", "namespace": "default", "labels": {"kubernetes.io/service-name": "kubernetes"},
        },
        "addressType": family,
        "endpoints": endpoints,
        "ports": [{"name": "https", "port": config.port, "protocol": "TCP"}],
    });
    BootstrapObject::new(tree, |wanted, stored| overwrite_fields(wanted, stored, &["endpoints", "ports"]))
}

/// How aggregated API servers authenticate proxied requests and clients.
fn authentication(config: &BootstrapConfig) -> BootstrapObject {
    let tree: Tree = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": "extension-apiserver-authentication", "namespace": "kube-system"},
        "data": {
            "client-ca-file": config.client_ca_pem,
            "requestheader-client-ca-file": config.request_header_ca_pem,
            "requestheader-allowed-names": "[\"system:auth-proxy\"]",
            "requestheader-extra-headers-prefix": "[\"X-Remote-Extra-\"]",
            "requestheader-group-headers": "[\"X-Remote-Group\"]",
            "requestheader-uid-headers": "[\"X-Remote-Uid\"]",
            "requestheader-username-headers": "[\"X-Remote-User\"]",
        },
    });
    BootstrapObject::new(tree, |wanted, stored| overwrite_fields(wanted, stored, &["data"]))
}
