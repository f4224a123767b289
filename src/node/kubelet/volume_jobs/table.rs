//! The jobs of this node by their ID, and the results that the leader has yet to fetch.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use skiff_volume_api::backups::Progress;
use skiff_volume_api::jobs::JobState;

/// Long enough for the election of a leader, or a short loss of the link.
const ABANDONED_AFTER: Duration = Duration::from_secs(300);
/// From the last request for it.
const RESULT_KEPT_FOR: Duration = Duration::from_secs(24 * 3600);

#[derive(Default)]
pub struct Table(Mutex<HashMap<String, Arc<Job>>>);

pub struct Job {
    pub stop: CancellationToken,
    /// Closed when the job has ended.
    state: watch::Receiver<JobState>,
    last_request: Mutex<LastRequest>,
}

struct LastRequest {
    time: Instant,
    ticket: String,
}

impl Table {
    /// Notes a request. If the job is new, the caller has to run it, and to drop the sender at its end.
    pub fn ask(&self, id: &str, ticket: String) -> (Arc<Job>, Option<watch::Sender<JobState>>) {
        let request = LastRequest { time: Instant::now(), ticket };
        let mut jobs = self.0.lock();
        jobs.retain(|_, job| !job.has_ended() || job.asked_at().elapsed() < RESULT_KEPT_FOR);

        if let Some(job) = jobs.get(id) {
            *job.last_request.lock() = request;
            return (job.clone(), None);
        }
        let (sender, state) = watch::channel(JobState::Waiting);
        let job = Arc::new(Job { stop: CancellationToken::new(), state, last_request: Mutex::new(request) });
        jobs.insert(id.to_owned(), job.clone());
        (job, Some(sender))
    }

    /// The state of the job, at its end or after `limit`.
    ///
    /// A backup stays known, since the answer may get lost and must not lead to a second one. Anything else can be repeated.
    pub async fn answer(&self, id: &str, job: &Arc<Job>, limit: Duration) -> JobState {
        let has_ended = job.ends_within(limit).await;
        let state = job.state.borrow().clone();
        if has_ended && !matches!(state, JobState::BackedUp(_)) {
            self.forget(id, job);
        }
        match state {
            JobState::Running(_) if has_ended => {
                JobState::Failed { message: "the job has panicked; please report this bug".into() }
            }
            state => state,
        }
    }

    pub async fn cancel(&self, id: &str, limit: Duration) -> JobState {
        let job = self.0.lock().get(id).cloned();
        let Some(job) = job else { return JobState::Done };

        job.stop.cancel();
        if !job.ends_within(limit).await {
            return JobState::Running(Progress::default());
        }
        self.forget(id, &job);
        JobState::Done
    }

    /// Leaves a later job with the same ID.
    pub fn forget(&self, id: &str, job: &Arc<Job>) {
        let mut jobs = self.0.lock();
        if jobs.get(id).is_some_and(|known| Arc::ptr_eq(known, job)) {
            jobs.remove(id);
        }
    }
}

impl Job {
    pub(crate) fn ticket(&self) -> String {
        self.last_request.lock().ticket.clone()
    }

    /// Returns when nobody asks for the job any more.
    pub(crate) async fn abandoned(&self) {
        while self.asked_at().elapsed() < ABANDONED_AFTER {
            tokio::time::sleep_until(self.asked_at() + ABANDONED_AFTER).await;
        }
    }

    fn asked_at(&self) -> Instant {
        self.last_request.lock().time
    }

    fn has_ended(&self) -> bool {
        self.state.has_changed().is_err()
    }

    async fn ends_within(&self, limit: Duration) -> bool {
        let mut state = self.state.clone();
        let ended = async { while state.changed().await.is_ok() {} };
        tokio::time::timeout(limit, ended).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::Timestamp;
    use skiff_volume_api::backups::Consistency;
    use skiff_volume_api::jobs::BackupResult;

    const LIMIT: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_backup_is_reported_again_and_a_failure_can_be_repeated() {
        let backed_up = JobState::BackedUp(BackupResult {
            snapshot_id: "s".into(),
            consistency: Consistency::Unused,
            warning: String::new(),
            start_time: Timestamp::from_secs(0),
            bytes: 0,
            added_bytes: 0,
        });
        for (last, runs_again) in [(backed_up, false), (JobState::Failed { message: "m".into() }, true)] {
            let table = Table::default();
            let (job, state) = table.ask("a", "first".into());
            assert_eq!(table.answer("a", &job, LIMIT).await, JobState::Waiting);
            assert!(table.ask("a", "second".into()).1.is_none() && job.ticket() == "second");

            state.unwrap().send_replace(last.clone());
            assert_eq!(table.answer("a", &job, LIMIT).await, last);
            assert_eq!(table.ask("a", "third".into()).1.is_some(), runs_again);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_job_is_running_until_it_has_cleaned_up() {
        let table = Table::default();
        let (job, state) = table.ask("a", String::new());
        job.abandoned().await;

        assert!(matches!(table.cancel("a", LIMIT).await, JobState::Running(_)) && job.stop.is_cancelled());
        drop(state);
        assert_eq!(table.cancel("a", LIMIT).await, JobState::Done);
    }
}
