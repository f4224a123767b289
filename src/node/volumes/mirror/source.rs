//! The source's end of a stream. A thread scans the volume, at most one batch ahead of the requests.

use std::collections::VecDeque;
use std::io;
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use prost::Message;

use super::MirrorError;
use super::change::{Change, Kind};
use super::index::{Reader, Writer};
use super::scan::{Scan, Sink};
use crate::compare::settle;
use crate::volume_dir::VolumeDir;
use skiff_base::rand::SystemRand;
use skiff_base::service::Scope;
use skiff_volume_api::backups::Progress;
use skiff_volume_api::mirror::{Batch, Pass, Position, encode};

/// A batch is sent when it has this size. Its last change may add 1 MiB.
const BATCH_BYTES: usize = 2 << 20;
/// Or when this much was compared, so that the progress is seen.
const BATCH_COMPARED_BYTES: u64 = 256 << 20;
/// The leader reads one batch while it writes another, and both may get lost.
const KEPT_BATCHES: usize = 2;
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

pub struct Source {
    path: PathBuf,
    /// Where the index is created.
    state: PathBuf,
    /// Of the next batch from the scan.
    next: Position,
    kept: VecDeque<(Position, Vec<u8>)>,
    /// Between two passes. `None` before the first.
    index: Option<Reader>,
    running: Option<Running>,
    /// The kind of the newest pass.
    pass: Pass,
    /// What the pass before has compared.
    total_bytes: u64,
}

struct Running {
    parts: Receiver<io::Result<Part>>,
    /// The scan stops when this is dropped.
    _wanted: Arc<()>,
}

struct Part {
    data: Vec<u8>,
    compared_bytes: u64,
    /// At the end of the pass.
    index: Option<Reader>,
}

struct Batcher {
    parts: SyncSender<io::Result<Part>>,
    wanted: Weak<()>,
    data: Vec<u8>,
    compared_bytes: u64,
    reported_bytes: u64,
}

impl Source {
    /// The first batch is empty, so that the leader learns the stream at once.
    pub fn new(path: &Path, state: &Path) -> Self {
        let position = Position { stream: SystemRand::shared().next_u64(), batch: 0 };
        let first = encode(&Batch { position, ends: None, progress: Progress::default() }, &[]);
        Self {
            path: path.to_owned(),
            state: state.to_owned(),
            next: position.next(),
            kept: [(position, first)].into(),
            index: None,
            running: None,
            pass: Pass::Live,
            total_bytes: 0,
        }
    }

    pub fn first(&self) -> Position {
        Position { batch: 0, ..self.next }
    }

    pub fn pass(&self) -> Pass {
        self.pass
    }

    pub(crate) fn is_scanning(&self) -> bool {
        self.running.is_some()
    }

    /// The answer to a request for a batch. After an I/O error, the stream must be dropped.
    pub fn read(&mut self, position: Position, pass: Pass, now_seconds: i64) -> Result<Vec<u8>, MirrorError> {
        if let Some((_, answer)) = self.kept.iter().find(|(kept, _)| *kept == position) {
            return Ok(answer.clone());
        }
        if position != self.next {
            return Err(MirrorError::OutOfStep);
        }

        let running = match self.running.take() {
            Some(running) => running,
            None => self.start(pass, now_seconds),
        };
        let part = match self.running.insert(running).parts.recv_timeout(ANSWER_WITHIN) {
            Ok(part) => part?,
            Err(RecvTimeoutError::Timeout) => return Ok(encode(&None::<Batch>, &[])),
            Err(RecvTimeoutError::Disconnected) => return Err(io::Error::other("the scan has ended early").into()),
        };

        let ends = part.index.is_some().then_some(self.pass);
        if ends.is_some() {
            self.index = part.index;
            self.running = None;
            self.total_bytes = part.compared_bytes;
        }
        let bytes_total = if self.total_bytes == 0 { 0 } else { self.total_bytes.max(part.compared_bytes) };
        let progress = Progress { bytes_done: part.compared_bytes, bytes_total };
        let answer = encode(&Batch { position, ends, progress }, &part.data);

        if self.kept.len() == KEPT_BATCHES {
            self.kept.pop_front();
        }
        self.kept.push_back((position, answer.clone()));
        self.next = position.next();
        Ok(answer)
    }

    fn start(&mut self, pass: Pass, now_seconds: i64) -> Running {
        self.pass = pass;
        let (sender, parts) = sync_channel(0);
        let wanted = Arc::new(());
        let mut batcher = Batcher {
            parts: sender,
            wanted: Arc::downgrade(&wanted),
            data: Vec::new(),
            compared_bytes: 0,
            reported_bytes: 0,
        };

        let path = self.path.clone();
        let index_path = self.state.join(format!(".mirror-{:x}", self.next.stream));
        let old = self.index.take();
        drop(Scope::blocking(move || {
            let ended = batcher.scan(&path, &index_path, old, pass, now_seconds);
            let part = ended.map(|index| batcher.take(Some(index)));
            // Nobody may be waiting.
            let _ = batcher.parts.send(part);
        }));
        Running { parts, _wanted: wanted }
    }
}

impl Batcher {
    fn scan(
        &mut self,
        path: &Path,
        index_path: &Path,
        old: Option<Reader>,
        pass: Pass,
        now_seconds: i64,
    ) -> io::Result<Reader> {
        let volume = VolumeDir::at(path)?;
        let root = volume.open()?;
        let old = match old {
            Some(old) => old,
            None => Writer::create(index_path)?.finish()?,
        };
        // No pass is expected after the last, and the pods would wait for the sync.
        let settled_before = if pass == Pass::Live { settle(&root, now_seconds)? } else { i64::MIN };

        let (index, summary) = Scan::new(self, old, Writer::create(index_path)?, settled_before).run(&root)?;
        // To the scan, an erasure looks like a pod that removes its files.
        volume.confirm(&root)?;

        let end = match pass {
            Pass::Live => Change::without_path(Kind::EndOfLivePass, 0),
            Pass::Last => Change { data: summary.encode_to_vec(), ..Change::without_path(Kind::EndOfLastPass, 0) },
        };
        end.encode_length_delimited(&mut self.data).map_err(io::Error::other)?;
        Ok(index)
    }

    fn take(&mut self, index: Option<Reader>) -> Part {
        self.reported_bytes = self.compared_bytes;
        Part { data: mem::take(&mut self.data), compared_bytes: self.compared_bytes, index }
    }

    fn send(&mut self) -> io::Result<()> {
        let part = self.take(None);
        self.parts.send(Ok(part)).map_err(|_| cancelled())
    }
}

impl Sink for Batcher {
    fn emit(&mut self, change: &Change) -> io::Result<()> {
        change.encode_length_delimited(&mut self.data).map_err(io::Error::other)?;
        if self.data.len() >= BATCH_BYTES { self.send() } else { Ok(()) }
    }

    fn advance(&mut self, bytes: u64) -> io::Result<()> {
        if self.wanted.strong_count() == 0 {
            return Err(cancelled());
        }
        self.compared_bytes += bytes;
        if self.compared_bytes - self.reported_bytes >= BATCH_COMPARED_BYTES { self.send() } else { Ok(()) }
    }
}

fn cancelled() -> io::Error {
    io::Error::other("the copy was cancelled")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_ends_when_its_stream_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        std::fs::create_dir(&volume).unwrap();
        std::fs::write(volume.join("file"), "data").unwrap();
        let scan = |wanted: Weak<()>| {
            let (parts, _receiver) = sync_channel(1);
            let mut batcher = Batcher { parts, wanted, data: Vec::new(), compared_bytes: 0, reported_bytes: 0 };
            let scanned = batcher.scan(&volume, &dir.path().join("index"), None, Pass::Last, 0);
            scanned.map(drop).map_err(|error| error.to_string())
        };

        let stream = Arc::new(());
        assert_eq!(scan(Arc::downgrade(&stream)), Ok(()));
        assert!(scan(Weak::new()).unwrap_err().contains("the copy was cancelled"));
    }
}
