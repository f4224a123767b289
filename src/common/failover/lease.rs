//! A node's lease on the pods that may run only once.
//!
//! The lease is a record in the Node, which both sides change only with the Node's `resourceVersion`. The node renews
//! the lease by a linearizable read that finds it not revoked, so a renewal writes nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use skiff_base::version::Release;
use skiff_object::kind::NODE;
use skiff_object::node_sync::{CURRENT, ONLY_ANNOTATION};
use skiff_object::view::Node;
use skiff_object::{Body, Call, ObjectRef, Options, Tree};

pub const ANNOTATION: &str = "failover.skiff.io/lease";
const FIRST_RELEASE: Release = Release::new(0, 5);
const FIRST_ANNOUNCING_RELEASE: Release = Release::new(0, 6);

/// A renewal lasts this long from the moment before its read was sent.
pub const DURATION: Duration = Duration::from_secs(18);
pub const RENEW_INTERVAL: Duration = Duration::from_secs(2);
pub const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(8);
/// The guard may stall for one timeout between its look at the clock and its feeding of the watchdog, so the timeout
/// counts twice. The rest covers clocks whose rates differ by 5 %.
pub const FENCED_AFTER: Duration = Duration::from_secs(DURATION.as_secs() + 2 * WATCHDOG_TIMEOUT.as_secs() + 2);

/// `NAMESPACE/NAME` of pods, by their UIDs.
pub type Pods = BTreeMap<String, String>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub state: State,
    pub pods: Pods,
    /// The revision of the Node that this record was based on. It makes every write a change, and tells revocations apart.
    pub serial: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// Fail-over is on, but the node promises nothing: skiff is stopped, or cannot fence. Only the node leaves this state.
    Idle,
    /// The node ends the listed pods when it cannot renew. The leader may revoke the lease at any time.
    Held,
    /// No read renews the lease. A living node takes it back. Otherwise the leader fences it after [`FENCED_AFTER`].
    Revoked,
    /// The listed pods have ended, and the leader deletes them. When they are gone, the node goes back to `Idle`.
    Fenced,
}

/// This is what a node knows when it has read its lease.
pub struct Holder {
    /// The pods to hold the lease for. `None` gives the lease back.
    pub wanted: Option<Pods>,
    /// A write of this process or an earlier one may still be on its way.
    pub may_have_written: bool,
    /// No listed pod is left, neither in the API nor on the machine.
    pub is_clean: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum HolderStep {
    /// The record is as it should be, and no late write can change it. Renew the lease for exactly these pods.
    Settle(Pods),
    /// Renew the lease, with these pods besides those that the guard has. Write only when the guard has confirmed that.
    Extend { guarded: Pods, write: Lease },
    /// Write without a renewal.
    Write(Lease),
    /// Write this idle record. An answer that shows it releases all pods, because it voids every earlier write.
    GiveBack(Lease),
    /// The lease lists exactly these pods, and they must not run.
    Wait(Pods),
}

/// This is what the leader knows of a node.
#[derive(Clone, Copy)]
pub struct Leader {
    pub is_enabled: bool,
    /// The node's kubelet cannot fence, and no fenced pod is left. An agent that is refused for its age keeps its pods.
    pub is_abandoned: bool,
    pub is_suspect: bool,
    /// This leader has seen this very record for this long, by its monotonic clock.
    pub unchanged_for: Duration,
}

/// Returns whether the node's kubelet is of a release with fail-over.
pub fn is_known_to(node: &Node) -> bool {
    Release::of(&node.status.node_info.kubelet_version).is_some_and(|release| release >= FIRST_RELEASE)
}

/// Returns whether the node's kubelet keeps the promise of [`may_be_exclusive`](crate::mobility::may_be_exclusive).
pub fn announces_starts(node: &Node) -> bool {
    Release::of(&node.status.node_info.kubelet_version).is_some_and(|release| release >= FIRST_ANNOUNCING_RELEASE)
}

/// Returns the options of a node's reads and writes. They need a server, which leaves out all of the Node but the lease.
pub fn call_options() -> Options {
    let other = vec![(CURRENT.into(), "1".into()), (ONLY_ANNOTATION.into(), ANNOTATION.into())];
    Options { other, ..Options::default() }
}

/// Returns whether a node keeps its lease with this call, or the writes to a replicated volume wait for it.
///
/// Such a call may go to several servers, since a write names its revision.
pub fn is_urgent(call: &Call) -> bool {
    is_renewal(call) || skiff_volume_api::replicated::is_of_protocol(call)
}

fn is_renewal(call: &Call) -> bool {
    let is_read = || call.options.other.iter().any(|(name, _)| name == CURRENT);
    let is_write = || match &call.body {
        Body::Patch(_, patch) => serde_json::from_slice::<Tree>(patch)
            .is_ok_and(|patch| patch["metadata"]["annotations"].get(ANNOTATION).is_some()),
        _ => false,
    };
    NODE.is(call.target.group_resource().as_str()) && (is_read() || is_write())
}

impl Lease {
    /// Returns `None` if fail-over is off. Both sides also take an unreadable record for none, so nobody acts on it.
    pub fn of(node: &ObjectRef) -> Option<Self> {
        serde_json::from_str(node.meta().annotation(ANNOTATION)?).ok()
    }

    pub fn to_annotation(&self) -> Tree {
        skiff_object::tree::to_tree(self).to_string().into()
    }

    fn idle(serial: u64) -> Self {
        Self { state: State::Idle, pods: Pods::new(), serial }
    }

    fn with_state(&self, state: State, serial: u64) -> Self {
        Self { state, pods: self.pods.clone(), serial }
    }
}

impl Holder {
    /// `lease` was read from the Node at `revision`.
    pub fn step(self, lease: Option<&Lease>, revision: u64) -> HolderStep {
        let Some(lease) = lease else { return HolderStep::Settle(Pods::new()) };

        match (lease.state, self.wanted) {
            (State::Fenced, _) if !self.is_clean => HolderStep::Wait(lease.pods.clone()),
            (State::Idle, None) if !self.may_have_written => HolderStep::Settle(Pods::new()),
            (State::Fenced, _) | (_, None) => HolderStep::GiveBack(Lease::idle(revision)),
            (State::Revoked, Some(_)) => HolderStep::Write(lease.with_state(State::Held, revision)),
            (State::Held, Some(pods)) if pods == lease.pods && !self.may_have_written => HolderStep::Settle(pods),
            (State::Idle | State::Held, Some(pods)) => HolderStep::Extend {
                guarded: lease.pods.clone().into_iter().chain(pods.clone()).collect(),
                write: Lease { state: State::Held, pods, serial: revision },
            },
        }
    }
}

impl Leader {
    /// Returns the record that the Node at `revision` should have.
    pub fn step(self, lease: Option<&Lease>, revision: u64) -> Option<Lease> {
        let Some(lease) = lease else { return self.is_enabled.then(|| Lease::idle(revision)) };

        match lease.state {
            State::Held | State::Revoked | State::Fenced if self.is_abandoned => Some(Lease::idle(revision)),
            // The deletion of its pods may be under way, so only the node can end this state.
            State::Fenced => Some(lease.clone()),
            _ if !self.is_enabled => None,
            State::Held if self.is_suspect => Some(lease.with_state(State::Revoked, revision)),
            State::Revoked if self.unchanged_for >= FENCED_AFTER => Some(lease.with_state(State::Fenced, revision)),
            State::Idle | State::Held | State::Revoked => Some(lease.clone()),
        }
    }
}
