//! The directories that moves and restores have replaced. Each stays for a day, unless its disk runs short.
//!
//! A file in the kubelet's directory is the permission to erase one, and names it by path and inode. Without the file, or
//! with another directory at the path, nothing is erased. Each erasure also needs a recent release by the leader, which
//! knows whether the new directory still exists. A node without a leader therefore keeps its old directories.
//! The directories of [`deleted`] volumes need no release.

pub(crate) mod deleted;

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::copies::{check_room, missing_bytes};
use crate::disk::{Disk, Size, size_of};
use crate::operations::NOT_ERASED;
use crate::quota::Projects;
use crate::volume_dir::{VolumeDir, id_of, if_exists};
use crate::{blocking, closed, mounts, operations, provision, quota};
use skiff_base::beneath::Dir;
use skiff_base::room::{self, Kind};
use skiff_volume_api::mirror::{OldDirectory, Replacement};

/// In the kubelet's directory.
const DIR: &str = "old-volume-directories";
const KEPT_SECONDS: u64 = 24 * 3600;
/// A disk is short when this share of its bytes or inodes is used. By default, pods are evicted at 95 %.
const SHORT_AT_PERCENT: u64 = 90;
/// The leader repeats a release every few seconds.
const RELEASE_LIFETIME: Duration = Duration::from_secs(30);
/// A failed erasure is repeated several times within this.
const FAULT_LIFETIME: Duration = Duration::from_secs(90);
/// How often the time that has passed is written. A restart forgets the rest, so it only lengthens the day.
const COUNT_PERIOD: Duration = Duration::from_secs(600);

/// Held while a record is changed or acted on, so that no pod gets a directory whose erasure is about to begin.
static RECORDS_LOCK: Mutex<()> = Mutex::new(());
/// The time of each old directory's last release, by the file of its record.
static RELEASES: Mutex<BTreeMap<PathBuf, Instant>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    #[serde(flatten)]
    directory: OldDirectory,
    identity: Identity,
    /// Whether time has been counted. The first count includes time from before the record.
    is_counting: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deleted: Option<deleted::Origin>,
}

/// Identifies a directory. The device is left out, because its number may change with a reboot.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Identity {
    inode: u64,
    created: Option<Duration>,
}

impl Identity {
    fn of(meta: &Metadata) -> Self {
        let created = meta.created().ok().and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
        Self { inode: meta.ino(), created }
    }
}

impl Record {
    fn path(&self) -> &Path {
        Path::new(&self.directory.path)
    }

    /// Not in the directory, where the kernel reports its quota.
    fn parent(&self) -> &Path {
        self.path().parent().unwrap_or(self.path())
    }

    /// Whether its path still leads to the directory that was retired. An error says no, which erases nothing.
    fn is_present(&self) -> bool {
        identity_at(self.path()).is_ok_and(|found| found == Some(self.identity))
            && closed::renamed::is_renamed(self.path()).is_ok_and(|is_renamed| !is_renamed)
    }
}

/// Begins the day of a directory that a verified copy has replaced. Idempotent. Blocks.
pub(crate) fn retire(state: &Path, path: &Path, volume: &str, replacement: &Replacement) -> io::Result<()> {
    let Some(identity) = identity_at(path)? else { return provision::erase(state, path) };
    // It could not be erased, and the directory that replaces it lacks what is mounted there.
    if mounts::has_mounts_below(path)? {
        return Err(io::Error::other(format!("something is mounted in {}", path.display())));
    }

    let bytes = size_of(&path.canonicalize()?).bytes;
    let directory = OldDirectory {
        path: path.display().to_string(),
        volume: volume.into(),
        replacement: replacement.clone(),
        bytes,
        seconds_left: KEPT_SECONDS,
    };
    let record = Record { directory, identity, is_counting: false, deleted: None };

    let alone = lock();
    if read(&file_of(state, path))?.is_none_or(|known| known.identity != identity) {
        match write(state, &record) {
            // A full disk is a reason to move a volume away, and must not keep it there.
            Err(_) if is_short(record.parent()) => return erase(state, &record),
            written => written?,
        }
    }
    drop(alone);

    // The leader repeats the release, and logs a failure.
    let _ = release(state, path);
    Ok(())
}

/// The inode and the birth time of the directory at `path`, as a text. Blocks.
pub(crate) fn identify(path: &Path) -> io::Result<Option<String>> {
    Ok(identity_at(path)?.map(|it| format!("{}/{}", it.inode, it.created.unwrap_or_default().as_nanos())))
}

/// Lists the old directories on the file system on which `path` is or would be. An empty path lists all. Blocks.
pub(crate) fn list(state: &Path, path: &Path) -> io::Result<Vec<OldDirectory>> {
    let near = path.ancestors().skip(1).find(|dir| dir.exists());
    let mut all = records(state)?;
    all.retain(|record| record.deleted.is_none());
    all.retain(|record| record.is_present() && near.is_none_or(|near| shares_disk(record.parent(), near)));
    Ok(all.into_iter().map(|record| record.directory).collect())
}

/// Returns the paths of all, also those of deleted volumes. Blocks.
pub(crate) fn paths(state: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(records(state)?.iter().filter(|record| record.is_present()).map(|record| record.path().to_owned()).collect())
}

/// Withdraws the permission to erase the old directory that is `path` or contains it. Blocks.
pub(crate) fn keep_within(state: &Path, path: &Path) -> io::Result<()> {
    // Links give a directory several paths.
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let contains_path =
        |record: &&Record| path.starts_with(record.path()) || real(path).starts_with(real(record.path()));

    // Without the lock at first, so that no other pod waits for an erasure.
    for record in records(state)?.iter().filter(contains_path) {
        let _alone = lock();
        forget(state, record)?;
        tracing::info!(path = %record.path().display(), "an old directory is needed again, and will not be erased");
    }
    Ok(())
}

/// Renames the old directory at `path`, where a `pathPattern` puts a new volume that must not get its files. Blocks.
pub(crate) fn set_aside(state: &Path, path: &Path) -> io::Result<()> {
    if file_of(state, path).exists() {
        let _alone = lock();
        if let Some(record) = read(&file_of(state, path))?.filter(Record::is_present) {
            let name = format!("pvc-old-{}-{}", id_of(path), record.identity.inode);
            let (parent, _) = record.directory.path.rsplit_once('/').ok_or(io::ErrorKind::InvalidInput)?;
            let mut renamed = record.clone();
            renamed.directory.path = format!("{parent}/{name}");

            // After a crash in between, the directory has no record and stays.
            VolumeDir::at(path)?.rename(name.as_ref())?;
            move_quota(state, record.path(), renamed.path())?;
            write(state, &renamed)?;
            forget(state, &record)?;
        }
    }
    keep_within(state, path)
}

/// Erases the old directory at `path` if its day is over or its disk is short. The caller has just seen the directory
/// that replaces it. Blocks.
pub(crate) fn release(state: &Path, path: &Path) -> io::Result<()> {
    let alone = lock();
    let Some(record) = read(&file_of(state, path))? else { return Ok(()) };
    if record.directory.seconds_left == 0 {
        return erase(state, &record);
    }
    releases().insert(file_of(state, path), Instant::now());
    drop(alone);

    // skiff's own work may give its space back, and is not stopped for a disk that has no pressure yet.
    if room::is_unpacking_on(record.parent()) || (!room::is_idle() && shares_disk(record.parent(), state)) {
        return Ok(());
    }
    erase_while(state, |other| other.path() == record.path() && is_short(other.parent()))
}

/// Like [`check_room`], but first erases old directories if that makes enough room. Blocks.
pub(crate) fn make_room(state: &Path, draft: &Dir, bytes: u64) -> io::Result<()> {
    let Err(full) = check_room(draft, bytes) else { return Ok(()) };
    let dir = draft.handle();
    let missing = || Disk::of(&dir).map_or(0, |disk| missing_bytes(&dir, disk, bytes));

    let all = records(state)?;
    let erasable = all.iter().filter(|it| is_released(state, it) && shares_disk(it.parent(), &dir));
    let held: u64 = erasable.map(|it| it.directory.bytes).sum();
    if held < missing() {
        return Err(full);
    }
    erase_while(state, |record| shares_disk(record.parent(), &dir) && missing() > 0)?;
    check_room(draft, bytes)
}

/// Erases the oldest on the file system of `dir`, before pods are evicted for its space. Returns whether it has. Blocks.
pub fn erase_oldest_beside(state: &Path, dir: &Path) -> io::Result<bool> {
    let before = records(state)?.len();
    let has_erased = || records(state).is_ok_and(|left| left.len() < before);
    erase_while(state, |record| shares_disk(record.parent(), dir) && !has_erased())?;
    Ok(has_erased())
}

/// Returns what has to stay free on `disk`, which is that of `dir`, so that no old directory is erased early. Blocks.
pub(crate) fn reserve_on(state: &Path, dir: &Path, disk: &Disk) -> io::Result<Size> {
    let has_any = records(state)?.iter().any(|record| record.is_present() && shares_disk(record.parent(), dir));
    // On a disk that is short already, a reserve would save nothing, and cost each backup its consistency.
    let percent = if has_any && !is_short(dir) { 100 - SHORT_AT_PERCENT } else { 0 };
    Ok(Size { bytes: disk.capacity_bytes / 100 * percent, inodes: disk.inodes / 100 * percent })
}

/// Counts the time of the old directories by the monotonic clock.
pub(crate) async fn run(state: &Path) {
    loop {
        tokio::time::sleep(COUNT_PERIOD).await;
        if let Err(error) = blocking(state, |state| count(state, COUNT_PERIOD)).await {
            tracing::warn!(%error, "cannot count the time of the old directories of volumes, so they stay longer");
        }
    }
}

/// Subtracts `time` from each record, and forgets the directories that were removed or renamed by hand.
fn count(state: &Path, time: Duration) -> io::Result<()> {
    let _alone = lock();
    for mut record in records(state)? {
        // Without its parent, its disk may be mounted later.
        if VolumeDir::find(record.path())?.is_none() {
            continue;
        }
        if !record.is_present() {
            forget(state, &record)?;
            continue;
        }
        if record.is_counting {
            record.directory.seconds_left = record.directory.seconds_left.saturating_sub(time.as_secs());
        }
        write(state, &Record { is_counting: true, ..record })?;
    }
    Ok(())
}

/// The oldest first. One that cannot be erased does not hold up the others.
fn erase_while(state: &Path, is_in_the_way: impl Fn(&Record) -> bool) -> io::Result<()> {
    let mut result = Ok(());
    for record in records(state)? {
        if !is_in_the_way(&record) {
            continue;
        }
        // Scratch files never outrank a user's data.
        if is_released(state, &record) && !room::clear_disk(record.parent(), Kind::Restic, &|| is_in_the_way(&record)) {
            continue;
        }
        let _alone = lock();
        // Meanwhile, it may have been taken back, or another thread may have made room.
        if is_released(state, &record) && record.is_present() && is_in_the_way(&record) {
            tracing::warn!(path = %record.path().display(), "erasing an old directory early: its disk is short of space");
            result = result.and(erase(state, &record));
        }
    }
    result
}

fn is_released(state: &Path, record: &Record) -> bool {
    let file = file_of(state, record.path());
    let released_at = releases().get(&file).copied();
    let is_deleted = record.deleted.is_some() && !deleted::is_spared(record);
    (is_deleted || released_at.is_some_and(|time| time.elapsed() < RELEASE_LIFETIME)) && file.exists()
}

/// The caller holds the lock.
fn erase(state: &Path, record: &Record) -> io::Result<()> {
    let path = record.path();
    if record.is_present() {
        let shown = record.directory.plain_path();
        let erased = erase_files(state, path);
        match &erased {
            // Nothing repeats an early erasure once the disk has room again.
            Err(error) if record.is_present() => NOT_ERASED.raise_for(&shown, &error.to_string(), FAULT_LIFETIME),
            // The sweep of `operations` reports what is left under another name.
            Err(_) | Ok(()) => NOT_ERASED.clear(&shown),
        }
        erased?;
    }
    forget(state, record)
}

fn erase_files(state: &Path, path: &Path) -> io::Result<()> {
    if mounts::has_mounts_below(path)? {
        return Err(io::Error::other("something is mounted in it"));
    }
    // A full disk must not prevent an erasure.
    let _ = operations::begin(state, path);
    provision::erase(state, path)
}

/// Otherwise a new volume at `from` would be charged for the files that have moved.
fn move_quota(state: &Path, from: &Path, to: &Path) -> io::Result<()> {
    let [from, to] = [from, to].map(|path| path.components().collect::<PathBuf>());
    quota::rename(&from, &to, &Projects::in_dir(state)).map_err(io::Error::other)
}

fn identity_at(path: &Path) -> io::Result<Option<Identity>> {
    let dir = if_exists(VolumeDir::at(path).and_then(|volume| volume.open()))?;
    dir.map(|dir| dir.as_file().metadata().map(|meta| Identity::of(&meta))).transpose()
}

fn is_short(dir: &Path) -> bool {
    Disk::of(dir).is_some_and(|disk| {
        // Btrfs reports no inodes.
        let used_inodes_percent = (disk.inodes.saturating_sub(disk.inodes_free) * 100).checked_div(disk.inodes);
        disk.used_percent().max(used_inodes_percent.unwrap_or(0)) >= SHORT_AT_PERCENT
    })
}

/// Btrfs subvolumes have device numbers of their own, but one block device.
fn shares_disk(one: &Path, other: &Path) -> bool {
    let device = |dir: &Path| dir.metadata().ok().map(|meta| meta.dev());
    let block_device = |dir: &Path| {
        let table = skiff_base::mounts::read().ok()?;
        let source = skiff_base::mounts::containing(&table, &dir.canonicalize().ok()?)?.source;
        source.starts_with('/').then(|| source.to_owned())
    };
    device(one).is_some_and(|it| Some(it) == device(other))
        || block_device(one).is_some_and(|it| Some(it) == block_device(other))
}

/// The oldest first.
fn records(state: &Path) -> io::Result<Vec<Record>> {
    let mut all = Vec::new();
    for entry in if_exists(fs::read_dir(state.join(DIR)))?.into_iter().flatten() {
        let file = entry?.path();
        all.extend(read(&file)?.filter(|record| file_of(state, record.path()) == file));
    }
    all.sort_by_key(|record| (record.directory.seconds_left, !record.is_counting, record.identity.created));
    Ok(all)
}

/// A damaged record permits nothing.
fn read(file: &Path) -> io::Result<Option<Record>> {
    Ok(if_exists(fs::read(file))?.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
}

fn write(state: &Path, record: &Record) -> io::Result<()> {
    let bytes = serde_json::to_vec(record)?;
    skiff_base::fs::private_dir(&state.join(DIR))
        .and_then(|()| skiff_base::fs::write_atomic(&file_of(state, record.path()), &bytes, 0o600))
        .map_err(|error| error.into_parts().2)
}

/// Durably: a record that came back would erase what pods have written since.
fn forget(state: &Path, record: &Record) -> io::Result<()> {
    let file = file_of(state, record.path());
    releases().remove(&file);
    if_exists(fs::remove_file(file))?;
    if_exists(fs::File::open(state.join(DIR)))?.map_or(Ok(()), |dir| dir.sync_all())
}

fn file_of(state: &Path, path: &Path) -> PathBuf {
    state.join(DIR).join(id_of(path))
}

fn lock() -> MutexGuard<'static, ()> {
    RECORDS_LOCK.lock()
}

fn releases() -> MutexGuard<'static, BTreeMap<PathBuf, Instant>> {
    RELEASES.lock()
}

#[cfg(test)]
mod mounted_tests;

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(KEPT_SECONDS);

    struct Site {
        root: tempfile::TempDir,
        state: PathBuf,
        path: PathBuf,
    }

    /// Writes the record directly, since `retire` would erase the directory on a machine whose disk is nearly full.
    fn with_old_directory() -> Site {
        let root = tempfile::tempdir().unwrap();
        let state = root.path().join("state");
        let path = root.path().join("base/./volume");
        fs::create_dir_all(path.join("data")).unwrap();

        let shown = path.display().to_string();
        let directory = OldDirectory {
            path: shown,
            volume: "pv".into(),
            replacement: Replacement::default(),
            bytes: 1,
            seconds_left: KEPT_SECONDS,
        };
        let identity = identity_at(&path).unwrap().unwrap();
        write(&state, &Record { deleted: None, directory, identity, is_counting: false }).unwrap();
        Site { root, state, path }
    }

    impl Site {
        /// Unlike [`release`], this erases nothing on a machine whose disk is nearly full.
        fn released(&self, ago: Duration) {
            releases().insert(file_of(&self.state, &self.path), Instant::now() - ago);
        }

        /// Tries both ways to erase it. Returns whether its data is still there.
        fn survives(&self) -> bool {
            self.released(Duration::ZERO);
            erase_oldest_beside(&self.state, self.root.path()).unwrap();
            for _ in 0..2 {
                count(&self.state, DAY).unwrap();
            }
            release(&self.state, &self.path).unwrap();
            self.path.join("data").exists()
        }
    }

    #[test]
    fn an_old_directory_is_erased_only_after_a_whole_day_of_its_own() {
        let Site { root: _root, state, path } = with_old_directory();
        for time in [DAY, DAY - COUNT_PERIOD, COUNT_PERIOD] {
            assert_ne!(list(&state, Path::new("")).unwrap()[0].seconds_left, 0);
            count(&state, time).unwrap();
        }
        assert!(path.join("data").exists());
        release(&state, &path).unwrap();
        assert!(!path.exists() && records(&state).unwrap().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn the_day_passes_by_the_running_clock() {
        let site = with_old_directory();
        let _ = tokio::time::timeout(COUNT_PERIOD * 7 + COUNT_PERIOD / 2, run(&site.state)).await;
        assert_eq!(list(&site.state, Path::new("")).unwrap()[0].seconds_left, 23 * 3600);
    }

    #[test]
    fn only_a_shortage_of_its_own_disk_erases_it_early() {
        let site = with_old_directory();
        site.released(Duration::ZERO);
        assert!(!erase_oldest_beside(&site.state, Path::new("/proc")).unwrap());
        assert!(make_room(&site.state, &Dir::open(site.root.path()).unwrap(), u64::MAX).is_err());
        assert!(site.path.exists());

        assert!(erase_oldest_beside(&site.state, site.root.path()).unwrap());
        assert!(!site.path.exists());
    }

    #[test]
    fn a_shortage_erases_nothing_without_a_recent_release() {
        let site = with_old_directory();
        assert!(!erase_oldest_beside(&site.state, site.root.path()).unwrap());
        site.released(RELEASE_LIFETIME);
        assert!(!erase_oldest_beside(&site.state, site.root.path()).unwrap());
        assert!(site.path.join("data").exists());
    }

    #[test]
    fn a_directory_that_a_pod_has_got_again_is_never_erased() {
        let site = with_old_directory();
        keep_within(&site.state, &site.root.path().join("base/volume/data")).unwrap();
        assert!(site.survives());
    }

    #[test]
    fn a_directory_that_a_pod_has_got_through_a_link_is_never_erased() {
        let site = with_old_directory();
        std::os::unix::fs::symlink("base", site.root.path().join("alias")).unwrap();
        keep_within(&site.state, &site.root.path().join("alias/volume")).unwrap();
        assert!(site.survives());
    }

    #[test]
    fn another_directory_at_its_path_is_not_erased() {
        let site = with_old_directory();
        fs::rename(&site.path, site.root.path().join("base/saved")).unwrap();
        fs::create_dir_all(site.path.join("data")).unwrap();
        assert!(site.survives() && site.root.path().join("base/saved/data").exists());
    }

    #[test]
    fn a_damaged_record_erases_nothing() {
        let site = with_old_directory();
        fs::write(file_of(&site.state, &site.path), "{").unwrap();
        assert!(site.survives());
    }

    #[test]
    fn a_new_volume_at_its_path_starts_empty() {
        let site = with_old_directory();
        let projects = site.state.join("volume-projects.json");
        fs::write(
            &projects,
            serde_json::json!({site.root.path().join("base/volume").to_str().unwrap(): 7}).to_string(),
        )
        .unwrap();
        set_aside(&site.state, &site.path).unwrap();
        assert!(fs::read_to_string(&projects).unwrap().contains("/base/pvc-old-"), "its quota follows it");

        let listed = list(&site.state, Path::new("")).unwrap();
        assert!(!site.path.exists() && Path::new(&listed[0].path).join("data").exists());
    }
}
