//! The target's end of a stream: applies each batch to the draft, once and in order. Blocks.
//!
//! The source is not trusted. Paths are resolved from the draft's handle without following links, and no change creates
//! a device that can be opened.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::mem;
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};

use prost::Message;
use rustix::fs::{FallocateFlags, FileType, fallocate};
use rustix::io::Errno;

use super::change::{BLOCK_BYTES, Change, Kind, Summary, as_path};
use super::verify::{Patch, Patches, Verifier};
use super::{MirrorError, Mirrors};
use crate::attributes::Inode;
use crate::copies::check_not_stopped;
use crate::copy::{DEPTH_MAX, FileId, create_node};
use crate::old_directories::make_room;
use crate::omissions::Omissions;
use crate::volume_dir::if_exists;
use skiff_base::beneath::Dir;
use skiff_base::room::{self, Chore};
use skiff_volume_api::mirror::Position;

const CHANGE_BYTES_MAX: usize = 1 << 20;

pub struct Target {
    pub draft: Dir,
    pub next: Position,
    /// What the draft lacks, once it is on disk and verified after a last pass.
    pub verified: Option<Omissions>,
    /// The kubelet's directory.
    state: PathBuf,
    file: Option<OpenFile>,
    verifier: Verifier,
    /// Since the last verification.
    patches: Patches,
    /// The attributes that the draft has not taken, in any pass.
    refused: Omissions,
    /// The summary of the source, while the draft is read for the comparison with it.
    expected: Option<Summary>,
    chore: Chore,
}

struct OpenFile {
    file: File,
    path: PathBuf,
    patch: Option<Patch>,
}

impl Mirrors {
    /// Ends the streams whose space pods need, as a restart would. Their drafts are then left to the sweep.
    pub(crate) fn end_stopped(&self) {
        self.targets.lock().retain(|_, stream| stream.end.chore.shortage().is_none());
    }
}

impl Target {
    pub fn new(draft: Dir, next: Position, state: &Path) -> Self {
        Self {
            chore: Chore::begin(room::Kind::Copy, &draft.handle()),
            draft,
            next,
            verified: None,
            state: state.to_owned(),
            file: None,
            verifier: Verifier::new(state),
            patches: Patches::default(),
            refused: Omissions::default(),
            expected: None,
        }
    }

    /// Waits a moment for the verification that follows each pass. After an I/O error, the stream must be dropped.
    pub(crate) fn await_verification(&mut self) -> Result<(), MirrorError> {
        let Some(found) = self.verifier.result()? else { return Ok(()) };
        let Some(expected) = self.expected.take() else { return Ok(()) };

        // A refusal explains other attributes. It is reported, and the source is then not erased.
        let lacks_attributes = found.attributes != expected.attributes;
        if found.contents != expected.contents || !found.omissions.is_empty() {
            return Err(mismatch("contents"));
        }
        if lacks_attributes && self.refused.is_empty() {
            return Err(mismatch("owners, modes, times or extended attributes"));
        }

        let mut omissions = expected.omissions;
        if lacks_attributes {
            omissions.merge(&self.refused);
        }
        self.verified = Some(omissions);
        Ok(())
    }

    /// After an error, the draft is in an unknown state.
    pub fn apply(&mut self, mut batch: &[u8]) -> io::Result<()> {
        check_not_stopped(&self.chore)?;
        make_room(&self.state, &self.draft, batch.len() as u64)?;
        while !batch.is_empty() {
            if prost::decode_length_delimiter(batch).map_err(io::Error::other)? > CHANGE_BYTES_MAX {
                return Err(invalid("a change is too large"));
            }
            let change = Change::decode_length_delimited(&mut batch).map_err(io::Error::other)?;
            if self.verifier.is_running() {
                return Err(invalid("a change follows the end of a pass"));
            }
            self.verified = None;
            self.change(&change)?;
        }
        self.next = self.next.next();
        Ok(())
    }

    fn change(&mut self, change: &Change) -> io::Result<()> {
        let path = as_path(&change.path);

        match Kind::try_from(change.kind).map_err(|_| invalid("unknown change"))? {
            Kind::Remove => self.vacate(path).map(drop),
            Kind::Directory => self.vacate(path).and_then(|(dir, name)| fs::create_dir(dir.at(name)?)),
            Kind::NewFile => {
                let (dir, name) = self.vacate(path)?;
                let open = OpenFile { file: dir.create_file(name)?, path: path.to_owned(), patch: None };
                self.file.insert(open).file.set_len(change.number)
            }
            Kind::OldFile => {
                let (dir, name) = self.parent(path)?;
                let pinned = dir.pin(name)?;
                let meta = pinned.metadata()?;
                if !meta.is_file() {
                    return Err(invalid("not a regular file"));
                }
                let file = OpenOptions::new().write(true).open(pinned.path())?;
                let open = OpenFile { file, path: path.to_owned(), patch: Patch::begin(&meta, change.number) };
                self.file.insert(open).file.set_len(change.number)
            }
            Kind::Block => self.file_to_change_at(change.number)?.write_all_at(&change.data, change.number),
            Kind::Hole => punch(self.file_to_change_at(change.number)?, change.number),
            Kind::CloseFile => {
                let OpenFile { file, path, patch } = self.file.take().ok_or_else(|| invalid("no file is open"))?;
                self.set_attributes(Inode::Open(&file), &path, change)?;
                if let Some(patch) = patch {
                    self.patches.add(path, patch, &file.metadata()?);
                }
                Ok(())
            }
            Kind::CloseDirectory => {
                let dir = self.draft.enter(path)?;
                self.set_attributes(Inode::Open(dir.as_file()), path, change)
            }
            Kind::Symlink => {
                let (dir, name) = self.vacate(path)?;
                symlink(as_path(&change.data), dir.at(name)?)?;
                self.set_attributes(Inode::Pinned(&dir.pin(name)?), path, change)
            }
            Kind::Fifo => self.node(FileType::Fifo, path, change),
            Kind::Socket => self.node(FileType::Socket, path, change),
            Kind::Whiteout => self.node(FileType::CharacterDevice, path, change),
            Kind::HardLink => self.link(as_path(&change.data), path),
            // So that the last pass has little to sync and to read.
            Kind::EndOfLivePass => self.verifier.start(&self.draft, mem::take(&mut self.patches), |_| true),
            Kind::EndOfLastPass => {
                let expected = Summary::decode(&change.data[..]).map_err(io::Error::other)?;
                self.expected = Some(expected.clone());
                let has_refusals = !self.refused.is_empty();
                self.verifier.start(&self.draft, mem::take(&mut self.patches), move |found| {
                    found.contents == expected.contents && (has_refusals || found.attributes == expected.attributes)
                })
            }
        }
    }

    fn node(&mut self, kind: FileType, path: &Path, change: &Change) -> io::Result<()> {
        let (dir, name) = self.vacate(path)?;
        create_node(&dir, name, kind, 0)?;
        self.set_attributes(Inode::Pinned(&dir.pin(name)?), path, change)
    }

    fn link(&self, first: &Path, path: &Path) -> io::Result<()> {
        let (first_dir, first_name) = self.parent(first)?;
        let (dir, name) = self.parent(path)?;

        // Linking it again would change its ctime, and the verification would read it again while the pods wait.
        let wanted = FileId::of(&fs::symlink_metadata(first_dir.at(first_name)?)?);
        if if_exists(fs::symlink_metadata(dir.at(name)?))?.is_some_and(|found| FileId::of(&found) == wanted) {
            return Ok(());
        }
        dir.remove(name)?;
        fs::hard_link(first_dir.at(first_name)?, dir.at(name)?)
    }

    fn set_attributes(&mut self, inode: Inode, path: &Path, change: &Change) -> io::Result<()> {
        let attributes = change.attributes.as_ref().ok_or_else(|| invalid("attributes are missing"))?;
        self.refused.add(path, &attributes.apply(inode)?);
        Ok(())
    }

    fn parent<'p>(&self, path: &'p Path) -> io::Result<(Dir, &'p Path)> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or_else(|| invalid("a path has no name"))?;
        if parent.iter().count() > DEPTH_MAX {
            return Err(invalid("a path is too deep"));
        }
        Ok((self.draft.enter(parent)?, Path::new(name)))
    }

    fn vacate<'p>(&self, path: &'p Path) -> io::Result<(Dir, &'p Path)> {
        let (dir, name) = self.parent(path)?;
        dir.remove(name)?;
        Ok((dir, name))
    }

    fn file_to_change_at(&mut self, offset: u64) -> io::Result<&File> {
        let open = self.file.as_mut().ok_or_else(|| invalid("no file is open"))?;
        open.patch = open.patch.take().and_then(|patch| patch.with_block(offset));
        Ok(&open.file)
    }
}

fn punch(file: &File, offset: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, BLOCK_BYTES) {
        Err(Errno::OPNOTSUPP) => {
            let length = file.metadata()?.len().saturating_sub(offset).min(BLOCK_BYTES);
            file.write_all_at(&vec![0; length as usize], offset)
        }
        other => Ok(other?),
    }
}

fn mismatch(what: &str) -> MirrorError {
    io::Error::other(format!("the copy has other {what} than the volume: check the disk of this node")).into()
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid batch: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attributes::Attributes;

    #[test]
    fn no_change_reaches_anything_outside_of_the_draft() {
        let root = tempfile::tempdir().unwrap();
        let outside = root.path().join("outside");
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("file"), "kept").unwrap();
        let draft = Dir::open(root.path()).unwrap().create_dir("draft").unwrap();
        symlink(&outside, draft.at("link").unwrap()).unwrap();
        symlink(outside.join("file"), draft.at("file").unwrap()).unwrap();
        let mut target = Target::new(draft, Position { stream: 1, batch: 0 }, root.path());

        let attributes = Some(Attributes::of(&outside.metadata().unwrap()));
        let mut apply = |kind: Kind, path: &Path, data: &Path| {
            let data = data.as_os_str().as_encoded_bytes().to_vec();
            target.change(&Change { data, attributes: attributes.clone(), ..Change::new(kind, path) })
        };
        let absolute = outside.join("file");
        for path in [Path::new("../outside/file"), Path::new("link/file"), Path::new(".."), absolute.as_path()] {
            let special = [Kind::Symlink, Kind::Fifo, Kind::Socket, Kind::Whiteout];
            for kind in [Kind::Remove, Kind::Directory, Kind::NewFile, Kind::OldFile].into_iter().chain(special) {
                assert!(apply(kind, path, Path::new("x")).is_err(), "{kind:?} {path:?}");
            }
            assert!(apply(Kind::CloseDirectory, path, path).is_err(), "{path:?}");
            assert!(apply(Kind::HardLink, Path::new("name"), path).is_err(), "{path:?}");
        }
        assert!(apply(Kind::OldFile, Path::new("file"), Path::new("")).is_err());
        assert!(apply(Kind::CloseDirectory, Path::new("link"), Path::new("")).is_err());
        apply(Kind::NewFile, Path::new("file"), Path::new("")).unwrap();

        assert_eq!(fs::read(&absolute).unwrap(), b"kept");
    }
}
