//! Removes stale locks by restic's rule: a process renews its lock every 5 minutes, so one of 30 minutes has no process.
//!
//! Only the leader applies it, so that the clock of no node matters.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

use super::Upkeep;
use crate::repository::RepositoryError;
use skiff_backup::repositories::files::{Condition, File, Folder};
use skiff_restic::Error as ResticError;
use skiff_volume_api::backups::RepositoryId;

pub const STALE_AFTER: Duration = Duration::from_secs(1800);
/// This many locks of one repository are watched. Further ones are watched when these have gone.
const WATCHED_MAX: usize = 256;

/// Remembers when this leader has first seen each lock, by the monotonic clock. A renewed lock has another name.
///
/// restic goes by the time in a lock, which never passes if the clock of its maker was far ahead.
#[derive(Default)]
pub struct Sightings(Mutex<HashMap<RepositoryId, HashMap<String, Duration>>>);

impl Sightings {
    /// Returns those of the repository's `locks` that nobody has renewed for [`STALE_AFTER`].
    fn note(&self, id: &RepositoryId, locks: &[File], now: Duration) -> Vec<String> {
        let mut all = self.0.lock();
        let before = all.remove(id).unwrap_or_default();
        let sighting = |lock: &File| (lock.name.clone(), before.get(&lock.name).copied().unwrap_or(now));
        let seen: HashMap<String, Duration> = locks.iter().take(WATCHED_MAX).map(sighting).collect();

        let stale =
            seen.iter().filter(|(_, since)| now >= **since + STALE_AFTER).map(|(name, _)| name.clone()).collect();
        if !seen.is_empty() {
            all.insert(id.clone(), seen);
        }
        stale
    }
}

impl Upkeep<'_> {
    pub async fn remove_stale_locks(&self, now: Duration) -> Result<(), RepositoryError> {
        if self.remove_locks_without_restic(now).await? > 0 {
            self.repository.unlock().await?;
        }
        Ok(())
    }

    /// Fails if any restic uses the repository. restic 0.14 itself would ignore a lock that it cannot read.
    pub(super) async fn expect_no_locks(&self) -> Result<(), RepositoryError> {
        let is_locked = self.files().list(Folder::Locks).await?.iter().any(|lock| lock.bytes > 0);
        if is_locked { Err(ResticError::Locked.into()) } else { Ok(()) }
    }

    /// Removes the locks that are altered or that nobody renews, and returns how many locks are left.
    pub async fn remove_locks_without_restic(&self, now: Duration) -> Result<usize, RepositoryError> {
        let files = self.files();
        let locks = files.list(Folder::Locks).await?;
        let stale = self.sightings.note(&self.repository.id, &locks, now);

        let mut left = locks.len();
        for lock in locks.iter().take(WATCHED_MAX) {
            // restic 0.14 ignores a damaged lock; later versions wait for a person. An empty one is being written.
            // An error while reading proves nothing about the lock's process.
            if stale.contains(&lock.name) || (lock.bytes > 0 && files.condition(lock).await? == Condition::Altered) {
                files.remove_lock(&lock.name).await?;
                left -= 1;
            }
        }
        Ok(left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::repository;

    #[test]
    fn a_lock_is_stale_only_after_half_an_hour_without_renewal() {
        let sightings = Sightings::default();
        let stale_at = |minute: u64, names: [&str; 2]| {
            let locks = names.map(|name| File { folder: Folder::Locks, name: name.into(), bytes: 1, stamp: 0 });
            sightings.note(&repository(), &locks, Duration::from_secs(60 * minute))
        };
        assert!(stale_at(600, ["dead", "first"]).is_empty());
        assert!(stale_at(629, ["dead", "renewed"]).is_empty());
        assert_eq!(stale_at(630, ["dead", "renewed"]), ["dead"]);
    }
}
