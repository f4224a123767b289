//! The scheduling queue, ordered by priority and then by waiting time.
//!
//! An unschedulable pod waits for a cluster event that might help it. A pod backs off after a failed binding, or if it
//! is requeued soon after a failure. Pure: the caller supplies the time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use super::framework::{ClusterEvent, FILTERS};
use super::info::PodRef;
use skiff_base::backoff::Backoff;
use skiff_object::Key;
use skiff_object::view::ClaimName;

/// Unschedulable pods are retried after this time even without an event.
const UNSCHEDULABLE_MAX: Duration = Duration::from_secs(300);

/// A set of [`ClusterEvent`]s.
type Events = u32;

pub struct Queue {
    backoff: Backoff,
    entries: HashMap<Key, Entry>,
    active: BTreeSet<(Reverse<i32>, u64, Key)>,
    backing_off: BTreeSet<(Duration, Key)>,
    /// Unschedulable pods, oldest first.
    unschedulable: BTreeSet<(Duration, Key)>,
    /// The same pods by what they wait for, so that an event costs nothing for those that it cannot help.
    by_events: BTreeMap<Events, BTreeSet<Key>>,
    added_count: u64,
}

struct Entry {
    pod: PodRef,
    turn: u64,
    attempts: u32,
    first_attempt: Option<Duration>,
    /// The end of its backoff.
    not_before: Duration,
    place: QueueState,
}

#[derive(Clone, PartialEq, Eq)]
enum QueueState {
    Active,
    BackingOff(Duration),
    /// Waits for one of these events.
    Unschedulable {
        since: Duration,
        events: Events,
    },
    /// Being scheduled or bound.
    Out,
    /// Has scheduling gates, or waits for the claims of its templates.
    Gated,
}

impl Queue {
    pub fn new(backoff: Backoff) -> Self {
        Self {
            backoff,
            entries: HashMap::new(),
            active: BTreeSet::new(),
            backing_off: BTreeSet::new(),
            unschedulable: BTreeSet::new(),
            by_events: BTreeMap::new(),
            added_count: 0,
        }
    }

    /// Adds or updates an unscheduled pod. `retry` says whether the update may have made it schedulable.
    pub fn set(&mut self, pod: PodRef, retry: bool, now: Duration) {
        let key = pod.pod.key().clone();
        let lacks_claim = pod.pod.resource_claims().any(|name| name == ClaimName::NotGeneratedYet);
        let gated = lacks_claim || !pod.pod.spec.scheduling_gates.is_empty();
        match self.entries.get_mut(&key) {
            Some(entry) if entry.pod.uid() == pod.uid() => {
                entry.pod = pod;
                let unschedulable = matches!(entry.place, QueueState::Unschedulable { .. } | QueueState::Gated);
                match gated {
                    true => self.put(&key, QueueState::Gated),
                    false if unschedulable && retry => self.activate(&key, now),
                    false => (),
                }
            }
            _ => {
                self.remove(&key);
                self.added_count += 1;
                let place = QueueState::Out;
                let (turn, attempts, not_before) = (self.added_count, 0, Duration::ZERO);
                self.entries.insert(key.clone(), Entry { pod, turn, attempts, first_attempt: None, not_before, place });
                self.put(&key, if gated { QueueState::Gated } else { QueueState::Active });
            }
        }
    }

    pub fn remove(&mut self, key: &Key) {
        self.put(key, QueueState::Out);
        self.entries.remove(key);
    }

    /// Keeps a later pod of the same name.
    pub fn remove_pod(&mut self, pod: &PodRef) {
        if self.entries.get(pod.pod.key()).is_some_and(|entry| entry.pod.uid() == pod.uid()) {
            self.remove(pod.pod.key());
        }
    }

    /// The next pod to schedule. It is in flight until [`Queue::park`], [`Queue::retry`] or [`Queue::remove`].
    pub fn pop(&mut self, now: Duration) -> Option<PodRef> {
        while let Some((until, key)) = self.backing_off.first().cloned() {
            if until > now {
                break;
            }
            self.put(&key, QueueState::Active);
        }
        while let Some((since, key)) = self.unschedulable.first().cloned() {
            if since + UNSCHEDULABLE_MAX > now {
                break;
            }
            self.activate(&key, now);
        }
        let (_, _, key) = self.active.first().cloned()?;
        self.put(&key, QueueState::Out);
        let entry = self.entries.get_mut(&key)?;
        entry.attempts += 1;
        entry.first_attempt.get_or_insert(now);
        Some(entry.pod.clone())
    }

    /// Marks the pod as unschedulable.
    pub fn park(&mut self, key: &Key, refused_by: Vec<&'static str>, now: Duration) {
        self.hold_back(key, now);
        let events = refused_by.into_iter().map(helpful_events).reduce(|a, b| a | b).unwrap_or(Events::MAX);
        self.put(key, QueueState::Unschedulable { since: now, events });
    }

    /// Requeues the pod after an error that is unrelated to the cluster's state.
    pub fn retry(&mut self, key: &Key, now: Duration) {
        self.hold_back(key, now);
        self.activate(key, now);
    }

    fn hold_back(&mut self, key: &Key, now: Duration) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.not_before = now + self.backoff.delay(entry.attempts);
        }
    }

    /// Requeues the unschedulable pods that the event might help.
    pub fn on_event(&mut self, event: ClusterEvent, now: Duration) {
        let helped = self.by_events.iter().filter(|(events, _)| *events & bit(event) != 0);
        let woken: Vec<Key> = helped.flat_map(|(_, keys)| keys).cloned().collect();
        woken.iter().for_each(|key| self.activate(key, now));
    }

    /// Requeues a waiting pod without its backoff.
    pub fn retry_now(&mut self, key: &Key) {
        let is_waiting =
            |entry: &Entry| matches!(entry.place, QueueState::Unschedulable { .. } | QueueState::BackingOff(_));
        if self.entries.get(key).is_some_and(is_waiting) {
            self.put(key, QueueState::Active);
        }
    }

    /// When the next pod becomes due without an event.
    pub fn next_timer(&self) -> Option<Duration> {
        let backing_off = self.backing_off.first().map(|(until, _)| *until);
        let unschedulable = self.unschedulable.first().map(|(since, _)| *since + UNSCHEDULABLE_MAX);
        backing_off.into_iter().chain(unschedulable).min()
    }

    pub fn first_attempt(&self, key: &Key) -> Option<Duration> {
        self.entries.get(key)?.first_attempt
    }

    pub fn has_active(&self) -> bool {
        !self.active.is_empty()
    }

    fn activate(&mut self, key: &Key, now: Duration) {
        let Some(entry) = self.entries.get(key) else { return };
        let until = entry.not_before;
        self.put(key, if until > now { QueueState::BackingOff(until) } else { QueueState::Active });
    }

    fn put(&mut self, key: &Key, place: QueueState) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        let turn = (Reverse(entry.pod.priority), entry.turn, key.clone());
        match &entry.place {
            QueueState::Active => drop(self.active.remove(&turn)),
            QueueState::BackingOff(until) => drop(self.backing_off.remove(&(*until, key.clone()))),
            QueueState::Unschedulable { since, events } => {
                self.unschedulable.remove(&(*since, key.clone()));
                self.by_events.entry(*events).or_default().remove(key);
            }
            QueueState::Out | QueueState::Gated => (),
        }
        match &place {
            QueueState::Active => drop(self.active.insert(turn)),
            QueueState::BackingOff(until) => drop(self.backing_off.insert((*until, key.clone()))),
            QueueState::Unschedulable { since, events } => {
                self.unschedulable.insert((*since, key.clone()));
                self.by_events.entry(*events).or_default().insert(key.clone());
            }
            QueueState::Out | QueueState::Gated => (),
        }
        entry.place = place;
    }
}

fn bit(event: ClusterEvent) -> Events {
    1 << event as u32
}

/// Nobody knows what an extender waits for.
fn helpful_events(plugin: &str) -> Events {
    let filter = FILTERS.iter().find(|filter| filter.name == plugin);
    filter.map_or(Events::MAX, |filter| filter.helped_by.iter().fold(0, |events, event| events | bit(*event)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::info::PodInfo;
    use skiff_client::ObjectView;
    use skiff_controllers::testing::situation;

    const NOW: Duration = Duration::from_secs(1000);

    fn pod(line: &str) -> PodRef {
        PodInfo::new(ObjectView::new(&situation(line)[0]).unwrap())
    }

    fn pop(queue: &mut Queue, now: Duration) -> Option<String> {
        queue.pop(now).map(|pod| pod.pod.name().to_owned())
    }

    #[test]
    fn pods_pop_by_priority_and_gated_pods_never() {
        let mut queue = Queue::new(crate::Config::default().backoff);
        for line in ["pod a", "pod b spec.priority=9", r#"pod c spec.schedulingGates=[{"name":"g"}]"#] {
            queue.set(pod(line), false, NOW);
        }
        assert_eq!(
            [pop(&mut queue, NOW), pop(&mut queue, NOW), pop(&mut queue, NOW)],
            [Some("b".into()), Some("a".into()), None]
        );
    }

    #[test]
    fn relevant_events_requeue_unschedulable_pods_after_their_backoff() {
        let mut queue = Queue::new(crate::Config::default().backoff);
        queue.set(pod("pod a"), false, NOW);
        let key = queue.pop(NOW).unwrap().pod.key().clone();
        queue.park(&key, vec!["NodeResourcesFit"], NOW);
        queue.on_event(ClusterEvent::NodeTaints, NOW);
        assert_eq!(pop(&mut queue, NOW + Duration::from_secs(60)), None);
        queue.on_event(ClusterEvent::PodGone, NOW);
        assert_eq!(pop(&mut queue, NOW), None, "backs off first");
        assert_eq!(queue.next_timer(), Some(NOW + Duration::from_secs(1)));
        assert_eq!(pop(&mut queue, NOW + Duration::from_secs(1)), Some("a".into()));
    }

    #[test]
    fn a_pod_whose_volume_is_released_skips_its_backoff() {
        let mut queue = Queue::new(crate::Config::default().backoff);
        queue.set(pod("pod a"), false, NOW);
        let key = queue.pop(NOW).unwrap().pod.key().clone();
        queue.retry_now(&key);
        assert_eq!(pop(&mut queue, NOW), None, "it is in flight");

        queue.park(&key, vec!["VolumeBinding"], NOW);
        queue.retry_now(&key);
        assert_eq!(pop(&mut queue, NOW), Some("a".into()));
    }

    #[test]
    fn unschedulable_pods_are_eventually_retried() {
        let mut queue = Queue::new(crate::Config::default().backoff);
        queue.set(pod("pod a"), false, NOW);
        let key = queue.pop(NOW).unwrap().pod.key().clone();
        queue.park(&key, vec!["NodeName"], NOW);
        assert_eq!(pop(&mut queue, NOW + Duration::from_secs(301)), Some("a".into()));
    }
}
