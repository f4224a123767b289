//! Copies a local volume to another node while pods write to it, and fences it for the last pass.
//!
//! The source turns the volume into a stream of numbered batches, and the target applies each once and in order. Both
//! keep their place only in memory: a node that has restarted cannot vouch for the draft, so the stream starts over.

mod change;
pub mod fence;
mod index;
mod inspect;
mod scan;
mod source;
mod target;
mod verify;

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use self::source::Source;
use self::target::Target;
use crate::provision::{self, ProvisionError};
use crate::volume_dir::VolumeDir;
use crate::{old_directories, omissions, operations};
use skiff_volume_api::mirror::{self as wire, Action, Draft, Pass, Position, Request, encode};

pub use self::inspect::inspect;

/// No stream begins while this many are in a pass. One between two passes does not count: it may wait for the new one.
const SOURCES_MAX: usize = 4;
/// Pods may take long to stop between two passes.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub struct Mirrors {
    sources: Streams<Source>,
    targets: Streams<Target>,
}

/// What a request needs from its node.
pub struct Node {
    /// The kubelet's directory.
    pub state: PathBuf,
    pub pods: PathBuf,
    /// The wall clock, from which file systems take their times.
    pub now_seconds: i64,
}

#[derive(Debug, thiserror::Error)]
pub enum MirrorError {
    #[error("the node is at another position of the copy")]
    OutOfStep,
    #[error("the last pass of a copy needs the volume's fence")]
    NotFenced,
    #[error("the node is sending {SOURCES_MAX} other volumes")]
    Busy,
    #[error("the node is verifying the copy")]
    Verifying,
    #[error("{0}")]
    Provision(#[from] ProvisionError),
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// By the directory's path. A request takes its stream out while it works.
struct Streams<T>(Mutex<HashMap<PathBuf, Stream<T>>>);

struct Stream<T> {
    id: String,
    asked_at: Instant,
    end: T,
}

impl MirrorError {
    /// The HTTP status of the answer.
    pub fn code(&self) -> u16 {
        match self {
            Self::OutOfStep => wire::OUT_OF_STEP,
            Self::Busy => 503,
            Self::Verifying => wire::VERIFYING,
            // No fence comes back by itself, and the pods are stopped meanwhile.
            Self::NotFenced | Self::Provision(_) | Self::Io(_) => wire::REFUSED,
        }
    }
}

impl Mirrors {
    /// Returns the body of the answer. Blocks. The caller holds [`operations::lock`] for the path.
    pub fn execute(&self, node: &Node, request: &Request, data: &[u8]) -> Result<Vec<u8>, MirrorError> {
        if !request.path.is_empty() || !matches!(request.action, Action::ListOld | Action::ListDeleted) {
            provision::checked(&request.path, 2)?;
        }
        let path = Path::new(&request.path);
        let id = request.id.as_str();

        if matches!(request.action, Action::Locate | Action::Write { .. } | Action::Report | Action::Commit { .. }) {
            self.await_verification(path, id)?;
        }
        match request.action {
            Action::Report => return Ok(encode(&self.report(node, path, id)?, &[])),
            Action::ListOld => return Ok(encode(&old_directories::list(&node.state, path)?, &[])),
            Action::Retire { ref volume, ref replacement } => {
                old_directories::retire(&node.state, path, volume, replacement)?
            }
            Action::Identify => return Ok(encode(&crate::deletions::identify(&node.state, path)?, &[])),
            Action::KeepOld => old_directories::keep_within(&node.state, path)?,
            Action::ReleaseOld => old_directories::release(&node.state, path)?,
            Action::ListDeleted => return Ok(encode(&old_directories::deleted::list(&node.state)?, &[])),
            Action::Undelete => old_directories::deleted::bring_back(&node.state, path)?,
            Action::CheckReplica { bytes } => return Ok(encode(&crate::replicated::check_fitness(path, bytes), &[])),
            Action::Locate => return Ok(encode(&self.locate(path, id)?, &[])),
            Action::Read { position, pass } => return self.read(node, request, position, pass),
            Action::Fence => return Ok(encode(&fence::set(&node.state, &node.pods, path, id)?, &[])),
            Action::Write { position, bytes } => self.write(node, request, position, bytes, data)?,
            Action::Commit { position, bytes } => self.commit(node, request, position, bytes)?,
            Action::Unfence => {
                self.forget_last_pass(path);
                fence::lift(&node.state, path, id)?;
            }
            Action::Abandon => {
                self.sources.take(path, id);
                // A draft without a stream is left to the sweep, which knows who else may be filling it.
                if self.targets.take(path, id).is_some() {
                    VolumeDir::at(path)?.erase_leftovers()?;
                }
            }
        }
        Ok(encode(&(), &[]))
    }

    /// Whether the draft of `path` belongs to a stream.
    pub(crate) fn is_awaited(&self, path: &Path) -> bool {
        self.targets.lock().contains_key(path)
    }

    /// Forgets the streams that nobody asks for.
    pub(crate) fn expire(&self) {
        self.sources.expire();
        self.targets.expire();
    }

    fn await_verification(&self, path: &Path, id: &str) -> Result<(), MirrorError> {
        let Some(mut target) = self.targets.take(path, id) else { return Ok(()) };
        let result = target.await_verification();
        // After a failure the stream is gone, and the sweep removes the draft.
        if !matches!(result, Err(MirrorError::Io(_))) {
            self.targets.put(path, id, target);
        }
        result
    }

    /// What the copy at `path` lacks, or its verified draft.
    fn report(&self, node: &Node, path: &Path, id: &str) -> Result<String, MirrorError> {
        if exists(path)? {
            return Ok(omissions::load(&node.state, path)?);
        }
        let targets = self.targets.lock();
        let target = &targets.get(path).filter(|it| it.id == id).ok_or(MirrorError::OutOfStep)?.end;
        Ok(target.verified.as_ref().ok_or(MirrorError::OutOfStep)?.text())
    }

    fn locate(&self, path: &Path, id: &str) -> io::Result<Draft> {
        if exists(path)? {
            return Ok(Draft::Complete);
        }
        let targets = self.targets.lock();
        Ok(targets.get(path).filter(|it| it.id == id).map_or(Draft::Missing, |it| Draft::Expects(it.end.next)))
    }

    fn read(
        &self,
        node: &Node,
        request: &Request,
        position: Option<Position>,
        pass: Pass,
    ) -> Result<Vec<u8>, MirrorError> {
        let path = Path::new(&request.path);
        let is_fenced = fence::holders(&node.state, path)?.contains(&request.id);
        if pass == Pass::Last && !is_fenced {
            return Err(MirrorError::NotFenced);
        }

        let mut source = match position {
            Some(_) => self.sources.take(path, &request.id).ok_or(MirrorError::OutOfStep)?,
            None if self.scans_besides(path) >= SOURCES_MAX => return Err(MirrorError::Busy),
            None => Source::new(path, &node.state),
        };
        let answer = source.read(position.unwrap_or(source.first()), pass, node.now_seconds);
        if !matches!(answer, Err(MirrorError::Io(_))) {
            self.sources.put(path, &request.id, source);
        }
        answer
    }

    fn scans_besides(&self, path: &Path) -> usize {
        self.sources.lock().iter().filter(|(other, stream)| *other != path && stream.end.is_scanning()).count()
    }

    /// For when pods may get the directory: a last pass that has begun does not see what they write.
    pub(crate) fn forget_last_pass(&self, path: &Path) {
        self.sources.lock().retain(|source, stream| source != path || stream.end.pass() == Pass::Live);
    }

    fn write(
        &self,
        node: &Node,
        request: &Request,
        position: Position,
        bytes: u64,
        data: &[u8],
    ) -> Result<(), MirrorError> {
        let path = Path::new(&request.path);
        let mut target = match self.locate(path, &request.id)? {
            Draft::Complete => return Err(MirrorError::OutOfStep),
            Draft::Expects(next) if next == position => {
                self.targets.take(path, &request.id).ok_or(MirrorError::OutOfStep)?
            }
            // A repetition.
            Draft::Expects(next) if next.stream == position.stream && next.batch > position.batch => return Ok(()),
            _ if position.batch == 0 => {
                self.targets.lock().remove(path);
                provision::create_parent(&request.path)?;
                provision::check_space(path.parent().unwrap_or(path), bytes)?;
                operations::begin(&node.state, path)?;
                Target::new(VolumeDir::at(path)?.new_draft()?, position, &node.state)
            }
            _ => return Err(MirrorError::OutOfStep),
        };

        // After an error the stream is gone, and the sweep removes the draft.
        target.apply(data)?;
        self.targets.put(path, &request.id, target);
        Ok(())
    }

    fn commit(
        &self,
        node: &Node,
        request: &Request,
        position: Option<Position>,
        bytes: u64,
    ) -> Result<(), MirrorError> {
        let path = Path::new(&request.path);
        if !exists(path)? {
            let target = self.targets.take(path, &request.id).ok_or(MirrorError::OutOfStep)?;
            let Some(omissions) = target.verified.clone().filter(|_| Some(target.next) == position) else {
                self.targets.put(path, &request.id, target);
                return Err(MirrorError::OutOfStep);
            };
            omissions.save(&node.state, path)?;
            VolumeDir::at(path)?.commit(&target.draft)?;
        }

        // The process that renamed it may not have got to this.
        VolumeDir::at(path)?.sync()?;
        provision::set_quota(path, bytes, &node.state);
        Ok(operations::end(&node.state, path)?)
    }
}

fn exists(path: &Path) -> io::Result<bool> {
    VolumeDir::find(path)?.map_or(Ok(false), |volume| volume.exists())
}

impl<T> Default for Streams<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Streams<T> {
    fn take(&self, path: &Path, id: &str) -> Option<T> {
        let mut streams = self.lock();
        streams.get(path).filter(|stream| stream.id == id)?;
        streams.remove(path).map(|stream| stream.end)
    }

    fn put(&self, path: &Path, id: &str, end: T) {
        self.lock().insert(path.to_owned(), Stream { id: id.to_owned(), asked_at: Instant::now(), end });
    }

    fn expire(&self) {
        self.lock().retain(|_, stream| stream.asked_at.elapsed() < ABANDONED_AFTER);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<PathBuf, Stream<T>>> {
        self.0.lock()
    }
}
