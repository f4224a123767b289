//! Restores probe results after a restart of the kubelet. Pure.
//!
//! Without them, ready pods would be removed from their Services until the first result, and startup probes might fail
//! in containers that have long been started.

use std::time::Duration;

use crate::pods::plan::Health;
use skiff_object::{Tree, TreePath};

/// The results for the container `id` from the pod's status; `None` if the status is about another container.
pub fn reported(status: &Tree, id: &str) -> Option<Health> {
    let lists = ["containerStatuses", "initContainerStatuses"];
    let mut containers = lists.iter().flat_map(|list| status.items(list));
    let is_it = |one: &&Tree| one.text("containerID").split_once("://").is_some_and(|(_, known)| known == id);
    let found = containers.find(is_it)?;
    let is_started = found.flag("started").unwrap_or_default();
    Some(Health { is_started, is_ready: found.flag("ready").unwrap_or_default(), failed: None })
}

/// Delay of the first probe after a restart, derived from the random container ID to spread the probes of a node.
pub fn phase(id: &str, period: Duration) -> Duration {
    let drawn = id.get(..4).and_then(|digits| u32::from_str_radix(digits, 16).ok()).unwrap_or_default();
    period * drawn / 0x1_0000
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn a_restart_keeps_the_results_of_the_same_container() {
        let status = json!({
            "containerStatuses": [{ "containerID": "containerd://a1", "started": true, "ready": true }],
            "initContainerStatuses": [{ "containerID": "containerd://b2", "started": true, "ready": false }],
        });
        let health = |is_ready| Health { is_started: true, is_ready, failed: None };
        assert_eq!(reported(&status, "a1"), Some(health(true)));
        assert_eq!(reported(&status, "b2"), Some(health(false)));
        assert_eq!(reported(&status, "1"), None);
        assert_eq!(reported(&Tree::Null, "a1"), None);
    }

    #[test]
    fn resumed_probes_are_spread_over_their_period() {
        let period = Duration::from_secs(10);
        assert_eq!(phase("8000ffff", period), Duration::from_secs(5));
        assert!(phase("ffffffff", period) < period);
        assert_eq!(phase("", period), Duration::ZERO);
    }
}
