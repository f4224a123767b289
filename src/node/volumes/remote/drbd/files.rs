//! The directory of a copy: its data, with DRBD's metadata in front of it in the same file, and its note. Blocks.
//!
//! The two share a file so that DRBD's flush of the metadata also makes the data durable. The metadata comes first, so
//! that it stays in place when the volume grows.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::PathBuf;

use rustix::fs::{FallocateFlags, fallocate};
use serde::{Deserialize, Serialize};

use super::{DrbdError, failed};
use crate::replicated;
use crate::volume_dir::if_exists;
use skiff_base::fs::{private_dir, read_if_exists, remove_if_exists, write_atomic};
use skiff_replication::local::Note;
use skiff_replication::record::{CopyId, Origin};

/// The file system begins here. The part of the metadata that the bitmap does not need yet is a hole.
pub const DATA_OFFSET: u64 = 256 << 20;
const SECTOR_BYTES: u64 = 512;
/// DRBD's bitmap has one bit for 4 KiB.
const BYTES_PER_BITMAP_BYTE: u64 = 8 * 4096;
/// This has room for the superblock and the activity log.
const METADATA_BYTES_MIN: u64 = 1 << 20;
/// DRBD's generation of a disk that has never had data.
const JUST_CREATED: u64 = 4;
/// `MDF_CONSISTENT | MDF_WAS_UP_TO_DATE`
const COMPLETE_FLAGS: u32 = 0x11;

/// This file says that the copy had all of some state of the volume when it was marked as incomplete, and has had no
/// link since.
const UNTOUCHED: &str = "untouched";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyFiles {
    pub id: CopyId,
    pub dir: PathBuf,
}

impl CopyFiles {
    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns `None` if the copy does not exist.
    pub fn note(&self) -> Result<Option<Note>, DrbdError> {
        let path = self.note_path();
        let note = read_if_exists(&path)?.map(|text| serde_json::from_str(&text)).transpose();
        note.map_err(io::Error::other).map_err(failed(&path))
    }

    /// Overwrites the note's one sector, so that a full disk keeps no node from claiming the volume.
    pub fn write_note(&self, note: Note) -> Result<(), DrbdError> {
        self.flush()?;
        let path = self.note_path();
        let write = || {
            let file = File::options().write(true).open(&path)?;
            file.write_all_at(&sector_of(note)?, 0)?;
            file.sync_data()
        };
        write().map_err(failed(&path))?;

        // The loop device turns a write of zeros into a hole.
        if let Err(error) = self.bytes().and_then(|bytes| reserve(&self.open()?, bytes).map_err(failed(&self.dir))) {
            tracing::warn!(%error, path = %self.dir.display(), "cannot reserve the space of a copy again");
        }
        Ok(())
    }

    /// The size of the volume that the file has now.
    pub fn bytes(&self) -> Result<u64, DrbdError> {
        let path = self.data();
        Ok(fs::metadata(&path).map_err(failed(&path))?.len().saturating_sub(DATA_OFFSET))
    }

    /// Sets space aside for a volume of this size, and gives back what an earlier call has taken beyond it.
    pub fn reserve(&self, bytes: u64) -> Result<(), DrbdError> {
        self.check_room(bytes)?;
        let file = self.open()?;
        let release = || file.set_len(file.metadata()?.len());
        let reserved = release().and_then(|()| reserve(&file, bytes)).inspect_err(|_| drop(release()));
        reserved.and_then(|()| file.sync_all()).map_err(failed(&self.data()))
    }

    /// Appends zeros, unless the file is long enough.
    pub fn extend(&self, bytes: u64) -> Result<(), DrbdError> {
        if self.bytes()? >= bytes {
            return Ok(());
        }
        // The size may be the other node's word.
        self.check_room(bytes)?;
        let file = self.open()?;
        let release = || file.set_len(file.metadata()?.len());
        let extended =
            reserve(&file, bytes).inspect_err(|_| drop(release())).and_then(|()| file.set_len(DATA_OFFSET + bytes));
        extended.and_then(|()| file.sync_all()).map_err(failed(&self.data()))
    }

    pub fn is_untouched(&self) -> bool {
        self.dir.join(UNTOUCHED).exists()
    }

    /// The file is only a help for a person, so a full disk does not fail this.
    pub fn note_untouched(&self) {
        if let Err(error) = write_atomic(&self.dir.join(UNTOUCHED), &[], 0o600) {
            tracing::warn!(%error, "cannot note that a copy is still whole");
        }
    }

    /// This has to come before each connection.
    pub fn forget_untouched(&self) -> Result<(), DrbdError> {
        if self.is_untouched() {
            remove_if_exists(&self.dir.join(UNTOUCHED))?;
            File::open(&self.dir).and_then(|dir| dir.sync_all()).map_err(failed(&self.dir))?;
        }
        Ok(())
    }

    /// The copy must have no resource.
    pub fn erase(&self) -> Result<(), DrbdError> {
        if_exists(fs::remove_dir_all(&self.dir)).map(drop).map_err(failed(&self.dir))
    }

    pub(super) fn create_note(&self, note: Note) -> Result<(), DrbdError> {
        self.flush()?;
        let path = self.note_path();
        Ok(write_atomic(&path, &sector_of(note).map_err(failed(&path))?, 0o600)?)
    }

    /// Fails if a volume of this size would have the node evict pods. The space may be reserved already.
    fn check_room(&self, bytes: u64) -> Result<(), DrbdError> {
        let path = self.data();
        let taken = fs::metadata(&path).map_err(failed(&path))?.blocks() * SECTOR_BYTES;
        replicated::check_room(&self.dir, bytes.saturating_sub(taken)).map(drop).map_err(DrbdError::NoRoom)
    }

    /// A note may vouch for writes that have only reached the disk's cache.
    fn flush(&self) -> Result<(), DrbdError> {
        self.open()?.sync_all().map_err(failed(&self.data()))
    }

    /// Reserves the space of a new copy, which reads as zeros. A file without a note is left from an earlier attempt.
    pub(super) fn allocate(&self, bytes: u64) -> Result<File, DrbdError> {
        if self.note()?.is_some() {
            return Err(DrbdError::Exists(self.dir.clone()));
        }
        private_dir(&self.dir)?;

        let path = self.data();
        let allocate = || {
            let file = File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(&path)?;
            reserve(&file, bytes)?;
            file.set_len(DATA_OFFSET + bytes)?;
            Ok(file)
        };
        allocate().inspect_err(|_: &io::Error| drop(fs::remove_file(&path))).map_err(failed(&path))
    }

    pub(super) fn open(&self) -> Result<File, DrbdError> {
        let path = self.data();
        File::options().read(true).write(true).open(&path).map_err(failed(&path))
    }

    fn note_path(&self) -> PathBuf {
        self.dir.join("note.json")
    }
}

/// The input of `drbdmeta restore-md`. `create-md` records no size, and DRBD would then mark every block as changed.
pub(super) fn first_metadata(origin: Origin, bytes: u64) -> String {
    let (generation, flags) = match origin {
        // The lowest bit stands for the role.
        Origin::Zeros { generation } => (generation & !1, COMPLETE_FLAGS),
        Origin::Blank => (JUST_CREATED, 0),
    };
    let none = format!("0x{:016X}", 0);
    format!(
        "version \"v08\";\n\
         uuid {{ 0x{generation:016X}; {none}; {none}; {none}; flags 0x{flags:08X}; }}\n\
         la-size-sect {};\n\
         bm-byte-per-bit 4096;\n\
         device-uuid {none};\n\
         la-peer-max-bio-size 0;\n\
         al-stripes 1;\n\
         al-stripe-size-4k 8;\n\
         bm {{ }}\n",
        bytes / SECTOR_BYTES
    )
}

/// Leaves the length of the file as it is.
fn reserve(file: &File, bytes: u64) -> io::Result<()> {
    let bitmap_bytes = bytes.div_ceil(BYTES_PER_BITMAP_BYTE).next_multiple_of(METADATA_BYTES_MIN);
    fallocate(file, FallocateFlags::KEEP_SIZE, 0, METADATA_BYTES_MIN + bitmap_bytes)?;
    Ok(fallocate(file, FallocateFlags::KEEP_SIZE, DATA_OFFSET, bytes)?)
}

/// A disk writes one sector whole or not at all.
fn sector_of(note: Note) -> io::Result<Vec<u8>> {
    let mut text = serde_json::to_vec(&note)?;
    text.resize(SECTOR_BYTES as usize, b' ');
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_has_a_note_is_not_created_again() {
        let dir = tempfile::tempdir().unwrap();
        let files = CopyFiles { id: CopyId(1), dir: dir.path().join("copy") };
        files.allocate(1 << 20).unwrap().write_all_at(b"left over", 0).unwrap();
        let data = files.allocate(1 << 20).unwrap();
        assert_eq!(head_of(&data), [0; 4]);

        data.write_all_at(b"rows", 0).unwrap();
        files.create_note(Note { stamp: 1_000, ..Note::first(CopyId(2)) }).unwrap();
        files.write_note(Note::first(CopyId(3))).unwrap();
        assert_eq!(files.note().unwrap(), Some(Note::first(CopyId(3))));
        assert!(matches!(files.allocate(1 << 20), Err(DrbdError::Exists(_))));

        fs::write(files.note_path(), "damaged").unwrap();
        assert!(files.allocate(1 << 20).is_err());
        assert_eq!(&head_of(&data), b"rows");
    }

    #[test]
    fn reserved_space_becomes_part_of_the_volume_only_when_it_is_extended() {
        let dir = tempfile::tempdir().unwrap();
        let files = CopyFiles { id: CopyId(1), dir: dir.path().join("copy") };
        files.allocate(1 << 20).unwrap();
        let allocated_mib = || (fs::metadata(files.data()).unwrap().blocks() * 512) >> 20;

        files.reserve(8 << 20).unwrap();
        assert_eq!((files.bytes().unwrap(), allocated_mib()), (1 << 20, 10));
        files.reserve(4 << 20).unwrap();
        files.extend(4 << 20).unwrap();
        files.extend(2 << 20).unwrap();
        assert_eq!((files.bytes().unwrap(), allocated_mib()), (4 << 20, 6));

        assert!(matches!(files.extend(1 << 60), Err(DrbdError::NoRoom(_))));
    }

    fn head_of(file: &File) -> [u8; 4] {
        let mut head = [1; 4];
        file.read_exact_at(&mut head, 0).unwrap();
        head
    }
}
