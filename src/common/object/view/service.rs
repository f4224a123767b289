//! Services and their endpoints.

use super::common::{Condition, IntOrPercent, Named};
use super::selector::LabelSelector;
use crate::StringMap;

views! {
    Service = "services",
    Endpoints = "endpoints",
    EndpointSlice = "endpointslices.discovery.k8s.io",
    Ingress = "ingresses.networking.k8s.io",
    IngressClass = "ingressclasses.networking.k8s.io",
    NetworkPolicy = "networkpolicies.networking.k8s.io",
}

fields! {
    Service {
        spec: ServiceSpec,
        status: ServiceStatus,
    }

    ServiceSpec {
        #[serde(rename = "type")]
        kind: String,
        /// Absent and empty both mean that the Service has no selector.
        selector: Option<StringMap>,
        #[serde(rename = "clusterIP")]
        cluster_ip: String,
        #[serde(rename = "clusterIPs")]
        cluster_ips: Vec<String>,
        #[serde(rename = "externalIPs")]
        external_ips: Vec<String>,
        external_name: String,
        ports: Vec<ServicePort>,
        session_affinity: String,
        session_affinity_config: Option<SessionAffinityConfig>,
        publish_not_ready_addresses: bool,
        ip_families: Vec<String>,
        internal_traffic_policy: Option<String>,
        external_traffic_policy: String,
        health_check_node_port: u16,
        #[serde(rename = "loadBalancerIP")]
        load_balancer_ip: String,
        load_balancer_source_ranges: Vec<String>,
        load_balancer_class: Option<String>,
        traffic_distribution: Option<String>,
    }

    SessionAffinityConfig {
        #[serde(rename = "clientIP")]
        client_ip: Option<ClientIpConfig>,
    }

    ClientIpConfig {
        timeout_seconds: Option<i64>,
    }

    ServicePort {
        name: String,
        protocol: String,
        app_protocol: Option<String>,
        port: u16,
        target_port: Option<IntOrPercent>,
        node_port: u16,
    }

    ServiceStatus {
        load_balancer: LoadBalancerStatus,
        conditions: Vec<Condition>,
    }

    LoadBalancerStatus {
        ingress: Vec<LoadBalancerIngress>,
    }

    LoadBalancerIngress {
        ip: String,
        ip_mode: Option<String>,
    }

    Endpoints {}

    EndpointPort {
        name: Option<String>,
        port: Option<u16>,
        protocol: Option<String>,
    }

    EndpointSlice {
        address_type: String,
        endpoints: Vec<Endpoint>,
        ports: Vec<EndpointPort>,
    }

    Endpoint {
        addresses: Vec<String>,
        conditions: EndpointConditions,
        hostname: Option<String>,
        node_name: Option<String>,
        hints: Option<EndpointHints>,
    }

    EndpointHints {
        for_nodes: Vec<Named>,
        for_zones: Vec<Named>,
    }

    EndpointConditions {
        ready: Option<bool>,
        serving: Option<bool>,
        terminating: Option<bool>,
    }

    Ingress {
        spec: IngressSpec,
    }

    IngressSpec {
        ingress_class_name: Option<String>,
        default_backend: Option<IngressBackend>,
        rules: Vec<IngressRule>,
        tls: Vec<IngressTls>,
    }

    IngressTls {
        hosts: Vec<String>,
        secret_name: String,
    }

    IngressRule {
        host: String,
        http: Option<IngressPaths>,
    }

    IngressPaths {
        paths: Vec<IngressPath>,
    }

    IngressPath {
        path: String,
        path_type: String,
        backend: IngressBackend,
    }

    IngressBackend {
        service: Option<IngressService>,
    }

    IngressService {
        name: String,
        port: IngressPort,
    }

    IngressPort {
        name: String,
        number: u16,
    }

    IngressClass {
        spec: IngressClassSpec,
    }

    IngressClassSpec {
        controller: String,
    }

    NetworkPolicy {
        spec: NetworkPolicySpec,
    }

    NetworkPolicySpec {
        pod_selector: LabelSelector,
        policy_types: Vec<String>,
        ingress: Vec<PolicyRule>,
        egress: Vec<PolicyRule>,
    }

    /// What an ingress or an egress rule allows.
    PolicyRule {
        /// Sources or destinations; all if there are none.
        #[serde(rename = "from", alias = "to")]
        peers: Vec<PolicyPeer>,
        /// All if there are none.
        ports: Vec<PolicyPort>,
    }

    PolicyPeer {
        pod_selector: Option<LabelSelector>,
        namespace_selector: Option<LabelSelector>,
        ip_block: Option<IpBlock>,
    }

    IpBlock {
        cidr: String,
        except: Vec<String>,
    }

    PolicyPort {
        protocol: String,
        port: Option<IntOrPercent>,
        end_port: Option<u16>,
    }
}

impl Service {
    pub fn is_headless(&self) -> bool {
        self.spec.cluster_ip == "None"
    }

    pub fn is_external_name(&self) -> bool {
        self.spec.kind == "ExternalName"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_reads_as_empty() {
        let read = |text| serde_json::from_str::<EndpointSlice>(text).unwrap();
        assert_eq!(read(r#"{"endpoints":null,"ports":null}"#), EndpointSlice::default());
        assert_eq!(read(r#"{"endpoints":[{"conditions":null,"hints":null}]}"#).endpoints[0].hints, None);
    }
}
