//! Workloads: pods grouped by their controller, pods that cannot be created, and failed Jobs.

use std::collections::BTreeMap;

use crate::pods::{self, State};
use crate::problem::{Link, Problem, shortened};
use crate::reader::{FAILURE_GRACE_SECS, RECENT_SECS, Reader, SILENT_GRACE_SECS, kubectl, mentions, true_condition};
use crate::{cluster, containers, remedies, replicas, templates};
use skiff_object::kind::{CRON_JOB, DAEMON_SET, DEPLOYMENT, JOB, POD, REPLICA_SET, STATEFUL_SET};
use skiff_object::{ObjectRef, OwnerReference, Tree, TreePath};

const OVERRUN_FACTOR: i64 = 3;

pub fn is_workload(resource: &str) -> bool {
    [&DEPLOYMENT, &STATEFUL_SET, &DAEMON_SET, &REPLICA_SET, &JOB, &CRON_JOB].iter().any(|kind| kind.is(resource))
}

pub fn has_parent(object: &ObjectRef) -> bool {
    object.meta().controller().is_some_and(|owner| owner.kind == "Deployment" || owner.kind == "CronJob")
}

/// Whether two pods have one controller, and so one template.
pub fn are_siblings(reader: &Reader<'_>, one: &ObjectRef, other: &ObjectRef) -> bool {
    reader.spend(one.meta().owner_references.len() + other.meta().owner_references.len());
    one.meta().controller().is_some_and(|owner| other.meta().is_controlled_by(&owner.uid))
}

/// One problem for each workload, and for each pod without one.
pub fn of_pods(reader: &Reader<'_>) -> impl Iterator<Item = Problem> {
    let mut groups: BTreeMap<(&str, &str, &str), Vec<&ObjectRef>> = BTreeMap::new();
    for pod in reader.all(&POD).iter().filter(|pod| is_suspect(reader, pod)) {
        let key = pod.key();
        let group = match workload_of(reader, pod) {
            Some(owner) => (key.namespace(), owner.name.as_str(), owner.kind.as_str()),
            None => (key.namespace(), key.name(), ""),
        };
        groups.entry(group).or_default().push(pod);
    }
    groups.into_values().take_while(move |_| !reader.is_spent()).filter_map(move |group| of_group(reader, group))
}

fn of_group<'a>(reader: &Reader<'a>, group: Vec<&'a ObjectRef>) -> Option<Problem> {
    let first = *group.first()?;
    let message = symptom(&group);
    let mut problem = pods::first_problem(reader, group)?;

    if let Some(owner) = workload_of(reader, first) {
        let link = Link {
            api_version: shortened(&owner.api_version),
            kind: shortened(&owner.kind),
            namespace: first.key().namespace().to_owned(),
            name: shortened(&owner.name),
            message,
        };
        problem.chain.insert(0, link);
        if owner.kind == JOB.kind {
            problem.remedy +=
                " A Job keeps its pod template: after a change to that or to its CronJob, delete the Job.";
        }
    }
    Some(problem)
}

/// What the controller or the pods of a workload tell.
pub fn explain(reader: &Reader<'_>, workload: &ObjectRef) -> Option<Problem> {
    if CRON_JOB.is(workload.key().resource()) {
        let of_job =
            || Some(explain(reader, last_job(reader, workload)?)?.behind(workload, "its last Job does not succeed"));
        return of_job().or_else(|| of_schedule(reader, workload));
    }
    let of_pods = || {
        let mut suspects = owned_pods(reader, workload);
        suspects.retain(|pod| is_suspect(reader, pod));
        let message = symptom(&suspects);
        Some(pods::first_problem(reader, suspects)?.behind(workload, &message))
    };
    of_controller(reader, workload)
        .or_else(of_pods)
        .or_else(|| of_replicas(reader, workload))
        .or_else(|| templates::problem(reader, workload))
}

/// All that its present pods do not tell.
pub fn problem(reader: &Reader<'_>, workload: &ObjectRef) -> Option<Problem> {
    of_controller(reader, workload).or_else(|| of_replicas(reader, workload))
}

fn of_replicas(reader: &Reader<'_>, workload: &ObjectRef) -> Option<Problem> {
    if JOB.is(workload.key().resource()) { None } else { replicas::problem(reader, workload) }
}

/// A CronJob has no conditions, so a recent Event tells whether its last turn has started a Job.
fn of_schedule(reader: &Reader<'_>, cron_job: &ObjectRef) -> Option<Problem> {
    // A schedule that never matches is the usual way to write a CronJob that is only started by hand.
    const FAILURES: [&str; 4] = ["FailedCreate", "MissSchedule", "UnknownTimeZone", "UnparseableSchedule"];

    let last = reader.events(cron_job).into_iter().next()?;
    let is_recent = reader.now.secs_since(last.time) < RECENT_SECS;
    if !is_recent || reader.tree(cron_job).flag("spec.suspend") == Some(true) {
        return None;
    }

    if last.reason == "JobAlreadyActive" {
        let job = last_job(reader, cron_job)?;
        let of_helper = |pod: &ObjectRef| containers::of_leftover(reader, pod, &reader.tree(pod), |_| true);
        let cause =
            owned_pods(reader, job).into_iter().find_map(of_helper).or_else(|| of_overrun(reader, cron_job, job))?;
        return Some(cause.behind(cron_job, "it starts no Job while the last one runs"));
    }
    let remedy = "Correct what the message names. The controller tries again by itself.";
    let message = format!("it starts no Job: {}", last.message);
    FAILURES.contains(&last.reason.as_str()).then(|| Problem::new("JobNotStarted", cron_job, &message, remedy))
}

/// A Job may take longer than its period, but not several times as long as any before it, unless it has a deadline.
fn of_overrun(reader: &Reader<'_>, cron_job: &ObjectRef, job: &ObjectRef) -> Option<Problem> {
    let age_secs = reader.age_secs(job);
    let tree = reader.tree(job);
    if age_secs < SILENT_GRACE_SECS || tree.int("status.ready") < Some(1) || tree.has("spec.activeDeadlineSeconds") {
        return None;
    }
    let run_secs = |job: &ObjectRef| {
        Some(reader.age_secs(job) - reader.secs_since(reader.tree(job).text("status.completionTime"))?)
    };
    if jobs_of(reader, cron_job).filter_map(run_secs).any(|secs| secs * OVERRUN_FACTOR > age_secs) {
        return None;
    }

    let logs = kubectl(job, &format!("logs job/{}", job.key().name()));
    let remedy = format!("See {logs}. If it hangs, delete it, and give the CronJob's Jobs `activeDeadlineSeconds`.");
    Some(Problem::new("JobRunsLong", job, &format!("it has run for {} minutes", age_secs / 60), &remedy))
}

/// Earlier failures are history.
pub fn of_cron_job(reader: &Reader<'_>, cron_job: &ObjectRef) -> Option<Problem> {
    let of_job = last_job(reader, cron_job).and_then(|job| of_controller(reader, job));
    of_job
        .map(|cause| cause.behind(cron_job, "its last Job does not succeed"))
        .or_else(|| of_schedule(reader, cron_job))
}

/// What the status and the Events of the workload itself tell.
fn of_controller(reader: &Reader<'_>, workload: &ObjectRef) -> Option<Problem> {
    let resource = workload.key().resource();
    let why = if DEPLOYMENT.is(resource) || REPLICA_SET.is(resource) {
        if !reader.may_scan(workload) || !mentions(workload, "ReplicaFailure") {
            return None;
        }
        let tree = reader.tree(workload);
        let failure = true_condition(&tree, "ReplicaFailure")?;
        let lasted_secs = reader.secs_since(failure.text("lastTransitionTime"))?;
        (lasted_secs >= FAILURE_GRACE_SECS).then(|| failure.text("message").to_owned())?
    } else {
        let tree = reader.tree(workload);
        if let Some(failure) = true_condition(&tree, "Failed") {
            return Some(of_failed_job(reader, workload, failure.text("message")));
        }
        if let Some(problem) = of_retries(reader, workload, &tree) {
            return Some(problem);
        }
        if reader.age_secs(workload) < FAILURE_GRACE_SECS || !lacks_pods(resource, &tree) {
            return None;
        }
        // These kinds have no condition for it. A later success would be the newer Event.
        reader.events(workload).into_iter().next().filter(|event| event.reason == "FailedCreate")?.message
    };

    let (reason, remedy) = remedies::look_up(remedies::CREATIONS, &why);
    Some(Problem::new(reason, workload, &format!("it cannot create pods: {why}"), remedy))
}

fn lacks_pods(resource: &str, tree: &Tree) -> bool {
    let count = |path: &str| tree.int(path).unwrap_or(0);
    if JOB.is(resource) {
        count("status.active") == 0 && !tree.has("status.completionTime") && tree.flag("spec.suspend") != Some(true)
    } else if DAEMON_SET.is(resource) {
        count("status.currentNumberScheduled") < count("status.desiredNumberScheduled")
    } else {
        count("status.replicas") < count("spec.replicas")
    }
}

fn of_failed_job(reader: &Reader<'_>, job: &ObjectRef, why: &str) -> Problem {
    let message = format!("it has failed: {why}");
    match of_last_failure(reader, job) {
        Some(cause) => cause.behind(job, &message),
        None => {
            let describe = kubectl(job, &format!("describe job {}", job.key().name()));
            let remedy = if reader.tree(job).text("spec.template.spec.restartPolicy") == "OnFailure" {
                "Its pod is gone with its log. Create it again with `restartPolicy: Never`, which keeps failed pods."
                    .into()
            } else {
                format!("See {describe}, then create it again.")
            };
            Problem::new("JobFailed", job, &message, &remedy)
        }
    }
}

/// By default a Job tries for over ten minutes before it fails.
fn of_retries(reader: &Reader<'_>, job: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let count = |path: &str| tree.int(path).unwrap_or(0);
    let failed = count("status.failed");
    if failed < 2 || count("status.succeeded") + count("status.ready") > 0 || tree.flag("spec.suspend") == Some(true) {
        return None;
    }
    Some(of_last_failure(reader, job)?.behind(job, &format!("{failed} of its pods have failed, and it tries again")))
}

fn of_last_failure(reader: &Reader<'_>, job: &ObjectRef) -> Option<Problem> {
    let mut failed = owned_pods(reader, job);
    failed.retain(|pod| reader.may_scan(pod) && pods::state(pod) == State::Failed);
    pods::problem(reader, failed.into_iter().max_by_key(|pod| pod.meta().creation_timestamp)?)
}

fn is_suspect(reader: &Reader<'_>, pod: &ObjectRef) -> bool {
    if pod.meta().is_deleting() {
        return cluster::is_overdue(reader, pod);
    }
    match pods::state(pod) {
        State::Unready => true,
        State::Ready | State::Restarted if pods::refusal(reader, pod).is_some() => true,
        State::Restarted => pods::has_restarted_lately(reader, pod),
        // A controller replaces or counts its failed pods, so only their workload can be a problem.
        State::Failed => pod.meta().controller().is_none(),
        State::Ready | State::Succeeded => false,
    }
}

fn symptom(suspects: &[&ObjectRef]) -> String {
    match suspects.iter().filter(|pod| pods::state(pod) == State::Unready).count() {
        0 => "a pod has a problem".to_owned(),
        1 => "1 pod is not ready".to_owned(),
        count => format!("{count} pods are not ready"),
    }
}

/// The controller of the pod, or the Deployment of that. A static pod's is its node, which is no workload.
pub fn workload_of<'a>(reader: &Reader<'a>, pod: &'a ObjectRef) -> Option<&'a OwnerReference> {
    let owner = pod.meta().controller().filter(|owner| owner.kind != "Node")?;
    if owner.kind != "ReplicaSet" {
        return Some(owner);
    }
    let set = reader.find(&REPLICA_SET, pod.key().namespace(), &owner.name).found();
    set.and_then(|set| set.meta().controller()).or(Some(owner))
}

pub fn owned_pods<'a>(reader: &Reader<'a>, workload: &ObjectRef) -> Vec<&'a ObjectRef> {
    let uid = workload.meta().uid();
    let is_deployment = DEPLOYMENT.is(workload.key().resource());

    let mut owned = Vec::new();
    for pod in reader.list(&POD, workload.key().namespace()).unwrap_or_default() {
        reader.spend(pod.meta().owner_references.len());
        let owner = if is_deployment { workload_of(reader, pod) } else { pod.meta().controller() };
        if owner.is_some_and(|owner| owner.uid == uid) {
            owned.push(pod);
        }
    }
    owned
}

fn last_job<'a>(reader: &Reader<'a>, cron_job: &ObjectRef) -> Option<&'a ObjectRef> {
    jobs_of(reader, cron_job).max_by_key(|job| job.meta().creation_timestamp)
}

fn jobs_of<'a>(reader: &Reader<'a>, cron_job: &ObjectRef) -> impl Iterator<Item = &'a ObjectRef> {
    let jobs = reader.list(&JOB, cron_job.key().namespace()).unwrap_or_default();
    reader.spend(jobs.iter().map(|job| job.meta().owner_references.len()).sum());
    jobs.iter().filter(|job| job.meta().is_controlled_by(cron_job.meta().uid()))
}
