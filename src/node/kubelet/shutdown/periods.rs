//! The time that pods have to stop when the machine shuts down, by priority. Pure.

use std::time::Duration;

use skiff_pod::spec::CRITICAL_PRIORITY;

/// For what follows a pod's grace period: killing what is left, stopping the sandbox, unmounting.
pub(crate) const SLACK: Duration = Duration::from_secs(5);

/// The lowest priority of each group of pods, and its grace period. The groups stop in this order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Periods(Vec<(i64, Duration)>);

impl Periods {
    /// `critical` is a part of `total`.
    pub fn split(total: Duration, critical: Duration) -> Self {
        Self::by_priority(vec![(0, total.saturating_sub(critical)), (CRITICAL_PRIORITY, critical)])
    }

    pub fn by_priority(mut groups: Vec<(i64, Duration)>) -> Self {
        groups.sort();
        if groups.iter().all(|(_, period)| period.is_zero()) { Self::default() } else { Self(groups) }
    }

    pub fn is_off(&self) -> bool {
        self.0.is_empty()
    }

    pub fn groups(&self) -> &[(i64, Duration)] {
        &self.0
    }

    /// The first group also has the priorities below its own.
    pub(crate) fn group_of(&self, priority: i64) -> usize {
        self.0.iter().rposition(|(lowest, _)| priority >= *lowest).unwrap_or(0)
    }

    /// How long the machine may have to wait.
    pub fn delay(&self) -> Duration {
        self.0.iter().fold(Duration::ZERO, |sum, (_, period)| sum.saturating_add(*period).saturating_add(SLACK))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_priority_has_a_group() {
        let secs = Duration::from_secs;
        let periods = Periods::by_priority(vec![(1000, secs(5)), (0, secs(20))]);
        assert_eq!([-1, 0, 999, 1000, CRITICAL_PRIORITY].map(|priority| periods.group_of(priority)), [0, 0, 0, 1, 1]);
        assert_eq!(periods.delay(), secs(25) + 2 * SLACK);

        assert_eq!(Periods::split(secs(30), secs(10)).groups(), [(0, secs(20)), (CRITICAL_PRIORITY, secs(10))]);
        assert!(Periods::split(secs(0), secs(0)).is_off());
    }
}
