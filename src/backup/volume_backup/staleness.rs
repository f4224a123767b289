//! Whether a directory that has survived its machine is older than the backups of its volume.

use crate::Context;
use crate::catalog::{Entry, Listing};
use crate::record::{self, Record};
use crate::source::{FindError, listing_of};
use skiff_client::identity::{Identity, Kinship};
use skiff_client::volumes::Claim;
use skiff_object::Timestamp;
use skiff_volume_api::last_change::LastChange;

/// Where a directory has been since the restore of the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Use {
    /// Its node is lost, so no pod has written to it.
    Idle,
    /// Its node has come back, so the backups of this incarnation may be of that very directory.
    Resumed,
}

/// Returns the name of the claim's newest backup if that may have changes which a directory lacks.
pub async fn newer_backup(
    ctx: &Context,
    claim: &Claim,
    directory: Option<LastChange>,
    usage: Use,
) -> Result<Option<String>, FindError> {
    let snap = ctx.cache.snapshot();
    let Some((backups, repository)) = ctx.backups.as_ref().zip(record::repository_of(&snap, claim)) else {
        return Ok(None);
    };
    let identity = Identity::of(&snap).ok_or_else(|| FindError::Unavailable("the cache is not ready".into()))?;
    let records = Record::all_in(&snap, claim.namespace());
    let listing = listing_of(backups, &repository).await?;

    let newest = newest(&listing, &records, &identity, usage, snap.now());
    let lacking = newest.filter(|entry| !has_changes_of(directory, entry, &listing));
    Ok(lacking.map(|entry| entry.record(&records).map_or(entry.name.as_str(), Record::name).to_owned()))
}

fn newest<'a>(
    listing: &'a Listing,
    records: &[Record],
    identity: &Identity,
    usage: Use,
    now: Timestamp,
) -> Option<&'a Entry> {
    let is_earlier_data = |entry: &&Entry| {
        let is_foreign = listing.is_foreign(entry, identity) || entry.record(records).is_some_and(Record::is_foreign);
        !is_foreign && (usage == Use::Idle || entry.kinship(identity) != Some(Kinship::Same))
    };
    listing.entries.iter().filter(is_earlier_data).max_by_key(|entry| entry.rank(now))
}

/// A backup of version 0.4.0 has not recorded its last change, so it is no evidence against a directory. Its start time
/// cannot stand in, or every idle volume would stop the restore.
fn has_changes_of(directory: Option<LastChange>, entry: &Entry, listing: &Listing) -> bool {
    listing.last_changes.get(&entry.id).is_none_or(|needed| directory.is_some_and(|found| found.covers(*needed)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{hour, identity, snapshot_id};

    fn listing(backups: &[&str]) -> Listing {
        let mut listing = Listing::default();
        for (tags, digit) in backups.iter().zip('1'..) {
            let tags: Vec<String> = format!("skiff sequence={digit} {tags}").split(' ').map(String::from).collect();
            listing.add(&snapshot_id(digit), hour(1), &tags, 1);
        }
        listing
    }

    fn is_current(backups: &[&str], directory: Option<LastChange>, usage: Use) -> bool {
        let listing = listing(backups);
        has_changes_of(directory, newest(&listing, &[], &identity("r1"), usage, hour(2)).unwrap(), &listing)
    }

    #[test]
    fn a_directory_needs_the_last_change_of_the_newest_backup() {
        let backups = ["incarnation=c1 last-change=5", "incarnation=c1 last-change=7", "incarnation=r2 last-change=9"];
        let found = [Some(5), Some(7), Some(8), None].map(|nanos| nanos.map(LastChange));
        assert_eq!(found.map(|found| is_current(&backups, found, Use::Idle)), [false, true, true, false]);
    }

    #[test]
    fn a_backup_of_the_old_image_does_not_vouch_for_it() {
        let backups = ["incarnation=c1 last-change=7", "incarnation=r1 last-change=5"];
        assert!(!is_current(&backups, Some(LastChange(5)), Use::Resumed));
    }

    #[test]
    fn a_volume_that_was_idle_before_a_backup_without_the_tag_keeps_its_directory() {
        assert!(is_current(&["incarnation=c1"], Some(LastChange(5)), Use::Idle));
    }
}
