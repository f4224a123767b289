//! Whether a node reaches the devices that a pod's claims have, and has devices for the others.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use crate::cluster::Cluster;
use crate::devices::allocation::{Reservation, Source};
use crate::devices::extended::{self, Backed, NewClaim};
use crate::devices::readiness;
use crate::devices::requests::ClaimRequests;
use crate::devices::search::{AllocationError, Allocator};
use crate::framework::{CycleState, Refusal, Rejection, normalize};
use crate::info::{NodeInfo, PodRef};
use crate::prebind::Progress;
use skiff_client::ObjectView;
use skiff_client::devices::{Claim, UnusableClaim};
use skiff_object::view::{ClaimConsumer, Node, Pod, ResourceClaim};

pub const NAME: &str = "DynamicResources";
/// The API's limit for `status.reservedFor`.
const CONSUMERS_MAX: usize = 256;

/// The claims of a pod, for one scheduling cycle.
pub struct PodDevices {
    allocated: Vec<Claim>,
    open: Vec<(Claim, ClaimRequests)>,
    extended: Vec<Backed>,
    allocator: Allocator,
    /// By node. Filter, score and binding all need it.
    found: RefCell<HashMap<String, Outcome>>,
}

type Outcome = Result<Rc<[Reservation]>, AllocationError>;

/// Why no node can take the pod.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    #[error(transparent)]
    Unusable(#[from] UnusableClaim),
    #[error(transparent)]
    Invalid(#[from] AllocationError),
    #[error("resourceclaim {0:?} is being deleted")]
    Deleting(String),
    #[error("resource claim {0} is in the process of being allocated")]
    InFlight(String),
    #[error("resourceclaim {0:?} is in use by {CONSUMERS_MAX} pods")]
    Full(String),
    #[error("resourceclaim {0:?} is left from an earlier attempt")]
    LeftOver(String),
}

impl PodDevices {
    /// `None` for a pod without claims.
    pub fn of(info: &PodRef, cluster: &Cluster) -> Result<Option<Rc<Self>>, ClaimError> {
        let pod = &info.pod;
        let snap = &cluster.snap;
        let requested = info.requests.others.iter().filter(|(_, count)| **count > 0);
        let extended: Vec<Backed> = requested.filter_map(|(resource, _)| extended::class_of(snap, resource)).collect();
        if !info.requests.others.is_empty() {
            let key = extended::claim_key(pod);
            if snap.object(&key).is_some() || cluster.assumed_claims.contains(&key) {
                return Err(ClaimError::LeftOver(key.name().into()));
            }
        }
        if extended.is_empty() && pod.spec.resource_claims.is_empty() {
            return Ok(None);
        }

        let mut allocated = Vec::new();
        let mut open = Vec::new();
        for claim in claims_of(pod, cluster)? {
            let name = claim.name().to_owned();
            if claim.is_deleting() {
                return Err(ClaimError::Deleting(name));
            }
            if cluster.assumed_claims.contains(claim.key()) {
                return Err(ClaimError::InFlight(name));
            }
            if claim.status.reserved_for.len() >= CONSUMERS_MAX && !claim.is_reserved_for(pod.uid()) {
                return Err(ClaimError::Full(name));
            }
            match &claim.status.allocation {
                Some(_) => allocated.push(claim),
                None => open.push((claim.clone(), ClaimRequests::new(snap, &name, claim.spec.devices.clone())?)),
            }
        }
        let allocator = Allocator::new(cluster);
        Ok(Some(Rc::new(Self { allocated, open, extended, allocator, found: RefCell::default() })))
    }

    /// Whether a claim stands in for the resource on this node, because no device plugin offers it.
    pub(crate) fn provides(&self, resource: &str, info: &NodeInfo) -> bool {
        let has_plugin = info.allocatable.others.get(resource).is_some_and(|count| *count > 0);
        !has_plugin && self.extended.iter().any(|backed| backed.resource == resource)
    }

    pub(crate) fn reservations(&self, attempt: &CycleState, info: &NodeInfo) -> Outcome {
        let mut found = self.found.borrow_mut();
        found.entry(info.name.clone()).or_insert_with(|| self.search(attempt, info)).clone()
    }

    /// A selector that fails on one node is a mistake, which placing the pod on another would hide.
    pub(crate) fn selector_error(&self) -> Option<Rejection> {
        let found = self.found.borrow();
        let errors = found.values().filter_map(|outcome| outcome.as_ref().err());
        let message =
            errors.filter(|error| matches!(error, AllocationError::Runtime { .. })).map(ToString::to_string).min()?;
        Some(Rejection { plugin: NAME, message })
    }

    fn search(&self, attempt: &CycleState, info: &NodeInfo) -> Outcome {
        let CycleState { pod, cluster, .. } = attempt;
        let node = info.node.as_ref().ok_or(AllocationError::NoFit)?;
        let mut open: Vec<_> =
            self.open.iter().map(|(claim, _)| (claim.key().clone(), Source::Existing(claim.clone()))).collect();
        let mut requests: Vec<&ClaimRequests> = self.open.iter().map(|(_, requests)| requests).collect();

        let extended: Vec<&Backed> = self.extended.iter().filter(|it| self.provides(&it.resource, info)).collect();
        let extended_requests;
        if !extended.is_empty() {
            let key = extended::claim_key(&pod.pod);
            let claim = NewClaim::new(&pod.pod, &extended);
            extended_requests = ClaimRequests::new(&cluster.snap, key.name(), claim.spec.clone())?;
            requests.push(&extended_requests);
            open.push((key, Source::New(claim)));
        }

        let allocations =
            if requests.is_empty() { Vec::new() } else { self.allocator.allocate(cluster, node, &requests)? };
        let new = open.into_iter().zip(allocations);
        let new = new.map(|((key, source), allocation)| Reservation { key, source, allocation: Some(allocation) });
        let kept = |claim: &Claim| Reservation {
            key: claim.key().clone(),
            source: Source::Existing(claim.clone()),
            allocation: None,
        };
        Ok(self.allocated.iter().map(kept).chain(new).collect())
    }
}

/// Each once, however often the pod names it.
fn claims_of(pod: &ObjectView<Pod>, cluster: &Cluster) -> Result<Vec<Claim>, UnusableClaim> {
    let mut claims: Vec<Claim> = Vec::new();
    for name in pod.resource_claims() {
        let claim = cluster.snap.resource_claim(pod, name)?;
        claims.extend(claim.filter(|claim| claims.iter().all(|known| known.key() != claim.key())));
    }
    Ok(claims)
}

fn is_usable_on(claim: &Claim, node: &ObjectView<Node>, cluster: &Cluster) -> bool {
    let selector = claim.status.allocation.as_ref().and_then(|allocation| allocation.node_selector.as_ref());
    let has_failed = matches!(readiness::of(claim, cluster.now()), Progress::Failed(_));
    !has_failed && selector.is_none_or(|selector| selector.matches(&node.meta().labels, node.name()))
}

pub fn has_devices(attempt: &CycleState, info: &NodeInfo) -> Result<(), Refusal> {
    let (Some(devices), Some(node)) = (&attempt.devices, &info.node) else { return Ok(()) };
    if !devices.allocated.iter().all(|claim| is_usable_on(claim, node, attempt.cluster)) {
        return Err(Refusal::unresolvable("resourceclaim not available on the node"));
    }
    let refusal = |error: AllocationError| Refusal { reasons: vec![error.to_string().into()], resolvable: false };
    devices.reservations(attempt, info).map(drop).map_err(refusal)
}

/// Prefers the nodes that serve earlier subrequests.
pub fn most_preferred(attempt: &CycleState, nodes: &[&NodeInfo]) -> Option<Vec<i64>> {
    let devices = attempt.devices.as_ref()?;
    let rate = |info: &&NodeInfo| {
        let sum = |all: Rc<[Reservation]>| all.iter().filter_map(|it| Some(it.allocation.as_ref()?.preference)).sum();
        devices.reservations(attempt, info).map_or(0, sum)
    };
    Some(normalize(nodes.iter().map(rate).collect(), false))
}

/// A claim that nobody uses, and whose allocation keeps the pod from one of the nodes that this plugin has refused.
pub fn to_deallocate<'n>(pod: &PodRef, cluster: &Cluster, refused: impl Iterator<Item = &'n str>) -> Option<Claim> {
    let snap = &cluster.snap;
    // A pod that gave up its node keeps its reservation.
    let only_waits = |consumer: &ClaimConsumer| {
        let waiting = snap.find::<Pod>(pod.pod.namespace(), &consumer.name).filter(|it| it.uid() == consumer.uid);
        consumer.is_pod()
            && !cluster.is_placed(&consumer.uid)
            && waiting.is_some_and(|it| !it.is_scheduled() && it.spec.scheduler_name == pod.pod.spec.scheduler_name)
    };
    let is_idle = |claim: &Claim| {
        !cluster.assumed_claims.contains(claim.key()) && claim.status.reserved_for.iter().all(only_waits)
    };

    let left_over = snap.get::<ResourceClaim>(&extended::claim_key(&pod.pod));
    if let Some(claim) = left_over.filter(|claim| claim.meta().is_controlled_by(pod.uid())) {
        return Some(claim).filter(|claim| !claim.is_deleting() && is_idle(claim));
    }

    let nodes: Vec<_> = refused.filter_map(|name| cluster.node(name)?.node.as_ref()).collect();
    let is_in_the_way = |claim: &Claim| {
        claim.status.allocation.is_some() && nodes.iter().any(|node| !is_usable_on(claim, node, cluster))
    };
    claims_of(&pod.pod, cluster).ok()?.into_iter().find(|claim| is_in_the_way(claim) && is_idle(claim))
}
