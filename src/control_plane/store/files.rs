//! The disk interface of log and snapshots, which tests and the simulator implement as well.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Access to files by path. Contents are durable after [`DiskFile::sync`], names after [`Disk::sync_dir`].
pub trait Disk: Send + Sync + 'static {
    /// Creates an empty file for reading and writing, replacing an existing one.
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// Opens an existing file.
    fn open(&self, path: &Path, writable: bool) -> io::Result<Box<dyn DiskFile>>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Renames a corrupted file or directory to an unused name. This need not be durable.
    fn move_away(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }
    /// Checks access to `dir`, before a library reads or writes the files below it without this trait.
    fn check_access(&self, dir: &Path) -> io::Result<()> {
        let _ = dir;
        Ok(())
    }
    /// Makes all files and names below `dir` durable, including those written by libraries.
    fn sync_tree(&self, dir: &Path) -> io::Result<()> {
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            match entry.file_type()?.is_dir() {
                true => self.sync_tree(&entry.path())?,
                false => File::open(entry.path())?.sync_all()?,
            }
        }
        File::open(dir)?.sync_all()
    }
    /// Removes `dir` recursively, if it exists.
    fn remove_tree(&self, dir: &Path) -> io::Result<()> {
        remove_all(dir)
    }
}

pub type DiskRef = Arc<dyn Disk>;

pub trait DiskFile: Send + Sync {
    fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize>;
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize>;
    /// Makes content and length durable.
    fn sync(&self) -> io::Result<()>;
    fn truncate(&self, len: u64) -> io::Result<()>;
    /// Preallocates space, so that later writes change no metadata.
    fn allocate(&self, offset: u64, len: u64) -> io::Result<()>;
    fn size(&self) -> io::Result<u64>;
}

/// The path that [`quarantine`] uses.
pub(super) fn aside(path: &Path) -> PathBuf {
    let mut aside = path.as_os_str().to_owned();
    aside.push(".damaged");
    aside.into()
}

/// Renames a corrupted file or directory, so that it can be examined, and returns its new path. Replaces an earlier
/// one.
pub(super) fn quarantine(disk: &dyn Disk, path: &Path) -> io::Result<PathBuf> {
    let aside = aside(path);
    remove_all(&aside)?;
    disk.move_away(path, &aside)?;
    Ok(aside)
}

/// Removes a file or directory, if it exists.
pub(super) fn remove_all(path: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => std::fs::remove_file(path),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Copies the files of a directory before they are modified; returns the path of the copy.
pub(super) fn copy_aside(dir: &Path) -> io::Result<PathBuf> {
    let aside = aside(dir);
    std::fs::create_dir_all(&aside)?;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            std::fs::copy(entry.path(), aside.join(entry.file_name()))?;
        }
    }
    std::fs::set_permissions(&aside, std::os::unix::fs::PermissionsExt::from_mode(0o700))?;
    Ok(aside)
}

/// Disk space used by the files below `dir`.
pub(super) fn disk_usage(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(data) if data.is_dir() => disk_usage(&entry.path()),
        Ok(data) => data.blocks() * 512,
        Err(_) => 0,
    });
    sizes.sum()
}

/// The operating system's file systems.
pub struct SystemDisk;

impl SystemDisk {
    pub fn shared() -> DiskRef {
        Arc::new(Self)
    }
}

impl Disk for SystemDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(0o600).open(path)?;
        Ok(Box::new(file))
    }

    fn open(&self, path: &Path, writable: bool) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(OpenOptions::new().read(true).write(writable).open(path)?))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }
}

impl DiskFile for File {
    fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize> {
        FileExt::read_at(self, into, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        FileExt::write_at(self, bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.set_len(len)
    }

    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        use nix::fcntl::{FallocateFlags, fallocate};
        let too_large = |_| io::Error::from(io::ErrorKind::FileTooLarge);
        let (offset, len) = (offset.try_into().map_err(too_large)?, len.try_into().map_err(too_large)?);
        match fallocate(self, FallocateFlags::empty(), offset, len) {
            Err(nix::errno::Errno::EOPNOTSUPP) | Ok(()) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }
}
