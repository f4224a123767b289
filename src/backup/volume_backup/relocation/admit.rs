//! Whether a request may begin, and on which nodes. Pure.

use std::time::Duration;

use super::pods::{self, is_lost, is_ready};
use super::request::{Mode, Request, claim_of};
use super::step::{Term, active_record};
use skiff_client::volumes::Volume;
use skiff_client::volumes::local::{PROVISIONER, is_provisioned};
use skiff_client::volumes::matching::is_reachable;
use skiff_client::{ObjectView, Snapshot};
use skiff_controllers::local_path::placement::{self, Placement};
use skiff_object::view::{Node, PersistentVolume, StorageClass};
use skiff_volume_api::relocation::{Backup, Place, Record, Stage, records};
use skiff_volume_api::replicated;

/// Companions of those that run are let in too, or they would wait for each other.
const ACTIVE_MAX: usize = 4;
/// Objects that are applied together have arrived in the cache within this time.
pub const ARRIVAL_TIME: Duration = Duration::from_secs(10);

/// Why a request does not begin.
#[derive(Debug, PartialEq, Eq)]
pub enum Obstacle {
    Waiting(String),
    Refused(String),
    /// The request is fulfilled as it is.
    Needless(String),
}

/// What is known of the old directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Directory {
    Present,
    Missing,
    /// Its node is gone or out of service.
    Lost,
}

pub struct Admission<'a> {
    pub snap: &'a Snapshot,
    pub placement: &'a Placement,
    pub volume: &'a Volume,
    pub request: &'a Request,
}

impl Admission<'_> {
    /// The old directory. Its node is either ready or lost.
    pub fn source(&self) -> Result<Place, Obstacle> {
        let Self { snap, volume, request, .. } = *self;
        let refuse = |why: String| Err(Obstacle::Refused(why));

        if request.is_handled() {
            return refuse(
                "this object, or the one that it is a copy of, has already been run: create a new one".into(),
            );
        }
        if !is_provisioned(volume) {
            return refuse(format!("volume {} was not made by {PROVISIONER}", volume.name()));
        }
        let Some(claim) = claim_of(snap, volume).filter(|claim| !claim.is_deleting() && !volume.is_deleting()) else {
            return refuse("the claim or its volume is being deleted".into());
        };
        if claim.meta().controller().is_some_and(|owner| owner.kind == "Pod") {
            return refuse("the claim is ephemeral, and would be deleted with its pod".into());
        }
        let Some(source) = self.placement.place_of(snap, volume) else {
            return refuse("the volume is on a file system that all nodes share".into());
        };
        if let Some(other) = placement::overlapping(snap, volume, &source).filter(|_| !is_lost(snap, &source.node)) {
            return refuse(format!("the volume shares files with volume {}", other.name()));
        }

        let node = &source.node;
        let is_replicated = replicated::name_of(volume).is_some();
        match request.mode {
            Mode::Live if request.replicated == Some(is_replicated) => {
                Err(Obstacle::Needless(format!("the volume is {}", if is_replicated { "replicated" } else { "local" })))
            }
            Mode::Live
                if request.node_name == *node
                    && request.replicated.is_none()
                    && self.placement.is_in_place(snap, volume, &source, &request.node_path) =>
            {
                Err(Obstacle::Needless(format!("the volume is on node {node}")))
            }
            _ if is_lost(snap, node) || is_ready(snap, node) => Ok(source),
            Mode::FromBackup => refuse(format!(
                "node {node} is not ready, but may still write to the volume: if it is off, give it the taint \
                 node.kubernetes.io/out-of-service"
            )),
            _ => Err(Obstacle::Waiting(format!("node {node} is not ready"))),
        }
    }

    /// Checks that the request is meant for a directory in this state.
    pub fn check_directory(&self, source: &Place, directory: Directory) -> Result<(), Obstacle> {
        match (self.request.mode, directory) {
            (Mode::Live, Directory::Lost) => Err(Obstacle::Refused(format!(
                "node {} is gone or out of service: move the volume from a backup",
                source.node
            ))),
            (Mode::Live, Directory::Missing) => {
                Err(Obstacle::Refused(format!("{source} is missing: restore the volume from a backup")))
            }
            (Mode::FromBackup, Directory::Present) => Err(Obstacle::Refused(format!(
                "node {} has the volume and is in service: move it without a backup",
                source.node
            ))),
            (Mode::Restore { only_if_missing: true, .. }, Directory::Present) => {
                Err(Obstacle::Needless("the volume has its directory".into()))
            }
            _ => Ok(()),
        }
    }

    pub fn check_turn(&self) -> Result<(), Obstacle> {
        let snap = self.snap;
        // One that waits for a node takes no turn.
        let is_running = |volume: &Volume| {
            active_record(volume).is_some_and(|record| {
                is_ready(snap, &record.target.node) && (record.is_source_lost || is_ready(snap, &record.source.node))
            })
        };
        let running = snap.list::<PersistentVolume>("").into_iter().filter(is_running).count();
        if running < ACTIVE_MAX || pods::group(snap, self.volume).iter().any(is_running) {
            return Ok(());
        }
        Err(Obstacle::Waiting(format!("at most {ACTIVE_MAX} moves and restores run at a time")))
    }

    /// Unique even if the request is run again after the restore of a snapshot.
    pub fn id(&self) -> String {
        format!("{:.8}{:x}", self.request.uid(), self.snap.now().as_secs())
    }

    /// The possible new directories, at least one.
    pub fn targets(&self, source: &Place, directory: Directory) -> Result<Vec<Place>, Obstacle> {
        let Self { snap, volume, request, .. } = *self;
        let place_on = |node: &str| self.placement.new_place(snap, volume, node, &request.node_path, &self.id());
        let is_converted = request.replicated.is_some() && request.node_name.is_empty();
        let changes_disk = request.mode == Mode::Live && (request.node_name == source.node || is_converted);
        if (matches!(request.mode, Mode::Restore { .. }) || changes_disk) && directory != Directory::Lost {
            return place_on(&source.node).map(|place| vec![place]).map_err(Obstacle::Refused);
        }

        let group = pods::group(snap, volume);
        let mut nodes = snap.list::<Node>("");
        nodes.retain(|node| request.node_name.is_empty() || node.name() == request.node_name);
        nodes.retain(|node| directory == Directory::Missing || node.name() != source.node);

        let mut fitting = Vec::new();
        let mut reasons = Vec::new();
        for node in &nodes {
            match self.check_node(node, &group, directory).and_then(|()| place_on(node.name())) {
                Ok(place) => fitting.push((place, node.spec.taints.is_empty())),
                Err(why) => reasons.push(format!("node {}: {why}", node.name())),
            }
        }
        // Future pods may not tolerate a taint.
        let has_untainted = fitting.iter().any(|(_, is_untainted)| *is_untainted);
        fitting.retain(|(_, is_untainted)| *is_untainted || !has_untainted);
        if !fitting.is_empty() {
            return Ok(fitting.into_iter().map(|(place, _)| place).collect());
        }

        reasons.truncate(3);
        let why = match request.node_name.as_str() {
            _ if !reasons.is_empty() => reasons.join("; "),
            "" => "the cluster has no other node".into(),
            name if name == source.node => format!("node {name} is gone or out of service"),
            name => format!("node {name} does not exist"),
        };
        Err(self.refusal(why, directory))
    }

    /// The obstacle for a request that no node fits.
    pub(super) fn refusal(&self, why: String, directory: Directory) -> Obstacle {
        let is_new = self.snap.now().since(self.request.creation_time()) < ARRIVAL_TIME;
        let may_lack_companions = is_new && pods::group(self.snap, self.volume).len() > 1;
        if may_lack_companions { Obstacle::Waiting(why) } else { self.no_target(why, directory) }
    }

    /// A volume without data waits for any node, since nobody may be there to ask again.
    fn no_target(&self, why: String, directory: Directory) -> Obstacle {
        let waits = directory == Directory::Lost && self.request.node_name.is_empty();
        if waits { Obstacle::Waiting(why) } else { Obstacle::Refused(why) }
    }

    pub(super) fn check_node(
        &self,
        node: &ObjectView<Node>,
        group: &[Volume],
        directory: Directory,
    ) -> Result<(), String> {
        let snap = self.snap;
        if !node.is_ready() || node.is_out_of_service() || node.spec.unschedulable {
            return Err("it is not ready, cordoned or out of service".into());
        }
        let class = snap.find::<StorageClass>("", self.volume.class_name());
        if class.is_some_and(|class| !class.allows(&node.meta().labels)) {
            return Err("it is not in the allowedTopologies of the storage class".into());
        }
        let mut users = group.iter().flat_map(|volume| pods::users(snap, volume));
        if let Some(why) = users.find_map(|pod| pods::misfit(snap, &pod, node)) {
            return Err(why);
        }

        let left_behind = group.iter().skip(1).filter(|other| !follows(snap, other, node, directory));
        let names: Vec<&str> =
            left_behind.filter_map(|other| Some(other.spec.claim_ref.as_ref()?.name.as_str())).collect();
        if names.is_empty() {
            return Ok(());
        }
        Err(format!(
            "pods also need the claims {}, which would be on another node: move them together",
            names.join(", ")
        ))
    }

    /// The record with which the request begins.
    pub fn record(&self, route: Route, term: &Term) -> Result<Record, Obstacle> {
        let Self { snap, volume, request, .. } = *self;
        let Route { source, directory, target, backup } = route;

        // An older request may have come back with a snapshot, after it was cancelled and pods wrote on.
        let is_inherited = request.creation_time() <= term.start_time;
        let keeps_old = match request.mode {
            Mode::Live => false,
            Mode::FromBackup => true,
            Mode::Restore { keep_old_data, only_if_missing } => {
                keep_old_data || only_if_missing || is_inherited || directory == Directory::Lost
            }
        };
        // Without the directory, no pod runs that could be stopped twice or stranded.
        let travels = directory == Directory::Present && source.node != target.node;
        let group = if travels { pods::group(snap, volume) } else { Vec::new() };

        let record = Record {
            id: self.id(),
            request: request.object.key().clone(),
            request_uid: request.uid().into(),
            stage: Stage::Copying,
            since: snap.now(),
            start_time: snap.now(),
            source,
            target,
            backup,
            bytes: volume.bytes().unsigned_abs(),
            companions: group.iter().skip(1).map(|other| other.name().to_owned()).collect(),
            grace_seconds: 0,
            is_source_lost: directory == Directory::Lost,
            is_source_missing: directory == Directory::Missing,
            is_filled: false,
            may_be_fenced: false,
            keeps_old,
            keeps_new: false,
            is_discarded: false,
            kept: String::new(),
            failure: String::new(),
        };
        match pods::irreplaceable(snap, volume, &record) {
            Some(why) => Err(Obstacle::Refused(why)),
            None => Ok(record),
        }
    }
}

/// From where to where the data goes.
pub struct Route {
    pub source: Place,
    pub directory: Directory,
    pub target: Place,
    pub backup: Option<Backup>,
}

/// Whether `other` is on the node, is to get there, or is of no use where it is.
fn follows(snap: &Snapshot, other: &Volume, node: &ObjectView<Node>, directory: Directory) -> bool {
    if let Some(record) = active_record(other) {
        return record.target.node == node.name();
    }
    let is_here = is_reachable(other, node);
    match pending_move(snap, other) {
        Some(request) if request.node_name.is_empty() => true,
        Some(request) => request.node_name == node.name(),
        None => is_here || (directory == Directory::Lost && is_lost(snap, &placement::node_of(snap, other))),
    }
}

pub fn pending_move(snap: &Snapshot, volume: &Volume) -> Option<Request> {
    let request = Request::next_for(snap, volume, &records(volume.meta()).ok()?)?;
    (!matches!(request.mode, Mode::Restore { .. })).then_some(request)
}
