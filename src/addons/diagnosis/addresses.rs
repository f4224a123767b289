//! The Services that a workload's variables, arguments and ConfigMaps name, and whether its pods can reach them.

use std::collections::BTreeSet;

use crate::policies::{self, Traffic};
use crate::problem::Problem;
use crate::reader::{Lookup, Reader, true_condition};
use crate::selectors::{labels_at, ready_pod};
use crate::templates::Template;
use crate::workloads;
use crate::{output, ports};
use skiff_object::kind::{CONFIG_MAP, NAMESPACE, SERVICE};
use skiff_object::view::LabelSelector;
use skiff_object::{ObjectRef, Tree, TreePath};

/// Of one workload.
const ADDRESSES_MAX: usize = 20;
const CONFIG_MAPS_MAX: usize = 8;
/// Larger ones hold data, such as dashboards.
const CONFIG_MAP_BYTES_MAX: usize = 32 << 10;
const COMMENTS: [&str; 3] = ["#", ";", "//"];
/// Endings of the names of variables whose whole value is a host.
const HOST_VARIABLES: [&str; 3] = ["HOST", "ADDR", "ADDRESS"];
/// Others are followed by something else than a host, as `s3` is by a bucket.
const SCHEMES: [&str; 14] = [
    "amqp",
    "grpc",
    "http",
    "https",
    "mariadb",
    "mongodb",
    "mqtt",
    "mysql",
    "nats",
    "postgres",
    "postgresql",
    "redis",
    "tcp",
    "ws",
];

/// What may be the address of a Service.
#[derive(Debug, PartialEq, Eq)]
pub struct Address<'a> {
    pub name: &'a str,
    pub namespace: Option<&'a str>,
    /// It has `.svc`, so it cannot be a host outside the cluster.
    pub is_qualified: bool,
    pub port: Option<i64>,
}

struct UsedMap<'a> {
    name: &'a str,
    /// The pod reads all keys if this is empty.
    keys: BTreeSet<&'a str>,
}

pub fn problem(reader: &Reader<'_>, template: &Template<'_>) -> Option<Problem> {
    let spec = template.spec;
    // Such pods know names that the cluster does not.
    if spec.has("hostAliases") || spec.has("dnsConfig.searches") {
        return None;
    }

    let mut addresses = Vec::new();
    for container in containers(spec) {
        // Charts set `REDIS_URL` beside `REDIS_ENABLED=false`.
        let variables = container.items("env");
        let switches = variables.iter().filter(|it| it.text("value").eq_ignore_ascii_case("false"));
        let turned_off: BTreeSet<&str> = switches.filter_map(|it| it.text("name").strip_suffix("_ENABLED")).collect();
        let is_used = |it: &&Tree| it.text("name").rsplit_once('_').is_none_or(|(part, _)| !turned_off.contains(part));

        for variable in variables.iter().filter(is_used) {
            addresses.extend(found_in(variable.text("value"), is_host(variable.text("name"))));
        }
        let words = container.items("command").iter().chain(container.items("args")).filter_map(Tree::as_str);
        addresses.extend(words.flat_map(|word| found_in(word, false)));
    }
    let of_template = addresses.iter().take(ADDRESSES_MAX).find_map(|it| of_address(reader, template, it));
    of_template.or_else(|| config_maps(spec).find_map(|used| of_config_map(reader, template, &used)))
}

/// A sentence for the remedy, if `pod` cannot resolve its peers because they are as unready as it is.
pub fn hint(reader: &Reader<'_>, pod: &ObjectRef, output: &str) -> Option<String> {
    let tree = output::has_unresolved_name(output).then(|| reader.tree(pod))?;
    let name = tree.text("spec.subdomain");
    let service = reader.tree(reader.find(&SERVICE, pod.key().namespace(), name).found()?);
    let is_hidden =
        true_condition(&tree, "Ready").is_none() && service.flag("spec.publishNotReadyAddresses") != Some(true);
    (is_hidden && output.contains(&format!(".{name}"))).then(|| {
        format!("Pods have no name in DNS until they are ready. Set `publishNotReadyAddresses` in the Service {name}.")
    })
}

pub fn containers(spec: &Tree) -> impl Iterator<Item = &Tree> {
    spec.items("initContainers").iter().chain(spec.items("containers"))
}

fn is_host(variable: &str) -> bool {
    HOST_VARIABLES.iter().any(|end| variable.ends_with(end))
}

/// Lists the ConfigMaps that a pod with this `spec` reads.
fn config_maps(spec: &Tree) -> impl Iterator<Item = UsedMap<'_>> {
    let whole = containers(spec).flat_map(|it| it.items("envFrom")).filter_map(|it| it.at("configMapRef"));
    let single = containers(spec).flat_map(|it| it.items("env")).filter_map(|it| it.at("valueFrom.configMapKeyRef"));
    let mounted = spec.items("volumes").iter().filter_map(|it| it.at("configMap"));

    whole.chain(mounted).chain(single).take(CONFIG_MAPS_MAX).map(|reference| {
        let chosen = reference.items("items").iter().chain([reference]).map(|it| it.text("key"));
        UsedMap { name: reference.text("name"), keys: chosen.filter(|key| !key.is_empty()).collect() }
    })
}

fn of_config_map(reader: &Reader<'_>, template: &Template<'_>, used: &UsedMap<'_>) -> Option<Problem> {
    let map = reader.find(&CONFIG_MAP, template.subject.key().namespace(), used.name).found()?;
    let content = reader.tree(Some(map).filter(|map| map.bytes_len() <= CONFIG_MAP_BYTES_MAX)?);

    let mut addresses = Vec::new();
    let mut upstreams = BTreeSet::new();
    for (key, value) in
        content.map("data")?.iter().filter(|(key, _)| used.keys.is_empty() || used.keys.contains(&***key))
    {
        let lines = value.as_str().unwrap_or_default().lines().map(str::trim);
        for line in lines.filter(|line| !COMMENTS.iter().any(|start| line.starts_with(start))) {
            addresses.extend(found_in(line, is_host(key)));
            // In nginx, such a name stands for the servers of its block.
            upstreams.extend(line.split_whitespace().skip_while(|word| *word != "upstream").nth(1));
        }
    }
    addresses.retain(|address| !upstreams.contains(address.name));

    // Workloads share ConfigMaps, so this one need not reach all that is named there.
    let mut faults = addresses.iter().take(ADDRESSES_MAX).filter_map(|it| of_address(reader, template, it));
    let mut fault = faults.find(|fault| ["ServiceMissing", "ServicePortMissing"].contains(&fault.reason.as_str()))?;
    fault.remedy += &format!(" The address is in the ConfigMap {}.", used.name);
    Some(fault)
}

/// Whether a pod with this `spec` asks the DNS server of its node.
pub fn lacks_cluster_dns(spec: &Tree) -> bool {
    let policy = spec.text("dnsPolicy");
    policy == "Default" || (policy == "ClusterFirst" && spec.flag("hostNetwork") == Some(true))
}

/// A short name counts only in a URL, or if the whole `text` is a host: `redis:7` is an image.
pub fn found_in(text: &str, is_host: bool) -> Vec<Address<'_>> {
    // With the characters of placeholders, so that a part of a name is not taken for a whole one.
    let is_separator = |it: char| !it.is_ascii_alphanumeric() && !"-.:_$(){}%*".contains(it);

    let mut found = Vec::new();
    let mut start = 0;
    let mut is_in_url = false;
    for piece in text.split_inclusive(is_separator) {
        let before = &text[..start];
        start += piece.len();
        let word = piece.trim_end_matches(is_separator);

        let has_scheme = before.strip_suffix("://").is_some_and(|it| SCHEMES.iter().any(|scheme| it.ends_with(scheme)));
        is_in_url = has_scheme || (is_in_url && before.ends_with('@'));
        // The user and the password stand before the host.
        let Some(mut address) = parse(word).filter(|_| !piece.ends_with('@')) else { continue };
        if before.ends_with("http://") {
            address.port.get_or_insert(80);
        }
        if address.is_qualified || is_in_url || (is_host && word == text) {
            found.push(address);
        }
        if found.len() == ADDRESSES_MAX {
            break;
        }
    }
    found
}

pub fn parse(word: &str) -> Option<Address<'_>> {
    let (host, port) = match word.split_once(':') {
        Some((host, port)) => (host, Some(i64::from(port.parse::<u16>().ok()?))),
        None => (word, None),
    };
    let labels: Vec<&str> = host.split('.').collect();
    let (name, namespace, is_qualified) = match labels[..] {
        [.., name, namespace, "svc"] | [.., name, namespace, "svc", "cluster", "local"] => {
            (name, Some(namespace), true)
        }
        [name, namespace] => (name, Some(namespace), false),
        [name] => (name, None, false),
        _ => return None,
    };

    let is_label = |label: &str| {
        label.starts_with(|it: char| it.is_ascii_alphanumeric())
            && label.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'-')
    };
    (is_label(name) && namespace.is_none_or(is_label)).then_some(Address { name, namespace, is_qualified, port })
}

fn of_address(reader: &Reader<'_>, template: &Template<'_>, address: &Address<'_>) -> Option<Problem> {
    let workload = template.subject;
    let name = address.name;
    let namespace = address.namespace.unwrap_or(workload.key().namespace());
    let service = match reader.find_anywhere(&SERVICE, namespace, name) {
        Lookup::Found(service) => service,
        Lookup::Missing => return of_missing(reader, workload, address, namespace),
        Lookup::Unknown => return None,
    };

    let is_on_host = template.spec.flag("hostNetwork") == Some(true);
    if lacks_cluster_dns(template.spec) {
        let message = format!("it names the Service {name}, but its pods ask the node's DNS server, not the cluster's");
        let remedy = if is_on_host { "Set `dnsPolicy: ClusterFirstWithHostNet`." } else { "Remove `dnsPolicy`." };
        return Some(Problem::new("NoClusterDns", workload, &message, remedy));
    }

    let service_tree = reader.tree(service);
    let all = service_tree.items("spec.ports");
    if service_tree.text("spec.type") == "ExternalName" {
        return None;
    }
    if service_tree.text("spec.clusterIP") == "None" {
        return of_headless(workload, name, all, address.port?);
    }
    let wanted: Vec<Tree> =
        all.iter().filter(|it| address.port.is_none_or(|port| it.int("port") == Some(port))).cloned().collect();
    if wanted.is_empty() {
        let offered = ports::listed(all.iter().filter_map(|port| port.int("port")));
        let message = format!("it names the port {} of the Service {name}, which has only {offered}", address.port?);
        let remedy = "Use the Service's `port`, not its `targetPort` or `nodePort`.";
        return Some(Problem::new("ServicePortMissing", workload, &message, remedy));
    }

    let client = template.pod?;
    let server = ready_pod(reader, namespace, &LabelSelector::of(labels_at(&service_tree, "spec.selector")))?;
    // A workload that names its own Service usually tells others where it is.
    if is_on_host || client.key() == server.key() || workloads::are_siblings(reader, client, server) {
        return None;
    }
    let cause = of_policies(reader, client, server, &wanted)?;
    Some(cause.behind(workload, &format!("it names the Service {name}, which it cannot reach")))
}

/// Its name leads to the pods themselves, so nothing turns its `port` into its `targetPort`.
fn of_headless(workload: &ObjectRef, name: &str, all: &[Tree], wanted: i64) -> Option<Problem> {
    let target = all.iter().find(|port| port.int("port") == Some(wanted))?.int("targetPort")?;
    let message = format!("it names the port {wanted} of the headless Service {name}, whose pods have {target}");
    let remedy = format!("Use the port {target}, or a Service with a cluster IP.");
    let is_served = all.iter().any(|port| port.int("targetPort") == Some(wanted));
    (!is_served).then(|| Problem::new("ServicePortMissing", workload, &message, &remedy))
}

fn of_policies(reader: &Reader<'_>, client: &ObjectRef, server: &ObjectRef, wanted: &[Tree]) -> Option<Problem> {
    let server_tree = &reader.tree(server);
    if !ports::may_compare(reader, wanted.len(), server_tree) {
        return None;
    }
    let targets = ports::targets(wanted, server_tree);
    let blocker_of = |target| policies::blocker(reader, &Traffic { client: Some(client), server, server_tree, target });
    let blockers: Option<Vec<&ObjectRef>> = targets.iter().copied().map(blocker_of).collect();

    let key = client.key();
    let message = format!(
        "no policy admits {}/{} to the port {} of {}",
        key.namespace(),
        key.name(),
        targets.first()?.number,
        server.key().name()
    );
    let port = wanted.first()?;
    let own_port = ports::Target { protocol: ports::protocol(port), number: port.int("port")? };
    let remedy = match blocker_of(own_port) {
        None => ports::instead_of_service(targets[0], own_port),
        Some(_) => "Add a rule with the labels of these pods and the pod's port. Another namespace needs a `namespaceSelector`.".into(),
    };
    Some(Problem::new("PolicyBlocksTraffic", blockers?.first()?, &message, &remedy))
}

/// A short name may be a host of the LAN, and a namespace that does not exist stands for an optional component.
pub fn of_missing(
    reader: &Reader<'_>,
    workload: &ObjectRef,
    address: &Address<'_>,
    namespace: &str,
) -> Option<Problem> {
    let name = address.name;
    let has_namespace =
        namespace == workload.key().namespace() || reader.find(&NAMESPACE, "", namespace).found().is_some();
    if !address.is_qualified && !has_namespace {
        return None;
    }

    let namesakes = reader.everywhere(&SERVICE).unwrap_or_default();
    let remedy = match namesakes.iter().find(|service| service.key().name() == name) {
        Some(other) => format!(
            "The namespace {0} has one. If you trust it and it is the one that is meant, write `{name}.{0}`.",
            other.key().namespace()
        ),
        None if address.is_qualified && has_namespace => "Correct the name, or create the Service.".to_owned(),
        None => return None,
    };
    let message = format!("it names the Service {name}, which the namespace {namespace} does not have");
    Some(Problem::new("ServiceMissing", workload, &message, &remedy))
}
