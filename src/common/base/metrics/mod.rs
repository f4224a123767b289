//! Metrics, and the Prometheus text format, which only this module writes.
//!
//! A [`Family`] has series that are updated at runtime. [`Samples`] writes values that are computed for each scrape.

mod process;
mod registry;
mod series;

use std::fmt::{Display, Write as _};

pub use crate::declare_metrics as metrics;
pub use registry::{Endpoint, Metric, SECONDS, Timer, render, render_only};
pub use series::{Counter, Family, Gauge, GaugeGuard, Histogram, Labels};

/// Writes the samples of one metric to a page.
pub struct Samples<'a> {
    page: &'a mut String,
    name: &'a str,
}

impl<'a> Samples<'a> {
    /// Begins a metric. `kind` is `counter`, `gauge` or `histogram`.
    pub fn new(page: &'a mut String, name: &'a str, kind: &str, help: &str) -> Self {
        let _ = writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}");
        Self { page, name }
    }

    pub fn add(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.add_encoded(&encode(labels), value);
    }

    /// Adds a sample with labels from [`encode`].
    pub fn add_encoded(&mut self, labels: &str, value: impl Display) {
        self.line("", labels, value);
    }

    /// Adds one series of a histogram. `buckets` are upper bounds with the number of smaller or equal values.
    pub fn add_histogram(&mut self, labels: &str, buckets: impl IntoIterator<Item = (f64, u64)>, count: u64, sum: f64) {
        let comma = if labels.is_empty() { "" } else { "," };
        for (bound, smaller) in buckets {
            self.line("_bucket", &format!("{labels}{comma}le=\"{bound}\""), smaller);
        }
        self.line("_bucket", &format!("{labels}{comma}le=\"+Inf\""), count);
        self.line("_sum", labels, sum);
        self.line("_count", labels, count);
    }

    fn line(&mut self, suffix: &str, labels: &str, value: impl Display) {
        let (page, name) = (&mut *self.page, self.name);
        let _ = match labels {
            "" => writeln!(page, "{name}{suffix} {value}"),
            labels => writeln!(page, "{name}{suffix}{{{labels}}} {value}"),
        };
    }
}

/// Labels in the text format, without braces.
pub fn encode(labels: &[(&str, &str)]) -> String {
    let mut text = String::with_capacity(32 * labels.len());
    for (label, value) in labels {
        let comma = if text.is_empty() { "" } else { "," };
        let _ = write!(text, "{comma}{label}=\"");
        for c in value.chars() {
            match c {
                '"' => text.push_str("\\\""),
                '\\' => text.push_str("\\\\"),
                '\n' => text.push_str("\\n"),
                c => text.push(c),
            }
        }
        text.push('"');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_values_are_escaped() {
        let mut page = String::new();
        let mut samples = Samples::new(&mut page, "a", "gauge", "Help.");
        samples.add(&[], 1);
        samples.add(&[("x", "\"ü\\\n"), ("y", "")], 2.5);
        assert_eq!(page, "# HELP a Help.\n# TYPE a gauge\na 1\na{x=\"\\\"ü\\\\\\n\",y=\"\"} 2.5\n");
    }

    #[test]
    fn histogram_buckets_are_cumulative() {
        let mut page = String::new();
        Samples::new(&mut page, "a", "histogram", "Help.").add_histogram("", [(0.5, 1), (1.0, 3)], 4, 9.0);
        let lines: Vec<&str> = page.lines().skip(2).collect();
        assert_eq!(
            lines,
            ["a_bucket{le=\"0.5\"} 1", "a_bucket{le=\"1\"} 3", "a_bucket{le=\"+Inf\"} 4", "a_sum 9", "a_count 4"]
        );
    }
}
