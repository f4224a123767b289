//! Job: runs pods until enough of them have succeeded, or too many have failed.
//!
//! Each pod has a finalizer until it is counted. A finished pod is first added to `uncountedTerminatedPods`, then loses
//! its finalizer, and moves to the counters once that is observed. Each pod is thus counted exactly once, even after a
//! crash.

mod counts;
mod indexes;
pub mod orphans;
mod outcome;
mod pods;

use crate::runtime::{Controller, Plan, StepEvents, Wake};
use crate::shared::conditions::{Conditions, condition};
use crate::shared::ownership::claim;
use crate::shared::status::sparse;
use skiff_client::{EventType, ObjectView, Snapshot};
use skiff_object::kind::{JOB, POD};
use skiff_object::tree::json;
use skiff_object::view::{Condition, Job, LabelSelector, Pod};
use skiff_object::{Key, PatchKind, Timestamp, Tree};

use counts::PodCounts;
use outcome::JobOutcome;

pub static CONTROLLER: Controller = Controller {
    name: "job-controller",
    component: "job-controller",
    kind: Some(&JOB),
    woken_by: &[Wake::OwnerOf(&POD)],
    reconcile,
};

const FINALIZER: &str = "batch.kubernetes.io/job-tracking";
const INDEX: &str = "batch.kubernetes.io/job-completion-index";
const MANAGER: &str = "kubernetes.io/job-controller";
/// Maximum pods created or deleted per reconcile.
const BURST_MAX: usize = 500;

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(job) = snap.get::<Job>(key) else { return }; // `orphans` releases its pods
    let managed_elsewhere = job.spec.managed_by.as_deref().is_some_and(|manager| manager != MANAGER);
    if managed_elsewhere || job.finished().is_some() {
        return;
    }
    let selector = job.spec.selector.clone().unwrap_or_else(LabelSelector::default);
    let pods = claim::<Job, Pod>(snap, &job, &selector, |_| true, plan);
    let counts = PodCounts::of(&job, &pods);
    let mut conditions = Conditions::of(&job.status.conditions);
    let mut status = Status::of(&job, &counts, snap.now());
    match outcome::ending(&job, &pods, &counts, snap.now()) {
        Some(ending) => end(snap, &job, &counts, ending, &mut conditions, &mut status, plan),
        None => manage_job(snap, &job, &pods, &counts, &mut conditions, &mut status, plan),
    }
    plan.status(&job, status.to_tree(&counts, &conditions));
    for pod in &counts.to_release {
        release(pod, plan);
    }
    if let Some(deadline) = outcome::time_left(&job, snap.now()) {
        plan.again_after(deadline);
    }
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
    snap: &Snapshot,
    job: &ObjectView<Job>,
    counts: &PodCounts,
    ending: JobOutcome,
    conditions: &mut Conditions,
    status: &mut Status,
    plan: &mut Plan,
) {
    let (interim, terminal) = ending.condition_types();
    let (JobOutcome::Success { reason, message } | JobOutcome::Failure { reason, message }) = &ending;
    if !conditions.is_true(interim) {
        conditions.set_in_place(job_condition(interim, "True", reason, message, snap.now()));
    }
    for pod in &counts.active {
        plan.delete(pod, Some(StepEvents::pod_deleted(job)));
    }
    status.terminating += counts.active.len();
    let had_active = std::mem::take(&mut status.active) > 0;
    status.ready = 0;
    if had_active || counts.terminating_count > 0 || !counts.is_settled() {
        return;
    }
    conditions.set_in_place(job_condition(terminal, "True", reason, message, snap.now()));
    match ending {
        JobOutcome::Success { .. } => {
            status.completion_time = Some(snap.now());
            plan.event(job, EventType::Normal, "Completed", "Job completed");
        }
        JobOutcome::Failure { reason, message } => plan.event(job, EventType::Warning, &reason, message),
    }
}

/// Manages the pods of an unfinished Job, which runs none while it is suspended.
fn manage_job(
    snap: &Snapshot,
    job: &ObjectView<Job>,
    pods: &[ObjectView<Pod>],
    counts: &PodCounts,
    conditions: &mut Conditions,
    status: &mut Status,
    plan: &mut Plan,
) {
    if job.is_deleting() {
        return;
    }
    note_suspension(snap, job, conditions, status, plan);
    let change = pods::change(snap, job, pods, counts, plan);
    // A tracked pod that is deleted would count against the back-off limit.
    for pod in change.delete.iter().filter(|pod| has_finalizer(pod)) {
        release(pod, plan);
    }
    for pod in &change.delete {
        plan.delete(pod, Some(StepEvents::pod_deleted(job)));
        status.ready -= usize::from(pod.is_ready());
    }
    status.active = status.active - change.delete.len() + change.create.len();
    status.terminating += change.delete.len();
    for pod in change.create {
        plan.create_with_events(&POD, pod, StepEvents::pod_created(job));
    }
    if let Some(delay) = change.wait {
        plan.again_after(delay);
    }
}

fn note_suspension(
    snap: &Snapshot,
    job: &ObjectView<Job>,
    conditions: &mut Conditions,
    status: &mut Status,
    plan: &mut Plan,
) {
    let was_suspended = conditions.get("Suspended").map(|condition| condition.is_true());
    match (is_suspended(job), was_suspended) {
        (true, Some(true)) | (false, Some(false) | None) => (),
        (true, _) => {
            conditions.set_in_place(job_condition("Suspended", "True", "JobSuspended", "Job suspended", snap.now()));
            plan.event(job, EventType::Normal, "Suspended", "Job suspended");
            status.start_time = None;
        }
        (false, Some(true)) => {
            conditions.set_in_place(job_condition("Suspended", "False", "JobResumed", "Job resumed", snap.now()));
            plan.event(job, EventType::Normal, "Resumed", "Job resumed");
            status.start_time = Some(snap.now());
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
