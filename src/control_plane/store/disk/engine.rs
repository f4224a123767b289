//! The state database's layout in sled. No other file uses sled.
//!
//! ```text
//! id:u32 part:u16 → part of a block     the id keeps the order in which blocks were added
//! "summary"       → generation:u64 summary
//! ```
//!
//! Three properties of sled 0.34 determine how it is written. It stores a tree node of 128 KiB and more in a file that it
//! does not reclaim, so blocks are divided into small parts. It rewrites a node whenever it is split or has received ten
//! changes: splitting nodes while their values are empty writes each value once instead of three times. And it changes
//! its files when it is opened for the first two times after a write: these are done here, so that later ones only read.

use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::mpsc::{self, SyncSender};
use std::time::Duration;

use super::partition::{Fingerprint, Group};
use crate::blocks::{self, Failure};
use crate::snapshot_state::{Loader, SnapshotState, Summary};
use crate::wire::WireError;
use skiff_base::seal::{Seal, SealError, SealRef};
use skiff_base::service::Scope;
use skiff_object::Key;

const SUMMARY: &[u8] = b"summary";
const WHAT: &str = "a block of the state database";
/// A node holds up to 19 parts for a moment.
const PART_BYTES: usize = 6 << 10;
/// Bytes written between flushes.
const BATCH_BYTES: usize = 1 << 20;
const CACHE_BYTES: u64 = 4 << 20;
const READ_AHEAD_BLOCKS: usize = 16;
const OPENINGS_WITH_CHANGES: usize = 2;
/// Each frees up to 512 allocations.
const COLLECTIONS: usize = 256;
const LOCK_TRIES_MAX: u32 = 200;
const LOCK_RETRY: Duration = Duration::from_millis(10);

/// Why the database could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    #[error(transparent)]
    Sled(#[from] sled::Error),
    #[error(transparent)]
    Content(#[from] WireError),
    #[error(transparent)]
    Seal(#[from] SealError),
    #[error("sled panicked")]
    Panicked,
}

impl EngineError {
    /// Whether the files are corrupted, so that a retry would fail too.
    pub(super) fn is_corruption(&self) -> bool {
        match self {
            Self::Sled(sled::Error::Io(error)) => {
                matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
            }
            Self::Content(error) => !error.is_locked(),
            Self::Sled(_) | Self::Panicked => true,
            Self::Seal(_) => false,
        }
    }

    /// Whether this server lacks the key that decrypts it.
    pub(super) fn is_locked(&self) -> bool {
        matches!(self, Self::Content(error) if error.is_locked())
    }
}

impl From<Failure> for EngineError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Io(error) => Self::Sled(error.into()),
            Failure::Seal(error) => Self::Seal(error),
        }
    }
}

/// A block in the database.
#[derive(Clone, Copy, Debug)]
struct Stored {
    id: u32,
    fingerprint: u64,
    len: usize,
}

impl Stored {
    fn parts(self) -> usize {
        self.len.div_ceil(PART_BYTES)
    }
}

/// Which blocks the database holds, by their first key.
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// The generation of keys with which its records are encrypted.
    pub generation: u64,
    blocks: BTreeMap<Key, Stored>,
    next_id: u32,
}

impl Contents {
    pub fn bytes(&self) -> u64 {
        self.blocks.values().map(|block| block.len as u64).sum()
    }

    /// How many of `groups` it lacks.
    pub(crate) fn count_missing(&self, groups: &[Group<'_>]) -> usize {
        let is_known = |group: &&Group<'_>| {
            self.blocks.get(group.first()).is_some_and(|block| block.fingerprint == group.fingerprint)
        };
        groups.len() - groups.iter().filter(is_known).count()
    }

    /// Describes each block, so that tests can detect rewrites.
    #[cfg(test)]
    pub fn shown(&self) -> Vec<String> {
        self.blocks.iter().map(|(first, block)| format!("{first} {block:?}")).collect()
    }

    fn add(&mut self, first: Key, block: Stored) {
        self.next_id = self.next_id.max(block.id + 1);
        self.blocks.insert(first, block);
    }
}

/// Reads the database in `dir`; `None` if its state is older than log index `index_min`.
pub(super) fn read(
    dir: &Path,
    seal: &SealRef,
    index_min: u64,
) -> Result<Option<(SnapshotState, Contents)>, EngineError> {
    with_database(dir, |db| {
        let stored = db.get(SUMMARY)?.ok_or(WireError::Short { what: WHAT })?;
        let (generation, summary) = stored.split_first_chunk().ok_or(WireError::Short { what: WHAT })?;
        let summary = Summary::decode(summary)?;
        if summary.position.index < index_min {
            return Ok(None);
        }
        let mut contents = Contents { generation: u64::from_le_bytes(*generation), ..Contents::default() };
        let mut loader = Loader::new(seal.clone());
        // One thread reads while this one decodes: a large state is loaded in half the time.
        let (sender, blocks) = mpsc::sync_channel(READ_AHEAD_BLOCKS);
        std::thread::scope(|scope| {
            let reading = scope.spawn(move || read_blocks(db, &sender));
            for (id, block) in blocks {
                load_block(id, &block, &mut loader, &mut contents)?;
            }
            reading.join().unwrap_or(Err(EngineError::Panicked))
        })?;
        Ok(Some((loader.finish(summary)?, contents)))
    })
}

/// Sends every block with its ID, until the receiver is dropped.
fn read_blocks(db: &sled::Db, blocks: &SyncSender<(u32, Vec<u8>)>) -> Result<(), EngineError> {
    let (mut id, mut block) = (0, Vec::new());
    for item in db.iter() {
        let (key, part) = item?;
        let Some(next) = key.first_chunk().map(|id| u32::from_be_bytes(*id)).filter(|_| *key != *SUMMARY) else {
            continue;
        };
        if next != id && !block.is_empty() && blocks.send((id, std::mem::take(&mut block))).is_err() {
            return Ok(()); // a block is corrupted
        }
        id = next;
        block.extend_from_slice(&part);
    }
    let _ = blocks.send((id, block)); // as above
    Ok(())
}

fn load_block(id: u32, bytes: &[u8], loader: &mut Loader, contents: &mut Contents) -> Result<(), WireError> {
    if bytes.is_empty() {
        return Ok(()); // the database of an empty state
    }
    let block = blocks::next(&mut &*bytes).map_err(|_| WireError::Short { what: WHAT })??;
    let (mut fingerprint, mut first) = (Fingerprint::default(), None);
    block.records(|record| {
        let object = loader.add(record)?;
        fingerprint.add(&object);
        first.get_or_insert_with(|| object.key().clone());
        Ok(())
    })?;
    let first = first.ok_or(WireError::Short { what: WHAT })?;
    contents.add(first, Stored { id, fingerprint: fingerprint.finish(), len: bytes.len() });
    Ok(())
}

/// Updates the database in `dir` from `old` to `groups` and `summary`, without syncing.
pub(super) fn write(
    dir: &Path,
    mut old: Contents,
    groups: &[Group<'_>],
    summary: &Summary,
    seal: &dyn Seal,
) -> Result<Contents, EngineError> {
    let contents = with_database(dir, |db| {
        let generation = seal.generation();
        let mut contents = Contents { generation, blocks: BTreeMap::new(), next_id: old.next_id };
        let mut writer = Writer { db, added: Vec::new(), bytes: 0 };
        for group in groups {
            let known = old.blocks.remove(group.first());
            if let Some(block) = known.filter(|block| block.fingerprint == group.fingerprint) {
                contents.add(group.first().clone(), block);
                continue;
            }
            let bytes = blocks::encode(group.objects.iter().copied(), seal)?;
            let id = known.map_or(contents.next_id, |block| block.id);
            let block = Stored { id, fingerprint: group.fingerprint, len: bytes.len() };
            contents.add(group.first().clone(), block);
            writer.put(block, bytes, known)?;
        }
        writer.write_added()?;
        old.blocks.values().try_for_each(|gone| writer.remove_parts(*gone, 0))?;
        db.insert(SUMMARY, [&generation.to_le_bytes()[..], &summary.encode()].concat())?;
        db.flush()?;
        Ok(contents)
    })?;
    (0..OPENINGS_WITH_CHANGES).try_for_each(|_| with_database(dir, |_| Ok(())))?;
    Ok(contents)
}

struct Writer<'a> {
    db: &'a sled::Db,
    /// Blocks with new ids that are not in the database yet.
    added: Vec<(u32, Vec<u8>)>,
    /// Bytes since the last flush.
    bytes: usize,
}

impl Writer<'_> {
    fn put(&mut self, block: Stored, bytes: Vec<u8>, replaced: Option<Stored>) -> Result<(), EngineError> {
        self.bytes += bytes.len();
        match replaced {
            Some(replaced) => {
                self.write_parts(block.id, &bytes)?;
                self.remove_parts(replaced, block.parts())?;
            }
            None => self.added.push((block.id, bytes)),
        }
        if self.bytes >= BATCH_BYTES { self.write_added() } else { Ok(()) }
    }

    /// Inserts the keys in order first, which splits the nodes, and then the values. A sled batch would insert them in
    /// hash order.
    fn write_added(&mut self) -> Result<(), EngineError> {
        let added = std::mem::take(&mut self.added);
        for (id, bytes) in &added {
            (0..bytes.len().div_ceil(PART_BYTES)).try_for_each(|part| self.insert(*id, part, &[]))?;
        }
        added.iter().try_for_each(|(id, bytes)| self.write_parts(*id, bytes))?;
        self.db.flush()?;
        self.bytes = 0;
        Ok(())
    }

    fn write_parts(&self, id: u32, bytes: &[u8]) -> Result<(), EngineError> {
        bytes.chunks(PART_BYTES).enumerate().try_for_each(|(part, bytes)| self.insert(id, part, bytes))
    }

    fn insert(&self, id: u32, part: usize, bytes: &[u8]) -> Result<(), EngineError> {
        self.db.insert(part_key(id, part), bytes)?;
        Ok(())
    }

    /// Removes the parts of `block` from number `first` on.
    fn remove_parts(&self, block: Stored, first: usize) -> Result<(), EngineError> {
        for part in first..block.parts() {
            self.db.remove(part_key(block.id, part))?;
        }
        Ok(())
    }
}

fn part_key(id: u32, part: usize) -> [u8; 6] {
    let ([a, b, c, d], [e, f]) = (id.to_be_bytes(), (part as u16).to_be_bytes());
    [a, b, c, d, e, f]
}

/// Opens the database for `work` and closes it. sled panics on some corruptions, also in threads of its own.
fn with_database<T: Send>(
    dir: &Path,
    work: impl FnOnce(&sled::Db) -> Result<T, EngineError> + Send,
) -> Result<T, EngineError> {
    Scope::apart(|| {
        let db = catch(|| open(dir))?;
        let done = catch(|| work(&db));
        // Not while a panic unwinds: closing may panic as well, and two at once end the process.
        let closed = catch(move || {
            drop(db);
            collect_garbage();
            Ok(())
        });
        done.and_then(|value| closed.map(|()| value))
    })
}

/// sled frees buffers and replaced pages during later operations, and the next one is a checkpoint away.
fn collect_garbage() {
    for _ in 0..COLLECTIONS {
        sled::pin().flush();
    }
}

fn catch<T>(work: impl FnOnce() -> Result<T, EngineError>) -> Result<T, EngineError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(EngineError::Panicked))
}

/// Waits for threads of sled that hold the lock of the database for a moment after it was closed.
fn open(dir: &Path) -> Result<sled::Db, EngineError> {
    let config = sled::Config::new().path(dir).cache_capacity(CACHE_BYTES).flush_every_ms(None);
    let mut tries = 0..LOCK_TRIES_MAX;
    loop {
        match config.open() {
            Err(sled::Error::Io(error)) if error.kind() == io::ErrorKind::Other && tries.next().is_some() => {
                std::thread::sleep(LOCK_RETRY);
            }
            opened => return Ok(opened?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_without_room_or_without_its_key_is_no_corruption() {
        let full = Failure::Io(io::ErrorKind::StorageFull.into());
        let keyless = Failure::Seal(SealError::NoKey { key: "k".into() });
        for failure in [full, keyless] {
            let error = EngineError::from(failure);
            assert!(!error.is_corruption(), "{error}");
        }
    }
}
