//! Series that are updated at runtime.
//!
//! Requests update several of them, so a series is found by a hash of its labels and updated with atomic operations. Its
//! labels are encoded once.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use foldhash::HashMap;
use foldhash::quality::RandomState;
use parking_lot::RwLock;

use super::{Samples, encode};

/// Maximum number of series of a family, because clients choose the values of some labels.
const SERIES_MAX: usize = 20_000;
/// Maximum length of the label values of a series. It has room for a few names of objects.
const VALUES_BYTES_MAX: usize = 1024;
/// Maximum length of the labels of all series of a family. A scrape repeats them for each bucket.
const LABELS_BYTES_MAX: usize = 2 << 20;

/// The value of a series.
pub trait SeriesValue: Send + Sync {
    const KIND: &'static str;
    /// `bounds` are the upper bounds of a histogram's buckets.
    fn new(bounds: &'static [f64]) -> Self;
    fn write(&self, labels: &str, samples: &mut Samples<'_>);
    /// Sets the value to zero.
    fn reset(&self);
}

/// A metric with a series for each combination of label values.
pub struct Family<C> {
    name: &'static str,
    help: &'static str,
    labels: &'static [&'static str],
    bounds: &'static [f64],
    hasher: RandomState,
    /// Encoded labels and value, by a hash of the label values.
    series: RwLock<HashMap<u64, (Box<str>, Arc<C>)>>,
    /// The length of all labels. It changes only under the write lock.
    labels_bytes: AtomicUsize,
}

/// The labels of one series.
#[derive(Clone, Copy)]
pub struct Labels<'a>(&'a str);

impl<'a> Labels<'a> {
    /// The value of a label, or `""`. Only for values without characters that are escaped, such as names of objects.
    pub fn get(self, label: &str) -> &'a str {
        let value = self.0.split("\",").find_map(|pair| pair.strip_prefix(label)?.strip_prefix("=\""));
        value.map_or("", |value| value.trim_end_matches('"'))
    }
}

impl<C: SeriesValue> Family<C> {
    pub fn new(name: &'static str, help: &'static str, labels: &'static [&'static str]) -> Self {
        Self::with_bounds(name, help, labels, &[])
    }

    pub fn with_bounds(
        name: &'static str,
        help: &'static str,
        labels: &'static [&'static str],
        bounds: &'static [f64],
    ) -> Self {
        Self {
            name,
            help,
            labels,
            bounds,
            hasher: RandomState::default(),
            series: RwLock::default(),
            labels_bytes: AtomicUsize::new(0),
        }
    }

    /// The series with these label values, in the order of the labels. A series beyond the limits is not reported.
    pub fn with(&self, values: &[&str]) -> Arc<C> {
        debug_assert_eq!(values.len(), self.labels.len(), "{}", self.name);
        let hash = self.hasher.hash_one(values);
        if let Some((_, cell)) = self.read().get(&hash) {
            return cell.clone();
        }

        let mut series = self.series.write();
        let is_full = series.len() >= SERIES_MAX || self.labels_bytes.load(Ordering::Relaxed) >= LABELS_BYTES_MAX;
        if is_full || values.iter().map(|value| value.len()).sum::<usize>() > VALUES_BYTES_MAX {
            return Arc::new(C::new(self.bounds));
        }

        let (_, cell) = series.entry(hash).or_insert_with(|| {
            let labels = self.key(values);
            self.labels_bytes.fetch_add(labels.len(), Ordering::Relaxed);
            (labels.into(), Arc::new(C::new(self.bounds)))
        });
        cell.clone()
    }

    /// Removes all series.
    pub fn clear(&self) {
        let mut series = self.series.write();
        series.clear();
        self.labels_bytes.store(0, Ordering::Relaxed);
    }

    /// Removes the series that `keep` rejects, such as those of deleted objects.
    pub fn retain(&self, keep: &dyn Fn(Labels<'_>) -> bool) {
        let mut series = self.series.write();
        series.retain(|_, (labels, _)| keep(Labels(labels)));
        self.labels_bytes.store(series.values().map(|(labels, _)| labels.len()).sum(), Ordering::Relaxed);
    }

    /// Sets all series to zero, and removes those that are not in use.
    pub fn reset(&self) {
        let mut series = self.series.write();
        series.retain(|_, (_, cell)| Arc::strong_count(cell) > 1);
        series.values().for_each(|(_, cell)| cell.reset());
        self.labels_bytes.store(series.values().map(|(labels, _)| labels.len()).sum(), Ordering::Relaxed);
    }

    fn read(&self) -> parking_lot::RwLockReadGuard<'_, HashMap<u64, (Box<str>, Arc<C>)>> {
        self.series.read()
    }

    fn key(&self, values: &[&str]) -> String {
        encode(&self.labels.iter().copied().zip(values.iter().copied()).collect::<Vec<_>>())
    }

    /// Writes all series, sorted by labels.
    pub fn render(&self, page: &mut String) {
        let series: BTreeMap<Box<str>, Arc<C>> = self.read().values().cloned().collect();
        if series.is_empty() {
            return;
        }
        let mut samples = Samples::new(page, self.name, C::KIND, self.help);
        for (labels, cell) in &series {
            cell.write(labels, &mut samples);
        }
    }
}

#[derive(Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }
}

impl SeriesValue for Counter {
    const KIND: &'static str = "counter";

    fn new(_bounds: &'static [f64]) -> Self {
        Self::default()
    }

    fn write(&self, labels: &str, samples: &mut Samples<'_>) {
        samples.add_encoded(labels, self.0.load(Ordering::Relaxed));
    }

    fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

#[derive(Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    pub fn add(&self, n: i64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    pub fn set(&self, n: i64) {
        self.0.store(n, Ordering::Relaxed);
    }

    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Increments the gauge until the guard is dropped.
    pub fn hold(self: Arc<Self>) -> GaugeGuard {
        self.add(1);
        GaugeGuard(self)
    }
}

/// Decrements a gauge when it is dropped.
pub struct GaugeGuard(Arc<Gauge>);

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.add(-1);
    }
}

impl SeriesValue for Gauge {
    const KIND: &'static str = "gauge";

    fn new(_bounds: &'static [f64]) -> Self {
        Self::default()
    }

    fn write(&self, labels: &str, samples: &mut Samples<'_>) {
        samples.add_encoded(labels, self.0.load(Ordering::Relaxed));
    }

    fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

pub struct Histogram {
    bounds: &'static [f64],
    buckets: Box<[AtomicU64]>,
    count: AtomicU64,
    /// In millionths, because there are no atomic floats.
    sum: AtomicU64,
}

impl Histogram {
    pub fn observe(&self, took: Duration) {
        self.observe_number(took.as_secs_f64());
    }

    pub fn observe_number(&self, number: f64) {
        if let Some(at) = self.bounds.iter().position(|bound| number <= *bound) {
            self.buckets[at].fetch_add(1, Ordering::Relaxed);
        }
        self.count.fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add((number * 1e6) as u64, Ordering::Relaxed);
    }
}

impl SeriesValue for Histogram {
    const KIND: &'static str = "histogram";

    fn new(bounds: &'static [f64]) -> Self {
        let buckets = bounds.iter().map(|_| AtomicU64::default()).collect();
        Self { bounds, buckets, count: AtomicU64::default(), sum: AtomicU64::default() }
    }

    fn write(&self, labels: &str, samples: &mut Samples<'_>) {
        let buckets = self.bounds.iter().zip(&self.buckets).scan(0, |sum, (bound, bucket)| {
            *sum += bucket.load(Ordering::Relaxed);
            Some((*bound, *sum))
        });
        let sum = self.sum.load(Ordering::Relaxed) as f64 / 1e6;
        samples.add_histogram(labels, buckets, self.count.load(Ordering::Relaxed), sum);
    }

    fn reset(&self) {
        self.buckets.iter().chain([&self.count, &self.sum]).for_each(|number| number.store(0, Ordering::Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_take_a_limited_amount_of_memory() {
        let family = Family::<Counter>::new("a", "Help.", &["name"]);
        family.with(&[&"x".repeat(VALUES_BYTES_MAX + 1)]).add(1);
        assert_eq!(family.read().len(), 0);

        (0..3000).for_each(|n| family.with(&[&format!("{n:01000}")]).add(1));
        assert!(family.read().len() < 2100);

        family.reset();
        family.with(&["short"]).add(1);
        assert_eq!(family.read().len(), 1);
    }
}
