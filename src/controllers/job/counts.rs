//! Tracks a Job's pods: counted, in `uncountedTerminatedPods`, and not recorded yet.

use std::collections::HashMap;

use super::indexes::Indexes;
use super::{FINALIZER, INDEX, has_finalizer, outcome};
use crate::shared::status::sparse;
use skiff_client::ObjectView;
use skiff_object::Tree;
use skiff_object::tree::json;
use skiff_object::view::{Job, Pod};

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
pub fn end_of(job: &Job, pod: &ObjectView<Pod>) -> Option<PodOutcome> {
    let failed = match pod.status.phase.as_str() {
        "Succeeded" => return Some(PodOutcome::Succeeded),
        "Failed" => true,
        _ => pod.is_deleting() && !only_replaces_failed(job),
    };
    let ignored = || outcome::policy_action(job, pod).is_some_and(|(action, _)| action == "Ignore");
    failed.then(|| if ignored() { PodOutcome::Ignored } else { PodOutcome::Failed })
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

impl PodCounts {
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
        counts.note_finished(job, pods);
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

    fn note_finished(&mut self, job: &ObjectView<Job>, pods: &[ObjectView<Pod>]) {
        self.succeeded_in_all = self.succeeded + self.noted_succeeded.len() as i64;
        self.failed_in_all = self.failed + self.noted_failed.len() as i64;
        for pod in pods.iter().filter(|pod| has_finalizer(pod)) {
            let uid = pod.uid().to_owned();
            let is_noted = self.noted_succeeded.contains(&uid) || self.noted_failed.contains(&uid);
            let Some(end) = end_of(job, pod).filter(|_| !is_noted) else { continue };
            match end {
                PodOutcome::Succeeded => self.succeeded_in_all += 1,
                PodOutcome::Failed => self.failed_in_all += 1,
                PodOutcome::Ignored => (),
            }
            if self.to_release.len() >= UNCOUNTED_MAX {
                self.waiting = true;
                continue;
            }
            self.to_release.push(pod.clone());
            match end {
                // Already tracked in the completed indexes.
                PodOutcome::Succeeded if self.is_indexed => (),
                PodOutcome::Succeeded => self.noted_succeeded.push(uid),
                PodOutcome::Failed => self.noted_failed.push(uid),
                PodOutcome::Ignored => (),
            }
        }
    }

    fn count_indexes(&mut self, job: &ObjectView<Job>, pods: &[ObjectView<Pod>]) {
        let limit = job.spec.completions.unwrap_or(0);
        self.done = Indexes::parse(&job.status.completed_indexes, limit);
        for pod in pods.iter().filter(|pod| pod.status.phase == "Succeeded" && has_finalizer(pod)) {
            self.done.extend(index_of(pod).filter(|index| (0..limit).contains(index)));
        }
        self.succeeded = self.done.count();
        self.succeeded_in_all = self.succeeded;
        if let Some(limit_per_index) = job.spec.backoff_limit_per_index {
            self.lost = Indexes::parse(job.status.failed_indexes.as_deref().unwrap_or(""), limit);
            for pod in pods.iter().filter(|pod| end_of(job, pod) == Some(PodOutcome::Failed)) {
                let fails_index = outcome::policy_action(job, pod).is_some_and(|(action, _)| action == "FailIndex");
                if fails_index || outcome::failures_before(pod) >= limit_per_index {
                    let open = index_of(pod).filter(|index| (0..limit).contains(index) && !self.done.contains(*index));
                    self.lost.extend(open);
                }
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

/// The finalizer's name, for templates.
pub fn finalizers() -> Tree {
    json!([FINALIZER])
}
