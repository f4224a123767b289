//! Copies the tree of a volume that a pod may be changing. Blocks.
//!
//! It follows no link and enters no other file system. It keeps all types of files, their [`Attributes`], hard links and
//! holes, and names what it cannot keep. A Btrfs subvolume becomes a plain directory.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustix::fs::{CWD, FileType, Mode, SeekFrom, ioctl_ficlone, mknodat, seek};
use rustix::io::Errno;

use super::attributes::{Attributes, Inode};
use super::omissions::{MOUNTED, Omissions};
use super::volume_dir::{if_exists, mount_id};
use skiff_base::beneath::{Dir, Pinned};

/// Each level takes four file descriptors and a stack frame.
pub(crate) const DEPTH_MAX: usize = 128;
/// Between two questions whether to go on.
const CHUNK_BYTES: u64 = 16 << 20;

/// Inode numbers repeat in each subvolume, and after a file was removed.
#[derive(PartialEq, Eq, Hash)]
pub(crate) struct FileId {
    device: u64,
    inode: u64,
    created: Option<SystemTime>,
}

pub struct Copied {
    /// Whether all files are reflinks.
    pub has_reflinks: bool,
    pub omissions: Omissions,
}

struct Copier<'a> {
    root: &'a Dir,
    /// The copies of files with several names.
    linked: HashMap<FileId, PathBuf>,
    copied: Copied,
    go_on: &'a dyn Fn(u64) -> io::Result<()>,
}

/// Copies into the empty directory `to`.
///
/// `go_on` is asked before each step, with the bytes that it will write.
pub fn copy_tree(from: &Dir, to: &Dir, go_on: &dyn Fn(u64) -> io::Result<()>) -> io::Result<Copied> {
    let mut copier = Copier::new(to, go_on);
    copier.dir(from, to, Path::new(""))?;
    rustix::fs::syncfs(to)?;
    Ok(copier.copied)
}

/// Creates a pipe, a socket or a device, which nobody may use until it has its attributes.
pub(crate) fn create_node(dir: &Dir, name: impl AsRef<Path>, kind: FileType, device: u64) -> io::Result<()> {
    Ok(mknodat(CWD, dir.at(name)?, kind, Mode::empty(), device)?)
}

impl FileId {
    pub fn of(meta: &Metadata) -> Self {
        Self { device: meta.dev(), inode: meta.ino(), created: meta.created().ok() }
    }
}

impl<'a> Copier<'a> {
    fn new(root: &'a Dir, go_on: &'a dyn Fn(u64) -> io::Result<()>) -> Self {
        let copied = Copied { has_reflinks: true, omissions: Omissions::default() };
        Self { root, linked: HashMap::new(), copied, go_on }
    }

    fn dir(&mut self, from: &Dir, to: &Dir, path: &Path) -> io::Result<()> {
        if path.iter().count() > DEPTH_MAX {
            return Err(io::Error::other(format!("directories are nested more than {DEPTH_MAX} deep")));
        }
        for entry in fs::read_dir(from.handle())? {
            (self.go_on)(0)?;
            let name = entry?.file_name();
            // The pod may have removed it.
            if let Some(pinned) = if_exists(from.pin(&name))? {
                self.entry(from, &pinned, to, &path.join(&name))?;
            }
        }
        self.attributes(Inode::Open(from.as_file()), &from.as_file().metadata()?, Inode::Open(to.as_file()), path)
    }

    /// Reads through `pinned`, since the name may belong to something else by now.
    fn entry(&mut self, from: &Dir, pinned: &Pinned, to: &Dir, path: &Path) -> io::Result<()> {
        let name = path.file_name().unwrap_or_default();
        let meta = pinned.metadata()?;
        let id = FileId::of(&meta);
        let target = to.at(name)?;

        // A name that the pod has created again may be listed twice.
        if if_exists(fs::symlink_metadata(&target))?.is_some() {
            return Ok(());
        }

        if meta.is_dir() {
            let Some(source) = if_exists(Dir::open(&pinned.path().join(".")))? else { return Ok(()) };
            let below = to.create_dir(name)?;
            if meta.dev() == from.as_file().metadata()?.dev() || mount_id(&source)? == mount_id(from)? {
                return self.dir(&source, &below, path);
            }
            self.copied.omissions.add(path, &[MOUNTED]);
            return Ok(());
        }
        if let Some(first) = self.linked.get(&id) {
            let dir = self.root.enter(first.parent().unwrap_or(first))?;
            return fs::hard_link(dir.at(first.file_name().unwrap_or_default())?, target);
        }

        if meta.is_file() {
            let source = File::open(pinned.path())?;
            let copy = to.create_file(name)?;
            self.content(&source, &copy, &meta)?;
            self.attributes(Inode::Open(&source), &source.metadata()?, Inode::Open(&copy), path)?;
        } else if self.special(from, to, &meta, path)? {
            self.attributes(Inode::Pinned(pinned), &meta, Inode::Pinned(&to.pin(name)?), path)?;
        } else {
            return Ok(());
        }
        if meta.nlink() > 1 {
            self.linked.insert(id, path.to_owned());
        }
        Ok(())
    }

    /// Creates a link, a pipe, a socket or a device. Returns whether it has.
    fn special(&mut self, from: &Dir, to: &Dir, meta: &Metadata, path: &Path) -> io::Result<bool> {
        let name = path.file_name().unwrap_or_default();
        if meta.is_symlink() {
            let Some(text) = link_text(from, name)? else { return Ok(false) };
            return symlink(text, to.at(name)?).map(|()| true);
        }

        match create_node(to, name, FileType::from_raw_mode(meta.mode()), meta.rdev()) {
            // In a user namespace, or on a file system without such files.
            Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported) => {
                self.copied.omissions.add(path, &["special file"]);
                Ok(false)
            }
            created => created.map(|()| true),
        }
    }

    fn attributes(&mut self, from: Inode, meta: &Metadata, to: Inode, path: &Path) -> io::Result<()> {
        let differences = Attributes::read(from, meta)?.apply(to)?;
        self.copied.omissions.add(path, &differences);
        Ok(())
    }

    fn content(&mut self, mut from: &File, mut to: &File, meta: &Metadata) -> io::Result<()> {
        if ioctl_ficlone(to, from).is_ok() {
            return Ok(());
        }
        self.copied.has_reflinks = false;

        // Only up to the length that it had, or a growing file would never end.
        let mut offset = 0;
        while offset < meta.len() {
            let start = match seek(from, SeekFrom::Data(offset)) {
                Err(Errno::NXIO) => break,
                start => start?,
            };
            let end = match seek(from, SeekFrom::Hole(start)) {
                // The pod has truncated it.
                Err(Errno::NXIO) => break,
                end => end?,
            };
            let length = end.min(meta.len()).saturating_sub(start).min(CHUNK_BYTES);
            (self.go_on)(length)?;

            from.seek(io::SeekFrom::Start(start))?;
            to.seek(io::SeekFrom::Start(start))?;
            io::copy(&mut from.take(length), &mut to)?;
            offset = start + length.max(1);
        }
        to.set_len(meta.len())
    }
}

/// `None` if the pod has removed or replaced the link.
pub(crate) fn link_text(dir: &Dir, name: &OsStr) -> io::Result<Option<PathBuf>> {
    match fs::read_link(dir.at(name)?) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidInput) => Ok(None),
        text => text.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{FileExt, FileTypeExt, PermissionsExt};

    use super::*;

    fn copied(from: &Path) -> io::Result<tempfile::TempDir> {
        let to = tempfile::tempdir().unwrap();
        copy_tree(&Dir::open(from)?, &Dir::open(to.path())?, &|_| Ok(())).map(|_| to)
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
    fn extended_attributes_sockets_and_hard_links_of_links_are_kept() {
        let from = tempfile::tempdir().unwrap();
        let at = |name: &str| from.path().join(name);
        fs::write(at("file"), "data").unwrap();
        for name in ["", "file"] {
            rustix::fs::setxattr(at(name), "user.note", b"precious", rustix::fs::XattrFlags::empty()).unwrap();
        }
        std::os::unix::net::UnixListener::bind(at("socket")).unwrap();
        symlink("absent", at("link")).unwrap();
        fs::hard_link(at("link"), at("same")).unwrap();

        let to = copied(from.path()).unwrap();
        for name in ["", "file"] {
            let mut value = [0; 8];
            rustix::fs::getxattr(to.path().join(name), "user.note", &mut value[..]).unwrap();
            assert_eq!(&value, b"precious");
        }
        let meta = |name: &str| fs::symlink_metadata(to.path().join(name)).unwrap();
        assert!(meta("socket").file_type().is_socket());
        assert_eq!(meta("link").ino(), meta("same").ino());
    }

    #[test]
    fn a_tree_that_is_too_deep_is_refused() {
        let from = tempfile::tempdir().unwrap();
        fs::create_dir_all(from.path().join("d/".repeat(DEPTH_MAX + 2))).unwrap();
        assert!(copied(from.path()).unwrap_err().to_string().contains("nested"));
    }

    #[test]
    fn a_directory_that_is_swapped_with_a_link_meanwhile_leads_nowhere_else() {
        use rustix::fs::{CWD, RenameFlags, renameat_with};

        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        for dir in ["volume/a/own", "host/foreign"] {
            fs::create_dir_all(at(dir)).unwrap();
        }
        symlink(at("host"), at("volume/b")).unwrap();
        let from = Dir::open(&at("volume")).unwrap();
        let to = Dir::open(root.path()).unwrap().create_dir("copy").unwrap();
        let mut copier = Copier::new(&to, &|_| Ok(()));

        let pinned = ["a", "b"].map(|name| (name, from.pin(name).unwrap()));
        renameat_with(CWD, at("volume/a"), CWD, at("volume/b"), RenameFlags::EXCHANGE).unwrap();
        for (name, pinned) in &pinned {
            copier.entry(&from, pinned, &to, name.as_ref()).unwrap();
        }

        assert!(at("copy/a/own").exists() && !at("copy/a/foreign").exists());
    }
}
