//! Decides whether memory is short, and which pod has to go. Pure.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::evict::rank;
use crate::usage::memory::{MemoryUse, Room};

/// With less room in the cgroup of all pods, the kernel is about to kill in it.
const ROOM_BYTES_MIN: u64 = 4 << 20;
/// A pod is greedy if it holds so much more than it requests. Evicting a smaller one would cure nothing.
const EXCESS_BYTES_MIN: u64 = 4 << 20;
/// A pod is a runaway if it holds so much more than it requests, and has passed its earlier peak by so much within this time.
const RUNAWAY_EXCESS_BYTES_MIN: u64 = 16 << 20;
const RUNAWAY_GROWTH_BYTES_MIN: u64 = 4 << 20;
const RUNAWAY_GROWTH_TIME: Duration = Duration::from_secs(30);
/// An evicted pod whose processes have not ended after so long spares no other pod any more.
const LEAVING_TIME_MAX: Duration = Duration::from_secs(30);
const STALL_WINDOW: Duration = Duration::from_secs(2);

/// The node's settings from which the watchdog's thresholds follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Thresholds {
    /// The hard threshold of `memory.available`.
    pub hard_bytes: u64,
    /// The part of the hard threshold that is already kept out of the limit of all pods.
    pub code_bytes: u64,
    /// What a start that is under way may borrow from the hard threshold.
    pub borrowed_bytes: u64,
}

/// A pod that may be evicted, or has been.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Resident {
    pub uid: String,
    /// The directory of its memory cgroup.
    pub dir: Option<PathBuf>,
    /// The directories of its `emptyDir` volumes in memory, and of its `/dev/shm`.
    pub volumes: Vec<PathBuf>,
    pub priority: i64,
    pub requested_bytes: u64,
    pub is_evicted: bool,
}

pub(super) struct Measured<'a> {
    pub resident: &'a Resident,
    pub used: MemoryUse,
    /// The pod has no processes left. That matters, and is read, only if it is evicted or greedy.
    pub has_ended: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Shortage {
    pub available_bytes: u64,
    pub threshold_bytes: u64,
}

/// The pods among which a victim is chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Suspects {
    All,
    Greedy,
    Runaway,
}

/// The numbers are indices of pods.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Evict(usize),
    /// This pod is evicted, but still runs.
    Finish(usize),
    /// Evicted pods are about to give back enough.
    Wait,
    NoSuspect,
}

/// Remembers, by UID, since when it has been waiting for each evicted pod, and how large each pod has been.
#[derive(Default)]
pub(super) struct Judge {
    leaving_since: HashMap<String, Duration>,
    peaks: HashMap<String, Peak>,
}

/// The most that a pod has held at any look: so far, and before the period that began at `since`.
struct Peak {
    bytes: u64,
    earlier_bytes: u64,
    since: Duration,
}

/// What the state of the memory asks of the watchdog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Alarm {
    /// Memory may soon be short, and the sizes of the pods will then tell which one grows.
    Early,
    Short(Shortage, Suspects),
}

/// For how long some tasks, and all tasks that could run, have waited for memory since the boot.
#[derive(Clone, Copy)]
pub(super) struct TotalStall {
    pub of_some: Duration,
    pub of_all: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stall {
    #[default]
    None,
    /// Some tasks have waited for a tenth of the time. Beside a busy process, a stall never gets worse than this.
    Partial,
    /// Nothing could run for half of the time.
    Full,
}

/// Turns the kernel's total time of stalls into a statement about the last seconds.
#[derive(Default)]
pub(super) struct StallMeter {
    /// The time and the total at the beginning of the current window.
    window: Option<(Duration, TotalStall)>,
    stall: Stall,
}

impl Thresholds {
    /// `MemAvailable` includes the code of running programs. A stall shows that this code is being dropped.
    pub fn of_machine(self, available_bytes: u64, stall: Stall) -> Option<Shortage> {
        let threshold_bytes = match stall {
            Stall::Full => self.hard_bytes.saturating_add(self.code_bytes),
            Stall::None | Stall::Partial => self.hard_bytes.saturating_sub(self.borrowed_bytes),
        };
        Shortage::below(threshold_bytes, available_bytes)
    }

    /// A stall slows a runaway pod down too, so it may keep the machine for minutes just above the hard threshold.
    pub fn for_runaways(self, available_bytes: u64, stall: Stall) -> Option<Alarm> {
        if stall == Stall::None || available_bytes >= self.hard_bytes.saturating_add(self.code_bytes) {
            return None;
        }
        let threshold_bytes = self.hard_bytes.saturating_add(self.code_bytes / 2).saturating_sub(self.borrowed_bytes);
        let shortage = Shortage::below(threshold_bytes, available_bytes);
        Some(shortage.map_or(Alarm::Early, |shortage| Alarm::Short(shortage, Suspects::Runaway)))
    }

    /// The room includes the pods' cached files. A stall shows that they cannot do without them.
    pub fn of_pods(self, room: Room, stall: Stall) -> Option<Shortage> {
        let beyond_allocatable = self.hard_bytes.saturating_sub(self.code_bytes);
        let for_files = if stall == Stall::Full { self.hard_bytes.min(room.limit_bytes / 4) } else { 0 };
        Shortage::below(beyond_allocatable.max(for_files).max(ROOM_BYTES_MIN), room.available_bytes)
    }
}

impl Shortage {
    fn below(threshold_bytes: u64, available_bytes: u64) -> Option<Self> {
        (available_bytes < threshold_bytes).then_some(Self { available_bytes, threshold_bytes })
    }
}

impl Judge {
    pub fn decide(&mut self, shortage: Shortage, suspects: Suspects, pods: &[Measured], now: Duration) -> Verdict {
        self.leaving_since.retain(|uid, _| pods.iter().any(|pod| pod.resident.uid == *uid));
        self.note_sizes(pods, now);

        let mut promised_bytes = 0;
        for (index, pod) in pods.iter().enumerate().filter(|(_, pod)| pod.resident.is_evicted) {
            if pod.has_ended {
                // The files of a tmpfs stay until it is unmounted, which is about to happen.
                promised_bytes += pod.used.held_bytes;
                continue;
            }
            let since = *self.leaving_since.entry(pod.resident.uid.clone()).or_insert(now);
            if now.saturating_sub(since) < LEAVING_TIME_MAX {
                // Above the hard threshold, a pod keeps the grace period of a soft eviction.
                return if suspects == Suspects::Runaway { Verdict::Wait } else { Verdict::Finish(index) };
            }
        }
        if promised_bytes > shortage.threshold_bytes.saturating_sub(shortage.available_bytes) {
            return Verdict::Wait;
        }

        let staying = pods.iter().enumerate().filter(|(_, pod)| !pod.resident.is_evicted);
        let suspected = staying.filter(|(_, pod)| match suspects {
            Suspects::All => true,
            Suspects::Greedy => pod.is_greedy(),
            Suspects::Runaway => self.is_runaway(pod),
        });
        let first = suspected.min_by_key(|(_, pod)| {
            // The watchdog's report of such a pod may still be on its way, and nothing is lost with it.
            let is_killed = pod.is_greedy() && pod.has_ended;
            (!is_killed, rank::key(pod.used.working_set_bytes, pod.resident.requested_bytes, pod.resident.priority))
        });
        first.map_or(Verdict::NoSuspect, |(index, _)| Verdict::Evict(index))
    }

    pub fn note_sizes(&mut self, pods: &[Measured], now: Duration) {
        self.peaks.retain(|uid, _| pods.iter().any(|pod| pod.resident.uid == *uid));

        for pod in pods {
            let bytes = pod.used.held_bytes;
            let first = Peak { bytes, earlier_bytes: bytes, since: now };
            let peak = self.peaks.entry(pod.resident.uid.clone()).or_insert(first);
            peak.bytes = peak.bytes.max(bytes);
            // What a pod has gained between two stalls is no growth in this one.
            if now.saturating_sub(peak.since) >= RUNAWAY_GROWTH_TIME {
                peak.earlier_bytes = peak.bytes;
                peak.since = now;
            }
        }
    }

    /// A large pod did not cause the stall if its heap only fills and empties: a pull or a login may have.
    fn is_runaway(&self, pod: &Measured) -> bool {
        let peak = self.peaks.get(&pod.resident.uid);
        let has_grown = peak.is_some_and(|peak| pod.used.held_bytes >= peak.earlier_bytes + RUNAWAY_GROWTH_BYTES_MIN);
        has_grown && pod.excess_bytes() >= RUNAWAY_EXCESS_BYTES_MIN
    }
}

impl Measured<'_> {
    pub fn is_greedy(&self) -> bool {
        self.excess_bytes() >= EXCESS_BYTES_MIN
    }

    fn excess_bytes(&self) -> u64 {
        self.used.held_bytes.saturating_sub(self.resident.requested_bytes)
    }
}

impl StallMeter {
    /// Returns the stall of the last complete window. After a pause, the first window includes that pause.
    pub fn observe(&mut self, total: TotalStall, now: Duration) -> Stall {
        let (began, before) = *self.window.get_or_insert((now, total));
        let length = now.saturating_sub(began);
        if length >= STALL_WINDOW {
            self.stall = if total.of_all.saturating_sub(before.of_all) >= length / 2 {
                Stall::Full
            } else if total.of_some.saturating_sub(before.of_some) >= length / 10 {
                Stall::Partial
            } else {
                Stall::None
            };
            self.window = Some((now, total));
        }
        self.stall
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const SHORT_BY_10: Shortage = Shortage { available_bytes: 30 * MIB, threshold_bytes: 40 * MIB };

    /// Each pod is its held MiB, followed by words such as `request=8`, `priority=5`, `evicted` and `dead`.
    fn decide(judge: &mut Judge, suspects: Suspects, pods: &[&str], seconds: u64) -> Verdict {
        let value = |pod: &str, name: &str| {
            pod.split(' ').find_map(|word| word.strip_prefix(name)?.parse::<u64>().ok()).unwrap_or(0)
        };
        let resident = |(index, pod): (usize, &&str)| Resident {
            uid: index.to_string(),
            dir: None,
            volumes: Vec::new(),
            priority: value(pod, "priority=") as i64,
            requested_bytes: value(pod, "request=") * MIB,
            is_evicted: pod.contains("evicted"),
        };
        let residents: Vec<Resident> = pods.iter().enumerate().map(resident).collect();

        let mut measured = Vec::new();
        for (resident, pod) in residents.iter().zip(pods) {
            let held_bytes = value(pod, "") * MIB;
            let used = MemoryUse { held_bytes, working_set_bytes: held_bytes + value(pod, "cache=") * MIB };
            measured.push(Measured { resident, used, has_ended: pod.contains("dead") });
        }
        judge.decide(SHORT_BY_10, suspects, &measured, Duration::from_secs(seconds))
    }

    fn first(suspects: Suspects, pods: &[&str]) -> Verdict {
        decide(&mut Judge::default(), suspects, pods, 0)
    }

    #[test]
    fn pods_above_their_requests_go_first_and_then_those_of_low_priority() {
        assert_eq!(first(Suspects::All, &["90 request=100", "9 priority=5", "30 priority=5"]), Verdict::Evict(2));
        assert_eq!(first(Suspects::All, &["30 priority=5", "1"]), Verdict::Evict(1));
    }

    #[test]
    fn a_pod_whose_files_have_outlived_its_processes_goes_before_any_that_runs() {
        assert_eq!(first(Suspects::All, &["1", "30 priority=5 dead"]), Verdict::Evict(1));
    }

    #[test]
    fn the_watchdog_spares_small_pods_and_those_within_their_requests() {
        assert_eq!(first(Suspects::Greedy, &["1", "3 cache=20", "90 request=90"]), Verdict::NoSuspect);
        assert_eq!(first(Suspects::Greedy, &["1", "30 priority=5"]), Verdict::Evict(1));
    }

    #[test]
    fn no_other_pod_goes_while_an_evicted_one_runs_or_holds_what_is_missing() {
        assert_eq!(first(Suspects::All, &["20", "1 evicted"]), Verdict::Finish(1));
        assert_eq!(first(Suspects::All, &["20", "11 evicted dead"]), Verdict::Wait);
        assert_eq!(first(Suspects::All, &["20", "10 evicted dead"]), Verdict::Evict(0));
    }

    #[test]
    fn an_evicted_pod_that_does_not_end_protects_others_only_for_a_while() {
        let mut judge = Judge::default();
        let verdicts = [100, 129, 130].map(|at| decide(&mut judge, Suspects::All, &["20", "50 evicted"], at));
        assert_eq!(verdicts, [Verdict::Finish(1), Verdict::Finish(1), Verdict::Evict(0)]);
        assert_eq!(decide(&mut judge, Suspects::All, &["20", "50 evicted dead"], 1_000), Verdict::Wait);
    }

    #[test]
    fn a_full_stall_raises_both_thresholds() {
        let in_mib = |hard: u64, code: u64, borrowed: u64, limit: u64| {
            let given = Thresholds { hard_bytes: hard * MIB, code_bytes: code * MIB, borrowed_bytes: borrowed * MIB };
            let full = Room { limit_bytes: limit * MIB, available_bytes: 0 };
            let all = [Stall::Partial, Stall::Full].map(|it| [given.of_machine(0, it), given.of_pods(full, it)]);
            all.map(|both| both.map(|shortage| shortage.unwrap().threshold_bytes / MIB))
        };
        assert_eq!(in_mib(41, 41, 16, 67), [[25, 4], [82, 16]]);
        assert_eq!(in_mib(100, 48, 0, 3_698), [[100, 52], [148, 100]]);
    }

    #[test]
    fn a_runaway_is_looked_for_only_in_a_stall_that_takes_half_of_the_code() {
        let board = Thresholds { hard_bytes: 42 * MIB, code_bytes: 42 * MIB, borrowed_bytes: 0 };
        let starting = Thresholds { borrowed_bytes: 16 * MIB, ..board };

        let shortage = Shortage { available_bytes: 62 * MIB, threshold_bytes: 63 * MIB };
        assert_eq!(board.for_runaways(62 * MIB, Stall::Partial), Some(Alarm::Short(shortage, Suspects::Runaway)));
        assert_eq!(board.for_runaways(63 * MIB, Stall::Partial), Some(Alarm::Early));
        assert_eq!(board.for_runaways(84 * MIB, Stall::Partial), None);
        assert_eq!(board.for_runaways(43 * MIB, Stall::None), None);
        assert_eq!(starting.for_runaways(50 * MIB, Stall::Partial), Some(Alarm::Early));
    }

    /// The verdict of the last look. Each look is its second and the pods.
    fn on_runaways(looks: &[(u64, &[&str])]) -> Verdict {
        let mut judge = Judge::default();
        let mut verdicts = Vec::new();
        for (seconds, pods) in looks {
            verdicts.push(decide(&mut judge, Suspects::Runaway, pods, *seconds));
        }
        verdicts.pop().unwrap()
    }

    #[test]
    fn a_runaway_is_far_above_its_request_and_still_grows() {
        assert_eq!(on_runaways(&[(0, &["30", "20"]), (2, &["33", "24"])]), Verdict::Evict(1));
        assert_eq!(on_runaways(&[(0, &["5", "40 request=30"]), (2, &["15", "45 request=30"])]), Verdict::NoSuspect);
        assert_eq!(on_runaways(&[(0, &["20"]), (2, &["20 cache=9"])]), Verdict::NoSuspect);
        assert_eq!(on_runaways(&[(0, &["20"]), (30, &["25"])]), Verdict::NoSuspect);
    }

    #[test]
    fn a_heap_that_returns_to_its_peak_is_no_runaway() {
        assert_eq!(on_runaways(&[(0, &["30"]), (40, &["20"]), (45, &["31"])]), Verdict::NoSuspect);
        assert_eq!(on_runaways(&[(0, &["30"]), (40, &["20"]), (45, &["34"])]), Verdict::Evict(0));
    }

    #[test]
    fn a_partial_stall_ends_no_grace_period() {
        assert_eq!(on_runaways(&[(0, &["20", "9 evicted"]), (2, &["30", "9 evicted"])]), Verdict::Wait);
    }

    #[test]
    fn only_a_lasting_stall_counts() {
        let mut meter = StallMeter::default();
        let mut at = |seconds: u64, some_ms: u64, all_ms: u64| {
            let total = TotalStall { of_some: Duration::from_millis(some_ms), of_all: Duration::from_millis(all_ms) };
            meter.observe(total, Duration::from_secs(seconds))
        };

        assert_eq!(at(0, 0, 0), Stall::None);
        assert_eq!(at(1, 900, 900), Stall::None);
        assert_eq!(at(2, 1_500, 1_500), Stall::Full);
        assert_eq!(at(3, 1_600, 1_500), Stall::Full);
        assert_eq!(at(4, 3_400, 1_600), Stall::Partial);
        assert_eq!(at(6, 3_550, 1_700), Stall::None);
        assert_eq!(at(600, 12_000, 9_000), Stall::None);
    }

    #[test]
    fn the_time_of_an_evicted_pod_runs_out_although_it_is_the_only_one() {
        let mut judge = Judge::default();
        let verdicts = [100, 130].map(|at| decide(&mut judge, Suspects::All, &["50 evicted"], at));
        assert_eq!(verdicts, [Verdict::Finish(0), Verdict::NoSuspect]);
    }
}
