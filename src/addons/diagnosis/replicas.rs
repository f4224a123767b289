//! Whether a workload has the pods that it wants, also if none of its present pods shows a fault.

use std::collections::HashMap;

use crate::pods::{self, State};
use crate::problem::Problem;
use crate::reader::{FAILURE_GRACE_SECS, Reader, SILENT_GRACE_SECS, SLOW_GRACE_SECS, condition, kubectl, mentions};
use crate::workloads::{owned_pods, workload_of};
use skiff_object::kind::{DAEMON_SET, DEPLOYMENT, POD};
use skiff_object::{ObjectRef, Tree, TreePath};

/// With so many new pods that have failed, a workload is not well although its latest pod is ready.
const FAILURES_MIN: usize = 2;

struct Replicas {
    wanted: i64,
    ready: i64,
}

/// For a Deployment, StatefulSet, DaemonSet or ReplicaSet.
pub fn problem(reader: &Reader<'_>, workload: &ObjectRef) -> Option<Problem> {
    if reader.age_secs(workload) < FAILURE_GRACE_SECS {
        return None;
    }
    let tree = reader.tree(workload);
    let replicas = Replicas::of(workload, &tree);
    if replicas.wanted == 0 {
        return None;
    }
    of_failed_pods(reader, workload, &replicas).or_else(|| of_shortfall(reader, workload, &tree, &replicas))
}

impl Replicas {
    fn of(workload: &ObjectRef, tree: &Tree) -> Self {
        let count = |path: &str| tree.int(path).unwrap_or(0);
        if DAEMON_SET.is(workload.key().resource()) {
            Self { wanted: count("status.desiredNumberScheduled"), ready: count("status.numberReady") }
        } else {
            Self { wanted: count("spec.replicas"), ready: count("status.readyReplicas") }
        }
    }

    fn are_missing(&self) -> bool {
        self.ready < self.wanted
    }

    fn symptom(&self) -> String {
        format!("{} of its {} pods are ready", self.ready, self.wanted)
    }
}

/// A node may reject or evict each new pod, so that none lives long enough to be a problem itself.
fn of_failed_pods(reader: &Reader<'_>, workload: &ObjectRef, replicas: &Replicas) -> Option<Problem> {
    let positions = reader.failed_pods.get_or_init(|| failed_pods(reader)).get(workload.meta().uid())?;
    let failed: Vec<&ObjectRef> = positions.iter().map(|at| &reader.all(&POD)[*at]).collect();
    let created = |pod: &&ObjectRef| pod.meta().creation_timestamp;
    let last = failed.iter().copied().max_by_key(created)?;

    // Pods that had run for long have failed with their node, and those of another template are history.
    let owned = owned_pods(reader, workload);
    let owner_of = |pod: &ObjectRef| pod.meta().controller().map(|owner| owner.uid.clone());
    let is_current = owned.iter().copied().max_by_key(created).is_some_and(|newest| owner_of(newest) == owner_of(last));
    // A pod that its node has rejected was never ready, so ready replicas show that the rejections are over.
    let counts =
        |pod: &ObjectRef| replicas.are_missing() || (reader.may_scan(pod) && mentions(pod, r#""containerStatuses""#));
    let recent = failed.iter().filter(|pod| reader.age_secs(pod) < SILENT_GRACE_SECS && counts(pod)).count();
    let is_coming = owned.iter().any(|pod| reader.may_scan(pod) && pods::state(pod) == State::Unready);
    if !is_current || !(recent >= FAILURES_MIN || (replicas.are_missing() && !is_coming)) {
        return None;
    }

    let mut cause = pods::problem(reader, last)?;
    cause.remedy =
        "Correct that in the pod template, or on the node. The controller creates new pods by itself.".into();
    Some(cause.behind(workload, &format!("{}, and {} have failed", replicas.symptom(), failed.len())))
}

fn failed_pods(reader: &Reader<'_>) -> HashMap<String, Vec<usize>> {
    let mut by_workload: HashMap<String, Vec<usize>> = HashMap::new();
    for (at, pod) in reader.all(&POD).iter().enumerate() {
        if !pod.meta().is_deleting()
            && pods::state(pod) == State::Failed
            && let Some(workload) = workload_of(reader, pod)
        {
            by_workload.entry(workload.uid.clone()).or_default().push(at);
        }
    }
    by_workload
}

/// Whatever the cause is. Pods that are not ready speak for themselves, and get the time that their probes ask for.
fn of_shortfall(reader: &Reader<'_>, workload: &ObjectRef, tree: &Tree, replicas: &Replicas) -> Option<Problem> {
    let stalled = condition(tree, "Progressing").filter(|it| it.text("status") == "False");
    if (!replicas.are_missing() && stalled.is_none()) || reader.age_secs(workload) < SLOW_GRACE_SECS {
        return None;
    }
    let owned = owned_pods(reader, workload);
    if owned.iter().any(|pod| reader.may_scan(pod) && (pods::state(pod) == State::Unready || pod.meta().is_deleting()))
    {
        return None;
    }

    // A change of the workload takes a moment, and only a Deployment says since when it lacks pods.
    let unavailable = condition(tree, "Available").filter(|it| it.text("status") == "False");
    let unavailable_secs = unavailable.and_then(|it| reader.secs_since(it.text("lastTransitionTime")));
    let why = match (reader.recent_warning(workload), stalled) {
        (Some(warning), _) => warning,
        (None, Some(stalled)) => stalled.text("message").to_owned(),
        (None, None) if !tree.has("status.observedGeneration") => "no controller has acted on it".to_owned(),
        (None, None) if DEPLOYMENT.is(workload.key().resource()) && unavailable_secs >= Some(SLOW_GRACE_SECS) => {
            String::new()
        }
        (None, None) => {
            reader.note_starting();
            return None;
        }
    };

    let key = workload.key();
    let remedy = format!("See {}.", kubectl(workload, &format!("describe {} {}", key.resource(), key.name())));
    Some(Problem::new("ReplicasMissing", workload, &format!("{}. {why}", replicas.symptom()), &remedy))
}
