//! Preemption: makes room for a pod by evicting pods of lower priority.
//!
//! For each candidate node, it simulates removing all lower-priority pods and adds them back, most important first,
//! while the pod still fits. The rest are the victims. The node with the lowest cost wins.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::cluster::Cluster;
use super::cycle::{Diagnosis, fits, histogram};
use super::framework::{CycleState, FilterFailure};
use super::info::{NodeInfo, PodRef};
use skiff_object::view::PodDisruptionBudget;
use skiff_object::{Key, Timestamp};

/// Maximum number of candidate nodes.
const CANDIDATES_MAX: usize = 100;

pub struct Preemption {
    pub node: String,
    pub victims: Vec<PodRef>,
}

/// Victims of one node.
struct Candidate {
    victims: Vec<PodRef>,
    broken_budgets: usize,
}

/// Finds the victims, or fails with upstream's message.
pub fn find(cluster: &Cluster, pod: &PodRef, diagnosis: &Diagnosis) -> Result<Preemption, String> {
    match CycleState::new(pod, cluster) {
        Ok(attempt) => find_in(&attempt, diagnosis),
        Err(_) => {
            let total = diagnosis.total;
            Err(format!("0/{total} nodes are available: {total} Preemption is not helpful for scheduling."))
        }
    }
}

fn find_in(attempt: &CycleState, diagnosis: &Diagnosis) -> Result<Preemption, String> {
    let pod = &attempt.pod.pod;
    if pod.spec.preemption_policy.as_deref() == Some("Never") {
        return Err("not eligible due to preemptionPolicy=Never.".into());
    }
    if waits_for_victims(attempt, diagnosis) {
        return Err("not eligible due to a terminating pod on the nominated node.".into());
    }
    let mut reasons: Vec<Cow<'static, str>> = Vec::new();
    let mut prices: Vec<(String, Candidate)> = Vec::new();
    let not_helpful = Cow::Borrowed("Preemption is not helpful for scheduling");
    for (name, failure) in &diagnosis.nodes {
        if !failure.resolvable {
            reasons.push(not_helpful.clone());
            continue;
        }
        let Some(info) = attempt.cluster.node(name).filter(|_| prices.len() < CANDIDATES_MAX) else { continue };
        match price(attempt, info) {
            Ok(price) => prices.push((name.clone(), price)),
            Err(failure) => reasons.extend(failure.reasons),
        }
    }
    let cheapest = prices.into_iter().min_by(|(_, a), (_, b)| a.cost().cmp(&b.cost()));
    match cheapest {
        Some((node, price)) => Ok(Preemption { node, victims: price.victims }),
        None => Err(format!("0/{} nodes are available: {}.", diagnosis.total, histogram(reasons.iter()))),
    }
}

/// Whether victims on the pod's nominated node are still terminating.
fn waits_for_victims(attempt: &CycleState, diagnosis: &Diagnosis) -> bool {
    let nominated = &attempt.pod.pod.status.nominated_node_name;
    let hopeless = diagnosis.nodes.iter().any(|(name, failure)| name == nominated && !failure.resolvable);
    let Some(info) = attempt.cluster.node(nominated).filter(|_| !hopeless) else { return false };
    let priority = attempt.pod.pod.priority();
    info.pods.values().any(|other| other.pod.is_deleting() && other.pod.priority() < priority)
}

fn price(attempt: &CycleState, info: &NodeInfo) -> Result<Candidate, FilterFailure> {
    let priority = attempt.pod.pod.priority();
    let mut lesser: Vec<PodRef> = info.pods.values().filter(|other| other.pod.priority() < priority).cloned().collect();
    if lesser.is_empty() {
        let reasons = vec!["No preemption victims found for incoming pod".into()];
        return Err(FilterFailure { plugin: "DefaultPreemption", reasons, resolvable: true });
    }
    lesser.sort_by_key(|pod| std::cmp::Reverse(importance(pod)));
    let without = |gone: &[PodRef]| {
        let mut emptier = info.clone();
        let mut imagined = CycleState {
            pod: attempt.pod,
            cluster: attempt.cluster,
            spread: attempt.spread.clone(),
            affinity: attempt.affinity.clone(),
            volumes: attempt.volumes.clone(),
            devices: attempt.devices.clone(),
        };
        for pod in gone {
            emptier.remove(pod.uid());
            imagined.spread.without(pod, info, attempt.pod.pod.namespace());
            imagined.affinity.without(attempt.pod, pod, info, &attempt.cluster.snap);
        }
        fits(&imagined, &emptier)
    };
    without(&lesser)?;
    let (protected, free) = by_budget(attempt, lesser.clone());
    let mut gone = lesser;
    let mut broken_budgets = 0;
    for (pod, is_protected) in
        protected.into_iter().map(|pod| (pod, true)).chain(free.into_iter().map(|pod| (pod, false)))
    {
        let fewer: Vec<PodRef> = gone.iter().filter(|other| other.uid() != pod.uid()).cloned().collect();
        match without(&fewer) {
            Ok(()) => gone = fewer,
            Err(_) => broken_budgets += usize::from(is_protected),
        }
    }
    Ok(Candidate { victims: gone, broken_budgets })
}

/// Pods with higher priority, then those that started earlier, are reprieved first.
fn importance(pod: &PodRef) -> (i32, std::cmp::Reverse<Option<Timestamp>>) {
    (pod.pod.priority(), std::cmp::Reverse(pod.pod.status.start_time.or(pod.pod.meta().creation_timestamp)))
}

/// Splits pods into those whose eviction would break a disruption budget, and the others.
fn by_budget(attempt: &CycleState, pods: Vec<PodRef>) -> (Vec<PodRef>, Vec<PodRef>) {
    let mut allowed: BTreeMap<Key, i64> = BTreeMap::new();
    pods.into_iter().partition(|pod| {
        let budgets = attempt.cluster.snap.list::<PodDisruptionBudget>(pod.pod.namespace());
        let mine = budgets.iter().filter(|budget| {
            budget
                .spec
                .selector
                .as_ref()
                .is_some_and(|selector| !selector.is_empty() && selector.matches(&pod.pod.meta().labels))
                && !budget.status.disrupted_pods.contains_key(pod.pod.name())
        });
        mine.fold(false, |broken, budget| {
            let left = allowed.entry(budget.key().clone()).or_insert(budget.status.disruptions_allowed);
            *left -= 1;
            broken || *left < 0
        })
    })
}

impl Candidate {
    /// Lower is better: fewer budget violations, lower victim priorities, fewer victims, later start times.
    fn cost(&self) -> (usize, i32, i64, usize, std::cmp::Reverse<Option<Timestamp>>) {
        let priorities = || self.victims.iter().map(|pod| pod.pod.priority());
        let highest = priorities().max().unwrap_or(i32::MIN);
        let sum = priorities().map(|priority| i64::from(priority) + i64::from(i32::MAX) + 1).sum();
        let important = self.victims.iter().filter(|pod| pod.pod.priority() == highest);
        let earliest = important.filter_map(|pod| pod.pod.status.start_time).min();
        (self.broken_budgets, highest, sum, self.victims.len(), std::cmp::Reverse(earliest))
    }
}
