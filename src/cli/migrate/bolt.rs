//! Scans the buckets of a little-endian bbolt file: etcd's database, a snapshot of it, or containerd's metadata.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read};

use sha2::{Digest, Sha256};

use super::database::DatabaseError::{self, Corrupted, Unsupported};
use super::database::{read_at, slice};

/// Follows the header of the first page.
pub const MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();
/// Size of a page's header, of each of its elements, and of a bucket's header.
const HEADER_BYTES: usize = 16;
const META_BYTES: usize = 64;
const BRANCH_PAGE: u64 = 1;
const LEAF_PAGE: u64 = 2;
/// A page with its overflow pages holds a few objects.
const PAGE_BYTES_MAX: u64 = 256 << 20;

type Result<T> = std::result::Result<T, DatabaseError>;
type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<()>;

pub struct Pages<'a> {
    file: &'a File,
    page_bytes: u64,
}

/// The root page of a bucket.
#[derive(Clone)]
pub struct Bucket(Vec<u8>);

/// Calls `visit` with each key and value of a top-level bucket of etcd, in the order of the keys.
pub fn scan(file: &File, name: &[u8], visit: Visitor<'_>) -> Result<()> {
    verify_snapshot(file)?;
    let (pages, root) = Pages::open(file)?;
    let bucket = pages.bucket(&root, &[name])?.ok_or(Unsupported("the file is not a database of etcd"))?;
    pages.walk(&bucket, visit)
}

impl<'a> Pages<'a> {
    /// Also returns the bucket that contains the top-level ones.
    pub fn open(file: &'a File) -> Result<(Self, Bucket)> {
        let first = read_at(file, HEADER_BYTES as u64, META_BYTES)?;
        let pages = Self { file, page_bytes: number(&first, 8, 4)? };
        let second = read_at(file, pages.page_bytes + HEADER_BYTES as u64, META_BYTES)?;

        // Transactions write the two meta pages in turn.
        let valid = [first, second].into_iter().filter(|meta| fnv(&meta[..56]).to_le_bytes() == meta[56..]);
        let meta = valid.max_by_key(|meta| number(meta, 48, 8).ok()).ok_or(Corrupted("both meta pages are invalid"))?;
        let root = pages.read(number(&meta, 16, 8)?)?;
        Ok((pages, Bucket(root)))
    }

    /// The bucket at `path` below `parent`.
    pub fn bucket(&self, parent: &Bucket, path: &[&[u8]]) -> Result<Option<Bucket>> {
        let mut bucket = parent.clone();
        for name in path {
            let Some(value) = self.get(&bucket, name)? else { return Ok(None) };
            bucket = self.nested(&value)?;
        }
        Ok(Some(bucket))
    }

    /// The bucket that a value describes.
    pub fn nested(&self, value: &[u8]) -> Result<Bucket> {
        match number(value, 0, 8)? {
            // A small bucket contains its only page.
            0 => Ok(Bucket(value.get(HEADER_BYTES..).unwrap_or_default().to_vec())),
            id => self.read(id).map(Bucket),
        }
    }

    pub fn get(&self, bucket: &Bucket, name: &[u8]) -> Result<Option<Vec<u8>>> {
        let mut found = None;
        self.walk(bucket, &mut |key, value| {
            if key == name {
                found = Some(value.to_vec());
            }
            Ok(())
        })?;
        Ok(found)
    }

    pub fn walk(&self, bucket: &Bucket, visit: Visitor<'_>) -> Result<()> {
        let mut page = bucket.0.clone();
        let (mut pending, mut seen) = (Vec::new(), HashSet::new());
        loop {
            let elements = (1..=number(&page, 10, 2)? as usize).map(|index| index * HEADER_BYTES);
            match number(&page, 8, 2)? {
                BRANCH_PAGE => {
                    for at in elements.rev() {
                        pending.push(number(&page, at + 8, 8)?);
                    }
                }
                LEAF_PAGE => {
                    for at in elements {
                        let field = |offset| number(&page, at + offset, 4).map(|value| value as usize);
                        let key_at = at.saturating_add(field(4)?);
                        let key = slice(&page, key_at, field(8)?)?;
                        visit(key, slice(&page, key_at + key.len(), field(12)?)?)?;
                    }
                }
                _ => return Err(Corrupted("invalid page type")),
            }
            let Some(id) = pending.pop() else { return Ok(()) };
            if !seen.insert(id) {
                return Err(Corrupted("a page is referenced twice"));
            }
            page = self.read(id)?;
        }
    }

    fn read(&self, id: u64) -> Result<Vec<u8>> {
        let offset = id.checked_mul(self.page_bytes).ok_or(Corrupted("invalid page number"))?;
        let header = read_at(self.file, offset, HEADER_BYTES)?;
        let len = (number(&header, 12, 4)? + 1) * self.page_bytes;
        if number(&header, 0, 8)? != id || len > PAGE_BYTES_MAX {
            return Err(Corrupted("invalid page header"));
        }
        read_at(self.file, offset, len as usize)
    }
}

/// `etcdctl snapshot save` appends the SHA-256 of the database.
fn verify_snapshot(file: &File) -> Result<()> {
    let len = file.metadata()?.len();
    if len % 512 != 32 {
        return Ok(());
    }
    let mut digest = digest_io::IoWrapper(Sha256::new());
    io::copy(&mut file.take(len - 32), &mut digest)?;
    if digest.0.finalize()[..] != read_at(file, len - 32, 32)? {
        return Err(Corrupted("the checksum of the snapshot is wrong"));
    }
    Ok(())
}

/// FNV-1a.
fn fnv(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

fn number(bytes: &[u8], at: usize, len: usize) -> Result<u64> {
    Ok(slice(bytes, at, len)?.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}
