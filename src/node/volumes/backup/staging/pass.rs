//! One pass over a volume, which brings its copy up to date. An entry that has not changed costs one `stat`.
//!
//! It follows no link, enters no mount, and leaves out sockets, as restic does.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, Mode, mknodat};
use rustix::io::Errno;

use super::inode::{Copier, copy_metadata};
use crate::attributes::Inode;
use crate::backup::source::{stamp_of, visit_of};
use crate::backup::{Room, Source};
use crate::copy::DEPTH_MAX;
use crate::disk::Size;
use skiff_base::beneath::{Dir, Visit};

/// Each takes about 150 bytes of memory.
pub const ENTRIES_MAX: u64 = 200_000;
/// Each is a mount, of which the kernel allows 100,000.
const SHARED_MAX: u64 = 20_000;
/// The copy of such a file costs little more than a placeholder, and nothing spoils it.
const SMALL_FILE_BYTES: u64 = 64 << 10;
const SMALL_FILES_BYTES_MAX: u64 = 64 << 20;

#[derive(Clone, Copy)]
pub struct Rules {
    pub room: Room,
    /// Entries with an earlier ctime may be shared. It is not after `settled_before`.
    pub copied_from: i64,
    /// An entry with an earlier ctime cannot change without it.
    pub settled_before: i64,
}

/// What a directory of the copy has.
#[derive(Default)]
pub struct Tree {
    /// Of the directory itself, if it was settled.
    stamp: Option<u64>,
    pub nodes: HashMap<OsString, Node>,
}

pub enum Node {
    Copied(Copied),
    Directory(Box<Tree>),
    Shared(Fingerprint),
}

pub struct Copied {
    /// The device and inode of the original, if it is a regular file.
    file: Option<FileId>,
    /// Of the original, if it was settled.
    stamp: Option<u64>,
}

type FileId = (u64, u64);

/// Of a file, or of a directory and all below it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint {
    pub inode: u64,
    digest: u64,
}

pub struct Pass<'a> {
    source: &'a Dir,
    root: &'a Dir,
    rules: Rules,
    is_live: bool,
    is_cancelled: &'a dyn Fn() -> bool,
    mount_points: Vec<PathBuf>,
    copier: Copier,
    /// The first names of files with several.
    linked: HashMap<FileId, PathBuf>,
    entries: u64,
    shared: u64,
    small_files_bytes: u64,
    /// Counts what was done to the copy.
    changes: u64,
    /// What the next pass has to copy again.
    unsettled: Size,
}

/// An entry of the volume, and the place of its copy.
struct Entry<'a> {
    from: &'a Dir,
    to: &'a Dir,
    /// Of the directory, relative to the volume.
    parent: &'a Path,
    name: &'a OsStr,
    meta: Metadata,
}

impl Tree {
    pub(crate) fn for_each_shared(&self, path: &Path, visit: &mut dyn FnMut(PathBuf, Fingerprint)) {
        for (name, node) in &self.nodes {
            match node {
                Node::Copied(_) => (),
                Node::Directory(below) => below.for_each_shared(&path.join(name), visit),
                Node::Shared(fingerprint) => visit(path.join(name), *fingerprint),
            }
        }
    }
}

impl Fingerprint {
    /// `None` if something in it has a ctime of `changed_from` or later.
    pub fn of(dir: &Dir, name: &OsStr, meta: &Metadata, changed_from: i64) -> io::Result<Option<Self>> {
        let mut digest = stamp_of(meta);
        let mut is_old = meta.ctime() < changed_from;
        if is_old && meta.is_dir() {
            dir.enter(name)?.walk(&mut |dir, entry| {
                if !is_old {
                    return Ok(Visit::Done);
                }
                let meta = entry.metadata()?;
                is_old = meta.ctime() < changed_from;
                digest = digest.wrapping_add(stamp_of(&meta));
                visit_of(dir, entry, &meta)
            })?;
        }
        Ok(is_old.then_some(Self { inode: meta.ino(), digest }))
    }
}

impl<'a> Pass<'a> {
    /// Leaves out what a pod changes under its hands.
    pub fn live(
        source: &'a Source,
        copy: &'a Dir,
        rules: Rules,
        is_cancelled: &'a dyn Fn() -> bool,
    ) -> io::Result<Self> {
        Ok(Self { is_live: true, ..Self::frozen(source, copy, rules, is_cancelled)? })
    }

    /// Fails at any error.
    pub fn frozen(
        source: &'a Source,
        copy: &'a Dir,
        rules: Rules,
        is_cancelled: &'a dyn Fn() -> bool,
    ) -> io::Result<Self> {
        Ok(Self {
            source: source.dir(),
            root: copy,
            rules,
            is_live: false,
            is_cancelled,
            mount_points: source.mount_points()?,
            copier: Copier::new(),
            linked: HashMap::new(),
            entries: 0,
            shared: 0,
            small_files_bytes: 0,
            changes: 0,
            unsettled: Size::default(),
        })
    }

    /// Returns how much of the copy may be outdated without a sign.
    pub fn run(mut self, tree: &mut Tree) -> io::Result<Size> {
        self.directory(self.source, self.root, Path::new(""), tree)?;
        Ok(self.unsettled)
    }

    fn directory(&mut self, from: &Dir, to: &Dir, path: &Path, tree: &mut Tree) -> io::Result<()> {
        if path.iter().count() > DEPTH_MAX {
            return Err(io::Error::other(format!("directories are nested more than {DEPTH_MAX} deep")));
        }
        let meta = from.as_file().metadata()?;
        let changes = self.changes;

        let mut old = std::mem::take(&mut tree.nodes);
        tree.nodes.reserve(old.len());
        let is_mount_point = self.mount_points.iter().any(|point| point == path);
        for listed in fs::read_dir(from.handle())?.take_while(|_| !is_mount_point) {
            let listed = listed?;
            let name = listed.file_name();
            // A name that the pod has created again may be listed twice.
            if self.is_live && tree.nodes.contains_key(&name) {
                continue;
            }

            let known = old.remove(&name);
            let updated = listed
                .metadata()
                .and_then(|meta| self.entry(&Entry { from, to, parent: path, name: &name, meta }, known));
            match updated {
                Ok(Some(node)) => drop(tree.nodes.insert(name, node)),
                Err(error) if !(self.is_live && is_race(&error)) => return Err(error),
                Ok(None) | Err(_) => self.remove(to, &name)?,
            }
        }
        for name in old.keys() {
            self.remove(to, name)?;
        }

        // Changes in the copy have set its times.
        if self.changes != changes || tree.stamp != Some(stamp_of(&meta)) {
            tree.stamp = None;
            match copy_metadata(Inode::Open(from.as_file()), &meta, Inode::Open(to.as_file())) {
                Ok(()) => tree.stamp = self.settled_stamp(&meta),
                Err(error) if self.is_live && is_race(&error) => (),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// `known` is what the copy has under that name. `None` means that it must have nothing.
    fn entry(&mut self, entry: &Entry, known: Option<Node>) -> io::Result<Option<Node>> {
        let meta = &entry.meta;
        let is_mount_point = self.mount_points.iter().any(|point| *point == entry.path());
        if meta.file_type().is_socket() || (is_mount_point && !meta.is_dir()) {
            return Ok(None);
        }
        self.entries += 1;
        if self.entries > ENTRIES_MAX {
            return Err(io::Error::other(format!("the copy would have more than {ENTRIES_MAX} files")));
        }
        go_on(self.is_cancelled, &self.rules.room, self.root, 0)?;

        if !is_mount_point
            && self.may_share(meta, known.as_ref())?
            && let Some(fingerprint) = Fingerprint::of(entry.from, entry.name, meta, self.rules.copied_from)?
        {
            return self.share(entry, fingerprint, known.as_ref()).map(Some);
        }

        if meta.is_dir() {
            let (mut tree, to) = match known {
                Some(Node::Directory(tree)) => (tree, entry.to.enter(entry.name)?),
                _ => (Box::default(), self.vacate(entry)?.create_dir(entry.name)?),
            };
            self.directory(&entry.from.enter(entry.name)?, &to, &entry.path(), &mut tree)?;
            return Ok(Some(Node::Directory(tree)));
        }

        let known = match known {
            Some(Node::Copied(copied)) => Some(copied),
            _ => None,
        };
        self.copy(entry, known).map(|copied| Some(Node::Copied(copied)))
    }

    fn may_share(&mut self, meta: &Metadata, known: Option<&Node>) -> io::Result<bool> {
        if meta.ctime() >= self.rules.copied_from || !(meta.is_file() || meta.is_dir()) {
            return Ok(false);
        }
        let has_mounts_left = self.shared < SHARED_MAX;

        // Another name of it may be shared, and a copy would not be the same file.
        if meta.is_file() && meta.nlink() > 1 {
            let too_many = || io::Error::other(format!("the copy would need more than {SHARED_MAX} mounts"));
            return has_mounts_left.then_some(true).ok_or_else(too_many);
        }
        let budget_bytes = SMALL_FILES_BYTES_MAX.min(self.rules.room.size.bytes / 8);
        let is_small = meta.is_file() && meta.len() <= SMALL_FILE_BYTES && self.small_files_bytes < budget_bytes;
        Ok(match known {
            Some(Node::Shared(_)) => true,
            None if !is_small => has_mounts_left,
            Some(Node::Directory(_)) => false,
            Some(Node::Copied(_)) | None => {
                self.small_files_bytes += meta.blocks() * 512;
                false
            }
        })
    }

    fn share(&mut self, entry: &Entry, fingerprint: Fingerprint, known: Option<&Node>) -> io::Result<Node> {
        self.shared += 1;
        if !matches!(known, Some(Node::Shared(known)) if *known == fingerprint) {
            let to = self.vacate(entry)?;
            if entry.meta.is_dir() {
                to.create_dir(entry.name)?;
            } else {
                to.create_file(entry.name)?;
            }
        }
        Ok(Node::Shared(fingerprint))
    }

    fn copy(&mut self, entry: &Entry, known: Option<Copied>) -> io::Result<Copied> {
        let meta = &entry.meta;
        let file = meta.is_file().then(|| (meta.dev(), meta.ino()));
        let copied = Copied { file, stamp: self.settled_stamp(meta) };
        let linked = file.filter(|_| meta.nlink() > 1);

        if let Some(first) = linked.and_then(|id| self.linked.get(&id)).cloned() {
            self.link(entry, &first)?;
            return Ok(copied);
        }

        if known.as_ref().and_then(|known| known.stamp) != Some(stamp_of(meta)) {
            if meta.is_file() {
                self.copy_file(entry, known.is_some_and(|known| known.file == file))?;
            } else if meta.is_symlink() {
                let text = fs::read_link(entry.from.at(entry.name)?)?;
                symlink(text, self.vacate(entry)?.at(entry.name)?)?;
            } else {
                let kind = FileType::from_raw_mode(meta.mode());
                mknodat(self.vacate(entry)?, entry.name, kind, Mode::empty(), meta.rdev())?;
            }
            copy_metadata(
                Inode::Pinned(&entry.from.pin(entry.name)?),
                meta,
                Inode::Pinned(&entry.to.pin(entry.name)?),
            )?;
        }

        if copied.stamp.is_none() {
            self.unsettled.inodes += 1;
            self.unsettled.bytes += meta.blocks() * 512;
        }
        self.linked.extend(linked.map(|id| (id, entry.path())));
        Ok(copied)
    }

    /// If the name belongs to another file by now, the stamp of the first one will not match again.
    fn copy_file(&mut self, entry: &Entry, has_old_copy: bool) -> io::Result<()> {
        let from = skiff_base::beneath::open_file(&entry.from.at(entry.name)?)?;
        if !has_old_copy {
            self.vacate(entry)?;
        }
        let mut options = OpenOptions::new();
        let to = options.read(true).write(true).create_new(!has_old_copy).open(entry.to.at(entry.name)?)?;

        let go_on = |bytes: u64| go_on(self.is_cancelled, &self.rules.room, self.root, bytes);
        match self.copier.content(&from, &to, entry.meta.len(), &go_on) {
            // The pod has truncated it, so the next pass comes back to it.
            Err(error) if self.is_live && error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            result => result,
        }
    }

    /// Makes the entry another name of the copy at `first`.
    fn link(&mut self, entry: &Entry, first: &Path) -> io::Result<()> {
        let dir = self.root.enter(first.parent().unwrap_or(first))?;
        let first = dir.at(first.file_name().unwrap_or_default())?;
        let inode = fs::symlink_metadata(&first)?.ino();
        if fs::symlink_metadata(entry.to.at(entry.name)?).is_ok_and(|found| found.ino() == inode) {
            return Ok(());
        }
        fs::hard_link(first, self.vacate(entry)?.at(entry.name)?)
    }

    /// Prepares the creation of the entry's copy, and returns the directory for it.
    fn vacate<'e>(&mut self, entry: &Entry<'e>) -> io::Result<&'e Dir> {
        self.remove(entry.to, entry.name)?;
        self.rules.room.check(self.root, 0)?;
        Ok(entry.to)
    }

    fn remove(&mut self, dir: &Dir, name: &OsStr) -> io::Result<()> {
        self.changes += 1;
        dir.remove(name)
    }

    fn settled_stamp(&self, meta: &Metadata) -> Option<u64> {
        (meta.ctime() < self.rules.settled_before).then(|| stamp_of(meta))
    }
}

impl Entry<'_> {
    fn path(&self) -> PathBuf {
        self.parent.join(self.name)
    }
}

fn go_on(is_cancelled: &dyn Fn() -> bool, room: &Room, copy: &Dir, bytes: u64) -> io::Result<()> {
    if is_cancelled() {
        return Err(io::Error::other("the copy was cancelled"));
    }
    if bytes == 0 { Ok(()) } else { room.check(copy, bytes) }
}

/// Whether a pod can cause this error by removing or replacing what is being read.
fn is_race(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, NotADirectory, NotFound};
    matches!(error.kind(), NotFound | NotADirectory | InvalidInput) || Errno::from_io_error(error) == Some(Errno::LOOP)
}
