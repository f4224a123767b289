//! Rewrites all files of the store after encryption settings have changed.
//!
//! A checkpoint of the current state is written from scratch, the log is truncated there, and the log files with
//! truncated entries are deleted. A witness rewrites the end of its log instead, because other servers may need it.
//! The watch history stays in memory, so watches continue; a restart soon after finds a shorter history.

use tokio::sync::oneshot;

use super::Driver;
use crate::raft::log::{LogError, LogWrite};
use crate::snapshot_state::SnapshotState;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;

/// Why rewriting failed. The old files are unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RewriteError {
    #[error("cannot rewrite the store: {reason}")]
    Failed { reason: String },
    #[error("the store is closed")]
    Closed,
}

pub(crate) type RewriteReply = oneshot::Sender<Result<(), RewriteError>>;

/// The progress of a rewrite.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    /// Waits until entries up to here, which may be in the log with the old settings, are applied.
    Waiting {
        after: u64,
    },
    Taking,
    /// The next write truncates the log.
    Truncate,
    Truncating,
    Scrubbing,
}

#[derive(Default)]
pub(super) struct Rewrite {
    /// Requests during a rewrite wait for the next one.
    waiting: Vec<RewriteReply>,
    running: Option<(Stage, Vec<RewriteReply>)>,
}

impl Rewrite {
    pub fn push(&mut self, reply: RewriteReply) {
        self.waiting.push(reply);
    }

    pub fn is_taking(&self) -> bool {
        self.is_at(Stage::Taking)
    }

    fn is_at(&self, stage: Stage) -> bool {
        self.running.as_ref().is_some_and(|(at, _)| *at == stage)
    }

    fn go_to(&mut self, stage: Stage) {
        if let Some((at, _)) = &mut self.running {
            *at = stage;
        }
    }

    pub fn end(&mut self, result: Result<(), RewriteError>) {
        for reply in self.running.take().into_iter().flat_map(|(_, replies)| replies) {
            let _ = reply.send(result.clone()); // the caller may be gone
        }
    }
}

impl Driver {
    /// The state to write, if a rewrite was requested and can start now.
    pub(super) fn begin_rewrite(&mut self) -> Option<SnapshotState> {
        if self.rewrite.running.is_none() && !self.rewrite.waiting.is_empty() {
            let stage = Stage::Waiting { after: self.node.last_index() };
            self.rewrite.running = Some((stage, std::mem::take(&mut self.rewrite.waiting)));
        }
        let Some((Stage::Waiting { after }, _)) = self.rewrite.running else { return None };
        if self.failed {
            self.rewrite.end(Err(RewriteError::Failed { reason: "the log cannot be written".into() }));
            return None;
        }
        if self.applier.state().position().index < after.min(self.node.last_index()) {
            return None;
        }
        self.rewrite.go_to(Stage::Taking);
        Some(SnapshotState { state: self.applier.logged(), members: self.members.current().clone() })
    }

    pub(super) fn rewrite_taken(&mut self, truncates: bool) {
        if self.rewrite.is_taking() {
            // A newer snapshot was installed meanwhile: repeat.
            self.rewrite.go_to(if truncates { Stage::Truncate } else { Stage::Waiting { after: 0 } });
        }
    }

    pub(super) fn rewrite_failed(&mut self, error: &(dyn std::error::Error + 'static)) {
        if self.rewrite.is_taking() {
            self.rewrite.end(Err(RewriteError::Failed { reason: ErrorChain(error).to_string() }));
        }
    }

    pub(super) fn rewrite_writes(&mut self, write: &LogWrite) {
        // Installing a snapshot also truncates the log.
        if (write.truncate.is_some() || write.reset.is_some()) && self.rewrite.is_at(Stage::Truncate) {
            self.rewrite.go_to(Stage::Truncating);
        }
    }

    pub(super) fn rewrite_written(&mut self, is_written: bool) {
        let is_truncating = self.rewrite.is_at(Stage::Truncating);
        if !is_written && (is_truncating || self.rewrite.is_at(Stage::Truncate)) {
            return self.rewrite.end(Err(RewriteError::Failed { reason: "the log could not be truncated".into() }));
        }
        if !is_truncating {
            return;
        }
        self.rewrite.go_to(Stage::Scrubbing);
        let log = self.node.log().clone();
        self.scrubbing = Some(Box::pin(Scope::blocking(move || log.scrub())));
    }

    pub(super) fn on_scrubbed(&mut self, scrubbed: Result<(), LogError>) {
        let failed = |error: LogError| RewriteError::Failed { reason: ErrorChain(&error).to_string() };
        self.rewrite.end(scrubbed.map_err(failed));
    }
}
