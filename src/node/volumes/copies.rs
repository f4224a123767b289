//! The running copies of local volumes, for clones and snapshots.
//!
//! A copy can take hours, so the provisioner repeats its request until it is done. It grows under another name and gets
//! its own with the last request: a directory at that path is complete, also after a crash. One that nobody asks for any
//! more stops, and `operations` removes it.

use std::collections::HashMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::compare::{compare_contents, settle};
use super::copy::{Copied, copy_tree};
use super::old_directories::make_room;
use super::volume_dir::VolumeDir;
use crate::disk::{Disk, Size};
use skiff_base::beneath::Dir;
use skiff_base::room::{self, Chore, Kind};
use skiff_base::service::Scope;

const RUNNING_MAX: usize = 2;
const ABANDONED_AFTER: Duration = Duration::from_secs(600);
/// A request waits this long, so that a small copy needs only one.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// A copy leaves this much free on a disk for which no pod is evicted.
const FREE_PERCENT_MIN: u64 = 5;
/// Above an eviction threshold, a copy leaves a hundredth of the disk up to this, for what pods write next.
const MARGIN_MAX: Size = Size { bytes: 256 << 20, inodes: 10_000 };

#[derive(Default)]
pub struct Copies {
    /// By the path that the copy will have.
    jobs: Mutex<HashMap<PathBuf, Job>>,
    changed: Condvar,
    /// The paths that a backup reads or a restore fills.
    in_use: Mutex<Vec<PathBuf>>,
}

/// Until it is dropped, neither the directory at a path nor its draft is erased.
pub(super) struct InUse {
    copies: Arc<Copies>,
    path: PathBuf,
}

impl Drop for InUse {
    fn drop(&mut self) {
        let mut in_use = self.copies.in_use();
        if let Some(at) = in_use.iter().position(|path| *path == self.path) {
            in_use.swap_remove(at);
        }
    }
}

/// It stays for as long as its thread runs, so that no two threads work on one draft.
struct Job {
    source: PathBuf,
    /// `None` once it is cancelled.
    asked_at: Option<Instant>,
    result: Option<io::Result<Draft>>,
}

/// A complete copy that does not have its name yet.
struct Draft {
    dir: Dir,
    copied: Copied,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    Running,
    Done { has_reflinks: bool },
}

impl Copies {
    /// Starts the copy or asks for its end. Blocks. The parent of `path` must exist.
    ///
    /// Old directories give way to the copy. What it lacks is saved in `state`, the kubelet's directory.
    pub(super) fn advance(self: &Arc<Self>, state: &Path, source: &Path, path: &Path) -> io::Result<Progress> {
        let target = VolumeDir::at(path)?;
        if target.exists()? {
            // The process that renamed it may not have got to this.
            return target.sync().map(|()| Progress::Done { has_reflinks: false });
        }

        let mut jobs = self.lock();
        if !jobs.contains_key(path) {
            if jobs.values().filter(|job| job.result.is_none()).count() >= RUNNING_MAX {
                return Ok(Progress::Running);
            }
            jobs.insert(
                path.to_owned(),
                Job { source: source.to_owned(), asked_at: Some(Instant::now()), result: None },
            );
            let copies = self.clone();
            let source = source.to_owned();
            let path = path.to_owned();
            let state = state.to_owned();
            drop(Scope::blocking(move || copies.run(&state, &source, &path)));
        }

        let is_running = |jobs: &mut HashMap<PathBuf, Job>| jobs.get(path).is_some_and(|job| job.result.is_none());
        self.changed.wait_while_for(&mut jobs, is_running, ANSWER_WITHIN);
        let Some(job) = jobs.get_mut(path) else { return Ok(Progress::Running) };
        job.asked_at = Some(Instant::now());
        let Some(result) = job.result.take() else { return Ok(Progress::Running) };

        jobs.remove(path);
        drop(jobs);
        let Draft { dir, copied: Copied { has_reflinks, omissions } } = result?;
        omissions.save(state, path)?;
        target.commit(&dir)?;
        Ok(Progress::Done { has_reflinks })
    }

    /// Prepares the removal of `path`. Returns `false` while it is being copied, or a copy to it is still stopping.
    pub fn release(&self, path: &Path) -> io::Result<bool> {
        let is_read = self.lock().values().any(|job| job.result.is_none() && job.source.starts_with(path));
        if is_read || !self.cancel(path) {
            return Ok(false);
        }
        VolumeDir::find(path)?.map_or(Ok(()), |volume| volume.erase_leftovers()).map(|()| true)
    }

    pub(super) fn protect(self: &Arc<Self>, path: &Path) -> InUse {
        self.in_use().push(path.to_owned());
        InUse { copies: self.clone(), path: path.to_owned() }
    }

    /// Stops the copy to `path`, if any. Returns whether it has stopped, and no backup or restore uses the path.
    pub(super) fn cancel(&self, path: &Path) -> bool {
        if self.in_use().iter().any(|used| used.starts_with(path)) {
            return false;
        }
        let mut jobs = self.lock();
        if let Some(job) = jobs.get_mut(path).filter(|job| job.result.is_none()) {
            job.asked_at = None;
            return false;
        }
        jobs.remove(path);
        true
    }

    /// Whether the provisioner still asks for a copy to `path`.
    pub(super) fn is_awaited(&self, path: &Path) -> bool {
        self.lock().get(path).and_then(|job| job.asked_at).is_some_and(|at| at.elapsed() < ABANDONED_AFTER)
    }

    fn run(&self, state: &Path, source: &Path, path: &Path) {
        let chore = Chore::begin(Kind::Copy, path);
        let result = self.copy(state, source, path, &chore);
        if result.is_err() {
            // The error is that of the copy. Its record stays until nothing is left.
            let _ = VolumeDir::at(path).and_then(|target| target.erase_leftovers());
        }

        if let Some(job) = self.lock().get_mut(path) {
            job.result = Some(result);
        }
        self.changed.notify_all();
    }

    fn copy(&self, state: &Path, source: &Path, path: &Path, chore: &Chore) -> io::Result<Draft> {
        if path.starts_with(source) {
            return Err(io::Error::other("the copy would be inside its source: change the pathPattern"));
        }
        let source = VolumeDir::at(source)?;
        let from = source.open()?;
        let draft = VolumeDir::at(path)?.new_draft()?;

        let go_on = |bytes: u64| {
            if !self.is_awaited(path) {
                return Err(io::Error::other("the copy was cancelled"));
            }
            check_not_stopped(chore)?;
            make_room(state, &draft, bytes)
        };
        // The draft is new, so it has the present time of the file system's clock.
        let settled_before = settle(&from, draft.as_file().metadata()?.ctime())?;
        let copied = copy_tree(&from, &draft, &go_on)?;
        if !copied.has_reflinks {
            compare_contents(&from, &draft, settled_before, &|| go_on(0))?;
        }

        // To the copy, an erasure looks like a pod that removes its files.
        source.confirm(&from)?;
        Ok(Draft { dir: draft, copied })
    }

    fn in_use(&self) -> MutexGuard<'_, Vec<PathBuf>> {
        self.in_use.lock()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<PathBuf, Job>> {
        self.jobs.lock()
    }
}

/// Fails unless `bytes` more fit into the draft. The temporary files of a backup give way to it.
pub(super) fn check_room(draft: &Dir, bytes: u64) -> io::Result<()> {
    let dir = draft.handle();
    let lack = || {
        let disk = Disk::of(&dir)?;
        let reserve = reserve_on(&dir, &disk);
        if disk.available_bytes < bytes.saturating_add(reserve.bytes) {
            return Some(format!("{} MiB", reserve.bytes.div_ceil(1 << 20)));
        }
        (disk.inodes_free < reserve.inodes).then(|| format!("{} inodes", reserve.inodes))
    };
    if bytes == 0 || lack().is_none() {
        return Ok(());
    }

    room::clear_disk(&dir, Kind::Staging, &|| lack().is_some());
    let Some(reserve) = lack() else { return Ok(()) };
    Err(io::Error::new(io::ErrorKind::StorageFull, format!("less than {reserve} of the file system would stay free")))
}

/// Fails if pods need the space of the work.
pub(super) fn check_not_stopped(chore: &Chore) -> io::Result<()> {
    chore.shortage().map_or(Ok(()), |shortage| Err(io::Error::new(io::ErrorKind::StorageFull, shortage)))
}

/// Returns how much has to be freed before `bytes` more fit on `disk`, which is that of `dir`.
pub(super) fn missing_bytes(dir: &Path, disk: Disk, bytes: u64) -> u64 {
    bytes.saturating_add(reserve_on(dir, &disk).bytes).saturating_sub(disk.available_bytes)
}

/// Returns what copies leave free on `disk`, which is that of `dir`.
pub(super) fn reserve_on(dir: &Path, disk: &Disk) -> Size {
    let Some(floor) = room::disk_floor(dir) else {
        return Size { bytes: disk.capacity_bytes / 100 * FREE_PERCENT_MIN, inodes: 0 };
    };
    let bytes = floor.bytes.saturating_add((disk.capacity_bytes / 100).min(MARGIN_MAX.bytes));
    let inodes = floor.inodes.saturating_add((disk.inodes / 100).min(MARGIN_MAX.inodes));
    // Btrfs counts no inodes.
    Size { bytes, inodes: if disk.inodes == 0 { 0 } else { inodes } }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::volume_dir::id_of;

    fn draft_of(path: &Path) -> PathBuf {
        path.with_file_name(format!(".copy-{}", id_of(path)))
    }

    fn finish(copies: &Arc<Copies>, source: &Path, path: &Path) -> io::Result<()> {
        let state = tempfile::tempdir()?;
        while copies.advance(state.path(), source, path)? == Progress::Running {}
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_copy_starts_over_after_a_crash_and_is_not_made_twice() {
        let dir = tempfile::tempdir().unwrap();
        let [source, path] = ["source", "copy"].map(|name| dir.path().join(name));
        for (dir, file) in [(&source, "data"), (&draft_of(&path), "half")] {
            fs::create_dir(dir).unwrap();
            fs::write(dir.join(file), "monday").unwrap();
        }

        finish(&Arc::default(), &source, &path).unwrap();
        fs::write(source.join("data"), "tuesday").unwrap();
        finish(&Arc::default(), &source, &path).unwrap();

        assert_eq!(fs::read(path.join("data")).unwrap(), b"monday");
        assert!(!path.join("half").exists() && !draft_of(&path).exists());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_missing_source_does_not_yield_an_empty_volume() {
        let dir = tempfile::tempdir().unwrap();
        assert!(finish(&Arc::default(), &dir.path().join("gone"), &dir.path().join("copy")).is_err());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn neither_side_is_removed_while_the_copy_runs() {
        let copies = Copies::default();
        copies.lock().insert(
            "/absent/copy".into(),
            Job { source: "/absent/a".into(), asked_at: Some(Instant::now()), result: None },
        );
        assert!(!copies.release(Path::new("/absent/a")).unwrap());
        assert!(copies.release(Path::new("/absent/b")).unwrap());

        for _ in 0..2 {
            assert!(!copies.release(Path::new("/absent/copy")).unwrap());
        }
        assert!(!copies.is_awaited(Path::new("/absent/copy")));
    }
}
