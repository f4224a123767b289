//! A simulated disk: a power cut drops unsynced data completely or partly.
//!
//! Contents are kept in memory, as programs see them and as they are on the disk. A real directory contains empty
//! files with the same names, because raft-engine looks for its files there. File handles opened before a crash no
//! longer work.
//!
//! sled reads and writes real files by itself. They are copied into memory when they are synced, and a power cut
//! restores what was durable, mixed with sectors written since. Their content differs between two runs of a seed, so
//! no choice depends on it, and a corrupted database is corrupted so much that it can never be read.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::rng::SimRng;
use super::trace::Trace;
use skiff_store::files::{Disk, DiskFile, DiskRef, SystemDisk};

/// Unsynced writes survive a power cut in units of this size.
const SECTOR: u64 = 512;

thread_local! {
    static SPENT: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static JITTER: RefCell<Option<SimRng>> = const { RefCell::new(None) };
}

/// Makes this thread's blocking work take simulated time: the disks' latency and a random delay.
pub fn simulate_time(rng: SimRng) {
    JITTER.set(Some(rng));
    SPENT.set(Duration::ZERO);
    skiff_base::service::Scope::simulate_blocking(pace);
}

fn pace() -> Duration {
    let jitter = JITTER.with_borrow(|rng| rng.as_ref().map_or(0, |rng| rng.below(2_000)));
    SPENT.take() + Duration::from_micros(jitter)
}

fn spend(micros: u64) {
    SPENT.set(SPENT.get() + Duration::from_micros(micros));
}

/// The faults of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    pub full: bool,
    /// An fsync fails, and the kernel considers the data clean: it stays visible until the next power cut.
    pub fails_to_sync: bool,
    /// Every read fails.
    pub fails_to_read: bool,
    /// Operations take this many times as long.
    pub slow: u64,
    /// No operation ends before this time.
    pub hangs_until: Option<Instant>,
}

/// Clones are the same disk.
#[derive(Clone)]
pub struct SimDisk(Arc<Mutex<Inner>>);

struct Inner {
    root: PathBuf,
    names: BTreeMap<PathBuf, FileRef>,
    durable: BTreeMap<PathBuf, FileRef>,
    /// Changes of names since their directories were synced, in order.
    pending: Vec<NameOp>,
    faults: Faults,
    rng: SimRng,
    trace: Trace,
    boot: u64,
    /// The power fails after this number of operations.
    cut_after: Option<u64>,
}

#[derive(Clone)]
enum NameOp {
    Set(PathBuf, FileRef),
    Gone(PathBuf),
    /// A directory was renamed.
    Moved {
        from: PathBuf,
        to: PathBuf,
    },
    /// A directory was removed with its files.
    TreeGone(PathBuf),
}

type FileRef = Arc<Mutex<Data>>;

#[derive(Clone, Default)]
struct Content {
    bytes: Vec<u8>,
    /// The file's length; it ends with zeros after `bytes`.
    len: u64,
}

#[derive(Default)]
struct Data {
    seen: Content,
    durable: Content,
    dirty: Vec<Change>,
    /// A library writes the real file with this name.
    is_real: bool,
}

#[derive(Clone, Copy)]
enum Change {
    Write { at: u64, len: u64 },
    Len(u64),
}

impl Content {
    fn resize(&mut self, len: u64) {
        self.bytes.truncate(usize::try_from(len).unwrap_or(usize::MAX));
        self.len = len;
    }

    fn write(&mut self, at: u64, bytes: &[u8]) {
        let (start, end) = (at as usize, at as usize + bytes.len());
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
        }
        self.bytes[start..end].copy_from_slice(bytes);
        self.len = self.len.max(end as u64);
    }

    fn read(&self, at: u64, into: &mut [u8]) -> usize {
        let len = self.len.saturating_sub(at).min(into.len() as u64) as usize;
        let known = self.bytes.get(at as usize..).unwrap_or_default();
        let known = &known[..known.len().min(len)];
        into[..known.len()].copy_from_slice(known);
        into[known.len()..len].fill(0);
        len
    }

    fn to_vec(&self) -> Vec<u8> {
        let mut bytes = self.bytes.clone();
        bytes.resize(self.len as usize, 0);
        bytes
    }

    /// Copies `at..at + len` from `other`.
    fn copy(&mut self, other: &Self, at: u64, len: u64) {
        let mut piece = vec![0; len as usize];
        let read = other.read(at, &mut piece);
        self.write(at, &piece[..read]);
    }
}

impl Data {
    fn sync(&mut self) {
        for change in std::mem::take(&mut self.dirty) {
            match change {
                Change::Write { at, len } => self.durable.copy(&self.seen, at, len),
                Change::Len(len) => self.durable.resize(len),
            }
        }
    }

    /// Reads what a library has written to the real file at `path`.
    fn read_real(&mut self, path: &Path) -> io::Result<()> {
        let bytes = std::fs::read(path)?;
        let len = bytes.len() as u64;
        if len != self.seen.len {
            self.dirty.push(Change::Len(len));
        }
        let old = std::mem::replace(&mut self.seen, Content { bytes, len });
        for (n, sector) in self.seen.bytes.chunks(SECTOR as usize).enumerate() {
            let at = n * SECTOR as usize;
            if old.bytes.get(at..at + sector.len()) != Some(sector) {
                self.dirty.push(Change::Write { at: at as u64, len: sector.len() as u64 });
            }
        }
        Ok(())
    }

    /// Applies a power cut.
    fn cut(&mut self, rng: &SimRng) {
        let dirty = std::mem::take(&mut self.dirty);
        let kept = match rng.below(10) {
            0..4 => 0,
            4..6 => dirty.len(),
            _ => rng.below(dirty.len() as u64 + 1) as usize,
        };
        let scattered = rng.percent(15);
        for (n, change) in dirty.iter().enumerate() {
            match *change {
                Change::Len(len) if n < kept => self.durable.resize(len),
                Change::Write { at, len } if n < kept && !scattered => self.durable.copy(&self.seen, at, len),
                Change::Write { at, len } if n == kept || (scattered && n <= kept) => {
                    self.tear(at, len, scattered, rng);
                }
                Change::Len(_) | Change::Write { .. } => (),
            }
        }
        self.seen = self.durable.clone();
    }

    /// Keeps some sectors of a write: the first ones, or random ones.
    fn tear(&mut self, at: u64, len: u64, scattered: bool, rng: &SimRng) {
        let end = at + len;
        let stop = at + rng.below(len + 1);
        let mut next = at;
        while next < end {
            let until = ((next / SECTOR + 1) * SECTOR).min(end);
            if if scattered { rng.percent(50) } else { until <= stop } {
                self.durable.copy(&self.seen, next, until - next);
            }
            next = until;
        }
    }
}

impl SimDisk {
    /// An empty disk for files below `root`.
    pub fn new(root: PathBuf, rng: SimRng, trace: Trace) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            root,
            names: BTreeMap::new(),
            durable: BTreeMap::new(),
            pending: Vec::new(),
            faults: Faults::default(),
            rng,
            trace,
            boot: 0,
            cut_after: None,
        })))
    }

    /// Returns the disk for a new process; handles of earlier ones stop working.
    pub fn boot(&self) -> DiskRef {
        let mut inner = self.0.lock();
        inner.boot += 1;
        inner.cut_after = None;
        Arc::new(Booted { disk: self.clone(), boot: inner.boot })
    }

    /// The process has ended: its file handles stop working.
    pub fn unplug(&self) {
        self.0.lock().boot += 1;
    }

    /// Cuts the power.
    pub fn cut(&self) {
        let mut inner = self.0.lock();
        inner.boot += 1;
        let rng = inner.rng.clone();
        let kept = rng.below(inner.pending.len() as u64 + 1) as usize;
        for done in std::mem::take(&mut inner.pending).into_iter().take(kept) {
            done.apply(&mut inner.durable);
        }
        let library_rng = rng.fork();
        for (path, file) in inner.names.iter().filter(|(_, file)| file.lock().is_real) {
            let _ = file.lock().read_real(path); // a file that the library removed keeps its durable content
        }
        for file in inner.durable.values() {
            let mut data = file.lock();
            let is_real = data.is_real;
            data.cut(if is_real { &library_rng } else { &rng });
        }
        let left = inner.durable.clone();
        let before = std::mem::replace(&mut inner.names, left);
        for (path, file) in before.iter().filter(|(path, _)| !inner.names.contains_key(*path)) {
            let dir = path.parent().filter(|_| file.lock().is_real);
            match dir.filter(|dir| !inner.names.keys().any(|left| left.starts_with(dir))) {
                Some(gone) => drop(std::fs::remove_dir_all(gone)),
                None => drop(std::fs::remove_file(path)),
            }
        }
        for (path, file) in &inner.names {
            if path.exists() || !before.contains_key(path) {
                file.lock().write_real(path);
            }
        }
    }

    /// Cuts the power after this number of operations.
    pub(crate) fn cut_soon(&self, operations: u64) {
        self.0.lock().cut_after = Some(operations);
    }

    pub fn set(&self, faults: Faults) {
        self.0.lock().faults = faults;
    }

    pub fn faults(&self) -> Faults {
        self.0.lock().faults
    }

    /// Flips a bit in a random file whose path contains `part`, or overwrites a database. Returns the file.
    pub(crate) fn corrupt(&self, part: &str) -> Option<PathBuf> {
        let inner = self.0.lock();
        let paths: Vec<&PathBuf> = inner.damageable(part).map(|(path, _)| path).collect();
        let path = (*inner.rng.pick(&paths)?).clone();
        let mut data = inner.names[&path].lock();
        if data.is_real {
            data.overwrite(&path);
            return Some(path.clone());
        }
        let len = data.durable.bytes.len() as u64;
        if len == 0 {
            return None;
        }
        data.flip(inner.rng.below(len) as usize, inner.rng.below(8));
        drop(data);
        Some(path)
    }

    /// Flips a bit in the middle of every file whose path contains `part`, and overwrites databases. Returns their
    /// number.
    pub(crate) fn corrupt_all(&self, part: &str) -> usize {
        let inner = self.0.lock();
        let ruined = inner.damageable(part).map(|(path, file)| {
            let mut data = file.lock();
            if data.is_real {
                data.overwrite(path);
                return true;
            }
            let at = data.durable.bytes.len() / 2;
            data.flip(at, 0)
        });
        ruined.filter(|was_there| *was_there).count()
    }
}

impl Data {
    /// Writes the visible content to the real file.
    fn write_real(&self, path: &Path) {
        let is_known = !self.is_real || std::fs::read(path).is_ok_and(|bytes| bytes == self.seen.to_vec());
        if !is_known || !path.exists() {
            let bytes = if self.is_real { self.seen.to_vec() } else { Vec::new() };
            let written =
                path.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| std::fs::write(path, bytes));
            written.expect("the simulation directory is writable");
        }
    }

    /// Overwrites the whole file.
    fn overwrite(&mut self, path: &Path) {
        for content in [&mut self.durable, &mut self.seen] {
            content.bytes.fill(0xa5);
        }
        self.write_real(path);
    }

    /// Flips a bit on the disk and in the visible content; returns `false` if the file is shorter.
    fn flip(&mut self, at: usize, bit: u64) -> bool {
        for bytes in [&mut self.durable.bytes, &mut self.seen.bytes] {
            bytes.get_mut(at).into_iter().for_each(|byte| *byte ^= 1 << bit);
        }
        at < self.durable.bytes.len()
    }
}

impl NameOp {
    fn apply(self, names: &mut BTreeMap<PathBuf, FileRef>) {
        match self {
            Self::Set(path, file) => drop(names.insert(path, file)),
            Self::Gone(path) => drop(names.remove(&path)),
            Self::Moved { from, to } => move_tree(names, &from, &to),
            Self::TreeGone(path) => names.retain(|file, _| !file.starts_with(&path)),
        }
    }

    fn path(&self) -> &Path {
        match self {
            Self::Set(path, _) | Self::Gone(path) | Self::Moved { to: path, .. } | Self::TreeGone(path) => path,
        }
    }
}

impl Inner {
    fn missing(path: &Path) -> io::Error {
        io::Error::new(io::ErrorKind::NotFound, path.display().to_string())
    }

    fn done(&mut self, op: NameOp) {
        op.clone().apply(&mut self.names);
        self.pending.push(op);
    }

    /// Renames a file or directory durably, replacing what was at `to`.
    fn move_away(&mut self, from: &Path, to: &Path) {
        self.pending.retain(|op| !op.path().starts_with(from) && !op.path().starts_with(to));
        move_tree(&mut self.names, from, to);
        move_tree(&mut self.durable, from, to);
    }

    fn is_tree(&self, path: &Path) -> bool {
        !self.names.contains_key(path) && self.names.keys().any(|file| file.starts_with(path))
    }

    /// Files whose path contains `part`. Of a database only the data file, because the names of the others differ
    /// between runs.
    fn damageable(&self, part: &str) -> impl Iterator<Item = (&PathBuf, &FileRef)> {
        let is_meant = move |path: &PathBuf, file: &FileRef| {
            path.to_string_lossy().contains(part) && (!file.lock().is_real || path.ends_with("db"))
        };
        self.names.iter().filter(move |(path, file)| is_meant(path, file))
    }

    /// Lets time pass and cuts the power if it is due.
    fn operate(&mut self, micros: u64) -> io::Result<()> {
        spend(micros * self.faults.slow.max(1));
        if let Some(end) = self.faults.hangs_until {
            SPENT.set(SPENT.get().max(end.saturating_duration_since(Instant::now())));
        }
        if let Some(left) = &mut self.cut_after {
            match left.checked_sub(1) {
                Some(less) => *left = less,
                None => {
                    self.boot += 1; // the process only sees errors from here on
                    return Err(dead());
                }
            }
        }
        Ok(())
    }
}

/// Renames everything at and below `from`, replacing what was at `to`.
fn move_tree(names: &mut BTreeMap<PathBuf, FileRef>, from: &Path, to: &Path) {
    let moved = names.extract_if(.., |path, _| path.starts_with(from) || path.starts_with(to));
    let moved: Vec<_> = moved.filter_map(|(path, file)| Some((moved_to(&path, from, to)?, file))).collect();
    names.extend(moved);
}

/// The real files below `dir`.
fn real_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() { files.extend(real_files(&path)?) } else { files.push(path) }
    }
    Ok(files)
}

/// The new path of `path` when `from` is renamed to `to`; `None` if it is not below `from`.
fn moved_to(path: &Path, from: &Path, to: &Path) -> Option<PathBuf> {
    let below = path.strip_prefix(from).ok()?;
    Some(if below.as_os_str().is_empty() { to.to_owned() } else { to.join(below) })
}

fn dead() -> io::Error {
    io::Error::other("the disk is gone")
}

/// The disk as seen by one process.
struct Booted {
    disk: SimDisk,
    boot: u64,
}

impl Booted {
    fn lock(&self) -> io::Result<MutexGuard<'_, Inner>> {
        let inner = self.disk.0.lock();
        if inner.boot == self.boot { Ok(inner) } else { Err(dead()) }
    }
}

impl Disk for Booted {
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut inner = self.lock()?;
        inner.operate(50)?;
        if inner.faults.full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        std::fs::write(path, b"")?;
        let file = FileRef::default();
        inner.done(NameOp::Set(path.to_owned(), file.clone()));
        Ok(Box::new(Opened { disk: self.disk.clone(), boot: self.boot, file }))
    }

    fn open(&self, path: &Path, writable: bool) -> io::Result<Box<dyn DiskFile>> {
        let inner = self.lock()?;
        if !path.starts_with(&inner.root) {
            return SystemDisk::shared().open(path, writable);
        }
        let file = inner.names.get(path).cloned().ok_or_else(|| Inner::missing(path))?;
        Ok(Box::new(Opened { disk: self.disk.clone(), boot: self.boot, file }))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.lock()?;
        inner.operate(50)?;
        if !inner.names.contains_key(path) {
            return Err(Inner::missing(path));
        }
        std::fs::remove_file(path)?;
        inner.done(NameOp::Gone(path.to_owned()));
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.lock()?;
        inner.operate(50)?;
        if inner.is_tree(from) {
            std::fs::rename(from, to)?;
            inner.done(NameOp::Moved { from: from.to_owned(), to: to.to_owned() });
            return Ok(());
        }
        let file = inner.names.get(from).cloned().ok_or_else(|| Inner::missing(from))?;
        std::fs::rename(from, to)?;
        inner.done(NameOp::Set(to.to_owned(), file));
        inner.done(NameOp::Gone(from.to_owned()));
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.lock()?;
        let micros = inner.rng.within(100..2_000);
        inner.operate(micros)?;
        if inner.faults.fails_to_sync {
            return Err(io::Error::other("the flash is worn out"));
        }
        let pending = std::mem::take(&mut inner.pending);
        for op in pending {
            if op.path().parent() == Some(path) { op.apply(&mut inner.durable) } else { inner.pending.push(op) }
        }
        Ok(())
    }

    fn move_away(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.lock()?;
        inner.operate(50)?;
        std::fs::rename(from, to)?;
        inner.move_away(from, to);
        Ok(())
    }

    fn check_access(&self, _dir: &Path) -> io::Result<()> {
        match self.lock()?.faults.fails_to_read {
            true => Err(io::Error::other("the flash cannot be read")),
            false => Ok(()),
        }
    }

    fn sync_tree(&self, dir: &Path) -> io::Result<()> {
        let mut inner = self.lock()?;
        let micros = inner.rng.within(200..3_000);
        inner.operate(micros)?;
        if inner.faults.full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if inner.faults.fails_to_sync {
            return Err(io::Error::other("the flash is worn out"));
        }
        inner.trace.numbers([3, micros]);
        let files = real_files(dir)?;
        let inner = &mut *inner;
        let (below, pending) =
            std::mem::take(&mut inner.pending).into_iter().partition(|op| op.path().starts_with(dir));
        inner.pending = pending;
        let below: Vec<NameOp> = below;
        below.into_iter().for_each(|op| op.apply(&mut inner.durable));
        for names in [&mut inner.names, &mut inner.durable] {
            names.retain(|path, _| !path.starts_with(dir) || files.contains(path));
        }
        for path in files {
            let file = inner.names.entry(path.clone()).or_default();
            let mut data = file.lock();
            data.is_real = true;
            data.read_real(&path)?;
            data.sync();
            drop(data);
            inner.durable.insert(path, file.clone());
        }
        Ok(())
    }

    fn remove_tree(&self, dir: &Path) -> io::Result<()> {
        let mut inner = self.lock()?;
        inner.operate(50)?;
        match std::fs::remove_dir_all(dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => (),
        }
        inner.done(NameOp::TreeGone(dir.to_owned()));
        Ok(())
    }
}

struct Opened {
    disk: SimDisk,
    boot: u64,
    file: FileRef,
}

impl Opened {
    fn lock(&self) -> io::Result<MutexGuard<'_, Inner>> {
        let inner = self.disk.0.lock();
        if inner.boot == self.boot { Ok(inner) } else { Err(dead()) }
    }
}

impl DiskFile for Opened {
    fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize> {
        if self.lock()?.faults.fails_to_read {
            return Err(io::Error::other("the flash cannot be read"));
        }
        Ok(self.file.lock().seen.read(offset, into))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let mut inner = self.lock()?;
        inner.operate(20)?;
        let full = inner.faults.full;
        let fits = if full { inner.rng.below(bytes.len() as u64 + 1) as usize } else { bytes.len() };
        let mut data = self.file.lock();
        let is_old = offset + bytes.len() as u64 <= data.seen.len; // preallocated space
        let fits = if is_old { bytes.len() } else { fits };
        data.seen.write(offset, &bytes[..fits]);
        data.dirty.push(Change::Write { at: offset, len: fits as u64 });
        inner.trace.numbers([1, offset, fits as u64]);
        if fits < bytes.len() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(fits) }
    }

    fn sync(&self) -> io::Result<()> {
        let mut inner = self.lock()?;
        let micros = inner.rng.within(200..3_000);
        inner.operate(micros)?;
        if inner.faults.fails_to_sync {
            self.file.lock().dirty.clear(); // the kernel reports the failure only once
            return Err(io::Error::other("the flash is worn out"));
        }
        inner.trace.numbers([2, micros]);
        self.file.lock().sync();
        Ok(())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.lock()?.operate(20)?;
        let mut data = self.file.lock();
        data.seen.resize(len);
        data.dirty.push(Change::Len(len));
        Ok(())
    }

    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        let mut inner = self.lock()?;
        inner.operate(20)?;
        if inner.faults.full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut data = self.file.lock();
        let len = data.seen.len.max(offset + len);
        data.seen.resize(len);
        data.dirty.push(Change::Len(len));
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        drop(self.lock()?);
        Ok(self.file.lock().seen.len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_synced_data_is_guaranteed_to_survive_power_loss() {
        let (mut rest_gone, mut rest_there) = (false, false);
        for seed in 0..60 {
            let folder = tempfile::tempdir().unwrap();
            let disk = SimDisk::new(folder.path().to_owned(), SimRng::of(seed), Trace::new(false));
            let booted = disk.boot();
            let path = folder.path().join("a");
            let file = booted.create(&path).unwrap();
            file.write_at(b"synced", 0).unwrap();
            file.sync().unwrap();
            booted.sync_dir(folder.path()).unwrap();
            file.write_at(b"not", 6).unwrap();
            booted.create(&folder.path().join("b")).unwrap();
            disk.cut();
            assert!(file.write_at(b"x", 0).is_err(), "handles from before the power loss are invalid");
            let file = disk.boot().open(&path, false).unwrap();
            let mut bytes = [0; 20];
            let len = file.read_at(&mut bytes, 0).unwrap();
            match &bytes[..len] {
                b"synced" => rest_gone = true,
                b"syncednot" => rest_there = true,
                other => panic!("{other:?}"),
            }
        }
        assert!(rest_gone && rest_there);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unsynced_directory_entry_may_be_lost() {
        let gone = (0..40).filter(|seed| {
            let folder = tempfile::tempdir().unwrap();
            let disk = SimDisk::new(folder.path().to_owned(), SimRng::of(*seed), Trace::new(false));
            let path = folder.path().join("a");
            disk.boot().create(&path).unwrap().sync().unwrap();
            disk.cut();
            assert_eq!(path.exists(), disk.boot().open(&path, false).is_ok());
            !path.exists()
        });
        assert!((1..40).contains(&gone.count()));
    }
}
