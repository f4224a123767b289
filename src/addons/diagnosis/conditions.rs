//! Objects whose controllers say in conditions or a phase whether they do their job.

use crate::cluster;
use crate::output::has_any;
use crate::problem::Problem;
use crate::reader::{Reader, SILENT_GRACE_SECS, SLOW_GRACE_SECS, condition, kubectl, mentions};
use skiff_object::kind::{API_SERVICE, CUSTOM_RESOURCE_DEFINITION, HORIZONTAL_POD_AUTOSCALER};
use skiff_object::view::gateway::GATEWAY;
use skiff_object::{Kind, ObjectRef, Tree, TreePath};

/// The conditions that are true for an object that works.
struct Health {
    kind: &'static Kind,
    conditions: &'static [&'static str],
    /// The reason of the problem.
    reason: &'static str,
    remedy: &'static str,
}

pub static PLAN: Kind = Kind::fixed("upgrade.cattle.io", "v1", "Plan", "plans", true);

static KINDS: [Health; 5] = [
    Health {
        kind: &PLAN,
        conditions: &["Validated", "LatestResolved"],
        reason: "PlanInactive",
        remedy: "Correct the Plan, or its channel, as the message asks.",
    },
    Health {
        kind: &CUSTOM_RESOURCE_DEFINITION,
        conditions: &["NamesAccepted", "Established"],
        reason: "DefinitionNotEstablished",
        remedy: "Give it names that no other definition of its group has.",
    },
    Health {
        kind: &HORIZONTAL_POD_AUTOSCALER,
        conditions: &["AbleToScale", "ScalingActive"],
        reason: "AutoscalerInactive",
        remedy: "Correct `scaleTargetRef` or the metrics. A target of utilization needs requests in all containers.",
    },
    Health {
        kind: &GATEWAY,
        conditions: &["Accepted", "ResolvedRefs", "Programmed"],
        reason: "GatewayNotProgrammed",
        remedy: "Correct its class, its listeners or their certificates, as the message asks.",
    },
    Health {
        kind: &API_SERVICE,
        conditions: &["Available"],
        reason: "APIServiceUnavailable",
        remedy: "Start its server, or delete the APIService if that is gone for good. Namespaces cannot be deleted meanwhile.",
    },
];
/// An autoscaler's reason for a target that somebody has scaled to zero.
const DECISION: &str = "ScalingDisabled";

/// Parts of the reasons of custom resources that are not meant to run, and of their canonical JSON.
const STOPPED_REASONS: [&str; 6] = ["complete", "disabled", "hibernat", "pause", "stop", "suspend"];
const STOPPED: [&str; 5] =
    [r#""paused":true"#, r#""replicas":0"#, r#""runStrategy":"Halted""#, r#""running":false"#, r#""suspend":true"#];

pub fn problem(reader: &Reader<'_>, object: &ObjectRef) -> Option<Problem> {
    let health = KINDS.iter().find(|health| health.kind.is(object.key().resource()))?;
    if let Some(problem) = (health.kind == &PLAN).then(|| of_failed_plan(reader, object)).flatten() {
        return Some(problem);
    }
    if reader.age_secs(object) < SLOW_GRACE_SECS {
        return None;
    }

    // Definitions are too large to parse them all.
    if health.kind == &CUSTOM_RESOURCE_DEFINITION
        && !(reader.may_scan(object) && mentions(object, r#""status":"False""#))
    {
        return None;
    }

    let tree = reader.tree(object);
    if tree.items("status.conditions").is_empty() {
        let class = tree.text("spec.gatewayClassName");
        if !class.is_empty() {
            let message = format!("no controller serves its class {class}");
            let remedy =
                "Choose a class of `skiff kubectl get gatewayclass` that is accepted, or install its controller.";
            return Some(Problem::new(health.reason, object, &message, remedy));
        }
        let message = format!("no controller has acted on it. {}", reader.recent_warning(object).unwrap_or_default());
        return Some(Problem::new(health.reason, object, &message, "Check that its controller is installed and runs."));
    }

    // A Gateway's listeners say more than its summary.
    let of_listeners = tree.items("status.listeners").iter().flat_map(|listener| listener.items("conditions"));
    let all: Vec<&Tree> = of_listeners.chain(tree.items("status.conditions")).collect();
    let has_failed = |condition: &Tree| {
        let lasted_secs = reader.secs_since(condition.text("lastTransitionTime"));
        condition.text("status") != "True"
            && condition.text("reason") != DECISION
            && lasted_secs.is_none_or(|secs| secs >= SLOW_GRACE_SECS)
    };
    let failed =
        health.conditions.iter().find_map(|kind| all.iter().find(|it| it.text("type") == *kind && has_failed(it)))?;

    let message = format!("{} is not true: {}: {}", failed.text("type"), failed.text("reason"), failed.text("message"));
    Some(Problem::new(health.reason, object, &message, health.remedy))
}

/// Such a Plan does not recover by itself, so there is nothing to wait for.
fn of_failed_plan(reader: &Reader<'_>, plan: &ObjectRef) -> Option<Problem> {
    let tree = reader.tree(plan);
    let complete = condition(&tree, "Complete").filter(|complete| complete.text("reason") == "Failed")?;
    let message = format!("it upgrades no more nodes: {}", complete.text("message"));
    let remedy =
        "Remove the cause, then change the Plan's `spec` to try again, or delete the Plan. Both lift its cordon.";
    Some(Problem::new("PlanFailed", plan, &message, remedy))
}

/// Judges an object of a kind that skiff does not know. Most operators call their verdict `Ready`.
pub fn of_custom(reader: &Reader<'_>, object: &ObjectRef) -> Option<Problem> {
    if object.meta().is_deleting() {
        // Its kind has to be parsed from it.
        reader.spend(object.bytes_len());
        return cluster::of_deletion(reader, object);
    }
    if !reader.may_scan(object) || !mentions(object, r#""status":"False""#) {
        return None;
    }

    let tree = reader.tree(object);
    let ready = condition(&tree, "Ready").filter(|ready| ready.text("status") == "False")?;
    let lasted_secs = reader.secs_since(ready.text("lastTransitionTime")).unwrap_or_else(|| reader.age_secs(object));
    let is_stopped = has_any(ready.text("reason"), &STOPPED_REASONS) || STOPPED.iter().any(|it| mentions(object, it));
    if lasted_secs < SILENT_GRACE_SECS || is_stopped {
        return None;
    }
    let message = format!("Ready is not true: {}: {}", ready.text("reason"), ready.text("message"));
    let describe = kubectl(object, &format!("describe {} {}", object.key().resource(), object.key().name()));
    Some(Problem::new("NotReady", object, &message, &format!("See {describe}, and the log of its operator.")))
}

pub fn of_volume(reader: &Reader<'_>, volume: &ObjectRef) -> Option<Problem> {
    if !reader.may_scan(volume) || !mentions(volume, r#""phase":"Failed""#) {
        return None;
    }
    let message = format!("it cannot be reclaimed: {}", reader.tree(volume).text("status.message"));
    let remedy = "Set its reclaim policy to `Retain`, and remove its data yourself if nobody needs it.";
    Some(Problem::new("VolumeFailed", volume, &message, remedy))
}
