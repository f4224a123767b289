//! Decides which thresholds are met, and which of them for long enough to evict a pod. Pure.

use std::time::Duration;

use super::signals::{Observed, Signal, Threshold, ThresholdValue};

/// The settings besides the hard thresholds.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    /// Each with the time for which it must be met.
    pub soft: Vec<(Threshold, Duration)>,
    /// The longest grace period of a pod that a soft threshold evicts.
    pub soft_grace_seconds: i64,
    /// A threshold stays met until so much more is available.
    pub reclaim: Vec<Threshold>,
    /// How long a condition of the node outlasts its cause.
    pub transition: Duration,
}

#[derive(Clone, Copy)]
pub struct Reading {
    pub signal: &'static Signal,
    pub available: u64,
    pub capacity: u64,
}

pub(crate) struct Met {
    pub observed: Observed,
    pub is_soft: bool,
    /// False within the grace period of a soft threshold.
    pub is_due: bool,
}

pub(crate) struct Tracker(Vec<Rule>);

struct Rule {
    threshold: Threshold,
    /// `None` for a hard threshold.
    grace: Option<Duration>,
    reclaim: ThresholdValue,
    met_since: Option<Duration>,
    /// Only then is the minimum reclaim owed.
    was_due: bool,
}

/// Upstream takes both 0 % and 100 % as no threshold.
pub fn is_off(threshold: &Threshold) -> bool {
    matches!(threshold.least, ThresholdValue::Share(0 | 10_000))
}

impl Tracker {
    pub fn new(hard: &[Threshold], policy: &Policy) -> Self {
        let hard = hard.iter().map(|threshold| (*threshold, None));
        let soft = policy.soft.iter().map(|(threshold, grace)| (*threshold, Some(*grace)));
        let rules = hard.chain(soft).map(|(threshold, grace)| {
            let reclaim = policy.reclaim.iter().find(|reclaim| reclaim.signal == threshold.signal);
            Rule {
                threshold,
                grace,
                reclaim: reclaim.map_or(ThresholdValue::Amount(0), |it| it.least),
                met_since: None,
                was_due: false,
            }
        });
        Self(rules.filter(|rule| !is_off(&rule.threshold)).collect())
    }

    /// The thresholds that are met, the hard ones first.
    pub fn observe(&mut self, readings: &[Reading], now: Duration) -> Vec<Met> {
        let mut met = Vec::new();
        for rule in &mut self.0 {
            let reading = readings.iter().find(|reading| reading.signal == rule.threshold.signal);
            let Some(&Reading { available, capacity, .. }) = reading else { continue };
            let observed = Observed { threshold: rule.threshold, available, capacity };

            let owed = if rule.was_due { rule.reclaim.of(capacity) } else { 0 };
            let is_short = Observed { available: available.saturating_sub(owed), ..observed }.is_short();
            rule.met_since = is_short.then(|| rule.met_since.unwrap_or(now));
            rule.was_due = rule.met_since.is_some_and(|since| now - since >= rule.grace.unwrap_or_default());
            if is_short {
                met.push(Met { observed, is_soft: rule.grace.is_some(), is_due: rule.was_due });
            }
        }
        met
    }
}

#[cfg(test)]
mod tests {
    use super::super::signals::PIDS;
    use super::*;

    fn threshold(least: &str) -> Threshold {
        format!("pid.available<{least}").parse().unwrap()
    }

    /// What is met after each reading, ten seconds apart.
    fn history(hard: &str, policy: &Policy, available: &[u64]) -> Vec<String> {
        let mut tracker = Tracker::new(&[threshold(hard)], policy);
        let word = |met: &Met| match (met.is_soft, met.is_due) {
            (false, _) => "hard",
            (true, true) => "soft",
            (true, false) => "waiting",
        };
        let observe = |(step, available): (u64, &u64)| {
            let reading = Reading { signal: &PIDS, available: *available, capacity: 1000 };
            tracker.observe(&[reading], Duration::from_secs(10 * step)).iter().map(word).collect::<Vec<_>>().join("+")
        };
        (0..).zip(available).map(observe).collect()
    }

    #[test]
    fn a_soft_threshold_is_due_after_an_unbroken_grace_period() {
        let policy = Policy { soft: vec![(threshold("100"), Duration::from_secs(20))], ..Policy::default() };
        let expected = ["waiting", "", "waiting", "hard+waiting", "soft"];
        assert_eq!(history("10", &policy, &[99, 100, 99, 9, 50]), expected);
    }

    #[test]
    fn a_threshold_stays_met_until_the_minimum_is_reclaimed() {
        let policy = Policy { reclaim: vec![threshold("5")], ..Policy::default() };
        assert_eq!(history("10", &policy, &[12, 9, 14, 15, 12]), ["", "hard", "hard", "", ""]);
    }

    #[test]
    fn a_threshold_of_everything_is_off() {
        assert_eq!(history("100%", &Policy::default(), &[1]), [""]);
    }

    #[test]
    fn nothing_has_to_be_reclaimed_for_a_dip_within_the_grace_period() {
        let soft = vec![(threshold("100"), Duration::from_secs(20))];
        let policy = Policy { soft, reclaim: vec![threshold("50")], ..Policy::default() };
        assert_eq!(history("10", &policy, &[99, 120, 120]), ["waiting", "", ""]);
    }
}
