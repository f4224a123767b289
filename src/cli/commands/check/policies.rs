//! Names the pods whose NetworkPolicies keep them from DNS or the API.
//!
//! Up to version 0.4.0, no policy applied to the services of a pod's own node, so such pods may work until the upgrade.

use std::net::IpAddr;

use anyhow::Result;

use super::Finding;
use super::running::{ask, kubeconfig_of};
use skiff_base::names::shortened;
use skiff_client::{Client, Snapshot};
use skiff_config::ServerConfig;
use skiff_network::policy::services::{self, API_SERVICE, Dns};
use skiff_object::kind::{ENDPOINT_SLICE, NAMESPACE, NETWORK_POLICY, POD, SERVICE};
use skiff_object::view::{NetworkPolicy, Pod, Service};
use skiff_object::{Options, Timestamp, TreePath};
use skiff_settings::Backend;

const PODS_NAMED_MAX: usize = 200;
const DNS_SERVICE: (&str, &str) = ("kube-system", "kube-dns");

/// Finds nothing before the first start.
pub async fn check(config: &ServerConfig) -> Vec<Finding> {
    let network = &config.network;
    if !network.has_policies || network.backend == Backend::None {
        return Vec::new();
    }

    let Some(kubeconfig) = kubeconfig_of(config) else { return Vec::new() };
    match ask(&kubeconfig, read).await {
        Ok(cluster) => {
            let dns = Dns { ips: built_in_dns(&cluster), cluster_cidrs: network.cluster_cidrs.clone() };
            findings(&cluster, &dns)
        }
        Err(error) => vec![Finding::Warning(format!("cannot ask the server for NetworkPolicies: {error:#}"))],
    }
}

/// Reads pods only in the namespaces that have an egress policy.
async fn read(client: &Client) -> Result<Snapshot> {
    let mut objects = client.list(&NETWORK_POLICY, "", Options::default()).await?.items;

    let of_egress =
        objects.iter().filter(|it| it.view::<NetworkPolicy>().spec.policy_types.iter().any(|kind| kind == "Egress"));
    let mut namespaces: Vec<String> = of_egress.map(|policy| policy.key().namespace().to_owned()).collect();
    namespaces.dedup();
    for namespace in &namespaces {
        objects.extend(client.list(&POD, namespace, Options::default()).await?.items);
    }

    objects.extend(client.list(&NAMESPACE, "", Options::default()).await?.items);
    objects.extend(client.list(&ENDPOINT_SLICE, API_SERVICE.0, Options::default()).await?.items);
    objects.extend(client.find(&SERVICE, DNS_SERVICE.0, DNS_SERVICE.1).await?);
    Ok(Snapshot::of(objects, Timestamp::UNIX_EPOCH))
}

/// Empty if DNS runs in pods, to which policies have always applied.
fn built_in_dns(cluster: &Snapshot) -> Vec<IpAddr> {
    let service = cluster.find::<Service>(DNS_SERVICE.0, DNS_SERVICE.1);
    let built_in = service.filter(|it| it.spec.selector.as_ref().is_none_or(|selector| selector.is_empty()));
    built_in.and_then(|it| it.spec.cluster_ip.parse().ok()).into_iter().collect()
}

fn findings(cluster: &Snapshot, dns: &Dns) -> Vec<Finding> {
    let mut without_dns = Vec::new();
    let mut without_api = Vec::new();
    for pod in cluster.list::<Pod>("") {
        let blocked = services::blocked(cluster, dns, &pod);
        let name = format!("{}/{}", pod.namespace(), pod.name());
        if blocked.dns && pod.object().tree().text("spec.dnsPolicy") != "Default" {
            without_dns.push(name.clone());
        }
        if blocked.api {
            without_api.push(name);
        }
    }

    let warnings = [
        warning("DNS", &without_dns, "allow egress to port 53, for UDP and TCP"),
        warning(
            "the API",
            &without_api,
            "allow egress to the addresses and the port of `kubectl get endpoints kubernetes`",
        ),
    ];
    let mut findings: Vec<Finding> = warnings.into_iter().flatten().collect();
    if findings.is_empty() {
        findings.push(Finding::Ok("no NetworkPolicy keeps a pod from DNS or the API".into()));
    }
    findings
}

fn warning(service: &str, pods: &[String], remedy: &str) -> Option<Finding> {
    if pods.is_empty() {
        return None;
    }
    let names = shortened(pods, PODS_NAMED_MAX);
    Some(Finding::Warning(format!(
        "NetworkPolicies keep these pods from {service}, also on their own node, which skiff 0.4.0 and earlier let \
         them reach: {names}; if they need it, {remedy}"
    )))
}
