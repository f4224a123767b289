//! Reads the lines that were not forwarded yet, and stores how far each file was. Blocks.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use super::backlog::Backlog;
use crate::logs::files::{LogFile, LogFiles};
use skiff_base::error::ErrorChain;
use skiff_base::fs::write_atomic;
use skiff_cri::logs::line::{self, JOINED_BYTES_MAX, Stream};
use skiff_object::{StringMap, Timestamp};

/// A batch is complete after this many bytes of log files.
const BATCH_BYTES: u64 = 128 << 10;
/// The length of the first line's time, which tells a file from an earlier one with the same inode.
const FINGERPRINT_BYTES: usize = 30;

pub struct Record {
    pub time: Timestamp,
    pub stream: Stream,
    pub text: Vec<u8>,
}

/// Consecutive lines of one file.
pub struct Chunk {
    pub file: Arc<LogFile>,
    pub labels: StringMap,
    pub records: Vec<Record>,
    fingerprint: u32,
    range: std::ops::Range<u64>,
    hole_bytes: u64,
}

pub struct Reader {
    files: LogFiles,
    state_file: PathBuf,
    /// Fingerprint, offset and modification time by inode, which rotating and retiring do not change.
    offsets: BTreeMap<u64, (u32, u64, i64)>,
    is_dirty: bool,
    /// Files with unread lines, oldest last.
    queue: Vec<Arc<LogFile>>,
    backlog: Backlog,
}

impl Reader {
    /// Starts from the beginning if the state is missing or damaged.
    pub fn new(files: LogFiles, state_file: PathBuf) -> Self {
        let offsets = serde_json::from_slice(&std::fs::read(&state_file).unwrap_or_default()).unwrap_or_default();
        Self { files, state_file, offsets, is_dirty: false, queue: Vec::new(), backlog: Backlog::default() }
    }

    /// Forgets the offsets if they are those of another receiver. That may have been a mistake, and have rejected every line.
    pub fn start_over_unless_for(&mut self, receiver: &str) {
        let path = self.state_file.with_extension("receiver");
        // Offsets without this file are of an earlier version, and most likely of the same receiver.
        match std::fs::read_to_string(&path) {
            Ok(former) if former == receiver => return,
            Ok(_) => {
                tracing::info!("--log-forward-url has changed: forwarding all lines that this node has");
                self.offsets.clear();
                self.is_dirty = true;
                self.save();
            }
            Err(_) => (),
        }
        if let Err(error) = write_atomic(&path, receiver.as_bytes(), 0o600) {
            tracing::warn!(error = %ErrorChain(&error), "cannot note the receiver of logs");
        }
    }

    /// Moves the offsets to the new inodes of a log directory that was copied, as to another disk.
    pub fn follow_copies(&mut self) {
        let all = self.list(true);
        let inodes: HashSet<u64> = all.iter().map(|log| log.inode).collect();
        if self.offsets.keys().all(|inode| inodes.contains(inode)) {
            return;
        }

        // A file that cannot be read is forwarded again, if it ever can.
        let fingerprint_of = |log: &LogFile| fingerprint(&self.files.open(log).ok()??).ok();
        let found: BTreeMap<u64, u32> = all.iter().filter_map(|log| Some((log.inode, fingerprint_of(log)?))).collect();
        let mut moved = self.offsets.clone();
        moved.retain(|inode, (known, ..)| found.get(inode) != Some(&*known));

        for (inode, fingerprint) in &found {
            // Of two files that begin at the same time, either may be the one with the offset.
            let is_unique = || found.values().filter(|other| *other == fingerprint).count() == 1;
            let mut formers = moved.values().filter(|(known, ..)| known == fingerprint);
            if let (Some(former), None) = (formers.next(), formers.next())
                && is_unique()
            {
                self.offsets.insert(*inode, *former);
                self.is_dirty = true;
            }
        }
    }

    /// Notes which files exist, so that a removal is noticed although nothing is being read.
    pub fn survey(&mut self) {
        let all = self.list(true);
        self.note(&all, true);
    }

    /// Returns how many bytes were removed unread since the last call.
    pub fn take_lost_bytes(&mut self) -> u64 {
        self.backlog.take_lost_bytes()
    }

    /// Finds the files with unread lines.
    pub fn scan(&mut self, with_retired: bool) {
        let mut all = self.list(with_retired);
        self.note(&all, with_retired);
        all.retain(|file| match self.offsets.get(&file.inode) {
            Some((_, offset, modified_secs)) => (*offset, *modified_secs) != (file.bytes, file.modified_secs),
            None => file.bytes > 0,
        });
        all.sort_by_key(|file| std::cmp::Reverse((file.modified_secs, file.restart, !file.is_rotated)));
        self.queue = all.into_iter().map(Arc::new).collect();
    }

    /// The next lines; empty when all files of the last scan are read. Commit it before reading the next.
    pub fn next_batch(&mut self) -> Vec<Chunk> {
        let (mut batch, mut room) = (Vec::new(), BATCH_BYTES);
        while room > 0
            && let Some(file) = self.queue.pop()
        {
            match self.read(&file, room) {
                Ok(Some(chunk)) => {
                    room = room.saturating_sub(chunk.range.end - chunk.range.start);
                    self.backlog.note_hole(chunk.hole_bytes);
                    if room == 0 && chunk.range.end < file.bytes {
                        self.backlog.note_read(file.inode, chunk.range.end);
                        self.queue.push(file);
                    } else {
                        // An unfinished entry at the end is no line that could be lost.
                        self.backlog.note_read(file.inode, chunk.range.end.max(file.bytes));
                    }
                    batch.push(chunk);
                }
                Ok(None) => (),
                Err(error) => tracing::warn!(log = %file.path.display(), %error, "cannot read a log to forward it"),
            }
        }
        batch
    }

    pub fn commit(&mut self, batch: &[Chunk]) {
        for Chunk { file, fingerprint, range, .. } in batch {
            self.offsets.insert(file.inode, (*fingerprint, range.end, file.modified_secs));
            self.is_dirty |= !range.is_empty();
        }
    }

    pub fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    pub fn save(&mut self) {
        if std::mem::take(&mut self.is_dirty)
            && let Ok(state) = serde_json::to_vec(&self.offsets)
            && let Err(error) = write_atomic(&self.state_file, &state, 0o600)
        {
            tracing::warn!(error = %ErrorChain(&error), "cannot save log offsets: a restart will forward lines again");
        }
    }

    fn list(&self, with_retired: bool) -> Vec<LogFile> {
        let files = &self.files;
        let mut all: Vec<LogFile> = files.current_pods().iter().flat_map(|pod| files.current(pod)).collect();
        if with_retired {
            all.extend(files.recorded_pods().iter().flat_map(|pod| files.retired(pod)));
            let mut inodes = HashSet::new();
            all.retain(|file| inodes.insert(file.inode));
        }
        all
    }

    fn note(&mut self, listed: &[LogFile], is_complete: bool) {
        for file in listed {
            self.backlog.see(file, self.offsets.get(&file.inode).map_or(0, |(_, offset, _)| *offset));
        }
        if is_complete {
            let inodes: HashSet<u64> = listed.iter().map(|file| file.inode).collect();
            self.offsets.retain(|inode, _| inodes.contains(inode));
            self.backlog.retain(|inode| inodes.contains(&inode));
        }
    }

    fn read(&self, log: &Arc<LogFile>, room: u64) -> io::Result<Option<Chunk>> {
        let Some(mut file) = self.files.open(log)? else { return Ok(None) };
        let (fingerprint, length) = (fingerprint(&file)?, file.metadata()?.len());
        let known =
            self.offsets.get(&log.inode).filter(|(known, offset, _)| *known == fingerprint && *offset <= length);
        let start = file.seek(SeekFrom::Start(known.map_or(0, |(_, offset, _)| *offset)))?;
        let Entries { records, bytes, hole_bytes } = read_records(BufReader::new(file), room)?;
        let labels = self.files.record(&log.pod).labels;
        Ok(Some(Chunk { file: log.clone(), labels, records, fingerprint, range: start..start + bytes, hole_bytes }))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.save();
    }
}

fn fingerprint(file: &File) -> io::Result<u32> {
    let mut head = [0; FINGERPRINT_BYTES];
    let length = file.read_at(&mut head, 0)?;
    let mut crc = flate2::Crc::new();
    crc.update(&head[..length]);
    Ok(crc.sum())
}

struct Entries {
    records: Vec<Record>,
    /// This many bytes of the input were consumed.
    bytes: u64,
    hole_bytes: u64,
}

/// Reads about `room` bytes of complete entries and joins partial ones.
fn read_records(mut input: impl BufRead, room: u64) -> io::Result<Entries> {
    const LONGEST: u64 = JOINED_BYTES_MAX as u64;
    let (mut records, mut consumed, mut raw) = (Vec::<Record>::new(), 0, Vec::new());
    // For each stream, the record that its next entry continues.
    let mut open: [Option<usize>; 2] = [None; 2];
    let mut hole_bytes = 0;
    while consumed < room || (open != [None; 2] && consumed < room + LONGEST) {
        raw.clear();
        let mut length = input.by_ref().take(LONGEST).read_until(b'\n', &mut raw)?;
        if !raw.ends_with(b"\n") {
            if length < JOINED_BYTES_MAX {
                break; // still being written
            }
            length += input.skip_until(b'\n')?;
        }
        consumed += length as u64;
        let Some((entry, time)) = line::parse(&raw).and_then(|entry| Some((entry, entry.timestamp()?))) else {
            if raw.first() == Some(&0) {
                hole_bytes += length as u64;
            }
            continue;
        };
        let at = open[entry.stream as usize].unwrap_or_else(|| {
            records.push(Record { time, stream: entry.stream, text: Vec::new() });
            records.len() - 1
        });
        records[at].text.extend_from_slice(entry.text);
        open[entry.stream as usize] = (entry.is_partial && records[at].text.len() < JOINED_BYTES_MAX).then_some(at);
    }
    Ok(Entries { records, bytes: consumed, hole_bytes })
}
