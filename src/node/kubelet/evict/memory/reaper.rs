//! Frees the memory of evicted pods whose workers are late. A worker needs the runtime, which may be stalled.

use std::collections::HashMap;
use std::time::Duration;

use super::{dir_of, volumes_in_memory};
use crate::cgroups::tree::{kill_all_in, processes_in};
use crate::context::Context;
use crate::pods::manager::Pods;
use skiff_base::service::Scope;
use skiff_pod::spec::NodePod;
use skiff_volumes::mounts;

/// A worker gives the pod one second for its hooks, and two after the signal.
const WORKER_TIME: Duration = Duration::from_secs(4);
const POLL_PERIOD: Duration = Duration::from_millis(500);

pub(crate) async fn run(ctx: &Context, pods: &Pods) {
    // By UID: since when a pod has been evicted, or `None` once it holds nothing.
    let mut evicted_since: HashMap<String, Option<Duration>> = HashMap::new();
    loop {
        let evicted = pods.evicted_without_grace();
        evicted_since.retain(|uid, _| evicted.iter().any(|pod| pod.uid() == uid));

        for pod in &evicted {
            let now = ctx.clock.elapsed();
            let since = evicted_since.entry(pod.uid().to_owned()).or_insert(Some(now));
            if since.is_some_and(|since| now - since >= WORKER_TIME) && free(ctx, pod).await {
                *since = None;
            }
        }

        if evicted_since.values().any(Option::is_some) {
            tokio::time::sleep(POLL_PERIOD).await;
        } else {
            pods.eviction_ordered.notified().await;
        }
    }
}

/// Takes the next step, and returns whether it was the last.
async fn free(ctx: &Context, pod: &NodePod) -> bool {
    // Without a cgroup, nothing proves that the pod has ended.
    let Some(dir) = dir_of(ctx, pod).filter(|dir| dir.exists()) else { return true };
    if !processes_in([dir.clone()]).is_empty() {
        kill_all_in(&dir);
        return false;
    }

    for dir in volumes_in_memory(ctx, pod) {
        // The worker tries again, and reports a failure.
        let _ = Scope::blocking(move || mounts::unmount_all(&dir)).await;
    }
    true
}
