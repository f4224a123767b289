//! One pass over a volume, which brings its copy up to date. An entry that has not changed costs one `stat`.
//!
//! It follows no link and enters no mount. It keeps all types of files, their [`Attributes`], hard links and holes.
//! A Btrfs subvolume becomes a plain directory.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::FileType;
use rustix::io::Errno;

use super::Purpose;
use super::inode::Copier;
use crate::attributes::{Attributes, Inode};
use crate::backup::Source;
use crate::backup::source::{stamp_of, visit_of};
use crate::copy::{DEPTH_MAX, create_node};
use crate::disk::Size;
use crate::old_directories::make_room;
use crate::omissions::{MOUNTED, Omissions};
use skiff_base::beneath::{Dir, Visit};
use skiff_base::room::{Shortage, spare_memory_bytes};

/// Each takes about 150 bytes of memory.
pub const ENTRIES_MAX: u64 = 200_000;
/// The copy for a new volume has no alternative. So it takes this many more, for as long as the node has their memory.
const FURTHER_ENTRIES: Size = Size { bytes: 16 << 20, inodes: 50_000 };
/// Each is a mount, of which the kernel allows 100,000.
const SHARED_MAX: u64 = 20_000;
/// The copy of such a file costs little more than a placeholder, and nothing spoils it.
const SMALL_FILE_BYTES: u64 = 64 << 10;
const SMALL_FILES_BYTES_MAX: u64 = 64 << 20;

pub struct Rules {
    pub purpose: Purpose,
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
    rules: &'a Rules,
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
    unsettled: Size,
    omissions: Omissions,
}

/// What a pass has found in the entries that it has copied.
pub struct Outcome {
    /// What may be outdated without a sign, so that the next pass has to copy it again.
    pub unsettled: Size,
    pub omissions: Omissions,
    pub has_reflinks: bool,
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
        rules: &'a Rules,
        is_cancelled: &'a dyn Fn() -> bool,
    ) -> io::Result<Self> {
        Ok(Self { is_live: true, ..Self::frozen(source, copy, rules, is_cancelled)? })
    }

    /// Fails at any error.
    pub fn frozen(
        source: &'a Source,
        copy: &'a Dir,
        rules: &'a Rules,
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
            omissions: Omissions::default(),
        })
    }

    pub fn run(mut self, tree: &mut Tree) -> io::Result<Outcome> {
        self.directory(self.source, self.root, Path::new(""), tree)?;
        Ok(Outcome { unsettled: self.unsettled, omissions: self.omissions, has_reflinks: self.copier.has_reflinks })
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
                Ok(Some(_)) if !self.remembers() => (),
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
            match self.metadata(Inode::Open(from.as_file()), &meta, Inode::Open(to.as_file()), path) {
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
        if is_mount_point {
            self.omissions.add(&entry.path(), &[MOUNTED]);
        }
        // restic leaves out sockets.
        if (meta.file_type().is_socket() && self.is_for_backup()) || (is_mount_point && !meta.is_dir()) {
            return Ok(None);
        }
        self.count_entry()?;
        go_on(self.is_cancelled, &self.rules.purpose, self.root, 0)?;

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
        Ok(self.copy(entry, known)?.map(Node::Copied))
    }

    fn may_share(&mut self, meta: &Metadata, known: Option<&Node>) -> io::Result<bool> {
        let Purpose::Backup(room) = &self.rules.purpose else { return Ok(false) };
        if meta.ctime() >= self.rules.copied_from || !(meta.is_file() || meta.is_dir()) {
            return Ok(false);
        }
        let has_mounts_left = self.shared < SHARED_MAX;

        // Another name of it may be shared, and a copy would not be the same file.
        if meta.is_file() && meta.nlink() > 1 {
            let too_many = || io::Error::other(format!("the copy would need more than {SHARED_MAX} mounts"));
            return has_mounts_left.then_some(true).ok_or_else(too_many);
        }
        let budget_bytes = SMALL_FILES_BYTES_MAX.min(room.size.bytes / 8);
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

    /// Returns `None` if the entry is left out.
    fn copy(&mut self, entry: &Entry, known: Option<Copied>) -> io::Result<Option<Copied>> {
        let meta = &entry.meta;
        let file = meta.is_file().then(|| (meta.dev(), meta.ino()));
        let copied = Copied { file, stamp: self.settled_stamp(meta) };
        let linked = (meta.nlink() > 1).then(|| (meta.dev(), meta.ino()));

        if let Some(first) = linked.and_then(|id| self.linked.get(&id)).cloned() {
            self.link(entry, &first)?;
            return Ok(Some(copied));
        }

        if known.as_ref().and_then(|known| known.stamp) != Some(stamp_of(meta)) {
            if meta.is_file() {
                self.copy_file(entry, known.is_some_and(|known| known.file == file))?;
            } else if !self.copy_special(entry)? {
                return Ok(None);
            }
        }

        if copied.stamp.is_none() {
            self.unsettled.inodes += 1;
            self.unsettled.bytes += meta.blocks() * 512;
        }
        self.linked.extend(linked.map(|id| (id, entry.path())));
        Ok(Some(copied))
    }

    /// Creates a link, a pipe, a socket or a device. Returns whether it has.
    fn copy_special(&mut self, entry: &Entry) -> io::Result<bool> {
        use io::ErrorKind::{PermissionDenied, Unsupported};

        let meta = &entry.meta;
        let to = self.vacate(entry)?;
        if meta.is_symlink() {
            symlink(fs::read_link(entry.from.at(entry.name)?)?, to.at(entry.name)?)?;
        } else if let Err(error) = create_node(to, entry.name, FileType::from_raw_mode(meta.mode()), meta.rdev()) {
            // In a user namespace, or on a file system without such files.
            if self.is_for_backup() || !matches!(error.kind(), PermissionDenied | Unsupported) {
                return Err(error);
            }
            self.omissions.add(&entry.path(), &["special file"]);
            return Ok(false);
        }

        let (original, copy) = (entry.from.pin(entry.name)?, to.pin(entry.name)?);
        self.metadata(Inode::Pinned(&original), meta, Inode::Pinned(&copy), &entry.path()).map(|()| true)
    }

    fn metadata(&mut self, from: Inode, meta: &Metadata, to: Inode, path: &Path) -> io::Result<()> {
        let lost = Attributes::read(from, meta)?.apply(to)?;
        // restic saves no flags. The rest fails like a race: a pod may have replaced the original since `meta` was read.
        if let Some(name) = lost.iter().find(|name| self.is_for_backup() && !name.ends_with(" flag")) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("cannot copy a file's {name}")));
        }
        self.omissions.add(path, &lost);
        Ok(())
    }

    /// If the name belongs to another file by now, the stamp of the first one will not match again.
    fn copy_file(&mut self, entry: &Entry, has_old_copy: bool) -> io::Result<()> {
        let from = skiff_base::beneath::open_file(&entry.from.at(entry.name)?)?;
        if !has_old_copy {
            self.vacate(entry)?;
        }
        let mut options = OpenOptions::new();
        let to = options.read(true).write(true).create_new(!has_old_copy).open(entry.to.at(entry.name)?)?;

        let go_on = |bytes: u64| go_on(self.is_cancelled, &self.rules.purpose, self.root, bytes);
        match self.copier.content(&from, &to, entry.meta.len(), &go_on) {
            // The pod has truncated it, so the next pass comes back to it.
            Err(error) if self.is_live && error.kind() == io::ErrorKind::UnexpectedEof => (),
            result => result?,
        }
        self.metadata(Inode::Open(&from), &entry.meta, Inode::Open(&to), &entry.path())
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
        check_room(&self.rules.purpose, self.root, 0)?;
        Ok(entry.to)
    }

    fn remove(&mut self, dir: &Dir, name: &OsStr) -> io::Result<()> {
        self.changes += 1;
        dir.remove(name)
    }

    fn is_for_backup(&self) -> bool {
        matches!(self.rules.purpose, Purpose::Backup(_))
    }

    /// Nothing follows the last pass for a new volume, so a volume at rest needs no memory for its entries.
    fn remembers(&self) -> bool {
        self.is_live || self.is_for_backup()
    }

    fn count_entry(&mut self) -> io::Result<()> {
        self.entries += 1;
        if self.entries <= ENTRIES_MAX || !self.remembers() {
            return Ok(());
        }
        if self.is_for_backup() {
            return Err(io::Error::other(format!("the copy would have more than {ENTRIES_MAX} files")));
        }
        let is_short =
            self.entries.is_multiple_of(FURTHER_ENTRIES.inodes) && spare_memory_bytes() < FURTHER_ENTRIES.bytes;
        if is_short { Err(io::Error::other(Shortage::Memory)) } else { Ok(()) }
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

fn go_on(is_cancelled: &dyn Fn() -> bool, purpose: &Purpose, copy: &Dir, bytes: u64) -> io::Result<()> {
    if is_cancelled() {
        return Err(io::Error::other("the copy was cancelled"));
    }
    if bytes == 0 { Ok(()) } else { check_room(purpose, copy, bytes) }
}

fn check_room(purpose: &Purpose, copy: &Dir, bytes: u64) -> io::Result<()> {
    match purpose {
        Purpose::Backup(room) => room.check(copy, bytes),
        Purpose::Volume { state } => make_room(state, copy, bytes),
    }
}

/// Whether a pod can cause this error by removing or replacing what is being read.
fn is_race(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, NotADirectory, NotFound};
    matches!(error.kind(), NotFound | NotADirectory | InvalidInput) || Errno::from_io_error(error) == Some(Errno::LOOP)
}
