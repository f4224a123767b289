//! Packaged components: the table of what `--disable NAME` switches off.
//!
//! A component is a static and its row in [`COMPONENTS`]; `--help`, the configuration file, the folder of manifests
//! and what agents are told follow from the row. Whoever starts a part of the component asks [`Components::has`].

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use skiff_controllers::addons::shipped::Manifest;

/// A part of skiff that users may do without, or replace.
#[derive(Debug)]
pub struct Component {
    /// k3s's name, where k3s has the component.
    pub name: &'static str,
    /// Other names that `--disable` accepts.
    pub aliases: &'static [&'static str],
    /// Objects that are kept applied while the component is enabled.
    pub manifest: Option<Manifest>,
}

impl Component {
    /// A component without a manifest.
    const fn named(name: &'static str) -> Self {
        Self { name, aliases: &[], manifest: None }
    }
}

/// The dashboard at `/ui/`.
pub static DASHBOARD: Component = Component::named("dashboard");
/// Ingress and Gateway API.
pub static TRAEFIK: Component = Component {
    manifest: Some(Manifest { file: "skiff-ingress.yaml", template: include_str!("manifests/skiff-ingress.yaml") }),
    ..Component::named("traefik")
};
/// The packaged definitions of Gateway API.
pub static GATEWAY_API: Component = Component::named("gateway-api");
/// HelmChart and HelmChartConfig.
pub static HELM_CONTROLLER: Component = Component {
    manifest: Some(Manifest { file: "skiff-helm.yaml", template: include_str!("manifests/skiff-helm.yaml") }),
    ..Component::named("helm-controller")
};
/// The service proxy.
pub static KUBE_PROXY: Component = Component::named("kube-proxy");
/// RuntimeClasses for the runtimes that nodes detect.
pub static RUNTIMES: Component = Component {
    manifest: Some(Manifest { file: "skiff-runtimes.yaml", template: include_str!("manifests/skiff-runtimes.yaml") }),
    ..Component::named("runtimes")
};
/// Addresses for services of type LoadBalancer.
pub static SERVICELB: Component = Component::named("servicelb");
/// Volumes on the nodes' disks.
pub static LOCAL_STORAGE: Component = Component {
    manifest: Some(Manifest { file: "local-storage.yaml", template: include_str!("manifests/local-storage.yaml") }),
    ..Component::named("local-storage")
};
/// History, search and forwarding of container logs.
pub static LOGGING: Component = Component::named("logging");
/// The metrics API.
pub static METRICS_SERVER: Component = Component {
    manifest: Some(Manifest { file: "metrics.yaml", template: include_str!("manifests/metrics.yaml") }),
    ..Component::named("metrics-server")
};
/// Upgrades of nodes by Plan objects.
pub static UPGRADE_CONTROLLER: Component = Component {
    manifest: Some(Manifest { file: "skiff-upgrade.yaml", template: include_str!("manifests/skiff-upgrade.yaml") }),
    ..Component::named("upgrade-controller")
};
/// The DNS server on every node.
pub static COREDNS: Component = Component {
    name: "coredns",
    aliases: &["dns"],
    manifest: Some(Manifest { file: "dns.yaml", template: include_str!("manifests/dns.yaml") }),
};

pub static COMPONENTS: &[&Component] = &[
    &COREDNS,
    &DASHBOARD,
    &GATEWAY_API,
    &HELM_CONTROLLER,
    &KUBE_PROXY,
    &LOCAL_STORAGE,
    &LOGGING,
    &METRICS_SERVER,
    &RUNTIMES,
    &SERVICELB,
    &TRAEFIK,
    &UPGRADE_CONTROLLER,
];

/// Which components are enabled: all but those that were named.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Components {
    pub(crate) disabled: BTreeSet<String>,
}

impl Components {
    /// All components except `names`, in whatever letter case.
    pub fn without<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        let names = names.into_iter().map(|name| name.trim().to_ascii_lowercase()).filter(|name| !name.is_empty());
        let canonical = |name: String| {
            let known = COMPONENTS.iter().find(|component| component.aliases.contains(&name.as_str()));
            known.map_or(name, |component| component.name.to_owned())
        };
        Self { disabled: names.map(canonical).collect() }
    }

    pub fn has(&self, component: &Component) -> bool {
        !self.disabled.contains(component.name)
    }

    /// Disabled names that no component has.
    pub fn unknown(&self) -> impl Iterator<Item = &str> {
        let is_known = |name: &str| COMPONENTS.iter().any(|component| component.name == name);
        self.disabled.iter().map(String::as_str).filter(move |name| !is_known(name))
    }
}

/// The names in the table, for users.
pub fn names() -> String {
    COMPONENTS.iter().map(|component| component.name).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_taken_in_any_case_and_by_their_aliases() {
        let components = Components::without([" CoreDNS", "traefik", "", "nginx"]);
        assert!(!components.has(&COREDNS) && !components.has(&TRAEFIK) && components.has(&SERVICELB));
        assert_eq!(components.unknown().collect::<Vec<_>>(), ["nginx"]);
        assert!(!Components::without(["dns"]).has(&COREDNS));
    }

    #[test]
    fn agents_read_what_servers_write() {
        let components = Components::without(["dns"]);
        let text = serde_json::to_string(&components).unwrap();
        assert_eq!(text, r#"["coredns"]"#);
        assert_eq!(serde_json::from_str::<Components>(&text).unwrap(), components);
    }

    #[test]
    fn every_name_is_in_the_table_once() {
        let names = COMPONENTS.iter().flat_map(|component| component.aliases.iter().chain([&component.name]));
        let mut seen = BTreeSet::new();
        assert!(names.into_iter().all(|name| seen.insert(*name)));
    }
}
