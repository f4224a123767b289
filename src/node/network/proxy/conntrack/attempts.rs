//! Deletes the entries of TCP connections that an endpoint had not answered when it was removed.
//!
//! Such an entry lives for two minutes. It sends each repeated SYN to the dead endpoint, and also any new connection that
//! happens to get the same source port.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use tokio::time::Instant;

use super::wire;
use crate::nft::Family;
use crate::proxy::model::{Endpoint, Model, Protocol};
use skiff_base::service::Scope;

/// A terminating pod still answers, and its connection would break if the entry went at that moment.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub struct AttemptCleaner {
    /// The TCP endpoints of the rules in the kernel.
    chosen: HashSet<Endpoint>,
    /// Each removed endpoint has the time at which its entries are due.
    removed: HashMap<Endpoint, Instant>,
}

impl AttemptCleaner {
    /// Returns when [`Self::clean`] has to be called again.
    pub fn next_due(&self) -> Option<Instant> {
        self.removed.values().max().copied()
    }

    /// Call it when the rules of `model` are in the kernel.
    pub async fn clean(&mut self, model: &Model, family: Family) {
        let now = Instant::now();
        let ports = model.services.iter().filter(|port| port.protocol == Protocol::Tcp);
        let chosen = ports.flat_map(|port| port.endpoints.cluster.iter().chain(&port.endpoints.local));
        let former = std::mem::replace(&mut self.chosen, chosen.copied().collect());
        self.removed.retain(|endpoint, _| !self.chosen.contains(endpoint));
        self.removed.extend(former.difference(&self.chosen).map(|endpoint| (*endpoint, now + ANSWER_TIMEOUT)));

        let due: HashMap<Endpoint, Instant> = self.removed.extract_if(|_, at| *at <= now).collect();
        if due.is_empty() {
            return;
        }

        let deleting = Scope::blocking(move || {
            let mut table = wire::Table::open(family)?;
            let attempts = table.unanswered_tcp_flows()?;
            attempts.iter().filter(|flow| due.contains_key(&flow.from)).try_for_each(|flow| table.forget(flow))
        });
        // The entries expire by themselves, and the cleaner of UDP reports a missing module.
        if let Err(error) = deleting.await {
            tracing::debug!(%error, "cannot delete the conntrack entries of unanswered connections");
        }
    }
}
