//! One scheduling cycle: filter, score, select.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::cluster::Cluster;
use super::devices::allocation::Reservation;
use super::framework::{CycleState, FilterFailure, Rejection, SCORES};
use super::info::{NodeInfo, PodRef};
use super::plugins::devices;
use super::prebind::Binding;
use skiff_client::devices::Claim;

pub enum Decision {
    /// The claims in `bindings` must be bound, and the `reservations` written, before the pod is bound.
    Place {
        node: String,
        bindings: Vec<Binding>,
        reservations: Vec<Reservation>,
        next_start: usize,
    },
    Refused(Diagnosis),
}

/// Why a pod is unschedulable.
#[derive(Debug, Default)]
pub struct Diagnosis {
    pub total: usize,
    /// A reason that applies to all nodes.
    pub general: Option<Rejection>,
    pub nodes: Vec<(String, FilterFailure)>,
    /// A ResourceClaim of the pod whose allocation is in its way.
    pub to_deallocate: Option<Claim>,
}

/// Smaller clusters have all their nodes evaluated.
const SAMPLE_MIN: usize = 100;

/// The number of feasible nodes to find: a percentage that shrinks as the cluster grows.
fn enough(total: usize) -> usize {
    if total <= SAMPLE_MIN {
        return total;
    }
    let percent = 50usize.saturating_sub(total / 125).max(5);
    (total * percent / 100).max(SAMPLE_MIN)
}

/// Selects a node. The search begins at `start`, so that all nodes are considered over time. `tie` breaks ties.
pub fn schedule(cluster: &Cluster, pod: &PodRef, start: usize, tie: u64) -> Decision {
    let total = cluster.len();
    let attempt = match CycleState::new(pod, cluster) {
        Ok(attempt) => attempt,
        Err(why) => return refuse(cluster, pod, Some(why), Vec::new()),
    };
    if let Some(info) = nominated_node(&attempt).filter(|info| fits(&attempt, info).is_ok()) {
        return place(&attempt, info, start);
    }
    let wanted = enough(total);
    let (mut fitting, mut refused, mut seen) = (Vec::new(), Vec::new(), 0);
    for (_, info) in cluster.nodes_from(start) {
        seen += 1;
        match fits(&attempt, info) {
            Ok(()) => fitting.push(info),
            Err(failure) => refused.push((info.name.clone(), failure)),
        }
        if fitting.len() >= wanted {
            break;
        }
    }
    if let Some(why) = attempt.devices.as_ref().and_then(|devices| devices.selector_error()) {
        return refuse(cluster, pod, Some(why), Vec::new());
    }
    match choose(&attempt, &fitting, tie) {
        Some(info) => place(&attempt, info, (start + seen) % total.max(1)),
        None => refuse(cluster, pod, None, refused),
    }
}

fn place(attempt: &CycleState, info: &NodeInfo, next_start: usize) -> Decision {
    // The node has passed the filter that asks the same question.
    let bindings = info.node.as_ref().and_then(|node| attempt.volumes.bindings(attempt.cluster, node).ok());
    let reservations = attempt.devices.as_ref().and_then(|devices| devices.reservations(attempt, info).ok());
    Decision::Place {
        node: info.name.clone(),
        bindings: bindings.unwrap_or_default(),
        reservations: reservations.map(|all| all.to_vec()).unwrap_or_default(),
        next_start,
    }
}

fn refuse(
    cluster: &Cluster,
    pod: &PodRef,
    general: Option<Rejection>,
    nodes: Vec<(String, FilterFailure)>,
) -> Decision {
    let by_devices = nodes.iter().filter(|(_, failure)| failure.plugin == devices::NAME);
    let to_deallocate = devices::to_deallocate(pod, cluster, by_devices.map(|(name, _)| name.as_str()));
    Decision::Refused(Diagnosis { total: cluster.len(), general, nodes, to_deallocate })
}

fn nominated_node<'a>(attempt: &CycleState<'a>) -> Option<&'a NodeInfo> {
    attempt.cluster.node(&attempt.pod.pod.status.nominated_node_name).filter(|info| info.node.is_some())
}

/// Whether the pod fits both with and without the node's nominated pods.
pub fn fits(attempt: &CycleState, info: &NodeInfo) -> Result<(), FilterFailure> {
    let priority = attempt.pod.pod.priority();
    let promised = attempt.cluster.nominated(&info.name).iter();
    let mut promised =
        promised.filter(|other| other.pod.priority() >= priority && other.uid() != attempt.pod.uid()).peekable();
    if promised.peek().is_some() {
        let mut fuller = info.clone();
        promised.for_each(|other| fuller.add(other.clone()));
        attempt.check(&fuller)?;
    }
    attempt.check(info)
}

fn choose<'n>(attempt: &CycleState, fitting: &[&'n NodeInfo], tie: u64) -> Option<&'n NodeInfo> {
    if fitting.len() <= 1 {
        return fitting.first().copied();
    }
    let mut totals = vec![0i64; fitting.len()];
    for score in SCORES {
        if let Some(rated) = (score.rate)(attempt, fitting) {
            totals.iter_mut().zip(rated).for_each(|(total, rated)| *total += score.weight * rated);
        }
    }
    let best = *totals.iter().max()?;
    let equals: Vec<usize> = (0..fitting.len()).filter(|index| totals[*index] == best).collect();
    equals.get((tie % equals.len() as u64) as usize).map(|index| fitting[*index])
}

impl Diagnosis {
    /// The plugins that rejected at least one node.
    pub fn plugins(&self) -> Vec<&'static str> {
        let mut names: Vec<_> = self.nodes.iter().map(|(_, failure)| failure.plugin).collect();
        names.extend(self.general.iter().map(|rejection| rejection.plugin));
        names.sort_unstable();
        names.dedup();
        names
    }

    /// The message for the pod's condition. `preemption` says why preemption did not help.
    pub fn message(&self, preemption: Option<&str>) -> String {
        if self.total == 0 {
            return "no nodes available to schedule pods".into();
        }
        let why = match &self.general {
            Some(general) => general.message.clone(),
            None => histogram(self.nodes.iter().flat_map(|(_, failure)| &failure.reasons)),
        };
        let claims = match self.to_deallocate {
            Some(_) => "deallocation of ResourceClaim completed",
            None => "no new claims to deallocate",
        };
        let preemption = preemption.map(|why| format!(" {claims}, preemption: {why}"));
        format!("0/{} nodes are available: {why}.{}", self.total, preemption.unwrap_or_default())
    }
}

/// `2 Insufficient cpu, 1 Too many pods`.
pub fn histogram<'r>(reasons: impl Iterator<Item = &'r Cow<'static, str>>) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    reasons.for_each(|reason| *counts.entry(reason).or_default() += 1);
    let mut parts: Vec<String> = counts.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    parts.sort();
    parts.join(", ")
}
