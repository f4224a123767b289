//! Verifies the log files before they are opened and distinguishes torn writes from corruption.
//!
//! An append starts only after the previous one is durable, so only the last batch of the newest file can be torn by a
//! power cut. It was never acknowledged and is dropped later. Any other checksum mismatch is corruption of data that
//! may have been acknowledged, and must be reported. A single flipped bit is located by its checksum and corrected.
//!
//! Several wrong bits in the last batch cannot be distinguished from a torn write.
//!
//! Data that can be read may still not be durable: see [`harden`].

use std::io;
use std::path::{Path, PathBuf};

use super::frames::{self, Flip, Head};
use crate::files::{Disk, DiskFile};

/// The suffixes of raft-engine's two queues of numbered files: appended entries, and entries moved there before old
/// files are deleted.
const QUEUES: [&str; 2] = [".raftlog", REWRITTEN];
const REWRITTEN: &str = ".rewrite";
const NUMBER_LEN: usize = 16;
/// Upper limit for reading: files are closed after a much smaller size.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// A corrupted part of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Damage {
    pub path: PathBuf,
    pub offset: u64,
}

/// The result of an inspection.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// Flipped bits that were corrected.
    pub repaired: Vec<Damage>,
    /// The first corruption that cannot be corrected.
    pub damage: Option<Damage>,
}

/// Verifies the log in `dir` and corrects single flipped bits.
pub(super) fn inspect(disk: &dyn Disk, dir: &Path) -> io::Result<Found> {
    let mut found = Found::default();
    for suffix in QUEUES {
        let files = list(dir, suffix)?;
        for (at, (number, path)) in files.iter().enumerate() {
            let is_last = at + 1 == files.len();
            if let Some(offset) = verify(disk, path, *number, is_last, &mut found.repaired)? {
                found.damage = Some(Damage { path: path.clone(), offset: offset as u64 });
                return Ok(found);
            }
        }
    }
    Ok(found)
}

/// Writes the end of the log in `dir` again and fsyncs it. On failure returns the file.
///
/// After a failed fsync the kernel may show data that never reached the disk and consider it clean. A process that
/// relied on it would lose it with the next power cut. Because an append starts only after the previous one is
/// durable, this concerns only the last batch of appended entries. Moved entries are fsynced once at the end, however
/// many they are, so all of them are written again.
pub(super) fn harden(disk: &dyn Disk, dir: &Path) -> Result<(), (PathBuf, io::Error)> {
    let within = |source| (dir.to_owned(), source);
    for suffix in QUEUES {
        let files = list(dir, suffix).map_err(within)?;
        let (count, is_whole) = (files.len(), suffix == REWRITTEN);
        // The file after the one with the last batch may be empty.
        let skipped = if is_whole { 0 } else { count.saturating_sub(2) };
        for (number, path) in files.into_iter().skip(skipped) {
            write_again(disk, &path, number, is_whole).map_err(|source| (path, source))?;
        }
    }
    disk.sync_dir(dir).map_err(within)
}

fn write_again(disk: &dyn Disk, path: &Path, number: u64, is_whole: bool) -> io::Result<()> {
    let file = disk.open(path, true)?;
    let bytes = read(&*file)?;
    let Some(Head { len: head_len, number }) = frames::head(&bytes, number) else {
        return Ok(()); // the header was torn: raft-engine creates the file again
    };
    let (mut last, mut end) = (0, head_len);
    while let Some(next) = frames::batch_end(&bytes, end, number) {
        (last, end) = (end, next);
    }
    let from = if is_whole { 0 } else { last };
    for part in [0..head_len.min(from), from..end] {
        write_all(&*file, &bytes[part.clone()], part.start as u64)?;
    }
    file.sync()
}

fn write_all(file: &dyn DiskFile, mut bytes: &[u8], mut at: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        let len = file.write_at(bytes, at)?;
        if len == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        (bytes, at) = (&bytes[len..], at + len as u64);
    }
    Ok(())
}

/// Truncates the log at `damage`, so that the entries before it can be read.
pub(super) fn truncate_at(disk: &dyn Disk, dir: &Path, damage: &Damage) -> io::Result<()> {
    let file = disk.open(&damage.path, true)?;
    file.truncate(damage.offset)?;
    file.sync()?;
    let queue = QUEUES.iter().find(|suffix| damage.path.to_string_lossy().ends_with(**suffix));
    for (_, path) in queue.into_iter().map(|suffix| list(dir, suffix)).collect::<io::Result<Vec<_>>>()?.concat() {
        if path > damage.path {
            disk.remove(&path)?;
        }
    }
    disk.sync_dir(dir)
}

/// Verifies a file; returns the offset of the first corruption that cannot be corrected.
fn verify(
    disk: &dyn Disk,
    path: &Path,
    number: u64,
    is_last: bool,
    repaired: &mut Vec<Damage>,
) -> io::Result<Option<usize>> {
    let mut bytes = read(&*disk.open(path, false)?)?;
    let Some(Head { len: head_len, number }) = frames::head(&bytes, number) else {
        let begun = is_last && [number, 0].iter().all(|number| frames::next_good(&bytes, 0, *number).is_none());
        return Ok((!begun).then_some(0));
    };
    let mut at = head_len;
    while at < bytes.len() {
        if let Some(end) = frames::batch_end(&bytes, at, number) {
            at = end;
        } else if is_last && bytes[at..].iter().all(|byte| *byte == 0) {
            break; // preallocated space
        } else if let Some(flip) = frames::find_flip(&bytes, at, number) {
            bytes[flip.at] ^= flip.mask;
            turn_back(disk, path, flip, bytes[flip.at])?;
            repaired.push(Damage { path: path.to_owned(), offset: flip.at as u64 });
        } else {
            let is_torn = is_last && frames::next_good(&bytes, at, number).is_none();
            return Ok((!is_torn).then_some(at));
        }
    }
    Ok(None)
}

fn turn_back(disk: &dyn Disk, path: &Path, flip: Flip, byte: u8) -> io::Result<()> {
    let file = disk.open(path, true)?;
    file.write_at(&[byte], flip.at as u64)?;
    file.sync()
}

fn read(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let size = file.size()?;
    if size > FILE_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let (mut bytes, mut at) = (vec![0; size as usize], 0);
    while at < bytes.len() {
        match file.read_at(&mut bytes[at..], at as u64)? {
            0 => bytes.truncate(at),
            len => at += len,
        }
    }
    Ok(bytes)
}

/// The files of a queue with their numbers, in order.
fn list(dir: &Path, suffix: &str) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let number = name.strip_suffix(suffix).filter(|number| number.len() == NUMBER_LEN);
        if let Some(number) = number.and_then(|number| number.parse().ok()) {
            files.push((number, path.clone()));
        }
    }
    files.sort();
    Ok(files)
}
