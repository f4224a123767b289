//! One scheduling cycle: filter, score, select.
//!
//! A cycle that finds a node looks at a bounded sample of the nodes that the pod selects. Only a refusal reads all of
//! them, to say why.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::cluster::Cluster;
use super::config::Profile;
use super::devices::allocation::Reservation;
use super::framework::{CycleState, FilterFailure, NODE_AFFINITY, Rejection, VOLUME_BINDING};
use super::info::{NodeId, NodeInfo, PodRef};
use super::plugins::devices;
use super::prebind::Binding;
use super::topology::NodeSet;
use skiff_client::devices::Claim;
use skiff_object::view::NodeTerm;

pub enum Decision {
    /// The claims in `bindings` must be bound, and the `reservations` written, before the pod is bound.
    Place {
        node: String,
        bindings: Vec<Binding>,
        reservations: Vec<Reservation>,
    },
    Refused(Diagnosis),
}

/// Why a pod is unschedulable.
#[derive(Debug, Default)]
pub struct Diagnosis {
    pub total: usize,
    /// A reason that applies to all nodes.
    pub general: Option<Rejection>,
    pub nodes: Vec<(NodeId, FilterFailure)>,
    /// How many nodes were left out because the pod names others.
    pub unnamed: usize,
    /// A ResourceClaim of the pod whose allocation is in its way.
    pub to_deallocate: Option<Claim>,
}

/// The result of a search, which extenders may change before a node is selected.
#[derive(Default)]
pub struct Feasible {
    /// With the points that extenders have given.
    pub nodes: Vec<(NodeId, i64)>,
    /// The nodes that extenders have removed.
    pub refused: HashMap<NodeId, FilterFailure>,
}

/// Smaller clusters have all their nodes evaluated.
const SAMPLE_MIN: usize = 100;

/// The number of feasible nodes to find. Without a `percentage`, one is used that shrinks as the cluster grows.
fn enough(total: usize, percentage: usize) -> usize {
    let percentage = if percentage > 0 { percentage } else { 50usize.saturating_sub(total / 125).max(5) };
    (total * percentage / 100).max(SAMPLE_MIN)
}

/// Selects a node. The search advances `cursor`, so that all nodes are considered over time. `tie` breaks ties.
pub fn schedule(cluster: &Cluster, profile: &Profile, pod: &PodRef, cursor: &mut usize, tie: u64) -> Decision {
    with_state(cluster, profile, pod, |attempt| decide(attempt, search(attempt, cursor), tie))
}

/// The first half of [`schedule`].
pub(crate) fn filter(cluster: &Cluster, profile: &Profile, pod: &PodRef, cursor: &mut usize) -> Feasible {
    // `select` meets the same rejection, and reports it.
    CycleState::new(pod, cluster, profile).map(|attempt| search(&attempt, cursor)).unwrap_or_default()
}

/// The second half of [`schedule`]. The cluster must not have changed since the first.
pub fn select(cluster: &Cluster, profile: &Profile, pod: &PodRef, feasible: Feasible, tie: u64) -> Decision {
    with_state(cluster, profile, pod, |attempt| decide(attempt, feasible, tie))
}

fn with_state(
    cluster: &Cluster,
    profile: &Profile,
    pod: &PodRef,
    run: impl FnOnce(&CycleState) -> Decision,
) -> Decision {
    match CycleState::new(pod, cluster, profile) {
        Ok(attempt) => run(&attempt),
        Err(why) => refuse(cluster, pod, Diagnosis { general: Some(why), ..Diagnosis::default() }),
    }
}

fn search(attempt: &CycleState, cursor: &mut usize) -> Feasible {
    let cluster = attempt.cluster;
    let nominated = nominated_node(attempt).filter(|info| fits(attempt, info).is_ok()).map(|info| info.id);
    let mut nodes: Vec<(NodeId, i64)> = nominated.map(|id| (id, 0)).into_iter().collect();

    let named = named_nodes(attempt);
    let is_named = named.is_some();
    let candidates = named.unwrap_or_else(|| match attempt.profile.has_filter(NODE_AFFINITY) {
        true => cluster.order(NodeSet::selected_by(&attempt.pod.pod.spec)),
        false => cluster.order(NodeSet::default()),
    });
    let wanted = enough(cluster.len(), attempt.profile.percentage_of_nodes_to_score);
    nodes.reserve(wanted.min(candidates.len()));

    let (passed, ahead) = candidates.split_at(*cursor % candidates.len().max(1));
    let mut seen = 0;
    for id in ahead.iter().chain(passed) {
        seen += 1;
        if Some(*id) != nominated && fits(attempt, cluster.at(*id)).is_ok() {
            nodes.push((*id, 0));
        }
        if nodes.len() >= wanted {
            break;
        }
    }
    if !is_named && seen < candidates.len() {
        *cursor = cursor.wrapping_add(seen);
    }
    Feasible { nodes, refused: HashMap::new() }
}

/// The only nodes that the pod's affinity allows, if it names them, as that of a DaemonSet's pod does.
fn named_nodes(attempt: &CycleState) -> Option<Arc<[NodeId]>> {
    fn names(term: &NodeTerm) -> Option<&Vec<String>> {
        term.match_fields.iter().find(|it| it.key == "metadata.name" && it.operator == "In").map(|it| &it.values)
    }
    let affinity = attempt.pod.pod.spec.affinity.as_ref().filter(|_| attempt.profile.has_filter(NODE_AFFINITY))?;
    let terms = &affinity.node_affinity.as_ref()?.required.as_ref()?.node_selector_terms;
    let names: Vec<&Vec<String>> = terms.iter().map(names).collect::<Option<_>>()?;

    let known = names.into_iter().flatten().filter_map(|name| attempt.cluster.node(name));
    let mut ids: Vec<NodeId> = known.filter(|info| info.node.is_some()).map(|info| info.id).collect();
    ids.sort_unstable();
    ids.dedup();
    Some(ids.into())
}

fn decide(attempt: &CycleState, feasible: Feasible, tie: u64) -> Decision {
    let CycleState { cluster, pod, .. } = attempt;
    if let Some(why) = attempt.devices.as_ref().and_then(|devices| devices.selector_error()) {
        return refuse(cluster, pod, Diagnosis { general: Some(why), ..Diagnosis::default() });
    }
    let nominated = nominated_node(attempt).filter(|info| feasible.nodes.iter().any(|(id, _)| *id == info.id));
    match nominated.or_else(|| choose(attempt, &feasible.nodes, tie)) {
        Some(info) => place(attempt, info),
        None => refuse(cluster, pod, diagnose(attempt, feasible.refused)),
    }
}

fn place(attempt: &CycleState, info: &NodeInfo) -> Decision {
    // The node has passed the filter that asks the same question.
    let node = info.node.as_ref().filter(|_| attempt.profile.has_filter(VOLUME_BINDING));
    let bindings = node.and_then(|node| attempt.volumes.bindings(attempt.cluster, node).ok());
    let reservations = attempt.devices.as_ref().and_then(|devices| devices.reservations(attempt, info).ok());
    Decision::Place {
        node: info.name.clone(),
        bindings: bindings.unwrap_or_default(),
        reservations: reservations.map(|all| all.to_vec()).unwrap_or_default(),
    }
}

fn diagnose(attempt: &CycleState, mut by_extenders: HashMap<NodeId, FilterFailure>) -> Diagnosis {
    let cluster = attempt.cluster;
    let ids = named_nodes(attempt).unwrap_or_else(|| cluster.nodes().map(|info| info.id).collect());
    let failure = |id: &NodeId| Some((*id, by_extenders.remove(id).or_else(|| fits(attempt, cluster.at(*id)).err())?));
    let nodes = ids.iter().filter_map(failure).collect();
    let general = attempt.devices.as_ref().and_then(|devices| devices.selector_error());
    Diagnosis { nodes, general, unnamed: cluster.len() - ids.len(), ..Diagnosis::default() }
}

fn refuse(cluster: &Cluster, pod: &PodRef, diagnosis: Diagnosis) -> Decision {
    let by_devices = diagnosis.nodes.iter().filter(|(_, failure)| failure.plugin == devices::NAME);
    let to_deallocate = devices::to_deallocate(pod, cluster, by_devices.map(|(id, _)| cluster.at(*id).name.as_str()));
    Decision::Refused(Diagnosis { total: cluster.len(), to_deallocate, ..diagnosis })
}

fn nominated_node<'a>(attempt: &CycleState<'a>) -> Option<&'a NodeInfo> {
    attempt.cluster.node(&attempt.pod.pod.status.nominated_node_name).filter(|info| info.node.is_some())
}

/// Whether the pod fits both with and without the node's nominated pods.
pub(crate) fn fits(attempt: &CycleState, info: &NodeInfo) -> Result<(), FilterFailure> {
    if attempt.cluster.has_nominated() {
        let comes_first = |other: &&PodRef| other.priority >= attempt.pod.priority && other.uid() != attempt.pod.uid();
        let mut promised = attempt.cluster.nominated(&info.name).iter().filter(comes_first).peekable();
        if promised.peek().is_some() {
            let mut fuller = info.clone();
            promised.for_each(|other| fuller.imagine_with(other));
            attempt.check(&fuller)?;
        }
    }
    attempt.check(info)
}

fn choose<'a>(attempt: &CycleState<'a>, feasible: &[(NodeId, i64)], tie: u64) -> Option<&'a NodeInfo> {
    let nodes: Vec<&NodeInfo> = feasible.iter().map(|(id, _)| attempt.cluster.at(*id)).collect();
    if nodes.len() <= 1 {
        return nodes.first().copied();
    }
    let mut totals: Vec<i64> = feasible.iter().map(|(_, points)| *points).collect();
    for (score, weight) in &attempt.profile.scores {
        let Some(rated) = (score.rate)(attempt, &nodes) else { continue };
        let show = |(info, rated): (&&NodeInfo, &i64)| format!("{}={}", info.name, weight * rated);
        let scores = || nodes.iter().zip(&rated).map(show).collect::<Vec<_>>().join(" ");
        tracing::trace!(pod = %attempt.pod.pod.key(), plugin = score.name, scores = scores(), "scored nodes");
        totals.iter_mut().zip(rated).for_each(|(total, rated)| *total = total.saturating_add(weight * rated));
    }

    let best = *totals.iter().max()?;
    let mut equals = nodes.iter().zip(&totals).filter(|(_, total)| **total == best);
    let count = equals.clone().count() as u64;
    equals.nth((tie % count) as usize).map(|(info, _)| *info)
}

impl Diagnosis {
    /// The plugins that rejected at least one node.
    pub fn plugins(&self) -> Vec<&'static str> {
        let mut names: Vec<_> = self.nodes.iter().map(|(_, failure)| failure.plugin).collect();
        names.extend(self.general.iter().map(|rejection| rejection.plugin));
        names.extend((self.unnamed > 0).then_some(NODE_AFFINITY));
        names.sort_unstable();
        names.dedup();
        names
    }

    /// The message for the pod's condition. `preemption` says why preemption did not help.
    pub fn message(&self, preemption: Option<&str>) -> String {
        if self.total == 0 {
            return "no nodes available to schedule pods".into();
        }
        let reasons = self.nodes.iter().flat_map(|(_, failure)| &failure.reasons);
        let why = match &self.general {
            Some(general) => general.message.clone(),
            None => histogram(reasons, ("node(s) didn't satisfy plugin(s) [NodeAffinity]", self.unnamed)),
        };
        let claims = match self.to_deallocate {
            Some(_) => "deallocation of ResourceClaim completed",
            None => "no new claims to deallocate",
        };
        let preemption = preemption.map(|why| format!(" {claims}, preemption: {why}"));
        format!("0/{} nodes are available: {why}.{}", self.total, preemption.unwrap_or_default())
    }
}

/// `2 Insufficient cpu, 1 Too many pods`. `more` is a further reason with its count.
pub(crate) fn histogram<'r>(reasons: impl Iterator<Item = &'r Cow<'static, str>>, more: (&'r str, usize)) -> String {
    let mut counts: BTreeMap<&str, usize> = [more].into_iter().filter(|(_, count)| *count > 0).collect();
    reasons.for_each(|reason| *counts.entry(reason).or_default() += 1);
    let mut parts: Vec<String> = counts.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    parts.sort();
    parts.join(", ")
}
