//! ClusterRole aggregation: an aggregated role gets the rules of all roles that its selectors match, in name order and
//! without duplicates.

use crate::runtime::{Controller, Plan, Wake};
use skiff_client::{Change, ObjectView, Snapshot};
use skiff_object::kind::CLUSTER_ROLE;
use skiff_object::tree::json;
use skiff_object::view::ClusterRole;
use skiff_object::{Key, Tree};

const MANAGER: &str = "clusterrole-aggregation-controller";

pub static CONTROLLER: Controller = Controller {
    name: MANAGER,
    component: MANAGER,
    kind: Some(&CLUSTER_ROLE),
    woken_by: &[Wake::By(&CLUSTER_ROLE, aggregating_roles)],
    reconcile,
};

/// A change to any role may affect every aggregated role.
fn aggregating_roles(snap: &Snapshot, _: &Change) -> Vec<Key> {
    let roles = snap.list::<ClusterRole>("");
    roles.iter().filter(|role| role.aggregation_rule.is_some()).map(|role| role.key().clone()).collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(role) = snap.get::<ClusterRole>(key) else { return };
    if role.is_deleting() || role.aggregation_rule.is_none() {
        return;
    }
    let rules = aggregated(&role, &snap.list::<ClusterRole>(""));
    if rules != rules_of(&role) {
        plan.apply(&CLUSTER_ROLE, json!({"metadata": {"name": role.name()}, "rules": rules}), MANAGER);
    }
}

fn aggregated(role: &ObjectView<ClusterRole>, all: &[ObjectView<ClusterRole>]) -> Vec<Tree> {
    let selectors = role.aggregation_rule.as_ref().map_or(&[][..], |rule| &rule.cluster_role_selectors);
    let mut chosen: Vec<&ObjectView<ClusterRole>> = all.iter().filter(|other| other.key() != role.key()).collect();
    chosen.sort_by(|one, other| one.name().cmp(other.name()));
    let mut rules: Vec<Tree> = Vec::new();
    for selector in selectors {
        for other in chosen.iter().filter(|other| selector.matches(&other.meta().labels)) {
            for rule in rules_of(other) {
                if !rules.contains(&rule) {
                    rules.push(rule);
                }
            }
        }
    }
    rules
}

fn rules_of(role: &ClusterRole) -> Vec<Tree> {
    role.rules.iter().flatten().map(|rule| rule.tree()).collect()
}
