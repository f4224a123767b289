//! Who uses which repository: either jobs on nodes, or the leader's maintenance.
//!
//! A job stops by itself when nobody asks for it. So it counts until it has ended, or for [`JOB_LEASE`] after the last
//! request. Times are from a monotonic clock.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::upkeep::Doubt;
use skiff_backup::repositories::Rights;
use skiff_volume_api::backups::RepositoryId;
use skiff_volume_api::jobs::JobState;

/// Longer than a node continues a job without requests.
pub const JOB_LEASE: Duration = Duration::from_secs(600);
const REMEMBERED_JOBS_MAX: usize = 4096;

#[derive(Default)]
pub struct Activity(Mutex<State>);

#[derive(Default)]
struct State {
    leases: HashMap<String, Lease>,
    maintained: HashMap<RepositoryId, Admission>,
    /// The latest jobs of this leader, whose objects may have been deleted.
    own_jobs: VecDeque<String>,
    failures: HashMap<RepositoryId, Failure>,
}

struct Lease {
    repository: RepositoryId,
    until: Duration,
    /// A failure of the job would cast this doubt on the repository.
    doubt: Doubt,
    rights: Rights,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Admission {
    Nobody,
    /// The maintenance erases nothing.
    Restores,
}

/// The last job that has failed. Nodes do not tell whether the repository was the cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    pub time: Duration,
    pub doubt: Doubt,
}

/// Keeps new jobs and other maintenance away from a repository until it is dropped.
pub struct Exclusive<'a> {
    activity: &'a Activity,
    repository: RepositoryId,
}

impl Activity {
    /// Begins or renews the lease of a job. `false` during the maintenance of the repository.
    pub fn admit(&self, job: &str, repository: &RepositoryId, rights: Rights, now: Duration) -> bool {
        let mut state = self.state();
        let is_harmless = |admission: &Admission| rights == Rights::Read && *admission == Admission::Restores;
        if !state.maintained.get(repository).is_none_or(is_harmless) {
            return false;
        }

        state.leases.retain(|_, lease| lease.until > now);
        let doubt = state.leases.get(job).map_or(Doubt::Structure, |lease| lease.doubt);
        let lease = Lease { repository: repository.clone(), until: now + JOB_LEASE, doubt, rights };
        if state.leases.insert(job.to_owned(), lease).is_none() {
            state.own_jobs.truncate(REMEMBERED_JOBS_MAX - 1);
            state.own_jobs.push_front(job.to_owned());
        }
        true
    }

    /// Takes a node's answer. The end of a job ends its lease.
    pub fn observe(&self, job: &str, answer: &JobState, now: Duration) {
        let mut state = self.state();
        match answer {
            JobState::Waiting => (),
            JobState::Running(progress) => {
                let restore = state.leases.get_mut(job).filter(|lease| lease.rights == Rights::Read);
                if let Some(lease) = restore.filter(|_| progress.bytes_done > 0) {
                    lease.doubt = Doubt::Data;
                }
            }
            JobState::BackedUp(_) | JobState::Done | JobState::Differs { .. } => drop(state.leases.remove(job)),
            JobState::Failed { .. } => {
                let Some(Lease { repository, doubt, .. }) = state.leases.remove(job) else { return };
                let doubt = state.failures.get(&repository).map_or(doubt, |earlier| earlier.doubt.max(doubt));
                if state.failures.len() >= REMEMBERED_JOBS_MAX {
                    state.failures.clear();
                }
                state.failures.insert(repository, Failure { time: now, doubt });
            }
        }
    }

    pub fn failure(&self, repository: &RepositoryId) -> Option<Failure> {
        self.state().failures.get(repository).copied()
    }

    pub fn dismiss_failure(&self, repository: &RepositoryId) {
        self.state().failures.remove(repository);
    }

    pub fn is_own(&self, job: &str) -> bool {
        self.state().own_jobs.iter().any(|own| own == job)
    }

    /// Reserves the repository for work that only reads. Jobs may still be running, and restores may start. Returns `None`
    /// if the repository is being maintained.
    pub fn reserve(&self, repository: &RepositoryId) -> Option<Exclusive<'_>> {
        let mut state = self.state();
        if state.maintained.contains_key(repository) {
            return None;
        }
        state.maintained.insert(repository.clone(), Admission::Restores);
        Some(Exclusive { activity: self, repository: repository.clone() })
    }

    /// Keeps all jobs out. Returns `None` while a job may use the repository, or it is being maintained.
    pub fn exclude_jobs(&self, repository: &RepositoryId, now: Duration) -> Option<Exclusive<'_>> {
        self.reserve(repository).filter(|exclusive| exclusive.exclude_jobs(now))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Exclusive<'_> {
    /// Keeps out restores too. Returns `false` while a job may use the repository.
    pub fn exclude_jobs(&self, now: Duration) -> bool {
        let mut state = self.activity.state();
        let is_used = state.leases.values().any(|lease| lease.repository == self.repository && lease.until > now);
        if !is_used {
            state.maintained.insert(self.repository.clone(), Admission::Nobody);
        }
        !is_used
    }

    /// For a check, which can take hours. A restore takes no lock, so the two do not meet.
    pub fn admit_restores(&self) {
        self.activity.state().maintained.insert(self.repository.clone(), Admission::Restores);
    }
}

impl Drop for Exclusive<'_> {
    fn drop(&mut self) {
        self.activity.state().maintained.remove(&self.repository);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::repository;
    use skiff_volume_api::backups::Progress;

    #[test]
    fn only_a_restore_that_fails_in_the_middle_casts_doubt_on_the_data() {
        let doubt = |rights: Rights, bytes_done: u64| {
            let activity = Activity::default();
            for answer in [
                JobState::Running(Progress { bytes_done, bytes_total: 9 }),
                JobState::Failed { message: String::new() },
            ] {
                activity.admit("job", &repository(), rights, Duration::ZERO);
                activity.observe("job", &answer, Duration::ZERO);
            }
            activity.failure(&repository()).unwrap().doubt
        };
        assert_eq!(doubt(Rights::Read, 1), Doubt::Data);
        assert_eq!([doubt(Rights::Read, 0), doubt(Rights::Append, 1)], [Doubt::Structure; 2]);
    }

    #[test]
    fn jobs_and_maintenance_exclude_each_other() {
        let activity = Activity::default();
        assert!(activity.admit("lost", &repository(), Rights::Append, Duration::ZERO));
        assert!(activity.exclude_jobs(&repository(), JOB_LEASE / 2).is_none());

        let exclusive = activity.exclude_jobs(&repository(), JOB_LEASE).unwrap();
        assert!(!activity.admit("restore", &repository(), Rights::Read, JOB_LEASE));
        exclusive.admit_restores();
        assert!(activity.admit("restore", &repository(), Rights::Read, JOB_LEASE));
        activity.observe("restore", &JobState::Done, JOB_LEASE);
        assert!(!activity.admit("next", &repository(), Rights::Append, JOB_LEASE));
        drop(exclusive);

        assert!(activity.admit("next", &repository(), Rights::Append, JOB_LEASE));
        activity.observe("next", &JobState::Done, JOB_LEASE);
        assert!(activity.exclude_jobs(&repository(), JOB_LEASE).is_some());
        assert!(activity.is_own("next") && !activity.is_own("other"));
    }
}
