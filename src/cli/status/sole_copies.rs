//! The local volumes whose data no other machine has.
//!
//! Nothing is broken yet, so these are warnings. Each cause has one, however many claims it concerns.

use std::path::Path;

use super::report::Problem;
use skiff_backup::repositories::{Destination, VolumeBackupConfig};
use skiff_base::mounts::{self, Mount};
use skiff_base::names::shortened;
use skiff_client::volumes::local::named_node;
use skiff_client::volumes::{Claim, Volume};
use skiff_object::Timestamp;
use skiff_volume_api::backups::{BackupState, SCHEDULE};
use skiff_volume_api::coverage::Exclusion;

pub const NOT_BACKED_UP: &str = "ClaimsNotBackedUp";
pub const ON_OWN_DISK: &str = "DestinationOnOwnDisk";
/// With this file in the destination, its owner says that another machine has a copy of it.
const COPIED_MARKER: &str = "copied-elsewhere";
/// A backup that somebody has asked for stands in for a schedule this long.
const MANUAL_BACKUP_SECS: i64 = 7 * 86_400;
const NAMES_MAX: usize = 5;
/// These file systems are on other machines. An automount has not been used yet, and is a share in all likelihood.
const REMOTE: [&str; 11] = ["9p", "afs", "autofs", "ceph", "cifs", "fuse", "lustre", "nfs", "nfs4", "smb3", "virtiofs"];

/// What the server's settings do for volumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Backups {
    /// What volumes still say of their backups does not count.
    Off,
    On {
        /// Claims without a schedule of their own have one.
        has_schedule: bool,
        /// The destination is on a disk of the machine with this node.
        on_disk_of: Option<String>,
    },
}

impl Backups {
    /// Reads the table of mounts, and blocks. `node` is that of this machine.
    pub fn of(config: Option<&VolumeBackupConfig>, node: &str) -> Self {
        let Some(config) = config else { return Self::Off };
        let is_here = match &config.destination {
            Destination::S3(_) => false,
            Destination::Directory(path) => is_on_own_disk(path) && !path.join(COPIED_MARKER).exists(),
        };
        Self::On { has_schedule: config.schedule.is_some(), on_disk_of: is_here.then(|| node.to_owned()) }
    }
}

/// `bound` are the claims whose volumes are directories of nodes.
pub fn problems(bound: &[(Claim, &Volume)], backups: &Backups, now: Timestamp) -> Vec<Problem> {
    let exclusion = |(claim, volume): &(Claim, &Volume)| Exclusion::of(claim, Some(volume));
    let Backups::On { has_schedule, on_disk_of } = backups else {
        let exposed = bound.iter().filter(|it| matches!(exclusion(it), None | Some(Exclusion::HandWritten)));
        let remedy = "Set `--volume-backups` to a bucket or a NAS with `skiff config set`: see docs/tasks/backup.md.";
        return Vec::from_iter(not_backed_up(exposed.map(|(claim, _)| claim), "have no destination", remedy));
    };

    // The claims that backups cannot cover have warnings of their own.
    let covered = bound.iter().filter(|it| exclusion(it).is_none());
    let (saved, unsaved): (Vec<_>, Vec<_>) = covered.partition(|(claim, volume)| {
        let last = BackupState::of(volume.meta()).and_then(|state| state.last_backup_time);
        *has_schedule
            || claim.meta().annotation(SCHEDULE).is_some()
            || last.is_some_and(|time| now.secs_since(time) < MANUAL_BACKUP_SECS)
    });

    let remedy = "Set `--volume-backup-schedule-cron`, or run `skiff volume backup --all` every week.";
    let mut found = Vec::from_iter(not_backed_up(unsaved.iter().map(|(claim, _)| claim), "have no schedule", remedy));
    if let Some(node) = on_disk_of
        && saved.iter().any(|(_, volume)| named_node(volume).as_ref() == Some(node))
    {
        let message = format!(
            "the volumes of node {node} are not backed up to another machine: the destination is on one of its own disks"
        );
        let remedy = format!(
            "Make the destination a bucket or a mounted share. If you copy the directory to another machine yourself, \
             create the file `{COPIED_MARKER}` in it."
        );
        found.push(Problem::warning(ON_OWN_DISK, message, remedy));
    }
    found
}

fn not_backed_up<'a>(claims: impl Iterator<Item = &'a Claim>, lack: &str, remedy: &str) -> Option<Problem> {
    let mut claims: Vec<&Claim> = claims.collect();
    claims.sort_by_key(|claim| claim.key());
    let first = claims.first()?;

    let names = shortened(claims.iter().map(|claim| format!("{}/{}", claim.namespace(), claim.name())), NAMES_MAX);
    let message = format!("backups {lack}, so the data of these claims is not backed up to another machine: {names}");
    let remedy = format!(
        "{remedy} If a claim needs no backup, say so as in `skiff kubectl -n {} annotate pvc {} {SCHEDULE}=never`.",
        first.namespace(),
        first.name()
    );
    Some(Problem::warning(NOT_BACKED_UP, message, remedy))
}

fn is_on_own_disk(path: &Path) -> bool {
    // Without the table, nothing shows that the directory is on another machine.
    let table = mounts::read().unwrap_or_default();
    let is_remote = |path: &Path| mounts::containing(&table, path).is_some_and(|mount| is_share(&mount));
    // The table comes first, because a share that hangs would block the search for links.
    !is_remote(path) && !path.canonicalize().is_ok_and(|real| is_remote(&real))
}

/// The type of sshfs is `fuse.sshfs`. A disk that a FUSE program drives has `fuseblk`.
fn is_share(mount: &Mount<'_>) -> bool {
    mount.fs_type.split('.').next().is_some_and(|family| REMOTE.contains(&family))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_disk_is_no_other_machine() {
        let is_remote = |fs_type: &str| {
            let table = format!("1 0 8:1 / /mnt rw - {fs_type} source rw");
            is_share(&mounts::containing(&table, Path::new("/mnt/skiff")).unwrap())
        };
        assert!(["nfs4", "cifs", "fuse.sshfs"].into_iter().all(is_remote));
        assert!(!["ext4", "zfs", "fuseblk", "tmpfs"].into_iter().any(is_remote));
    }
}
