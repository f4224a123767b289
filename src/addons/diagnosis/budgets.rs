//! PodDisruptionBudgets that keep a node from being drained, or protect nothing.

use crate::problem::Problem;
use crate::reader::{FAILURE_GRACE_SECS, Reader, kubectl, mentions};
use crate::selectors::{nearly_selected, selector_at, selects_nothing};
use skiff_object::kind::{NODE, POD};
use skiff_object::{ObjectRef, TreePath};

pub fn problem(reader: &Reader<'_>, budget: &ObjectRef) -> Option<Problem> {
    if reader.age_secs(budget) < FAILURE_GRACE_SECS {
        return None;
    }
    let tree = reader.tree(budget);
    let namespace = budget.key().namespace();
    let selector = selector_at(&tree, "spec.selector")?;

    if selects_nothing(reader, namespace, &selector) {
        nearly_selected(reader, &selector, reader.list(&POD, namespace)?)?;
        let message = format!("it protects nothing: no pod has the labels {}", selector.to_query());
        let remedy = format!("Compare its selector with {}.", kubectl(budget, "get pods --show-labels"));
        return Some(Problem::new("SelectorMatchesNothing", budget, &message, &remedy));
    }

    // A budget that is only used up for now does its job.
    let expected = tree.int("status.expectedPods").filter(|count| *count > 0)?;
    if tree.int("status.desiredHealthy")? < expected {
        return None;
    }

    // Operators guard data with such budgets, and lift them when that is safe. Longhorn's have no owner, but its pods do.
    let pods = reader.selected(namespace, &selector)?;
    let is_plain = |pod: &&ObjectRef| pod.meta().controller().is_some_and(|it| it.api_version == "apps/v1");
    if budget.meta().controller().is_some() || !pods.first().is_some_and(is_plain) {
        return None;
    }

    // Many such budgets are a decision, and they hinder nothing until a drain begins.
    let is_cordoned = |pod: &&ObjectRef| {
        let node = pod.node_name().and_then(|name| reader.find(&NODE, "", name).found());
        node.is_some_and(|node| reader.may_scan(node) && mentions(node, r#""unschedulable":true"#))
    };
    let message = format!("it needs all of its {expected} pods, so the drain of their cordoned node cannot end");
    let remedy = "Run more replicas than it needs. If the application can do without one pod, set `maxUnavailable: 1`.";
    pods.iter().any(is_cordoned).then(|| Problem::new("BudgetBlocksDrain", budget, &message, remedy))
}
