//! The running copies of local volumes, for clones and snapshots.
//!
//! A copy can take hours, so the provisioner repeats its request until it is done. It grows under another name and gets
//! its own with the last request: a directory at that path is complete, also after a crash. One that nobody asks for any
//! more stops, and `operations` removes it. The kubelet runs each copy as a [`Task`], since it has to freeze pods.

mod task;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::Notify;

pub use self::task::Task;
use super::backup::COPY_DIR;
use super::omissions::Omissions;
use super::volume_dir::VolumeDir;
use crate::disk::{Disk, Size};
use skiff_base::beneath::Dir;
use skiff_base::room::{self, Chore, Kind};
use skiff_object::local_volume::{BusyClaim, Done, LocalVolume};

const RUNNING_MAX: usize = 2;
const ABANDONED_AFTER: Duration = Duration::from_secs(600);
/// Another attempt would probably freeze the pods in vain again, unless the request has changed.
const TOO_SLOW_PAUSE: Duration = Duration::from_secs(3600);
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
    /// The tasks that the kubelet has yet to take. Each has a job.
    queued: Mutex<Vec<Task>>,
    has_queued: Notify,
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

/// It stays for as long as its task runs, so that no two threads work on one draft.
struct Job {
    source: PathBuf,
    busy_claim: Option<BusyClaim>,
    /// `None` once it is cancelled.
    asked_at: Option<Instant>,
    result: Option<Result<Draft, Failure>>,
}

/// Why an attempt has made no copy.
#[derive(Debug)]
pub enum Failure {
    /// One request gets this answer, and the next starts over.
    Other(io::Error),
    /// The freeze would be too long. Requests get this answer for a while.
    TooSlow { message: String, since: Instant },
}

/// A complete copy that does not have its name yet.
struct Draft {
    dir: Dir,
    omissions: Omissions,
    done: Done,
}

impl Copies {
    /// Waits for the next copy that a request has started. Cancel-safe.
    pub async fn next_task(&self) -> Task {
        loop {
            if let Some(task) = self.queued.lock().pop() {
                return task;
            }
            self.has_queued.notified().await;
        }
    }

    /// Starts the copy or asks for its end. Blocks. The parent of the request's path must exist.
    ///
    /// Old directories give way to the copy. What it lacks is saved in `state`, the kubelet's directory.
    pub(super) fn advance(self: &Arc<Self>, state: &Path, request: &LocalVolume) -> io::Result<Done> {
        let path = Path::new(&request.path);
        let in_progress = Done { is_in_progress: true, ..Done::default() };
        let target = VolumeDir::at(path)?;
        if target.exists()? {
            // The process that renamed it may not have got to this.
            return target.erase_leftovers().map(|()| Done::default());
        }

        let mut jobs = self.lock();
        if jobs.get(path).is_some_and(|job| job.deserves_retry(request)) {
            jobs.remove(path);
        }
        if !jobs.contains_key(path) {
            if jobs.values().filter(|job| job.result.is_none()).count() >= RUNNING_MAX {
                return Ok(in_progress);
            }
            jobs.insert(path.to_owned(), Job::new(request));
            self.queued.lock().push(Task::new(self, state, request));
            self.has_queued.notify_one();
        }

        let is_running = |jobs: &mut HashMap<PathBuf, Job>| jobs.get(path).is_some_and(|job| job.result.is_none());
        self.changed.wait_while_for(&mut jobs, is_running, ANSWER_WITHIN);
        let Some(job) = jobs.get_mut(path) else { return Ok(in_progress) };
        job.asked_at = Some(Instant::now());
        let result = match job.result.take() {
            None => return Ok(in_progress),
            Some(Ok(draft)) => Ok(draft),
            Some(Err(Failure::Other(error))) => Err(error),
            Some(Err(Failure::TooSlow { message, since })) => {
                job.result = Some(Err(Failure::TooSlow { message: message.clone(), since }));
                return Err(io::Error::other(message));
            }
        };

        jobs.remove(path);
        drop(jobs);
        let Draft { dir, omissions, done } = result?;
        omissions.save(state, path)?;
        target.commit_below(&dir, COPY_DIR).map(|()| done)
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

    fn end(&self, path: &Path, result: Result<Draft, Failure>) {
        if let Some(job) = self.lock().get_mut(path) {
            job.result = Some(result);
        }
        self.changed.notify_all();
    }

    fn in_use(&self) -> MutexGuard<'_, Vec<PathBuf>> {
        self.in_use.lock()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<PathBuf, Job>> {
        self.jobs.lock()
    }
}

impl Job {
    fn new(request: &LocalVolume) -> Self {
        let source = PathBuf::from(&request.source);
        Self { source, busy_claim: request.busy_claim.clone(), asked_at: Some(Instant::now()), result: None }
    }

    fn deserves_retry(&self, request: &LocalVolume) -> bool {
        let Some(Err(Failure::TooSlow { since, .. })) = &self.result else { return false };
        self.busy_claim != request.busy_claim || since.elapsed() >= TOO_SLOW_PAUSE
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
    // Nothing else lives on the file system of a replicated volume, and its files may have filled it before.
    if dir.canonicalize().is_ok_and(|dir| skiff_volume_api::replicated::name_in(&dir).is_some()) {
        return Size::default();
    }
    let Some(floor) = room::disk_floor(dir) else {
        return Size { bytes: disk.capacity_bytes / 100 * FREE_PERCENT_MIN, inodes: 0 };
    };
    let bytes = floor.bytes.saturating_add((disk.capacity_bytes / 100).min(MARGIN_MAX.bytes));
    let inodes = floor.inodes.saturating_add((disk.inodes / 100).min(MARGIN_MAX.inodes));
    // Btrfs counts no inodes.
    Size { bytes, inodes: if disk.inodes == 0 { 0 } else { inodes } }
}
