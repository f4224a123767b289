//! The directory of a copy: its data, with DRBD's metadata at the end of the same file, and its note. Blocks.
//!
//! The metadata is internal so that DRBD's flush of it also makes the data durable. The file begins with the volume's
//! file system, so a loop device can mount it without DRBD.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use rustix::fs::{FallocateFlags, fallocate};

use super::{DrbdError, failed};
use skiff_base::fs::{private_dir, read_if_exists, write_atomic};
use skiff_replication::local::Note;
use skiff_replication::record::{CopyId, Origin};

const SECTOR_BYTES: u64 = 512;
/// DRBD's bitmap has one bit for 4 KiB.
const BYTES_PER_BITMAP_BYTE: u64 = 8 * 4096;
/// This has room for the superblock, the activity log, and the bitmap of the metadata's own space.
const METADATA_BYTES_MIN: u64 = 1 << 20;
/// DRBD's generation of a disk that has never had data.
const JUST_CREATED: u64 = 4;
/// `MDF_CONSISTENT | MDF_WAS_UP_TO_DATE`
const COMPLETE_FLAGS: u32 = 0x11;

#[derive(Clone, Debug)]
pub struct CopyFiles {
    pub id: CopyId,
    pub dir: PathBuf,
    /// The size of the volume, which is a multiple of 4 KiB.
    pub bytes: u64,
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
        let data = self.flush()?;
        let path = self.note_path();
        let write = || {
            let file = File::options().write(true).open(&path)?;
            file.write_all_at(&sector_of(note)?, 0)?;
            file.sync_data()
        };
        write().map_err(failed(&path))?;

        // The loop device turns a write of zeros into a hole.
        if let Err(error) = fallocate(&data, FallocateFlags::KEEP_SIZE, 0, self.bytes) {
            tracing::warn!(%error, path = %self.dir.display(), "cannot reserve the space of a copy again");
        }
        Ok(())
    }

    pub(super) fn create_note(&self, note: Note) -> Result<(), DrbdError> {
        self.flush()?;
        let path = self.note_path();
        Ok(write_atomic(&path, &sector_of(note).map_err(failed(&path))?, 0o600)?)
    }

    /// A note may vouch for writes that have only reached the disk's cache.
    fn flush(&self) -> Result<File, DrbdError> {
        let data = self.open()?;
        data.sync_all().map_err(failed(&self.data()))?;
        Ok(data)
    }

    /// Reserves the space of a new copy, which reads as zeros. A file without a note is left from an earlier attempt.
    pub(super) fn allocate(&self) -> Result<File, DrbdError> {
        if self.note()?.is_some() {
            return Err(DrbdError::Exists(self.dir.clone()));
        }
        private_dir(&self.dir)?;

        let path = self.data();
        let bitmap_bytes = self.bytes.div_ceil(BYTES_PER_BITMAP_BYTE).next_multiple_of(METADATA_BYTES_MIN);
        let allocate = || {
            let file = File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(&path)?;
            fallocate(&file, FallocateFlags::empty(), 0, self.bytes + bitmap_bytes + METADATA_BYTES_MIN)?;
            Ok(file)
        };
        allocate().inspect_err(|_: &io::Error| drop(fs::remove_file(&path))).map_err(failed(&path))
    }

    pub(super) fn open(&self) -> Result<File, DrbdError> {
        let path = self.data();
        File::options().read(true).write(true).open(&path).map_err(failed(&path))
    }

    pub(super) fn sectors(&self) -> u64 {
        self.bytes / SECTOR_BYTES
    }

    /// The input of `drbdmeta restore-md`. `create-md` records no size, and DRBD would then mark every block as changed.
    pub(super) fn first_metadata(&self, origin: Origin) -> String {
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
            self.sectors()
        )
    }

    fn note_path(&self) -> PathBuf {
        self.dir.join("note.json")
    }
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
        let files = CopyFiles { id: CopyId(1), dir: dir.path().join("copy"), bytes: 1 << 20 };
        files.allocate().unwrap().write_all_at(b"left over", 0).unwrap();
        let data = files.allocate().unwrap();
        assert!(fs::read(files.data()).unwrap().iter().all(|byte| *byte == 0));

        data.write_all_at(b"rows", 0).unwrap();
        files.create_note(Note { stamp: 1_000, ..Note::first(CopyId(2)) }).unwrap();
        files.write_note(Note::first(CopyId(3))).unwrap();
        assert_eq!(files.note().unwrap(), Some(Note::first(CopyId(3))));
        assert!(matches!(files.allocate(), Err(DrbdError::Exists(_))));

        fs::write(files.note_path(), "damaged").unwrap();
        assert!(files.allocate().is_err());
        assert!(fs::read(files.data()).unwrap().starts_with(b"rows"));
    }
}
