//! Resource metrics of nodes and pods, read from the kubelets, for `metrics.k8s.io` and for graphs.
//!
//! A kubelet's `/metrics/resource` is scraped every 15 seconds while somebody reads its metrics; that of the server's
//! own node always, since it costs no traffic. CPU usage is the difference of two readings, so the first reader waits
//! for two. The last hour is kept in memory (see [`history`]).
//! `api::subresources::metrics` serves the API; this module uses neither sockets nor the store.

pub mod history;
mod reading;
mod samples;
mod usage;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::history::Point;
use self::samples::Samples;
use self::usage::{PodUsage, Usage};
use skiff_base::clock::ClockRef;
use skiff_base::service::Scope;
use skiff_object::Timestamp;

const PERIOD: Duration = Duration::from_secs(15);
/// The shorter scrape interval while a node has only one reading.
const FIRST_PERIOD: Duration = Duration::from_secs(5);
/// A node is scraped for so long after its metrics were read.
const WANTED_FOR: Duration = Duration::from_secs(120);
/// Between the first two readings for a waiting reader.
const FIRST_WINDOW: Duration = Duration::from_secs(1);
const READER_WAIT_MAX: Duration = Duration::from_secs(5);
const ANSWER_MAX: Duration = Duration::from_secs(10);
const PARALLEL_MAX: usize = 100;

/// The kubelets of the cluster.
pub trait Kubelets: Send + Sync + 'static {
    /// Names of all nodes.
    fn nodes(&self) -> Vec<String>;

    /// The node of this process.
    fn own_node(&self) -> Option<String>;

    /// Scrapes `/metrics/resource` from the node's kubelet.
    fn read<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<Bytes, String>>;
}

/// The resource usage of nodes and pods.
pub struct Metrics {
    samples: Mutex<Samples>,
    demand: watch::Sender<Demand>,
    clock: ClockRef,
}

#[derive(Default)]
struct Demand {
    /// Until when each node is scraped.
    wanted: HashMap<String, Instant>,
    /// Nodes whose first readings are awaited.
    cold: HashSet<String>,
}

/// Starts scraping the kubelets in a task of `scope`.
pub fn start(scope: &Scope, kubelets: Arc<dyn Kubelets>, clock: ClockRef) -> Arc<Metrics> {
    let metrics = Arc::new(Metrics { samples: Mutex::default(), demand: Default::default(), clock });
    scope.supervise_with("metrics", (metrics.clone(), kubelets), |(metrics, kubelets)| {
        Box::pin(async { _ = tokio::join!(metrics.run(&**kubelets), metrics.warm_up(&**kubelets)) })
    });
    metrics
}

impl Metrics {
    /// Has these nodes scraped for a while, and waits for their first readings.
    pub async fn prepare(&self, nodes: &[String]) {
        let now = Instant::now();
        let is_unknown = |node: &&String| self.node(node).is_none();
        let unknown: HashSet<&String> = nodes.iter().filter(is_unknown).collect();
        self.demand.send_modify(|demand| {
            for node in nodes {
                let was_wanted = demand.wanted.insert(node.clone(), now + WANTED_FOR).is_some_and(|until| until > now);
                if !was_wanted && unknown.contains(node) {
                    demand.cold.insert(node.clone());
                }
            }
        });

        let mut demand = self.demand.subscribe();
        let warm = demand.wait_for(|demand| !nodes.iter().any(|node| demand.cold.contains(node)));
        drop(timeout(READER_WAIT_MAX, warm).await);
    }

    /// The node's current usage, or `None` before its second reading.
    pub fn node(&self, name: &str) -> Option<Usage> {
        self.lock().node(name, self.clock.elapsed())
    }

    /// The current usage of a pod on `node`, or `None` until all its containers have two readings.
    pub fn pod(&self, node: &str, namespace: &str, name: &str) -> Option<PodUsage> {
        self.lock().pod(node, &pod_key(namespace, name), self.clock.elapsed())
    }

    /// The node's usage in the last hour, oldest first.
    pub fn node_history(&self, name: &str) -> Vec<Point> {
        self.lock().node_history(name)
    }

    /// The usage of a pod on `node` in the last hour, oldest first.
    pub fn pod_history(&self, node: &str, namespace: &str, name: &str) -> Vec<Point> {
        self.lock().pod_history(node, &pod_key(namespace, name))
    }

    async fn run(&self, kubelets: &dyn Kubelets) {
        loop {
            let started = tokio::time::Instant::now();
            self.read_all(kubelets).await;
            let period = if self.lock().waits_for_second_reading() { FIRST_PERIOD } else { PERIOD };
            tokio::time::sleep_until(started + period).await;
        }
    }

    async fn read_all(&self, kubelets: &dyn Kubelets) {
        let mut nodes = kubelets.nodes();
        self.lock().keep_only(&nodes);

        let own = kubelets.own_node();
        self.demand.send_if_modified(|demand| {
            demand.wanted.retain(|_, until| *until > Instant::now());
            nodes.retain(|node| demand.wanted.contains_key(node) || Some(node) == own.as_ref());
            false
        });
        let read = nodes.into_iter().map(|node| async move { self.read(kubelets, &node).await });
        stream::iter(read).buffer_unordered(PARALLEL_MAX).for_each(async |()| ()).await;
    }

    /// Takes the first two readings of nodes that have just become wanted.
    async fn warm_up(&self, kubelets: &dyn Kubelets) {
        let mut demand = self.demand.subscribe();
        while let Ok(cold) = demand.wait_for(|demand| !demand.cold.is_empty()).await.map(|demand| demand.cold.clone()) {
            let read = cold.into_iter().map(|node| async move {
                self.read(kubelets, &node).await;
                sleep(FIRST_WINDOW).await;
                self.read(kubelets, &node).await;
                self.demand.send_modify(|demand| _ = demand.cold.remove(&node));
            });
            // They mostly sleep.
            stream::iter(read).buffer_unordered(10 * PARALLEL_MAX).for_each(async |()| ()).await;
        }
    }

    async fn read(&self, kubelets: &dyn Kubelets, node: &str) {
        let answer = tokio::time::timeout(ANSWER_MAX, kubelets.read(node)).await;
        match answer.unwrap_or_else(|_| Err("request timed out".into())) {
            Ok(text) => {
                let now = Timestamp::from_nanos(self.clock.wall_nanos());
                let reading = reading::parse(&String::from_utf8_lossy(&text), now);
                self.lock().add(node, reading, self.clock.elapsed());
            }
            Err(error) => {
                if self.lock().failed(node) {
                    tracing::warn!(node, error, "cannot read the metrics of a node; trying again");
                }
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Samples> {
        self.samples.lock()
    }
}

fn pod_key(namespace: &str, name: &str) -> String {
    [namespace, "/", name].concat()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use skiff_base::clock::ManualClock;

    /// Two nodes, one of which never answers; the other uses half a core.
    struct Halves(AtomicU64);

    impl Kubelets for Halves {
        fn nodes(&self) -> Vec<String> {
            vec!["well".into(), "gone".into()]
        }

        fn own_node(&self) -> Option<String> {
            None
        }

        fn read<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<Bytes, String>> {
            Box::pin(async move {
                if node == "gone" {
                    return std::future::pending().await;
                }
                let round = self.0.fetch_add(1, Ordering::SeqCst);
                let at_millis = 1_000_000 + round * 10_000;
                let text = format!(
                    "node_cpu_usage_seconds_total {} {at_millis}\nnode_memory_working_set_bytes 4096 {at_millis}\n",
                    100 + round * 5
                );
                Ok(text.into())
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_is_scraped_while_it_is_read_even_if_another_hangs() {
        let (scope, clock) = (Scope::root("test"), ManualClock::starting_at(0));
        let kubelets = Arc::new(Halves(AtomicU64::new(0)));
        let scrapes = || kubelets.0.load(Ordering::SeqCst);
        let metrics = start(&scope, kubelets.clone(), clock);
        sleep(10 * PERIOD).await;
        assert_eq!((metrics.node("well"), scrapes()), (None, 0));

        metrics.prepare(&kubelets.nodes()).await;
        let used = metrics.node("well").unwrap();
        assert_eq!((used.cpu_nanos, used.memory_bytes), (500_000_000, 4096));
        assert_eq!(metrics.node("gone"), None);
        assert!(!metrics.node_history("well").is_empty());

        sleep(2 * WANTED_FOR).await;
        let before = scrapes();
        sleep(10 * PERIOD).await;
        assert!(before > 5 && scrapes() == before);
        scope.cancel();
    }
}
