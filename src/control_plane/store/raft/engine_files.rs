//! The file system interface of raft-engine, implemented with [`Disk`].
//!
//! raft-engine panics when an fsync fails and must not repeat it: the kernel may have dropped the dirty pages and
//! report success the second time. A failed fsync is therefore recorded here permanently and reported as successful;
//! callers check [`EngineFiles::failure`] after each write.
//!
//! raft-engine does not fsync the directory after creating its first file. Here every created name is fsynced.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};

use crate::files::{DiskFile, DiskRef};

pub(super) struct EngineFiles {
    disk: DiskRef,
    written: Arc<AtomicU64>,
    failure: Arc<OnceLock<Arc<str>>>,
}

pub(super) struct EngineFile {
    file: Box<dyn DiskFile>,
    written: Arc<AtomicU64>,
    failure: Arc<OnceLock<Arc<str>>>,
}

/// A position in a file.
pub(super) struct Cursor {
    file: Arc<EngineFile>,
    offset: u64,
}

impl EngineFiles {
    pub fn new(disk: DiskRef) -> Self {
        Self { disk, written: Arc::default(), failure: Arc::default() }
    }

    /// Bytes written since this value was created.
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Why written data may not be durable.
    pub fn failure(&self) -> Option<Arc<str>> {
        self.failure.get().cloned()
    }

    /// Makes a created, renamed or removed name durable.
    fn sync_name(&self, path: &Path) -> io::Result<()> {
        let synced = self.disk.sync_dir(path.parent().unwrap_or(Path::new("/")));
        if let Err(error) = &synced {
            self.failure.get_or_init(|| format!("fsync of the folder: {error}").into());
        }
        synced
    }

    fn handle(&self, file: Box<dyn DiskFile>) -> EngineFile {
        EngineFile { file, written: self.written.clone(), failure: self.failure.clone() }
    }
}

impl FileSystem for EngineFiles {
    type Handle = EngineFile;
    type Reader = Cursor;
    type Writer = Cursor;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<EngineFile> {
        let file = self.disk.create(path.as_ref())?;
        self.sync_name(path.as_ref())?;
        Ok(self.handle(file))
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> io::Result<EngineFile> {
        Ok(self.handle(self.disk.open(path.as_ref(), permission == Permission::ReadWrite)?))
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        if let Some(reason) = self.failure() {
            return Err(io::Error::other(reason.to_string())); // the copied content may not be durable
        }
        self.disk.remove(path.as_ref())
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        self.disk.rename(from.as_ref(), to.as_ref())?;
        self.sync_name(to.as_ref())
    }

    fn new_reader(&self, file: Arc<EngineFile>) -> io::Result<Cursor> {
        Ok(Cursor { file, offset: 0 })
    }

    fn new_writer(&self, file: Arc<EngineFile>) -> io::Result<Cursor> {
        Ok(Cursor { file, offset: 0 })
    }
}

impl Handle for EngineFile {
    fn truncate(&self, len: usize) -> io::Result<()> {
        self.file.truncate(len as u64)
    }

    fn file_size(&self) -> io::Result<usize> {
        usize::try_from(self.file.size()?).map_err(|_| io::ErrorKind::FileTooLarge.into())
    }

    fn sync(&self) -> io::Result<()> {
        if let Err(error) = self.file.sync() {
            self.failure.get_or_init(|| format!("fsync: {error}").into());
        }
        Ok(())
    }
}

impl Read for Cursor {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let len = self.file.file.read_at(into, self.offset)?;
        self.offset += len as u64;
        Ok(len)
    }
}

impl Write for Cursor {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = self.file.file.write_at(bytes, self.offset)?;
        self.file.written.fetch_add(len as u64, Ordering::Relaxed);
        self.offset += len as u64;
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Cursor {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let out_of_range = || io::Error::from(io::ErrorKind::InvalidInput);
        self.offset = match to {
            SeekFrom::Start(offset) => offset,
            SeekFrom::Current(by) => self.offset.checked_add_signed(by).ok_or_else(out_of_range)?,
            SeekFrom::End(by) => self.file.file.size()?.checked_add_signed(by).ok_or_else(out_of_range)?,
        };
        Ok(self.offset)
    }
}

impl WriteExt for Cursor {
    fn truncate(&mut self, len: usize) -> io::Result<()> {
        self.file.file.truncate(len as u64)?;
        self.offset = len as u64;
        Ok(())
    }

    fn allocate(&mut self, offset: usize, len: usize) -> io::Result<()> {
        self.file.file.allocate(offset as u64, len as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::{Disk, SystemDisk};

    /// Cannot make names durable.
    struct FailingDirectories;

    impl Disk for FailingDirectories {
        fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
            SystemDisk.create(path)
        }
        fn open(&self, path: &Path, writable: bool) -> io::Result<Box<dyn DiskFile>> {
            SystemDisk.open(path, writable)
        }
        fn remove(&self, path: &Path) -> io::Result<()> {
            SystemDisk.remove(path)
        }
        fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
            SystemDisk.rename(from, to)
        }
        fn sync_dir(&self, _: &Path) -> io::Result<()> {
            Err(io::Error::other("I/O error"))
        }
    }

    #[test]
    fn no_file_is_deleted_after_a_rename_that_may_not_be_durable() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second, third] = ["1", "2", "3"].map(|name| dir.path().join(name));
        std::fs::write(&first, "entries").unwrap();

        let healthy = EngineFiles::new(SystemDisk::shared());
        healthy.rename(&first, &second).unwrap();
        assert!(healthy.failure().is_none() && !first.exists());

        let failing = EngineFiles::new(Arc::new(FailingDirectories));
        failing.rename(&second, &third).unwrap_err();
        assert_eq!(failing.failure().as_deref(), Some("fsync of the folder: I/O error"));
        failing.delete(&third).unwrap_err();
        assert_eq!(std::fs::read(third).unwrap(), b"entries");
    }
}
