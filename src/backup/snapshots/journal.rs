//! What a server remembers of its snapshots across restarts, besides the [`Ledger`] of their names.
//!
//! The file lies beside the store, so an older image of the disk brings back an older journal. That is how the server
//! finds out that it has gone back.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::Ledger;
use crate::lineage::{Lineage, Stamp};
use skiff_base::error::ErrorChain;
use skiff_base::fs::{self, FileError};
use skiff_object::Timestamp;

/// What another copy of the cluster has saved expires once this copy has saved on so many days, and that one on none.
/// A wrong clock adds a single day, however wrong it is.
pub const QUIET_DAYS: usize = 7;
const ENDINGS_MAX: usize = 16;
const DAY_SECS: i64 = 86_400;

/// Where the destination lies. A survey at home says nothing about a bucket that the server gets later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Distance {
    /// The destination is the server's private folder.
    AtHome,
    Away,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Journal {
    /// The incarnation in this data directory, for commands that cannot open the store of a running server.
    pub lineage: Option<Lineage>,
    /// The sequence number of this server's last snapshot.
    pub(crate) sequence: i64,
    /// The incarnation of the last survey, with its [`Stamp::began`].
    pub(crate) began: Option<(String, i64)>,
    /// The sequence number of the last snapshot before which the destination had nothing unknown.
    pub(crate) surveyed: i64,
    /// The same for the time in which the destination was the private folder, which goes back with an image of the disk.
    pub(crate) surveyed_at_home: i64,
    /// The incarnation and the member ID of the server at its last survey.
    pub(crate) surveyor: Option<(String, u64)>,
    /// Restores and resets have ended these incarnations on this disk, perhaps on an older image of it.
    pub(crate) endings: Vec<Ending>,
    /// The incarnation of the last snapshot that has reached the destination.
    pub(crate) recorded: String,
    /// The last [`QUIET_DAYS`] days on which a scheduled snapshot has reached the destination.
    pub(crate) days: Vec<Day>,
    /// The next scheduled time after this one is due.
    pub(crate) since: Option<Timestamp>,
    pub(crate) failure: Option<Failure>,
    /// A volume has appeared or moved since the last snapshot for that reason.
    pub(crate) owes_volume_change: bool,
}

/// This disk lacks the state of any snapshot that `server` has saved in `incarnation` after `sequence`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ending {
    pub incarnation: String,
    pub server: u64,
    pub sequence: i64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Day {
    number: i64,
    /// This is the sequence number of the first snapshot of the day.
    sequence: i64,
}

/// The last attempt at a scheduled snapshot, unless it has succeeded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Failure {
    pub time: Timestamp,
    /// Attempts in a row.
    pub count: u32,
    /// This is `None` if the first attempt still runs, or was interrupted.
    pub message: Option<String>,
    /// A snapshot for this scheduled time that has not reached the destination.
    pub file: Option<String>,
}

impl Journal {
    /// `base` is [`crate::Config::ledger`]. `None` if the file is missing or damaged.
    pub fn read(base: &Path) -> Result<Option<Self>, FileError> {
        Ok(fs::read_if_exists(&path(base))?.and_then(|text| serde_json::from_str(&text).ok()))
    }

    /// Notes that a restore or a reset begins the incarnation of `lineage` in this data directory.
    pub fn begin_incarnation(base: &Path, lineage: Lineage) -> Result<(), FileError> {
        Ledger::read(base)?.continued_by(&lineage).write(base);
        Self::read(base)?.unwrap_or_default().restarted(lineage).write(base)
    }

    /// No snapshot is owed, since it would at once hide the one that was restored.
    #[must_use]
    pub fn restarted(&self, lineage: Lineage) -> Self {
        let sequence = self.sequence;
        let ended = self.surveyor.clone().map(|(incarnation, server)| Ending { incarnation, server, sequence });
        let endings = ended.into_iter().chain(self.endings.iter().cloned()).take(ENDINGS_MAX).collect();
        Self { lineage: Some(lineage), sequence, endings, ..Self::default() }
    }

    /// Notes that a snapshot has reached the destination. `level` is given if a survey has found nothing unknown there.
    pub fn count_delivery(&mut self, incarnation: &str, stamp: &Stamp, level: Option<Distance>, now: Timestamp) {
        incarnation.clone_into(&mut self.recorded);
        match level {
            Some(Distance::AtHome) => self.surveyed_at_home = stamp.sequence,
            Some(Distance::Away) => self.surveyed = stamp.sequence,
            None => return,
        }

        let number = now.as_secs().div_euclid(DAY_SECS);
        if stamp.is_scheduled && self.days.iter().all(|day| day.number != number) {
            self.days.push(Day { number, sequence: stamp.sequence });
            self.days.drain(..self.days.len().saturating_sub(QUIET_DAYS));
        }
    }

    /// The sequence number of the last snapshot before which such a destination had nothing unknown.
    pub(crate) fn surveyed(&self, distance: Distance) -> i64 {
        match distance {
            Distance::AtHome => self.surveyed.max(self.surveyed_at_home),
            Distance::Away => self.surveyed,
        }
    }

    /// This server has saved on [`QUIET_DAYS`] days since every snapshot below this sequence number.
    pub(crate) fn quiet_before(&self) -> Option<i64> {
        self.days.first().filter(|_| self.days.len() >= QUIET_DAYS).map(|day| day.sequence)
    }

    /// A full disk must not stop snapshots to another one. The next write includes what this one could not store.
    pub(crate) fn store(&self, base: &Path) {
        if let Err(error) = self.write(base) {
            tracing::warn!(error = %ErrorChain(&error), "cannot record the state of this server's snapshots");
        }
    }

    fn write(&self, base: &Path) -> Result<(), FileError> {
        fs::write_atomic(&path(base), serde_json::json!(self).to_string().as_bytes(), 0o600)
    }
}

fn path(base: &Path) -> PathBuf {
    base.with_extension("json")
}
