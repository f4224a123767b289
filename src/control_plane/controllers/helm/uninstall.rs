//! A deleted chart whose uninstall Job does not start, usually because the node cannot get the Job's image.
//!
//! Without a release there is nothing to uninstall, so the deletion ends. With a release it waits, and says for what.

use std::time::Duration;

use super::super::runtime::Plan;
use super::{Chart, UNMANAGED, job, revoke, set_finalizer, status};
use skiff_client::{ObjectView, Snapshot};
use skiff_object::TreePath;
use skiff_object::kind::{CONFIG_MAP, SECRET};
use skiff_object::view::{Job, Pod};

/// A pull through a dead uplink reports nothing for minutes.
const START_SECS_MAX: i64 = 60;
/// Nothing wakes the chart when that time is over, or when somebody uninstalls the release by hand.
const LOOK_AGAIN: Duration = Duration::from_secs(5);

/// Whether Helm has not run yet in the unfinished Job.
pub(super) fn is_waiting(snap: &Snapshot, job: &ObjectView<Job>) -> bool {
    job.finished().is_none() && snap.owned_by::<Pod>(job.uid()).iter().all(|pod| pod.status.phase == "Pending")
}

pub(super) fn go_on_without(snap: &Snapshot, chart: &Chart<'_>, job: &ObjectView<Job>, plan: &mut Plan) {
    plan.again_after(LOOK_AGAIN);
    let pods = snap.owned_by::<Pod>(job.uid());
    let has_failed =
        pods.iter().flat_map(|pod| &pod.status.container_statuses).any(|it| status::start_failure(it).is_some());
    let is_late = job.meta().creation_timestamp.is_some_and(|at| snap.now().as_secs() - at.as_secs() > START_SECS_MAX);
    if !has_failed && !is_late {
        return status::write(chart, Some(job.name()), None, plan);
    }

    if !may_have_release(snap, chart) {
        revoke(snap, chart.object.key(), plan);
        return set_finalizer(chart, false, plan);
    }

    let tree = job.object().tree();
    let image = tree.items("spec.template.spec.containers").first().map_or("", |container| container.text("image"));
    let name = chart.name();
    let message = format!(
        "the deletion waits for the Job {}, which needs the image {image} and has not started. Provide the image, or run \
         `helm -n {} uninstall {name}` yourself. To keep the release and its data instead, run \
         `kubectl -n {} annotate helmchart {name} {UNMANAGED}=true`",
        job.name(),
        job::target_namespace(chart),
        chart.namespace(),
    );
    status::write(chart, Some(job.name()), Some(("UninstallNotStarted", message)), plan);
}

/// Helm records a revision before it creates any object of a release.
fn may_have_release(snap: &Snapshot, chart: &Chart<'_>) -> bool {
    let driver = chart.config.at("spec.driver").or(chart.tree.at("spec.driver")).and_then(|it| it.as_str());
    let kind = match driver.unwrap_or_default() {
        "" | "secret" | "secrets" => &SECRET,
        "configmap" | "configmaps" => &CONFIG_MAP,
        _ => return true,
    };
    let prefix = kind.resource().namespace_prefix(job::target_namespace(chart));
    let mut records = snap.range(&prefix).filter(|record| record.meta().label("owner") == Some("helm"));
    records.any(|record| record.meta().label("name") == Some(chart.name()))
}
