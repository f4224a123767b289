//! Stores the readings of all nodes and pods. Pure: the caller supplies the time.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use super::history::{History, Point};
use super::reading::{NodeReading, Reading};
use super::usage::{Pair, PodUsage, Usage};

/// How long the readings of an unresponsive node stay valid.
const KEPT_FOR: Duration = Duration::from_secs(60);
/// Limits histories to 12 MiB. Further pods have metrics but no history.
const HISTORIES_MAX: usize = 4_096;

#[derive(Default)]
pub struct Samples {
    nodes: HashMap<String, Node>,
    /// How many pods have a history.
    histories: usize,
}

#[derive(Default)]
struct Node {
    /// When it was read last, on the monotonic clock.
    read_at: Duration,
    /// Failed scrapes in a row.
    failures: u32,
    own: Option<Pair>,
    history: History,
    pods: HashMap<String, Pod>,
}

#[derive(Default)]
struct Pod {
    containers: BTreeMap<String, Pair>,
    history: Option<History>,
}

impl Samples {
    /// Stores a node's scrape result.
    pub fn add(&mut self, name: &str, reading: NodeReading, now: Duration) {
        let node = self.nodes.entry(name.to_owned()).or_default();
        // After a pause, the usage would be the average of all that time.
        if now.saturating_sub(node.read_at) > KEPT_FOR {
            node.own = None;
            node.pods.values_mut().for_each(|pod| pod.containers.clear());
        }
        (node.read_at, node.failures) = (now, 0);
        node.own = reading.node.map(|new| Pair::next(node.own.as_ref(), new));
        if let Some(usage) = node.own.and_then(|pair| pair.usage()) {
            node.history.add(&usage);
        }
        let mut before = std::mem::take(&mut node.pods);
        for (key, containers) in reading.pods {
            let mut pod = before.remove(&key).unwrap_or_default();
            let next = |(name, new): (String, Reading)| {
                let pair = Pair::next(pod.containers.get(&name), new);
                (name, pair)
            };
            pod.containers = containers.into_iter().map(next).collect();
            if pod.history.is_none() && self.histories < HISTORIES_MAX {
                self.histories += 1;
                pod.history = Some(History::default());
            }
            if let (Some(history), Some(usage)) = (&mut pod.history, PodUsage::of(&pod.containers)) {
                history.add(&usage.total());
            }
            node.pods.insert(key, pod);
        }
        self.histories -= before.values().filter(|pod| pod.history.is_some()).count();
    }

    /// Records a failed scrape. Returns whether to report it: a single failure is usual while a kubelet starts.
    pub fn failed(&mut self, name: &str) -> bool {
        let node = self.nodes.entry(name.to_owned()).or_default();
        node.failures = node.failures.saturating_add(1);
        node.failures == 2
    }

    /// Forgets nodes that are gone.
    pub fn keep_only(&mut self, names: &[String]) {
        let names: HashSet<&str> = names.iter().map(String::as_str).collect();
        self.nodes.retain(|name, _| names.contains(name.as_str()));
        let pods = self.nodes.values().flat_map(|node| node.pods.values());
        self.histories = pods.filter(|pod| pod.history.is_some()).count();
    }

    /// Whether a responsive node still needs its second reading.
    pub fn waits_for_second_reading(&self) -> bool {
        let waits = |node: &Node| node.failures == 0 && node.own.is_some_and(|pair| !pair.has_before());
        self.nodes.values().any(waits)
    }

    pub fn node(&self, name: &str, now: Duration) -> Option<Usage> {
        self.current(name, now)?.own?.usage()
    }

    pub fn pod(&self, node: &str, key: &str, now: Duration) -> Option<PodUsage> {
        PodUsage::of(&self.current(node, now)?.pods.get(key)?.containers)
    }

    pub fn node_history(&self, name: &str) -> Vec<Point> {
        self.nodes.get(name).map(|node| node.history.points()).unwrap_or_default()
    }

    pub fn pod_history(&self, node: &str, key: &str) -> Vec<Point> {
        let pod = self.nodes.get(node).and_then(|node| node.pods.get(key));
        pod.and_then(|pod| Some(pod.history.as_ref()?.points())).unwrap_or_default()
    }

    /// The node, if its readings are still valid.
    fn current(&self, name: &str, now: Duration) -> Option<&Node> {
        self.nodes.get(name).filter(|node| now.saturating_sub(node.read_at) <= KEPT_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(at_secs: i64, pods: &[&str]) -> NodeReading {
        let one = Reading {
            started_nanos: 1,
            at_nanos: at_secs * 1_000_000_000,
            cpu_nanos: at_secs as u64 * 250_000_000,
            memory_bytes: 1024,
        };
        let pods = pods.iter().map(|pod| ((*pod).to_owned(), BTreeMap::from([("c".to_owned(), one)])));
        NodeReading { node: Some(Reading { started_nanos: 0, ..one }), pods: pods.collect() }
    }

    fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    #[test]
    fn removed_pods_are_dropped_and_unresponsive_nodes_expire_after_a_minute() {
        let mut samples = Samples::default();
        samples.add("n", reading(100, &["a/x", "a/y"]), secs(0));
        assert!(samples.waits_for_second_reading() && samples.pod("n", "a/x", secs(0)).is_none());
        samples.add("n", reading(115, &["a/x"]), secs(15));
        assert_eq!(samples.pod("n", "a/x", secs(20)).unwrap().total().cpu_nanos, 250_000_000);
        assert_eq!((samples.pod("n", "a/y", secs(20)), samples.histories), (None, 1));
        assert_eq!([(); 3].map(|()| samples.failed("n")), [false, true, false]);
        assert!(samples.node("n", secs(70)).is_some() && samples.node("n", secs(80)).is_none());
        assert_eq!(samples.pod_history("n", "a/x").len(), 1);
        samples.keep_only(&[]);
        assert_eq!((samples.node_history("n"), samples.histories), (Vec::new(), 0));
    }
}
