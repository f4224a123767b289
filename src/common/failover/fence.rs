//! Which pods may run on a node, and until when. The guard and the kubelet each keep one [`Fence`].

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::lease::Pods;

/// A renewal of the lease. Times count from the machine's boot.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Renewal {
    pub pod_uids: BTreeSet<String>,
    pub until: Duration,
    /// The lease lists no other pods, and no late write can change that.
    pub is_settled: bool,
}

#[derive(Debug, Default)]
pub struct Fence {
    pod_uids: BTreeSet<String>,
    until: Duration,
    has_settled: bool,
}

impl Renewal {
    /// Only says which pods the lease lists, so that the others can start.
    pub fn none(pods: Pods) -> Self {
        Self { pod_uids: pods.into_keys().collect(), until: Duration::ZERO, is_settled: true }
    }

    /// A new guard feeds the watchdog when it opens the device. After the lease's end, that would postpone a reset.
    pub fn is_late(&self, now: Duration) -> bool {
        now >= self.until
    }
}

impl Fence {
    pub fn renew(&mut self, renewal: &Renewal) {
        // A process that was killed may have left an older renewal in the guard's socket.
        if renewal.is_settled && renewal.until >= self.until {
            self.pod_uids.clear();
            self.has_settled = true;
        }
        self.pod_uids.extend(renewal.pod_uids.iter().cloned());
        self.until = self.until.max(renewal.until);
    }

    pub fn pod_uids(&self) -> &BTreeSet<String> {
        &self.pod_uids
    }

    pub fn has_expired(&self, now: Duration) -> bool {
        now >= self.until
    }

    /// Returns whether pods were guarded, and their lease has run out.
    pub fn has_run_out(&self, now: Duration) -> bool {
        !self.pod_uids.is_empty() && self.until > Duration::ZERO && self.has_expired(now)
    }

    /// Returns `None` if this process cannot know yet whether the lease lists the pod.
    pub fn allows(&self, pod_uid: &str, now: Duration) -> Option<bool> {
        if self.pod_uids.contains(pod_uid) { Some(!self.has_expired(now)) } else { self.has_settled.then_some(true) }
    }
}
