//! Which backup of a claim is the newest, and which one a restore takes unless it names one. Pure.
//!
//! The leader decides from a repository and `skiff volume` from the objects, both by these rules.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::backups::{Consistency, FREEZE_TIMEOUT, Parts};
use skiff_base::duration::parse_setting;
use skiff_object::{Meta, ObjectRef, Timestamp};

/// Label of a backup that another copy of the cluster has made. It is restored only by name, and never expires.
pub const FOREIGN: &str = "volume.skiff.io/foreign";
/// Annotation of a restore or move whose backup a command has chosen from the objects. They may not show what the
/// repository has, so the leader confirms the choice.
pub const DEFAULT_BACKUP: &str = "volume.skiff.io/default-backup";
/// With this annotation of a restore or move, nobody has chosen the cluster's snapshot. So nobody has decided against
/// the newer backups of another copy of the cluster either.
pub const UNASKED: &str = "volume.skiff.io/snapshot-chosen-automatically";
/// Later times than this after now are those of a wrong clock.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(300);

const NAMED_FLAWS_MAX: usize = 3;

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

/// Why a backup may not have the data that was saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// The repository has the file of its snapshot, but restic leaves that out of its list.
    Unreadable,
    /// The cluster has a record of it, but the repository has no file.
    Missing,
    /// Another program has written its snapshot, so no guarantee is known.
    Altered,
    /// Two copies of the cluster have run side by side, and the backup may not be of the one that is restored.
    Contested,
}

/// The newest data may be in a flawed backup. Only a person may go back to older data.
#[derive(Debug, PartialEq, Eq)]
pub struct Doubt {
    /// The names of the backups that a restore would prefer if they were whole, the best first.
    pub flawed: Vec<(String, Flaw)>,
    /// The name of the best backup without a known flaw.
    pub whole: Option<String>,
}

/// A backup that was completed once.
pub struct Candidate<T> {
    pub name: String,
    pub backup: Result<T, Flaw>,
    pub rank: Rank,
    pub consistency: Option<Consistency>,
    pub is_foreign: bool,
}

impl Rank {
    /// Nothing tells when the backup was made, so it may be the newest.
    pub const UNKNOWN: Self = Self { is_credible: true, sequence: i64::MAX };
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unreadable => "is damaged: restic cannot read the file of its snapshot",
            Self::Missing => "is missing from the repository",
            Self::Altered => "was rewritten, as by `restic repair snapshots`, and may lack data",
            Self::Contested => "may have the data of another copy of this cluster",
        })
    }
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, flaw) in self.flawed.iter().take(NAMED_FLAWS_MAX) {
            write!(f, "the backup {name} {flaw}; ")?;
        }
        let contested = self.flawed.iter().find(|(_, flaw)| *flaw == Flaw::Contested);
        if let Some((name, _)) = contested {
            write!(f, "the backup {name} is the newest that is whole: to take it, restore with --backup {name}; ")?;
        }
        match &self.whole {
            Some(name) => write!(f, "to go back to the earlier backup {name}, restore with --backup {name}"),
            None if contested.is_some() => f.write_str("the claim has no backup that is surely this cluster's"),
            None => f.write_str("the claim has no whole backup"),
        }
    }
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
///
/// Fails if a flawed backup would have won.
pub fn default_source<T>(candidates: impl IntoIterator<Item = Candidate<T>>, claim: &Meta) -> Result<Option<T>, Doubt> {
    let mut own: Vec<Candidate<T>> = candidates.into_iter().filter(|candidate| !candidate.is_foreign).collect();
    // A rewritten backup has the rank of its original, which wins while it is there.
    own.sort_by_key(|it| (!is_too_weak(it.consistency, claim), it.rank, it.backup.is_ok()));

    let mut flawed = Vec::new();
    for Candidate { name, backup, .. } in own.into_iter().rev() {
        match backup {
            Ok(backup) if flawed.is_empty() => return Ok(Some(backup)),
            Ok(_) => return Err(Doubt { flawed, whole: Some(name) }),
            Err(flaw) => flawed.push((name, flaw)),
        }
    }
    if flawed.is_empty() { Ok(None) } else { Err(Doubt { flawed, whole: None }) }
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

    /// Each word is the sequence number of a backup, and letters: `l`ive, `f`oreign, `d`amaged.
    fn choice<'a>(freeze_timeout: &str, backups: &'a str) -> Result<Option<&'a str>, Doubt> {
        let claim = json!({"annotations": {FREEZE_TIMEOUT: freeze_timeout}});
        let candidates = backups.split(' ').map(|word| Candidate {
            name: word.into(),
            backup: if word.contains('d') { Err(Flaw::Unreadable) } else { Ok(word) },
            rank: rank(word.trim_end_matches(char::is_alphabetic).parse().ok(), 0),
            consistency: Some(if word.contains('l') { Consistency::Live } else { Consistency::Frozen }),
            is_foreign: word.contains('f'),
        });
        default_source(candidates, &serde_json::from_str(&claim.to_string()).unwrap())
    }

    fn source<'a>(freeze_timeout: &str, backups: &'a str) -> Option<&'a str> {
        choice(freeze_timeout, backups).unwrap()
    }

    #[test]
    fn a_flawed_backup_stops_the_choice_only_if_it_would_have_won() {
        let doubt = choice("10s", "1 2 3d 4l").unwrap_err();
        assert_eq!(doubt, Doubt { flawed: vec![("3d".into(), Flaw::Unreadable)], whole: Some("2".into()) });
        assert_eq!(choice("10s", "1d").unwrap_err().whole, None);

        for backups in ["1d 2", "2 2d", "2 3df", "2 3dl"] {
            assert_eq!(source("10s", backups), Some("2"), "{backups}");
        }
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
