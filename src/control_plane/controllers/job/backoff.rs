//! How long a Job waits before it replaces failed pods: for the whole Job, or with `backoffLimitPerIndex` for each index.

use std::time::Duration;

use super::counts::{PodOutcome, belongs_to_job, end_of};
use super::has_finalizer;
use crate::runtime::Plan;
use crate::shared::pods::sidecar_statuses;
use crate::shared::seconds;
use skiff_base::backoff::Backoff;
use skiff_client::ObjectView;
use skiff_object::view::{Job, Pod};
use skiff_object::{Timestamp, Tree};

const BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(600));
/// After this many failures the delay is at its maximum.
const REMEMBERED_MAX: usize = 7;

const COUNTED: &str = "batch.kubernetes.io/job-index-failure-count";
const IGNORED: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

/// How often an index has failed. Each pod passes this on to the next in its annotations.
#[derive(Clone, Copy, Default)]
pub struct Failures {
    pub counted: i64,
    /// By the pod failure policy.
    ignored: i64,
}

impl Failures {
    pub fn before(pod: &ObjectView<Pod>) -> Self {
        let read = |name: &str| {
            let count = pod.meta().annotation(name).and_then(|count| count.parse::<i32>().ok());
            count.unwrap_or(0).max(0).into()
        };
        Self { counted: read(COUNTED), ignored: read(IGNORED) }
    }

    pub fn including(job: &ObjectView<Job>, failed: &ObjectView<Pod>) -> Self {
        let mut failures = Self::before(failed);
        match end_of(job, failed) {
            Some(PodOutcome::Ignored) => failures.ignored += 1,
            _ => failures.counted += 1,
        }
        failures
    }

    pub fn total(self) -> i64 {
        self.counted + self.ignored
    }

    pub fn annotate(self, pod: &mut Tree) {
        pod["metadata"]["annotations"][COUNTED] = self.counted.to_string().into();
        if self.ignored > 0 {
            pod["metadata"]["annotations"][IGNORED] = self.ignored.to_string().into();
        }
    }
}

/// The time until the index of the `failed` pod may have another.
pub fn of_index(failed: &ObjectView<Pod>, now: Timestamp) -> Duration {
    let failures = u32::try_from(Failures::before(failed).total() + 1).unwrap_or(u32::MAX);
    remaining(ended_at(failed, now), failures, now)
}

fn remaining(failed_at: Timestamp, failures: u32, now: Timestamp) -> Duration {
    let is_before_clock_change = failed_at > now + BACKOFF.delay(u32::MAX);
    if is_before_clock_change { Duration::ZERO } else { (failed_at + BACKOFF.delay(failures)).since(now) }
}

/// The latest pods that were deleted before they were counted, such as evicted ones. They are soon gone from the API.
#[derive(Default)]
pub struct DeletedPods {
    job_uid: String,
    ends: Vec<End>,
}

#[derive(Clone)]
struct End {
    pod_uid: String,
    at: Timestamp,
    succeeded: bool,
}

impl End {
    fn of(job: &ObjectView<Job>, pod: &ObjectView<Pod>, now: Timestamp) -> Option<Self> {
        let succeeded = end_of(job, pod).filter(|_| belongs_to_job(job, pod))? == PodOutcome::Succeeded;
        Some(Self { pod_uid: pod.uid().into(), at: ended_at(pod, now), succeeded })
    }
}

/// The newest first. Times have whole seconds, and a tie counts in favour of the Job.
fn sort(ends: &mut [End]) {
    ends.sort_by_key(|end| std::cmp::Reverse((end.at, end.succeeded)));
}

impl DeletedPods {
    /// Adds those among `pods`. Pods that the Job has deleted itself have no finalizer, and are no failures.
    pub fn update(&mut self, job: &ObjectView<Job>, pods: &[ObjectView<Pod>], now: Timestamp) {
        if self.job_uid != job.uid() {
            *self = Self { job_uid: job.uid().into(), ends: Vec::new() };
        }
        for pod in pods.iter().filter(|pod| pod.is_deleting() && has_finalizer(pod)) {
            self.ends.retain(|end| end.pod_uid != pod.uid());
            self.ends.extend(End::of(job, pod, now));
            sort(&mut self.ends);
            self.ends.truncate(REMEMBERED_MAX);
        }
    }

    pub fn keep(self, plan: &mut Plan) {
        if !self.ends.is_empty() {
            plan.keep_memo(self);
        }
    }

    /// The time until the Job may create pods. It doubles with each failure since the last success.
    pub fn backoff(&self, job: &ObjectView<Job>, pods: &[ObjectView<Pod>], now: Timestamp) -> Duration {
        let kept = pods.iter().filter(|pod| !pod.is_deleting()).filter_map(|pod| End::of(job, pod, now));
        let mut ends: Vec<End> = kept.chain(self.ends.iter().cloned()).collect();
        sort(&mut ends);

        let failures = ends.iter().take(REMEMBERED_MAX).take_while(|end| !end.succeeded).count();
        match ends.first() {
            Some(last) if failures > 0 => remaining(last.at, failures as u32, now),
            _ => Duration::ZERO,
        }
    }
}

pub fn ended_at(pod: &ObjectView<Pod>, now: Timestamp) -> Timestamp {
    let statuses = pod.status.container_statuses.iter().chain(sidecar_statuses(pod));
    let all_finished: Option<Vec<Timestamp>> =
        statuses.map(|status| status.state.terminated.as_ref()?.finished_at).collect();
    let finished = all_finished.and_then(|times| times.into_iter().max());
    let unready = pod.condition("Ready").filter(|ready| !ready.is_true()).and_then(|ready| ready.last_transition_time);

    // A rejected pod has none of these times, and a node whose clock is behind reports them too early.
    finished.or(unready).or(deleted_at(pod)).max(pod.meta().creation_timestamp).unwrap_or(now)
}

/// When the pod's deletion was requested.
pub fn deleted_at(pod: &ObjectView<Pod>) -> Option<Timestamp> {
    let grace = seconds(pod.meta().deletion_grace_period_seconds().unwrap_or(0));
    pod.meta().deletion_timestamp().map(|deadline| deadline - grace)
}
