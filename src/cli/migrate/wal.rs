//! Reads SQLite's write-ahead log, and tells whether transactions are missing from it.
//!
//! SQLite ends the log at the first invalid frame and reports nothing. The database is then consistent, but old.

use std::collections::HashMap;
use std::fs::File;

use super::database::DatabaseError::{self, Corrupted};
use super::database::read_at;
use super::sqlite::number;

const HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;
/// 256 GiB in pages of the usual size. A frame with a higher number was not written by SQLite.
const PAGES_MAX: usize = 1 << 26;
const INDEX_VERSION: u32 = 3_007_000;

/// Why the latest transactions of a database may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogProblem {
    /// There is no log. Either SQLite has merged it into the database, or it was not copied: the files cannot tell.
    Absent,
    /// The log is cut off, or has invalid frames before its last commit.
    Damaged,
    /// The index of the log counts commits that are neither in the log nor in the database.
    Incomplete,
}

pub struct Wal {
    pub file: File,
    /// Offset of the last committed version of each page.
    pub pages: HashMap<usize, u64>,
    /// Marks the frames since the log was last restarted. Empty if the file is.
    salt: Vec<u8>,
    committed_frames: u64,
    is_damaged: bool,
}

impl Wal {
    pub fn read(file: File, page_bytes: usize) -> Result<Self, DatabaseError> {
        let len = file.metadata()?.len();
        let mut wal = Self { file, pages: HashMap::new(), salt: Vec::new(), committed_frames: 0, is_damaged: false };
        if len < HEADER_BYTES as u64 {
            return Ok(Self { is_damaged: len > 0, ..wal });
        }

        let header = read_at(&wal.file, 0, HEADER_BYTES)?;
        let word = if header[3] & 1 == 1 { u32::from_be_bytes } else { u32::from_le_bytes };
        let matches = |sum: [u32; 2], stored: &[u8]| sum.map(u32::to_be_bytes).as_flattened() == stored;
        let mut sum = checksum([0, 0], &header[..24], word);
        if !matches(sum, &header[24..]) || number(&header, 8, 4)? != page_bytes {
            return Err(Corrupted("its write-ahead log has an invalid header"));
        }
        wal.salt = header[16..24].to_vec();

        let frame_bytes = FRAME_HEADER_BYTES + page_bytes;
        let mut end = HEADER_BYTES as u64;
        let mut uncommitted = Vec::new();
        while end + frame_bytes as u64 <= len {
            let frame = read_at(&wal.file, end, frame_bytes)?;
            sum = checksum(checksum(sum, &frame[..8], word), &frame[FRAME_HEADER_BYTES..], word);
            if frame[8..16] != wal.salt || !matches(sum, &frame[16..24]) {
                break;
            }
            uncommitted.push((number(&frame, 0, 4)?, end + FRAME_HEADER_BYTES as u64));
            end += frame_bytes as u64;

            if is_commit(&frame) {
                wal.committed_frames += uncommitted.len() as u64;
                wal.pages.extend(uncommitted.drain(..));
            }
        }

        wal.is_damaged = wal.has_damage(end, len, frame_bytes as u64)?;
        Ok(wal)
    }

    /// Examines the file after its last valid frame. Frames with an earlier salt, and those of a transaction that was
    /// rolled back, are normal there.
    fn has_damage(&self, from: u64, len: u64, frame_bytes: u64) -> Result<bool, DatabaseError> {
        for offset in (from..len).step_by(frame_bytes as usize) {
            if offset + FRAME_HEADER_BYTES as u64 > len {
                return Ok(offset == from);
            }
            let frame = read_at(&self.file, offset, FRAME_HEADER_BYTES)?;
            let is_overwritten = offset == from && !(1..PAGES_MAX).contains(&number(&frame, 0, 4)?);
            let is_cut_off = offset == from && offset + frame_bytes > len;
            let is_current = frame[8..16] == self.salt;
            if is_overwritten || (is_current && (is_commit(&frame) || is_cut_off)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Judges the log of a database in WAL mode. `index` is its `-shm` file.
pub fn problem(wal: Option<&Wal>, index: Option<&File>) -> Option<LogProblem> {
    if wal.is_some_and(|wal| wal.is_damaged) {
        return Some(LogProblem::Damaged);
    }
    let wal = wal.filter(|wal| !wal.salt.is_empty());
    let Some(index) = index.and_then(Index::read) else {
        return wal.is_none().then_some(LogProblem::Absent);
    };

    let frames = match wal {
        // The index is never synced, so after a power cut it may describe an earlier log.
        Some(wal) if wal.salt != index.salt => return None,
        Some(wal) => wal.committed_frames,
        None => 0,
    };
    (index.committed_frames > frames.max(index.merged_frames)).then_some(LogProblem::Incomplete)
}

/// The header of the shared memory file.
struct Index {
    salt: Vec<u8>,
    committed_frames: u64,
    /// Those that a checkpoint has written to the database.
    merged_frames: u64,
}

impl Index {
    /// `None` if it is not valid: SQLite would rebuild it.
    fn read(file: &File) -> Option<Self> {
        let header = read_at(file, 0, 100).ok()?;
        let word = |at: usize| u32::from_ne_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);

        // The first 48 bytes are stored twice.
        (word(0) == INDEX_VERSION && header[..48] == header[48..96]).then(|| Self {
            salt: header[32..40].to_vec(),
            committed_frames: word(16).into(),
            merged_frames: word(96).into(),
        })
    }
}

/// The last frame of a transaction has the size of the database.
fn is_commit(frame: &[u8]) -> bool {
    frame[4..8] != [0; 4]
}

fn checksum(initial: [u32; 2], bytes: &[u8], word: fn([u8; 4]) -> u32) -> [u32; 2] {
    let (pairs, _) = bytes.as_chunks::<4>().0.as_chunks::<2>();
    pairs.iter().fold(initial, |[first, second], [even, odd]| {
        let first = first.wrapping_add(word(*even)).wrapping_add(second);
        [first, second.wrapping_add(word(*odd)).wrapping_add(first)]
    })
}
