//! Remembers what the leader has asked of each node, so that an idle cluster does next to nothing.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::Instant;

use crate::nodes::PARALLEL_NODES_MAX;
use skiff_base::backoff::Backoff;
use skiff_base::health::Fault;
use skiff_client::{ObjectView, Subscription};
use skiff_object::Timestamp;
use skiff_object::view::Node;
use skiff_runtime::images::cluster::api::Refusal;

/// All nodes are asked again after this time, which repairs what a node has lost.
const SWEEP_PERIOD: Duration = Duration::from_secs(1800);
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(120));

pub struct Rounds<T> {
    asked: HashMap<String, Asked<T>>,
    /// Names the nodes on which the work fails.
    fault: &'static Fault,
}

struct Asked<T> {
    /// The node's UID, and the time at which it became Ready.
    life: (String, Option<Timestamp>),
    wish: T,
    failures: u32,
    due_at: Instant,
}

impl<T: Clone + PartialEq> Rounds<T> {
    pub fn new(fault: &'static Fault) -> Self {
        Self { asked: HashMap::new(), fault }
    }

    /// Does the `work` for each wish that is due, on several nodes at a time.
    pub async fn run<F>(&mut self, wishes: Vec<(ObjectView<Node>, T)>, work: impl Fn(String, T) -> F)
    where
        F: Future<Output = Result<(), Refusal>>,
    {
        let started = stream::iter(self.due(wishes)).map(|(node, wish)| {
            let working = work(node.clone(), wish);
            async move { (node, working.await) }
        });
        let mut results = started.buffer_unordered(PARALLEL_NODES_MAX);
        while let Some((node, result)) = results.next().await {
            self.record(&node, result);
        }
    }

    /// Returns the wishes that are new or due again, and forgets the nodes without one.
    fn due(&mut self, wishes: Vec<(ObjectView<Node>, T)>) -> Vec<(String, T)> {
        let now = Instant::now();
        let mut earlier = std::mem::take(&mut self.asked);
        let mut due = Vec::new();
        for (node, wish) in wishes {
            let life = (node.uid().to_owned(), node.condition("Ready").and_then(|it| it.last_transition_time));
            let same = earlier.remove(node.name()).filter(|asked| asked.life == life && asked.wish == wish);
            let asked = same.unwrap_or(Asked { life, wish, failures: 0, due_at: now });
            if asked.due_at <= now {
                due.push((node.name().to_owned(), asked.wish.clone()));
            }
            self.asked.insert(node.name().to_owned(), asked);
        }
        earlier.keys().for_each(|node| self.fault.clear(node));
        due
    }

    fn record(&mut self, node: &str, result: Result<(), Refusal>) {
        let Some(asked) = self.asked.get_mut(node) else { return };
        asked.failures = if result.is_ok() { 0 } else { asked.failures + 1 };
        asked.due_at = Instant::now() + if result.is_ok() { SWEEP_PERIOD } else { RETRY.delay(asked.failures) };
        self.fault.set(node, result.err().map(|refusal| refusal.to_string()).as_deref());
    }

    /// Returns after a change, or when a node is due.
    pub async fn wait(&self, changes: &mut Subscription) {
        match self.asked.values().map(|asked| asked.due_at).min() {
            Some(due_at) => drop(tokio::time::timeout_at(due_at, changes.next()).await),
            None => drop(changes.next().await),
        }
    }
}
