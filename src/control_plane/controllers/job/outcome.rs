//! Decides whether a Job has finished, and why. Failure takes precedence over success, and existing conditions over new
//! ones.

use std::time::Duration;

use super::counts::{PodCounts, is_indexed};
use super::indexes::Indexes;
use super::{has_finalizer, is_suspended};
use crate::shared::seconds;
use skiff_client::ObjectView;
use skiff_object::Timestamp;
use skiff_object::view::{Condition, FailureRule, Job, Pod};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    Success { reason: String, message: String },
    Failure { reason: String, message: String },
}

impl JobOutcome {
    fn failure(reason: &str, message: &str) -> Self {
        Self::Failure { reason: reason.into(), message: message.into() }
    }

    /// The interim condition while pods terminate, and the terminal condition.
    pub fn condition_types(&self) -> (&'static str, &'static str) {
        match self {
            Self::Success { .. } => ("SuccessCriteriaMet", "Complete"),
            Self::Failure { .. } => ("FailureTarget", "Failed"),
        }
    }
}

pub fn ending(
    job: &ObjectView<Job>,
    pods: &[ObjectView<Pod>],
    counts: &PodCounts,
    now: Timestamp,
) -> Option<JobOutcome> {
    let earlier = |kind: &str| job.status.conditions.iter().find(|c| c.kind == kind && c.is_true());
    let of = |Condition { reason, message, .. }: &Condition| (reason.clone(), message.clone());
    if let Some((reason, message)) = earlier("SuccessCriteriaMet").map(of) {
        return Some(JobOutcome::Success { reason, message });
    }
    if let Some((reason, message)) = earlier("FailureTarget").map(of) {
        return Some(JobOutcome::Failure { reason, message });
    }
    by_policy(job, pods)
        .or_else(|| by_limits(job, pods, counts, now))
        .or_else(|| by_indexes(job, counts))
        .or_else(|| by_success_policy(job, counts))
        .or_else(|| by_completions(job, counts))
}

fn by_policy(job: &ObjectView<Job>, pods: &[ObjectView<Pod>]) -> Option<JobOutcome> {
    // The controller releases the pods that it stops, for a suspension or a lower parallelism. Their exit is no failure.
    let was_stopped = |pod: &ObjectView<Pod>| pod.is_deleting() && !has_finalizer(pod);
    let failed = pods.iter().filter(|pod| pod.status.phase == "Failed" && !was_stopped(pod));
    let verdicts = failed.filter_map(|pod| policy_action(job, pod));
    let fatal = verdicts.into_iter().find(|(action, _)| action == "FailJob");
    fatal.map(|(_, message)| JobOutcome::Failure { reason: "PodFailurePolicy".into(), message })
}

fn by_limits(
    job: &ObjectView<Job>,
    pods: &[ObjectView<Pod>],
    counts: &PodCounts,
    now: Timestamp,
) -> Option<JobOutcome> {
    let limit = job.spec.backoff_limit.unwrap_or(6);
    let restarts = restarts(pods);
    let restarted_too_often = if limit == 0 { restarts > 0 } else { restarts >= limit };
    if counts.failed_in_all > limit || restarted_too_often {
        return Some(JobOutcome::failure("BackoffLimitExceeded", "Job has reached the specified backoff limit"));
    }
    time_left(job, now)
        .is_some_and(|left| left.is_zero())
        .then(|| JobOutcome::failure("DeadlineExceeded", "Job was active longer than specified deadline"))
}

/// With `restartPolicy: OnFailure`, container restarts count as failures.
fn restarts(pods: &[ObjectView<Pod>]) -> i64 {
    let restarting = pods.iter().filter(|pod| {
        pod.spec.restart_policy == "OnFailure" && matches!(pod.status.phase.as_str(), "Running" | "Pending")
    });
    let statuses =
        restarting.flat_map(|pod| pod.status.init_container_statuses.iter().chain(&pod.status.container_statuses));
    statuses.map(|status| status.restart_count).sum()
}

fn by_indexes(job: &ObjectView<Job>, counts: &PodCounts) -> Option<JobOutcome> {
    if !is_indexed(job) || job.spec.backoff_limit_per_index.is_none() {
        return None;
    }
    let (lost, done) = (counts.lost.count(), counts.done.count());
    if job.spec.max_failed_indexes.is_some_and(|max| lost > max) {
        let message = "Job has exceeded the specified maximal number of failed indexes";
        return Some(JobOutcome::failure("MaxFailedIndexesExceeded", message));
    }
    let all_over = lost > 0 && lost + done >= job.spec.completions.unwrap_or(0);
    all_over.then(|| JobOutcome::failure("FailedIndexes", "Job has failed indexes"))
}

fn by_success_policy(job: &ObjectView<Job>, counts: &PodCounts) -> Option<JobOutcome> {
    let policy = job.spec.success_policy.as_ref().filter(|_| is_indexed(job))?;
    let limit = job.spec.completions.unwrap_or(0);
    for (number, rule) in policy.rules.iter().enumerate() {
        let wanted = rule.succeeded_indexes.as_deref().map(|text| Indexes::parse(text, limit));
        let matching = match &wanted {
            Some(wanted) => wanted.count_common(&counts.done),
            None => counts.done.count(),
        };

        // Scaling down can leave a rule with fewer indexes than its count, or with none.
        let enough = [rule.succeeded_count, wanted.map(|wanted| wanted.count())].into_iter().flatten().min();
        if matching > 0 && enough.is_some_and(|enough| matching >= enough) {
            let message = format!("Matched rules at index {number}");
            return Some(JobOutcome::Success { reason: "SuccessPolicy".into(), message });
        }
    }
    None
}

fn by_completions(job: &ObjectView<Job>, counts: &PodCounts) -> Option<JobOutcome> {
    let complete = match job.spec.completions {
        None => counts.succeeded_in_all > 0,
        Some(completions) => counts.succeeded_in_all >= completions,
    };
    // Suspending stops the remaining pods, and none would come back.
    let idle = counts.active.is_empty() || is_suspended(job);
    (complete && idle).then(|| JobOutcome::Success {
        reason: "CompletionsReached".into(),
        message: "Reached expected number of succeeded pods".into(),
    })
}

/// Time until the active deadline, if there is one.
pub fn time_left(job: &Job, now: Timestamp) -> Option<Duration> {
    let deadline = seconds(job.spec.active_deadline_seconds.filter(|_| !is_suspended(job))?);
    let start = job.status.start_time.unwrap_or(now);
    Some((start + deadline).since(now))
}

/// The pod failure policy's action for a failed pod, with its message.
pub fn policy_action(job: &Job, pod: &ObjectView<Pod>) -> Option<(String, String)> {
    let policy = job.spec.pod_failure_policy.as_ref()?;
    policy.rules.iter().enumerate().find_map(|(number, rule)| {
        let why = matches(rule, pod)?;
        let message = format!("{why} matching {} rule at index {number}", rule.action);
        Some((rule.action.clone(), message))
    })
}

fn matches(rule: &FailureRule, pod: &ObjectView<Pod>) -> Option<String> {
    let place = format!("{}/{}", pod.namespace(), pod.name());
    if let Some(codes) = &rule.on_exit_codes {
        let statuses = pod.status.container_statuses.iter().chain(&pod.status.init_container_statuses);
        let named = statuses.filter(|status| codes.container_name.as_ref().is_none_or(|name| *name == status.name));
        return named.into_iter().find_map(|status| {
            let code = status.state.terminated.as_ref()?.exit_code;
            let listed = codes.values.contains(&code);
            let hit = code != 0 && if codes.operator == "NotIn" { !listed } else { listed };
            hit.then(|| format!("Container {} for pod {place} failed with exit code {code}", status.name))
        });
    }
    let hit = rule.on_pod_conditions.iter().find(|wanted| {
        let status = if wanted.status.is_empty() { "True" } else { &wanted.status };
        pod.condition(&wanted.kind).is_some_and(|condition| condition.status == status)
    });
    hit.map(|wanted| format!("Pod {place} has condition {}", wanted.kind))
}
