//! Translates the source's configuration into flags of `skiff server`.
//!
//! skiff's flags have the names of k3s and kube-apiserver, so most are carried over as they are.

use std::collections::BTreeMap;
use std::iter::Peekable;

use ipnet::IpNet;

use super::filter::{COREDNS, DNS_SERVICE, METRICS_API};
use super::{Distribution, Objects};
use skiff_object::{Tree, TreePath};
use skiff_security::tokens;

/// Flags that have another name in skiff.
const RENAMED: &[(&str, &str)] = &[("service-cluster-ip-range", "service-cidr"), ("secure-port", "https-listen-port")];

/// The short flags of k3s that matter after a migration.
const SHORT: &[(&str, &str)] = &[("-d", "data-dir"), ("-i", "node-ip")];

/// Beginnings of the variables of k3s that concern only the source.
const CONSUMED_VARIABLES: &[&str] =
    &["K3S_AGENT_TOKEN", "K3S_CLUSTER_", "K3S_CONFIG_FILE", "K3S_DATA", "K3S_NODE_NAME", "K3S_TOKEN", "K3S_URL"];

/// Flags that name the source's own files and connections, or that the migration replaces. `*` ends a prefix.
const CONSUMED: &[&str] = &[
    "agent-token*",
    "client-ca-file",
    "cluster-init",
    "cluster-reset*",
    "config",
    "data-dir",
    "datastore-*",
    "encryption-provider-config*",
    "etcd-cafile",
    "etcd-certfile",
    "etcd-keyfile",
    "etcd-prefix",
    "etcd-servers",
    "kubelet-client-*",
    "kubelet-preferred-address-types",
    "private-registry",
    "proxy-client-*",
    "requestheader-*",
    "secrets-encryption*",
    "server",
    "service-account-key-file",
    "service-account-signing-key-file",
    "tls-cert-file",
    "tls-private-key-file",
    "token",
    "token-file",
    "write-kubeconfig",
];

/// Values that skiff always has.
const IMPLIED: &[(&str, &str)] = &[
    ("allow-privileged", "true"),
    ("enable-admission-plugins", "NodeRestriction"),
    ("enable-bootstrap-token-auth", "true"),
];

/// Values by flag name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Flags(pub BTreeMap<String, Vec<String>>);

impl Flags {
    /// Parses `--name=value`, `--name value` and `--name`.
    pub fn parse<'a>(args: impl IntoIterator<Item = &'a str>) -> Self {
        let (mut flags, mut args) = (Self::default(), args.into_iter().peekable());
        while let Some(arg) = args.next() {
            let short = || SHORT.iter().find(|(short, _)| *short == arg).map(|(_, name)| *name);
            let Some(flag) = arg.strip_prefix("--").or_else(short) else { continue };
            let (name, value) = match flag.split_once('=') {
                Some((name, value)) => (name, value.to_owned()),
                None if flag.ends_with("-arg") => (flag, component_argument(&mut args)),
                None => (flag, args.next_if(|next| !next.starts_with('-')).unwrap_or("true").to_owned()),
            };
            flags.add(name, &value);
        }
        flags
    }

    pub fn all(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    pub fn last(&self, name: &str) -> Option<&str> {
        self.all(name).last().map(String::as_str)
    }

    /// The items of a comma-separated list.
    pub fn items(&self, name: &str) -> impl Iterator<Item = &str> {
        self.all(name).iter().flat_map(|value| value.split(',')).map(str::trim)
    }

    pub fn add(&mut self, name: &str, value: &str) {
        let name = RENAMED.iter().find(|(old, _)| *old == name).map_or(name, |(_, new)| new);
        if !value.is_empty() && !self.all(name).iter().any(|known| known == value) {
            self.0.entry(name.to_owned()).or_default().push(value.to_owned());
        }
    }

    pub(crate) fn set_default(&mut self, name: &str, value: &str) {
        if self.all(name).is_empty() {
            self.add(name, value);
        }
    }
}

/// The value of `--kubelet-arg` and the like, which is a flag itself. If that has dashes, k3s may have split it at `=`.
fn component_argument<'a>(args: &mut Peekable<impl Iterator<Item = &'a str>>) -> String {
    let argument = args.next().unwrap_or_default();
    let is_split = argument.starts_with("--") && !argument.contains('=');
    match args.next_if(|next| is_split && !next.starts_with("--")) {
        Some(value) => format!("{argument}={value}"),
        None => argument.to_owned(),
    }
}

/// Replaces k3s's `kube-apiserver-arg` by the flags in it.
pub fn of_k3s(mut flags: Flags) -> Flags {
    for arg in flags.0.remove("kube-apiserver-arg").unwrap_or_default() {
        let (name, value) = arg.split_once('=').unwrap_or((&arg, "true"));
        flags.add(name.trim_start_matches('-'), value);
    }
    flags
}

/// The command line that a k3s server recorded in its Node, without the secrets, which k3s masks.
pub(crate) fn of_k3s_node(node: &Tree) -> Option<Flags> {
    let args: Vec<String> =
        serde_json::from_str(node.at("metadata.annotations")?.get("k3s.io/node-args")?.as_str()?).ok()?;
    let mut flags = Flags::parse(args.iter().map(String::as_str));
    flags.0.retain(|_, values| !values.iter().any(|value| value == "********"));
    (args.first()? == "server").then(|| of_k3s(flags))
}

/// Reports the settings that a k3s server had from its environment.
pub(super) fn check_k3s_variables(node: &Tree) -> Vec<String> {
    let recorded = node["metadata"]["annotations"]["k3s.io/node-env"].as_str().unwrap_or_default();
    // Only k3s writes the annotation.
    let variables: BTreeMap<String, String> = serde_json::from_str(recorded).unwrap_or_default();
    let lost = variables.keys().filter(|name| !CONSUMED_VARIABLES.iter().any(|start| name.starts_with(start)));
    lost.map(|name| format!("the variable {name} is not carried over: add its setting to the configuration")).collect()
}

/// The flags in kubeadm's static pods.
pub(crate) fn of_kubeadm(api_server: &Tree, controller_manager: &Tree) -> Flags {
    let command = |pod: &Tree| {
        let container = pod.items("spec.containers").iter().take(1);
        Flags::parse(
            container.flat_map(|it| it.items("command").iter().chain(it.items("args"))).filter_map(Tree::as_str),
        )
    };
    let mut flags = command(api_server);
    flags.add("cluster-cidr", command(controller_manager).last("cluster-cidr").unwrap_or_default());
    flags
}

/// The flags that correspond to a ClusterConfig of k0s.
pub fn of_k0s(config: &Tree) -> Flags {
    let scalar = |value: &Tree| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut flags = Flags::default();
    for (name, value) in config.map("spec.api.extraArgs").into_iter().flat_map(|args| args.iter()) {
        flags.add(name, &scalar(value));
    }
    for (name, path, default) in [
        ("cluster-cidr", "spec.network.podCIDR", "10.244.0.0/16"),
        ("service-cidr", "spec.network.serviceCIDR", "10.96.0.0/12"),
        ("cluster-domain", "spec.network.clusterDomain", ""),
        ("advertise-address", "spec.api.address", ""),
        ("https-listen-port", "spec.api.port", ""),
    ] {
        flags.set_default(name, &config.at(path).map_or_else(|| default.to_owned(), scalar));
    }
    if config.flag("spec.network.dualStack.enabled") == Some(true) {
        flags.add("cluster-cidr", config.text("spec.network.dualStack.IPv6podCIDR"));
        flags.add("service-cidr", config.text("spec.network.dualStack.IPv6serviceCIDR"));
    }
    flags.set_default("service-account-issuer", "https://kubernetes.default.svc");

    let kine = sqlite_of_k0s(config).is_none().then(|| config.text("spec.storage.kine.dataSource"));
    let etcd = texts(config, "spec.storage.etcd.externalCluster.endpoints");
    kine.into_iter().chain(etcd).for_each(|endpoint| flags.add("datastore-endpoint", endpoint));
    flags
}

/// The SQLite file that a ClusterConfig of k0s names.
pub(super) fn sqlite_of_k0s(config: &Tree) -> Option<&str> {
    let url = config.text("spec.storage.kine.dataSource").strip_prefix("sqlite://")?;
    url.trim_start_matches("file:").split('?').next()
}

/// Adds the networks and names that are recorded in objects.
pub(super) fn add_networks(flags: &mut Flags, objects: &Objects) {
    let object = |key: &str| objects.get(key).map(|object| object.tree()).unwrap_or_default();
    let ranges = object("servicecidrs.networking.k8s.io//kubernetes");
    if ranges.has("spec.cidrs") {
        flags.0.insert("service-cidr".into(), texts(&ranges, "spec.cidrs").map(str::to_owned).collect());
    }
    flags.set_default("cluster-dns", &texts(&object(DNS_SERVICE), "spec.clusterIPs").collect::<Vec<_>>().join(","));
    let kubeadm = object("configmaps/kube-system/kubeadm-config");
    let kubeadm: Tree = serde_yaml::from_str(kubeadm.text("data.ClusterConfiguration")).unwrap_or_default();
    flags.set_default("cluster-domain", kubeadm.text("networking.dnsDomain"));
    flags.set_default("cluster-cidr", kubeadm.text("networking.podSubnet"));
}

/// Removes the flags that concern only the source, and disables the components that would compete with `objects`.
pub(super) fn translate(flags: &mut Flags, distribution: Distribution, objects: &Objects) {
    flags.0.retain(|name, values| {
        let matches =
            |pattern: &&str| pattern.strip_suffix('*').map_or(name == pattern, |prefix| name.starts_with(prefix));
        !CONSUMED.iter().any(matches) && !IMPLIED.contains(&(name, &values.join(",")))
    });
    if distribution == Distribution::K3s {
        let issuer = tokens::issuer(flags.last("cluster-domain").unwrap_or("cluster.local"));
        flags.set_default("api-audiences", &format!("{issuer},k3s"));
    } else {
        flags.add("flannel-backend", "none");
        ["local-storage", "servicelb", "traefik"].iter().for_each(|name| flags.add("disable", name));
    }
    for (key, component) in [
        (COREDNS, "coredns"),
        (DNS_SERVICE, "coredns"),
        (METRICS_API, "metrics-server"),
        ("services/kube-system/traefik", "traefik"),
    ] {
        if objects.contains_key(key) {
            flags.add("disable", component);
        }
    }
}

/// Reports nodes and services outside of the configured networks.
pub(super) fn check_networks(flags: &Flags, objects: &Objects) -> Vec<String> {
    let check = |(flag, default, resource, field): (&str, &str, &str, &str)| {
        let default = flags.all(flag).is_empty().then_some(default);
        let networks: Vec<IpNet> = flags.items(flag).chain(default).filter_map(|text| text.parse().ok()).collect();
        let is_outside = |text: &&str| {
            let network = text.parse::<IpNet>().or_else(|_| text.parse::<std::net::IpAddr>().map(IpNet::from));
            network.is_ok_and(|inner| !networks.iter().any(|outer| outer.contains(&inner)))
        };
        super::of_resource(objects, resource).find_map(|object| {
            let tree = object.tree();
            let value = texts(&tree, field).find(is_outside)?;
            Some(format!("{value} of {} is outside of {flag}: correct that setting before the start", object.key()))
        })
    };
    [
        ("cluster-cidr", "10.42.0.0/16", "nodes", "spec.podCIDRs"),
        ("service-cidr", "10.43.0.0/16", "services", "spec.clusterIPs"),
    ]
    .into_iter()
    .filter_map(check)
    .collect()
}

fn texts<'a>(tree: &'a Tree, path: &str) -> impl Iterator<Item = &'a str> {
    tree.items(path).iter().filter_map(Tree::as_str)
}
