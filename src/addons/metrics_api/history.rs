//! The last hour of resource usage, with one point per reading. Pure.

use std::collections::VecDeque;

use super::usage::Usage;

const NANOS: i64 = 1_000_000_000;
const KEPT_SECS: u32 = 3_600;
/// An hour of readings, one each 15 seconds.
const POINTS_MAX: usize = 240;

/// Twelve bytes, since there may be a million of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// Since 1970.
    pub at_secs: u32,
    pub cpu_millis: u32,
    pub memory_kib: u32,
}

#[derive(Debug, Default)]
pub(crate) struct History(VecDeque<Point>);

impl History {
    /// Adds a point if it is newer than the last one.
    pub fn add(&mut self, usage: &Usage) {
        let cut = |amount: u64| u32::try_from(amount).unwrap_or(u32::MAX);
        let at_secs = u32::try_from(usage.at_nanos / NANOS).unwrap_or_default();
        if self.0.back().is_some_and(|last| last.at_secs >= at_secs) {
            return;
        }
        let is_old = |point: &Point| point.at_secs.saturating_add(KEPT_SECS) < at_secs;
        while self.0.len() >= POINTS_MAX || self.0.front().is_some_and(is_old) {
            self.0.pop_front();
        }
        let (cpu_millis, memory_kib) = (cut(usage.cpu_nanos / 1_000_000), cut(usage.memory_bytes / 1024));
        self.0.push_back(Point { at_secs, cpu_millis, memory_kib });
    }

    pub fn points(&self) -> Vec<Point> {
        self.0.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(at_secs: i64) -> Usage {
        Usage { at_nanos: at_secs * NANOS, window_nanos: NANOS, cpu_nanos: 1_500_000_000, memory_bytes: 4096 }
    }

    #[test]
    fn history_is_bounded_by_age_and_number_of_points() {
        let mut history = History::default();
        (0..1_000).for_each(|n| history.add(&used(1_000 + n * 15)));
        history.add(&used(5));
        let points = history.points();
        assert_eq!(points.len(), POINTS_MAX);
        assert_eq!(points[POINTS_MAX - 1], Point { at_secs: 1_000 + 999 * 15, cpu_millis: 1_500, memory_kib: 4 });
        history.add(&used(100_000));
        assert_eq!(history.points().len(), 1);
    }
}
