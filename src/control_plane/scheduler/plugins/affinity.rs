//! Inter-pod affinity and anti-affinity.

use std::sync::Arc;

use crate::cluster::Cluster;
use crate::framework::{CycleState, Refusal, SCORE_MAX};
use crate::info::{NodeInfo, PodRef};
use crate::selector::{PodSelector, Role, Term};
use crate::topology::{Pods, Tally, Topology};

/// Matching pod counts per domain, for the required terms of this pod and of existing pods.
#[derive(Default)]
pub struct Required {
    /// For each affinity term, the pods that match all of them.
    near: Vec<Arc<Tally>>,
    /// For each anti-affinity term, the pods that match it.
    far: Vec<Arc<Tally>>,
    /// Existing pods whose anti-affinity matches this pod.
    forbidden: Vec<Arc<Tally>>,
    /// The first pod of a group with affinity to itself may go to any node.
    matches_itself: bool,
}

impl Required {
    pub fn of(pod: &PodRef, cluster: &Cluster) -> Self {
        let all: Vec<PodSelector> = pod.terms_of(Role::RequiredAffinity).map(|term| term.pods.clone()).collect();
        let near = |term: &Arc<Term>| cluster.tally(Pods::Matching(all.clone()), Topology::by(&term.topology_key));
        let objections = terms_about(pod, cluster).filter(|term| term.role == Role::RequiredAntiAffinity);
        Self {
            near: pod.terms_of(Role::RequiredAffinity).map(near).collect(),
            far: pod.terms_of(Role::RequiredAntiAffinity).map(|term| matching(term, cluster)).collect(),
            forbidden: objections.map(|term| having(term, cluster)).collect(),
            matches_itself: all.iter().all(|selector| selector.matches(&pod.pod, &cluster.snap)),
        }
    }
}

/// The distinct terms of existing pods that match the pod.
fn terms_about<'c>(pod: &'c PodRef, cluster: &'c Cluster) -> impl Iterator<Item = &'c Arc<Term>> {
    cluster.pods.terms.candidates(&pod.pod).filter(|term| term.pods.matches(&pod.pod, &cluster.snap))
}

fn matching(term: &Term, cluster: &Cluster) -> Arc<Tally> {
    cluster.tally(Pods::Matching(vec![term.pods.clone()]), Topology::by(&term.topology_key))
}

fn having(term: &Arc<Term>, cluster: &Cluster) -> Arc<Tally> {
    cluster.tally(Pods::Having(term.clone()), Topology::by(&term.topology_key))
}

pub fn applies(attempt: &CycleState) -> bool {
    let Required { near, far, forbidden, .. } = &attempt.affinity;
    !(near.is_empty() && far.is_empty() && forbidden.is_empty()) || attempt.cluster.has_nominated()
}

pub fn is_welcome(attempt: &CycleState, info: &NodeInfo) -> Result<(), Refusal> {
    let required = &attempt.affinity;
    let snap = &attempt.cluster.snap;
    let has_some = |tally: &Arc<Tally>| tally.around(info, snap).is_some_and(|count| count > 0);

    let has_none = |tally: &Arc<Tally>| tally.domain(info).is_some() && tally.total() + tally.imagined(info, snap) <= 0;
    let is_first = || required.matches_itself && required.near.iter().all(has_none);
    if !required.near.iter().all(has_some) && !is_first() {
        return Err(Refusal::unresolvable("node(s) didn't match pod affinity rules"));
    }
    if required.far.iter().any(has_some) {
        return Err(Refusal::resolvable("node(s) didn't match pod anti-affinity rules"));
    }

    // A nominated pod may have a term that no existing pod has.
    let nominated = info.imagined.iter().filter(|(_, sign)| *sign > 0);
    let mut objections = nominated.flat_map(|(other, _)| other.terms_of(Role::RequiredAntiAffinity));
    let objects =
        |term: &Arc<Term>| info.label(&term.topology_key).is_some() && term.pods.matches(&attempt.pod.pod, snap);
    match required.forbidden.iter().any(has_some) || objections.any(objects) {
        true => Err(Refusal::resolvable("node(s) didn't satisfy existing pods anti-affinity rules")),
        false => Ok(()),
    }
}

/// Scores nodes by the affinity of this pod to existing pods, and theirs to it.
pub fn best_affinity(attempt: &CycleState, nodes: &[&NodeInfo]) -> Option<Vec<i64>> {
    let CycleState { pod, cluster, profile, .. } = attempt;
    let mut tallies: Vec<(i64, Arc<Tally>)> = Vec::new();
    for term in &pod.terms {
        if let Role::Preferred(weight) = term.role {
            tallies.push((weight, matching(term, cluster)));
        }
    }
    if tallies.is_empty() && profile.args.ignore_preferred_terms_of_existing_pods {
        return None;
    }
    for term in terms_about(pod, cluster) {
        match term.role {
            Role::Preferred(weight) => tallies.push((weight, having(term, cluster))),
            Role::RequiredAffinity => tallies.push((profile.args.hard_pod_affinity_weight, having(term, cluster))),
            Role::RequiredAntiAffinity => (),
        }
    }
    tallies.retain(|(_, tally)| tally.total() > 0);
    if tallies.is_empty() {
        return None;
    }

    let sum = |info: &&NodeInfo| -> i64 {
        tallies.iter().filter_map(|(weight, tally)| Some(weight * tally.count(tally.domain(info)?))).sum()
    };
    let sums: Vec<i64> = nodes.iter().map(sum).collect();
    let (min, max) = (*sums.iter().min()?, *sums.iter().max()?);
    let rate = |sum: &i64| (SCORE_MAX as f64 * ((sum - min) as f64 / (max - min) as f64)) as i64;
    (max > min).then(|| sums.iter().map(rate).collect())
}
