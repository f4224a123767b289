//! The running copies of local volumes, for clones and snapshots.
//!
//! A copy can take hours, so the provisioner repeats its request until it is done. It grows under another name and gets
//! its own with the last request: a directory at that path is complete, also after a crash. One that nobody asks for any
//! more is removed.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::copy::copy_tree;
use crate::usage::disk::Disk;
use skiff_base::beneath::Dir;
use skiff_base::service::Scope;

const RUNNING_MAX: usize = 2;
const ABANDONED_AFTER: Duration = Duration::from_secs(600);
/// A request waits this long, so that a small copy needs only one.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// A copy fails rather than leave less of its file system free, as that would evict pods.
const FREE_PERCENT_MIN: u64 = 5;

#[derive(Default)]
pub struct Copies {
    /// By the path that the copy will have.
    jobs: Mutex<HashMap<PathBuf, Job>>,
    changed: Condvar,
}

struct Job {
    source: PathBuf,
    asked_at: Instant,
    /// Whether it has reflinks, once it has ended.
    result: Option<io::Result<bool>>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    Running,
    Done { has_reflinks: bool },
}

impl Copies {
    /// Starts the copy or asks for its end. Blocks. The parent of `path` must exist and be writable only for root.
    pub fn advance(self: &Arc<Self>, source: &Path, path: &Path) -> io::Result<Progress> {
        let mut jobs = self.lock();
        if !jobs.contains_key(path) {
            if path.exists() {
                return Ok(Progress::Done { has_reflinks: false });
            }
            if jobs.values().filter(|job| job.result.is_none()).count() >= RUNNING_MAX {
                return Ok(Progress::Running);
            }
            jobs.insert(path.to_owned(), Job { source: source.to_owned(), asked_at: Instant::now(), result: None });
            let copies = self.clone();
            let source = source.to_owned();
            let path = path.to_owned();
            drop(Scope::blocking(move || copies.run(&source, &path)));
        }

        let is_running = |jobs: &mut HashMap<PathBuf, Job>| jobs.get(path).is_some_and(|job| job.result.is_none());
        (jobs, _) =
            self.changed.wait_timeout_while(jobs, ANSWER_WITHIN, is_running).unwrap_or_else(PoisonError::into_inner);
        let Some(job) = jobs.get_mut(path) else { return Ok(Progress::Running) };
        job.asked_at = Instant::now();
        let Some(result) = job.result.take() else { return Ok(Progress::Running) };

        jobs.remove(path);
        self.changed.notify_all();
        let has_reflinks = result?;
        fs::rename(draft_of(path), path)?;
        fs::File::open(path.parent().unwrap_or(path))?.sync_all()?;
        Ok(Progress::Done { has_reflinks })
    }

    /// Prepares the removal of `path`. Returns `false` while it is being copied, or a copy to it is still stopping.
    pub fn release(&self, path: &Path) -> io::Result<bool> {
        let mut jobs = self.lock();
        if jobs.values().any(|job| job.result.is_none() && job.source.starts_with(path)) {
            return Ok(false);
        }
        if jobs.remove(path).is_some_and(|job| job.result.is_none()) {
            return Ok(false);
        }
        self.changed.notify_all();
        drop(jobs);
        remove(&draft_of(path)).map(|()| true)
    }

    fn run(&self, source: &Path, path: &Path) {
        let draft = draft_of(path);
        let result = self.copy(source, path, &draft);
        if result.is_err() {
            // The error is that of the copy. The next attempt removes what is left.
            let _ = remove(&draft);
        }

        let mut jobs = self.lock();
        if let Some(job) = jobs.get_mut(path) {
            job.result = Some(result);
            self.changed.notify_all();
        }
        let is_waiting = |jobs: &mut HashMap<PathBuf, Job>| jobs.get(path).is_some_and(|job| job.result.is_some());
        let waited;
        (jobs, waited) =
            self.changed.wait_timeout_while(jobs, ABANDONED_AFTER, is_waiting).unwrap_or_else(PoisonError::into_inner);
        if waited.timed_out() {
            jobs.remove(path);
            drop(jobs);
            let _ = remove(&draft);
        }
    }

    fn copy(&self, source: &Path, path: &Path, draft: &Path) -> io::Result<bool> {
        remove(draft)?;
        fs::DirBuilder::new().mode(0o700).create(draft)?;

        let go_on = |bytes: u64| {
            if self.lock().get(path).is_none_or(|job| job.asked_at.elapsed() > ABANDONED_AFTER) {
                return Err(io::Error::other("the copy was cancelled"));
            }
            let is_full = |disk: Disk| disk.available_bytes < bytes + disk.capacity_bytes / 100 * FREE_PERCENT_MIN;
            if bytes > 0 && Disk::of(draft).is_some_and(is_full) {
                let why = format!("less than {FREE_PERCENT_MIN} % of the file system would stay free");
                return Err(io::Error::new(io::ErrorKind::StorageFull, why));
            }
            Ok(())
        };
        copy_tree(&Dir::open(source)?, draft, &go_on)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<PathBuf, Job>> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Not longer than the name of a volume can be.
fn draft_of(path: &Path) -> PathBuf {
    use sha2::{Digest, Sha256};
    path.with_file_name(format!(
        ".copy-{}",
        skiff_base::hex::hex(&Sha256::digest(path.as_os_str().as_encoded_bytes())[..8])
    ))
}

/// Removes a directory with its files. Succeeds if it does not exist.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
    match parent.canonicalize().and_then(|parent| Dir::open(&parent)) {
        Ok(parent) => parent.remove(name),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finish(copies: &Arc<Copies>, source: &Path, path: &Path) -> io::Result<()> {
        while copies.advance(source, path)? == Progress::Running {}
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
    fn a_source_is_not_removed_during_its_copy() {
        let copies = Copies::default();
        copies
            .lock()
            .insert("/absent/copy".into(), Job { source: "/absent/a".into(), asked_at: Instant::now(), result: None });
        assert!(!copies.release(Path::new("/absent/a")).unwrap());
        assert!(copies.release(Path::new("/absent/b")).unwrap());
    }
}
