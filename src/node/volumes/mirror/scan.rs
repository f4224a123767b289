//! One pass over a volume: compares it with the index of the pass before, and emits the changes. Blocks.
//!
//! It follows no link and enters no other file system. It leaves out devices, and its summary names them.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use super::change::{BLOCK_BYTES, Change, Kind, Summary};
use super::index::{self, Block, Hash, Reader, Record, Type, Writer, ZEROS};
use super::verify::Patch;
use crate::attributes::{Attributes, Inode};
use crate::compare::{next_data, open_unnoticed, read_block};
use crate::copy::{DEPTH_MAX, FileId, link_text};
use crate::omissions::{MOUNTED, Omissions};
use crate::volume_dir::{if_exists, mount_id};
use skiff_base::beneath::{Dir, Pinned};

/// For the names in the directories that are being read, and the paths of files with several names.
const NAMES_BYTES_MAX: usize = 48 << 20;
/// What a name takes besides its bytes.
const NAME_OVERHEAD_BYTES: usize = 48;
const LINK_OVERHEAD_BYTES: usize = 128;

pub trait Sink {
    fn emit(&mut self, change: &Change) -> io::Result<()>;
    /// Counts data as compared. Fails if the pass is to stop.
    fn advance(&mut self, bytes: u64) -> io::Result<()>;
    /// Called before a file is read. May say where it was changed, so that the rest is not read again.
    fn prepare(&mut self, _file: &File, _path: &Path) -> io::Result<Option<Patch>> {
        Ok(None)
    }
}

pub struct Scan<'a> {
    sink: &'a mut dyn Sink,
    old: Reader,
    new: Writer,
    /// Entries with an earlier ctime, in seconds, cannot change without it.
    settled_before: i64,
    /// The draft has nothing below this path.
    cleared: Option<PathBuf>,
    /// The first names of files with several.
    linked: HashMap<FileId, PathBuf>,
    names_bytes: usize,
    changes: u64,
    contents: Sha256,
    attributes: Sha256,
    omissions: Omissions,
}

impl<'a> Scan<'a> {
    pub fn new(sink: &'a mut dyn Sink, old: Reader, new: Writer, settled_before: i64) -> Self {
        Self {
            sink,
            old,
            new,
            settled_before,
            cleared: None,
            linked: HashMap::new(),
            names_bytes: 0,
            changes: 0,
            contents: Sha256::new(),
            attributes: Sha256::new(),
            omissions: Omissions::default(),
        }
    }

    /// Returns the new index.
    pub fn run(mut self, root: &Dir) -> io::Result<(Reader, Summary)> {
        let path = Path::new("");
        self.directory(Some(root), &root.as_file().metadata()?, path)?;

        let contents = self.contents.finalize().to_vec();
        let attributes = self.attributes.finalize().to_vec();
        Ok((self.new.finish()?, Summary { contents, attributes, omissions: self.omissions }))
    }

    /// Without `dir`, it is a mount point, and stays empty.
    fn directory(&mut self, dir: Option<&Dir>, meta: &Metadata, path: &Path) -> io::Result<()> {
        let depth = path.iter().count();
        if depth > DEPTH_MAX {
            return Err(io::Error::other(format!("directories are nested more than {DEPTH_MAX} deep")));
        }
        let attributes = match dir {
            Some(dir) => Attributes::read(Inode::Open(dir.as_file()), meta)?,
            None => Attributes::of(meta),
        };
        let old = self.take_old(path, Type::Directory)?;
        self.record(path, Type::Directory, Some(meta), digest(&attributes))?;
        self.describe(Kind::Directory, path, &[]);

        let changes = self.changes;
        if old.is_none() && depth > 0 {
            self.emit(Change::new(Kind::Directory, path))?;
        }

        if let Some(dir) = dir {
            for name in self.sorted_names(dir)? {
                self.sink.advance(0)?;
                // The pod may have removed it.
                if let Some(pinned) = if_exists(dir.pin(&name))? {
                    self.entry(dir, &pinned, &path.join(&name))?;
                }
                self.names_bytes -= name.len() + NAME_OVERHEAD_BYTES;
            }
        }
        self.remove_while(|old| old.starts_with(path))?;

        // Changes in it have set the times of the copy.
        if self.changes != changes || !is_unchanged(old.as_ref(), meta) {
            self.emit(Change { attributes: Some(attributes), ..Change::new(Kind::CloseDirectory, path) })?;
        }
        Ok(())
    }

    fn sorted_names(&mut self, dir: &Dir) -> io::Result<Vec<OsString>> {
        let mut names = Vec::new();
        for entry in if_exists(fs::read_dir(dir.handle()))?.into_iter().flatten() {
            let name = entry?.file_name();
            self.reserve(name.len() + NAME_OVERHEAD_BYTES)?;
            names.push(name);
        }
        names.sort_unstable();
        // A name that the pod has created again may be listed twice.
        names.dedup();
        Ok(names)
    }

    /// Reads through `pinned`, since the name may belong to something else by now.
    fn entry(&mut self, parent: &Dir, pinned: &Pinned, path: &Path) -> io::Result<()> {
        let meta = pinned.metadata()?;
        if meta.is_dir() {
            let Some(dir) = if_exists(Dir::open(&pinned.path().join(".")))? else { return Ok(()) };
            let is_own = meta.dev() == parent.as_file().metadata()?.dev() || mount_id(&dir)? == mount_id(parent)?;
            if !is_own {
                self.omissions.add(path, &[MOUNTED]);
            }
            return self.directory(is_own.then_some(&dir), &meta, path);
        }

        if let Some(first) = self.linked.get(&FileId::of(&meta)) {
            // In each pass, since the first name may have got a new inode in the draft.
            let change = Change { data: first.as_os_str().as_bytes().to_vec(), ..Change::new(Kind::HardLink, path) };
            self.take_old(path, Type::Other)?;
            self.record(path, Type::Other, None, Hash::default())?;
            self.describe(Kind::HardLink, path, &change.data);
            return self.emit(change);
        }

        if meta.is_file() {
            self.file(pinned, &meta, path)?;
        } else if let Some(change) = self.creation(parent, &meta, path)? {
            self.special(change, pinned, &meta, path)?;
        } else {
            return Ok(());
        }
        if meta.nlink() > 1 {
            self.reserve(path.as_os_str().len() + LINK_OVERHEAD_BYTES)?;
            self.linked.insert(FileId::of(&meta), path.to_owned());
        }
        Ok(())
    }

    /// The change that creates what is neither a file nor a directory. `None` if it is gone, or cannot be sent.
    fn creation(&mut self, parent: &Dir, meta: &Metadata, path: &Path) -> io::Result<Option<Change>> {
        let kind = match meta.file_type() {
            it if it.is_symlink() => {
                let Some(text) = link_text(parent, path.file_name().unwrap_or_default())? else { return Ok(None) };
                return Ok(Some(Change { data: text.into_os_string().into_vec(), ..Change::new(Kind::Symlink, path) }));
            }
            it if it.is_fifo() => Kind::Fifo,
            it if it.is_socket() => Kind::Socket,
            it if it.is_char_device() && meta.rdev() == 0 => Kind::Whiteout,
            // Its number may be that of a disk of the target.
            _ => {
                self.omissions.add(path, &["device file"]);
                return Ok(None);
            }
        };
        Ok(Some(Change::new(kind, path)))
    }

    fn special(&mut self, change: Change, pinned: &Pinned, meta: &Metadata, path: &Path) -> io::Result<()> {
        let attributes = Attributes::read(Inode::Pinned(pinned), meta)?;
        let old = self.take_old(path, Type::Other)?;
        self.record(path, Type::Other, Some(meta), digest(&attributes))?;
        self.describe(change.kind(), path, &change.data);

        if is_unchanged(old.as_ref(), meta) {
            return Ok(());
        }
        self.emit(Change { attributes: Some(attributes), ..change })
    }

    fn file(&mut self, pinned: &Pinned, meta: &Metadata, path: &Path) -> io::Result<()> {
        let old = self.take_old(path, Type::File)?;
        self.describe(Kind::NewFile, path, &meta.len().to_le_bytes());
        if let Some(old) = old.as_ref().filter(|old| is_unchanged(Some(old), meta)) {
            self.record(path, Type::File, Some(meta), old.attributes)?;
            while let Some(block) = self.old.block_before(u64::MAX)? {
                self.record_block(block)?;
            }
            return self.sink.advance(meta.len().min(meta.blocks() * 512));
        }

        let file = open_unnoticed(pinned)?;
        let attributes = Attributes::read(Inode::Open(&file), meta)?;
        self.record(path, Type::File, Some(meta), digest(&attributes))?;
        let kind = if old.is_some() { Kind::OldFile } else { Kind::NewFile };
        self.emit(Change { number: meta.len(), ..Change::new(kind, path) })?;

        let patch = self.sink.prepare(&file, path)?;
        let patch = patch.filter(|patch| patch.leads(old.and_then(|old| old.stamp), stamp(meta)));
        // Only up to the length that it had, or a growing file would never end.
        self.blocks(&file, meta.len(), patch.as_ref())?;
        self.emit(Change { attributes: Some(attributes), ..Change::without_path(Kind::CloseFile, 0) })
    }

    fn blocks(&mut self, file: &File, length: u64, patch: Option<&Patch>) -> io::Result<()> {
        let mut next = 0;
        while let Some(start) = next_data(file, next)? {
            let offset = start / BLOCK_BYTES * BLOCK_BYTES;
            if offset >= length {
                break;
            }
            next = offset + BLOCK_BYTES;

            self.punch_before(offset)?;
            let sent = self.old.block_before(offset + 1)?;
            if let Some(block) = sent.filter(|_| patch.is_some_and(|patch| patch.spares(offset))) {
                self.record_block(block)?;
                continue;
            }

            // Zeros follow if the pod has truncated the file, so that the index describes the draft.
            let data = read_block(file, offset, (length - offset).min(BLOCK_BYTES))?;
            let hash = index::hash_block(&data);
            self.record_block(Block { offset, hash })?;
            self.sink.advance(data.len() as u64)?;
            if sent.is_none_or(|sent| sent.hash != hash) {
                self.emit(Change { data, ..Change::without_path(Kind::Block, offset) })?;
            }
        }
        self.punch_before(length)
    }

    /// Blocks of the draft that were passed over have become holes.
    fn punch_before(&mut self, offset: u64) -> io::Result<()> {
        while let Some(block) = self.old.block_before(offset)? {
            self.emit(Change::without_path(Kind::Hole, block.offset))?;
        }
        Ok(())
    }

    /// The record of the pass before, if that has the same type; only a file's has blocks.
    fn take_old(&mut self, path: &Path, kind: Type) -> io::Result<Option<Record>> {
        // Paths compare by components, which is the order of the walk.
        self.remove_while(|old| old < path)?;
        let old = self.old.record_if(|old| old.path == path)?;
        if kind != Type::Directory && old.as_ref().is_some_and(|old| old.kind == Type::Directory) {
            self.cleared = Some(path.to_owned());
        }
        Ok(old.filter(|old| old.kind == kind))
    }

    /// Without `meta`, the entry counts as changed in the next pass.
    fn record(&mut self, path: &Path, kind: Type, meta: Option<&Metadata>, attributes: Hash) -> io::Result<()> {
        self.attributes.update(attributes);
        self.new.record(path, kind, meta.filter(|meta| meta.ctime() < self.settled_before).map(stamp), attributes)
    }

    fn record_block(&mut self, block: Block) -> io::Result<()> {
        if block.hash != ZEROS {
            self.contents.update([Kind::Block as u8]);
            self.contents.update(block.offset.to_le_bytes());
            self.contents.update(block.hash);
        }
        self.new.block(block)
    }

    /// Adds an entry to the digest of the contents.
    fn describe(&mut self, kind: Kind, path: &Path, data: &[u8]) {
        self.contents.update([kind as u8]);
        for part in [path.as_os_str().as_bytes(), data] {
            self.contents.update((part.len() as u64).to_le_bytes());
            self.contents.update(part);
        }
    }

    fn remove_while(&mut self, is_passed: impl Fn(&Path) -> bool) -> io::Result<()> {
        while let Some(old) = self.old.record_if(|old| is_passed(&old.path))? {
            if self.cleared.as_ref().is_none_or(|cleared| !old.path.starts_with(cleared)) {
                self.emit(Change::new(Kind::Remove, &old.path))?;
                self.cleared = Some(old.path);
            }
        }
        Ok(())
    }

    fn emit(&mut self, change: Change) -> io::Result<()> {
        self.changes += 1;
        self.sink.emit(&change)
    }

    fn reserve(&mut self, bytes: usize) -> io::Result<()> {
        self.names_bytes += bytes;
        if self.names_bytes > NAMES_BYTES_MAX {
            return Err(io::Error::other("too many files in a directory or with hard links: restore into a new claim"));
        }
        Ok(())
    }
}

fn is_unchanged(old: Option<&Record>, meta: &Metadata) -> bool {
    old.is_some_and(|old| old.stamp == Some(stamp(meta)))
}

/// A pod can set the mtime back, but not the ctime.
pub fn stamp(meta: &Metadata) -> Hash {
    let numbers = [meta.dev(), meta.ino(), meta.len(), meta.mode().into()].map(u64::to_le_bytes);
    let times = [meta.ctime(), meta.ctime_nsec(), meta.mtime(), meta.mtime_nsec()].map(i64::to_le_bytes);
    index::hash([numbers, times].as_flattened().as_flattened())
}

fn digest(attributes: &Attributes) -> Hash {
    index::hash(&attributes.comparable())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    impl Sink for Vec<Change> {
        fn emit(&mut self, change: &Change) -> io::Result<()> {
            self.push(change.clone());
            Ok(())
        }

        fn advance(&mut self, _: u64) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn settled_files_are_skipped_and_keep_their_blocks_in_the_index() {
        let state = tempfile::tempdir().unwrap();
        let volume = tempfile::tempdir().unwrap();
        let root = Dir::open(volume.path()).unwrap();
        let file = root.create_file("file").unwrap();
        file.write_all_at(&[1; 2 * BLOCK_BYTES as usize], 0).unwrap();

        let writer = || Writer::create(&state.path().join("index")).unwrap();
        let scan = |old: Reader, settled_before: i64| {
            let mut changes: Vec<Change> = Vec::new();
            let (index, _) = Scan::new(&mut changes, old, writer(), settled_before).run(&root).unwrap();
            (index, changes.iter().map(Change::kind).collect::<Vec<Kind>>())
        };

        // A file that has changed just before a pass is compared again.
        let (index, _) = scan(writer().finish().unwrap(), i64::MIN);
        let (index, kinds) = scan(index, i64::MAX);
        assert_eq!(kinds, [Kind::OldFile, Kind::CloseFile, Kind::CloseDirectory]);
        let (index, kinds) = scan(index, i64::MAX);
        assert!(kinds.is_empty());

        file.write_all_at(b"more", 2 * BLOCK_BYTES).unwrap();
        let (_, kinds) = scan(index, i64::MAX);
        assert_eq!(kinds, [Kind::OldFile, Kind::Block, Kind::CloseFile, Kind::CloseDirectory]);
    }
}
