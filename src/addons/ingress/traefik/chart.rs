//! Reads the HelmChartConfig `traefik`. Nodes get only the result, since the values may have passwords.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::num::NonZeroU16;

use base64::prelude::{BASE64_STANDARD, Engine};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::selection::IngressSelection;
use super::values::{Values, merge};
use super::{CHART_NAMESPACE, harmless};
use crate::settings::{boolean, list, networks};
use skiff_client::Snapshot;
use skiff_object::codec::yaml;
use skiff_object::kind::SECRET;
use skiff_object::{ObjectRef, Tree, TreePath};

pub const WEB: &str = "web";
pub const WEBSECURE: &str = "websecure";
const ENTRY_POINTS_MAX: usize = 100;

/// These values keep Traefik from some of its resources.
const SELECTIONS: [&str; 3] =
    ["providers.kubernetescrd.enabled", "providers.kubernetescrd.namespaces", "providers.kubernetescrd.labelselector"];
const SOURCE_RANGES: [&str; 2] = ["service.loadbalancersourceranges", "service.spec.loadbalancersourceranges"];
const ADDRESSES: [&str; 5] = [
    "service.annotations.metallb.io/loadbalancerips",
    "service.annotations.metallb.universe.tf/loadbalancerips",
    "service.annotations.kube-vip.io/loadbalancerips",
    "service.spec.loadbalancerip",
    "service.loadbalancerip",
];
const POOLS: [&str; 2] =
    ["service.annotations.metallb.io/address-pool", "service.annotations.metallb.universe.tf/address-pool"];

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Chart {
    pub entry_points: BTreeMap<String, EntryPoint>,
    pub addresses: Vec<IpAddr>,
    pub pool: Option<String>,
    pub source_ranges: Option<Vec<IpNet>>,
    /// Traefik has no port outside the cluster, as behind a tunnel.
    pub is_internal: bool,
    /// Clients outside the cluster would reach Traefik only at these external IPs. An empty list restricts nothing.
    pub only_addresses: Vec<IpAddr>,
    /// Traefik's Service would get no address from the cluster's usual load balancer.
    pub has_no_balancer: bool,
    /// Ingresses may name this class in place of `traefik`.
    pub ingress_class: Option<String>,
    pub ingresses: IngressSelection,
    pub refuses_external_names_of_ingresses: bool,
    pub refuses_external_names_of_routes: bool,
    /// Custom resources have to name this class.
    pub resource_class: Option<String>,
    /// This value chooses among the custom resources in a way that skiff does not follow.
    pub unknown_selection: Option<String>,
    pub crosses_namespaces: bool,
    pub skips_verification: bool,
    pub has_access_log: bool,
    /// The entry point `websecure` asks for the certificates of all its routes.
    pub has_cert_resolver: bool,
    /// The specs of the TLSOptions and TLSStores that the chart would create, by name.
    pub tls_options: BTreeMap<String, Tree>,
    pub tls_stores: BTreeMap<String, Tree>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EntryPoint {
    /// `None` leaves `web` and `websecure` at their usual ports. Another entry point is then not exposed.
    pub port: Option<u16>,
    /// The port is a host port, which Traefik's Service would not have.
    pub is_only_on_host: bool,
    pub is_tls: bool,
    /// Routes that name no entry point get only those with this mark, if any has it.
    pub is_default: bool,
    pub redirect: Option<Redirection>,
    pub trusted_proxies: Vec<IpNet>,
    pub proxy_protocol: Vec<IpNet>,
    pub middlewares: Vec<String>,
    /// This value may keep clients out, and has no effect. So the entry point serves nobody.
    pub closed_by: Option<String>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Redirection {
    /// This is the name of an entry point, or `:PORT`.
    pub to: String,
    pub scheme: String,
    pub is_permanent: bool,
}

impl Chart {
    /// Also returns the names of the values that have no effect. Fails if the values cannot be read.
    pub fn read(snap: &Snapshot, config: &ObjectRef) -> Result<(Self, Vec<String>), String> {
        let mut tree = Tree::Null;
        documents(snap, &config.tree())?.into_iter().filter(Tree::is_object).for_each(|it| merge(&mut tree, it));

        let mut chart = Self::default();
        for (name, specs) in [("tlsOptions", &mut chart.tls_options), ("tlsStore", &mut chart.tls_stores)] {
            let listed = tree.unset(name).unwrap_or_default();
            let entries = listed.as_object().into_iter().flatten().filter(|(_, spec)| !spec.is_null());
            specs.extend(entries.map(|(name, spec)| (name.as_str().to_owned(), spec.clone())));
        }

        let mut values = Values::of(tree);
        let is_on_host = values.take_parsed("hostnetwork", boolean).unwrap_or(false);
        chart.read_service(&mut values, is_on_host);
        chart.read_providers(&mut values);
        chart.read_entry_points(&mut values, is_on_host)?;

        harmless::discard_irrelevant(&mut values);
        chart.close_for_unknown(&values);
        Ok((chart, values.rest().map(|(_, name)| name.to_owned()).collect()))
    }

    /// Closes all entry points if a value may keep clients from any of them. Those of one port or of the custom
    /// resources have closed only these.
    fn close_for_unknown(&mut self, values: &Values) {
        let is_placed = |key: &str| key.starts_with("ports.") || SELECTIONS.contains(&key);
        let Some((_, name)) = values.rest().find(|(key, _)| !is_placed(key) && !harmless::is_harmless(key)) else {
            return;
        };
        for usual in [WEB, WEBSECURE] {
            self.entry_points.entry(usual.to_owned()).or_default();
        }
        for entry_point in self.entry_points.values_mut() {
            entry_point.closed_by.get_or_insert_with(|| name.to_owned());
        }
    }

    fn read_service(&mut self, values: &mut Values, is_on_host: bool) {
        let addresses = |text: &str| list(text).map(str::parse).collect::<Result<Vec<IpAddr>, _>>();
        self.addresses =
            ADDRESSES.map(|key| values.take_parsed(key, addresses)).into_iter().flatten().next().unwrap_or_default();
        self.pool = POOLS.map(|key| values.take(key)).into_iter().flatten().next();

        // An invalid list admits nobody.
        let ranges = SOURCE_RANGES.into_iter().find(|key| values.has(key));
        self.source_ranges = ranges.map(|key| values.take_parsed(key, networks).unwrap_or_default());

        let kind = values.take("service.spec.type").or(values.take("service.type"));
        let has_service = values.take_parsed("service.enabled", boolean).unwrap_or(true);
        let has = |key: &str| values.has(key);
        let uses_host = is_on_host || (has("ports.web.hostport") && has("ports.websecure.hostport"));
        // A load balancer with a class is often that of a VPN, so the addresses of the nodes must not lead past it.
        let has_class = has("service.loadbalancerclass") || has("service.spec.loadbalancerclass");
        let is_off_nodes = (!has_service || has_class || kind.as_deref() == Some("ClusterIP")) && !uses_host;
        if is_off_nodes && has_service {
            self.only_addresses = values.take_parsed("service.externalips", addresses).unwrap_or_default();
        }
        self.is_internal = is_off_nodes && self.only_addresses.is_empty();
        self.has_no_balancer = !has_service || has_class || kind.is_some_and(|kind| kind != "LoadBalancer");
    }

    fn read_providers(&mut self, values: &mut Values) {
        let is_on = |values: &mut Values, key| values.take_parsed(key, boolean).unwrap_or(false);
        self.crosses_namespaces = is_on(values, "providers.kubernetescrd.allowcrossnamespace");
        self.skips_verification = is_on(values, "serverstransport.insecureskipverify");
        self.has_access_log = is_on(values, "logs.access.enabled") | is_on(values, "accesslog");
        self.resource_class = values.take("providers.kubernetescrd.ingressclass");
        let default_class = values.take("ingressclass.name");
        self.ingresses = IngressSelection::read(values, default_class.as_deref());
        self.ingress_class = self.ingresses.class().map(str::to_owned).or(default_class);

        let is_off = |values: &mut Values, key| values.take_parsed(key, boolean) == Some(false);
        self.refuses_external_names_of_routes = is_off(values, "providers.kubernetescrd.allowexternalnameservices");
        self.refuses_external_names_of_ingresses =
            is_off(values, "providers.kubernetesingress.allowexternalnameservices");

        for provider in ["kubernetescrd.enabled", "kubernetescrd", "kubernetesingress", "kubernetesgateway"] {
            values.take_parsed(&format!("providers.{provider}"), |text| boolean(text)?.then_some(()).ok_or("true"));
        }
        self.unknown_selection =
            values.rest().find(|(key, _)| SELECTIONS.contains(key)).map(|(_, name)| name.to_owned());
    }

    fn read_entry_points(&mut self, values: &mut Values, is_on_host: bool) -> Result<(), String> {
        let keys = values.keys_below("ports.");
        let names: BTreeSet<String> = keys.filter_map(|key| Some(key.split_once('.')?.0.to_owned())).collect();
        if names.len() > ENTRY_POINTS_MAX {
            return Err(format!("there are more than {ENTRY_POINTS_MAX} entry points"));
        }

        for name in names {
            let mut keys = Keys { values, name: &name };
            self.has_cert_resolver |=
                name == WEBSECURE && keys.values.take("ports.websecure.tls.certresolver").is_some();
            // Their ports are those of Traefik's dashboard and metrics, which skiff does not have.
            if !matches!(name.as_str(), "traefik" | "metrics") && !keys.is_udp() {
                let entry_point = keys.entry_point(is_on_host);
                self.entry_points.insert(name, entry_point);
            }
        }
        Ok(())
    }
}

/// The values of one entry point.
struct Keys<'a> {
    values: &'a mut Values,
    name: &'a str,
}

impl Keys<'_> {
    fn key(&self, rest: &str) -> String {
        format!("ports.{}.{rest}", self.name)
    }

    fn text(&mut self, rest: &str) -> Option<String> {
        self.values.take(&self.key(rest))
    }

    fn flag(&mut self, rest: &str) -> Option<bool> {
        self.values.take_parsed(&self.key(rest), boolean)
    }

    fn port(&mut self, rest: &str) -> Option<u16> {
        // An address is `HOST:PORT/tcp`. One with a certain host stays, and closes its entry point.
        let number = |text: &str| {
            let port = [":", "0.0.0.0:", "[::]:"].into_iter().find_map(|any_host| text.strip_prefix(any_host));
            port.unwrap_or(text).trim_end_matches("/tcp").parse::<NonZeroU16>()
        };
        self.values.take_parsed(&self.key(rest), number).map(NonZeroU16::get)
    }

    fn is_udp(&mut self) -> bool {
        self.text("protocol").is_some_and(|protocol| protocol.eq_ignore_ascii_case("udp"))
    }

    fn entry_point(&mut self, is_on_host: bool) -> EntryPoint {
        let is_usual = matches!(self.name, WEB | WEBSECURE);
        let is_exposed = self.flag("expose").or(self.flag("expose.default")).unwrap_or(is_usual);
        let listening = self.port("port").or(self.port("address"));
        let any_host = |text: &str| text.parse::<IpAddr>().ok().filter(IpAddr::is_unspecified).ok_or(());
        self.values.take_parsed(&self.key("hostip"), any_host);
        let of_service = self.port("exposedport").or(listening.filter(|_| !is_usual)).filter(|_| is_exposed);
        let of_host = self.port("hostport").or(listening.filter(|_| is_on_host));

        // The protocols of the two usual entry points are fixed, so another value stays to be reported.
        let is_websecure = self.name == WEBSECURE;
        let is_allowed = |is_tls: &bool| !is_usual || *is_tls == is_websecure;
        let tls = |text: &str| boolean(text).ok().filter(is_allowed).ok_or(());
        let is_tls = ["tls", "tls.enabled"].map(|rest| self.values.take_parsed(&self.key(rest), tls));
        self.values.take_parsed(&self.key("tls.options"), |name| (name == "default").then_some(()).ok_or(()));

        // As flags, the settings of TLS also turn it on.
        let implies_tls = self.values.keys_below(&self.key("tls.")).next().is_some();

        let mut entry_point = EntryPoint {
            port: of_host.or(of_service),
            is_only_on_host: !is_exposed && of_host.is_some(),
            is_tls: is_tls.into_iter().flatten().reduce(|one, other| one || other).unwrap_or(implies_tls),
            is_default: self.flag("asdefault").unwrap_or(false),
            redirect: self.redirection(),
            trusted_proxies: self.trusted("forwardedheaders"),
            proxy_protocol: self.trusted("proxyprotocol"),
            middlewares: self.values.take_list(&self.key("middlewares")).unwrap_or_default(),
            closed_by: None,
        };

        let start = self.key("");
        let guard = self.values.rest().find(|(key, _)| key.starts_with(&start) && !harmless::is_harmless(key));
        let is_hidden = is_usual && !is_exposed && of_host.is_none();
        entry_point.closed_by = guard.map(|(_, name)| name.to_owned()).or(is_hidden.then(|| self.key("expose")));
        entry_point
    }

    fn redirection(&mut self) -> Option<Redirection> {
        let to = ["redirections.entrypoint.to", "redirectto.port", "redirectto"].map(|rest| self.text(rest));
        let is_permanent = self.flag("redirections.entrypoint.permanent").or(self.flag("redirectto.permanent"));
        let scheme = self.text("redirections.entrypoint.scheme").or(self.text("redirectto.scheme"));
        Some(Redirection {
            to: to.into_iter().flatten().next()?.to_ascii_lowercase(),
            scheme: scheme.unwrap_or_else(|| "https".into()),
            is_permanent: is_permanent.unwrap_or(true),
        })
    }

    fn trusted(&mut self, feature: &str) -> Vec<IpNet> {
        let listed = self.values.take_parsed(&self.key(&format!("{feature}.trustedips")), networks);
        if self.flag(&format!("{feature}.insecure")) == Some(true) {
            return vec![IpNet::V4(Default::default()), IpNet::V6(Default::default())];
        }
        listed.unwrap_or_default()
    }
}

/// Returns the values in the order in which Helm gets them.
fn documents(snap: &Snapshot, config: &Tree) -> Result<Vec<Tree>, String> {
    let mut documents = vec![parse(config.text("spec.valuesContent").as_bytes(), "valuesContent")?];
    documents.extend(config.at("spec.values").cloned());

    for reference in config.items("spec.valuesSecrets") {
        let name = reference.text("name");
        let secret = Some(name)
            .filter(|name| !name.contains('/'))
            .and_then(|name| snap.object(&SECRET.key(CHART_NAMESPACE, name)));
        let secret = secret.ok_or_else(|| format!("Secret {name} does not exist"))?.tree();
        for key in reference.items("keys").iter().filter_map(Tree::as_str) {
            let bytes = secret["data"][key].as_str().and_then(|text| BASE64_STANDARD.decode(text).ok());
            let bytes = bytes.ok_or_else(|| format!("Secret {name} has no key {key}"))?;
            // The parser's message could quote the Secret.
            documents.push(parse(&bytes, "").map_err(|_| format!("the key {key} of Secret {name} is not YAML"))?);
        }
    }
    Ok(documents)
}

fn parse(text: &[u8], name: &str) -> Result<Tree, String> {
    let documents = yaml::documents(text).map_err(|error| format!("{name}: {error}"))?;
    let Some(json) = documents.first() else { return Ok(Tree::Null) };
    let tree = serde_json::from_slice::<Tree>(json).ok().filter(|tree| tree.is_object() || tree.is_null());
    tree.ok_or_else(|| format!("{name} is not a map"))
}
