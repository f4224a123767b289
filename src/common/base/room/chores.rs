//! The work that is stopped when pods or kept data need its room.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::share_space;

/// The chores of one kind get this long to give back their space.
const CLEARING_TIME_MAX: Duration = Duration::from_secs(30);
const POLL_PERIOD: Duration = Duration::from_millis(100);

static CHORES: Mutex<Vec<Arc<Entry>>> = Mutex::new(Vec::new());
/// These are restic's caches, each with the function that empties it. A server has two.
static CACHES: Mutex<Vec<(PathBuf, EmptyCache)>> = Mutex::new(Vec::new());
/// When the last chore that used memory has ended.
static MEMORY_USED_AT: Mutex<Option<Instant>> = Mutex::new(None);
static CHANGED: Notify = Notify::const_new();

type EmptyCache = fn(&Path);

/// The kinds of chores are listed in the order in which they give up their disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The temporary files of a backup, which can do without them.
    Staging,
    /// restic with its cache and its temporary files, unless it restores.
    Restic,
    /// A clone, a move or a restore writes what will be a volume.
    Copy,
    Image,
}

/// Why a chore has to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Shortage {
    #[error("the node has too little free memory, and its pods come first: give them less, or add memory")]
    Memory,
    #[error("the disk has too little free space, and pods and volumes come first: make room on it")]
    Disk,
}

/// Registers work until it is dropped, which must be after the work has given back its room.
pub struct Chore(Arc<Entry>);

struct Entry {
    kind: Kind,
    dir: PathBuf,
    shortage: OnceLock<Shortage>,
    stopped: CancellationToken,
    process: Mutex<Option<i32>>,
}

impl Chore {
    /// `dir` is on the disk that the work fills.
    pub fn begin(kind: Kind, dir: &Path) -> Self {
        let entry = Arc::new(Entry {
            kind,
            dir: dir.to_owned(),
            shortage: OnceLock::new(),
            stopped: CancellationToken::new(),
            process: Mutex::new(None),
        });
        CHORES.lock().push(entry.clone());
        CHANGED.notify_waiters();
        Self(entry)
    }

    /// Names the child that a stop kills. The caller must withdraw it before it reaps the child.
    pub fn set_process(&self, pid: Option<i32>) {
        let earlier = std::mem::replace(&mut *self.0.process.lock(), pid);
        if earlier.is_some() {
            *MEMORY_USED_AT.lock() = Some(Instant::now());
        }
        if let Some(shortage) = self.shortage() {
            self.0.stop(shortage);
        }
        CHANGED.notify_waiters();
    }

    /// Returns why the chore has to stop, or `None` while it may go on.
    pub fn shortage(&self) -> Option<Shortage> {
        self.0.shortage.get().copied()
    }

    pub async fn stopped(&self) -> Shortage {
        self.0.stopped.cancelled().await;
        *self.0.shortage.wait()
    }
}

impl Drop for Chore {
    fn drop(&mut self) {
        if self.0.uses_memory() {
            *MEMORY_USED_AT.lock() = Some(Instant::now());
        }
        CHORES.lock().retain(|entry| !Arc::ptr_eq(entry, &self.0));
        CHANGED.notify_waiters();
    }
}

impl Entry {
    fn stop(&self, shortage: Shortage) {
        if self.shortage.set(shortage).is_ok() {
            tracing::warn!(work = ?self.kind, "stopping work of skiff: {shortage}");
        }
        self.stopped.cancel();

        // Under the lock, the ID is still that of the child. It may have exited already.
        if let Some(pid) = *self.process.lock() {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }

    fn uses_memory(&self) -> bool {
        self.kind == Kind::Image || self.process.lock().is_some()
    }
}

/// Completes when a chore begins, ends or names its process after this call.
pub fn changed() -> impl Future<Output = ()> {
    CHANGED.notified()
}

pub fn is_idle() -> bool {
    CHORES.lock().is_empty()
}

/// Returns the process of each chore that uses much memory. An unpacking has none, since the runtime does that work.
pub fn memory_users() -> Vec<Option<i32>> {
    all().iter().filter(|entry| entry.uses_memory()).map(|entry| *entry.process.lock()).collect()
}

pub fn has_used_memory_within(time: Duration) -> bool {
    !memory_users().is_empty() || MEMORY_USED_AT.lock().is_some_and(|at| at.elapsed() < time)
}

pub fn stop_for_memory() {
    all().iter().filter(|entry| entry.uses_memory()).for_each(|entry| entry.stop(Shortage::Memory));
}

/// As [`stop_for_memory`], but spares images, for which other pods may wait.
pub fn stop_processes() {
    for entry in all() {
        let has_process = entry.process.lock().is_some();
        if has_process {
            entry.stop(Shortage::Memory);
        }
    }
}

/// Registers a directory that `empty` clears after the chores of [`Kind::Restic`] have ended.
pub fn add_cache(dir: &Path, empty: fn(&Path)) {
    let mut caches = CACHES.lock();
    if caches.iter().all(|(known, _)| known != dir) {
        caches.push((dir.to_owned(), empty));
    }
}

pub fn is_unpacking_on(dir: &Path) -> bool {
    !on_disk(dir, Kind::Image).is_empty()
}

/// Tells the chores of this kind on the disk of `dir` to stop, and does not wait for them.
pub fn stop_on(dir: &Path, kind: Kind) {
    on_disk(dir, kind).iter().for_each(|entry| entry.stop(Shortage::Disk));
}

/// Stops one kind of chores after the other, up to `last`, for as long as the disk of `dir` is short. Blocks.
///
/// Returns `false` if the disk is still short, and one of those chores has not ended in time.
pub fn clear_disk(dir: &Path, last: Kind, is_short: &dyn Fn() -> bool) -> bool {
    let mut is_clear = true;
    for kind in [Kind::Staging, Kind::Restic, Kind::Copy, Kind::Image].into_iter().filter(|kind| *kind <= last) {
        let began = Instant::now();
        while !on_disk(dir, kind).is_empty() && is_short() {
            if began.elapsed() >= CLEARING_TIME_MAX {
                is_clear = false;
                break;
            }
            stop_on(dir, kind);
            std::thread::sleep(POLL_PERIOD);
        }

        if kind == Kind::Restic && is_short() {
            let caches = CACHES.lock().clone();
            caches.iter().filter(|(cache, _)| share_space(cache, dir)).for_each(|(cache, empty)| empty(cache));
        }
    }
    is_clear || !is_short()
}

/// Returns a copy of the list, so that no lock is held while a disk hangs.
fn all() -> Vec<Arc<Entry>> {
    CHORES.lock().clone()
}

fn on_disk(dir: &Path, kind: Kind) -> Vec<Arc<Entry>> {
    all().into_iter().filter(|entry| entry.kind == kind && share_space(&entry.dir, dir)).collect()
}
