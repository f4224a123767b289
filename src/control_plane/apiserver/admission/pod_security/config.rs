//! PodSecurityConfiguration: the policy of namespaces without labels, and exemptions.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::policy::Policy;
use skiff_object::names::{is_dns1123_label, is_dns1123_subdomain};
use skiff_object::tree::{Tree, from_tree};

const GROUP: &str = "pod-security.admission.config.k8s.io";
const KIND: &str = "PodSecurityConfiguration";

#[derive(Clone, Debug, Default)]
pub struct Config {
    pub(super) defaults: Policy,
    exemptions: Exemptions,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    api_version: String,
    kind: String,
    defaults: Option<BTreeMap<String, String>>,
    exemptions: Option<Exemptions>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Exemptions {
    namespaces: Option<Vec<String>>,
    usernames: Option<Vec<String>>,
    runtime_classes: Option<Vec<String>>,
}

impl Config {
    pub fn parse(tree: &Tree) -> Result<Self, String> {
        let Some(file) = from_tree::<Option<File>>(tree).map_err(|error| error.to_string())? else {
            return Ok(Self::default());
        };
        if file.kind != KIND
            || !matches!(file.api_version.split_once('/'), Some((GROUP, "v1" | "v1beta1" | "v1alpha1")))
        {
            return Err(format!("want kind {KIND} of apiVersion {GROUP}/v1"));
        }
        let mut defaults = Policy::default();
        for (key, value) in file.defaults.iter().flatten().filter(|(_, value)| !value.is_empty()) {
            defaults.set(key, value).map_err(|why| format!("defaults.{key}: {why}"))?;
        }
        Ok(Self { defaults, exemptions: file.exemptions.unwrap_or_default() })
    }

    /// About the exemptions that match nothing, or are repeated.
    pub fn warnings(&self) -> Vec<String> {
        let Exemptions { namespaces, usernames, runtime_classes } = &self.exemptions;
        [
            idle_exemptions("namespaces", namespaces.as_deref(), |name| is_dns1123_label(name).is_empty()),
            idle_exemptions("usernames", usernames.as_deref(), |name| !name.is_empty()),
            idle_exemptions("runtimeClasses", runtime_classes.as_deref(), |name| is_dns1123_subdomain(name).is_empty()),
        ]
        .concat()
    }

    /// The exemption that applies, by its name in the audit log. Empty arguments match none.
    pub(super) fn exemption(&self, namespace: &str, user: &str, runtime_class: &str) -> Option<&'static str> {
        let Exemptions { namespaces, usernames, runtime_classes } = &self.exemptions;
        [
            ("namespace", namespaces, namespace),
            ("user", usernames, user),
            ("runtimeClass", runtime_classes, runtime_class),
        ]
        .into_iter()
        .find(|(_, exempt, name)| !name.is_empty() && exempt.iter().flatten().any(|one| one == name))
        .map(|(reason, ..)| reason)
    }
}

fn idle_exemptions(field: &str, names: Option<&[String]>, is_valid: fn(&str) -> bool) -> Vec<String> {
    let names = names.unwrap_or_default();
    let idle = names.iter().enumerate().filter(|(index, name)| !is_valid(name) || names[..*index].contains(name));
    idle.map(|(_, name)| format!("PodSecurity: ignoring {name:?} in exemptions.{field}: invalid or repeated")).collect()
}
