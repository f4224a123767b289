//! CPU and memory usage from pairs of readings, by metrics-server's rules. Pure.

use std::collections::BTreeMap;

use super::reading::Reading;
use skiff_base::duration::show_nanos as show_go_duration;
use skiff_object::tree::{Tree, json};
use skiff_object::{Quantity, Timestamp};

const SECOND: i64 = 1_000_000_000;
/// The first reading of a container of this age is compared with its start. A younger one would show startup load, and
/// an older one would average over more than the period.
const WHOLE_LIFE: std::ops::Range<i64> = 10 * SECOND..15 * SECOND;

/// The newest reading, and an earlier one to compare it with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pair {
    last: Reading,
    before: Option<Reading>,
}

/// The average CPU usage during a window, and the memory usage at its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    pub at_nanos: i64,
    pub window_nanos: i64,
    /// Nanocores.
    pub cpu_nanos: u64,
    pub memory_bytes: u64,
}

/// The usage of a pod's containers. Time and window are those of the earliest reading.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodUsage {
    pub at_nanos: i64,
    pub window_nanos: i64,
    pub containers: Vec<(String, Usage)>,
}

impl Pair {
    pub fn next(known: Option<&Self>, new: Reading) -> Self {
        if new.started_nanos > 0 && WHOLE_LIFE.contains(&(new.at_nanos - new.started_nanos)) {
            let start = Reading { at_nanos: new.started_nanos, cpu_nanos: 0, ..new };
            return Self { last: new, before: Some(start) };
        }
        // Counters reset when the container restarts.
        let known = known.filter(|known| new.started_nanos < known.last.at_nanos);
        let before = known.and_then(|known| match new.at_nanos > known.last.at_nanos {
            true => Some(known.last),
            false => known.before.filter(|before| before.at_nanos < new.at_nanos),
        });
        Self { last: new, before }
    }

    pub(crate) fn has_before(&self) -> bool {
        self.before.is_some()
    }

    /// `None` without an earlier reading, or if a counter decreased.
    pub fn usage(&self) -> Option<Usage> {
        let before = self.before?;
        let window_nanos = self.last.at_nanos.checked_sub(before.at_nanos).filter(|window| *window > 0)?;
        let used = self.last.cpu_nanos.checked_sub(before.cpu_nanos)?;
        let cpu_nanos = (used as f64 * SECOND as f64 / window_nanos as f64) as u64;
        Some(Usage { at_nanos: self.last.at_nanos, window_nanos, cpu_nanos, memory_bytes: self.last.memory_bytes })
    }
}

impl Usage {
    /// The fields of a NodeMetrics.
    pub fn to_tree(self) -> Tree {
        json!({"timestamp": time(self.at_nanos), "window": show_go_duration(self.window_nanos), "usage": self.resources()})
    }

    fn resources(&self) -> Tree {
        let memory = i64::try_from(self.memory_bytes).unwrap_or(i64::MAX);
        json!({
            "cpu": Quantity::from_nanos(self.cpu_nanos.into()).to_string(),
            "memory": Quantity::from_bytes(memory).to_string(),
        })
    }
}

impl PodUsage {
    /// `None` while a container has no earlier reading: the pod would seem to use less than it does.
    pub fn of(containers: &BTreeMap<String, Pair>) -> Option<Self> {
        if !containers.values().all(Pair::has_before) {
            return None;
        }
        let used = containers.iter().filter_map(|(name, pair)| Some((name.clone(), pair.usage()?)));
        let containers: Vec<(String, Usage)> = used.collect();
        let first = containers.iter().map(|(_, usage)| usage).min_by_key(|usage| usage.at_nanos)?;
        Some(Self { at_nanos: first.at_nanos, window_nanos: first.window_nanos, containers })
    }

    /// All containers together.
    pub(crate) fn total(&self) -> Usage {
        let sum = |of: fn(&Usage) -> u64| self.containers.iter().map(|(_, usage)| of(usage)).sum::<u64>();
        Usage {
            at_nanos: self.at_nanos,
            window_nanos: self.window_nanos,
            cpu_nanos: sum(|usage| usage.cpu_nanos),
            memory_bytes: sum(|usage| usage.memory_bytes),
        }
    }

    /// The fields of a PodMetrics.
    pub fn to_tree(&self) -> Tree {
        let container = |(name, usage): &(String, Usage)| json!({"name": name, "usage": usage.resources()});
        let containers: Vec<Tree> = self.containers.iter().map(container).collect();
        json!({"timestamp": time(self.at_nanos), "window": show_go_duration(self.window_nanos), "containers": containers})
    }
}

fn time(nanos: i64) -> Timestamp {
    Timestamp::from_nanos(nanos.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reading at second `at` of a container that started at second `started`.
    fn reading(started: i64, at: i64, cpu_millis: u64) -> Reading {
        Reading {
            started_nanos: started * SECOND,
            at_nanos: at * SECOND,
            cpu_nanos: cpu_millis * 1_000_000,
            memory_bytes: 1 << 20,
        }
    }

    fn cpu_after(readings: &[Reading]) -> Option<u64> {
        let last = readings.iter().fold(None, |known, new| Some(Pair::next(known.as_ref(), *new)));
        Some(last?.usage()?.cpu_nanos / 1_000_000)
    }

    #[test]
    fn cpu_usage_is_the_rate_between_two_readings() {
        assert_eq!(cpu_after(&[reading(1, 100, 5_000)]), None);
        assert_eq!(cpu_after(&[reading(1, 100, 5_000), reading(1, 115, 20_000)]), Some(1_000));
        let same_again = [reading(1, 100, 5_000), reading(1, 115, 20_000), reading(1, 115, 20_000)];
        assert_eq!(cpu_after(&same_again), Some(1_000));
    }

    #[test]
    fn a_restart_resets_usage_and_a_new_container_is_compared_with_its_start() {
        assert_eq!(cpu_after(&[reading(1, 100, 5_000), reading(110, 115, 100)]), None);
        assert_eq!(cpu_after(&[reading(100, 112, 6_000)]), Some(500));
        assert_eq!(
            cpu_after(&[reading(1, 100, 5_000), reading(1, 115, 4_000)]),
            None,
            "a decreasing counter yields no usage"
        );
    }

    #[test]
    fn a_pod_has_usage_only_when_all_its_containers_do() {
        let known = Pair::next(Some(&Pair::next(None, reading(1, 100, 0))), reading(1, 115, 1_500));
        let both = |other: Pair| PodUsage::of(&BTreeMap::from([("a".to_owned(), known), ("b".to_owned(), other)]));
        assert_eq!(both(Pair::next(None, reading(1, 115, 9))), None);
        let other = Pair::next(Some(&Pair::next(None, reading(1, 99, 0))), reading(1, 114, 3_000));
        let shown = both(other).unwrap().to_tree();
        assert_eq!(
            shown,
            json!({
                "timestamp": "1970-01-01T00:01:54Z", "window": "15s",
                "containers": [
                    {"name": "a", "usage": {"cpu": "100m", "memory": "1Mi"}},
                    {"name": "b", "usage": {"cpu": "200m", "memory": "1Mi"}},
                ],
            })
        );
    }
}
