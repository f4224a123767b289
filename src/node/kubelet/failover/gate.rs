//! Keeps a pod of the lease from starting, and from mounting volumes, while the lease is not valid.
//!
//! The state belongs to the process, because the kubelet's `Context` is released and takes no new field.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use parking_lot::Mutex;

use super::uptime;
use crate::context::Context;
use skiff_failover::fence::{Fence, Renewal};
use skiff_failover::lease::Lease;
use skiff_object::kind::NODE;
use skiff_pod::spec::NodePod;

pub const CLOSED: &str = "it waits for a server, because fail-over may have started it on another node";

/// This is `None` in a program that runs a kubelet without the holder of the lease.
static FENCE: Mutex<Option<Fence>> = Mutex::new(None);

pub(super) fn install() {
    *FENCE.lock() = Some(Fence::default());
}

pub(super) fn renew(renewal: &Renewal) {
    FENCE.lock().get_or_insert_default().renew(renewal);
}

pub fn is_open(ctx: &Context, pod: &NodePod) -> bool {
    verdict(pod).unwrap_or_else(|| {
        let lease = ctx.cache.snapshot().object(&NODE.key("", &ctx.config.node_name)).and_then(Lease::of);
        lease.is_none_or(|lease| !lease.pods.contains_key(pod.uid()))
    })
}

/// Unlike [`is_open`], this does not trust the cache, which may be a copy from before the boot.
pub fn is_surely_open(pod: &NodePod) -> bool {
    verdict(pod) == Some(true)
}

/// Drops `work` before its next step if the gate closes.
pub async fn while_open<T>(ctx: &Context, pod: &NodePod, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    poll_fn(|task| if is_open(ctx, pod) { work.as_mut().poll(task).map(Some) } else { Poll::Ready(None) }).await
}

fn verdict(pod: &NodePod) -> Option<bool> {
    FENCE.lock().as_ref().map_or(Some(true), |fence| fence.allows(pod.uid(), uptime()))
}
