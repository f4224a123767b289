//! The status of a chart: its Job, and why that fails.

use super::super::runtime::Plan;
use super::super::runtime::plan::Step;
use super::{CHART, CREDENTIALS, Chart};
use skiff_client::{ObjectEvent, ObjectView, Snapshot};
use skiff_object::tree::json;
use skiff_object::view::{ContainerStatus, Job, Pod};
use skiff_object::{Tree, TreePath};

const HELM_FAILED: &str = "HelmFailed";

/// Reason and message.
type Failure = (&'static str, String);

/// Why the Job fails, also while it is still retried.
pub(super) fn failure(snap: &Snapshot, chart: &Chart<'_>, job: &ObjectView<Job>) -> Option<Failure> {
    if job.finished().is_some_and(|end| end.kind == "Complete") {
        return None;
    }
    let pods = snap.owned_by::<Pod>(job.uid());
    let current = pods.iter().flat_map(|pod| &pod.status.container_statuses).find_map(container_failure);
    // A Job that gives up deletes its pod, and with it Helm's message.
    let known = chart.tree.items("status.conditions").iter().find(|it| it.text("reason") == HELM_FAILED);
    let known = known.map(|condition| (HELM_FAILED, condition.text("message").to_owned()));
    current
        .or_else(|| missing_secret(snap, chart))
        .or(known)
        .or_else(|| job.finished().map(|end| ("JobFailed", end.message.clone())))
}

/// A pod waits for a missing Secret without saying so in its status.
fn missing_secret(snap: &Snapshot, chart: &Chart<'_>) -> Option<Failure> {
    CREDENTIALS.iter().find_map(|(field, key)| {
        let name = Some(chart.tree.text(field).trim()).filter(|name| !name.is_empty() && !chart.is_deleting())?;
        let problem = match chart.secret(snap, name) {
            None => "does not exist".to_owned(),
            Some(secret) => format!("has no key {}", key.filter(|key| secret["data"].get(*key).is_none())?),
        };
        Some(("JobNotStarted", format!("{field}: Secret {name} {problem}")))
    })
}

fn container_failure(status: &ContainerStatus) -> Option<Failure> {
    if let Some(end) = status.state.terminated.as_ref().or(status.last_state.terminated.as_ref()) {
        // Lines that start with `+` are the trace of the image's script.
        let lines: Vec<&str> = end.message.lines().filter(|line| !line.is_empty() && !line.starts_with('+')).collect();
        let start = lines.iter().rposition(|line| line.starts_with("Error:") && !line.ends_with("release: not found"));
        let output = lines[start.unwrap_or(lines.len().saturating_sub(1))..].join("\n");
        return (end.exit_code != 0).then(|| (HELM_FAILED, format!("exit code {}: {output}", end.exit_code)));
    }
    start_failure(status).map(|why| ("JobNotStarted", why.to_owned()))
}

/// Why the kubelet cannot start the container.
pub(super) fn start_failure(status: &ContainerStatus) -> Option<&str> {
    let waiting = status.state.waiting.as_ref()?;
    (waiting.reason.contains("Err") || waiting.reason.contains("Image")).then_some(&waiting.message)
}

/// Updates the status if it differs, and then records a failure as an event.
pub(super) fn write(chart: &Chart<'_>, job: Option<&str>, failure: Option<Failure>, plan: &mut Plan) {
    let created = json!({"type": "JobCreated", "status": if job.is_some() { "True" } else { "False" }});
    let failed = match &failure {
        Some((reason, message)) => json!({"type": "Failed", "status": "True", "reason": reason, "message": message}),
        None => json!({"type": "Failed", "status": "False"}),
    };
    let status: Tree = json!({"jobName": job.unwrap_or_default(), "conditions": [created, failed]});
    if chart.tree.at("status") == Some(&status) {
        return;
    }
    let mut object = chart.tree.clone();
    object.set("status", status);
    plan.steps.push(Step::Status { kind: CHART.clone(), object });
    if let Some((reason, message)) = failure {
        plan.note(ObjectEvent::warning(chart.reference(), reason, message));
    }
}
