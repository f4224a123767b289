//! What the leader tells the nodes of a volume, what it does for the volume's pods, and when it has copies erased. Pure.

use std::time::Duration;

use crate::local_path::{placement, reclaim};
use crate::shared::unlisted::is_cached;
use skiff_client::volumes::matching::is_reachable;
use skiff_client::volumes::{Claim, Volume};
use skiff_client::{ObjectView, Snapshot};
use skiff_failover::lease::{Lease, State};
use skiff_failover::mobility::{could_move_to, names_its_node, selects};
use skiff_failover::suspicion::is_silent;
use skiff_object::Tree;
use skiff_object::kind::PERSISTENT_VOLUME_CLAIM;
use skiff_object::view::{Node, PersistentVolume, PersistentVolumeClaim, Pod, SHUTTING_DOWN};
use skiff_volume_api::backups::{HELD, RelocationPhase, VOLUME_MOVE, VOLUME_RESTORE, VolumeMove};
use skiff_volume_api::handover::Wish;
use skiff_volume_api::relocation::records;
use skiff_volume_api::replicated::{
    Content, Fate, KEPT_SECONDS, Order, Replica, ReplicatedVolume, Retirement, Seat, Spec, Stage, Status,
    cached_incarnation, name_in, name_of,
};

pub enum Step {
    WriteSpec(Spec),
    WriteStatus(Status),
    /// Writes the status that has all copies erased, if the API server confirms that nothing wants them.
    Erase(Status),
    /// Writes the PersistentVolume with the owner as its node.
    FollowOwner(Tree),
    DeletePod(ObjectView<Pod>),
    /// Deletes the object of a volume that has been erased.
    Forget,
}

/// At most one of the steps writes the ReplicatedVolume.
pub fn steps(snap: &Snapshot, volume: &ReplicatedVolume) -> Vec<Step> {
    let status = advised(snap, volume);
    let spec = wanted_spec(snap, volume);
    let has_copies = status.copies.iter().any(|copy| copy.fate != Fate::Kept);

    let own = if status != volume.status {
        Some(Step::WriteStatus(status))
    } else if spec != volume.spec {
        Some(Step::WriteSpec(spec))
    } else if !is_ending(snap, volume) {
        None
    } else if status.record.is_some() {
        Some(Step::Erase(erased(status)))
    } else {
        (!has_copies).then_some(Step::Forget)
    };
    own.into_iter().chain(following_owner(snap, volume).map(Step::FollowOwner)).collect()
}

/// Whether the volume's erasure has been ordered and is due, or has begun.
pub fn is_ending(snap: &Snapshot, volume: &ReplicatedVolume) -> bool {
    let is_due = |it: &Retirement| it.seconds_left == 0 && it.incarnation == cached_incarnation(snap);
    let is_over = volume.spec.retirement.as_ref().is_some_and(is_due) && !may_be_last(snap, volume);
    let is_ordered = volume.object.meta().is_deleting() || is_over;
    volume.status.is_erased() || (is_ordered && !is_wanted(snap, volume) && !is_relocated(snap, volume))
}

pub fn count_down(volume: &ReplicatedVolume, time: Duration) -> Step {
    let mut spec = volume.spec.clone();
    spec.retirement.iter_mut().for_each(|it| it.seconds_left = it.seconds_left.saturating_sub(time.as_secs()));
    Step::WriteSpec(spec)
}

/// The pods that wait on a node which the volume is not about to reach, and whose successors could go to the owner.
pub fn strays(snap: &Snapshot, volume: &ReplicatedVolume) -> Vec<ObjectView<Pod>> {
    let status = &volume.status;
    let owner = status.at(Seat::Owner).and_then(|owner| snap.find::<Node>("", &owner.node));
    let Some(owner) = owner.filter(|_| status.is_served()) else { return Vec::new() };
    // The target of a move is not wanted yet while the old pods are ending.
    let is_target = |node: &str| Wish::of(snap, volume) == Some(Wish::OwnerOn(node.into()));
    let heir = status.at(Seat::Standby).filter(|standby| standby.is_wanted || is_target(&standby.node));
    let heir = heir.map(|standby| standby.node.as_str());

    let mut pods = pods_of(snap, volume);
    pods.retain(|pod| {
        let is_replaced = pod.meta().controller().is_some_and(|it| it.kind != "DaemonSet") && !names_its_node(pod);
        // Fail-over has the pods of a node that is down.
        let is_node_up = snap.find::<Node>("", &pod.spec.node_name).is_some_and(|node| node.is_ready());
        is_replaced
            && is_node_up
            && !pod.is_deleting()
            && Some(&*pod.spec.node_name) != heir
            && could_move_to(pod, &owner)
    });
    pods
}

/// Whether the pod's selectors and its other volumes allow the node. Its taints may be passing.
pub fn is_allowed_on(snap: &Snapshot, pod: &ObjectView<Pod>, node: &ObjectView<Node>) -> bool {
    let claims = pod.spec.volumes.iter().filter_map(|it| it.claim_name(pod.name()));
    let volumes = claims.filter_map(|name| snap.find::<PersistentVolumeClaim>(pod.namespace(), &name)?.volume(snap));
    volumes.filter(|volume| name_of(volume).is_none()).all(|volume| is_reachable(&volume, node)) && selects(pod, node)
}

/// The PersistentVolume that has the volume's files now.
pub fn holder(snap: &Snapshot, volume: &ReplicatedVolume) -> Option<Volume> {
    snap.find::<PersistentVolume>("", &volume.spec.volume_name)
        .filter(|it| name_of(it).as_deref() == Some(volume.name()))
}

fn is_wanted(snap: &Snapshot, volume: &ReplicatedVolume) -> bool {
    holder(snap, volume).is_some_and(|holder| !reclaim::is_unwanted(snap, &holder))
}

/// Whether the claim has got other files, and those are out of reach.
fn may_be_last(snap: &Snapshot, volume: &ReplicatedVolume) -> bool {
    let named = snap.find::<PersistentVolume>("", &volume.spec.volume_name);
    named.filter(|named| !reclaim::is_unwanted(snap, named)).is_some_and(|named| {
        let is_node_up = snap.find::<Node>("", &placement::node_of(snap, &named)).is_some_and(|node| node.is_ready());
        !is_node_up || ReplicatedVolume::of(snap, &named).is_some_and(|successor| !successor.status.is_served())
    })
}

/// Whether a move or a restore that has not switched yet reads or fills the volume.
fn is_relocated(snap: &Snapshot, volume: &ReplicatedVolume) -> bool {
    let Some(named) = snap.find::<PersistentVolume>("", &volume.spec.volume_name) else { return false };
    let Ok(records) = records(named.meta()) else { return true };
    let mut places = records.iter().flat_map(|record| [&record.source, &record.target]);
    places.any(|place| name_in(place.path.as_ref()) == Some(volume.name()))
}

/// The pods that have the volume or wait for it.
fn pods_of(snap: &Snapshot, volume: &ReplicatedVolume) -> Vec<ObjectView<Pod>> {
    let claim = holder(snap, volume).and_then(|holder| holder.spec.claim_ref.clone());
    let pods = claim.into_iter().flat_map(|claim| snap.pods_with_claim(&claim.namespace, &claim.name));
    pods.filter(|pod| !pod.is_terminal()).collect()
}

fn advised(snap: &Snapshot, volume: &ReplicatedVolume) -> Status {
    let old = &volume.status;
    let pods = pods_of(snap, volume);
    let heir = old.at(Seat::Standby).filter(|standby| old.is_paired() && is_heir(snap, volume, standby, &pods));
    // A restored record may call copies current that are not.
    let is_safe = old.is_paired() && old.record.as_ref().is_some_and(|it| it.incarnation == cached_incarnation(snap));

    let mut status = old.clone();
    for copy in &mut status.copies {
        copy.is_gone = copy.fate == Fate::Current && is_gone(snap, &copy.node, old, &pods);
        copy.is_wanted = heir.is_some_and(|heir| heir.id == copy.id);
        if copy.fate == Fate::Replaced && is_safe {
            copy.retire(Fate::Erased);
        }
    }
    status.copies.retain(|copy| match copy.fate {
        Fate::Current | Fate::Replaced => true,
        Fate::Kept => copy.report.content != Content::Missing,
        // If the machine joins again, its directory is reported as an orphan.
        Fate::Erased => copy.report.content != Content::Missing && snap.find::<Node>("", &copy.node).is_some(),
    });

    let has_room = |seat| old.at(seat).is_some_and(|copy| copy.report.reserved_bytes >= volume.spec.bytes);
    if has_room(Seat::Owner) && has_room(Seat::Standby) {
        status.bytes = status.bytes.max(volume.spec.bytes);
    }
    // After a restore, the file system may be larger than the record knows, and a new copy has to hold it.
    status.bytes = status.bytes.max(status.filesystem_bytes);
    status.chosen = old.chosen.filter(|_| old.stage() == Some(Stage::Alone) && !old.is_served());
    status
}

/// A node with a pod of the volume counts only when it is fenced, because the pod has other effects than its writes.
/// A pod that cannot go to the standby is not fenced, and a takeover would only end it. So such a pod keeps the volume
/// until it has a successor that can go there.
fn is_gone(snap: &Snapshot, name: &str, status: &Status, pods: &[ObjectView<Pod>]) -> bool {
    let Some(node) = snap.find::<Node>("", name) else { return true };
    // A takeover would drop what stopped pods have left in the page cache, which the owner is about to write and hand over.
    let is_shutting_down =
        node.condition("Ready").is_some_and(|it| it.status == "False" && it.message.contains(SHUTTING_DOWN));
    let is_handing_over = is_shutting_down && name == status.owner_node;
    let is_down = is_silent(&node) || !(node.is_ready() || is_handing_over);
    let (own, others): (Vec<_>, Vec<_>) = pods.iter().partition(|pod| pod.spec.node_name == name);

    let standby = snap.find::<Node>("", &status.standby_node).filter(|_| name == status.owner_node);
    let may_follow = |pod: &&ObjectView<Pod>| standby.as_ref().is_none_or(|standby| is_allowed_on(snap, pod, standby));
    let has_successor = standby.is_some() && others.iter().any(|pod| !pod.is_deleting() && may_follow(pod));

    let are_pods_over = match Lease::of(node.object()).map(|lease| lease.state) {
        Some(State::Fenced) => has_successor || own.iter().any(may_follow),
        // No fence will come for an idle lease. The pods of a machine that answers go on while its skiff is stopped.
        Some(State::Idle) => has_successor && is_silent(&node),
        Some(State::Held | State::Revoked) | None => false,
    };
    node.is_out_of_service() || (is_down && (own.is_empty() || are_pods_over))
}

fn is_heir(snap: &Snapshot, volume: &ReplicatedVolume, standby: &Replica, pods: &[ObjectView<Pod>]) -> bool {
    let owner = &volume.status.owner_node;
    let is_held = holder(snap, volume).is_none_or(|holder| holder.meta().annotation(HELD).is_some());
    if is_held || pods.iter().any(|pod| pod.spec.node_name == *owner) {
        return false;
    }

    let is_open = |name: &str| snap.find::<Node>("", name).is_some_and(|it| it.is_ready() && !it.spec.unschedulable);
    let is_drained = snap.find::<Node>("", owner).is_some_and(|node| node.spec.unschedulable);
    match Wish::of(snap, volume) {
        Some(Wish::OwnerOn(node)) => node == standby.node,
        Some(Wish::AwayFrom(_)) => false,
        Some(Wish::CopyOn(_)) | None => {
            pods.iter().any(|pod| pod.spec.node_name == standby.node && !pod.is_deleting())
                || (is_drained && is_open(&standby.node))
        }
    }
}

fn wanted_spec(snap: &Snapshot, volume: &ReplicatedVolume) -> Spec {
    let mut spec = volume.spec.clone();
    let incarnation = cached_incarnation(snap);
    if let Some(claim) = holder(snap, volume).and_then(|holder| holder.spec.claim_ref.clone()) {
        spec.claim = format!("{}/{}", claim.namespace, claim.name);
        spec.order = None;
    }
    if is_wanted(snap, volume) && !volume.status.is_erased() {
        spec.retirement = None;
    }

    // After a restore, pods may have had the volume although its order says otherwise. It then stays until a person erases it.
    spec.order.take_if(|order| order.incarnation != incarnation);
    if spec.order.take_if(|order| has_ended(snap, order, &volume.spec) && !is_relocated(snap, volume)).is_some() {
        let seconds_left = if volume.status.filesystem_bytes == 0 { 0 } else { KEPT_SECONDS };
        spec.retirement = Some(Retirement { seconds_left, incarnation: incarnation.clone(), volume: None });
    }

    if let Some(retirement) = spec.retirement.as_mut().filter(|it| it.incarnation != incarnation) {
        retirement.seconds_left = KEPT_SECONDS;
        retirement.incarnation = incarnation;
    }
    spec
}

fn has_ended(snap: &Snapshot, order: &Order, spec: &Spec) -> bool {
    let object = snap.object(&order.key).filter(|object| object.meta().uid() == order.uid);
    if PERSISTENT_VOLUME_CLAIM.is(order.key.resource()) {
        return object
            .and_then(Claim::new)
            .is_none_or(|claim| !["", &*spec.volume_name].contains(&&*claim.spec.volume_name));
    }

    // A VolumeRestore has the same status.
    let is_over = |object| VolumeMove::read(object).is_ok_and(|it| it.status.phase >= RelocationPhase::Completed);
    is_cached(snap, &VOLUME_MOVE) && is_cached(snap, &VOLUME_RESTORE) && object.is_none_or(is_over)
}

fn erased(mut status: Status) -> Status {
    status.copies.iter_mut().filter(|copy| copy.fate != Fate::Kept).for_each(|copy| copy.retire(Fate::Erased));
    Status { record: None, ..status }
}

fn following_owner(snap: &Snapshot, volume: &ReplicatedVolume) -> Option<Tree> {
    let holder = holder(snap, volume)?;
    let place = volume.place()?;
    let is_there = snap.find::<Node>("", &place.node).is_none_or(|node| is_reachable(&holder, &node));
    if is_there && placement::node_of(snap, &holder) == place.node {
        return None;
    }

    let mut tree = holder.object().tree();
    placement::switch(snap, &holder, &mut tree, &place);
    (tree != holder.object().tree()).then_some(tree)
}
