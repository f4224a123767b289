//! Scans tables of a SQLite database, including the committed transactions in its write-ahead log.
//!
//! SQLite itself would add a megabyte to the binary, and it writes beside a database that it reads.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::path::Path;

use super::database::DatabaseError::{self, Corrupted, Unsupported};
use super::database::{read_at, slice};
use super::wal::{self, LogProblem, Wal};

pub const MAGIC: &[u8] = b"SQLite format 3\0";
const HEADER_BYTES: usize = 100;
const INTERIOR_PAGE: u8 = 5;
const LEAF_PAGE: u8 = 13;
const SCHEMA_PAGE: usize = 1;
/// A row has two versions of an object, of a few megabytes at most.
const ROW_BYTES_MAX: u64 = 64 << 20;
/// In the header, as the version for writing.
const WAL_MODE: u8 = 2;
const JOURNAL_MAGIC: [u8; 4] = [0xd9, 0xd5, 0x05, 0xf9];

type Result<T> = std::result::Result<T, DatabaseError>;

pub enum Value<'a> {
    Integer(i64),
    /// Text or a blob.
    Bytes(&'a [u8]),
    /// NULL or a float.
    Other,
}

impl Value<'_> {
    pub fn bytes(&self) -> &[u8] {
        if let Self::Bytes(bytes) = self { bytes } else { &[] }
    }
}

pub struct Database {
    file: File,
    page_bytes: usize,
    /// Without the bytes that are reserved at the end of each page.
    usable_bytes: usize,
    wal: Option<Wal>,
    pub log_problem: Option<LogProblem>,
}

impl Database {
    pub fn open(file: File, path: &Path) -> Result<Self> {
        let header = read_at(&file, 0, HEADER_BYTES)?;
        let page_bytes = match number(&header, 16, 2)? {
            1 => 65_536,
            size if size >= 512 && size.is_power_of_two() => size,
            _ => return Err(Corrupted("invalid page size")),
        };
        if sibling(path, "-journal")?.is_some_and(|file| read_at(&file, 0, 4).is_ok_and(|head| head == JOURNAL_MAGIC)) {
            return Err(Unsupported("a transaction was interrupted: start and stop the source cluster once"));
        }
        let wal = sibling(path, "-wal")?.map(|file| Wal::read(file, page_bytes)).transpose()?;
        let log_problem = match header[18] {
            WAL_MODE => wal::problem(wal.as_ref(), sibling(path, "-shm")?.as_ref()),
            _ => None,
        };
        Ok(Self { file, page_bytes, usable_bytes: page_bytes - usize::from(header[20]), wal, log_problem })
    }

    /// The root page of a table.
    pub fn table(&self, name: &str) -> Result<Option<usize>> {
        let mut root = None;
        self.scan(SCHEMA_PAGE, &mut |_, row| {
            if let [Value::Bytes(b"table"), table, _, Value::Integer(page), ..] = row
                && table.bytes().eq_ignore_ascii_case(name.as_bytes())
            {
                root = usize::try_from(*page).ok();
            }
            Ok(())
        })?;
        Ok(root)
    }

    /// Calls `visit` with the ID and the values of each row, in the order of the IDs.
    pub fn scan(&self, root: usize, visit: &mut dyn FnMut(u64, &[Value<'_>]) -> Result<()>) -> Result<()> {
        let (mut pending, mut seen) = (vec![root], HashSet::new());
        while let Some(id) = pending.pop() {
            if !seen.insert(id) {
                return Err(Corrupted("a page is referenced twice"));
            }
            let page = self.page(id)?;
            let header = if id == SCHEMA_PAGE { &page[HEADER_BYTES..] } else { &page[..] };
            let cells = 0..number(header, 3, 2)?;
            match header[0] {
                INTERIOR_PAGE => {
                    pending.push(number(header, 8, 4)?);
                    for cell in cells.rev() {
                        pending.push(number(&page, number(header, 12 + 2 * cell, 2)?, 4)?);
                    }
                }
                LEAF_PAGE => {
                    for cell in cells {
                        let mut cell = page.get(number(header, 8 + 2 * cell, 2)?..).unwrap_or_default();
                        let (len, row_id) = (varint(&mut cell)?, varint(&mut cell)?);
                        visit(row_id, &record(&self.payload(cell, len)?)?)?;
                    }
                }
                _ => return Err(Corrupted("invalid page type")),
            }
        }
        Ok(())
    }

    /// The payload that begins in `cell` and continues in overflow pages.
    fn payload(&self, cell: &[u8], len: u64) -> Result<Vec<u8>> {
        if len > ROW_BYTES_MAX {
            return Err(Corrupted("a row is too large"));
        }
        // The file format defines how much of a payload is in its cell.
        let (len, usable) = (len as usize, self.usable_bytes);
        let (local_min, local_max) = ((usable - 12) * 32 / 255 - 23, usable - 35);
        if len <= local_max {
            return Ok(slice(cell, 0, len)?.to_vec());
        }
        let remainder = local_min + (len - local_min) % (usable - 4);
        let local = if remainder <= local_max { remainder } else { local_min };
        let (mut payload, mut next) = (slice(cell, 0, local)?.to_vec(), number(cell, local, 4)?);
        while payload.len() < len {
            let page = self.page(next)?;
            next = number(&page, 0, 4)?;
            payload.extend_from_slice(&page[4..]);
        }
        payload.truncate(len);
        Ok(payload)
    }

    fn page(&self, id: usize) -> Result<Vec<u8>> {
        if let Some(wal) = &self.wal
            && let Some(offset) = wal.pages.get(&id)
        {
            return read_at(&wal.file, *offset, self.usable_bytes);
        }
        let index = id.checked_sub(1).ok_or(Corrupted("invalid page number"))?;
        read_at(&self.file, index as u64 * self.page_bytes as u64, self.usable_bytes)
    }
}

/// Opens the file whose name is that of the database with `suffix`. SQLite follows symbolic links first.
fn sibling(database: &Path, suffix: &str) -> Result<Option<File>> {
    let mut path = database.canonicalize()?.into_os_string();
    path.push(suffix);
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => Ok(Some(opened?)),
    }
}

/// Decodes a row: a header with the type of each column, then the values.
fn record(payload: &[u8]) -> Result<Vec<Value<'_>>> {
    let mut at = varint(&mut &*payload)? as usize;
    let mut types = slice(payload, 0, at)?;
    varint(&mut types)?;
    let mut values = Vec::new();
    while !types.is_empty() {
        let serial_type = varint(&mut types)?;
        let len = match serial_type {
            0..=4 => serial_type,
            5 => 6,
            6 | 7 => 8,
            _ => serial_type.saturating_sub(12) / 2,
        };
        let bytes = slice(payload, at, len as usize)?;
        at += bytes.len();
        values.push(match serial_type {
            1..=6 => {
                Value::Integer(bytes[1..].iter().fold(i64::from(bytes[0] as i8), |n, byte| n << 8 | i64::from(*byte)))
            }
            8 => Value::Integer(0),
            9 => Value::Integer(1),
            12.. => Value::Bytes(bytes),
            _ => Value::Other,
        });
    }
    Ok(values)
}

fn varint(bytes: &mut &[u8]) -> Result<u64> {
    let mut next = || bytes.split_off_first().map(|byte| u64::from(*byte)).ok_or(Corrupted("a number is truncated"));
    let mut value = 0;
    for _ in 0..8 {
        let byte = next()?;
        value = value << 7 | byte & 0x7f;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Ok(value << 8 | next()?)
}

/// A big-endian number of up to four bytes.
pub(super) fn number(bytes: &[u8], at: usize, len: usize) -> Result<usize> {
    Ok(slice(bytes, at, len)?.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
}
