//! Job: runs pods until enough of them have succeeded, or too many have failed.
//!
//! Each pod has a finalizer until it is counted. A finished pod is first added to `uncountedTerminatedPods`, then loses
//! its finalizer, and moves to the counters once that is observed. Each pod is thus counted exactly once, even after a
//! crash.

mod backoff;
mod counts;
mod indexes;
pub mod orphans;
mod outcome;
mod pods;

use std::time::Duration;

use crate::runtime::{Controller, Plan, StepEvents, Wake};
use crate::shared::conditions::{Conditions, condition};
use crate::shared::ownership::claim_with_finalizer;
use crate::shared::status::sparse;
use skiff_client::{Change, EventType, ObjectView, Snapshot};
use skiff_object::kind::{JOB, POD};
use skiff_object::tree::json;
use skiff_object::view::{Condition, Job, LabelSelector, Pod};
use skiff_object::{Key, PatchKind, Timestamp, Tree};

use backoff::DeletedPods;
use counts::PodCounts;
use outcome::JobOutcome;

pub static CONTROLLER: Controller = Controller {
    name: "job-controller",
    component: "job-controller",
    kind: Some(&JOB),
    woken_by: &[Wake::OwnerOf(&POD), Wake::By(&POD, adopters)],
    reconcile,
};

const FINALIZER: &str = "batch.kubernetes.io/job-tracking";
const INDEX: &str = "batch.kubernetes.io/job-completion-index";
const MANAGER: &str = "kubernetes.io/job-controller";
/// Maximum pods created or deleted per reconcile.
const BURST_MAX: usize = 500;

/// The Jobs that select a pod which is new, or has just lost its controller or changed its labels.
fn adopters(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let Some(pod) = change.after.as_ref().filter(|pod| pod.meta().controller().is_none()) else { return Vec::new() };
    let labels = &pod.meta().labels;
    let before = change.before.as_ref().map(|before| before.meta());
    if labels.is_empty() || before.is_some_and(|before| before.controller().is_none() && before.labels == *labels) {
        return Vec::new();
    }

    let mut jobs = snap.list::<Job>(pod.key().namespace());
    jobs.retain(|job| job.spec.selector.as_ref().is_some_and(|selector| selector.matches(labels)));
    jobs.iter().map(|job| job.key().clone()).collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let mut deleted: DeletedPods = plan.take_memo();
    let Some(job) = snap.get::<Job>(key) else { return }; // `orphans` releases its pods
    if is_managed_elsewhere(&job) || job.finished().is_some() {
        return;
    }

    let selector = job.spec.selector.clone().unwrap_or_else(LabelSelector::default);
    let pods = claim_with_finalizer::<Job, Pod>(snap, &job, &selector, |_| true, Some(FINALIZER), plan);
    deleted.update(&job, &pods, snap.now());

    // Adopted pods can be counted once they have their finalizer.
    if pods.iter().all(|pod| pod.meta().is_controlled_by(job.uid())) {
        advance(&job, &pods, &deleted, snap.now(), plan);
    } else {
        // If the pod is gone before its adoption, this plan writes nothing, and no change wakes the Job.
        plan.again_after(Duration::from_secs(1));
    }
    deleted.keep(plan);
}

fn advance(job: &ObjectView<Job>, pods: &[ObjectView<Pod>], deleted: &DeletedPods, now: Timestamp, plan: &mut Plan) {
    let mut counts = PodCounts::of(job, pods);
    let ending = outcome::ending(job, pods, &counts, now);
    counts.record(job, pods, ending.as_ref());

    let mut conditions = Conditions::of(&job.status.conditions);
    let mut status = Status::of(job, &counts, now);
    match &ending {
        Some(ending) => end(job, &mut counts, ending, now, &mut conditions, &mut status, plan),
        None if job.is_deleting() => (),
        None => {
            note_suspension(job, now, &mut conditions, &mut status);
            apply(job, pods::change(job, pods, &counts, deleted, now, plan), &mut status, plan);
            if let Some(left) = outcome::time_left(job, now) {
                plan.again_after(left);
            }
        }
    }

    // Finished pods may fill the quota that has just refused a new one, and cannot be deleted before their release.
    plan.resume();
    plan.status(job, status.to_tree(&counts, &conditions));
    announce(job, &counts, &conditions, plan);
    for pod in &counts.to_release {
        release(pod, plan);
    }
}

fn is_managed_elsewhere(job: &Job) -> bool {
    job.spec.managed_by.as_deref().is_some_and(|manager| manager != MANAGER)
}

/// The status counts that the plan determines.
struct Status {
    start_time: Option<Timestamp>,
    completion_time: Option<Timestamp>,
    active: usize,
    ready: usize,
    terminating: usize,
}

impl Status {
    fn of(job: &Job, counts: &PodCounts, now: Timestamp) -> Self {
        let start_time = job.status.start_time.or((!is_suspended(job)).then_some(now));
        let ready = counts.active.iter().filter(|pod| pod.is_ready()).count();
        let terminating = counts.terminating_count;
        Self { start_time, completion_time: None, active: counts.active.len(), ready, terminating }
    }

    fn to_tree(&self, counts: &PodCounts, conditions: &Conditions) -> Tree {
        let status = json!({
            "conditions": conditions.to_tree(),
            "startTime": self.start_time.map(Tree::from),
            "completionTime": self.completion_time.map(Tree::from),
            "active": self.active,
            "succeeded": counts.succeeded,
            "failed": counts.failed,
            "ready": self.ready,
            "terminating": self.terminating,
            "completedIndexes": counts.completed_indexes(),
            "failedIndexes": counts.failed_indexes(),
            "uncountedTerminatedPods": counts.uncounted(),
        });
        let mut always = vec!["ready", "terminating", "uncountedTerminatedPods"];
        if counts.failed_indexes().is_some() {
            always.push("failedIndexes");
        }
        sparse(status, &always)
    }
}

fn is_suspended(job: &Job) -> bool {
    job.spec.suspend == Some(true)
}

/// Builds a Job condition.
fn job_condition(kind: &str, status: &str, reason: &str, message: &str, now: Timestamp) -> Condition {
    Condition { last_probe_time: Some(now), ..condition(kind, status, reason, message, now) }
}

/// Finishes a Job: deletes its pods, and sets the terminal condition once all are gone and counted.
fn end(
    job: &ObjectView<Job>,
    counts: &mut PodCounts,
    ending: &JobOutcome,
    now: Timestamp,
    conditions: &mut Conditions,
    status: &mut Status,
    plan: &mut Plan,
) {
    let (interim, terminal) = ending.condition_types();
    let (JobOutcome::Success { reason, message } | JobOutcome::Failure { reason, message }) = ending;
    let is_success = matches!(ending, JobOutcome::Success { .. });
    if !conditions.is_true(interim) {
        conditions.set_in_place(job_condition(interim, "True", reason, message, now));
    }

    if is_success {
        counts.to_release.retain(|pod| !pod.is_active());
        delete_uncounted(job, &counts.active, plan);
    } else {
        counts.active.iter().for_each(|pod| plan.delete(pod, Some(StepEvents::pod_deleted(job))));
    }
    status.terminating += std::mem::take(&mut status.active);
    status.ready = 0;
    if status.terminating > 0 || !counts.is_settled() {
        return;
    }

    // A finished Job needs a start time, even if it ends while it is suspended, unless it never had anything to do.
    if job.spec.completions != Some(0) {
        status.start_time.get_or_insert(now);
    }
    conditions.set_in_place(job_condition(terminal, "True", reason, message, now));
    if is_success {
        // An earlier leader's clock may have been ahead.
        status.completion_time = status.start_time.max(Some(now));
    }
}

/// Creates and deletes the pods of an unfinished Job.
fn apply(job: &ObjectView<Job>, change: pods::Change, status: &mut Status, plan: &mut Plan) {
    delete_uncounted(job, &change.delete, plan);
    status.ready -= change.delete.iter().filter(|pod| pod.is_ready()).count();
    status.active -= change.delete.len();
    status.terminating += change.delete.len();

    // The status is written even if these pods are refused, as the last ones were.
    if plan.failure().is_none_or(|failure| failure.verb != "create") {
        status.active += change.create.len();
    }
    for pod in change.create {
        plan.create_with_events(&POD, pod, StepEvents::pod_created(job));
    }
    if let Some(delay) = change.wait {
        plan.again_after(delay);
    }
}

/// Releases pods before it deletes them: a tracked pod that is deleted would count against the back-off limit.
fn delete_uncounted(job: &ObjectView<Job>, pods: &[ObjectView<Pod>], plan: &mut Plan) {
    for pod in pods.iter().filter(|pod| has_finalizer(pod)) {
        release(pod, plan);
    }
    for pod in pods {
        plan.delete(pod, Some(StepEvents::pod_deleted(job)));
    }
}

fn note_suspension(job: &Job, now: Timestamp, conditions: &mut Conditions, status: &mut Status) {
    match (is_suspended(job), conditions.is_true("Suspended")) {
        (true, false) => {
            conditions.set_in_place(job_condition("Suspended", "True", "JobSuspended", "Job suspended", now));
            status.start_time = None;
        }
        (false, true) => {
            conditions.set_in_place(job_condition("Suspended", "False", "JobResumed", "Job resumed", now));
            status.start_time = Some(now);
        }
        (true, true) | (false, false) => (),
    }
}

/// Records Events for the conditions that have changed. They follow the status, so that a conflict repeats none.
fn announce(job: &ObjectView<Job>, counts: &PodCounts, conditions: &Conditions, plan: &mut Plan) {
    for condition in conditions.iter().filter(|condition| !job.status.conditions.contains(condition)) {
        match condition.kind.as_str() {
            "Suspended" if condition.is_true() => plan.event(job, EventType::Normal, "Suspended", "Job suspended"),
            "Suspended" => plan.event(job, EventType::Normal, "Resumed", "Job resumed"),
            "Failed" => plan.event(job, EventType::Warning, &condition.reason, condition.message.as_str()),
            "Complete" => {
                if job.spec.completions.is_some_and(|completions| counts.succeeded > completions) {
                    plan.event(job, EventType::Warning, "TooManySucceededPods", "More pods succeeded than were needed");
                }
                plan.event(job, EventType::Normal, "Completed", "Job completed");
            }
            _ => (),
        }
    }
}

fn has_finalizer(pod: &ObjectView<Pod>) -> bool {
    pod.meta().has_finalizer(FINALIZER)
}

fn release(pod: &ObjectView<Pod>, plan: &mut Plan) {
    let body = json!({"metadata": {"uid": pod.uid(), "$deleteFromPrimitiveList/finalizers": [FINALIZER]}});
    plan.patch(&POD, pod.key(), PatchKind::Strategic, body);
}

#[cfg(test)]
mod tests;
