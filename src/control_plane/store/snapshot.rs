//! Snapshot files: the complete state at one log index in a single checksummed file.
//!
//! The log is truncated only up to a snapshot, so snapshot and log together are always complete, whatever happens to
//! the state database. The format is documented in `docs/development/design/store.md`. A file gets its name only when
//! it is complete and durable. Readers detect the compression from the file.

use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;

use super::blocks::{self, Block, Failure, Head};
use super::cipher::{Decryptor, Encryptor, SnapshotKey};
use super::files::{Disk, DiskFile};
use super::snapshot_state::{Loader, SnapshotState, Summary};
use super::wire::WireError;
use skiff_base::seal::{Seal, SealError, SealRef};

const GZIP: [u8; 2] = [0x1f, 0x8b];
const SUFFIX: &str = ".snapshot";
const PARTIAL: &str = ".partial";
/// Read buffer size.
const READ_BYTES: usize = 256 << 10;

/// Why a snapshot cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("cannot write snapshot {}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("no space left for snapshot {}: free disk space or choose another directory", path.display())]
    Full { path: PathBuf },
    #[error("cannot encrypt snapshot {}", path.display())]
    Seal { path: PathBuf, source: SealError },
    #[error("cannot read snapshot {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("snapshot {} is corrupted", path.display())]
    Damaged { path: PathBuf, source: WireError },
    #[error("snapshot {} has format {found}, this version supports up to 4: install a newer version of skiff", path.display())]
    Newer { path: PathBuf, found: char },
    #[error("cannot decrypt snapshot {}: add the key to this server's keys or name the file that contains it", path.display())]
    Locked { path: PathBuf, source: WireError },
    #[error("snapshot {} is encrypted with the server token", path.display())]
    Encrypted { path: PathBuf },
}

/// How a snapshot is compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Packing {
    None,
    /// LZ4 per block, where that makes it shorter: fast.
    Blocks,
    /// The whole file with gzip: half the size of LZ4, but slow. Any tool can decompress it.
    Gzip,
}

/// Writes a durable snapshot of `base` to `dir` and removes older ones.
pub(super) fn save(
    disk: &dyn Disk,
    dir: &Path,
    base: &SnapshotState,
    seal: &dyn Seal,
) -> Result<Summary, SnapshotError> {
    let summary = add(disk, dir, base, seal)?;
    prune(disk, dir, base.state.position.index, 1);
    Ok(summary)
}

/// Writes a durable snapshot of `base` to `dir`.
pub(super) fn add(
    disk: &dyn Disk,
    dir: &Path,
    base: &SnapshotState,
    seal: &dyn Seal,
) -> Result<Summary, SnapshotError> {
    export(disk, &path_at(dir, base.state.position.index), base, &[], seal, Packing::Blocks)
}

/// Keeps the newest `kept` snapshots up to log index `index` and removes older ones.
pub(super) fn prune(disk: &dyn Disk, dir: &Path, index: u64, kept: usize) {
    let newest = path_at(dir, index);
    for old in list(dir).into_iter().filter(|path| *path <= newest).skip(kept) {
        if let Err(error) = disk.remove(&old) {
            tracing::warn!(path = %old.display(), %error, "cannot remove an old snapshot");
        }
    }
}

/// The path of the snapshot at log index `index`.
pub(super) fn path_at(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("{index:020}{SUFFIX}"))
}

/// The log index of the snapshot at `path`.
pub(super) fn index_of(path: &Path) -> u64 {
    path.file_stem().and_then(|stem| stem.to_str()?.parse().ok()).unwrap_or_default()
}

/// Writes a durable snapshot of `base` and `keys` to `path`. On failure no file is left.
pub(super) fn export(
    disk: &dyn Disk,
    path: &Path,
    base: &SnapshotState,
    keys: &[u8],
    seal: &dyn Seal,
    packing: Packing,
) -> Result<Summary, SnapshotError> {
    put(disk, path, |output| write(output, base, keys, seal, packing))
}

/// Writes a durable file with `keys`, and then what `content` writes, encrypted. On failure no file is left.
pub(super) fn export_encrypted<T>(
    disk: &dyn Disk,
    path: &Path,
    keys: &[u8],
    key: &SnapshotKey,
    content: impl FnOnce(&mut dyn Write) -> Result<T, Failure>,
) -> Result<T, SnapshotError> {
    put(disk, path, |output| {
        blocks::start_encrypted(output, keys)?;
        let mut encryptor = Encryptor::new(output, key);
        let written = content(&mut encryptor)?;
        encryptor.finish()?;
        Ok(written)
    })
}

/// Writes the bytes of the snapshot at `from` to `to` as [`export_encrypted`] does.
pub(super) fn encrypt(
    disk: &dyn Disk,
    from: &Path,
    to: &Path,
    keys: &[u8],
    key: &SnapshotKey,
) -> Result<(), SnapshotError> {
    let file = disk.open(from, false).map_err(|source| unreadable(from, source))?;
    let mut input = BufReader::with_capacity(READ_BYTES, FileReader { file, offset: 0 });
    export_encrypted(disk, to, keys, key, |output| Ok(io::copy(&mut input, output)?)).map(drop)
}

fn put<T>(
    disk: &dyn Disk,
    path: &Path,
    content: impl FnOnce(&mut dyn Write) -> Result<T, Failure>,
) -> Result<T, SnapshotError> {
    let failed = |source: io::Error| match source.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => SnapshotError::Full { path: path.to_owned() },
        _ => SnapshotError::Write { path: path.to_owned(), source },
    };
    let mut partial = path.as_os_str().to_owned();
    partial.push(PARTIAL);
    let partial = PathBuf::from(partial);
    let place = || disk.rename(&partial, path).and_then(|()| disk.sync_dir(path.parent().unwrap_or(Path::new("/"))));
    let written = disk.create(&partial).map_err(Failure::Io).and_then(|file| {
        let mut output = FileWriter { file, offset: 0 };
        let written = content(&mut output)?;
        output.file.sync()?;
        Ok(written)
    });
    let written = written.and_then(|written| place().map(|()| written).map_err(Failure::Io));
    written.inspect_err(|_| drop(disk.remove(&partial))).map_err(|failure| match failure {
        Failure::Io(source) => failed(source),
        Failure::Seal(source) => SnapshotError::Seal { path: path.to_owned(), source },
    })
}

/// The snapshots in `dir`, newest first.
pub(super) fn list(dir: &Path) -> Vec<PathBuf> {
    list_by(dir, |name| name.ends_with(SUFFIX))
}

/// Removes incomplete snapshots that a crash left in `dir`. There must be no concurrent writes to it.
pub(super) fn clear(disk: &dyn Disk, dir: &Path) {
    for path in list_by(dir, |name| name.ends_with(PARTIAL)) {
        if let Err(error) = disk.remove(&path) {
            tracing::warn!(path = %path.display(), %error, "cannot remove an incomplete snapshot");
        }
    }
}

/// The other files in `dir`: corrupted and incomplete snapshots.
pub(super) fn list_aside(dir: &Path) -> Vec<PathBuf> {
    list_by(dir, |name| !name.ends_with(SUFFIX))
}

fn list_by(dir: &Path, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.retain(|path| is_wanted(&path.to_string_lossy()));
    paths.sort_by(|a, b| b.cmp(a));
    paths
}

/// Reads and verifies the snapshot at `path`.
pub(super) fn load(disk: &dyn Disk, path: &Path, seal: &SealRef) -> Result<SnapshotState, SnapshotError> {
    load_from(open_blocks(disk, path)?, path, seal)
}

/// As [`load`], for a file of [`export_encrypted`].
pub(super) fn load_encrypted(
    disk: &dyn Disk,
    path: &Path,
    key: &SnapshotKey,
    seal: &SealRef,
) -> Result<SnapshotState, SnapshotError> {
    let mut outer = open_blocks(disk, path)?;
    first_keys(&mut *outer, path)?;
    load_from(after_head(Decryptor::new(outer, key.clone()), path)?, path, seal)
}

fn load_from(input: Box<dyn Read>, path: &Path, seal: &SealRef) -> Result<SnapshotState, SnapshotError> {
    let damaged = |source| damaged(path, source);
    let mut loader = Loader::new(seal.clone());
    let summary = read(input, path, |block| block.records(|record| loader.add(record).map(drop)).map_err(damaged))?;
    Summary::decode(&summary).and_then(|summary| loader.finish(summary)).map_err(damaged)
}

/// Verifies the checksums of the snapshot at `path` and returns its summary.
pub(super) fn check(disk: &dyn Disk, path: &Path) -> Result<Summary, SnapshotError> {
    let summary = read(open_blocks(disk, path)?, path, |_| Ok(()))?;
    Summary::decode(&summary).map_err(|source| damaged(path, source))
}

/// The keys that were saved with the snapshot at `path`, if any.
pub(super) fn keys(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, SnapshotError> {
    first_keys(&mut *open_blocks(disk, path)?, path)
}

fn first_keys(input: &mut dyn Read, path: &Path) -> Result<Option<Vec<u8>>, SnapshotError> {
    let first = blocks::next(input).map_err(|source| unreadable(path, source))?;
    let first = first.map_err(|source| damaged(path, source))?;
    Ok(first.is_keys().then_some(first.bytes))
}

/// Calls `take` for each block of records and returns the summary.
fn read(
    mut input: Box<dyn Read>,
    path: &Path,
    mut take: impl FnMut(&Block) -> Result<(), SnapshotError>,
) -> Result<Vec<u8>, SnapshotError> {
    let damaged = |source| damaged(path, source);
    let unreadable = |source| unreadable(path, source);
    loop {
        let block = blocks::next(&mut *input).map_err(unreadable)?.map_err(damaged)?;
        if block.is_keys() {
            continue;
        }
        if block.is_encrypted() {
            return Err(SnapshotError::Encrypted { path: path.to_owned() });
        }
        if !block.is_summary() {
            take(&block)?;
            continue;
        }
        // Reading to the end also verifies the checksum of a compressed file.
        return match io::copy(&mut input, &mut io::sink()).map_err(unreadable)? {
            0 => Ok(block.bytes),
            value => Err(damaged(WireError::Value { what: "the end of a snapshot", value })),
        };
    }
}

/// Opens the file and reads its header.
fn open_blocks(disk: &dyn Disk, path: &Path) -> Result<Box<dyn Read>, SnapshotError> {
    let file = disk.open(path, false).map_err(|source| unreadable(path, source))?;
    after_head(FileReader { file, offset: 0 }, path)
}

fn after_head(input: impl Read + 'static, path: &Path) -> Result<Box<dyn Read>, SnapshotError> {
    let mut input = decompressed(input).map_err(|source| unreadable(path, source))?;
    match blocks::head(&mut *input).map_err(|source| unreadable(path, source))? {
        Head::Known => Ok(input),
        Head::Newer(found) => Err(SnapshotError::Newer { path: path.to_owned(), found }),
        Head::Foreign(value) => Err(damaged(path, WireError::Value { what: "the head of a snapshot", value })),
    }
}

fn unreadable(path: &Path, source: io::Error) -> SnapshotError {
    let source = match source.downcast::<WireError>() {
        Ok(of_decryptor) => return damaged(path, of_decryptor),
        Err(source) => source,
    };
    match source.kind() {
        io::ErrorKind::UnexpectedEof => damaged(path, WireError::Short { what: "a snapshot" }),
        io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput => {
            damaged(path, WireError::Checksum { what: "a compressed snapshot" })
        }
        _ => SnapshotError::Read { path: path.to_owned(), source },
    }
}

fn damaged(path: &Path, source: WireError) -> SnapshotError {
    match source.is_locked() {
        true => SnapshotError::Locked { path: path.to_owned(), source },
        false => SnapshotError::Damaged { path: path.to_owned(), source },
    }
}

fn decompressed(mut input: impl Read + 'static) -> io::Result<Box<dyn Read>> {
    let mut start = [0; GZIP.len()];
    input.read_exact(&mut start)?;
    let input = io::Cursor::new(start).chain(input);
    Ok(match start == GZIP {
        true => Box::new(MultiGzDecoder::new(BufReader::with_capacity(READ_BYTES, input))),
        false => Box::new(input),
    })
}

/// Writes the bytes of a snapshot file.
pub(super) fn write(
    output: &mut dyn Write,
    base: &SnapshotState,
    keys: &[u8],
    seal: &dyn Seal,
    packing: Packing,
) -> Result<Summary, Failure> {
    match packing {
        Packing::None | Packing::Blocks => blocks::write(output, base, keys, seal, packing == Packing::Blocks),
        Packing::Gzip => {
            let mut packed = GzEncoder::new(output, Compression::default());
            let summary = blocks::write(&mut packed, base, keys, seal, false)?;
            packed.finish()?;
            Ok(summary)
        }
    }
}

struct FileWriter {
    file: Box<dyn DiskFile>,
    offset: u64,
}

impl Write for FileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = self.file.write_at(bytes, self.offset)?;
        self.offset += len as u64;
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct FileReader {
    file: Box<dyn DiskFile>,
    offset: u64,
}

impl Read for FileReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read_at(into, self.offset)?;
        self.offset += len as u64;
        Ok(len)
    }
}
