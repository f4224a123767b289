//! Keeps a pod of the lease from starting, and from mounting volumes, while the lease is not valid.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use parking_lot::Mutex;

use super::uptime;
use crate::context::Context;
use skiff_failover::fence::{Fence, Renewal};
use skiff_failover::lease::Lease;
use skiff_object::kind::NODE;
use skiff_pod::spec::NodePod;

pub const CLOSED: &str = "it waits for a server, because fail-over may have started it on another node";

/// What the holder of the lease knows. Until it has renewed the lease, no pod is surely allowed.
#[derive(Clone, Default)]
pub struct Gate(Arc<Mutex<Fence>>);

impl Gate {
    pub(crate) fn renew(&self, renewal: &Renewal) {
        self.0.lock().renew(renewal);
    }

    fn verdict(&self, pod: &NodePod) -> Option<bool> {
        self.0.lock().allows(pod.uid(), uptime())
    }
}

pub fn is_open(ctx: &Context, pod: &NodePod) -> bool {
    ctx.gate.verdict(pod).unwrap_or_else(|| {
        let lease = ctx.cache.snapshot().object(&NODE.key("", &ctx.config.node_name)).and_then(Lease::of);
        lease.is_none_or(|lease| !lease.pods.contains_key(pod.uid()))
    })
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
