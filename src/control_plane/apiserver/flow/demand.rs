//! Seat demand of a priority level, which determines lending and borrowing.

use std::time::Duration;

/// The decay factor of smoothed demand.
const SMOOTHING: f64 = 0.977;

/// Averages a number over time.
#[derive(Clone, Debug, Default)]
pub struct Integrator {
    since: Duration,
    last: Duration,
    value: f64,
    max: f64,
    sum: f64,
    squares: f64,
}

/// An integrator's statistics since its last reset.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct IntegratorResults {
    pub time: Duration,
    pub average: f64,
    pub deviation: f64,
    pub max: f64,
}

impl Integrator {
    pub fn starting_at(now: Duration) -> Self {
        Self { since: now, last: now, ..Self::default() }
    }

    pub fn set(&mut self, now: Duration, value: f64) {
        self.advance(now);
        self.value = value;
        self.max = self.max.max(value);
    }

    /// Returns the statistics and resets them.
    pub fn take(&mut self, now: Duration) -> IntegratorResults {
        self.advance(now);
        let time = now.saturating_sub(self.since);
        let secs = time.as_secs_f64();
        let mut seen = IntegratorResults { time, max: self.max, ..IntegratorResults::default() };
        if secs > 0.0 {
            seen.average = self.sum / secs;
            seen.deviation = (self.squares / secs - seen.average * seen.average).max(0.0).sqrt();
        }
        *self = Self { since: now, last: now, value: self.value, max: self.value, sum: 0.0, squares: 0.0 };
        seen
    }

    fn advance(&mut self, now: Duration) {
        let secs = now.saturating_sub(self.last).as_secs_f64();
        self.sum += self.value * secs;
        self.squares += self.value * self.value * secs;
        self.last = self.last.max(now);
    }
}

/// A level's demand in the last period, and its smoothed value.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Demand {
    pub seen: IntegratorResults,
    pub high: u32,
    pub smoothed: f64,
}

impl Demand {
    /// Adds the statistics of `periods` periods. Demand rises immediately and decays slowly.
    pub fn update(&mut self, seen: IntegratorResults, periods: u32) {
        self.high = seen.max.round() as u32;
        self.seen = seen;
        let envelope = seen.average + seen.deviation;
        let kept = SMOOTHING.powi(periods.min(1_000) as i32);
        self.smoothed = envelope.max(kept * self.smoothed + (1.0 - kept) * envelope);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn averages_are_time_weighted() {
        let at = Duration::from_secs;
        let mut integrator = Integrator::starting_at(at(10));
        integrator.set(at(10), 4.0);
        integrator.set(at(15), 0.0);
        let seen = integrator.take(at(20));
        assert_eq!(seen, IntegratorResults { time: at(10), average: 2.0, deviation: 2.0, max: 4.0 });
        assert_eq!(integrator.take(at(21)).max, 0.0);
    }

    #[test]
    fn demand_rises_immediately_and_decays_slowly() {
        let seen = |average| IntegratorResults { time: Duration::from_secs(10), average, deviation: 0.0, max: average };
        let mut demand = Demand::default();
        demand.update(seen(100.0), 1);
        assert_eq!(demand.smoothed, 100.0);
        demand.update(seen(0.0), 1);
        assert_eq!(demand.smoothed, 97.7);
        demand.update(seen(0.0), 100);
        assert!(demand.smoothed < 10.0);
        assert_eq!(demand.high, 0);
    }
}
