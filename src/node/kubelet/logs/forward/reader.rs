//! Reads the lines that were not forwarded yet, and stores how far each file was. Blocks.

use std::collections::{BTreeMap, HashSet};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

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
}

pub struct Reader {
    files: LogFiles,
    state_file: PathBuf,
    /// Fingerprint, offset and modification time by inode, which rotating and retiring do not change.
    offsets: BTreeMap<u64, (u32, u64, i64)>,
    is_dirty: bool,
    /// Files with unread lines, oldest last.
    queue: Vec<Arc<LogFile>>,
}

impl Reader {
    /// Starts from the beginning if the state is missing or damaged.
    pub fn new(files: LogFiles, state_file: PathBuf) -> Self {
        let offsets = serde_json::from_slice(&std::fs::read(&state_file).unwrap_or_default()).unwrap_or_default();
        Self { files, state_file, offsets, is_dirty: false, queue: Vec::new() }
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

    /// Finds the files with unread lines.
    pub fn scan(&mut self, with_retired: bool) {
        let files = &self.files;
        let mut all: Vec<LogFile> = files.current_pods().iter().flat_map(|pod| files.current(pod)).collect();
        if with_retired {
            all.extend(files.recorded_pods().iter().flat_map(|pod| files.retired(pod)));
            let mut inodes = HashSet::new();
            all.retain(|file| inodes.insert(file.inode));
            self.offsets.retain(|inode, _| inodes.contains(inode));
        }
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
                    if room == 0 && chunk.range.end < file.bytes {
                        self.queue.push(file);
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

    fn read(&self, log: &Arc<LogFile>, room: u64) -> io::Result<Option<Chunk>> {
        let Some(mut file) = self.files.open(log)? else { return Ok(None) };
        let (mut head, mut crc) = ([0; FINGERPRINT_BYTES], flate2::Crc::new());
        let length = file.read_at(&mut head, 0)?;
        crc.update(&head[..length]);
        let (fingerprint, length) = (crc.sum(), file.metadata()?.len());
        let known =
            self.offsets.get(&log.inode).filter(|(known, offset, _)| *known == fingerprint && *offset <= length);
        let start = file.seek(SeekFrom::Start(known.map_or(0, |(_, offset, _)| *offset)))?;
        let (records, bytes) = read_records(BufReader::new(file), room)?;
        let labels = self.files.record(&log.pod).labels;
        Ok(Some(Chunk { file: log.clone(), labels, records, fingerprint, range: start..start + bytes }))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.save();
    }
}

/// Reads about `room` bytes of complete entries and joins partial ones. Returns how many bytes it consumed.
fn read_records(mut input: impl BufRead, room: u64) -> io::Result<(Vec<Record>, u64)> {
    const LONGEST: u64 = JOINED_BYTES_MAX as u64;
    let (mut records, mut consumed, mut raw) = (Vec::<Record>::new(), 0, Vec::new());
    // For each stream, the record that its next entry continues.
    let mut open: [Option<usize>; 2] = [None; 2];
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
            continue;
        };
        let at = open[entry.stream as usize].unwrap_or_else(|| {
            records.push(Record { time, stream: entry.stream, text: Vec::new() });
            records.len() - 1
        });
        records[at].text.extend_from_slice(entry.text);
        open[entry.stream as usize] = (entry.is_partial && records[at].text.len() < JOINED_BYTES_MAX).then_some(at);
    }
    Ok((records, consumed))
}
