//! A witness votes and stores the log, so that two servers keep a majority, but stores no objects. It leads only to
//! send another server the newest entries, and then transfers leadership.
//!
//! Its log is bounded. A server that lacks more entries than the witness has needs a server with the state.

use super::Driver;
use crate::log_compactor::CheckpointError;
use crate::snapshot;
use skiff_base::service::Scope;

/// The fraction of the maximum log size that remains after truncating it.
const KEPT_PART: u64 = 2;
/// The same when the log is rewritten, which takes memory.
const REWRITTEN_PART: u64 = 16;

impl Driver {
    /// Transfers leadership, preferably at once.
    pub(super) fn transfer_leadership(&mut self) {
        // Raft takes no entry during a transfer, and renewals may be waiting for their confirmation.
        self.settle_elections();

        let members = self.members.current();
        let able: Vec<u64> = members.voters.iter().copied().filter(|id| !self.witnesses.contains(id)).collect();
        self.node.transfer_leadership(&able);
    }

    /// A witness does not lead for long.
    pub(super) fn resign_witness(&mut self) {
        if self.is_witness && self.node.is_leader() && !self.node.is_transferring() {
            self.transfer_leadership();
        }
    }

    /// Truncates the log after storing its start and the members at that point. With a requested rewrite, the
    /// remaining entries are written again.
    pub(super) fn start_witness_checkpoint(&mut self) {
        let from_scratch = self.begin_rewrite().is_some();
        if !from_scratch && !self.log_compactor.is_due(0, 1.0) {
            return;
        }
        let part = if from_scratch { REWRITTEN_PART } else { KEPT_PART };
        let position = self.log_compactor.newest(part).and_then(|index| self.node.position(index));
        let (applied, begins) = (self.applier.state().position().index, self.node.base());
        let position = match position.filter(|at| at.index > begins.index && at.index <= applied) {
            Some(position) => position,
            None if from_scratch => begins,
            None => return self.log_compactor.wait(),
        };
        let Some(seal) = self.marked_seal() else { return };
        let base = self.applier.witness_state(position, self.members.at(position.index).clone());
        let (disk, snapshots) = (self.disk.clone(), self.dir.snapshots());
        self.checkpointing = Some(Box::pin(Scope::blocking(move || {
            if position != begins {
                snapshot::save(&*disk, &snapshots, &base, &*seal).map_err(CheckpointError::Snapshot)?;
            }
            Ok(position)
        })));
    }
}
