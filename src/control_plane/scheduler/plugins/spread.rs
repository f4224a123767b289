//! PodTopologySpread: spreads pods over zones and nodes.

use std::sync::Arc;

use crate::cluster::Cluster;
use crate::config::Profile;
use crate::framework::{CycleState, Refusal, SCORE_MAX};
use crate::info::{NodeInfo, PodRef};
use crate::selector::PodSelector;
use crate::topology::{HOSTNAME, NodeSet, Pods, Tally, Topology};
use skiff_object::view::{
    LabelSelector, ReplicaSet, ReplicationController, Requirement, SpreadConstraint, StatefulSet,
};

pub const HARD: &str = "DoNotSchedule";
pub const SOFT: &str = "ScheduleAnyway";

/// A constraint with its resolved selector.
struct Constraint<'a> {
    spec: &'a SpreadConstraint,
    selector: Option<LabelSelector>,
}

/// The pod's hard constraints.
#[derive(Default)]
pub struct Required(Vec<Limit>);

struct Limit {
    tally: Arc<Tally>,
    /// `maxSkew`, less one if the pod counts itself.
    skew_max: i64,
    /// The two lowest counts of any domains. Zero while there are fewer than `minDomains`.
    lowest: [i64; 2],
}

impl Constraint<'_> {
    fn pods(&self, pod: &PodRef) -> Pods {
        // As in upstream, an empty selector counts no pods.
        let selector = self.selector.clone().filter(|selector| !selector.is_empty());
        Pods::Live(PodSelector::within(pod.pod.namespace(), selector))
    }

    /// `keys` are labels without which a node does not count.
    fn topology(&self, pod: &PodRef, keys: &[String]) -> Topology {
        let mut nodes = match self.spec.node_affinity_policy.as_deref() {
            Some("Ignore") => NodeSet::default(),
            _ => NodeSet::selected_by(&pod.pod.spec),
        };
        if self.spec.node_taints_policy.as_deref() == Some("Honor") {
            nodes.tolerations = Some(pod.pod.spec.tolerations.clone());
        }
        nodes.keys = keys.to_vec();
        Topology { key: Some(self.spec.topology_key.clone()), nodes }
    }
}

/// The pod's own constraints of one kind, or else the profile's for pods of Services and workloads.
fn constraints<'a>(pod: &'a PodRef, cluster: &Cluster, profile: &'a Profile, when: &str) -> Vec<Constraint<'a>> {
    let own = &pod.pod.spec.topology_spread_constraints;
    let is_wanted = |spec: &&SpreadConstraint| spec.when_unsatisfiable == when;
    if own.is_empty() {
        let mut defaults = profile.args.default_constraints.iter().filter(is_wanted).peekable();
        let Some(selector) = defaults.peek().and_then(|_| siblings(pod, cluster)) else { return Vec::new() };
        return defaults.map(|spec| Constraint { spec, selector: Some(selector.clone()) }).collect();
    }

    let resolve = |spec: &'a SpreadConstraint| {
        let mut selector = spec.label_selector.clone();
        for key in &spec.match_label_keys {
            if let (Some(selector), Some(value)) = (&mut selector, pod.pod.meta().label(key)) {
                let values = vec![value.to_owned()];
                selector.match_expressions.push(Requirement { key: key.clone(), operator: "In".into(), values });
            }
        }
        Constraint { spec, selector }
    };
    own.iter().filter(is_wanted).map(resolve).collect()
}

fn keys_of(constraints: &[Constraint]) -> Vec<String> {
    constraints.iter().map(|constraint| constraint.spec.topology_key.clone()).collect()
}

impl Required {
    pub fn of(pod: &PodRef, cluster: &Cluster, profile: &Profile) -> Self {
        let constraints = constraints(pod, cluster, profile, HARD);
        let keys = keys_of(&constraints);
        let limit = |constraint: &Constraint| {
            let tally = cluster.tally(constraint.pods(pod), constraint.topology(pod, &keys));
            let counts_itself = constraint.selector.as_ref().is_some_and(|it| it.matches(&pod.pod.meta().labels));
            let has_enough = tally.eligible_domains() as i64 >= constraint.spec.min_domains.unwrap_or(1);
            let lowest = if has_enough { tally.lowest() } else { [0, 0] };
            Limit { tally, skew_max: constraint.spec.max_skew - i64::from(counts_itself), lowest }
        };
        Self(constraints.iter().map(limit).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

pub fn keeps_balance(attempt: &CycleState, info: &NodeInfo) -> Result<(), Refusal> {
    for Limit { tally, skew_max, lowest: [lowest, second] } in &attempt.spread.0 {
        let Some(domain) = tally.domain(info) else {
            let reason = "node(s) didn't match pod topology spread constraints (missing required label)";
            return Err(Refusal::unresolvable(reason));
        };
        let before = tally.count(domain);
        let there = before + tally.imagined(info, &attempt.cluster.snap);
        // Imagined pods change this domain alone, which may have been the emptiest.
        let elsewhere = if before == *lowest { *second } else { *lowest };
        if there - there.min(elsewhere) > *skew_max {
            return Err(Refusal::resolvable("node(s) didn't match pod topology spread constraints"));
        }
    }
    Ok(())
}

/// Prefers domains with fewer matching pods.
pub fn most_spread(attempt: &CycleState, nodes: &[&NodeInfo]) -> Option<Vec<i64>> {
    let CycleState { pod, cluster, profile, .. } = attempt;
    let constraints = constraints(pod, cluster, profile, SOFT);
    if constraints.is_empty() {
        return None;
    }

    // The built-in defaults must also spread over nodes that have no zone.
    let needs_all_keys = !pod.pod.spec.topology_spread_constraints.is_empty() || !profile.args.has_system_constraints;
    let keys = if needs_all_keys { keys_of(&constraints) } else { Vec::new() };
    let tally_of = |constraint: &Constraint| {
        let topology = match constraint.spec.topology_key == HOSTNAME {
            true => Topology::each_node(),
            false => constraint.topology(pod, &keys),
        };
        cluster.tally(constraint.pods(pod), topology)
    };
    let tallies: Vec<Arc<Tally>> = constraints.iter().map(tally_of).collect();

    // `None` for the nodes that the constraints do not cover.
    let is_covered = |info: &NodeInfo| !needs_all_keys || tallies.iter().all(|tally| tally.domain(info).is_some());
    let mut totals: Vec<Option<f64>> = nodes.iter().map(|info| is_covered(info).then_some(0.0)).collect();
    for (constraint, tally) in constraints.iter().zip(&tallies) {
        let covered = nodes.iter().zip(&totals).filter(|(_, total)| total.is_some()).map(|(info, _)| *info);
        let is_by_host = constraint.spec.topology_key == HOSTNAME;
        let domains = if is_by_host { covered.count() } else { tally.distinct_domains(covered) };
        let weight = ((domains + 2) as f64).ln();
        for (total, info) in totals.iter_mut().zip(nodes) {
            if let (Some(total), Some(domain)) = (total, tally.domain(info)) {
                *total += tally.count(domain) as f64 * weight + (constraint.spec.max_skew - 1) as f64;
            }
        }
    }
    Some(normalize(&totals))
}

/// Fewer pods score higher. Nodes that the constraints do not cover score zero.
fn normalize(totals: &[Option<f64>]) -> Vec<i64> {
    let totals: Vec<Option<i64>> = totals.iter().map(|total| total.map(|total| (total + 0.5) as i64)).collect();
    let max = totals.iter().flatten().copied().max().unwrap_or(0);
    let min = totals.iter().flatten().copied().min().unwrap_or(0);
    let rate = |total: i64| if total == min { SCORE_MAX } else { SCORE_MAX * (max + min - total) / max };
    totals.into_iter().map(|total| total.map_or(0, rate)).collect()
}

/// The default selector for the pod's siblings.
fn siblings(pod: &PodRef, cluster: &Cluster) -> Option<LabelSelector> {
    let pod = &pod.pod;
    let snap = &cluster.snap;
    let mut selector = LabelSelector::default();
    for (_, service) in cluster.services.candidates(pod).filter(|(_, service)| service.matches(pod, snap)) {
        selector.match_labels.extend(service.labels.iter().flat_map(|labels| &labels.match_labels));
    }
    if let Some(owner) = pod.meta().controller() {
        let (namespace, name) = (pod.namespace(), owner.name.as_str());
        let of_owner = match owner.kind.as_str() {
            "ReplicaSet" => snap.find::<ReplicaSet>(namespace, name).map(|set| set.spec.selector.clone()),
            "StatefulSet" => snap.find::<StatefulSet>(namespace, name).map(|set| set.spec.selector.clone()),
            "ReplicationController" => {
                let set = snap.find::<ReplicationController>(namespace, name);
                set.map(|set| LabelSelector::of(set.spec.selector.clone()))
            }
            _ => None,
        };
        if let Some(of_owner) = of_owner {
            selector.match_labels.extend(&of_owner.match_labels);
            selector.match_expressions.extend(of_owner.match_expressions);
        }
    }
    (!selector.is_empty()).then_some(selector)
}
