//! Erases the data that no backup needs, within the room that the destination has.
//!
//! restic copies what is needed of a pack, and writes the index anew, before it deletes the pack.

use std::collections::HashSet;

use super::Upkeep;
use super::inventory::{Survey, total_bytes};
use crate::repository::RepositoryError;
use skiff_backup::repositories::files::{Aside, File, Folder};
use skiff_object::Timestamp;
use skiff_restic::Error as ResticError;

/// A damaged file and the data of a damaged snapshot stay at least this long, for somebody who needs the rest.
const ASIDE_SECS: i64 = 14 * 24 * 3600;
/// Each round has the room that the one before has freed. The next prune does the rest.
const ROUNDS_MAX: u32 = 12;
/// The packs of a backup are no larger than this.
const PACK_BYTES_MAX: u64 = 16 << 20;

/// Describes the packs that unfinished backups have stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leftovers {
    None,
    /// The next backup does not have to send them again.
    Reusable,
    /// No index lists them, or the destination has no room for the rest.
    Useless,
}

/// Says whether the snapshots in the folder `damaged` allow a prune, which would erase the rest of their data.
#[derive(Debug, PartialEq, Eq)]
pub enum Pruning {
    Allowed,
    /// A snapshot was set aside a short time ago, and the destination has room.
    Postponed,
    /// Only a person may give up this snapshot.
    Blocked(Aside),
}

impl Pruning {
    fn of(aside: &[Aside], wanted: &[&str], has_little_room: bool, now: Timestamp) -> Self {
        let snapshots = || aside.iter().filter(|file| file.is_snapshot);
        if !has_little_room && snapshots().any(|file| age_secs(file, now).abs() < ASIDE_SECS) {
            return Self::Postponed;
        }

        // With a date far in the future, one of two clocks was wrong, and nothing tells the age.
        let is_kept = |file: &&Aside| wanted.contains(&file.id.as_str()) || age_secs(file, now) <= -ASIDE_SECS;
        snapshots().find(is_kept).cloned().map_or(Self::Allowed, Self::Blocked)
    }
}

impl Leftovers {
    fn of(survey: &Survey) -> Self {
        let has_added = |folder: Folder| survey.added.iter().any(|file| file.folder == folder);
        match (has_added(Folder::Data), has_added(Folder::Index)) {
            (false, _) => Self::None,
            (true, true) => Self::Reusable,
            (true, false) => Self::Useless,
        }
    }
}

impl Upkeep<'_> {
    pub async fn has_little_room(&self) -> Result<bool, RepositoryError> {
        Ok(self.files().has_little_room().await?)
    }

    /// Call it only after a backup has failed or was cancelled, since the new packs of another cluster look the same.
    pub async fn leftovers(&self) -> Result<Leftovers, RepositoryError> {
        let files = self.files();
        let leftovers = Leftovers::of(&self.survey().await?);
        if leftovers == Leftovers::Reusable && (files.has_little_room().await? || files.refuses_packs().await?) {
            return Ok(Leftovers::Useless);
        }
        Ok(leftovers)
    }

    /// Prunes the repository if its damaged snapshots allow that. `wanted` has the IDs of those that never expire.
    pub async fn prune(&self, wanted: &[&str], now: Timestamp) -> Result<Pruning, RepositoryError> {
        let files = self.files();
        let aside = files.list_aside().await?;
        let pruning = Pruning::of(&aside, wanted, files.has_little_room().await?, now);
        if pruning != Pruning::Allowed {
            return Ok(pruning);
        }

        self.expect_no_locks().await?;
        for file in aside.iter().filter(|file| age_secs(file, now) >= ASIDE_SECS) {
            files.erase_aside(file).await?;
        }
        self.prune_in_rounds().await?;
        // restic has just found all that the snapshots need, but has not read it.
        let survey = self.survey().await?;
        if survey.touched.is_empty() {
            self.save_inventory(&survey.files).await;
        }
        Ok(pruning)
    }

    async fn prune_in_rounds(&self) -> Result<(), RepositoryError> {
        // Once the destination has refused a write, only what was deleted since is known to be free.
        let mut freed_bytes: Option<u64> = None;
        let mut before = self.files().content().await?;

        for _ in 0..ROUNDS_MAX {
            let free_bytes = self.files().free_bytes().await?.into_iter().chain(freed_bytes).min();
            let limit_bytes = free_bytes.map(|free_bytes| repack_limit(free_bytes, &before));
            let pruned = self.repository.prune(limit_bytes).await;
            let is_refused = matches!(pruned, Err(ResticError::Backend(_))) && freed_bytes.is_none();
            if !is_refused {
                pruned?;
            }

            let after = self.files().content().await?;
            if is_refused {
                freed_bytes = Some(0);
            } else if has_used_up(limit_bytes, &before, &after) {
                freed_bytes = freed_bytes.map(|bytes| bytes + total_bytes(&before).saturating_sub(total_bytes(&after)));
            } else {
                break;
            }
            before = after;
        }
        Ok(())
    }
}

fn age_secs(file: &Aside, now: Timestamp) -> i64 {
    now.as_secs().saturating_sub(file.since_secs)
}

/// Half of the room stays for others who write to the destination.
fn repack_limit(free_bytes: u64, files: &[File]) -> u64 {
    let index_bytes = total_bytes(files.iter().filter(|file| file.folder == Folder::Index));
    free_bytes.saturating_sub(index_bytes) / 2
}

/// Whether the limit may have kept restic from copying a further pack.
fn has_used_up(limit_bytes: Option<u64>, before: &[File], after: &[File]) -> bool {
    let kept: HashSet<&str> = after.iter().map(|file| file.name.as_str()).collect();
    let gone = before.iter().filter(|file| file.folder == Folder::Data && !kept.contains(file.name.as_str()));
    let gone_bytes = total_bytes(gone);
    limit_bytes.is_some_and(|limit_bytes| gone_bytes > 0 && gone_bytes + PACK_BYTES_MAX > limit_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upkeep::inventory::tests::survey;

    const MIB: u64 = 1 << 20;

    #[test]
    fn packs_without_an_index_are_of_no_use_to_the_next_backup() {
        let leftovers = |inventory: Option<&str>, now: &str| Leftovers::of(&survey(inventory, now));
        assert_eq!(leftovers(None, "d10"), Leftovers::Useless);
        assert_eq!(leftovers(Some("d10 i20"), "d10 i20 d30"), Leftovers::Useless);
        assert_eq!(leftovers(Some("d10 i20"), "d10 i20 d30 i40"), Leftovers::Reusable);
        assert_eq!(leftovers(Some("d10 i20"), "d10 i20"), Leftovers::None);
    }

    #[test]
    fn the_rest_of_a_damaged_backup_goes_only_if_it_expires_and_is_old_or_in_the_way() {
        let day = |number: i64| Timestamp::from_secs(number * 24 * 3600);
        let aside = [Aside::named(&format!("{}-snapshots-{}", day(100).as_secs(), "1".repeat(64))).unwrap()];
        let blocked = Pruning::Blocked(aside[0].clone());

        let scheduled = |has_little_room: bool, today: i64| Pruning::of(&aside, &[], has_little_room, day(today));
        assert_eq!(scheduled(false, 113), Pruning::Postponed);
        assert_eq!(scheduled(false, 114), Pruning::Allowed);
        assert_eq!(scheduled(true, 101), Pruning::Allowed);
        assert_eq!(scheduled(false, 0), blocked);

        let manual =
            |has_little_room: bool, today: i64| Pruning::of(&aside, &[&aside[0].id], has_little_room, day(today));
        assert_eq!(manual(false, 113), Pruning::Postponed);
        assert_eq!(manual(false, 500), blocked);
        assert_eq!(manual(true, 101), blocked);
    }

    #[test]
    fn a_prune_copies_what_fits_beside_the_new_index_and_goes_on_while_that_frees_room() {
        // Each file has 40 MiB.
        let before = survey(None, "d10 d20 i30").files;
        assert_eq!([100 * MIB, 10 * MIB].map(|free| repack_limit(free, &before)), [30 * MIB, 0]);

        let after = survey(None, "d10 d40 i50").files;
        assert!(has_used_up(Some(50 * MIB), &before, &after));
        assert!(!has_used_up(Some(1000 * MIB), &before, &after));
        assert!(!has_used_up(None, &before, &after));
        assert!(!has_used_up(Some(0), &before, &before));
    }
}
