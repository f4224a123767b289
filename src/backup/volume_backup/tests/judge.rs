//! Knows the true history, and says what a restore and retention may do. It reads no revision, time or sequence number.
//!
//! One thing cannot be asked. A copy that goes on from the site's last snapshot, while the site saves nothing more,
//! leaves the same files as a site that has moved to another machine. Its data may be taken for the site's.

use super::server::{BackupFile, Destination, Disk, Reason, SnapshotFile};

/// A point in the true history of the objects and the volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Version(usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author {
    Site,
    /// It was restored or reset, and so has an incarnation of its own.
    Copy,
    /// It has the incarnation of the site, or had it once: a clone, or a machine that was thought lost.
    Twin,
}

#[derive(Debug, thiserror::Error)]
pub enum Fault {
    #[error("the restore takes an older snapshot: {0}")]
    OlderSnapshot(String),
    #[error("the restore takes an older backup: {0}")]
    OlderBackup(String),
    #[error("the restore asks without a reason")]
    NeedlessQuestion,
    #[error("the newest snapshot is deleted")]
    NewestSnapshotDeleted,
    #[error("the newest backup is deleted")]
    NewestBackupDeleted,
    #[error("snapshots never expire: {0:?}")]
    SnapshotsKept(Vec<String>),
    #[error("a backup never expires: {0}")]
    BackupKept(String),
}

#[derive(Default)]
pub struct Judge {
    /// Each version but the first has its predecessor here.
    parents: Vec<Version>,
    /// Versions with which a person has gone back, each with the one that was given up.
    replacements: Vec<(Version, Version)>,
    /// The number and version of the site's last snapshot.
    snapshot: Option<(u64, Version)>,
    /// The site's last backup.
    backup: Option<BackupFile>,
    /// The number of the last backup of the volume that the site had when it last saved anything.
    floor: Option<u64>,
    pub rollbacks: usize,
    /// Copies, clones, damaged files and returns to an older snapshot. Without these and rollbacks, nothing is in doubt.
    pub disturbances: usize,
    pub snapshots: Tally,
    pub backups: Tally,
    /// Retention has kept a backup that no file proves to be the site's.
    pub has_excused_retention: bool,
}

/// A tally counts the choices that the product has made, and those that it has left to a person.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    pub answered: u64,
    pub asked: u64,
}

impl Tally {
    pub fn add(&mut self, other: Self) {
        self.answered += other.answered;
        self.asked += other.asked;
    }

    fn count(&mut self, is_answered: bool) {
        self.add(Self { answered: is_answered.into(), asked: (!is_answered).into() });
    }
}

impl Judge {
    pub fn write(&mut self, version: &mut Version) {
        self.parents.push(*version);
        *version = Version(self.parents.len());
    }

    /// A person restores a snapshot with `version` in place of `given_up`.
    pub(crate) fn go_back(&mut self, version: &mut Version, given_up: Version) {
        self.write(version);
        self.replacements.push((*version, given_up));
    }

    pub(crate) fn has_only_rollbacks(&self) -> bool {
        self.rollbacks > 0 && self.disturbances == 0
    }

    /// Notes what the site has saved in the last event.
    pub fn follow(&mut self, destination: &Destination, site: &Disk, since: u64) {
        let is_new = |number: u64, author: Author| number > since && author == Author::Site;
        if let Some(file) = destination.snapshots.last().filter(|file| is_new(file.number, file.author)) {
            self.snapshot = Some((file.number, file.state.version));
            self.floor = site.last_backup;
        }
        if let Some(file) = destination.backups.last().filter(|file| is_new(file.number, file.author)) {
            self.backup = Some(file.clone());
            self.floor = site.last_backup;
        }
    }

    /// The site's last snapshot, unless it is damaged or gone.
    pub(crate) fn newest_snapshot<'a>(&self, destination: &'a Destination) -> Option<&'a SnapshotFile> {
        let (number, _) = self.snapshot?;
        destination.snapshots.iter().find(|file| file.number == number && file.damage.is_none())
    }

    pub(crate) fn check_snapshot(
        &mut self,
        destination: &Destination,
        chosen: Option<&SnapshotFile>,
    ) -> Result<(), Fault> {
        let Some((number, version)) = self.snapshot else { return Ok(()) };
        self.snapshots.count(chosen.is_some());
        let Some(chosen) = chosen else { return self.check_question() };

        let is_later = chosen.number > number
            && (self.supersedes(chosen.state.version, version) || self.newest_snapshot(destination).is_none());
        if chosen.state.version == version || is_later {
            return Ok(());
        }
        Err(Fault::OlderSnapshot(chosen.saved.name.clone()))
    }

    /// Judges the backup of a cluster that was restored from `snapshot`.
    pub(crate) fn check_backup(
        &mut self,
        destination: &Destination,
        snapshot: &SnapshotFile,
        chosen: Option<&BackupFile>,
    ) -> Result<(), Fault> {
        let Some(floor) = self.floor.filter(|floor| destination.listing.ids.contains(&floor.to_string())) else {
            return Ok(());
        };
        self.backups.count(chosen.is_some());
        let Some(chosen) = chosen else { return self.check_question() };

        let is_of_site = match chosen.author {
            Author::Site => true,
            _ if chosen.number == floor || snapshot.author != Author::Site => true,
            // Nothing tells the backups of the two apart before the site has made one under a new incarnation.
            Author::Twin => {
                destination.backup(&floor.to_string()).incarnation != snapshot.saved.lineage.incarnation
                    || chosen.incarnation == snapshot.saved.lineage.incarnation
            }
            // The site may have been restored from that copy.
            Author::Copy => self.supersedes(snapshot.state.version, chosen.version),
        };
        if is_of_site && chosen.number >= floor { Ok(()) } else { Err(Fault::OlderBackup(chosen.id.clone())) }
    }

    pub(crate) fn check_nothing_is_lost(&self, destination: &Destination) -> Result<(), Fault> {
        if let Some((number, version)) = self.snapshot {
            let stands_for_it =
                |file: &SnapshotFile| file.number >= number && self.supersedes(file.state.version, version);
            if !destination.snapshots.iter().any(stands_for_it) {
                return Err(Fault::NewestSnapshotDeleted);
            }
        }

        let Some(newest) = &self.backup else { return Ok(()) };
        let stands_for_it = |file: &BackupFile| file.number >= newest.number && file.incarnation == newest.incarnation;
        let mut present = destination.listing.ids.iter().map(|id| destination.backup(id));
        if present.any(stands_for_it) { Ok(()) } else { Err(Fault::NewestBackupDeleted) }
    }

    /// Judges retention after the site has run alone for many days, since the file with the number `since`.
    pub(crate) fn check_the_past_has_expired(
        &mut self,
        destination: &Destination,
        site: &Disk,
        since: u64,
    ) -> Result<(), Fault> {
        // Each branch of the history may keep its last snapshot, and the site its last one for a volume.
        let is_due =
            |file: &&SnapshotFile| file.number <= since && file.reason != Reason::Request && file.damage.is_none();
        let kept: Vec<String> =
            destination.snapshots.iter().filter(is_due).map(|file| file.saved.name.clone()).collect();
        if kept.len() > 1 + self.rollbacks + self.disturbances {
            return Err(Fault::SnapshotsKept(kept));
        }

        let present = destination.listing.entries.iter().map(|entry| destination.backup(&entry.id));
        let is_past = |file: &BackupFile| self.is_calm() || self.contains(site.state.version, file.version);
        let kept: Vec<&BackupFile> = present.filter(|file| file.number <= since && is_past(file)).collect();

        // The site has gone over to a copy, and the copy had made a backup before this one of its original. A clone of
        // the original with changes of its own would have left the same files, so nothing proves that erasing is safe.
        let generation =
            |file: &BackupFile| site.state.identity.restores().iter().position(|id| *id == file.incarnation);
        let is_beside_a_copy = |file: &BackupFile| {
            let mut earlier = destination.backups.iter().filter(|other| other.number < file.number);
            earlier.any(|other| other.author != Author::Site && generation(other) > generation(file))
        };
        self.has_excused_retention = !kept.is_empty();
        match kept.into_iter().find(|file| !is_beside_a_copy(file)) {
            Some(file) => Err(Fault::BackupKept(file.id.clone())),
            None => Ok(()),
        }
    }

    fn check_question(&self) -> Result<(), Fault> {
        if self.is_calm() { Err(Fault::NeedlessQuestion) } else { Ok(()) }
    }

    fn is_calm(&self) -> bool {
        self.rollbacks + self.disturbances == 0
    }

    fn supersedes(&self, later: Version, earlier: Version) -> bool {
        let mut replacements = self.replacements.iter().filter(|(version, _)| self.contains(later, *version));
        self.contains(later, earlier) || replacements.any(|(_, given_up)| self.supersedes(*given_up, earlier))
    }

    pub fn contains(&self, mut later: Version, earlier: Version) -> bool {
        while later.0 > earlier.0 {
            later = self.parents[later.0 - 1];
        }
        later == earlier
    }
}
