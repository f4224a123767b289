//! The directories of a process: the cache of its repository, and one for temporary files.
//!
//! A directory that is in use has a `flock`, so a later process can tell what a crash has left.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use ring::digest::{Context, SHA256};
use rustix::fs::{Timespec, Timestamps, UTIME_NOW};

use skiff_base::hex::hex;
use skiff_volume_api::backups::RepositoryId;

const CACHES: &str = "repositories";
/// restic's files lie at `REPOSITORY/data/AB/NAME`, or higher.
const CACHE_DEPTH_MAX: u32 = 4;
const CACHE_UNUSED_SECONDS_MAX: i64 = 14 * 24 * 3600;

pub struct Scratch {
    pub cache: PathBuf,
    /// Removed with this value.
    pub temporary: PathBuf,
    cache_lock: File,
    _temporary_lock: File,
}

impl Scratch {
    /// Also removes temporary files without a process, and the caches of repositories that were not used for 14 days.
    pub fn create(cache_dir: &Path, id: &RepositoryId, name: &str) -> io::Result<Self> {
        let cache_dir = std::path::absolute(cache_dir)?;
        let caches = cache_dir.join(CACHES);
        let temporaries = cache_dir.join("tmp");

        // Nobody may sweep between the creation of a directory and its lock.
        let turn = create(&cache_dir)?;
        turn.lock()?;

        let cache = cache_folder(&cache_dir, id);
        let cache_lock = create(&cache)?;
        cache_lock.lock_shared()?;
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        rustix::fs::futimens(&cache_lock, &Timestamps { last_access: now, last_modification: now })?;

        let now_seconds = cache_lock.metadata()?.mtime();
        let is_old = |path: &Path| path.metadata().is_ok_and(|it| now_seconds - it.mtime() > CACHE_UNUSED_SECONDS_MAX);
        // What cannot be removed gets another attempt the next time.
        for path in unlocked(&caches, "").filter(|path| is_old(path)).chain(unlocked(&temporaries, "")) {
            let _ = fs::remove_dir_all(path);
        }

        let temporary = temporaries.join(name);
        let temporary_lock = create(&temporary)?;
        temporary_lock.lock_shared()?;
        Ok(Self { cache, temporary, cache_lock, _temporary_lock: temporary_lock })
    }

    /// Removes the damaged files of the cache. restic would blame the repository for them, and 0.14 would keep them.
    pub fn verify_cache(&self) {
        remove_damaged(&self.cache, CACHE_DEPTH_MAX);
    }

    /// Removes the cache unless another process uses it.
    pub fn discard_cache(&self) {
        if self.cache_lock.unlock().is_ok() && self.cache_lock.try_lock().is_ok() {
            // The directory stays: another process may be waiting for its lock.
            for entry in fs::read_dir(&self.cache).into_iter().flatten().flatten() {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.temporary);
    }
}

/// Returns the folder with what this machine keeps about a repository. All of it can be lost.
pub fn cache_folder(cache_dir: &Path, id: &RepositoryId) -> PathBuf {
    cache_dir.join(CACHES).join(format!("{}_{}", id.cluster(), id.claim_uid()))
}

fn remove_damaged(folder: &Path, depth: u32) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let Ok(kind) = entry.file_type() else { continue };
        let name = entry.file_name().to_string_lossy().into_owned();
        if kind.is_dir() && depth > 1 {
            remove_damaged(&entry.path(), depth - 1);
        } else if kind.is_file() && !is_sound(&entry.path(), &name).unwrap_or(false) {
            // If it stays, restic fails, and the whole cache is discarded.
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn is_sound(path: &Path, name: &str) -> io::Result<bool> {
    // restic would do without its cache from now on.
    if name == "version" {
        return Ok(fs::read_to_string(path)?.parse::<u32>().is_ok());
    }
    if !crate::is_id(name) {
        return Ok(true);
    }

    let mut file = File::open(path)?;
    let mut hash = Context::new(&SHA256);
    let mut buffer = vec![0; 64 << 10];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hex(hash.finish().as_ref()) == name),
            length => hash.update(&buffer[..length]),
        }
    }
}

/// The entries of `dir` whose name starts with `prefix`, and on which nobody has a lock.
pub fn unlocked(dir: &Path, prefix: &'static str) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let named = entries.filter(move |entry| entry.file_name().to_string_lossy().starts_with(prefix));
    named.map(|entry| entry.path()).filter(|path| File::open(path).is_ok_and(|dir| dir.try_lock().is_ok()))
}

fn create(path: &Path) -> io::Result<File> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    File::open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cached_file_stays_only_if_it_matches_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let id = RepositoryId::try_from("c/shop/db_u1".to_owned()).unwrap();
        let scratch = Scratch::create(dir.path(), &id, "a").unwrap();
        let name = hex(ring::digest::digest(&SHA256, b"sound").as_ref());

        let files = [format!("r/index/ab/{name}"), format!("r/data/ab/{name}"), "r/version".into(), "other".into()];
        let files = files.map(|file| scratch.cache.join(file));
        for (file, content) in files.iter().zip(["sound", "s0und", "\0", "x"]) {
            create(file.parent().unwrap()).unwrap();
            fs::write(file, content).unwrap();
        }

        scratch.verify_cache();
        assert_eq!(files.map(|file| file.exists()), [true, false, false, true]);
    }

    #[test]
    fn leftovers_and_old_caches_go_and_what_is_in_use_stays() {
        let dir = tempfile::tempdir().unwrap();
        let id = RepositoryId::try_from("c/shop/db_u1".to_owned()).unwrap();
        let running = Scratch::create(dir.path(), &id, "a").unwrap();
        let [crashed, old, recent] = ["tmp/b", "repositories/old", "repositories/recent"].map(|it| dir.path().join(it));
        create(&crashed).unwrap();
        create(&recent).unwrap();
        create(&old).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();

        drop(Scratch::create(dir.path(), &id, "c").unwrap());
        assert!(running.temporary.exists() && running.cache.exists() && recent.exists());
        assert!(!crashed.exists() && !old.exists() && !dir.path().join("tmp/c").exists());
    }
}
