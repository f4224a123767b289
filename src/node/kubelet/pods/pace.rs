//! Starts sandboxes and containers at the pace that memory allows.
//!
//! The headroom is `MemAvailable` above the eviction threshold. A start claims a part of it until its use shows, and others
//! queue while the rest is too small. With plenty of memory nothing queues. Without any headroom a start is refused, and
//! its worker tries again: a rejected pod would only be replaced by another one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::plan::{Failure, Waiting};
use super::seen::Seen;
use crate::cgroups::tree::Cgroups;
use crate::config::Config;
use crate::evict::signals::MEMORY;
use crate::node::facts::meminfo;
use crate::node::sizing::Sizing;
use crate::usage::memory::room_in;
use skiff_base::clock::ClockRef;
use skiff_object::Timestamp;
use skiff_pod::spec::{CRITICAL_PRIORITY, Container, NodePod};
use skiff_pod::totals::whole;

/// Of the container's status, the Event and the node's problem.
pub const REASON: &str = "WaitingForMemory";
/// Without figures, which would change the status at each attempt.
pub const MESSAGE: &str = "The node has too little free memory for this start. It follows when there is room.";
pub const PROBLEM: &str = "pods wait for memory; run fewer pods there, or find what uses it with \
                           `skiff kubectl top pods -A` and set limits";

/// What the runtime needs for a moment.
const TRANSIENT_BYTES: u64 = 16 << 20;
/// Bounds of what is expected to stay. A large request must not hold up a machine with plenty of memory.
const CLAIM_BYTES_MIN: u64 = 2 << 20;
const CLAIM_BYTES_MAX: u64 = 32 << 20;
/// The headroom that a start needs. A container needs less, so that a pod that has its sandbox is completed.
const CONTAINER_MARGIN_BYTES: u64 = 4 << 20;
const SANDBOX_MARGIN_BYTES: u64 = 10 << 20;
/// A start that hangs holds up others for no longer.
const TURN_MAX: Duration = Duration::from_secs(30);
/// Time after a start until its use shows.
const SETTLE: Duration = Duration::from_secs(3);
const POLL_PERIOD: Duration = Duration::from_millis(250);
const RETRY: Duration = Duration::from_secs(10);
/// A refused pod that has not asked again for so long is gone.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(30);

pub struct Pace {
    /// `None` lets everything start at once.
    threshold_bytes: Option<u64>,
    is_small: bool,
    /// The cgroup of all pods, if its limit is so low that a few starts could reach it.
    pods_dir: Option<PathBuf>,
    /// The part of that limit which is not allocatable. Pods that reach into it are evicted.
    pods_threshold_bytes: u64,
    clock: ClockRef,
    queue: Mutex<Queue>,
    changed: Notify,
}

/// A place in the queue, and then the right to start. Drop it when the runtime has answered.
pub struct Turn<'a> {
    pace: &'a Pace,
    place: Place,
}

/// In the order of the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Start {
    /// Of a container that has run in this sandbox. It takes back what it has freed, so it is never refused.
    Restart,
    Container,
    Sandbox,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    priority: Reverse<i64>,
    start: Start,
    number: u64,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Go,
    Wait,
    Refuse,
}

/// Holds at most a few entries for each pod of the node. Times are monotonic.
#[derive(Default)]
struct Queue {
    last_number: u64,
    waiting: BTreeSet<Place>,
    claims: BTreeMap<u64, Claim>,
    /// By the pod's UID.
    refusals: BTreeMap<String, Refusal>,
}

struct Claim {
    bytes: u64,
    is_starting: bool,
    until: Duration,
}

struct Refusal {
    place: Place,
    at: Duration,
}

impl Pace {
    pub fn new(config: &Config, memory_bytes: u64, cgroups: Option<&Cgroups>, clock: ClockRef) -> Self {
        let sizing = Sizing::of_node(config);
        let is_small = sizing.is_some_and(Sizing::is_small);
        let hard_bytes = config.reserved.out_of_reach(&MEMORY, memory_bytes);
        Self {
            // A higher threshold is the operator's choice of when to evict, and no sign that the machine is in danger.
            threshold_bytes: sizing.map(|sizing| sizing.threshold_bytes().min(hard_bytes)),
            is_small,
            pods_dir: cgroups.filter(|_| is_small).and_then(Cgroups::root_memory_dir),
            pods_threshold_bytes: hard_bytes.saturating_sub(config.reserved.code_bytes),
            clock,
            queue: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Waits for the turn of the pod's sandbox. `None` if there is no room. Cancel-safe.
    pub(crate) async fn sandbox(&self, pod: &NodePod) -> Option<Turn<'_>> {
        self.turn(pod, Start::Sandbox, CLAIM_BYTES_MIN).await
    }

    /// As [`Self::sandbox`], for a container.
    pub async fn container(&self, pod: &NodePod, container: &Container, seen: &Seen) -> Option<Turn<'_>> {
        let start = Start::of(container, seen);
        let requested = whole(&container.resources.requests, "memory").unsigned_abs();
        self.turn(pod, start, requested.clamp(CLAIM_BYTES_MIN, CLAIM_BYTES_MAX)).await
    }

    /// Renews the refusal of the pod if there is still no room for a container, which saves pulling its image again.
    pub(crate) fn renew_refusal(&self, pod: &NodePod, container: &Container, seen: &Seen) -> bool {
        if Start::of(container, seen) == Start::Restart {
            return false;
        }

        let mut queue = self.queue.lock();
        let Some(refusal) = queue.refusals.get_mut(pod.uid()) else { return false };
        let is_short = self.headroom_bytes() < CONTAINER_MARGIN_BYTES;
        // A pod that fails for another reason must not keep the room from others.
        if is_short {
            refusal.at = self.clock.elapsed();
        }
        is_short
    }

    pub(crate) fn has_refused_pods(&self) -> bool {
        let mut queue = self.queue.lock();
        queue.expire(self.clock.elapsed());
        !queue.refusals.is_empty()
    }

    /// Whether the pod waits for its sandbox, so that evicting it would free nothing.
    pub(crate) fn holds_back(&self, pod: &NodePod) -> bool {
        self.queue.lock().refusals.get(pod.uid()).is_some_and(|refusal| refusal.place.start == Start::Sandbox)
    }

    /// Whether pods are admitted under memory pressure, to wait here.
    pub(crate) fn replaces_rejection(&self) -> bool {
        self.is_small
    }

    /// Memory that a start in progress is about to give back. No pod is evicted for it.
    pub(crate) fn transient_bytes(&self) -> u64 {
        let mut queue = self.queue.lock();
        queue.expire(self.clock.elapsed());
        if self.is_small && queue.starting() > 0 { TRANSIENT_BYTES } else { 0 }
    }

    /// Completes when a start begins or ends after this call.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> {
        self.changed.notified()
    }

    async fn turn(&self, pod: &NodePod, start: Start, bytes: u64) -> Option<Turn<'_>> {
        let place = self.queue.lock().join(pod.priority(), start);
        let turn = Turn { pace: self, place };
        loop {
            let changed = self.changed.notified();
            let now = self.clock.elapsed();
            let verdict = self.queue.lock().decide(place, pod.uid(), bytes, || self.headroom_bytes(), now);
            match verdict {
                Verdict::Go => {
                    self.changed.notify_waiters();
                    return Some(turn);
                }
                Verdict::Refuse => {
                    // The pod finds the memory of restic at its next attempt.
                    if self.machine_headroom_bytes() < SANDBOX_MARGIN_BYTES {
                        skiff_base::room::stop_processes();
                    }
                    return None;
                }
                // Nothing tells when memory becomes free.
                Verdict::Wait => _ = tokio::time::timeout(POLL_PERIOD, changed).await,
            }
        }
    }

    fn machine_headroom_bytes(&self) -> u64 {
        let headroom = |threshold: u64| Some((meminfo("MemAvailable")? * 1024).saturating_sub(threshold));
        // Without a reading nothing is evicted either, and no pod would ever start.
        self.threshold_bytes.and_then(headroom).unwrap_or(u64::MAX)
    }

    fn headroom_bytes(&self) -> u64 {
        let of_machine = self.machine_headroom_bytes();
        let Some(room) = self.pods_dir.as_deref().and_then(|dir| room_in(dir, 0)) else { return of_machine };
        room.available_bytes.saturating_sub(self.pods_threshold_bytes).min(of_machine)
    }
}

/// The outcome of a start for which there is no room.
pub fn refusal(now: Timestamp) -> Failure {
    Failure { waiting: Waiting::new(REASON, MESSAGE), retry_at: now + RETRY }
}

impl Start {
    fn of(container: &Container, seen: &Seen) -> Self {
        let earlier = seen.sandboxes.first().and_then(|sandbox| seen.newest_in(&container.name, sandbox));
        if earlier.is_some() { Self::Restart } else { Self::Container }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.pace.queue.lock().leave(self.place, self.pace.clock.elapsed());
        self.pace.changed.notify_waiters();
    }
}

impl Queue {
    fn join(&mut self, priority: i64, start: Start) -> Place {
        self.last_number += 1;
        let place = Place { priority: Reverse(priority), start, number: self.last_number };
        self.waiting.insert(place);
        place
    }

    fn decide(
        &mut self,
        place: Place,
        uid: &str,
        bytes: u64,
        headroom: impl FnOnce() -> u64,
        now: Duration,
    ) -> Verdict {
        if self.waiting.first() != Some(&place) {
            return Verdict::Wait;
        }
        self.expire(now);

        let verdict = self.judge(place, headroom());
        match verdict {
            Verdict::Go => {
                self.waiting.remove(&place);
                self.refusals.remove(uid);
                self.claims.insert(place.number, Claim { bytes, is_starting: true, until: now + TURN_MAX });
            }
            Verdict::Refuse => _ = self.refusals.insert(uid.to_owned(), Refusal { place, at: now }),
            Verdict::Wait => (),
        }
        verdict
    }

    fn judge(&self, place: Place, headroom_bytes: u64) -> Verdict {
        // Otherwise the room would go to whichever pod happens to ask first.
        let is_outranked = self.refusals.values().any(|refusal| refusal.place.priority.0 > place.priority.0);
        if is_outranked && place.start == Start::Sandbox {
            return Verdict::Refuse;
        }

        let margin = match place.start {
            Start::Restart => 0,
            Start::Container => CONTAINER_MARGIN_BYTES,
            Start::Sandbox => SANDBOX_MARGIN_BYTES,
        };
        let claimed: u64 = self.claims.values().map(|claim| claim.bytes).sum();
        // A start on its own may borrow from the threshold. Several at once may not.
        let transient = match self.starting() {
            0 => 0,
            others => (others + 1) * TRANSIENT_BYTES,
        };

        if headroom_bytes >= margin + claimed + transient {
            Verdict::Go
        } else if !self.claims.is_empty() {
            Verdict::Wait
        } else if place.priority.0 >= CRITICAL_PRIORITY {
            // Eviction makes room for it.
            Verdict::Go
        } else {
            Verdict::Refuse
        }
    }

    fn leave(&mut self, place: Place, now: Duration) {
        self.waiting.remove(&place);
        if let Some(claim) = self.claims.get_mut(&place.number) {
            claim.is_starting = false;
            claim.until = now + SETTLE;
        }
    }

    fn starting(&self) -> u64 {
        self.claims.values().filter(|claim| claim.is_starting).count() as u64
    }

    fn expire(&mut self, now: Duration) {
        self.claims.retain(|_, claim| now < claim.until);
        self.refusals.retain(|_, refusal| now < refusal.at + REFUSAL_AGE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::Start::{Container, Restart, Sandbox};
    use super::Verdict::{Go, Refuse, Wait};
    use super::{
        CLAIM_BYTES_MIN, CRITICAL_PRIORITY, Duration, Place, Queue, REFUSAL_AGE_MAX, SETTLE, TURN_MAX, Verdict,
    };

    const BOOT: Duration = Duration::ZERO;
    const PLENTY_MIB: u64 = 8_000;

    /// Pods of the same priority stand for the same pod.
    fn ask(queue: &mut Queue, place: Place, headroom_mib: u64, now: Duration) -> Verdict {
        let verdict = queue.decide(place, &place.priority.0.to_string(), CLAIM_BYTES_MIN, || headroom_mib << 20, now);
        if verdict == Refuse {
            queue.leave(place, now);
        }
        verdict
    }

    #[test]
    fn with_plenty_of_memory_all_pods_start_at_once() {
        let mut queue = Queue::default();
        for _ in 0..110 {
            let place = queue.join(0, Sandbox);
            assert_eq!(ask(&mut queue, place, PLENTY_MIB, BOOT), Go);
        }
    }

    #[test]
    fn a_start_counts_until_its_use_shows() {
        let mut queue = Queue::default();
        let [first, second, third] = [0; 3].map(|priority| queue.join(priority, Sandbox));
        assert_eq!([first, second].map(|place| ask(&mut queue, place, 11, BOOT)), [Go, Wait]);

        queue.leave(first, BOOT);
        assert_eq!([BOOT, SETTLE].map(|now| ask(&mut queue, second, 11, now)), [Wait, Go]);
        // The second start hangs.
        assert_eq!([SETTLE, SETTLE + TURN_MAX].map(|now| ask(&mut queue, third, 11, now)), [Wait, Go]);
    }

    #[test]
    fn higher_priorities_go_first_and_then_pods_that_have_their_sandbox() {
        let mut queue = Queue::default();
        let places = [(0, Sandbox), (0, Container), (5, Sandbox)].map(|(priority, start)| queue.join(priority, start));
        assert_eq!(places.map(|place| ask(&mut queue, place, PLENTY_MIB, BOOT)), [Wait, Wait, Go]);
        assert_eq!([places[0], places[1]].map(|place| ask(&mut queue, place, PLENTY_MIB, BOOT)), [Wait, Go]);
    }

    #[test]
    fn without_headroom_only_a_critical_pod_starts() {
        let mut queue = Queue::default();
        let verdicts = [0, CRITICAL_PRIORITY].map(|priority| {
            let place = queue.join(priority, Sandbox);
            ask(&mut queue, place, 0, BOOT)
        });
        assert_eq!(verdicts, [Refuse, Go]);
    }

    #[test]
    fn without_headroom_containers_restart_one_at_a_time() {
        let mut queue = Queue::default();
        let [first, second] = [0; 2].map(|priority| queue.join(priority, Restart));
        assert_eq!([first, second].map(|place| ask(&mut queue, place, 0, BOOT)), [Go, Wait]);

        queue.leave(first, BOOT);
        assert_eq!(ask(&mut queue, second, 0, SETTLE), Go);
    }

    #[test]
    fn room_is_kept_for_a_refused_pod_of_higher_priority_while_it_asks() {
        let mut queue = Queue::default();
        let attempts = [(5, 0, BOOT), (0, PLENTY_MIB, BOOT), (0, PLENTY_MIB, REFUSAL_AGE_MAX)];
        let verdicts = attempts.map(|(priority, headroom_mib, now)| {
            let place = queue.join(priority, Sandbox);
            ask(&mut queue, place, headroom_mib, now)
        });
        assert_eq!(verdicts, [Refuse, Refuse, Go]);
        assert!(queue.refusals.is_empty() && queue.waiting.is_empty());
    }
}
