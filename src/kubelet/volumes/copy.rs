//! Copies the tree of a volume that a pod may be changing. Blocks.
//!
//! It follows no link and enters no other file system. It keeps owners, modes, times, extended attributes, hard links and
//! holes, and leaves out sockets and devices.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File, FileTimes, Metadata, Permissions};
use std::io::{self, Read, Seek};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, fchown, lchown, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{SeekFrom, XattrFlags, fgetxattr, flistxattr, fsetxattr, ioctl_ficlone, seek};
use rustix::io::Errno;

use skiff_base::beneath::Dir;

/// Each level takes three file descriptors and a stack frame.
const DEPTH_MAX: usize = 128;
/// Between two questions whether to go on.
const CHUNK_BYTES: u64 = 16 << 20;
/// The kernel's limit for a value, and for the list of names.
const ATTRIBUTE_BYTES_MAX: usize = 64 * 1024;

struct Copier<'a> {
    device: u64,
    root: &'a Path,
    /// The copies of files with several names, by inode.
    linked: HashMap<u64, PathBuf>,
    has_reflinks: bool,
    go_on: &'a dyn Fn(u64) -> io::Result<()>,
}

/// Copies into the empty directory `to`, which nothing else may write. Returns whether all files are reflinks.
///
/// `go_on` is asked before each step, with the bytes that it will write.
pub fn copy_tree(from: &Dir, to: &Path, go_on: &dyn Fn(u64) -> io::Result<()>) -> io::Result<bool> {
    let device = from.as_file().metadata()?.dev();
    let mut copier = Copier { device, root: to, linked: HashMap::new(), has_reflinks: true, go_on };
    let target = Dir::open(to)?;
    copier.dir(from, &target, Path::new(""))?;
    rustix::fs::syncfs(&target)?;
    Ok(copier.has_reflinks)
}

impl Copier<'_> {
    fn dir(&mut self, from: &Dir, to: &Dir, path: &Path) -> io::Result<()> {
        if path.iter().count() > DEPTH_MAX {
            return Err(io::Error::other(format!("directories are nested more than {DEPTH_MAX} deep")));
        }
        for entry in fs::read_dir(from.handle())? {
            (self.go_on)(0)?;
            let name = entry?.file_name();
            match self.entry(from, to, &name, &path.join(&name)) {
                // The pod has removed it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => (),
                other => other?,
            }
        }
        copy_metadata(from.as_file(), to.as_file())
    }

    fn entry(&mut self, from: &Dir, to: &Dir, name: &OsStr, path: &Path) -> io::Result<()> {
        let pinned = from.pin(name)?;
        let meta = pinned.metadata()?;
        let target = to.at(name)?;

        if meta.is_dir() {
            let below = to.create_dir(name)?;
            if meta.dev() == self.device {
                self.dir(&from.enter(name)?, &below, path)?;
            }
        } else if let Some(first) = self.linked.get(&meta.ino()) {
            fs::hard_link(self.root.join(first), target)?;
        } else if meta.is_file() {
            self.file(&File::open(pinned.path())?, &to.create_file(name)?, &meta)?;
            if meta.nlink() > 1 {
                self.linked.insert(meta.ino(), path.to_owned());
            }
        } else if meta.is_symlink() {
            symlink(fs::read_link(from.at(name)?)?, &target)?;
            lchown(target, Some(meta.uid()), Some(meta.gid()))?;
        } else if meta.file_type().is_fifo() {
            nix::unistd::mkfifo(&target, nix::sys::stat::Mode::empty())?;
            lchown(&target, Some(meta.uid()), Some(meta.gid()))?;
            fs::set_permissions(target, meta.permissions())?;
        }
        Ok(())
    }

    fn file(&mut self, mut from: &File, mut to: &File, meta: &Metadata) -> io::Result<()> {
        if ioctl_ficlone(to, from).is_ok() {
            return copy_metadata(from, to);
        }
        self.has_reflinks = false;

        // Only up to the length that it had, or a growing file would never end.
        let mut offset = 0;
        while offset < meta.len() {
            let start = match seek(from, SeekFrom::Data(offset)) {
                Err(Errno::NXIO) => break,
                start => start?,
            };
            let length = seek(from, SeekFrom::Hole(start))?.min(meta.len()).saturating_sub(start).min(CHUNK_BYTES);
            (self.go_on)(length)?;

            from.seek(io::SeekFrom::Start(start))?;
            to.seek(io::SeekFrom::Start(start))?;
            io::copy(&mut from.take(length), &mut to)?;
            offset = start + length.max(1);
        }
        to.set_len(meta.len())?;
        copy_metadata(from, to)
    }
}

/// In this order, since a new owner clears set-ID bits and capabilities.
fn copy_metadata(from: &File, to: &File) -> io::Result<()> {
    let meta = from.metadata()?;
    fchown(to, Some(meta.uid()), Some(meta.gid()))?;
    to.set_permissions(Permissions::from_mode(meta.mode() & 0o7777))?;

    // Most files have none, and some file systems cannot.
    if flistxattr(from, &mut [0; 0][..]).is_ok_and(|length| length > 0) {
        let mut names = vec![0; ATTRIBUTE_BYTES_MAX];
        let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
        let length = flistxattr(from, &mut names[..])?;
        for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
            let Ok(length) = fgetxattr(from, name, &mut value[..]) else { continue };
            match fsetxattr(to, name, &value[..length], XattrFlags::empty()) {
                Err(Errno::OPNOTSUPP) => (),
                other => other?,
            }
        }
    }
    to.set_times(FileTimes::new().set_accessed(meta.accessed()?).set_modified(meta.modified()?))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    fn copied(from: &Path) -> io::Result<tempfile::TempDir> {
        let to = tempfile::tempdir().unwrap();
        copy_tree(&Dir::open(from)?, to.path(), &|_| Ok(())).map(|_| to)
    }

    #[test]
    fn links_holes_modes_and_times_are_kept() {
        let from = tempfile::tempdir().unwrap();
        let at = |name: &str| from.path().join(name);
        fs::create_dir(at("dir")).unwrap();
        fs::write(at("dir/file"), "data").unwrap();
        fs::set_permissions(at("dir/file"), Permissions::from_mode(0o4750)).unwrap();
        fs::hard_link(at("dir/file"), at("same")).unwrap();
        symlink("/etc", at("outside")).unwrap();
        nix::unistd::mkfifo(&at("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        File::create(at("sparse")).unwrap().write_all_at(b"end", 1 << 36).unwrap();

        let to = copied(from.path()).unwrap();
        let meta = |name: &str| fs::symlink_metadata(to.path().join(name)).unwrap();
        assert_eq!(fs::read(to.path().join("same")).unwrap(), b"data");
        assert_eq!((meta("same").ino(), meta("same").mode() & 0o7777), (meta("dir/file").ino(), 0o4750));
        assert_eq!(meta("dir").modified().unwrap(), fs::metadata(at("dir")).unwrap().modified().unwrap());
        assert!(meta("outside").is_symlink() && meta("pipe").file_type().is_fifo());

        let mut end = [0; 3];
        File::open(to.path().join("sparse")).unwrap().read_exact_at(&mut end, 1 << 36).unwrap();
        assert!(&end == b"end" && meta("sparse").blocks() < 1024);
    }

    #[test]
    fn a_tree_that_is_too_deep_is_refused() {
        let from = tempfile::tempdir().unwrap();
        fs::create_dir_all(from.path().join("d/".repeat(DEPTH_MAX + 2))).unwrap();
        assert!(copied(from.path()).unwrap_err().to_string().contains("nested"));
    }
}
