//! Parses a kubelet's `/metrics/resource` in the Prometheus text format. Pure.

use std::collections::{BTreeMap, HashMap};

use skiff_object::Timestamp;

const NANOS: f64 = 1e9;

/// Counters of a node or a container at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// When the container started, in nanoseconds since 1970; 0 for nodes.
    pub started_nanos: i64,
    /// When the counters were read.
    pub at_nanos: i64,
    /// CPU time since the start.
    pub cpu_nanos: u64,
    pub memory_bytes: u64,
}

/// The readings of one node and its pods.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct NodeReading {
    pub node: Option<Reading>,
    /// Containers by name, by `namespace/name` of their pods.
    pub pods: HashMap<String, BTreeMap<String, Reading>>,
}

/// Parses a response. Samples without a timestamp get `now`. A node or pod that lacks CPU or memory is omitted, as in
/// metrics-server: partial data would understate its usage.
pub fn parse(text: &str, now: Timestamp) -> NodeReading {
    let mut read = NodeReading::default();
    let mut node = Reading::default();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let Some(sample) = Sample::read(line, now) else { continue };
        match sample.name {
            "node_cpu_usage_seconds_total" => {
                (node.cpu_nanos, node.at_nanos) = (sample.nanos(), sample.at_nanos);
            }
            "node_memory_working_set_bytes" => node.memory_bytes = sample.value as u64,
            "container_cpu_usage_seconds_total" => {
                if let Some(container) = read.container(&sample) {
                    (container.cpu_nanos, container.at_nanos) = (sample.nanos(), sample.at_nanos);
                }
            }
            "container_memory_working_set_bytes" => {
                if let Some(container) = read.container(&sample) {
                    container.memory_bytes = sample.value as u64;
                }
            }
            "container_start_time_seconds" => {
                if let Some(container) = read.container(&sample) {
                    container.started_nanos = sample.nanos() as i64;
                }
            }
            _ => (),
        }
    }
    let is_complete = |reading: &Reading| reading.cpu_nanos > 0 && reading.memory_bytes > 0;
    read.node = Some(node).filter(is_complete);
    read.pods.retain(|_, containers| containers.values().all(is_complete));
    read
}

impl NodeReading {
    fn container(&mut self, sample: &Sample<'_>) -> Option<&mut Reading> {
        let label =
            |name: &str| sample.labels.iter().find(|(label, _)| *label == name).map(|(_, value)| value.as_str());
        let pod = [label("namespace")?, "/", label("pod")?].concat();
        Some(self.pods.entry(pod).or_default().entry(label("container")?.to_owned()).or_default())
    }
}

/// A line such as `name{label="value"} 1.5 1700000000000`.
struct Sample<'a> {
    name: &'a str,
    labels: Vec<(&'a str, String)>,
    value: f64,
    at_nanos: i64,
}

impl<'a> Sample<'a> {
    fn read(line: &'a str, now: Timestamp) -> Option<Self> {
        let (name, rest) = line.split_at(line.find(|c: char| c == '{' || c.is_whitespace())?);
        let (labels, rest) = match rest.strip_prefix('{') {
            Some(inside) => labels(inside)?,
            None => (Vec::new(), rest),
        };
        let mut words = rest.split_whitespace();
        let value = words.next()?.parse().ok().filter(|value: &f64| value.is_finite() && *value >= 0.0)?;
        let at_nanos = match words.next() {
            Some(millis) => millis.parse::<i64>().ok()?.checked_mul(1_000_000)?,
            None => i64::try_from(now.as_nanos()).ok()?,
        };
        Some(Self { name, labels, value, at_nanos })
    }

    /// Seconds as nanoseconds.
    fn nanos(&self) -> u64 {
        (self.value * NANOS) as u64
    }
}

/// Parses labels up to the closing brace. Also returns the rest of the line.
fn labels(mut rest: &str) -> Option<(Vec<(&str, String)>, &str)> {
    let mut labels = Vec::new();
    loop {
        rest = rest.trim_start_matches([',', ' ']);
        if let Some(behind) = rest.strip_prefix('}') {
            return Some((labels, behind));
        }
        let (name, quoted) = rest.split_once("=\"")?;
        let mut value = String::new();
        let mut chars = quoted.char_indices();
        let end = loop {
            match chars.next()? {
                (at, '"') => break at,
                (_, '\\') => match chars.next()?.1 {
                    'n' => value.push('\n'),
                    other => value.push(other),
                },
                (_, other) => value.push(other),
            }
        };
        labels.push((name.trim(), value));
        rest = &quoted[end + 1..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_parsed_with_timestamps_and_incomplete_pods_are_omitted() {
        let text = r#"
# HELP container_cpu_usage_seconds_total [STABLE] Cumulative cpu time
# TYPE container_cpu_usage_seconds_total counter
container_cpu_usage_seconds_total{container="c",namespace="shop",pod="web"} 1.5 1700000000123
container_cpu_usage_seconds_total{container="new",namespace="shop",pod="young"} 0.2 1700000000123
container_memory_working_set_bytes{container="c",namespace="shop",pod="web"} 1.048576e+06 1700000000120
container_start_time_seconds{pod="web",container="c",namespace="shop"} 1.6999999e+09
node_cpu_usage_seconds_total 12
node_memory_working_set_bytes 2048
resource_scrape_error 0
not a sample
"#;
        let read = parse(text, Timestamp::from_secs(1_700_000_001));
        let container = Reading {
            started_nanos: 1_699_999_900_000_000_000,
            at_nanos: 1_700_000_000_123_000_000,
            cpu_nanos: 1_500_000_000,
            memory_bytes: 1_048_576,
        };
        assert_eq!(read.pods, HashMap::from([("shop/web".into(), BTreeMap::from([("c".into(), container)]))]));
        let node = read.node.unwrap();
        assert_eq!((node.cpu_nanos, node.at_nanos), (12_000_000_000, 1_700_000_001_000_000_000));
    }

    #[test]
    fn label_values_may_contain_special_characters() {
        let (found, behind) = labels(r#"a="x\"}\\\n", b="" } 1"#).unwrap();
        assert_eq!(found, [("a", "x\"}\\\n".to_owned()), ("b", String::new())]);
        assert_eq!(behind, " 1");
        assert!(labels(r#"a="x"#).is_none());
    }
}
