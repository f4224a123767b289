//! Which volumes need a node for a copy, and which nodes suit them. Pure.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use super::steering::{holder, is_allowed_on, is_ending};
use skiff_client::{ObjectView, Snapshot};
use skiff_failover::lease::Lease;
use skiff_failover::mobility::tolerates;
use skiff_object::view::{AUTONOMOUS_LABEL, Node, Pod, StorageClass};
use skiff_volume_api::handover::Wish;
use skiff_volume_api::replicated::{
    COPIES_DIR, Condition, Content, CopyId, Fate, Record, Replica, ReplicatedVolume, Seat, Stage, Status,
    cached_incarnation, directory_name,
};

/// Other users of DRBD have ports from 7000 on. NodePorts and the kernel's own choices lie above these.
const PORTS: Range<u16> = 28_100..29_100;
const REPLACE_AFTER_SECONDS: u64 = 600;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// The volume is new.
    BothCopies,
    /// The standby is gone, or has had no node yet.
    Standby,
    /// A move or the pods need the standby on this node, or with `None` on any other.
    MovedStandby(Option<String>),
}

/// A node that has agreed to take a copy.
#[derive(Clone, Debug)]
pub struct Site {
    pub node: String,
    /// Its directory for volumes.
    pub base: String,
}

/// The better node is the greater one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    /// It has a copy of another volume of the same pods, and is the owner of that one.
    has_companion: (bool, bool),
    is_first_node: bool,
    fits_pods: bool,
    is_another_node: bool,
    /// Future pods may not tolerate a taint.
    is_untainted: bool,
}

/// Whether the time until the standby's replacement runs.
pub fn is_degraded(status: &Status) -> bool {
    let is_catching_up = status.stage() == Some(Stage::Joining)
        && status.at(Seat::Standby).is_some_and(|standby| standby.report.resync_percent.is_some());
    status.is_served() && !status.is_paired() && !is_catching_up
}

/// The volume has been degraded for `degraded_for`.
pub fn need(snap: &Snapshot, volume: &ReplicatedVolume, degraded_for: Duration) -> Option<Need> {
    let status = &volume.status;
    if volume.spec.retirement.is_some() || is_ending(snap, volume) {
        return None;
    }
    if status.record.is_none() {
        return Some(Need::BothCopies);
    }
    if !status.is_served() {
        return None;
    }

    let Some(standby) = status.at(Seat::Standby) else { return Some(Need::Standby) };
    match Wish::of(snap, volume) {
        Some(Wish::CopyOn(node)) if status.seat_on(&node).is_none() => return Some(Need::MovedStandby(Some(node))),
        Some(Wish::AwayFrom(node)) if standby.node == node => return Some(Need::MovedStandby(None)),
        None if let Some(node) =
            better_standby(snap, volume).filter(|_| status.is_paired() || standby.is_dismissed) =>
        {
            return Some(Need::MovedStandby(Some(node)));
        }
        _ => (),
    }
    let is_given_up = snap.find::<Node>("", &standby.node).is_none_or(|node| node.is_out_of_service());
    let is_late = degraded_for.as_secs() >= volume.spec.replace_after_seconds.unwrap_or(REPLACE_AFTER_SECONDS);
    (is_degraded(status) && (is_given_up || is_late)).then_some(Need::Standby)
}

/// A node without a copy that the pods need: they can run on neither of its nodes, or another volume of theirs is there.
fn better_standby(snap: &Snapshot, volume: &ReplicatedVolume) -> Option<String> {
    // During a conversion, the pods still have the local volume, which ties them to its node.
    holder(snap, volume)?;
    let pods = pods_of(snap, volume);
    let suits = |name: &str| snap.find::<Node>("", name).is_some_and(|it| pods.iter().all(|pod| fits(snap, pod, &it)));
    let nodes_of = |it: &ReplicatedVolume| [it.status.owner_node.clone(), it.status.standby_node.clone()];

    if pods.iter().any(|pod| !pod.is_scheduled()) && !nodes_of(volume).iter().any(|node| suits(node)) {
        let mut nodes = snap.list::<Node>("");
        nodes.retain(|node| check(snap, volume, node).is_ok() && suits(node.name()));
        return nodes.first().map(|node| node.name().to_owned());
    }

    // The order of the names keeps two volumes from following each other.
    let lead = companions(snap, volume, &pods).into_iter().min_by_key(|it| it.name().to_owned())?;
    let is_settled = lead.status.is_paired() && lead.status.copies.iter().all(|copy| !copy.is_dismissed);
    if lead.name() > volume.name() || !is_settled || !nodes_of(&lead).iter().any(|node| suits(node)) {
        return None;
    }
    // If only the standby is on one of those nodes, the pods go there, and it becomes the owner.
    let is_on_its_way = lead.status.seat_on(&volume.status.standby_node).is_some();
    nodes_of(&lead).into_iter().find(|node| volume.status.seat_on(node).is_none()).filter(|_| !is_on_its_way)
}

fn pods_of(snap: &Snapshot, volume: &ReplicatedVolume) -> Vec<ObjectView<Pod>> {
    let (namespace, claim) = volume.claim();
    let mut pods = snap.pods_with_claim(namespace, claim);
    pods.retain(|pod| !pod.is_terminal());
    pods
}

/// Each node that is of interest, with its rank or with the reason against it. The best one comes first.
pub fn candidates(snap: &Snapshot, volume: &ReplicatedVolume, need: &Need) -> Vec<(String, Result<Rank, String>)> {
    let status = &volume.status;
    let standby = status.at(Seat::Standby);
    // A node whose disk was replaced can take the copy again.
    let is_emptied = *need == Need::Standby && standby.is_some_and(|it| it.report.condition == Some(Condition::Lost));
    let is_of_interest = |name: &str| match (status.seat_on(name), need) {
        (Some(Seat::Owner), _) => false,
        (Some(Seat::Standby), _) => is_emptied,
        (None, Need::MovedStandby(Some(node))) => node == name,
        (None, Need::BothCopies | Need::Standby | Need::MovedStandby(None)) => true,
    };

    let pods = pods_of(snap, volume);
    let companions = companions(snap, volume, &pods);
    let rank = |node: &ObjectView<Node>| {
        let has = |seat: Option<Seat>| {
            companions
                .iter()
                .filter_map(|other| other.status.seat_on(node.name()))
                .any(|it| seat.is_none_or(|seat| seat == it))
        };
        Rank {
            has_companion: (has(None), has(Some(Seat::Owner))),
            is_first_node: *need == Need::BothCopies && node.name() == volume.spec.first_node,
            fits_pods: pods.iter().all(|pod| fits(snap, pod, node)),
            is_another_node: status.seat_on(node.name()).is_none(),
            is_untainted: node.spec.taints.is_empty(),
        }
    };

    let nodes = snap.list::<Node>("").into_iter().filter(|node| is_of_interest(node.name()));
    let mut found =
        Vec::from_iter(nodes.map(|it| (it.name().to_owned(), check(snap, volume, &it).map(|()| rank(&it)))));
    found.sort_by_key(|(_, rank)| Reverse(rank.as_ref().ok().copied()));
    found
}

fn check(snap: &Snapshot, volume: &ReplicatedVolume, node: &ObjectView<Node>) -> Result<(), String> {
    let class = snap.find::<StorageClass>("", &volume.spec.storage_class_name);
    let why = if node.meta().label(AUTONOMOUS_LABEL) == Some("true") {
        "it is autonomous"
    } else if Lease::of(node.object()).is_none() {
        "fail-over is off, which needs three votes and `skiff config set failover=true`"
    } else if !node.is_ready() || node.is_out_of_service() || node.spec.unschedulable {
        "it is not ready, cordoned or out of service"
    } else if class.is_some_and(|class| !class.allows(&node.meta().labels)) {
        "it is not in the allowedTopologies of the storage class"
    } else {
        return Ok(());
    };
    Err(why.into())
}

fn fits(snap: &Snapshot, pod: &ObjectView<Pod>, node: &ObjectView<Node>) -> bool {
    is_allowed_on(snap, pod, node) && tolerates(pod, &node.spec.taints)
}

/// The other volumes of the pods. A pod fails over only if all its volumes have a copy on the same second node.
fn companions(snap: &Snapshot, volume: &ReplicatedVolume, pods: &[ObjectView<Pod>]) -> Vec<ReplicatedVolume> {
    let of_pod = |pod: &ObjectView<Pod>| {
        Vec::from_iter(
            pod.spec
                .volumes
                .iter()
                .filter_map(|it| Some(format!("{}/{}", pod.namespace(), it.claim_name(pod.name())?))),
        )
    };
    let claims = BTreeSet::from_iter(pods.iter().flat_map(of_pod));
    let mut others = ReplicatedVolume::all(snap);
    others.retain(|it| {
        it.spec.claim != volume.spec.claim && claims.contains(&it.spec.claim) && it.spec.retirement.is_none()
    });
    others
}

/// The status of a new volume. The numbers are random, and so is the key.
pub fn placed(
    snap: &Snapshot,
    volume: &ReplicatedVolume,
    sites: [Site; 2],
    numbers: [u64; 3],
    key: String,
) -> Result<Status, String> {
    let taken = BTreeSet::from_iter(ReplicatedVolume::all(snap).iter().map(|other| other.status.port));
    let port = PORTS.clone().find(|port| !taken.contains(port));
    let port = port.ok_or_else(|| format!("a cluster has at most {} replicated volumes", PORTS.len()))?;

    let ids = [CopyId(numbers[0]), CopyId(numbers[1])];
    Ok(Status {
        port,
        key,
        record: Some(Record::new(cached_incarnation(snap), ids, numbers[2])),
        copies: sites.into_iter().zip(ids).map(|(site, id)| site.copy(volume, id)).collect(),
        bytes: volume.spec.bytes,
        comparison_time: Some(snap.now()),
        ..Status::default()
    })
}

/// The status with a new standby, or with the present one asked to leave if the record still relies on it.
pub fn with_standby(snap: &Snapshot, volume: &ReplicatedVolume, need: &Need, site: Site, id: CopyId) -> Status {
    let mut status = Status { message: String::new(), ..volume.status.clone() };
    let old = status.at(Seat::Standby).map(|standby| standby.id);
    // Of several replaced copies, only the first has ever been complete.
    let has_spare = status.copies.iter().any(|copy| copy.fate == Fate::Replaced);

    let record = status.record.as_ref().and_then(|record| record.with_new_standby(&cached_incarnation(snap), id));
    if let Some(old) = old.and_then(|old| status.copy_mut(old)) {
        match record {
            Some(_) if has_spare || old.report.content == Content::Missing => old.retire(Fate::Erased),
            Some(_) => old.retire(Fate::Replaced),
            None => old.is_dismissed = matches!(need, Need::MovedStandby(_)),
        }
    }
    if record.is_some() {
        status.record = record;
        status.copies.push(site.copy(volume, id));
    }
    status
}

/// The status of a volume that needs no node, or gets none for the reason in `message`.
pub fn unchanged(status: &Status, message: String) -> Status {
    let mut status = Status { message, ..status.clone() };
    status.copies.iter_mut().for_each(|copy| copy.is_dismissed = false);
    status
}

/// The retired volumes with a copy on `node`. The first has the least time left.
pub fn retired_on(snap: &Snapshot, node: &str) -> Vec<ReplicatedVolume> {
    let mut retired = ReplicatedVolume::all(snap);
    retired.retain(|it| it.spec.retirement.is_some() && it.status.copies.iter().any(|copy| copy.node == node));
    retired.sort_by_key(|it| it.spec.retirement.as_ref().map(|retirement| retirement.seconds_left));
    retired
}

impl Site {
    pub fn directory(&self) -> String {
        format!("{}/{COPIES_DIR}", self.base)
    }

    fn copy(self, volume: &ReplicatedVolume, id: CopyId) -> Replica {
        let path = format!("{}/{}", self.directory(), directory_name(volume.name(), id));
        Replica::new(id, self.node, path)
    }
}
