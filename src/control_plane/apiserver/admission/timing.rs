//! Admission latency metrics, with upstream's names.
//!
//! Every write calls some plugins twice, so the series for admitted requests are cached.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::Operation;
use crate::metrics::Metrics;
use skiff_base::clock::ClockRef;
use skiff_base::metrics::Histogram;

#[derive(Clone, Copy)]
pub enum Step {
    Admit,
    Validate,
}

impl Step {
    fn as_str(self) -> &'static str {
        match self {
            Self::Admit => "admit",
            Self::Validate => "validate",
        }
    }
}

const STEPS: usize = 2;
const OPERATIONS: usize = 4;

pub struct Timing {
    metrics: Arc<Metrics>,
    clock: ClockRef,
    /// By plugin, step and operation.
    plugins: Box<[AdmittedSeries]>,
    /// By step and operation.
    steps: [AdmittedSeries; STEPS * OPERATIONS],
}

/// The series for admitted requests, created on first use.
type AdmittedSeries = OnceLock<Arc<Histogram>>;

impl Timing {
    pub fn new(metrics: Arc<Metrics>, clock: ClockRef, plugins: usize) -> Self {
        let plugins = (0..plugins * STEPS * OPERATIONS).map(|_| AdmittedSeries::new()).collect();
        Self { metrics, clock, plugins, steps: Default::default() }
    }

    pub fn now(&self) -> Duration {
        self.clock.elapsed()
    }

    /// Records one call of the plugin at a table index.
    pub fn plugin(
        &self,
        (at, name): (usize, &str),
        step: Step,
        operation: Operation,
        is_refused: bool,
        took: Duration,
    ) {
        let find = |refused: &'static str| {
            self.metrics.admission_plugins.with(&[name, step.as_str(), operation.as_str(), refused])
        };
        count(self.plugins.get(at * STEPS * OPERATIONS + place(step, operation)), is_refused, took, find);
    }

    /// Records the whole step.
    pub fn step(&self, step: Step, operation: Operation, is_refused: bool, took: Duration) {
        let find =
            |refused: &'static str| self.metrics.admission_steps.with(&[step.as_str(), operation.as_str(), refused]);
        count(self.steps.get(place(step, operation)), is_refused, took, find);
    }
}

fn place(step: Step, operation: Operation) -> usize {
    step as usize * OPERATIONS + operation as usize
}

fn count(
    passed: Option<&AdmittedSeries>,
    is_refused: bool,
    took: Duration,
    find: impl Fn(&'static str) -> Arc<Histogram>,
) {
    match passed.filter(|_| !is_refused) {
        Some(series) => series.get_or_init(|| find("false")).observe(took),
        None => find(if is_refused { "true" } else { "false" }).observe(took),
    }
}
