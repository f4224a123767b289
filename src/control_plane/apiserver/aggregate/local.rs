//! Local APIServices: one for each group version served here, so that the list of APIServices is complete.

use std::collections::BTreeMap;

use skiff_object::tree::{Tree, json};
use skiff_object::view::CustomResourceDefinition;
use skiff_object::{GroupResource, Key};
use skiff_resources::Served;
use skiff_store::{KeyRange, State};

use super::SERVICES;

const MANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";
/// The priority of custom groups, lower than all others.
const CUSTOM: (i64, i64) = (1000, 100);

/// Groups in upstream's order with the priority of each, and of their versions where there are several.
const PRIORITIES: &[(&str, i64, &[(&str, i64)])] = &[
    ("", 18000, &[("v1", 1)]),
    ("apps", 17800, &[]),
    ("events.k8s.io", 17750, &[]),
    ("authentication.k8s.io", 17700, &[]),
    ("authorization.k8s.io", 17600, &[]),
    ("autoscaling", 17500, &[("v2", 30)]),
    ("batch", 17400, &[]),
    ("certificates.k8s.io", 17300, &[("v1beta1", 9)]),
    ("networking.k8s.io", 17200, &[("v1beta1", 9)]),
    ("policy", 17100, &[]),
    ("rbac.authorization.k8s.io", 17000, &[]),
    ("storage.k8s.io", 16800, &[("v1beta1", 9)]),
    ("apiextensions.k8s.io", 16700, &[]),
    ("admissionregistration.k8s.io", 16700, &[("v1beta1", 12)]),
    ("scheduling.k8s.io", 16600, &[]),
    ("coordination.k8s.io", 16500, &[("v1beta1", 13)]),
    ("node.k8s.io", 16300, &[]),
    ("discovery.k8s.io", 16200, &[]),
    ("resource.k8s.io", 16200, &[("v1", 21), ("v1beta2", 15), ("v1beta1", 9)]),
    ("flowcontrol.apiserver.k8s.io", 16100, &[("v1", 21)]),
];
const STABLE: i64 = 15;

/// The writes needed for local APIServices.
#[derive(Debug, Default, PartialEq)]
pub struct Changes {
    pub create: Vec<Tree>,
    pub delete: Vec<String>,
}

/// Compares the existing APIServices with the desired ones.
pub fn changes(state: &State, served: &Served) -> Changes {
    let wanted = wanted(state, served);
    let mut changes = Changes::default();
    let (plural, group) = SERVICES.split_once('.').unwrap_or_default();
    for object in state.range(&KeyRange::resource(&GroupResource::new(group, plural))) {
        let is_ours = object.meta().label(MANAGED) == Some("true");
        if is_ours && !object.meta().is_deleting() && !wanted.contains_key(object.key().name()) {
            changes.delete.push(object.key().name().to_owned());
        }
    }
    let is_missing = |name: &String| state.get(&Key::of(SERVICES, "", name)).is_none();
    changes.create =
        wanted.into_iter().filter(|(name, _)| is_missing(name)).map(|(name, local)| local.object(&name)).collect();
    changes
}

fn wanted(state: &State, served: &Served) -> BTreeMap<String, LocalService> {
    let mut wanted = BTreeMap::new();
    for (group, priority, versions) in PRIORITIES {
        for version in served.group(group).map_or(&[][..], |group| &group.versions) {
            let own = versions.iter().find(|(name, _)| name == version).map_or(STABLE, |(_, own)| *own);
            wanted
                .insert(format!("{version}.{group}"), LocalService { priority: (*priority, own), managed: "onstart" });
        }
    }
    let definitions = GroupResource::new("apiextensions.k8s.io", "customresourcedefinitions");
    for object in state.range(&KeyRange::resource(&definitions)).filter(|object| !object.meta().is_deleting()) {
        let definition = object.view::<CustomResourceDefinition>();
        for version in definition.spec.versions.iter().filter(|version| version.served) {
            let name = [version.name.as_str(), ".", definition.spec.group.as_str()].concat();
            wanted.entry(name).or_insert(LocalService { priority: CUSTOM, managed: "true" });
        }
    }
    wanted
}

struct LocalService {
    /// Of the group and of the version.
    priority: (i64, i64),
    /// The value of the label [`MANAGED`].
    managed: &'static str,
}

impl LocalService {
    fn object(&self, name: &str) -> Tree {
        let (version, group) = name.split_once('.').unwrap_or_default();
        json!({
            "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
            "metadata": {"name": name, "labels": {MANAGED: self.managed}},
            "spec": {
                "group": group, "version": version,
                "groupPriorityMinimum": self.priority.0, "versionPriority": self.priority.1,
            },
        })
    }
}
