//! The server's resources, from aggregated discovery. It takes two requests, so nothing is cached on disk.

use std::rc::Rc;

use super::api::{Api, escape};
use super::prelude::*;
use skiff_object::gvk::join_api_version;

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

pub type Resource = Rc<ResourceInfo>;

#[derive(Default)]
pub struct ResourceInfo {
    pub group: String,
    pub version: String,
    pub kind: String,
    pub plural: String,
    pub is_namespaced: bool,
    /// The `APIResourceDiscovery`, with verbs, short names and categories.
    pub details: Tree,
}

/// In the server's order of preference.
pub struct Discovery {
    pub resources: Vec<Resource>,
}

impl Discovery {
    pub fn load(api: &Api) -> Result<Self> {
        let mut resources = Vec::new();
        for path in ["/api", "/apis"] {
            let list = api.json(&Request::get(path).header("accept", AGGREGATED))?;
            ensure!(
                list.kind() == "APIGroupDiscoveryList",
                "the server has no aggregated discovery: Kubernetes 1.30 or later is required"
            );
            for group in list.items("items") {
                for version in group.items("versions") {
                    resources.extend(version.items("resources").iter().map(|details| {
                        Rc::new(ResourceInfo {
                            group: group.name().into(),
                            version: version.show("version"),
                            kind: details.show("responseKind.kind"),
                            plural: details.show("resource"),
                            is_namespaced: details["scope"] == "Namespaced",
                            details: details.clone(),
                        })
                    }));
                }
            }
        }
        Ok(Self { resources })
    }

    /// Resolves `NAME[.VERSION][.GROUP]`, where the name is a plural, singular, kind or short name.
    pub fn named(&self, text: &str) -> Result<Resource> {
        let lower = text.to_lowercase();
        let (name, group) = lower.split_once('.').unwrap_or((&lower, ""));
        let exact =
            self.resources.iter().filter(|it| it.group == group || format!("{}.{}", it.version, it.group) == group);
        let mut candidates = exact.chain(self.resources.iter().filter(|it| it.group.starts_with(group)));
        let full = candidates.clone().find(|it| {
            it.plural == name || it.details["singularResource"] == name || it.kind.eq_ignore_ascii_case(name)
        });
        let found = full.or_else(|| {
            let first = candidates.find(|it| it.lists("shortNames", name))?;
            if let Some(other) = candidates.find(|it| it.lists("shortNames", name) && it.plural != first.plural) {
                eprintln!(
                    "Warning: short name {name:?} could also match lower priority resource {}",
                    other.qualified()
                );
            }
            Some(first)
        });
        let place = if group.is_empty() { String::new() } else { format!(" in group {group:?}") };
        found
            .filter(|_| !name.is_empty())
            .cloned()
            .ok_or_else(|| anyhow!("the server doesn't have a resource type {name:?}{place}"))
    }

    /// Like [`Self::named`], but also resolves categories such as `all`.
    pub(crate) fn expand(&self, name: &str) -> Result<Vec<Resource>> {
        let members: Vec<_> = self.preferred().into_iter().filter(|it| it.lists("categories", name)).collect();
        if members.is_empty() { Ok(vec![self.named(name)?]) } else { Ok(members) }
    }

    pub(crate) fn of_kind(&self, api_version: &str, kind: &str) -> Result<Resource> {
        let found = self.resources.iter().find(|it| it.kind == kind && it.api_version() == api_version);
        let advice = skiff_object::gvk::advice_for_unknown(api_version);
        found.cloned().ok_or_else(|| anyhow!("no matches for kind {kind:?} in version {api_version:?}{advice}"))
    }

    /// Each resource in its preferred version.
    pub fn preferred(&self) -> Vec<Resource> {
        let mut seen = std::collections::BTreeSet::new();
        self.resources.iter().filter(|it| seen.insert(it.qualified())).cloned().collect()
    }
}

impl ResourceInfo {
    pub fn api_version(&self) -> String {
        join_api_version(&self.group, &self.version)
    }

    /// Such as `deployments.apps`.
    pub(crate) fn qualified(&self) -> String {
        qualify(&self.plural, &self.group)
    }

    /// Whether `verbs`, `shortNames` or `categories` contains `value`.
    pub(crate) fn lists(&self, field: &str, value: &str) -> bool {
        self.details.items(field).iter().any(|item| item == value)
    }

    /// The URL path of an object, or of the collection if `name` is empty.
    pub fn path(&self, namespace: &str, name: &str) -> String {
        let mut path = format!("/{}/{}", if self.group.is_empty() { "api" } else { "apis" }, self.api_version());
        if self.is_namespaced && !namespace.is_empty() {
            path += &format!("/namespaces/{}", escape(namespace));
        }
        format!("{path}/{}/{}", self.plural, escape(name)).trim_end_matches('/').into()
    }
}

pub fn qualify(name: &str, group: &str) -> String {
    if group.is_empty() { name.into() } else { format!("{name}.{group}") }
}
