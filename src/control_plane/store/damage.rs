//! Corruption found on disk and how it was handled, for the log, `/metrics` and Events.

use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::watch;

use super::metrics::Metrics;

/// Maximum number of reports kept; the counters continue.
const KEPT_MAX: usize = 64;

/// The corrupted part of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Log,
    Checkpoint,
    Snapshot,
}

/// How the corruption was handled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// A flipped bit was located by its checksum and corrected.
    Repaired { offset: u64 },
    /// The file was renamed and another copy is used.
    Replaced { aside: PathBuf },
    /// The files were renamed and this server rejoined its cluster to get the state from the others.
    Rejoined { aside: PathBuf },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    pub part: Part,
    pub path: PathBuf,
    pub remedy: Remedy,
}

impl std::fmt::Display for Damage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let part = match self.part {
            Part::Log => "log",
            Part::Checkpoint => "checkpoint",
            Part::Snapshot => "snapshot",
        };
        write!(f, "the store's {part} {} was corrupted: ", self.path.display())?;
        match &self.remedy {
            Remedy::Repaired { offset } => write!(f, "corrected a flipped bit at offset {offset}"),
            Remedy::Replaced { aside } => write!(f, "using another copy; the corrupted one is in {}", aside.display()),
            Remedy::Rejoined { aside } => {
                write!(f, "recovering from other servers; the corrupted files are in {}", aside.display())
            }
        }
    }
}

/// The corruption found since the start. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Damages {
    found: watch::Sender<Vec<Damage>>,
    metrics: Arc<Metrics>,
}

impl Damages {
    pub(super) fn new(metrics: Arc<Metrics>) -> Self {
        Self { found: watch::Sender::default(), metrics }
    }

    pub(super) fn add(&self, part: Part, path: impl Into<PathBuf>, remedy: Remedy) {
        let damage = Damage { part, path: path.into(), remedy };
        tracing::error!("{damage}");
        match part {
            Part::Log => self.metrics.damaged_logs.add(1),
            Part::Checkpoint => self.metrics.damaged_checkpoints.add(1),
            Part::Snapshot => self.metrics.damaged_snapshots.add(1),
        }
        self.found.send_if_modified(|found| {
            let has_room = found.len() < KEPT_MAX;
            found.extend(has_room.then_some(damage));
            has_room
        });
    }

    pub(super) fn found(&self) -> watch::Receiver<Vec<Damage>> {
        self.found.subscribe()
    }
}
