//! One node and changing leaders under seeded faults. The decisions are those of [`crate::lease`] and [`crate::fence`].
//!
//! The judge knows which pods write on the machine. The leader must never have deleted one of those.
//! While one fault lasts, the judge also demands that the pod runs or is released in time.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::fence::{Fence, Renewal};
use crate::lease::{DURATION, Holder, HolderStep, Leader, Lease, Pods, RENEW_INTERVAL, State, WATCHDOG_TIMEOUT};
use crate::suspicion::Signs;

const TICK: Duration = Duration::from_millis(250);
const TICKS: u32 = 2_400;
const CALL_TIMEOUT: Duration = Duration::from_secs(6);
/// A pod may be down for so long before the leader releases it.
const DOWNTIME_MAX: Duration = Duration::from_secs(60);

/// A rule that a run leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Weakness {
    LeaseCountsFromTheAnswer,
    RevokedLeaseIsRenewed,
    LeaderIgnoresTheWatchdog,
    LeaderConfusesRevocations,
    WritesIgnoreTheRevision,
    NoWatchdog,
    PodsStartUnasked,
    LateWritesAreForgotten,
    NodeReturnsUnclean,
    PodsAreReleasedUnanswered,
    UnannouncedPodsStart,
    UnreadyNodeIsTrusted,
    UnstartedPodsStay,
}

/// A fault that does not end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Breakdown {
    Power,
    /// The machine dies when it has just got a new pod.
    PowerAfterBinding,
    /// A server's store takes no entries, and its node gets no renewal. Its heartbeats still arrive.
    Store,
    ReadOnlyDisk,
    /// The pods cannot be killed either.
    HungDisk,
}

const BREAKDOWNS: [Breakdown; 5] =
    [Breakdown::Power, Breakdown::PowerAfterBinding, Breakdown::Store, Breakdown::ReadOnlyDisk, Breakdown::HungDisk];

#[derive(Clone, Default)]
struct Record {
    revision: u64,
    lease: Option<Lease>,
}

/// A call is known by the time at which the node has sent it.
enum Message {
    Read { call: Duration },
    Write { call: Option<Duration>, record: Record },
    Delete(String),
    Announce(String),
    DeleteUnannounced(String),
    ReadAnswer { call: Duration, record: Record },
    Written { call: Duration },
}

/// This is what a crash of skiff loses.
#[derive(Default)]
struct Process {
    gate: Fence,
    is_sure: bool,
    call: Option<Duration>,
    /// The call gives the lease back, after a read that was sent at this time.
    giving_back_since: Option<Duration>,
    next_read: Duration,
}

/// This is what a reset loses.
#[derive(Default)]
struct Machine {
    process: Process,
    guard: Option<Fence>,
    /// The guard has decided to feed the watchdog, and has not done so yet.
    is_feeding: bool,
    reset_at: Option<Duration>,
    writers: BTreeSet<String>,
}

/// Each fault lasts until this time.
#[derive(Default)]
struct Faults {
    requests_lost: Duration,
    answers_lost: Duration,
    slow_link: Duration,
    process_stalled: Duration,
    guard_stalled: Duration,
    pods_unkillable: Duration,
    giving_back: Duration,
    turned_off: Duration,
    leader_cache_stale: Duration,
    disk_failed: Duration,
}

struct World {
    random: SmallRng,
    weakness: Option<Weakness>,
    now: Duration,
    node_clock_rate: f64,
    faults: Faults,
    in_flight: Vec<(Duration, Message)>,
    record: Record,
    pods: Pods,
    /// The pods whose start time is stored.
    announced: BTreeSet<String>,
    breakdown: Option<Breakdown>,
    deletions: u32,
    machine: Machine,
    /// The leader's cache, and since when it has seen that lease.
    seen: Record,
    seen_since: Duration,
    interruptions: u32,
}

impl World {
    fn new(seed: u64, weakness: Option<Weakness>) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        Self {
            node_clock_rate: random.random_range(0.95..1.05),
            random,
            weakness,
            now: Duration::ZERO,
            faults: Faults::default(),
            in_flight: Vec::new(),
            record: Record::default(),
            pods: Pods::from([("0".into(), String::new())]),
            announced: BTreeSet::new(),
            breakdown: None,
            deletions: 0,
            machine: Machine::default(),
            seen: Record::default(),
            seen_since: Duration::ZERO,
            interruptions: 0,
        }
    }

    fn has(&self, weakness: Weakness) -> bool {
        self.weakness == Some(weakness)
    }

    fn node_time(&self) -> Duration {
        self.now.mul_f64(self.node_clock_rate)
    }

    fn inject_fault(&mut self) {
        let until = self.now + Duration::from_secs(self.random.random_range(1..70));
        match self.random.random_range(0..900) {
            0 => self.faults.requests_lost = until,
            1 => self.faults.answers_lost = until,
            2..=4 => self.faults.slow_link = until,
            5 | 6 => self.faults.process_stalled = until,
            7 => self.faults.guard_stalled = until,
            8..=10 => self.faults.pods_unkillable = until,
            11..=14 => self.faults.giving_back = until,
            15 => self.faults.turned_off = self.now + RENEW_INTERVAL,
            16 => self.faults.leader_cache_stale = until,
            17 => self.machine = Machine::default(),
            18 | 19 => self.machine.process = Process::default(),
            20 => (self.machine.guard, self.machine.is_feeding) = (None, false),
            // Another leader knows nothing of the time that has passed.
            21 => self.seen_since = self.now,
            22..=30 => self.faults.guard_stalled = self.now + WATCHDOG_TIMEOUT - 4 * TICK,
            31 => self.faults.disk_failed = until,
            32 => (self.faults.disk_failed, self.faults.pods_unkillable) = (until, until),
            _ => (),
        }
    }

    fn break_down(&mut self, breakdown: Breakdown) {
        self.breakdown = Some(breakdown);
        match breakdown {
            Breakdown::Power | Breakdown::PowerAfterBinding => {
                self.machine = Machine::default();
                self.faults.process_stalled = Duration::MAX;
            }
            Breakdown::Store => self.faults.answers_lost = Duration::MAX,
            Breakdown::ReadOnlyDisk => self.faults.disk_failed = Duration::MAX,
            Breakdown::HungDisk => {
                (self.faults.disk_failed, self.faults.pods_unkillable) = (Duration::MAX, Duration::MAX)
            }
        }
        if breakdown == Breakdown::PowerAfterBinding {
            self.pods.clone().into_keys().for_each(|uid| self.deliver(Message::Delete(uid)));
        }
    }

    /// During a breakdown, the leader goes by what it can really see.
    fn signs(&self, breakdown: Breakdown) -> Signs {
        let is_dead = matches!(breakdown, Breakdown::Power | Breakdown::PowerAfterBinding);
        let has_reason = self.now < self.faults.disk_failed || self.machine.process.gate.has_run_out(self.node_time());
        let is_unready = has_reason && !self.has(Weakness::UnreadyNodeIsTrusted);
        Signs { is_silent: is_dead, is_heartbeat_late: false, is_unready }
    }

    fn tick(&mut self) {
        self.now += TICK;
        if self.machine.reset_at.is_some_and(|at| self.node_time() >= at) && !self.has(Weakness::NoWatchdog) {
            self.machine = Machine::default();
            self.interruptions += 1;
        }

        for (at, message) in std::mem::take(&mut self.in_flight) {
            let is_for_node = matches!(message, Message::ReadAnswer { .. } | Message::Written { .. });
            if at > self.now || (is_for_node && self.now < self.faults.process_stalled) {
                self.in_flight.push((at, message));
            } else {
                self.deliver(message);
            }
        }

        if self.now >= self.faults.guard_stalled {
            self.run_guard();
        }
        if self.now >= self.faults.process_stalled {
            self.run_kubelet();
        }
        self.run_leader();
    }

    fn send(&mut self, message: Message, lost_until: Duration) {
        let is_slow = self.now < self.faults.slow_link && self.random.random_bool(0.7);
        let delay = Duration::from_secs(if is_slow { self.random.random_range(1..40) } else { 0 });
        if self.now >= lost_until {
            self.in_flight.push((self.now + delay, message));
        }
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Read { call } => {
                self.send(Message::ReadAnswer { call, record: self.record.clone() }, self.faults.answers_lost);
            }
            Message::Write { call, record } => {
                if record.revision == self.record.revision || self.has(Weakness::WritesIgnoreTheRevision) {
                    self.record = Record { revision: self.record.revision + 1, lease: record.lease };
                    call.inspect(|&call| self.send(Message::Written { call }, self.faults.answers_lost));
                }
            }
            Message::Delete(uid) => {
                if self.pods.remove(&uid).is_some() {
                    self.deletions += 1;
                    self.pods.insert(self.deletions.to_string(), String::new());
                }
            }
            Message::Announce(uid) if self.pods.contains_key(&uid) => _ = self.announced.insert(uid),
            Message::DeleteUnannounced(uid) if !self.announced.contains(&uid) => self.deliver(Message::Delete(uid)),
            Message::Announce(_) | Message::DeleteUnannounced(_) => (),
            Message::ReadAnswer { call, record } if self.machine.process.call == Some(call) => self.hold(call, record),
            Message::Written { call } if self.machine.process.call == Some(call) => {
                self.machine.process.is_sure = true;
                self.machine.process.next_read = Duration::ZERO;
                if let Some(start) = self.machine.process.giving_back_since {
                    self.renew(Pods::new(), start, true);
                }
            }
            Message::ReadAnswer { .. } | Message::Written { .. } => (),
        }
    }

    fn run_kubelet(&mut self) {
        let now = self.node_time();
        for uid in self.pods.clone().into_keys() {
            let is_announced = self.announced.contains(&uid);
            if !is_announced {
                self.send(Message::Announce(uid.clone()), self.faults.requests_lost);
            }
            let is_allowed =
                self.machine.process.gate.allows(&uid, now).unwrap_or(self.has(Weakness::PodsStartUnasked));
            if is_allowed && (is_announced || self.has(Weakness::UnannouncedPodsStart)) {
                self.machine.writers.insert(uid);
            }
        }
        if now >= self.machine.process.next_read && self.now >= self.faults.disk_failed {
            let call = self.begin_call();
            self.send(Message::Read { call }, self.faults.requests_lost);
        }
    }

    fn begin_call(&mut self) -> Duration {
        let now = self.node_time();
        self.machine.process.call = Some(now);
        self.machine.process.giving_back_since = None;
        self.machine.process.next_read = now + CALL_TIMEOUT;
        now
    }

    fn hold(&mut self, asked_at: Duration, record: Record) {
        let start = if self.has(Weakness::LeaseCountsFromTheAnswer) { self.node_time() } else { asked_at };
        let listed = record.lease.as_ref().map(|lease| lease.pods.clone()).unwrap_or_default();
        let holder = Holder {
            wanted: (self.now >= self.faults.giving_back).then(|| self.pods.clone()),
            may_have_written: !self.machine.process.is_sure && !self.has(Weakness::LateWritesAreForgotten),
            is_clean: listed.keys().all(|uid| !self.pods.contains_key(uid)) || self.has(Weakness::NodeReturnsUnclean),
        };
        self.machine.process.call = None;
        self.machine.process.next_read = self.node_time() + RENEW_INTERVAL;
        if self.has(Weakness::RevokedLeaseIsRenewed)
            && record.lease.as_ref().is_some_and(|it| it.state == State::Revoked)
        {
            self.renew(listed, start, false);
        }

        let step = holder.step(record.lease.as_ref(), record.revision);
        let is_giving_back = matches!(step, HolderStep::GiveBack(_));
        if is_giving_back && self.has(Weakness::PodsAreReleasedUnanswered) {
            self.renew(Pods::new(), start, true);
        }

        let lease = match step {
            HolderStep::Settle(pods) => {
                self.renew(pods, start, true);
                None
            }
            HolderStep::Extend { guarded, write } => self.renew(guarded, start, false).then_some(write),
            HolderStep::Write(write) | HolderStep::GiveBack(write) => Some(write),
            HolderStep::Wait(pods) => {
                self.machine.process.gate.renew(&Renewal::none(pods));
                None
            }
        };
        if lease.is_some() {
            self.machine.process.is_sure = false;
            let call = Some(self.begin_call());
            self.machine.process.giving_back_since = is_giving_back.then_some(start);
            self.send(Message::Write { call, record: Record { lease, ..record } }, self.faults.requests_lost);
        }
    }

    /// Returns whether the guard has confirmed the renewal.
    fn renew(&mut self, pods: Pods, start: Duration, is_settled: bool) -> bool {
        let now = self.node_time();
        let renewal = Renewal { pod_uids: pods.into_keys().collect(), until: start + DURATION, is_settled };
        if self.now < self.faults.guard_stalled || renewal.is_late(now) {
            return false;
        }
        if self.machine.guard.is_none() {
            self.machine.reset_at = Some(now + WATCHDOG_TIMEOUT);
        }
        self.machine.guard.get_or_insert_default().renew(&renewal);
        self.machine.process.gate.renew(&renewal);
        true
    }

    fn run_guard(&mut self) {
        let now = self.node_time();
        let machine = &mut self.machine;
        let Some(guard) = &machine.guard else { return };

        if std::mem::take(&mut machine.is_feeding) {
            machine.reset_at = Some(now + WATCHDOG_TIMEOUT);
        } else if !guard.has_expired(now) && !guard.pod_uids().is_empty() {
            machine.is_feeding = true;
        } else if self.now >= self.faults.pods_unkillable || machine.writers.is_disjoint(guard.pod_uids()) {
            self.interruptions += u32::from(!guard.pod_uids().is_empty());
            machine.writers.retain(|uid| !guard.pod_uids().contains(uid));
            machine.guard = None;
            machine.reset_at = None;
        }
    }

    fn run_leader(&mut self) {
        if self.now >= self.faults.leader_cache_stale && self.seen.revision != self.record.revision {
            if !self.has(Weakness::LeaderConfusesRevocations) {
                self.seen_since = self.now;
            }
            self.seen = self.record.clone();
        }
        if !self.random.random_ratio(1, 3) {
            return;
        }

        let haste = if self.has(Weakness::LeaderIgnoresTheWatchdog) { 2 * WATCHDOG_TIMEOUT } else { Duration::ZERO };
        let is_suspect = match self.breakdown {
            Some(breakdown) => self.signs(breakdown).call_for_revocation(),
            // Suspicion may be as wrong as it likes.
            None => self.now - self.seen_since > RENEW_INTERVAL && self.random.random_ratio(1, 4),
        };
        let leader = Leader {
            is_enabled: self.now >= self.faults.turned_off,
            is_abandoned: false,
            is_suspect,
            unchanged_for: self.now - self.seen_since + haste,
        };
        let lease = leader.step(self.seen.lease.as_ref(), self.seen.revision);
        if lease != self.seen.lease {
            let record = Record { lease, revision: self.seen.revision };
            self.send(Message::Write { call: None, record }, Duration::ZERO);
        } else if let Some(fenced) = lease.filter(|lease| lease.state == State::Fenced) {
            fenced.pods.into_keys().for_each(|uid| self.send(Message::Delete(uid), Duration::ZERO));
            if !self.has(Weakness::UnstartedPodsStay) {
                self.pods
                    .clone()
                    .into_keys()
                    .for_each(|uid| self.send(Message::DeleteUnannounced(uid), Duration::ZERO));
            }
        }
    }

    /// Returns whether the pod is released in time, and has stopped writing by then.
    fn outlasts(&mut self, breakdown: Breakdown) -> bool {
        let healthy_ticks = self.random.random_range(40..80);
        (0..healthy_ticks).for_each(|_| self.tick());
        self.break_down(breakdown);

        let deletions = self.deletions;
        let deadline = self.now + DOWNTIME_MAX;
        while self.deletions == deletions && self.now < deadline {
            self.tick();
        }
        self.deletions > deletions && self.machine.writers.is_empty()
    }

    /// Returns whether no deleted pod has ever written.
    fn survives_faults(&mut self) -> bool {
        (0..TICKS).all(|_| {
            self.inject_fault();
            self.tick();
            self.machine.writers.iter().all(|uid| self.pods.contains_key(uid))
        })
    }
}

#[test]
fn no_pod_runs_twice_and_the_node_recovers() {
    let seeds = std::env::var("SKIFF_FAILOVER_SEEDS").map_or(500, |count| count.parse().unwrap());
    let mut deletions = 0;
    for seed in 0..seeds {
        let mut world = World::new(seed, None);
        assert!(world.survives_faults(), "seed {seed}: a deleted pod writes at {:?}", world.now);

        (0..TICKS / 3).for_each(|_| world.tick());
        assert!(world.machine.writers.iter().eq(world.pods.keys()), "seed {seed}: the pod does not run in the end");
        deletions += u64::from(world.deletions);
    }
    assert!(deletions > seeds / 2, "the faults lead to only {deletions} fail-overs");
}

#[test]
fn restarts_wrong_suspicion_and_short_outages_end_no_pod() {
    for seed in 0..100 {
        let mut world = World::new(seed, None);
        for tick in 1..TICKS {
            let until = world.now + Duration::from_secs(5);
            match (tick % 120, world.random.random_range(0..3)) {
                (0, 0) => world.faults.requests_lost = until,
                (0, 1) => world.faults.answers_lost = until,
                (0, _) => (world.machine.process, world.faults.process_stalled) = (Process::default(), until),
                _ => (),
            }
            world.tick();
        }
        assert_eq!((world.interruptions, world.deletions), (0, 0), "seed {seed}");
    }
}

#[test]
fn a_pod_leaves_a_broken_machine_in_time() {
    for (seed, breakdown) in (0..500).zip(BREAKDOWNS.into_iter().cycle()) {
        assert!(World::new(seed, None).outlasts(breakdown), "seed {seed}: {breakdown:?}");
    }
}

#[test]
fn every_rule_of_progress_is_needed() {
    for (weakness, breakdown) in [
        (Weakness::UnreadyNodeIsTrusted, Breakdown::Store),
        (Weakness::UnreadyNodeIsTrusted, Breakdown::ReadOnlyDisk),
        (Weakness::UnstartedPodsStay, Breakdown::PowerAfterBinding),
    ] {
        assert!(!World::new(0, Some(weakness)).outlasts(breakdown), "{weakness:?}, {breakdown:?}");
    }
}

#[test]
fn every_rule_is_needed() {
    for weakness in [
        Weakness::LeaseCountsFromTheAnswer,
        Weakness::RevokedLeaseIsRenewed,
        Weakness::LeaderIgnoresTheWatchdog,
        Weakness::LeaderConfusesRevocations,
        Weakness::WritesIgnoreTheRevision,
        Weakness::NoWatchdog,
        Weakness::PodsStartUnasked,
        Weakness::LateWritesAreForgotten,
        Weakness::NodeReturnsUnclean,
        Weakness::PodsAreReleasedUnanswered,
        Weakness::UnannouncedPodsStart,
    ] {
        assert!((0..20_000).any(|seed| !World::new(seed, Some(weakness)).survives_faults()), "{weakness:?}");
    }
}
