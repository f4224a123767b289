//! Policies that keep their own pods from what those need: DNS, the API server, or a Service that a rule names.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::pods;
use crate::policies::{OUTGOING, isolated, may_cover, may_mean};
use crate::ports::{self, Target};
use crate::problem::Problem;
use crate::reader::{Reader, mentions};
use crate::selectors::{labels_at, ready_pod, selector_at};
use skiff_object::kind::{CLUSTER_ROLE_BINDING, NAMESPACE, NETWORK_POLICY, ROLE_BINDING, SERVICE};
use skiff_object::view::LabelSelector;
use skiff_object::{ObjectRef, StringMap, Tree, TreePath};

const DNS: Target<'static> = Target { protocol: "UDP", number: 53 };
/// The built-in DNS server counts as a pod with this namespace and this label.
const DNS_NAMESPACE: &str = "kube-system";
const DNS_LABELS: [(&str, &str); 1] = [("k8s-app", "kube-dns")];

pub fn problem(reader: &Reader<'_>, policy: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let pods = reader.selected(policy.key().namespace(), &isolated(tree, &OUTGOING)?)?;
    of_dns(reader, policy, tree, &pods)
        .or_else(|| of_api(reader, policy, &pods))
        .or_else(|| of_ports(reader, policy, tree, &pods))
}

fn of_dns(reader: &Reader<'_>, policy: &ObjectRef, tree: &Tree, pods: &[&ObjectRef]) -> Option<Problem> {
    let dns = reader.tree(reader.objects.cluster_dns.as_ref()?);
    let is_built_in = labels_at(&dns, "spec.selector").is_empty();
    let pod_ip = pods.iter().find_map(|pod| reader.tree(pod).text("status.podIP").parse().ok());
    let is_server = |peer: &Tree| !is_built_in || is_built_in_dns(reader, policy, peer, &dns, pod_ip);
    let admits = |rule: &Tree| {
        let peers = rule.items(OUTGOING.peers);
        may_cover(rule, DNS, None) && (peers.is_empty() || peers.iter().any(is_server))
    };

    // A policy without rules may be meant to cut its pods off, so only a pod that does not work tells against it.
    let may_be_meant = is_built_in && tree.items(OUTGOING.rules).is_empty();
    let needs_dns = |pod: &&ObjectRef| {
        reader.may_scan(pod)
            && !mentions(pod, r#""hostNetwork":true"#)
            && (!may_be_meant || (mentions(pod, r#""phase":"Running""#) && !pods::is_ready(pod)))
    };
    let pod = without_rule(reader, policy, pods, admits).into_iter().find(needs_dns)?;

    let message = format!("it keeps pods such as {} from resolving names", pod.key().name());
    Some(Problem::new("PolicyBlocksDns", policy, &message, "Allow egress to port 53, for UDP and TCP."))
}

/// A block may also mean the server by the range of all pods, so one that has `pod_ip` gets the benefit of the doubt.
fn is_built_in_dns(reader: &Reader<'_>, policy: &ObjectRef, peer: &Tree, dns: &Tree, pod_ip: Option<IpAddr>) -> bool {
    if let Some(block) = peer.at("ipBlock") {
        let Ok(server) = dns.text("spec.clusterIP").parse() else { return true };
        return match block.text("cidr").parse::<IpNet>() {
            Ok(cidr) if cidr.contains(&server) => has_address(block, server),
            _ => pod_ip.is_none_or(|ip| has_address(block, ip)),
        };
    }

    let is_in_namespace = match selector_at(peer, "namespaceSelector") {
        Some(selector) => {
            reader.find(&NAMESPACE, "", DNS_NAMESPACE).found().is_none_or(|it| selector.matches(&it.meta().labels))
        }
        None => policy.key().namespace() == DNS_NAMESPACE,
    };
    is_in_namespace && selector_at(peer, "podSelector").is_none_or(|it| it.matches(&StringMap::from(DNS_LABELS)))
}

fn has_address(block: &Tree, ip: IpAddr) -> bool {
    let has = |cidr: &str| cidr.parse::<IpNet>().is_ok_and(|cidr| cidr.contains(&ip));
    has(block.text("cidr")) && !block.items("except").iter().filter_map(Tree::as_str).any(has)
}

/// A pod needs the API if somebody has given its account a role.
fn of_api(reader: &Reader<'_>, policy: &ObjectRef, pods: &[&ObjectRef]) -> Option<Problem> {
    let servers = reader.tree(reader.objects.api_endpoints.as_ref()?);
    let port = Target { protocol: "TCP", number: servers.items("ports").first()?.int("port")? };
    let addresses = servers.items("endpoints").iter().flat_map(|it| it.items("addresses"));
    let addresses: Vec<IpAddr> = addresses.filter_map(|it| it.as_str()?.parse().ok()).collect();

    let is_server = |peer: &Tree| peer.at("ipBlock").is_some_and(|it| addresses.iter().any(|ip| has_address(it, *ip)));
    let admits = |rule: &Tree| {
        let peers = rule.items(OUTGOING.peers);
        may_cover(rule, port, None) && (peers.is_empty() || peers.iter().any(is_server))
    };
    let needs_api = |pod: &&ObjectRef| {
        // Admission mounts the token under this name.
        if !reader.may_scan(pod)
            || mentions(pod, r#""serviceAccountName":"default""#)
            || !mentions(pod, "kube-api-access-")
        {
            return false;
        }
        let tree = reader.tree(pod);
        tree.has("status.hostIP")
            && !tree.has("spec.hostNetwork")
            && has_role(reader, pod, tree.text("spec.serviceAccountName"))
    };
    let pod = without_rule(reader, policy, pods, admits).into_iter().find(needs_api)?;

    let message = format!("it keeps {} from the API server, although its account has a role", pod.key().name());
    let remedy =
        format!("Allow egress to the servers' port {}. Policies do not see the Service's port 443.", port.number);
    Some(Problem::new("PolicyBlocksApi", policy, &message, &remedy))
}

fn has_role(reader: &Reader<'_>, pod: &ObjectRef, account: &str) -> bool {
    let namespace = pod.key().namespace();
    let subject = format!(r#""kind":"ServiceAccount","name":"{account}","namespace":"{namespace}""#);
    let lists = [reader.list(&ROLE_BINDING, namespace), reader.list(&CLUSTER_ROLE_BINDING, "")];
    lists.into_iter().flatten().flatten().any(|binding| reader.may_scan(binding) && mentions(binding, &subject))
}

/// A rule that names the pods of a Service, but the Service's port instead of theirs.
fn of_ports(reader: &Reader<'_>, policy: &ObjectRef, tree: &Tree, pods: &[&ObjectRef]) -> Option<Problem> {
    let namespace = policy.key().namespace();
    let names_pods = |rule: &&Tree| rule.has("ports") && rule.items(OUTGOING.peers).iter().any(|it| !it.has("ipBlock"));
    let rules: Vec<&Tree> = tree.items(OUTGOING.rules).iter().filter(names_pods).collect();
    if rules.is_empty() {
        return None;
    }

    reader.list(&SERVICE, namespace)?.iter().find_map(|service| {
        let service_tree = reader.tree(service);
        let server = ready_pod(reader, namespace, &LabelSelector::of(labels_at(&service_tree, "spec.selector")))?;
        let server_tree = reader.tree(server);
        let admits = |rule: &Tree, target: Target<'_>| {
            let peers = rule.items(OUTGOING.peers);
            ports::may_compare(reader, rule.items("ports").len() + peers.len(), &server_tree)
                && may_cover(rule, target, Some(&server_tree))
                && (peers.is_empty() || peers.iter().any(|peer| may_mean(reader, peer, namespace, server)))
        };

        service_tree.items("spec.ports").iter().take_while(|_| !reader.is_spent()).find_map(|port| {
            let own = Target { protocol: ports::protocol(port), number: port.int("port")? };
            rules.iter().find(|rule| admits(rule, own))?;
            let target = Target { number: ports::number(port.at("targetPort")?, &server_tree)?, ..own };
            let client = *without_rule(reader, policy, pods, |rule| admits(rule, target)).first()?;

            let message = format!("it keeps {} from the Service {}", client.key().name(), service.key().name());
            Some(Problem::new("PolicyBlocksTraffic", policy, &message, &ports::instead_of_service(target, own)))
        })
    })
}

/// Policies add up, so these are the `pods` to which no policy of the namespace applies a rule that `admits`.
fn without_rule<'a>(
    reader: &Reader<'_>,
    policy: &ObjectRef,
    pods: &[&'a ObjectRef],
    admits: impl Fn(&Tree) -> bool,
) -> Vec<&'a ObjectRef> {
    reader.spend(pods.len());
    let Some(policies) = reader.list(&NETWORK_POLICY, policy.key().namespace()) else { return Vec::new() };

    let mut blocked = pods.to_vec();
    for other in policies {
        if blocked.is_empty() {
            break;
        }
        let tree = reader.tree(other);
        if let Some(selector) = isolated(&tree, &OUTGOING).filter(|_| tree.items(OUTGOING.rules).iter().any(&admits))
            && reader.may_match(&selector, blocked.len())
        {
            blocked.retain(|pod| !selector.matches(&pod.meta().labels));
        }
    }
    blocked
}
