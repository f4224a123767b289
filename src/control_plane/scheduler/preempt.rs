//! Preemption: makes room for a pod by evicting pods of lower priority.
//!
//! For each candidate node, it simulates removing all lower-priority pods and adds them back, most important first,
//! while the pod still fits. The rest are the victims. The node with the lowest cost wins.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::cluster::Cluster;
use super::config::Profile;
use super::cycle::{Diagnosis, fits, histogram};
use super::extender::ExtenderError;
use super::framework::{CycleState, FilterFailure};
use super::info::{NodeInfo, PodRef};
use skiff_object::view::{Pod, PodDisruptionBudget};
use skiff_object::{Key, Timestamp};

const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";

/// The victims on one node.
pub struct Preemption {
    pub node: String,
    pub victims: Vec<PodRef>,
    pub broken_budgets: usize,
}

/// Why no pod is preempted, in upstream's words.
#[derive(Debug, thiserror::Error)]
pub enum NoPreemption {
    #[error("not eligible due to preemptionPolicy=Never.")]
    Policy,
    #[error("not eligible due to a terminating pod on the nominated node.")]
    VictimsTerminating,
    #[error("0/{total} nodes are available: {histogram}.")]
    NoRoom { total: usize, histogram: String },
    #[error("no candidate node for preemption.")]
    NoCandidateLeft,
    #[error(transparent)]
    Extender(#[from] ExtenderError),
}

/// What a failed attempt does to the pod's nominated node, on which it keeps room from pods of up to its priority.
#[derive(Clone, Copy)]
pub(crate) enum Nomination<'a> {
    Keep,
    Set(&'a str),
    /// The room is gone. Pods that kept their nominations would block each other for ever.
    Clear,
}

impl<'a> Nomination<'a> {
    /// `preemption` is `None` if the profile has none.
    pub fn after(preemption: Option<&'a Result<Preemption, NoPreemption>>) -> Self {
        match preemption {
            Some(Ok(found)) => Self::Set(&found.node),
            Some(Err(NoPreemption::NoRoom { .. })) => Self::Clear,
            Some(Err(_)) | None => Self::Keep,
        }
    }
}

/// Finds the nodes on which preemption makes room.
pub fn candidates(
    cluster: &Cluster,
    profile: &Profile,
    pod: &PodRef,
    diagnosis: &Diagnosis,
) -> Result<Vec<Preemption>, NoPreemption> {
    let total = diagnosis.total;
    let Ok(attempt) = CycleState::new(pod, cluster, profile) else {
        return Err(NoPreemption::NoRoom { total, histogram: format!("{total} {NOT_HELPFUL}") });
    };
    if pod.pod.spec.preemption_policy.as_deref() == Some("Never") {
        return Err(NoPreemption::Policy);
    }
    if waits_for_victims(&attempt, diagnosis) {
        return Err(NoPreemption::VictimsTerminating);
    }

    let resolvable = diagnosis.nodes.iter().filter(|(_, failure)| failure.resolvable && diagnosis.general.is_none());
    let resolvable: Vec<&NodeInfo> = resolvable.map(|(id, _)| cluster.at(*id)).collect();
    let wanted = (resolvable.len() * profile.args.candidates_percentage / 100).max(profile.args.candidates_min).max(1);
    let mut reasons: Vec<Cow<'static, str>> = Vec::new();
    let mut found: Vec<Preemption> = Vec::new();
    let mut spares_budgets = false;
    for info in &resolvable {
        match price(&attempt, info) {
            Ok(candidate) => {
                spares_budgets |= candidate.broken_budgets == 0;
                found.push(candidate);
            }
            Err(failure) => reasons.extend(failure.reasons),
        }
        if spares_budgets && found.len() >= wanted {
            break;
        }
    }
    if found.is_empty() {
        let histogram = histogram(reasons.iter(), (NOT_HELPFUL, total - resolvable.len()));
        return Err(NoPreemption::NoRoom { total, histogram });
    }
    Ok(found)
}

/// Fails only if extenders have removed all candidates.
pub fn cheapest(candidates: Vec<Preemption>) -> Result<Preemption, NoPreemption> {
    candidates.into_iter().min_by_key(Preemption::cost).ok_or(NoPreemption::NoCandidateLeft)
}

/// Whether victims on the pod's nominated node are still terminating.
fn waits_for_victims(attempt: &CycleState, diagnosis: &Diagnosis) -> bool {
    let Some(info) = attempt.cluster.node(&attempt.pod.pod.status.nominated_node_name) else { return false };
    let hopeless = diagnosis.nodes.iter().any(|(id, failure)| *id == info.id && !failure.resolvable);
    !hopeless && info.pods.iter().any(|other| other.pod.is_deleting() && other.priority < attempt.pod.priority)
}

fn price(attempt: &CycleState, info: &NodeInfo) -> Result<Preemption, FilterFailure> {
    let no_victims = || {
        let reasons = vec!["No preemption victims found for incoming pod".into()];
        FilterFailure { plugin: "DefaultPreemption", reasons, resolvable: true }
    };
    let mut lesser: Vec<PodRef> =
        info.pods.iter().filter(|other| other.priority < attempt.pod.priority).cloned().collect();
    if lesser.is_empty() {
        return Err(no_victims());
    }
    let mut emptier = info.clone();
    lesser.iter().for_each(|pod| emptier.imagine_without(pod));
    fits(attempt, &emptier)?;

    lesser.sort_by_cached_key(|pod| std::cmp::Reverse(importance(pod)));
    let (protected, free) = by_budget(attempt, lesser);
    let mut found = Preemption { node: info.name.clone(), victims: Vec::new(), broken_budgets: 0 };
    for (at, pod) in protected.iter().chain(&free).enumerate() {
        emptier.imagine_with(pod);
        if fits(attempt, &emptier).is_err() {
            emptier.imagine_without(pod);
            // A copy, because reading the cluster's own would pin its view.
            found.victims.push(pod.with_shape(pod.shape.clone()));
            found.broken_budgets += usize::from(at < protected.len());
        }
    }
    // Only an extender has refused this node.
    if found.victims.is_empty() { Err(no_victims()) } else { Ok(found) }
}

/// Pods with higher priority, then those that started earlier, are reprieved first.
fn importance(pod: &PodRef) -> (i32, std::cmp::Reverse<Option<Timestamp>>) {
    let started = pod.pod.object().view::<Pod>().status.start_time;
    (pod.priority, std::cmp::Reverse(started.or(pod.pod.meta().creation_timestamp)))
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

impl Preemption {
    /// Lower is better: fewer budget violations, lower victim priorities, fewer victims, later start times.
    fn cost(&self) -> (usize, i32, i64, usize, std::cmp::Reverse<Option<Timestamp>>) {
        let priorities = || self.victims.iter().map(|pod| pod.priority);
        let highest = priorities().max().unwrap_or(i32::MIN);
        let sum = priorities().map(|priority| i64::from(priority) + i64::from(i32::MAX) + 1).sum();
        let important = self.victims.iter().filter(|pod| pod.priority == highest);
        let earliest = important.filter_map(|pod| pod.pod.status.start_time).min();
        (self.broken_budgets, highest, sum, self.victims.len(), std::cmp::Reverse(earliest))
    }
}
