//! Visits each node when it becomes ready, after a change of the leader, and hourly.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::{Failure, Provisioner};
use skiff_base::backoff::Backoff;
use skiff_base::work_queue::WorkQueue;
use skiff_object::Key;
use skiff_object::kind::NODE;
use skiff_object::view::Node;

/// For one request, since the other nodes wait meanwhile.
pub const TIMEOUT: Duration = Duration::from_secs(10);
const PERIOD: Duration = Duration::from_secs(3600);
/// Lets the agents connect to a server that has just started.
const DELAY: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub enum Errand {
    ReportOrphans,
    CloseVolumes,
    ReviveVolumes,
}

impl Errand {
    fn retry(self) -> Backoff {
        match self {
            Self::ReportOrphans => Backoff::new(DELAY, PERIOD),
            // A node of the previous release refuses, and may stay ready through its upgrade.
            Self::CloseVolumes | Self::ReviveVolumes => Backoff::new(DELAY, Duration::from_secs(30)),
        }
    }
}

impl Provisioner {
    pub(super) async fn visit_nodes(self: Arc<Self>, errand: Errand) -> Result<(), !> {
        self.cache.synced().await;
        let mut changes = self.cache.subscribe(&[&NODE]);
        let mut queue = WorkQueue::default();
        let mut failures: HashMap<Key, u32> = HashMap::new();
        loop {
            if let Some(key) = queue.pop(self.cache.elapsed()) {
                queue.done(&key);
                let count = failures.remove(&key).unwrap_or_default() + 1;
                let Some(node) = self.cache.snapshot().get::<Node>(&key).filter(|node| node.is_ready()) else {
                    continue;
                };

                let result = match errand {
                    Errand::ReportOrphans => self.report_orphans(&node).await,
                    Errand::CloseVolumes => self.close_volumes(node.name()).await,
                    Errand::ReviveVolumes => self.revive_volumes(node.name()).await,
                };
                let mut pause = PERIOD;
                if let Err(Failure::Error(why)) = result {
                    tracing::debug!(node = node.name(), ?errand, why, "cannot look after local volumes; retrying");
                    failures.insert(key.clone(), count);
                    pause = errand.retry().delay(count);
                }
                queue.add_at(key, self.cache.elapsed() + pause);
                continue;
            }

            let timer = queue.next_timer().map_or(PERIOD, |at| at.saturating_sub(self.cache.elapsed()));
            if let Ok(changes) = tokio::time::timeout(timer, changes.next()).await {
                for (key, change) in &changes {
                    if super::has_become_ready(change) {
                        queue.add_at(key.clone(), self.cache.elapsed() + DELAY);
                    }
                }
            }
        }
    }
}
