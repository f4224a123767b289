//! Reports damage to the store as Events.

use std::sync::Arc;
use std::time::Duration;

use skiff_base::clock::ClockRef;
use skiff_base::service::Scope;
use skiff_client::Client;
use skiff_object::kind::EVENT;
use skiff_object::tree::json;
use skiff_object::{Timestamp, Tree};
use skiff_store::{Damage, Store};

const RETRY: Duration = Duration::from_secs(10);
const RETRIES_MAX: u32 = 30;

pub struct DamageReporter {
    pub store: Store,
    pub client: Client,
    /// Node name of this server.
    pub node: Arc<str>,
    pub clock: ClockRef,
}

impl DamageReporter {
    pub fn start(self, scope: &Scope) {
        scope.supervise_with("damages", self, |reporter| Box::pin(reporter.run()));
    }

    async fn run(&self) {
        let (mut damages, mut reported) = (self.store.damages(), 0);
        loop {
            let found = damages.borrow_and_update().clone();
            for damage in found.iter().skip(reported) {
                self.record_event(damage).await;
            }
            reported = found.len();
            if damages.changed().await.is_err() {
                return;
            }
        }
    }

    async fn record_event(&self, damage: &Damage) {
        let event = event(damage, &self.node, Timestamp::from_nanos(self.clock.wall_nanos()));
        for _ in 0..RETRIES_MAX {
            match self.client.create(&EVENT, event.clone()).await {
                Ok(_) => return,
                Err(status) => tracing::debug!(%status, "cannot create the Event about the damaged store yet"),
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}

fn event(damage: &Damage, node: &str, now: Timestamp) -> Tree {
    let now = now.to_string();
    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {"generateName": format!("{node}."), "namespace": "default"},
        "involvedObject": {"apiVersion": "v1", "kind": "Node", "name": node, "uid": node},
        "reason": "StoreDamaged", "message": damage.to_string(), "type": "Warning",
        "source": {"component": "skiff", "host": node}, "reportingComponent": "skiff", "reportingInstance": node,
        "firstTimestamp": now, "lastTimestamp": now, "count": 1,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_store::{Part, Remedy};

    #[test]
    fn events_describe_the_recovery() {
        let damage = Damage { part: Part::Log, path: "/db/log/1".into(), remedy: Remedy::Repaired { offset: 7 } };
        let event = event(&damage, "edge-1", Timestamp::from_nanos(0));
        assert_eq!(event["message"], "the store's log /db/log/1 was corrupted: corrected a flipped bit at offset 7");
        assert_eq!(event["involvedObject"]["name"], "edge-1");
    }
}
