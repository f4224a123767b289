//! Tracks a Job's pods: counted, in `uncountedTerminatedPods`, and not recorded yet.

use std::collections::{HashMap, HashSet};

use super::indexes::Indexes;
use super::outcome::JobOutcome;
use super::{INDEX, backoff, has_finalizer, outcome};
use crate::shared::status::sparse;
use skiff_client::ObjectView;
use skiff_object::tree::json;
use skiff_object::view::{Job, Pod};
use skiff_object::{Timestamp, Tree};

/// Maximum size of `uncountedTerminatedPods`.
const UNCOUNTED_MAX: usize = 500;

#[derive(Default)]
pub struct PodCounts {
    /// Neither finished nor terminating.
    pub active: Vec<ObjectView<Pod>>,
    pub terminating_count: usize,
    /// The counters for the next status.
    pub succeeded: i64,
    pub failed: i64,
    /// Includes pods that are not in the counters yet.
    pub succeeded_in_all: i64,
    pub failed_in_all: i64,
    /// Recorded pods whose finalizers can be removed.
    pub to_release: Vec<ObjectView<Pod>>,
    /// With `backoffLimitPerIndex`: the last failed pod of each index that waits for its next. It keeps its finalizer,
    /// because only its annotations tell how often the index has failed.
    pub to_replace: HashMap<i64, ObjectView<Pod>>,
    noted_succeeded: Vec<String>,
    noted_failed: Vec<String>,
    /// Whether some pods with a finalizer could not be recorded yet.
    waiting: bool,
    pub done: Indexes,
    pub lost: Indexes,
    is_indexed: bool,
    has_index_limit: bool,
}

/// How a pod ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PodOutcome {
    Succeeded,
    Failed,
    /// Failed, but ignored by the pod failure policy.
    Ignored,
}

/// How a pod ended, if it did. A terminating pod counts as failed unless only failed pods are replaced.
pub fn end_of(job: &ObjectView<Job>, pod: &ObjectView<Pod>) -> Option<PodOutcome> {
    let failed = match pod.status.phase.as_str() {
        "Succeeded" => return Some(PodOutcome::Succeeded),
        "Failed" => true,
        _ => pod.is_deleting() && !only_replaces_failed(job) && !goes_with_job(job, pod),
    };
    failed.then(|| failure_of(job, pod))
}

/// In a foreground deletion, the garbage collector may delete a pod before the Job has released it.
fn goes_with_job(job: &ObjectView<Job>, pod: &ObjectView<Pod>) -> bool {
    job.meta().deletion_timestamp().is_some_and(|since| backoff::deleted_at(pod) >= Some(since))
}

fn failure_of(job: &Job, pod: &ObjectView<Pod>) -> PodOutcome {
    let is_ignored = outcome::policy_action(job, pod).is_some_and(|(action, _)| action == "Ignore");
    if is_ignored { PodOutcome::Ignored } else { PodOutcome::Failed }
}

/// Sorts the failed pods of an index, the latest last.
fn attempt_order(pod: &ObjectView<Pod>) -> (i64, Timestamp) {
    (backoff::Failures::before(pod).total(), backoff::ended_at(pod, Timestamp::UNIX_EPOCH))
}

pub fn only_replaces_failed(job: &Job) -> bool {
    job.spec.pod_replacement_policy.as_deref() == Some("Failed") || job.spec.pod_failure_policy.is_some()
}

pub fn is_indexed(job: &Job) -> bool {
    job.spec.completion_mode.as_deref() == Some("Indexed")
}

pub fn index_of(pod: &ObjectView<Pod>) -> Option<i64> {
    pod.meta().annotation(INDEX)?.parse().ok()
}

/// The pod's index, if the Job has it. Scaling down takes indexes away.
pub fn valid_index(job: &Job, pod: &ObjectView<Pod>) -> Option<i64> {
    index_of(pod).filter(|index| (0..job.spec.completions.unwrap_or(0)).contains(index))
}

pub fn belongs_to_job(job: &Job, pod: &ObjectView<Pod>) -> bool {
    !is_indexed(job) || valid_index(job, pod).is_some()
}

impl PodCounts {
    /// The counts that decide whether the Job ends. [`Self::record`] completes them.
    pub fn of(job: &ObjectView<Job>, pods: &[ObjectView<Pod>]) -> Self {
        let mut counts = Self {
            succeeded: job.status.succeeded,
            failed: job.status.failed,
            is_indexed: is_indexed(job),
            has_index_limit: job.spec.backoff_limit_per_index.is_some(),
            ..Self::default()
        };
        counts.active = pods.iter().filter(|pod| pod.is_active()).cloned().collect();
        counts.terminating_count = pods.iter().filter(|pod| pod.is_deleting() && !pod.is_terminal()).count();
        counts.count_released(job, pods);
        counts.count_unrecorded(job, pods);
        if counts.is_indexed {
            counts.count_indexes(job, pods);
        }
        counts
    }

    /// Moves recorded pods without a finalizer to the counters.
    fn count_released(&mut self, job: &ObjectView<Job>, pods: &[ObjectView<Pod>]) {
        let by_uid: HashMap<&str, &ObjectView<Pod>> = pods.iter().map(|pod| (pod.uid(), pod)).collect();
        let Some(notes) = &job.status.uncounted_terminated_pods else { return };
        for (uids, noted, count) in [
            (&notes.succeeded, &mut self.noted_succeeded, &mut self.succeeded),
            (&notes.failed, &mut self.noted_failed, &mut self.failed),
        ] {
            for uid in uids {
                match by_uid.get(uid.as_str()).filter(|pod| has_finalizer(pod)) {
                    Some(pod) => {
                        self.to_release.push((*pod).clone());
                        noted.push(uid.clone());
                    }
                    None => *count += 1,
                }
            }
        }
    }

    /// The pods with a finalizer that are not in `uncountedTerminatedPods`.
    fn unrecorded<'p>(&self, pods: &'p [ObjectView<Pod>]) -> Vec<&'p ObjectView<Pod>> {
        let noted: HashSet<&str> = self.noted_succeeded.iter().chain(&self.noted_failed).map(String::as_str).collect();
        pods.iter().filter(|pod| has_finalizer(pod) && !noted.contains(pod.uid())).collect()
    }

    fn count_unrecorded(&mut self, job: &ObjectView<Job>, pods: &[ObjectView<Pod>]) {
        self.succeeded_in_all = self.succeeded + self.noted_succeeded.len() as i64;
        self.failed_in_all = self.failed + self.noted_failed.len() as i64;
        for pod in self.unrecorded(pods).into_iter().filter(|pod| belongs_to_job(job, pod)) {
            match end_of(job, pod) {
                Some(PodOutcome::Succeeded) => self.succeeded_in_all += 1,
                Some(PodOutcome::Failed) => self.failed_in_all += 1,
                Some(PodOutcome::Ignored) | None => (),
            }
        }
    }

    /// Records the pods that have ended, and all others if the Job ends or is deleted, so that they can be released.
    pub fn record(&mut self, job: &ObjectView<Job>, pods: &[ObjectView<Pod>], ending: Option<&JobOutcome>) {
        let releases_all = ending.is_some() || job.is_deleting();
        for pod in self.unrecorded(pods) {
            // A Job that fails takes its other pods with it. Those that a successful Job stops have not failed.
            let is_failing = matches!(ending, Some(JobOutcome::Failure { .. }));
            let end = end_of(job, pod).or_else(|| is_failing.then(|| failure_of(job, pod)));
            let awaits_next = index_of(pod).and_then(|index| self.to_replace.get(&index));
            if !releases_all && (end.is_none() || awaits_next.is_some_and(|last| last.uid() == pod.uid())) {
                continue;
            }

            if self.to_release.len() >= UNCOUNTED_MAX {
                self.waiting = true;
                return;
            }
            self.to_release.push(pod.clone());
            match end.filter(|_| belongs_to_job(job, pod)) {
                // Already tracked in the completed indexes.
                Some(PodOutcome::Succeeded) if self.is_indexed => (),
                Some(PodOutcome::Succeeded) => self.noted_succeeded.push(pod.uid().into()),
                Some(PodOutcome::Failed) => self.noted_failed.push(pod.uid().into()),
                Some(PodOutcome::Ignored) | None => (),
            }
        }
    }

    fn count_indexes(&mut self, job: &ObjectView<Job>, pods: &[ObjectView<Pod>]) {
        let limit = job.spec.completions.unwrap_or(0);
        self.done = Indexes::parse(&job.status.completed_indexes, limit);
        self.lost = Indexes::parse(job.status.failed_indexes.as_deref().unwrap_or(""), limit);

        // A pod without the finalizer is counted already, or was deleted by the Job itself.
        let tracked = pods.iter().filter(|pod| has_finalizer(pod));
        let ended = tracked.filter_map(|pod| Some((valid_index(job, pod)?, end_of(job, pod)?, pod)));
        let (succeeded, failed): (Vec<_>, Vec<_>) = ended.partition(|(_, end, _)| *end == PodOutcome::Succeeded);

        // A deleted pod may succeed after it has failed its index. No index can be in both lists.
        self.done.extend(succeeded.iter().map(|(index, ..)| *index).filter(|index| !self.lost.contains(*index)));
        self.succeeded = self.done.count();
        self.succeeded_in_all = self.succeeded;

        let Some(failures_max) = job.spec.backoff_limit_per_index else { return };
        for &(index, end, pod) in &failed {
            let fails_index = outcome::policy_action(job, pod).is_some_and(|(action, _)| action == "FailIndex");
            let is_last_try = end == PodOutcome::Failed && backoff::Failures::before(pod).counted >= failures_max;
            if (fails_index || is_last_try) && !self.done.contains(index) {
                self.lost.extend([index]);
            }
        }

        let running: HashSet<i64> = self.active.iter().filter_map(index_of).collect();
        for (index, _, pod) in failed {
            let is_open = !self.done.contains(index) && !self.lost.contains(index) && !running.contains(&index);
            if is_open && self.to_replace.get(&index).is_none_or(|other| attempt_order(other) <= attempt_order(pod)) {
                self.to_replace.insert(index, pod.clone());
            }
        }
    }

    /// Whether all pods have been counted.
    pub fn is_settled(&self) -> bool {
        self.to_release.is_empty() && self.active.is_empty() && !self.waiting
    }

    pub fn completed_indexes(&self) -> String {
        self.done.to_string()
    }

    pub fn failed_indexes(&self) -> Option<String> {
        self.has_index_limit.then(|| self.lost.to_string())
    }

    pub fn uncounted(&self) -> Tree {
        sparse(json!({"succeeded": self.noted_succeeded, "failed": self.noted_failed}), &[])
    }
}
