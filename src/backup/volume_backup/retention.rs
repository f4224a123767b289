//! Which scheduled backups of a claim have expired. Pure.

use std::collections::HashSet;
use std::time::Duration;

use crate::catalog::{Entry, Listing};
use crate::record::Record;
use skiff_backup::journal::QUIET_DAYS;
use skiff_backup::repositories::{Retention, day};
use skiff_backup::timetable::is_future;
use skiff_client::identity::{Identity, Kinship};
use skiff_object::Timestamp;
use skiff_volume_api::backups::Consistency;

/// After backups have come back from the repository, their maker may still be running. It has the time of this many
/// backups to show that.
const BACKUPS_AFTER_RECOVERY: usize = 3;
/// A volume that has shrunk to less than this fraction may have lost its data.
const SHRINKAGE: u64 = 10;
/// For this long, a backup of another cluster counts as a sign that it is running.
const SHARED_FOR: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// This cluster has seen the job complete.
    Own,
    /// The object came back from the repository.
    Recovered,
    /// An ancestor of this incarnation has made it, and may still run and rely on it.
    Inherited,
}

pub struct Candidate {
    pub entry: Entry,
    pub origin: Origin,
}

/// Whether another copy of the cluster seems to use the repository of `records`.
pub fn is_shared(records: &[Record], now: Timestamp) -> bool {
    records.iter().filter(|record| record.is_foreign()).any(|record| {
        // The clock of that copy may be years ahead.
        let found = record.object.meta().creation_timestamp.filter(|_| record.recovered_snapshot().is_some());
        now.since(found.map_or(record.end_time(), |found| found.min(record.end_time()))) < SHARED_FOR
    })
}

/// The backups that retention may count and forget: those that this incarnation or its past has provably made.
pub fn candidates(listing: &Listing, records: &[Record], identity: &Identity) -> Vec<Candidate> {
    let candidate = |entry: &Entry| {
        let record = entry.record(records).filter(|record| !record.is_foreign() && !record.spec.forget)?;
        let is_recovered = record.recovered_snapshot().is_some();
        let origin = match entry.kinship(identity) {
            Some(Kinship::Same) if is_recovered => Origin::Recovered,
            Some(Kinship::Same) => Origin::Own,
            Some(Kinship::Ancestor) if !listing.is_foreign(entry, identity) => Origin::Inherited,
            Some(Kinship::Ancestor | Kinship::Other) => return None,
            // Without tags, only the object tells who has made it.
            None if is_recovered => return None,
            None if identity.restores().is_empty() => Origin::Own,
            None => Origin::Inherited,
        };

        // restic before 0.17 lists no sizes. The leader's clock dates backups that several nodes have made.
        let entry = Entry { bytes: entry.bytes.max(record.status.bytes), time: record.end_time(), ..entry.clone() };
        Some(Candidate { entry, origin })
    };
    listing.entries.iter().filter_map(candidate).collect()
}

/// The IDs of the snapshots to forget. Days, weeks and months are those of UTC, and count only if they have a backup.
pub fn expired(mut backups: Vec<Candidate>, retention: &Retention, now: Timestamp) -> Vec<String> {
    // One from a clock that was ahead would count as the newest, and push out those that are.
    backups.retain(|backup| backup.entry.is_scheduled && !is_future(backup.entry.time, now));
    backups.sort_by_key(|backup| std::cmp::Reverse(backup.entry.rank(now)));
    if backups.iter().take(BACKUPS_AFTER_RECOVERY).any(|backup| backup.origin == Origin::Recovered) {
        return Vec::new();
    }

    // Inherited backups count once this incarnation has backups of enough later days, which it keeps as its proof.
    let mut retention = *retention;
    if let Some(later) = backups.iter().position(|backup| backup.origin == Origin::Inherited) {
        retention.daily = retention.daily.max(QUIET_DAYS.try_into().unwrap_or(u32::MAX));
        let days: HashSet<String> = backups[..later].iter().map(|backup| day(backup.entry.time)).collect();
        if days.len() < QUIET_DAYS {
            backups.retain(|backup| backup.origin != Origin::Inherited);
        }
    }
    let entries: Vec<&Entry> = backups.iter().map(|backup| &backup.entry).collect();

    // The consistent backups also count by themselves, so that a Live one takes the place of none of them.
    let has_guarantee = |entry: &&Entry| entry.consistency.is_some_and(|level| level != Consistency::Live);
    let consistent: Vec<&Entry> = entries.iter().copied().filter(has_guarantee).collect();
    let mut kept = retained(&entries, &retention);
    kept.extend(retained(&consistent, &retention));

    // Nor does a run of backups of an emptied volume replace the last that is worth restoring.
    let largest = entries.iter().map(|entry| entry.bytes).max().unwrap_or(0);
    let is_full = |entry: &&Entry| entry.bytes >= largest.div_ceil(SHRINKAGE);
    for newest_first in [&entries, &consistent] {
        kept.extend(newest_first.iter().copied().find(is_full).map(|entry| entry.id.as_str()));
    }

    entries.iter().filter(|entry| !kept.contains(entry.id.as_str())).map(|entry| entry.id.clone()).collect()
}

/// The IDs that the policy keeps.
fn retained<'a>(newest_first: &[&'a Entry], retention: &Retention) -> HashSet<&'a str> {
    let last = newest_first.iter().take(usize::try_from(retention.last).unwrap_or(usize::MAX).max(1));
    last.chain(retention.newest_of_periods(newest_first, |entry| entry.time)).map(|entry| entry.id.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::hour;
    use skiff_volume_api::newest::Provenance;

    /// Each word is the hour of a backup, and letters: `m`anual, `l`ive, `e`mpty, `r`ecovered, `i`nherited, `n`ewest
    /// by its sequence number.
    fn check(retention: &str, backups: &str) -> String {
        let entry = |word: &str| Entry {
            id: word.into(),
            time: hour(word.trim_end_matches(char::is_alphabetic).parse().unwrap()),
            bytes: if word.contains('e') { 0 } else { 1000 },
            name: String::new(),
            job: String::new(),
            is_scheduled: !word.contains('m'),
            consistency: Some(if word.contains('l') { Consistency::Live } else { Consistency::Frozen }),
            provenance: Provenance { sequence: word.contains('n').then_some(i64::MAX), ..Provenance::default() },
        };
        let candidates = backups.split(' ').map(|word| Candidate {
            entry: entry(word),
            origin: match word {
                _ if word.contains('r') => Origin::Recovered,
                _ if word.contains('i') => Origin::Inherited,
                _ => Origin::Own,
            },
        });
        expired(candidates.collect(), &retention.parse().unwrap(), hour(2000)).join(" ")
    }

    #[test]
    fn the_newest_of_each_period_is_kept() {
        assert_eq!(check("2", "1 2 3 4"), "2 1");
        assert_eq!(check("last=1,daily=3", "1 25 26 49 50 200"), "49 25 1");
        assert_eq!(check("last=1,weekly=2", "1 95 96 97"), "96 1");
        assert_eq!(check("last=1,monthly=2", "1 743 744 745"), "744 1");
    }

    #[test]
    fn manual_backups_and_those_of_a_wrong_clock_neither_expire_nor_count() {
        assert_eq!(check("1", "1m 2 3 4m 9000"), "2");
    }

    #[test]
    fn weaker_or_empty_backups_do_not_push_out_the_last_good_one() {
        assert_eq!(check("1", "1 2 3l 4l"), "3l 1");
        assert_eq!(check("1", "1 2 3e 4e"), "3e 1");
        assert_eq!(check("1", "1 2l 3e 4le"), "");
        assert_eq!(check("last=1,daily=3", "1 2 3l 25 26l"), "1");
    }

    #[test]
    fn the_newest_backup_stays_although_its_clock_was_behind() {
        assert_eq!(check("1", "1n 100 200"), "200 100");
    }

    #[test]
    fn inherited_backups_expire_after_own_ones_of_seven_days() {
        assert_eq!(check("1", "1i 2i 3 4 24 48 72 96 120"), "3");
        assert_eq!(check("1", "1i 2i 4 24 48 72 96 120 144"), "2i 1i");
        assert_eq!(check("1", "4 24 48 72 96 120 144"), "120 96 72 48 24 4");
        assert_eq!(check("1", "1i 2i 3 1900"), "", "the clock has jumped");
    }

    #[test]
    fn recovered_backups_expire_only_after_several_own_ones() {
        assert_eq!(check("1", "1r 2r 3 4"), "");
        assert_eq!(check("1", "1r 2r 3 4 5"), "4 3 2r 1r");
    }
}
