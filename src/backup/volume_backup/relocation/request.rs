//! VolumeMoves and VolumeRestores as one kind of request, and their status. Pure.

use skiff_client::Snapshot;
use skiff_client::volumes::{Claim, Volume};
use skiff_object::{Kind, ObjectRef, Timestamp};
use skiff_volume_api::backups::{
    Consistency, Progress, RelocationPhase, RelocationStatus, VOLUME_MOVE, VOLUME_RESTORE, VolumeMove, VolumeRestore,
};
use skiff_volume_api::newest::Flaw;
use skiff_volume_api::relocation::{Record, Stage};
use skiff_volume_api::replicated;

/// Annotation of a request that has been acted on. Unlike the status, it is also on an exported copy.
pub const HANDLED: &str = "volume.skiff.io/handled";
/// Less progress than this, or than a twentieth of the total, is not written.
const PROGRESS_BYTES_MIN: u64 = 16 << 20;

#[derive(Clone)]
pub struct Request {
    pub object: ObjectRef,
    pub mode: Mode,
    pub claim_name: String,
    /// If this is empty, the controller chooses.
    pub node_name: String,
    /// If this is empty, the controller chooses.
    pub node_path: String,
    pub backup_name: String,
    /// Whether the volume is to become a replicated one. With `None`, it stays what it is.
    pub replicated: Option<bool>,
    pub away_from: String,
    pub status: RelocationStatus,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Live,
    FromBackup,
    Restore { keep_old_data: bool, only_if_missing: bool },
}

impl Request {
    /// `None` for another kind, and for an object that does not fit its schema.
    pub fn read(object: &ObjectRef) -> Option<Self> {
        let object = object.clone();
        if VOLUME_MOVE.is(object.key().resource()) {
            let VolumeMove { spec, status } = VolumeMove::read(&object).ok()?;
            let mode = if spec.from_backup { Mode::FromBackup } else { Mode::Live };
            return Some(Self {
                object,
                mode,
                claim_name: spec.claim_name,
                node_name: spec.node_name,
                node_path: spec.node_path,
                backup_name: spec.backup_name,
                replicated: spec.replicated,
                away_from: spec.away_from,
                status,
            });
        }
        if !VOLUME_RESTORE.is(object.key().resource()) {
            return None;
        }
        let VolumeRestore { spec, status } = VolumeRestore::read(&object).ok()?;
        let mode = Mode::Restore { keep_old_data: spec.keep_old_data, only_if_missing: spec.only_if_missing };
        Some(Self {
            object,
            mode,
            claim_name: spec.claim_name,
            node_name: String::new(),
            node_path: String::new(),
            replicated: None,
            away_from: String::new(),
            backup_name: spec.backup_name,
            status,
        })
    }

    /// `None` once it is deleted.
    pub fn of(snap: &Snapshot, record: &Record) -> Option<Self> {
        let object = snap.object(&record.request)?;
        Self::read(object).filter(|request| request.uid() == record.request_uid && !object.meta().is_deleting())
    }

    /// The oldest request for the volume's claim that has neither begun nor ended.
    pub(crate) fn next_for(snap: &Snapshot, volume: &Volume, records: &[Record]) -> Option<Self> {
        let claim = claim_of(snap, volume)?;
        let mut requests = Vec::new();
        for kind in [&VOLUME_MOVE, &VOLUME_RESTORE] {
            let prefix = kind.resource().namespace_prefix(claim.namespace());
            requests.extend(snap.range(&prefix).filter_map(Self::read));
        }

        requests.retain(|request| request.claim_name == claim.name() && request.is_open(records));
        requests.into_iter().min_by_key(Self::creation_time)
    }

    pub fn is_open(&self, records: &[Record]) -> bool {
        self.status.phase < RelocationPhase::Completed
            && !self.object.meta().is_deleting()
            && records.iter().all(|record| record.request_uid != self.uid())
    }

    pub(crate) fn is_handled(&self) -> bool {
        self.object.meta().annotation(HANDLED).is_some()
    }

    pub(crate) fn has_flag(&self, annotation: &str) -> bool {
        self.object.meta().annotation(annotation) == Some("true")
    }

    pub fn kind(&self) -> &'static Kind {
        if matches!(self.mode, Mode::Restore { .. }) { &VOLUME_RESTORE } else { &VOLUME_MOVE }
    }

    pub fn uid(&self) -> &str {
        self.object.meta().uid()
    }

    pub(crate) fn creation_time(&self) -> Timestamp {
        self.object.meta().creation_timestamp.unwrap_or(Timestamp::UNIX_EPOCH)
    }
}

/// The claim that is bound to the volume.
pub fn claim_of(snap: &Snapshot, volume: &Volume) -> Option<Claim> {
    let reference = volume.spec.claim_ref.as_ref()?;
    let claim: Claim = snap.find(&reference.namespace, &reference.name)?;
    (claim.uid() == reference.uid && claim.spec.volume_name == volume.name()).then_some(claim)
}

/// `message` says what it waits for.
pub fn status_of(record: &Record, message: &str, progress: Option<Progress>) -> RelocationStatus {
    let phase = match record.stage {
        Stage::Copying | Stage::Copied => RelocationPhase::Copying,
        Stage::Stopping => RelocationPhase::Stopping,
        Stage::Finishing | Stage::Finished => RelocationPhase::Finishing,
        Stage::Switched => RelocationPhase::CleaningUp,
        Stage::Undoing => RelocationPhase::Failed,
    };
    let has_failed = phase == RelocationPhase::Failed;

    RelocationStatus {
        phase,
        message: if has_failed { record.failure.clone() } else { message.to_owned() },
        source_node_name: record.source.node.clone(),
        target_node_name: record.target.node.clone(),
        backup_name: record.backup.as_ref().map_or(String::new(), |backup| backup.name.clone()),
        data_time: record.backup.as_ref().map(|backup| backup.start_time),
        kept_directory: record.kept.clone(),
        start_time: Some(record.start_time),
        completion_time: has_failed.then_some(record.since),
        progress,
    }
}

/// The status of a record that has nothing left to clean up.
pub fn final_status(record: &Record, now: Timestamp) -> RelocationStatus {
    if record.stage == Stage::Undoing {
        return status_of(record, "", None);
    }

    let mut message = format!("the volume is on node {}", record.target.node);
    match [&record.source, &record.target].map(|place| replicated::name_in(place.path.as_ref()).is_some()) {
        [_, true] => message.push_str(", with a copy on a second node"),
        [true, false] => message.push_str(", and is not replicated"),
        [false, false] => (),
    }
    if let Some(backup) = &record.backup {
        message.push_str(&format!(", with the data of {}", backup.start_time));
        match backup.consistency {
            Some(Consistency::Live) => message.push_str(" from a Live backup, whose files are not of one moment"),
            None => message.push_str(&format!(" from a backup that {}", Flaw::Altered)),
            Some(_) => (),
        }
    } else if record.is_source_lost {
        message.push_str(&format!(", with its surviving directory {}", record.target.plain_path()));
    }
    if !record.failure.is_empty() {
        message.push_str(&format!("; not copied: {}", record.failure));
    }
    if !record.kept.is_empty() {
        message.push_str(&format!("; the old directory {} is kept", record.kept));
    } else if !record.is_source_missing {
        message.push_str(&format!("; the old directory {} stays for a day if its disk has room", record.source));
    }
    RelocationStatus {
        phase: RelocationPhase::Completed,
        completion_time: Some(now),
        ..status_of(record, &message, None)
    }
}

pub fn is_worth_writing(old: &RelocationStatus, new: &RelocationStatus) -> bool {
    let has_advanced = match (old.progress, new.progress) {
        (Some(old), Some(new)) => {
            old.bytes_done.abs_diff(new.bytes_done) >= PROGRESS_BYTES_MIN.max(new.bytes_total / 20)
        }
        (old, new) => old != new,
    };
    has_advanced || *old != RelocationStatus { progress: old.progress, ..new.clone() }
}
