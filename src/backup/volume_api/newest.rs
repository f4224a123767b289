//! Which backup of a claim is the newest, and which one a restore takes unless it names one. Pure.
//!
//! The leader decides from a repository and `skiff volume` from the objects, both by these rules.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::backups::{Consistency, FREEZE_TIMEOUT, Parts};
use skiff_base::duration::parse_setting;
use skiff_object::{Meta, ObjectRef, Timestamp};

/// Label of a backup that another copy of the cluster has made. It is restored only by name, and never expires.
pub const FOREIGN: &str = "volume.skiff.io/foreign";
/// Later times than this after now are those of a wrong clock.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(300);

/// `status.provenance` of a VolumeBackup: who has made the backup, and after which others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Provenance {
    /// Empty for a backup of a version before 0.4.
    pub incarnation: String,
    /// Greater than that of every backup that the repository had before, whatever the clocks said. It is at least the
    /// time in seconds, so that it can be compared with the time of a backup that has no sequence number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence: Option<i64>,
}

/// Orders the backups of one repository from the oldest to the newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    /// False if only its time places the backup, and that time is in the future.
    is_credible: bool,
    sequence: i64,
}

/// A completed backup that a restore could take.
pub struct Candidate<T> {
    pub backup: T,
    pub rank: Rank,
    pub consistency: Option<Consistency>,
    pub is_foreign: bool,
}

impl Provenance {
    /// `None` until the leader has recorded it.
    pub fn of(backup: &ObjectRef) -> Option<Self> {
        #[derive(Default, Deserialize)]
        struct Status {
            provenance: Option<Provenance>,
        }
        Parts::<serde_json::Value, Status>::read(backup).ok()?.status.provenance
    }

    /// The provenance of a new backup, which ranks above all the `earlier` backups.
    pub fn next(incarnation: &str, earlier: impl IntoIterator<Item = Rank>, now: Timestamp) -> Self {
        let sequence = earlier.into_iter().map(|rank| rank.sequence.saturating_add(1)).fold(now.as_secs(), i64::max);
        Self { incarnation: incarnation.to_owned(), sequence: Some(sequence) }
    }

    pub fn rank(&self, start_time: Timestamp, now: Timestamp) -> Rank {
        match self.sequence {
            Some(sequence) => Rank { is_credible: true, sequence },
            None => Rank { is_credible: start_time.since(now) <= CLOCK_SKEW_MAX, sequence: start_time.as_secs() },
        }
    }
}

/// Whether a backup guarantees less than its claim asks for. Only a claim that turns the freeze off asks for `Live`.
pub fn is_too_weak(consistency: Option<Consistency>, claim: &Meta) -> bool {
    let freeze_timeout = claim.annotation(FREEZE_TIMEOUT).and_then(parse_setting);
    consistency == Some(Consistency::Live) && freeze_timeout != Some(Duration::ZERO)
}

/// The cluster's newest backup that is as consistent as the claim asks for, or else its newest one.
pub fn default_source<T>(candidates: impl IntoIterator<Item = Candidate<T>>, claim: &Meta) -> Option<T> {
    let own = candidates.into_iter().filter(|candidate| !candidate.is_foreign);
    let best = own.max_by_key(|candidate| (!is_too_weak(candidate.consistency, claim), candidate.rank))?;
    Some(best.backup)
}

#[cfg(test)]
mod tests {
    use skiff_object::tree::json;

    use super::*;

    const NOW: i64 = 10_000;

    fn rank(sequence: Option<i64>, start_secs: i64) -> Rank {
        let provenance = Provenance { sequence, ..Provenance::default() };
        provenance.rank(Timestamp::from_secs(start_secs), Timestamp::from_secs(NOW))
    }

    /// Each word is the sequence number of a backup, and letters: `l`ive, `f`oreign.
    fn source<'a>(freeze_timeout: &str, backups: &'a str) -> Option<&'a str> {
        let claim = json!({"annotations": {FREEZE_TIMEOUT: freeze_timeout}});
        let candidates = backups.split(' ').map(|word| Candidate {
            backup: word,
            rank: rank(word.trim_end_matches(char::is_alphabetic).parse().ok(), 0),
            consistency: Some(if word.contains('l') { Consistency::Live } else { Consistency::Frozen }),
            is_foreign: word.contains('f'),
        });
        default_source(candidates, &serde_json::from_str(&claim.to_string()).unwrap())
    }

    #[test]
    fn a_backup_is_newer_than_all_before_it_whatever_the_clocks_said() {
        let earlier = [rank(Some(NOW + 9000), NOW + 9000), rank(None, NOW + 50_000), rank(None, NOW - 5)];
        for clock in [0, NOW] {
            let next = Provenance::next("c1", earlier, Timestamp::from_secs(clock));
            assert!(earlier.iter().all(|old| *old < rank(next.sequence, clock)));
        }
    }

    #[test]
    fn backups_of_earlier_versions_are_placed_by_a_time_that_can_be_true() {
        assert!(rank(None, NOW - 10) > rank(Some(NOW - 20), NOW - 20), "made after a rollback");
        assert!(rank(None, NOW - 10) > rank(None, NOW + 9000));
    }

    #[test]
    fn an_unwanted_live_backup_does_not_displace_a_consistent_one() {
        assert_eq!(source("10s", "1 2 3l"), Some("2"));
        assert_eq!(source("10s", "1l 2l"), Some("2l"));
        assert_eq!(source("0s", "1 2 3l"), Some("3l"));
    }

    #[test]
    fn a_backup_of_another_copy_is_never_the_default() {
        assert_eq!(source("10s", "1l 2f"), Some("1l"));
        assert_eq!(source("10s", "1f"), None);
    }
}
