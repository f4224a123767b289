//! Reads the draft back from the target's disk after each pass, with the scan that the source uses for the volume.
//!
//! It keeps an index of its own, so it reads only what was written since the pass before. The pods therefore wait for
//! one walk, and for the blocks of the last pass. What anybody else changes in the draft is read again too.

use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::MirrorError;
use super::change::{BLOCK_BYTES, Change, Summary};
use super::index::{Hash, Reader, Writer};
use super::scan::{Scan, Sink, stamp};
use crate::compare::drop_cache;
use skiff_base::beneath::Dir;
use skiff_base::rand::SystemRand;
use skiff_base::service::Scope;

const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// A smaller file is read whole.
const PATCHED_FILE_BYTES_MIN: u64 = 1 << 20;
/// For the patches of one pass. The files of those that do not fit are read whole.
const PATCHES_BYTES_MAX: usize = 4 << 20;
const PATCH_OVERHEAD_BYTES: usize = 128;

pub struct Verifier {
    index_path: PathBuf,
    /// Between two verifications. `None` before the first.
    index: Option<Reader>,
    running: Option<Running>,
}

struct Running {
    result: Receiver<io::Result<(Reader, Summary)>>,
    /// The thread stops when this is dropped.
    _wanted: Arc<()>,
}

/// Where a pass has changed a file of the draft.
pub struct Patch {
    /// The stamps of the file before and after.
    before: Hash,
    after: Hash,
    /// The smaller of its two lengths.
    kept_bytes: u64,
    /// Ascending.
    offsets: Vec<u64>,
}

#[derive(Default)]
pub struct Patches {
    by_path: HashMap<PathBuf, Patch>,
    bytes: usize,
}

/// Takes the changes of a scan, of which only the summary counts.
struct Reading {
    patches: Patches,
    wanted: Weak<()>,
}

impl Verifier {
    /// `state` is where the index is created.
    pub fn new(state: &Path) -> Self {
        let index_path = state.join(format!(".verify-{:x}", SystemRand::shared().next_u64()));
        Self { index_path, index: None, running: None }
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Syncs and reads the draft on a thread. Unless the result `is_expected`, it reads all of it once more.
    pub fn start(
        &mut self,
        draft: &Dir,
        patches: Patches,
        is_expected: impl Fn(&Summary) -> bool + Send + 'static,
    ) -> io::Result<()> {
        let (sender, result) = sync_channel(1);
        let wanted = Arc::new(());
        let mut reading = Reading { patches, wanted: Arc::downgrade(&wanted) };
        let draft = draft.enter("")?;
        let index_path = self.index_path.clone();
        let old = self.index.take();

        drop(Scope::blocking(move || {
            let mut read = reading.scan(&draft, &index_path, old);
            // Two passes within one tick of the file system's clock may leave a stamp as it was.
            if read.as_ref().is_ok_and(|(_, found)| !is_expected(found)) {
                read = reading.scan(&draft, &index_path, None);
            }
            // Nobody may be waiting.
            let _ = sender.send(read);
        }));
        self.running = Some(Running { result, _wanted: wanted });
        Ok(())
    }

    /// What the running verification has found in the draft; `None` if none runs.
    pub fn result(&mut self) -> Result<Option<Summary>, MirrorError> {
        let Some(running) = &self.running else { return Ok(None) };
        let (index, summary) = match running.result.recv_timeout(ANSWER_WITHIN) {
            Ok(read) => read?,
            Err(RecvTimeoutError::Timeout) => return Err(MirrorError::Verifying),
            Err(RecvTimeoutError::Disconnected) => return Err(io::Error::other("the scan has ended early").into()),
        };
        self.index = Some(index);
        self.running = None;
        Ok(Some(summary))
    }
}

impl Patch {
    /// For a file that is about to get `length` and new blocks. `None` if it is small.
    pub fn begin(meta: &Metadata, length: u64) -> Option<Self> {
        let kept_bytes = meta.len().min(length);
        let patch = Self { before: stamp(meta), after: Hash::default(), kept_bytes, offsets: Vec::new() };
        (kept_bytes >= PATCHED_FILE_BYTES_MIN).then_some(patch)
    }

    /// `None` if it has become too large.
    pub(crate) fn with_block(mut self, offset: u64) -> Option<Self> {
        self.offsets.push(offset);
        (self.bytes() <= PATCHES_BYTES_MAX).then_some(self)
    }

    /// Whether nothing else has changed the file between these two stamps.
    pub fn leads(&self, from: Option<Hash>, to: Hash) -> bool {
        from == Some(self.before) && to == self.after
    }

    /// Whether the block at `offset` is as it was.
    pub(crate) fn spares(&self, offset: u64) -> bool {
        offset + BLOCK_BYTES <= self.kept_bytes && self.offsets.binary_search(&offset).is_err()
    }

    fn bytes(&self) -> usize {
        size_of_val(&self.offsets[..]) + PATCH_OVERHEAD_BYTES
    }
}

impl Patches {
    /// `meta` is that of the file after the patch.
    pub fn add(&mut self, path: PathBuf, patch: Patch, meta: &Metadata) {
        let bytes = self.bytes + patch.bytes() + path.as_os_str().len();
        if bytes <= PATCHES_BYTES_MAX {
            self.bytes = bytes;
            self.by_path.insert(path, Patch { after: stamp(meta), ..patch });
        }
    }
}

impl Reading {
    fn scan(&mut self, draft: &Dir, index_path: &Path, old: Option<Reader>) -> io::Result<(Reader, Summary)> {
        rustix::fs::syncfs(draft)?;
        let old = match old {
            Some(old) => old,
            None => Writer::create(index_path)?.finish()?,
        };
        // No pod writes to the draft, so all of it is settled.
        Scan::new(self, old, Writer::create(index_path)?, i64::MAX).run(draft)
    }
}

impl Sink for Reading {
    fn emit(&mut self, _: &Change) -> io::Result<()> {
        Ok(())
    }

    fn advance(&mut self, _: u64) -> io::Result<()> {
        if self.wanted.strong_count() == 0 { Err(io::Error::other("the copy was cancelled")) } else { Ok(()) }
    }

    fn prepare(&mut self, file: &File, path: &Path) -> io::Result<Option<Patch>> {
        drop_cache(file)?;
        Ok(self.patches.by_path.remove(path))
    }
}
