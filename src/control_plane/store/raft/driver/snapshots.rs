//! Checkpoints, after which the log is truncated, and snapshots sent to and received from other servers.

use raft::eraftpb::Message;

use super::Driver;
use crate::log_compactor::{Checkpoint, CheckpointError, LogCompactor};
use crate::raft::membership::Members;
use crate::raft::snapshot_transfer::{FetchError, SnapshotReceiver};
use crate::snapshot_state::SnapshotState;
use crate::state::Position;
use crate::timeline::Timeline;
use skiff_base::error::ErrorChain;
use skiff_base::health::Fault;
use skiff_base::seal::SealRef;
use skiff_base::service::Scope;

/// Minimum amount of written data before the log's compression ratio is used.
const SHARE_KNOWN_BYTES: u64 = 4 << 20;

static CHECKPOINT_FAILS: Fault = Fault::warning(
    "CheckpointFails",
    "the store cannot write a checkpoint, so its log grows",
    "Check the free space and the disk (`dmesg`).",
)
.after_secs(60);

impl Driver {
    pub(super) fn start_checkpoint(&mut self) {
        if self.stopping || self.checkpointing.is_some() || self.shared.offers.is_open() {
            return;
        }
        if self.is_witness {
            return self.start_witness_checkpoint();
        }
        let rewritten = self.begin_rewrite();
        let from_scratch = rewritten.is_some();
        let base = match rewritten {
            Some(base) => base,
            None if !self.log_compactor.is_due(self.applier.state().object_bytes(), self.log_share()) => return,
            None if !self.is_checkpoint_new() => return self.log_compactor.wait(),
            None => self.applier.base(|index| Members::clone(self.members.at(index))),
        };
        let Some(seal) = self.marked_seal() else { return };
        let checkpoint = Checkpoint {
            base,
            disk: self.disk.clone(),
            snapshots: self.dir.snapshots(),
            database: self.database.clone(),
            seal,
            from_scratch,
            damages: self.shared.damages.clone(),
        };
        let (metrics, clock) = (self.shared.metrics.clone(), self.clock.clone());
        self.checkpointing = Some(Box::pin(Scope::blocking(move || {
            let started = clock.elapsed();
            let taken = checkpoint.take()?;
            metrics.checkpoints.add(1);
            metrics.checkpoint_nanos.add_nanos(clock.elapsed().saturating_sub(started));
            Ok(taken)
        })));
    }

    /// The current encryption settings, after the directory is marked as encrypted; `None` if that fails.
    pub(super) fn marked_seal(&mut self) -> Option<SealRef> {
        let seal = self.shared.seal.now();
        if seal.generation() != 0
            && let Err(error) = self.dir.seals()
        {
            tracing::warn!(error = %ErrorChain(&error), "cannot mark the store as encrypted");
            self.rewrite_failed(&error);
            self.log_compactor.wait();
            return None;
        }
        Some(seal)
    }

    /// Whether a checkpoint would allow truncating the log, or is needed as the second copy of a received snapshot.
    fn is_checkpoint_new(&self) -> bool {
        let (at, known) = (self.applier.base_position().index, self.node.base().index);
        at > known || (at == known && self.log_compactor.is_single())
    }

    pub(super) fn on_checkpoint(&mut self, taken: Result<Position, CheckpointError>) {
        CHECKPOINT_FAILS.set("", taken.as_ref().err().map(|error| ErrorChain(error).to_string()).as_deref());
        match taken {
            // A snapshot was installed meanwhile.
            Ok(taken) if taken.index < self.node.base().index => self.rewrite_taken(false),
            Ok(taken) if taken.index == self.node.base().index && !self.rewrite.is_taking() => {
                self.set_single(false);
            }
            Ok(taken) => {
                self.set_single(false);
                self.node.truncate(taken);
                if self.is_witness && self.rewrite.is_taking() {
                    self.node.renew();
                }
                self.members.forget(taken.index);
                self.log_compactor.truncated(taken.index);
                self.applier.checkpointed(taken.index);
                self.rewrite_taken(true);
                tracing::debug!(index = taken.index, "took a checkpoint");
            }
            Err(error) => {
                self.shared.metrics.checkpoint_failures.add(1);
                tracing::warn!(error = %ErrorChain(&error), "checkpoint failed: the log grows until one succeeds");
                self.rewrite_failed(&error);
                self.log_compactor.wait();
            }
        }
    }

    /// A received snapshot is on the disk only once. A checkpoint follows immediately, so that a single corrupted byte
    /// cannot cost this server its state.
    fn set_single(&mut self, single: bool) {
        if self.log_compactor.is_single() == single {
            return;
        }
        self.log_compactor.set_single(single);
        if let Err(error) = self.dir.set_single(single) {
            tracing::warn!(error = %ErrorChain(&error), "cannot record the number of copies of the state");
        }
    }

    /// The fraction of the entries' size that is written to disk, after compression.
    fn log_share(&self) -> f64 {
        let given = self.shared.metrics.log_bytes.get();
        match given < SHARE_KNOWN_BYTES {
            true => 1.0,
            false => self.node.log().written() as f64 / given as f64,
        }
    }

    /// Offers the current state to servers that lack truncated entries. The log is not truncated meanwhile, so that
    /// they can continue from it.
    pub(super) fn make_offer(&mut self) {
        if self.is_witness {
            self.node.set_offer(None);
            tracing::warn!("a server lacks entries that this witness has truncated: it needs a snapshot from a server");
            return;
        }
        let base = SnapshotState { state: self.applier.logged(), members: self.members.current().clone() };
        tracing::info!(
            index = base.state.position().index,
            "offering a snapshot to a server that lacks truncated entries"
        );
        self.node.set_offer(Some((base.state.position(), &base.members)));
        self.shared.offers.set(Some(base));
    }

    pub(super) fn end_offer(&mut self) {
        self.node.set_offer(None);
        self.shared.offers.set(None);
    }

    /// Raft was offered a snapshot: fetches it before passing the message to Raft, one at a time.
    pub(super) fn fetch(&mut self, message: Message) {
        if self.fetching.is_some() || self.fetched.is_some() {
            return;
        }
        let fetch = SnapshotReceiver {
            network: self.network.clone(),
            from: message.from,
            index: message.get_snapshot().get_metadata().index,
            disk: self.disk.clone(),
            snapshots: self.dir.snapshots(),
            seal: self.shared.seal.clone(),
            summary_only: self.is_witness,
        };
        self.fetching = Some(Box::pin(async move { fetch.run().await.map(|base| (message, base)) }));
    }

    pub(super) fn on_fetched(&mut self, fetched: Result<(Message, SnapshotState), FetchError>) {
        match fetched {
            Ok(fetched) => self.fetched = Some(fetched),
            Err(error) => {
                tracing::warn!(error = %ErrorChain(&error), "cannot receive the snapshot; the leader will offer it again")
            }
        }
    }

    /// Passes a received snapshot to Raft, unless a write is in progress.
    pub(super) fn offer_fetched(&mut self) -> Option<SnapshotState> {
        if self.node.is_writing() {
            return None;
        }
        let (message, base) = self.fetched.take()?;
        self.node.receive(message);
        Some(base)
    }

    /// Raft accepted the snapshot or not: it may have received newer entries meanwhile.
    pub(super) fn install(&mut self, installed: Option<Position>, fetched: Option<SnapshotState>) {
        let Some(at) = installed else { return };
        let base = fetched.expect("raft installs only what was just offered");
        assert_eq!(base.state.position(), at, "the fetched snapshot is the offered one");
        tracing::info!(index = at.index, objects = base.state.len(), "installed the leader's snapshot");
        self.members = Timeline::new(at.index, base.members);
        self.log_compactor = LogCompactor::new(self.log_compactor.limits());
        self.set_single(!self.is_witness);
        self.queue.overtaken(at.index);
        self.applier.reset(base.state);
        self.publish_members();
    }
}
