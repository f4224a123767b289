//! Durable file operations, and private directories.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// A failed file operation.
#[derive(Debug, thiserror::Error)]
#[error("cannot {operation} {}", path.display())]
pub struct FileError {
    operation: &'static str,
    path: PathBuf,
    source: io::Error,
}

impl FileError {
    /// The operation, the file and the cause.
    pub fn into_parts(self) -> (&'static str, PathBuf, io::Error) {
        (self.operation, self.path, self.source)
    }

    pub fn kind(&self) -> io::ErrorKind {
        self.source.kind()
    }
}

fn failed<'a>(operation: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> FileError + 'a {
    move |source| FileError { operation, path: path.to_owned(), source }
}

/// Whether `error` or one of its causes is a full disk or an exhausted quota.
pub fn is_disk_full(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.any(|cause| {
        // A transparent wrapper hides the `FileError`, but not its source.
        let kind = cause.downcast_ref::<io::Error>().map(io::Error::kind);
        matches!(kind, Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
    })
}

/// Size of a file system, and how much of it this process may still use.
#[derive(Clone, Copy, Debug)]
pub struct Space {
    pub capacity_bytes: u64,
    pub free_bytes: u64,
}

/// The file system of `path`; `None` if it does not tell.
#[allow(clippy::useless_conversion, reason = "the fields have 32 bits on some platforms")]
pub fn space(path: &Path) -> Option<Space> {
    let stat = nix::sys::statvfs::statvfs(path).ok()?;
    let unit = u64::from(stat.fragment_size());
    let free = if nix::unistd::geteuid().is_root() { stat.blocks_free() } else { stat.blocks_available() };
    let space = Space {
        capacity_bytes: u64::from(stat.blocks()).saturating_mul(unit),
        free_bytes: u64::from(free).saturating_mul(unit),
    };
    (space.capacity_bytes > 0).then_some(space)
}

/// Creates an empty file that another process waits for, if there is one. A failure is logged.
pub fn create_marker(path: Option<PathBuf>) {
    let Some(path) = path else { return };
    if let Err(error) = OpenOptions::new().create(true).append(true).open(&path) {
        tracing::warn!(%error, "cannot create {}", path.display());
    }
}

/// Writes the file atomically and durably: readers see the old content or the new one, and after the return it survives
/// a power cut. A file that is already as wanted is not replaced, so that repeating a write works on a full disk.
pub fn write_atomic(path: &Path, bytes: &[u8], mode: u32) -> Result<(), FileError> {
    write_together(&[(path, bytes)], mode)
}

/// As [`write_atomic`] for several files. None is replaced unless there is space for all; a crash may still leave some.
pub fn write_together(files: &[(&Path, &[u8])], mode: u32) -> Result<(), FileError> {
    let changed: Vec<_> = files.iter().filter(|(path, bytes)| !is_durably(path, bytes, mode)).collect();
    let drafted = changed
        .iter()
        .try_for_each(|(path, bytes)| write_draft(&draft_of(path), bytes, mode).map_err(failed("write", path)));
    let written = drafted.and_then(|()| {
        changed.iter().try_for_each(|(path, _)| fs::rename(draft_of(path), path).map_err(failed("write", path)))
    });
    if written.is_err() {
        // The caller gets the error of the write; a leftover temporary file is harmless.
        changed.iter().for_each(|(path, _)| drop(fs::remove_file(draft_of(path))));
        return written;
    }

    let mut folders: Vec<&Path> = files.iter().map(|(path, _)| path.parent().unwrap_or(Path::new("."))).collect();
    folders.dedup();
    folders
        .into_iter()
        .try_for_each(|folder| File::open(folder).and_then(|it| it.sync_all()).map_err(failed("sync", folder)))
}

/// The name has the ID of the thread, so that two threads which write one file do not take each other's draft.
fn draft_of(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{}.new", nix::unistd::gettid()));
    path.with_file_name(name)
}

/// Whether the file on the disk is what writing it would create.
fn is_durably(path: &Path, bytes: &[u8], mode: u32) -> bool {
    let owner = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
    let is_alike = fs::symlink_metadata(path).is_ok_and(|meta| {
        meta.is_file()
            && meta.len() == bytes.len() as u64
            && meta.mode() & 0o7777 == mode
            && (meta.uid(), meta.gid()) == owner
    });
    is_alike
        && fs::read(path).is_ok_and(|old| old == bytes)
        && File::open(path).and_then(|file| file.sync_all()).is_ok()
}

fn write_draft(draft: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(draft)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// Creates the directory and its parents with mode 0700, durably. Existing directories keep their mode.
pub fn private_dir(path: &Path) -> Result<(), FileError> {
    let missing: Vec<&Path> = path.ancestors().take_while(|folder| !folder.exists()).collect();
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed("make folder", path))?;
    for above in missing.iter().filter_map(|folder| folder.parent()) {
        let above = if above.as_os_str().is_empty() { Path::new(".") } else { above };
        File::open(above).and_then(|above| above.sync_all()).map_err(failed("sync", above))?;
    }
    Ok(())
}

/// Creates the directory with `mode`, or takes all other permissions away from an existing one. Missing parents get
/// the usual mode.
pub fn restricted_dir(path: &Path, mode: u32) -> Result<(), FileError> {
    if !path.is_dir() {
        path.parent().map_or(Ok(()), fs::create_dir_all).map_err(failed("make folder", path))?;
        fs::DirBuilder::new().recursive(true).mode(mode).create(path).map_err(failed("make folder", path))?;
    }

    let current = fs::metadata(path).map_err(failed("read", path))?.mode() & 0o7777;
    let excess = current & 0o777 & !mode;
    if excess != 0 {
        fs::set_permissions(path, Permissions::from_mode(current & !excess))
            .map_err(failed("restrict access to", path))?;
        tracing::info!(path = %path.display(), "closed a directory to other users");
    }
    Ok(())
}

/// Content of the file, or `None` if it does not exist.
pub fn read_if_exists(path: &Path) -> Result<Option<String>, FileError> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed("read", path)(error)),
    }
}

/// Removes the file. Succeeds if it does not exist.
pub fn remove_if_exists(path: &Path) -> Result<(), FileError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", path)(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn atomic_writes_replace_content_and_mode() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key.pem");
        write_atomic(&path, b"one", 0o644).unwrap();
        write_atomic(&path, b"two", 0o600).unwrap();
        assert_eq!(read_if_exists(&path).unwrap().as_deref(), Some("two"));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn threads_that_write_one_file_all_succeed() {
        let folder = tempfile::tempdir().unwrap();
        let path = &folder.path().join("token");
        std::thread::scope(|threads| {
            for writer in 0..4 {
                threads.spawn(move || (0..20).for_each(|round| write_atomic(path, &[writer, round], 0o600).unwrap()));
            }
        });

        assert_eq!(fs::read(path).unwrap()[1], 19);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn an_unchanged_file_needs_no_space() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        let inode_after =
            |mode| write_atomic(&path, b"one", mode).map(|()| fs::metadata(&path).unwrap().ino()).unwrap();
        let first = inode_after(0o644);
        assert_eq!(inode_after(0o644), first);
        assert_ne!(inode_after(0o600), first);
    }

    #[test]
    fn files_that_belong_together_stay_if_one_cannot_be_written() {
        let folder = tempfile::tempdir().unwrap();
        let key = folder.path().join("key");
        write_atomic(&key, b"old", 0o600).unwrap();
        assert!(
            write_together(&[(&key, b"new"), (&folder.path().join("missing/certificate"), b"new")], 0o600).is_err()
        );
        assert_eq!(fs::read(&key).unwrap(), b"old");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
