//! The next step of a relocation, and what each step records. Pure.
//!
//! Pods can only write the directory that the PersistentVolume names. That changes in one write, when the new one is
//! complete and the old one is fenced. A directory is erased only if no history, not even one that the restore of a
//! snapshot has cut off, can have left newer data in it.

use std::collections::HashSet;
use std::time::Duration;

use super::admit::pending_move;
use super::pods::{self, is_lost, is_ready};
use super::request::{Request, claim_of};
use skiff_client::volumes::Volume;
use skiff_client::volumes::local::path_of;
use skiff_client::volumes::matching::is_reachable;
use skiff_client::{ObjectView, Snapshot};
use skiff_controllers::local_path::placement;
use skiff_object::tree::{json, to_tree};
use skiff_object::view::{Node, PersistentVolume, Pod};
use skiff_object::{Timestamp, Tree, TreePath};
use skiff_volume_api::backups::HELD;
use skiff_volume_api::relocation::{
    EXPIRING, KEPT, RECORDS, Record, Stage, expiring_directories, kept_directories, records,
};

/// An older copy gets more passes before pods are stopped.
const COPY_AGE_MAX: Duration = Duration::from_secs(60);
/// How long a volume stays held while its companions are not.
const COMPANIONS_TIMEOUT: Duration = Duration::from_secs(30);
/// Beyond the pods' grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
const GRACE_SECONDS_MAX: u64 = 3600;
const FINISH_TIMEOUT: Duration = Duration::from_secs(600);
const KEPT_MAX: usize = 32;

/// What this leader knows beyond the API.
#[derive(Clone)]
pub struct Term {
    pub start_time: Timestamp,
    /// The records that it has begun or adopted.
    pub known: HashSet<String>,
}

/// Each can be repeated.
#[derive(Debug)]
pub enum Step {
    /// Looks whether the new directory exists: the record may be older than the nodes' disks.
    Adopt,
    /// Marks the request as handled.
    Mark,
    Copy,
    Evict(Vec<ObjectView<Pod>>),
    /// For pods that cannot run where they are, and that no budget protects.
    Delete(Vec<ObjectView<Pod>>),
    /// Lets pods run again without giving up.
    Release,
    Fence,
    Finish,
    /// Needs nothing but the write of this record.
    Write(Box<Record>),
    Unfence,
    /// Sets the claim's selected node.
    Annotate,
    /// Leaves the old directory to its node, which keeps it for a day.
    RetireOld,
    DiscardNew,
    Close,
    Wait(String),
    /// Like `Wait`, but only a change of a Node ends it.
    WaitForNode(String),
}

impl Step {
    /// Whether only a change of a pod, a node or another volume leads to the next step.
    pub(crate) fn awaits_objects(&self) -> bool {
        matches!(self, Self::Evict(_) | Self::Delete(_) | Self::Wait(_))
    }
}

pub fn active_record(volume: &Volume) -> Option<Record> {
    records(volume.meta()).ok()?.into_iter().find(|record| record.stage.is_active())
}

pub fn next_step(snap: &Snapshot, volume: &Volume, record: &Record, term: &Term) -> Step {
    match record.stage {
        Stage::Switched => return clean_up(snap, volume, record),
        Stage::Undoing => return undo(snap, record),
        _ => (),
    }

    if let Some(why) = failure(snap, volume, record, term) {
        return write(given_up(record, why, term, snap.now()));
    }
    if must_follow(snap, record) && (is_lost(snap, &record.target.node) || !is_ready(snap, &record.target.node)) {
        // The node cannot be asked, so a record of an earlier leader counts as one whose directory exists.
        let record = if term.known.contains(&record.id) { record.clone() } else { adopted_with_directory(record) };
        return write(switched(&record, snap.now()));
    }
    if let Some(node) = absent_node(snap, record) {
        return Step::Wait(format!("node {node} is not ready"));
    }
    if !term.known.contains(&record.id) {
        return Step::Adopt;
    }
    if Request::of(snap, record).is_some_and(|request| !request.is_handled()) {
        return Step::Mark;
    }

    match record.stage {
        Stage::Copying if record.is_filled => write(entering(record, Stage::Copied, snap.now())),
        Stage::Copying => Step::Copy,
        Stage::Copied => hold(snap, volume, record),
        Stage::Stopping => stop(snap, volume, record),
        // The claim may have been expanded.
        Stage::Finished if record.bytes == volume.bytes().unsigned_abs() => match lagging(snap, record) {
            Some(other) => Step::Wait(format!("waiting for volume {other}")),
            None => write(switched(record, snap.now())),
        },
        _ => Step::Finish,
    }
}

/// Why a record before the switch has to be undone.
pub fn failure(snap: &Snapshot, volume: &Volume, record: &Record, term: &Term) -> Option<String> {
    let Record { source, target, .. } = record;
    if volume.is_deleting() || claim_of(snap, volume).is_none_or(|claim| claim.is_deleting()) {
        return Some("the claim or its volume was deleted".into());
    }
    if path_of(volume) != Some(source.plain_path()) {
        return Some("the volume has another directory".into());
    }
    if must_follow(snap, record) {
        return None;
    }

    if Request::of(snap, record).is_none() {
        return Some("the request was deleted".into());
    }
    if let Some(why) = super::replicated::changed_owner(snap, record) {
        return Some(why);
    }
    if is_lost(snap, &target.node) {
        return Some(format!("node {} is gone or out of service", target.node));
    }
    if record.is_source_lost && !is_lost(snap, &source.node) {
        return Some(format!("node {} is in service again", source.node));
    }
    if needs_source(record) && is_lost(snap, &source.node) {
        return Some(format!("node {} is gone or out of service", source.node));
    }
    if let Some(other) = record.companions.iter().find(|other| stage_of(snap, other, record) == Stage::Undoing) {
        return Some(format!("pods also need volume {other}, which does not move to node {}", target.node));
    }
    if let Some(why) = pods::irreplaceable(snap, volume, record).filter(|_| record.stage <= Stage::Stopping) {
        return Some(why);
    }

    if !record.stage.holds_volume() {
        return None;
    }
    if let Some(node) = absent_node(snap, record) {
        return Some(format!("node {node} is not ready"));
    }
    // Time without a leader does not count.
    let waited = snap.now().since(record.since.max(term.start_time));
    let (timeout, what) = match record.stage {
        Stage::Stopping => {
            (STOP_TIMEOUT + Duration::from_secs(record.grace_seconds), "the pods have not let go of the volume")
        }
        _ => (FINISH_TIMEOUT, "the last pass has not ended"),
    };
    (waited > timeout).then(|| format!("{what} within {} seconds", timeout.as_secs()))
}

/// Whether all copies are complete, and a companion is on the target. Giving up would leave a pod's volumes on two nodes.
fn must_follow(snap: &Snapshot, record: &Record) -> bool {
    // By name, since the Node may be gone.
    let has_arrived = |name: &String| {
        let other = snap.find::<PersistentVolume>("", name);
        other.is_some_and(|other| placement::node_of(snap, &other) == record.target.node)
    };
    let is_complete = |name: &String| matches!(stage_of(snap, name, record), Stage::Finished | Stage::Switched);

    record.stage == Stage::Finished
        && record.companions.iter().any(has_arrived)
        && record.companions.iter().all(|name| has_arrived(name) || is_complete(name))
}

/// After the last pass, the source's death must not undo the move: the target has the only copy that is left.
fn needs_source(record: &Record) -> bool {
    !record.is_source_lost && record.stage < Stage::Finished
}

fn absent_node<'a>(snap: &Snapshot, record: &'a Record) -> Option<&'a str> {
    let source = needs_source(record).then_some(record.source.node.as_str());
    source.into_iter().chain([record.target.node.as_str()]).find(|node| !is_ready(snap, node))
}

/// How far a companion is on its way to the record's target.
fn stage_of(snap: &Snapshot, companion: &str, record: &Record) -> Stage {
    let volume = snap.find::<PersistentVolume>("", companion);
    let Some(volume) = volume.filter(|volume| claim_of(snap, volume).is_some()) else { return Stage::Switched };
    let has_arrived = snap.find::<Node>("", &record.target.node).is_some_and(|node| is_reachable(&volume, &node));

    match active_record(&volume) {
        Some(other) if other.target.node != record.target.node => Stage::Undoing,
        _ if has_arrived => Stage::Switched,
        Some(other) => other.stage,
        None if pending_move(snap, &volume).is_some() => Stage::Copying,
        None => Stage::Undoing,
    }
}

/// A companion that has not reached the record's stage.
fn lagging<'a>(snap: &Snapshot, record: &'a Record) -> Option<&'a String> {
    record.companions.iter().find(|other| stage_of(snap, other, record) < record.stage)
}

fn hold(snap: &Snapshot, volume: &Volume, record: &Record) -> Step {
    if let Some(other) = lagging(snap, record) {
        return Step::Wait(format!("waiting for volume {other}"));
    }
    let pods = pods::to_stop(snap, volume, record);
    if let Some(budget) = pods::blocking_budget(snap, &pods).filter(|_| !record.is_source_lost) {
        return Step::Wait(format!("PodDisruptionBudget {budget} does not allow to stop the pods"));
    }
    if !record.is_filled && snap.now().since(record.since) > COPY_AGE_MAX {
        return Step::Copy;
    }

    // A companion's pods count too: their end is waited for.
    let all = pods::group(snap, volume).into_iter().flat_map(|member| pods::users(snap, &member));
    let grace = all.filter_map(|pod| pod.spec.termination_grace_period_seconds).max().unwrap_or_default();
    let grace_seconds = grace.unsigned_abs().min(GRACE_SECONDS_MAX);
    write(Record { grace_seconds, may_be_fenced: true, ..entering(record, Stage::Stopping, snap.now()) })
}

fn stop(snap: &Snapshot, volume: &Volume, record: &Record) -> Step {
    // Otherwise the pod's successor could be placed between two holds.
    if let Some(other) = lagging(snap, record) {
        let is_late = snap.now().since(record.since) > COMPANIONS_TIMEOUT;
        return if is_late { Step::Release } else { Step::Wait(format!("waiting for volume {other}")) };
    }

    let pods = pods::to_stop(snap, volume, record);
    let running: Vec<_> = pods.iter().filter(|pod| !pod.is_deleting()).cloned().collect();
    if !running.is_empty() {
        return if record.is_source_lost { Step::Delete(running) } else { Step::Evict(running) };
    }
    // A node that is out of service but answers is fenced like any other.
    if record.is_source_lost && !is_ready(snap, &record.source.node) {
        return write(entering(record, Stage::Finishing, snap.now()));
    }
    match pods.iter().find(|pod| pod.spec.node_name == record.source.node) {
        Some(pod) => Step::Wait(format!("waiting for pod {} to end", pod.name())),
        None => Step::Fence,
    }
}

fn clean_up(snap: &Snapshot, volume: &Volume, record: &Record) -> Step {
    let source = &record.source.node;
    let current = placement::node_of(snap, volume);

    // The scheduler may have bound them just before it saw the hold. Later ones have a `nodeName`, and would come back.
    let mut strays = pods::users(snap, volume);
    strays.retain(|pod| !pod.is_deleting() && pod.spec.node_name == *source && *source != current);
    strays.retain(|pod| pod.meta().creation_timestamp <= Some(record.since));
    if !strays.is_empty() {
        return Step::Delete(strays);
    }
    if claim_of(snap, volume).is_some_and(|claim| claim.selected_node().is_some_and(|node| node != current)) {
        return Step::Annotate;
    }

    if !record.is_discarded {
        if is_lost(snap, source)
            || is_lost(snap, &current)
            || placement::overlapping(snap, volume, &record.source).is_some()
        {
            return write(keeping_old(record));
        }
        if let Some(node) = [source, &current].into_iter().find(|node| !is_ready(snap, node)) {
            return Step::WaitForNode(format!("node {node} is not ready"));
        }
        return match placement::pending_snapshot(snap, volume) {
            Some(name) => Step::Wait(format!("waiting for VolumeSnapshot {name}")),
            None => Step::RetireOld,
        };
    }

    // The old directory stays fenced until it is erased, since its node may have an old copy of the volume object.
    Step::Close
}

fn undo(snap: &Snapshot, record: &Record) -> Step {
    let Record { source, target, .. } = record;
    if record.may_be_fenced && is_ready(snap, &source.node) {
        return Step::Unfence;
    }
    if !record.is_discarded && is_ready(snap, &target.node) {
        return Step::DiscardNew;
    }

    // A lost node that comes back lifts its fence by itself, since the volume is not held.
    if record.may_be_fenced && !is_lost(snap, &source.node) {
        return Step::WaitForNode(format!("node {} is not ready", source.node));
    }
    if !record.is_discarded && !is_lost(snap, &target.node) {
        return Step::WaitForNode(format!("node {} is not ready", target.node));
    }
    Step::Close
}

fn write(record: Record) -> Step {
    Step::Write(Box::new(record))
}

pub fn entering(record: &Record, stage: Stage, now: Timestamp) -> Record {
    Record { stage, since: now, ..record.clone() }
}

pub fn given_up(record: &Record, failure: String, term: &Term, now: Timestamp) -> Record {
    let keeps_new = record.keeps_new || !term.known.contains(&record.id);
    Record { failure, keeps_new, ..entering(record, Stage::Undoing, now) }
}

/// For a record of an earlier leader whose new directory exists. If it is from a snapshot, pods may have written
/// to either directory since.
pub fn adopted_with_directory(record: &Record) -> Record {
    Record { is_filled: true, keeps_old: true, keeps_new: true, ..record.clone() }
}

pub fn adopted_without_directory(record: &Record, now: Timestamp) -> Record {
    if record.is_filled {
        return Record { failure: format!("{} is gone", record.target), ..entering(record, Stage::Undoing, now) };
    }
    // A live move copies whatever has been written. A restore would lose it.
    Record { keeps_old: record.keeps_old || record.backup.is_some(), ..record.clone() }
}

/// After the last pass. If the copy lacks something, the old directory is the only place that has it.
pub fn finished(record: &Record, bytes: u64, omissions: String, now: Timestamp) -> Record {
    let keeps_old = record.keeps_old || !omissions.is_empty();
    Record { is_filled: true, bytes, keeps_old, failure: omissions, ..entering(record, Stage::Finished, now) }
}

pub fn keeping_old(record: &Record) -> Record {
    Record { is_discarded: true, kept: record.source.to_string(), ..record.clone() }
}

fn switched(record: &Record, now: Timestamp) -> Record {
    let record = entering(record, Stage::Switched, now);
    if record.is_source_missing {
        Record { is_discarded: true, ..record }
    } else if record.keeps_old {
        keeping_old(&record)
    } else {
        record
    }
}

/// The volume with these records, and with the hold, directory and finalizer that follow from them.
pub fn volume_with(snap: &Snapshot, volume: &Volume, all: &[Record]) -> Tree {
    let mut tree = volume.object().tree();
    let active = active_record(volume).and_then(|old| all.iter().find(|record| record.id == old.id));
    if let Some(record) = active.filter(|record| record.stage == Stage::Switched) {
        placement::switch(snap, volume, &mut tree, &record.target);
    }

    let mut kept = kept_directories(volume.meta());
    for record in all {
        if !record.kept.is_empty() && !kept.contains(&record.kept) {
            kept.push(record.kept.clone());
        }
    }
    let kept = &kept[kept.len().saturating_sub(KEPT_MAX)..];

    let holder = all.iter().find(|record| record.stage.holds_volume());
    annotate(&mut tree, HELD, holder.map(|record| record.request.to_string()));
    annotate(&mut tree, RECORDS, (!all.is_empty()).then(|| to_tree(&all).to_string()));
    annotate(&mut tree, KEPT, (!kept.is_empty()).then(|| json!(kept).to_string()));
    annotate(&mut tree, EXPIRING, expiring_after(volume, all).map(|places| json!(places).to_string()));

    let mut finalizers: Vec<&str> = volume.meta().finalizers.iter().map(String::as_str).collect();
    if all.is_empty() {
        finalizers.retain(|name| *name != RECORDS);
    } else if !finalizers.contains(&RECORDS) && !volume.is_deleting() {
        finalizers.push(RECORDS);
    }
    tree.set("metadata.finalizers", json!(finalizers));
    tree
}

/// The entries of [`EXPIRING`]. A node that is away during a failover learns by them to keep its old directory.
fn expiring_after(volume: &Volume, all: &[Record]) -> Option<Vec<String>> {
    let expiring = expiring_directories(volume.meta());
    let Some(record) = all.iter().find(|record| record.stage.is_active()) else { return expiring };
    if record.is_source_lost || record.is_source_missing {
        return Some(Vec::new());
    }

    let mut places = expiring?;
    let source = record.source.to_string();
    places.retain(|place| *place != source);
    places.push(source);
    Some(places.split_off(places.len().saturating_sub(KEPT_MAX)))
}

fn annotate(tree: &mut Tree, name: &str, value: Option<String>) {
    if let Some(value) = value {
        tree["metadata"]["annotations"][name] = value.into();
    } else if let Some(annotations) = tree.at_mut("metadata.annotations").and_then(Tree::as_object_mut) {
        annotations.remove(name);
    }
}
