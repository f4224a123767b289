//! One attempt at a clone or a snapshot, in the steps between which the kubelet freezes and thaws pods. All steps block.
//!
//! The copy is of one moment: no inode of the source may change during the last pass. That also exposes the writers that
//! nobody can freeze, such as a process of the host.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::{Copies, Draft, Failure, check_not_stopped};
use crate::backup::{SETTLED_AFTER_SECONDS, Source, Staging, Survey};
use crate::compare::{compare_contents, settle};
use crate::volume_dir::VolumeDir;
use skiff_base::beneath::Dir;
use skiff_base::room::{Chore, Kind};
use skiff_object::Timestamp;
use skiff_object::local_volume::{BusyClaim, Done, LocalVolume};

/// They are a second apart, and outlast the time in which a finished write counts as recent.
const LOOKS_FOR_REST_MAX: u32 = 6;
/// A ctime that is this far ahead is from before the clock was set back.
const FUTURE_SECONDS: i64 = 60;

pub struct Task {
    pub busy_claim: Option<BusyClaim>,
    copies: Arc<Copies>,
    /// The kubelet's directory.
    state: PathBuf,
    source: String,
    path: PathBuf,
    /// Stops a step that the kubelet no longer waits for.
    has_ended: AtomicBool,
    /// Each step holds the lock, so that the end comes after a step that was given up.
    work: Mutex<Option<Work>>,
}

struct Work {
    source: Source,
    draft: Dir,
    staging: Staging,
    chore: Chore,
    /// The files with an earlier ctime are read back and compared.
    settled_before: i64,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Incomplete,
    CopiedAtRest,
    CopiedFrozen,
}

impl Task {
    pub(super) fn new(copies: &Arc<Copies>, state: &Path, request: &LocalVolume) -> Self {
        Self {
            busy_claim: request.busy_claim.clone(),
            copies: copies.clone(),
            state: state.to_owned(),
            source: request.source.clone(),
            path: request.path.clone().into(),
            has_ended: AtomicBool::new(false),
            work: Mutex::default(),
        }
    }

    /// Copies while the pods run. Returns how long [`Self::finish_frozen`] will take, or zero if little is left for it.
    pub fn prepare(&self) -> io::Result<Duration> {
        self.step(|work| {
            work.staging.prepare(&work.source, &|| self.go_on(&work.chore).is_err())?;
            Ok(work.staging.repetition)
        })
    }

    /// Copies what has changed since [`Self::prepare`]. The caller keeps the pods frozen.
    pub fn finish_frozen(&self) -> io::Result<()> {
        self.step(|work| {
            let before = work.source.survey(Timestamp::UNIX_EPOCH)?;
            self.last_pass(work, before)?;
            work.stage = Stage::CopiedFrozen;
            Ok(())
        })
    }

    /// Makes or completes the copy without a freeze. Fails if the volume is being written.
    pub fn finish_at_rest(&self) -> io::Result<()> {
        self.step(|work| {
            let before = work.wait_for_rest()?;
            self.last_pass(work, before)?;
            work.stage = Stage::CopiedAtRest;
            Ok(())
        })
    }

    /// Verifies a finished copy, or erases a failed one. The next request gets the result.
    pub fn end(&self, outcome: Result<(), Failure>) {
        let result = outcome.and_then(|()| self.step(|work| self.verify(work)).map_err(Failure::Other));
        self.has_ended.store(true, Ordering::Relaxed);

        let work = self.work.lock().take();
        if result.is_err() {
            // The error is that of the copy. Its record stays until nothing is left.
            let _ = VolumeDir::at(&self.path).and_then(|target| target.erase_leftovers());
        }
        // Whoever has stopped its chore waits for the space.
        drop(work);
        self.copies.end(&self.path, result);
    }

    fn step<T>(&self, step: impl FnOnce(&mut Work) -> io::Result<T>) -> io::Result<T> {
        let mut slot = self.work.lock();
        if self.has_ended.load(Ordering::Relaxed) {
            return Err(cancelled());
        }
        let work = match &mut *slot {
            Some(work) => work,
            empty => empty.insert(self.begin()?),
        };
        // A pass does not know why it was cancelled.
        step(work).map_err(|error| self.go_on(&work.chore).err().unwrap_or(error))
    }

    fn begin(&self) -> io::Result<Work> {
        if self.path.starts_with(&self.source) {
            return Err(io::Error::other("the copy would be inside its source: change the pathPattern"));
        }
        let chore = Chore::begin(Kind::Copy, &self.path);
        let source = Source::open(&self.source, &self.copies)?;
        let draft = VolumeDir::at(&self.path)?.new_draft()?;
        let staging = Staging::for_volume(&draft, &self.state)?;
        let settled_before = settle(source.dir(), staging.now_seconds()?)?;
        Ok(Work { source, draft, staging, chore, settled_before, stage: Stage::Incomplete })
    }

    fn last_pass(&self, work: &mut Work, before: Survey) -> io::Result<()> {
        let passed = work.staging.finish(&work.source, &|| self.go_on(&work.chore).is_err());
        self.go_on(&work.chore)?;
        // First, since a change is also why a pass misses a file.
        if work.source.survey(Timestamp::UNIX_EPOCH)?.digest == before.digest { passed } else { Err(being_written()) }
    }

    fn verify(&self, work: &Work) -> io::Result<Draft> {
        if work.stage == Stage::Incomplete {
            return Err(io::Error::other("the copy has had no last pass"));
        }
        let copy = work.staging.dir();
        let has_reflinks = work.staging.has_reflinks;
        rustix::fs::syncfs(copy)?;
        if !has_reflinks {
            compare_contents(work.source.dir(), copy, work.settled_before, &|| self.go_on(&work.chore))?;
        }

        // To the copy, an erasure looks like a pod that removes its files.
        work.source.confirm()?;
        let done = Done { has_reflinks, was_frozen: work.stage == Stage::CopiedFrozen, ..Done::default() };
        Ok(Draft { dir: work.draft.enter("")?, omissions: work.staging.omissions.clone(), done })
    }

    fn go_on(&self, chore: &Chore) -> io::Result<()> {
        if self.has_ended.load(Ordering::Relaxed) || !self.copies.is_awaited(&self.path) {
            return Err(cancelled());
        }
        check_not_stopped(chore)
    }
}

impl Drop for Task {
    /// After a panic, or when the kubelet stops. The next attempt or the sweep erases the draft.
    fn drop(&mut self) {
        if !*self.has_ended.get_mut() {
            self.copies.end(&self.path, Err(Failure::Other(cancelled())));
        }
    }
}

impl Work {
    /// Returns a survey that any later write changes, also one through a mapping.
    fn wait_for_rest(&self) -> io::Result<Survey> {
        for _ in 0..LOOKS_FOR_REST_MAX {
            let now_seconds = self.staging.now_seconds()?;
            self.source.sync()?;
            let survey = self.source.survey(Timestamp::from_secs(now_seconds - SETTLED_AFTER_SECONDS))?;

            let future = Timestamp::from_secs(self.staging.now_seconds()? + FUTURE_SECONDS);
            if survey.recent_entries == 0 || survey.recent_entries == self.source.survey(future)?.recent_entries {
                return Ok(survey);
            }
            std::thread::sleep(Duration::from_secs(1));
        }
        Err(being_written())
    }
}

fn cancelled() -> io::Error {
    io::Error::other("the copy was cancelled")
}

fn being_written() -> io::Error {
    io::Error::other("a program that is not frozen writes to it, so the copy would be torn: stop that program")
}
