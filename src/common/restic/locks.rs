//! Remembers the locks of each restic process on this machine's disk, so that a later process can remove what is left.
//!
//! restic takes a lock for stale if a process of its own host has made it, and that process is gone. It goes by the host
//! name and the process ID, which say nothing after a reboot. Here, a record has a `flock` while its process runs.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use http::Method;
use parking_lot::Mutex;

use crate::scratch::unlocked;
use crate::{Backend, Error, is_id, relay};
use skiff_base::service::Scope;
use skiff_volume_api::backups::RepositoryId;

const PREFIX: &str = "locks-";

/// A file with the repository in its first line, and the path of a lock in each further one.
pub struct Record {
    path: PathBuf,
    repository: RepositoryId,
    file: Mutex<Option<File>>,
}

impl Record {
    /// Creates no file yet. `name` is that of the process.
    pub fn new(folder: &Path, repository: &RepositoryId, name: &str) -> Self {
        Self { path: folder.join(format!("{PREFIX}{name}")), repository: repository.clone(), file: Mutex::default() }
    }

    /// Blocks until the record would outlast a power cut.
    pub fn write(&self, locks: &[String]) -> io::Result<()> {
        let mut open = self.file.lock();
        let file = match open.take() {
            Some(file) => file,
            None => File::create_new(&self.path)?,
        };
        let file = open.insert(file);
        // First, or another process would take the locks for those of a dead one.
        file.lock()?;

        let text = format!("{}\n{}\n", self.repository, locks.join("\n"));
        file.write_all_at(text.as_bytes(), 0)?;
        file.set_len(text.len() as u64)?;
        file.sync_all()?;
        File::open(self.path.parent().unwrap_or(&self.path))?.sync_all()
    }

    /// Removes the record. Call it when the process's locks are gone.
    pub fn discard(&self) {
        // A record that stays costs a later process one request.
        let _ = fs::remove_file(&self.path);
    }
}

/// Removes the locks of this machine's processes that have ended without doing so.
pub async fn release_orphans(backend: &dyn Backend, folder: PathBuf, repository: RepositoryId) -> Result<(), Error> {
    for (record, locks) in Scope::blocking(move || orphans(&folder, &repository)).await {
        for lock in locks {
            relay::ask(backend, Method::DELETE, &lock).await?;
        }
        let _ = Scope::blocking(move || fs::remove_file(record)).await;
    }
    Ok(())
}

/// Returns the records without a process, each with its locks.
fn orphans(folder: &Path, repository: &RepositoryId) -> Vec<(PathBuf, Vec<String>)> {
    let repository = repository.to_string();
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path).ok()?;
        let locks = text.strip_prefix(&repository)?.strip_prefix('\n')?.lines();
        let locks = locks.filter(|line| line.strip_prefix("/locks/").is_some_and(is_id));
        Some((path, locks.map(str::to_owned).collect()))
    };
    unlocked(folder, PREFIX).filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_locks_of_a_process_that_has_ended_are_orphans() {
        let folder = tempfile::tempdir().unwrap();
        let id = RepositoryId::try_from("c/shop/db_u1".to_owned()).unwrap();
        let lock = |digit: &str| format!("/locks/{}", digit.repeat(64));

        let running = Record::new(folder.path(), &id, "running");
        running.write(&[lock("1")]).unwrap();
        let ended = Record::new(folder.path(), &id, "ended");
        ended.write(&[lock("2"), lock("3"), lock("4")]).unwrap();
        ended.write(&[lock("4"), "/config".into()]).unwrap();
        drop(ended);

        assert_eq!(orphans(folder.path(), &id), [(folder.path().join("locks-ended"), vec![lock("4")])]);
    }
}
