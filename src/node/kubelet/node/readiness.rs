//! The node's Ready condition across restarts of the kubelet and the container runtime. Pure.
//!
//! Containers keep running while either of them restarts. The condition must not change, since pods on NotReady nodes
//! are removed from their Services.

use std::time::Duration;

use super::status::Readiness;
use crate::evict::signals::Shared;
use skiff_object::{Tree, TreePath};

/// Time for the runtime to become ready after a start of the kubelet.
const STARTUP_GRACE: Duration = Duration::from_secs(120);
/// Time for a ready runtime to restart.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// State of the container runtime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RuntimeState {
    Ready,
    NotReady(String),
    /// It does not answer.
    Unreachable(String),
}

pub struct ReadinessTracker {
    started_at: Duration,
    /// Whether the node was Ready when this process started.
    was_ready: bool,
    /// When the runtime was last ready.
    ready_at: Option<Duration>,
}

impl ReadinessTracker {
    pub fn new(was_ready: bool, started_at: Duration) -> Self {
        Self { started_at, was_ready, ready_at: None }
    }

    /// The new readiness; `None` keeps the condition in the API.
    pub fn update(&mut self, state: RuntimeState, now: Duration) -> Option<Readiness> {
        match (state, self.ready_at) {
            (RuntimeState::Ready, _) => {
                self.ready_at = Some(now);
                Some(Ok(()))
            }
            (_, None) if self.was_ready && now.saturating_sub(self.started_at) < STARTUP_GRACE => None,
            (RuntimeState::Unreachable(_), Some(at)) if now.saturating_sub(at) < SILENCE_MAX => Some(Ok(())),
            (RuntimeState::NotReady(why) | RuntimeState::Unreachable(why), _) => Some(Err(why)),
        }
    }
}

/// The resources that the node is short of, if the machine was not rebooted since.
pub fn pressures(status: &Tree, boot_id: &str) -> Vec<Shared> {
    let all = [("MemoryPressure", Shared::Memory), ("DiskPressure", Shared::Disk), ("PIDPressure", Shared::Pids)];
    let conditions = if status.text("nodeInfo.bootID") == boot_id { status.items("conditions") } else { &[] };
    let has = |kind: &str| conditions.iter().any(|one| one.text("type") == kind && one.text("status") == "True");
    all.into_iter().filter_map(|(kind, shared)| has(kind).then_some(shared)).collect()
}

/// Whether the node is Ready, and the machine was not rebooted since.
pub fn was_ready(status: &Tree, boot_id: &str) -> bool {
    let is_ready = |one: &Tree| one.text("type") == "Ready" && one.text("status") == "True";
    status.text("nodeInfo.bootID") == boot_id && status.items("conditions").iter().any(is_ready)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    fn down() -> RuntimeState {
        RuntimeState::Unreachable("container runtime is down".into())
    }

    #[test]
    fn a_restart_leaves_a_ready_node_ready() {
        let mut tracker = ReadinessTracker::new(true, secs(5));
        assert_eq!(tracker.update(down(), secs(5)), None);
        assert_eq!(tracker.update(RuntimeState::NotReady("no network".into()), secs(20)), None);
        assert_eq!(tracker.update(RuntimeState::Ready, secs(21)), Some(Ok(())));
        assert_eq!(
            tracker.update(RuntimeState::NotReady("no network".into()), secs(22)),
            Some(Err("no network".into()))
        );
        assert!(ReadinessTracker::new(true, secs(5)).update(down(), secs(125)).unwrap().is_err());
        assert!(ReadinessTracker::new(false, secs(5)).update(down(), secs(5)).unwrap().is_err());
    }

    #[test]
    fn a_restart_of_the_runtime_leaves_the_node_ready() {
        let mut tracker = ReadinessTracker::new(false, secs(0));
        tracker.update(RuntimeState::Ready, secs(10));
        assert_eq!(tracker.update(down(), secs(39)), Some(Ok(())));
        assert!(tracker.update(down(), secs(40)).unwrap().is_err());
    }

    #[test]
    fn nothing_is_ready_after_a_reboot() {
        let status = json!({ "nodeInfo": { "bootID": "a" }, "conditions": [{ "type": "Ready", "status": "True" }] });
        assert!(was_ready(&status, "a"));
        assert!(!was_ready(&status, "b"));
        assert!(!was_ready(&json!({ "nodeInfo": { "bootID": "a" } }), "a"));
    }
}
