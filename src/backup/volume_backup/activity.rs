//! Who uses which repository: either jobs on nodes, or the leader's maintenance.
//!
//! A job stops by itself when nobody asks for it. So it counts until it has ended, or for [`JOB_LEASE`] after the last
//! request. Times are from a monotonic clock.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use skiff_backup::repositories::Rights;
use skiff_volume_api::backups::RepositoryId;

/// Longer than a node continues a job without requests.
pub const JOB_LEASE: Duration = Duration::from_secs(600);
const REMEMBERED_JOBS_MAX: usize = 4096;

#[derive(Default)]
pub struct Activity(Mutex<State>);

#[derive(Default)]
struct State {
    leases: HashMap<String, Lease>,
    maintained: Option<RepositoryId>,
    /// The maintenance erases nothing any more.
    admits_restores: bool,
    /// The latest jobs of this leader, whose objects may have been deleted.
    own_jobs: VecDeque<String>,
}

struct Lease {
    repository: RepositoryId,
    until: Duration,
}

/// Keeps jobs away from a repository until it is dropped.
pub struct Exclusive<'a>(&'a Activity);

impl Activity {
    /// Begins or renews the lease of a job. `false` during the maintenance of the repository.
    pub fn admit(&self, job: &str, repository: &RepositoryId, rights: Rights, now: Duration) -> bool {
        let mut state = self.state();
        let is_harmless = rights == Rights::Read && state.admits_restores;
        if state.maintained.as_ref() == Some(repository) && !is_harmless {
            return false;
        }

        state.leases.retain(|_, lease| lease.until > now);
        let lease = Lease { repository: repository.clone(), until: now + JOB_LEASE };
        if state.leases.insert(job.to_owned(), lease).is_none() {
            state.own_jobs.truncate(REMEMBERED_JOBS_MAX - 1);
            state.own_jobs.push_front(job.to_owned());
        }
        true
    }

    pub fn release(&self, job: &str) {
        self.state().leases.remove(job);
    }

    pub fn is_own(&self, job: &str) -> bool {
        self.state().own_jobs.iter().any(|own| own == job)
    }

    /// `None` while a job may use the repository, or another repository is maintained.
    pub fn exclude_jobs(&self, repository: &RepositoryId, now: Duration) -> Option<Exclusive<'_>> {
        let mut state = self.state();
        let is_used = state.leases.values().any(|lease| lease.repository == *repository && lease.until > now);
        if is_used || state.maintained.is_some() {
            return None;
        }
        state.maintained = Some(repository.clone());
        state.admits_restores = false;
        Some(Exclusive(self))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Exclusive<'_> {
    /// For a check, which can take hours. A restore takes no lock, so the two do not meet.
    pub fn admit_restores(&self) {
        self.0.state().admits_restores = true;
    }
}

impl Drop for Exclusive<'_> {
    fn drop(&mut self) {
        self.0.state().maintained = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::repository;

    #[test]
    fn jobs_and_maintenance_exclude_each_other() {
        let activity = Activity::default();
        assert!(activity.admit("lost", &repository(), Rights::Append, Duration::ZERO));
        assert!(activity.exclude_jobs(&repository(), JOB_LEASE / 2).is_none());

        let exclusive = activity.exclude_jobs(&repository(), JOB_LEASE).unwrap();
        assert!(!activity.admit("restore", &repository(), Rights::Read, JOB_LEASE));
        exclusive.admit_restores();
        assert!(activity.admit("restore", &repository(), Rights::Read, JOB_LEASE));
        activity.release("restore");
        assert!(!activity.admit("next", &repository(), Rights::Append, JOB_LEASE));
        drop(exclusive);

        assert!(activity.admit("next", &repository(), Rights::Append, JOB_LEASE));
        activity.release("next");
        assert!(activity.exclude_jobs(&repository(), JOB_LEASE).is_some());
        assert!(activity.is_own("next") && !activity.is_own("other"));
    }
}
