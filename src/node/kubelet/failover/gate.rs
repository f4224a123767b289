//! Keeps a pod of the lease from starting, and from mounting volumes, while the lease is not valid.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::uptime;
use crate::context::Context;
use skiff_failover::fence::{Fence, Renewal};
use skiff_failover::lease::{Lease, State};
use skiff_failover::mobility;
use skiff_object::kind::NODE;
use skiff_object::view::Pod;
use skiff_pod::spec::NodePod;

pub const CLOSED: &str = "it waits for a server, because fail-over may have started it on another node";
const CLASSIFICATION_TIME_MAX: Duration = Duration::from_secs(5);
const POLL_PERIOD: Duration = Duration::from_millis(50);

/// What the holder of the lease knows. Until it has renewed the lease, no pod is surely allowed.
#[derive(Clone, Default)]
pub struct Gate(Arc<Mutex<Knowledge>>);

#[derive(Default)]
struct Knowledge {
    fence: Fence,
    /// The UIDs of the pods that were found not to belong into the lease.
    unguarded: BTreeSet<String>,
    /// The node's disk has failed, so its pods are better off elsewhere.
    is_unfit: bool,
    /// The lease has run out although servers answer.
    has_lost_lease: bool,
}

impl Gate {
    pub(crate) fn renew(&self, renewal: &Renewal) {
        self.0.lock().fence.renew(renewal);
    }

    pub(super) fn set_unguarded(&self, pod_uids: BTreeSet<String>) {
        self.0.lock().unguarded = pod_uids;
    }

    pub(crate) fn set_unfit(&self, is_unfit: bool) {
        self.0.lock().is_unfit = is_unfit;
    }

    pub(super) fn is_unfit(&self) -> bool {
        self.0.lock().is_unfit
    }

    /// `has_failed` says that a round of the holder has failed although the node is online.
    pub(super) fn note_round(&self, has_failed: bool) {
        let mut known = self.0.lock();
        known.has_lost_lease = has_failed && known.fence.has_run_out(uptime());
    }

    pub(crate) fn has_lost_lease(&self) -> bool {
        self.0.lock().has_lost_lease
    }

    fn verdict(&self, pod: &NodePod) -> Option<bool> {
        self.0.lock().fence.allows(pod.uid(), uptime())
    }
}

pub fn is_open(ctx: &Context, pod: &NodePod) -> bool {
    let is_allowed = ctx
        .gate
        .verdict(pod)
        .unwrap_or_else(|| cached_lease(ctx).is_none_or(|lease| !lease.pods.contains_key(pod.uid())));
    is_allowed && !is_unannounced(ctx, pod)
}

/// Delays the first status of a new pod until the lease lists it, or will not. If the machine dies at any moment, the
/// leader can then release the pod: for the lease, or because it has no status.
pub async fn until_classified(ctx: &Context, pod: &NodePod) {
    let is_due = || {
        let is_held = |lease: Lease| lease.state == State::Held && !lease.pods.contains_key(pod.uid());
        is_unannounced(ctx, pod)
            && cached_lease(ctx).is_some_and(is_held)
            && !ctx.gate.0.lock().unguarded.contains(pod.uid())
    };
    poll_for(CLASSIFICATION_TIME_MAX, || !is_due()).await;
}

/// Returns after `limit` at the latest.
pub async fn until_open(ctx: &Context, pod: &NodePod, limit: Duration) {
    poll_for(limit, || is_open(ctx, pod)).await;
}

async fn poll_for(limit: Duration, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + limit;
    while !holds() && Instant::now() < deadline {
        tokio::time::sleep(POLL_PERIOD).await;
    }
}

/// The leader takes a pod without a start time for one that has never run: see [`mobility::may_be_exclusive`].
fn is_unannounced(ctx: &Context, pod: &NodePod) -> bool {
    if pod.is_static || pod.start_time().is_some() || cached_lease(ctx).is_none() {
        return false;
    }
    let stored = ctx.cache.snapshot().find::<Pod>(pod.namespace(), pod.name()).filter(|it| it.uid() == pod.uid());
    stored.is_none_or(|stored| stored.status.start_time.is_none() && mobility::may_be_exclusive(&stored))
}

fn cached_lease(ctx: &Context) -> Option<Lease> {
    ctx.cache.snapshot().object(&NODE.key("", &ctx.config.node_name)).and_then(Lease::of)
}

/// Unlike [`is_open`], this does not trust the cache, which may be a copy from before the boot.
pub fn is_surely_open(ctx: &Context, pod: &NodePod) -> bool {
    ctx.gate.verdict(pod) == Some(true)
}

/// Drops `work` before its next step if the gate closes.
pub async fn while_open<T>(ctx: &Context, pod: &NodePod, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    poll_fn(|task| if is_open(ctx, pod) { work.as_mut().poll(task).map(Some) } else { Poll::Ready(None) }).await
}
