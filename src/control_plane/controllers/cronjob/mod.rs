//! CronJob: creates a job each time its schedule is due.
//!
//! A job's name contains its scheduled minute, so it is never created twice. An annotation holds the scheduled time, so
//! a status update lost after the creation can be recovered from the job. Until the status has that time, a
//! memo holds it too: the job may be deleted before any reconcile sees it.

mod due;
mod history;
#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::runtime::plan::{STATUS_VERB, reference};
use crate::runtime::{Controller, Plan, StepEvents, Wake};
use crate::shared::ownership::controller_ref;
use crate::shared::seconds;
use crate::shared::status::sparse;
use skiff_client::{DeleteOptions, EventType, ObjectView, Propagation, Snapshot};
use skiff_object::cron::Schedule;
use skiff_object::kind::{CRON_JOB, JOB};
use skiff_object::tree::json;
use skiff_object::view::{CronJob, Job, Reference};
use skiff_object::zone::Zone;
use skiff_object::{Key, Timestamp, Tree, TreePath};

use due::Due;

pub static CONTROLLER: Controller = Controller {
    name: "cronjob-controller",
    component: "cronjob-controller",
    kind: Some(&CRON_JOB),
    woken_by: &[Wake::OwnerOf(&JOB)],
    reconcile,
};

/// A job's scheduled time, in the time zone that the CronJob names, or else in UTC.
const DUE_AT: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
/// Allows for clock skew: a slightly late job is better than a missed one.
const SKEW: Duration = Duration::from_millis(100);
/// A stored time that is further ahead dates from before the clock was set back. After a smaller step, no job runs twice.
const AHEAD_MAX: Duration = Duration::from_secs(300);
/// How late a job may start while its CronJob has no usable time.
const LATE_MAX: Duration = Duration::from_secs(59);

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(cron) = snap.get::<CronJob>(key) else { return };
    let mut jobs = snap.owned_by::<Job>(cron.uid());
    jobs.retain(|job| job.namespace() == cron.namespace());
    let mut status = Status::of(&cron, &jobs, snap.now(), plan);
    let unrecorded = unrecorded_start(&cron, plan).filter(|due| !is_ahead(*due, snap.now()));
    status.last_schedule_time = status.last_schedule_time.max(unrecorded);
    if !cron.is_deleting() && cron.spec.suspend != Some(true) {
        start(snap, &cron, &jobs, &mut status, plan);
    }

    // Old jobs may fill the quota that has just refused a new one.
    plan.resume();
    plan.status(&cron, status.to_tree());
    history::truncate(&cron, &jobs, plan);
}

fn is_ahead(time: Timestamp, now: Timestamp) -> bool {
    time > now + AHEAD_MAX
}

/// The last job that a plan was to create.
struct Start {
    cron_uid: String,
    due: Timestamp,
    is_created: bool,
}

/// The scheduled time of a job that was created, and that the CronJob's status lacks.
fn unrecorded_start(cron: &ObjectView<CronJob>, plan: &mut Plan) -> Option<Timestamp> {
    let start = plan.take_memo::<Option<Start>>()?;
    if start.cron_uid != cron.uid() || cron.status.last_schedule_time >= Some(start.due) {
        return None;
    }

    // A plan reports its first failure, and writes the status after the job.
    let is_created = start.is_created || plan.failure().is_none_or(|failure| failure.verb == STATUS_VERB);
    if !is_created {
        return None;
    }
    let due = start.due;
    plan.keep_memo(Some(Start { is_created, ..start }));
    Some(due)
}

/// The status after this plan.
struct Status {
    active: Vec<Reference>,
    last_schedule_time: Option<Timestamp>,
    last_successful_time: Option<Timestamp>,
}

impl Status {
    fn of(cron: &ObjectView<CronJob>, jobs: &[ObjectView<Job>], now: Timestamp, plan: &mut Plan) -> Self {
        let mut active = cron.status.active.clone();
        // The schedule goes on from the present, and makes up for nothing.
        let mut last_schedule_time = cron.status.last_schedule_time.map(|at| if is_ahead(at, now) { now } else { at });
        for job in jobs {
            let is_known = active.iter().any(|known| known.uid == job.uid());
            let due = due_at(job);
            last_schedule_time = last_schedule_time.max(due.filter(|due| !is_ahead(*due, now)));
            match job.finished() {
                None if is_known => (),
                None if due.is_some() => active.push(reference(job)),
                None => {
                    let message = format!("Saw a job that the controller did not create or forgot: {}", job.name());
                    plan.event(cron, EventType::Warning, "UnexpectedJob", message);
                }
                Some(condition) if is_known => {
                    active.retain(|known| known.uid != job.uid());
                    let message = format!("Saw completed job: {}, condition: {}", job.name(), condition.kind);
                    plan.event(cron, EventType::Normal, "SawCompletedJob", message);
                }
                Some(_) => (),
            }
        }
        active.retain(|known| {
            let is_there = jobs.iter().any(|job| job.uid() == known.uid);
            if !is_there {
                plan.event(cron, EventType::Normal, "MissingJob", format!("Active job went missing: {}", known.name));
            }
            is_there
        });
        let succeeded = jobs.iter().filter(|job| job.finished().is_some_and(|condition| condition.kind == "Complete"));
        let last_success = succeeded.filter_map(|job| job.status.completion_time).max();
        Self { active, last_schedule_time, last_successful_time: cron.status.last_successful_time.max(last_success) }
    }

    fn to_tree(&self) -> Tree {
        let status = json!({
            "active": self.active.iter().map(Reference::to_tree).collect::<Vec<_>>(),
            "lastScheduleTime": self.last_schedule_time.map(Tree::from),
            "lastSuccessfulTime": self.last_successful_time.map(Tree::from),
        });
        sparse(status, &[])
    }
}

/// The scheduled time of `job`, if a schedule created it.
fn due_at(job: &ObjectView<Job>) -> Option<Timestamp> {
    Timestamp::parse(job.meta().annotation(DUE_AT)?)
}

/// Creates the job that is due, if any, and requeues for the next scheduled time.
fn start(snap: &Snapshot, cron: &ObjectView<CronJob>, jobs: &[ObjectView<Job>], status: &mut Status, plan: &mut Plan) {
    let (schedule, named_zone) = match parse_schedule(cron) {
        Ok(clockwork) => clockwork,
        Err((reason, message)) => return plan.event(cron, EventType::Warning, reason, message),
    };
    if zone_in(&cron.spec.schedule).is_some() {
        let message = "a time zone in the schedule is not supported by Kubernetes: use spec.timeZone";
        plan.event(cron, EventType::Warning, "UnsupportedSchedule", message);
    }

    let zone = named_zone.as_ref().or(plan.settings().time_zone.as_ref()).cloned().unwrap_or(Zone::UTC);
    let last = status.last_schedule_time.or(cron.meta().creation_timestamp).unwrap_or(snap.now());
    let last = if is_ahead(last, snap.now()) { snap.now() - LATE_MAX } else { last };
    let deadline = cron.spec.starting_deadline_seconds.map(seconds);
    if let Some(next) = due::next(&schedule, &zone, last, snap.now()) {
        plan.again_after(next.since(snap.now()) + SKEW);
    }
    let due = match due::latest(&schedule, &zone, last, snap.now(), deadline) {
        Due::Never => {
            let why = "time difference between two schedules is less than 1 second";
            let message = format!("invalid schedule: {} : {why}", cron.spec.schedule);
            return plan.event(cron, EventType::Warning, "InvalidSchedule", message);
        }
        Due::Later => return,
        Due::At { time, missed_many } => {
            if missed_many {
                let message =
                    "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
                plan.event(cron, EventType::Warning, "TooManyMissedTimes", message);
            }
            time
        }
    };
    if deadline.is_some_and(|deadline| due + deadline < snap.now()) {
        let message = format!("Missed scheduled time to start a job: {}", due.rfc1123());
        return plan.event(cron, EventType::Warning, "MissSchedule", message);
    }
    let name = format!("{}-{}", cron.name(), due.as_secs() / 60);
    if status.last_schedule_time == Some(due) || snap.find::<Job>(cron.namespace(), &name).is_some() {
        return;
    }
    match cron.spec.concurrency_policy.as_str() {
        "Forbid" if !status.active.is_empty() => {
            let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
            return plan.event(cron, EventType::Normal, "JobAlreadyActive", message);
        }
        "Replace" => {
            for job in jobs.iter().filter(|job| status.active.iter().any(|known| known.uid == job.uid())) {
                delete(cron, job, plan);
            }
            status.active.clear();
        }
        _ => (),
    }
    let step_events =
        StepEvents::both(cron, ("SuccessfulCreate", "Created job {}"), ("FailedCreate", "Error creating job: {}"));
    plan.create_with_events(&JOB, job(cron, &name, &named_zone.unwrap_or(Zone::UTC).print(due)), step_events);
    plan.keep_memo(Some(Start { cron_uid: cron.uid().into(), due, is_created: false }));
}

/// Parses the schedule and the time zone that it names. The error is an event's reason and message.
fn parse_schedule(cron: &CronJob) -> Result<(Schedule, Option<Zone>), (&'static str, String)> {
    let (text, inline) = match zone_in(&cron.spec.schedule) {
        Some((zone, rest)) => (rest, Some(zone)),
        None => (cron.spec.schedule.as_str(), None),
    };
    let name = cron.spec.time_zone.as_deref().or(inline).filter(|name| *name != "Local");
    let unknown = |name| ("UnknownTimeZone", format!("invalid timeZone: {name:?}: unknown time zone {name}"));
    let zone = name.map(|name| Zone::named(name).ok_or_else(|| unknown(name))).transpose()?;
    let unreadable = |why| ("UnparseableSchedule", format!("unparseable schedule: {:?} : {why}", cron.spec.schedule));
    Ok((Schedule::parse(text).map_err(unreadable)?, zone))
}

/// Splits a legacy schedule into its time zone prefix and its fields.
fn zone_in(schedule: &str) -> Option<(&str, &str)> {
    let rest = schedule.strip_prefix("TZ=").or(schedule.strip_prefix("CRON_TZ="))?;
    rest.split_once(' ').map(|(zone, fields)| (zone, fields.trim()))
}

fn job(cron: &ObjectView<CronJob>, name: &str, due: &str) -> Tree {
    let template = cron.spec.job_template.tree();
    let mut job = json!({
        "metadata": {
            "name": name, "namespace": cron.namespace(), "ownerReferences": [controller_ref(cron)],
            "annotations": template.at("metadata.annotations").cloned().unwrap_or(json!({})),
        },
        "spec": template.get("spec").cloned().unwrap_or_default(),
    });
    job["metadata"]["annotations"][DUE_AT] = due.into();
    if let Some(labels) = template.at("metadata.labels") {
        job.set("metadata.labels", labels.clone());
    }
    job
}

fn delete(cron: &ObjectView<CronJob>, job: &ObjectView<Job>, plan: &mut Plan) {
    if job.is_deleting() {
        return;
    }
    let options = DeleteOptions { propagation: Some(Propagation::Background), ..DeleteOptions::of_uid(job.uid()) };
    let step_events =
        StepEvents::both(cron, ("SuccessfulDelete", "Deleted job {}"), ("FailedDelete", "Deleted job: {}"));
    plan.delete_with(job, options, Some(step_events));
}
