//! The store's directory: its format version, the server's identity, and a lock against a second process.
//!
//! ```text
//! version      format version
//! member       this server's member ID
//! joined       exists if another server founded the cluster
//! replaces     the previous member ID, until the cluster has replaced it
//! witness      exists if this server is a witness
//! single       exists while only one copy of the state is on this disk
//! lock         locked while a process uses the directory
//! log/         Raft log
//! checkpoint/  state database
//! snapshots/   snapshot of the same state
//! ```

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};

use super::files::{Disk, SystemDisk, aside, quarantine, remove_all};
use super::snapshot;
use skiff_base::fs::{FileError, private_dir, read_if_exists, remove_if_exists, write_atomic};
use skiff_base::rand::Rand;

/// The newest supported format. Version 2 is written as soon as anything in the directory is encrypted, so that older
/// programs reject it.
const VERSION: u64 = 2;
const FIRST: u64 = 1;
const SINGLE: &str = "single";

/// Why the directory cannot be used. Nothing in it was changed.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("store {} has format {found}, this version supports up to {VERSION}: install a newer version of skiff", dir.display())]
    Newer { dir: PathBuf, found: u64 },
    #[error("store {} is in use by another process: stop it or choose another --data-dir", dir.display())]
    Locked { dir: PathBuf },
    #[error("store {} is accessible by other users (mode {mode:o}): run `chmod 700 {}`", dir.display(), dir.display())]
    Open { dir: PathBuf, mode: u32 },
    #[error("store {} belongs to a witness: start with --witness", dir.display())]
    Witness { dir: PathBuf },
    #[error("store {} does not belong to a witness: start without --witness or choose an empty --data-dir", dir.display())]
    NoWitness { dir: PathBuf },
    #[error("{} does not contain a number: it is corrupted or was not written by skiff", path.display())]
    NotANumber { path: PathBuf },
    #[error("directory {} is not empty and not a store of skiff: choose an empty directory", dir.display())]
    Foreign { dir: PathBuf },
    #[error("cannot {action} {}: check owner and permissions", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
}

/// A locked store directory.
#[derive(Debug)]
pub(super) struct DataDir {
    path: PathBuf,
    pub member: u64,
    /// Another server founded the cluster: without a state this server waits for a snapshot.
    pub is_joining: bool,
    pub is_witness: bool,
    /// The member ID that this server had before it lost a part of its log.
    pub replaces: Option<u64>,
    _lock: Flock<File>,
}

impl DataDir {
    /// Locks the directory and creates what is missing.
    ///
    /// A new directory founds a cluster of its own, or with `joins` waits for one to add this server.
    pub fn open(path: &Path, rand: &dyn Rand, joins: bool, witness: bool) -> Result<Self, DataDirError> {
        make_private(path)?;
        let mode = fs::metadata(path).map_err(|source| cannot("read", path, source))?.permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            return Err(DataDirError::Open { dir: path.to_owned(), mode });
        }
        let version = path.join("version");
        let found = read_number(&version)?;
        match found {
            Some(found) if found > VERSION => return Err(DataDirError::Newer { dir: path.to_owned(), found }),
            None if holds_data(path) => return Err(DataDirError::Foreign { dir: path.to_owned() }),
            _ => (),
        }
        let lock = lock(path)?;
        for part in ["log", "snapshots"] {
            make_private(&path.join(part))?;
        }
        let known = read_number(&path.join("member"))?;
        let is_witness = read_number(&path.join("witness"))?.is_some();
        if known.is_some() && is_witness != witness {
            return Err(match is_witness {
                true => DataDirError::Witness { dir: path.to_owned() },
                false => DataDirError::NoWitness { dir: path.to_owned() },
            });
        }
        let member = match known {
            Some(member) => member,
            None => {
                if joins {
                    write_number(path, "joined", 1)?;
                }
                if witness {
                    write_number(path, "witness", 1)?;
                }
                let member = rand.next_u64().max(1);
                write_number(path, "member", member)?;
                member
            }
        };
        write_number(path, "version", found.unwrap_or(FIRST))?;
        let is_joining = read_number(&path.join("joined"))?.is_some();
        let replaces = read_number(&path.join("replaces"))?;
        Ok(Self { path: path.to_owned(), member, is_joining, is_witness: witness, replaces, _lock: lock })
    }

    /// Moves the remaining files aside and waits to be added under a new member ID, because the other servers have the
    /// data that was lost here. Under the old ID this server may have sent votes and acknowledgements that it has lost.
    pub(crate) fn rejoin_as_new_member(&mut self, rand: &dyn Rand, disk: &dyn Disk) -> Result<(), DataDirError> {
        let replaces = self.replaces.unwrap_or(self.member); // a previous attempt may have crashed
        write_number(&self.path, "replaces", replaces)?;
        write_number(&self.path, "joined", 1)?;
        self.rename_member(rand)?;
        self.quarantine(disk)?;
        (self.is_joining, self.replaces) = (true, Some(replaces));
        Ok(())
    }

    /// Moves the log and both copies of the state aside.
    pub(crate) fn quarantine(&self, disk: &dyn Disk) -> Result<(), DataDirError> {
        for part in [self.checkpoint(), self.snapshots(), self.log()] {
            if part.exists() {
                quarantine(disk, &part).map_err(|source| cannot("move aside", &part, source))?;
            }
        }
        for part in [self.snapshots(), self.log()] {
            make_private(&part)?;
        }
        Ok(())
    }

    /// The cluster has added the new member ID and has sent the state.
    pub(crate) fn finish_rejoining(&mut self) {
        if self.replaces.take().is_none() {
            return;
        }
        let copies = ["checkpoint.damaged", "snapshots.damaged"].map(|name| self.path.join(name));
        let removed = copies.iter().try_for_each(|copy| remove_all(copy));
        if let Err(error) = removed.and_then(|()| fs::remove_file(self.path.join("replaces"))) {
            tracing::warn!(%error, "cannot remove the files of the corrupted store");
        }
    }

    /// Puts back the files that [`Self::rejoin_as_new_member`] has moved aside. Call it only if no state has arrived.
    pub(crate) fn take_back_quarantined(&self, disk: &dyn Disk) -> Result<(), DataDirError> {
        for part in [self.log(), self.snapshots(), self.checkpoint()] {
            if aside(&part).exists() {
                let moved = remove_all(&part).and_then(|()| disk.move_away(&aside(&part), &part));
                moved.map_err(|source| cannot("put back", &part, source))?;
            }
        }
        Ok(())
    }

    /// No cluster has sent the state, so the files that were moved aside stay.
    pub(crate) fn stop_rejoining(&mut self) -> Result<(), DataDirError> {
        self.replaces = None;
        remove_if_exists(&self.path.join("replaces")).map_err(file_error)
    }

    /// Records whether only one copy of the state is on this disk.
    pub(crate) fn set_single(&self, single: bool) -> Result<(), DataDirError> {
        if single {
            return write_number(&self.path, SINGLE, 1);
        }
        remove_if_exists(&self.path.join(SINGLE)).map_err(file_error)
    }

    pub fn is_single(&self) -> Result<bool, DataDirError> {
        Ok(read_number(&self.path.join(SINGLE))?.is_some())
    }

    /// Marks the directory: from now on it may contain encrypted data.
    pub(crate) fn seals(&self) -> Result<(), DataDirError> {
        write_number(&self.path, "version", VERSION)
    }

    /// Gives this server a new member ID.
    pub(crate) fn rename_member(&mut self, rand: &dyn Rand) -> Result<(), DataDirError> {
        let member = rand.next_u64().max(1);
        write_number(&self.path, "member", member)?;
        self.member = member;
        Ok(())
    }

    /// The file that reserves space for starting on a full disk.
    pub fn reserve(&self) -> PathBuf {
        self.path.join("reserve")
    }

    pub fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    pub fn snapshots(&self) -> PathBuf {
        self.path.join("snapshots")
    }

    pub(crate) fn checkpoint(&self) -> PathBuf {
        self.path.join("checkpoint")
    }
}

/// Version 0.1 kept a second copy of the snapshot where the state database is now. It becomes the oldest snapshot, and
/// is removed like any other when a database is complete.
pub fn adopt_second_copy(store: &Path) -> Result<(), DataDirError> {
    let copy = store.join("checkpoint");
    if !copy.is_file() {
        return Ok(());
    }

    let _lock = lock(store)?;
    let snapshots = store.join("snapshots");
    make_private(&snapshots)?;
    let disk = SystemDisk::shared();
    disk.rename(&copy, &snapshot::path_at(&snapshots, 0))
        .and_then(|()| disk.sync_dir(&snapshots))
        .and_then(|()| disk.sync_dir(store))
        .map_err(|source| cannot("move", &copy, source))
}

fn holds_data(path: &Path) -> bool {
    path.join("log").join("LOCK").exists() || path.join("checkpoint").exists()
}

fn lock(path: &Path) -> Result<Flock<File>, DataDirError> {
    let file = path.join("lock");
    let opened = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&file);
    let opened = opened.map_err(|source| cannot("open", &file, source))?;
    match Flock::lock(opened, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => Ok(lock),
        Err((_, nix::errno::Errno::EWOULDBLOCK)) => Err(DataDirError::Locked { dir: path.to_owned() }),
        Err((_, errno)) => Err(cannot("lock", &file, errno.into())),
    }
}

fn make_private(path: &Path) -> Result<(), DataDirError> {
    private_dir(path).map_err(file_error)
}

fn read_number(path: &Path) -> Result<Option<u64>, DataDirError> {
    let Some(text) = read_if_exists(path).map_err(file_error)? else { return Ok(None) };
    let number = text.trim().parse().map_err(|_| DataDirError::NotANumber { path: path.to_owned() })?;
    Ok(Some(number))
}

/// Writes a small file atomically and durably, unless it already has this content.
fn write_number(dir: &Path, name: &str, number: u64) -> Result<(), DataDirError> {
    let path = dir.join(name);
    if read_number(&path)? == Some(number) {
        return Ok(());
    }
    write_atomic(&path, format!("{number}\n").as_bytes(), 0o600).map_err(file_error)
}

fn file_error(error: FileError) -> DataDirError {
    let (operation, path, source) = error.into_parts();
    cannot(operation, &path, source)
}

fn cannot(action: &'static str, path: &Path, source: io::Error) -> DataDirError {
    DataDirError::Io { action, path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_base::rand::SystemRand;

    fn open(dir: &Path) -> Result<DataDir, DataDirError> {
        DataDir::open(dir, &*SystemRand::seeded(1), false, false)
    }

    fn private() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o700)).unwrap();
        dir
    }

    #[test]
    fn the_directory_is_private_and_keeps_its_member_id() {
        let dir = private();
        let path = dir.path().join("new/store");
        let member = open(&path).unwrap().member;
        assert_eq!(open(&path).unwrap().member, member);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn a_second_process_is_refused() {
        let dir = private();
        let _first = open(dir.path()).unwrap();
        assert!(matches!(open(dir.path()), Err(DataDirError::Locked { .. })));
    }

    #[test]
    fn a_newer_format_is_refused_and_not_modified() {
        let dir = private();
        fs::write(dir.path().join("version"), "3\n").unwrap();
        assert!(matches!(open(dir.path()), Err(DataDirError::Newer { found: 3, .. })));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_directory_that_others_may_read_is_refused() {
        let dir = private();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let error = open(dir.path()).unwrap_err().to_string();
        assert!(error.contains("mode 755") && error.contains("chmod 700"), "{error}");
    }
}
