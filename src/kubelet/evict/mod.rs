//! Evicts pods under node pressure, or when they exceed their ephemeral storage limits.
//!
//! Thresholds are checked every ten seconds. Under disk pressure, the logs of deleted containers and unused images are
//! removed first. Then one pod is evicted at a time.

pub mod limits;
pub mod pressure;
pub mod rank;
pub mod signals;

use std::sync::Arc;
use std::time::Duration;

use self::limits::LocalUse;
use self::rank::Candidate;
use self::signals::{IMAGE_DISK, IMAGE_INODES, MEMORY, NODE_DISK, NODE_INODES, Observed, Shared, Signal, Threshold};
use super::context::{Context, ContextRef};
use super::images::collect::Collector;
use super::metrics::EVICTIONS;
use super::node::facts::meminfo;
use super::pods::manager::Pods;
use super::pods::plan::Eviction;
use super::spec::Pod;
use super::usage::disk::{Disk, size_of};
use super::usage::{self, Used};
use skiff_base::service::Scope;

const LOOK_PERIOD: Duration = Duration::from_secs(10);
/// Pause after an eviction, until the usage has changed.
const SETTLE: Duration = Duration::from_secs(30);
/// Priority of resources under pressure.
const ORDER: [Shared; 3] = [Shared::Memory, Shared::Disk, Shared::Inodes];

/// Runs the eviction loop.
pub async fn run(ctx: ContextRef, pods: Arc<Pods>, collector: Arc<Collector>) {
    loop {
        tokio::time::sleep(LOOK_PERIOD).await;
        let short = short(&ctx);
        ctx.pressures.note(&short, ctx.clock.elapsed());
        let all: Vec<Arc<Pod>> = pods.evictable();
        let limited: Vec<Arc<Pod>> = all.iter().filter(|pod| limits::has_any(pod)).cloned().collect();
        if !short.is_empty() {
            if relieve(&ctx, &pods, &collector, &all).await {
                tokio::time::sleep(SETTLE).await;
            }
        } else if !limited.is_empty() {
            hold_to_limits(&ctx, &pods, &limited).await;
        }
    }
}

/// Observes all thresholds and returns those that are met.
fn short(ctx: &Context) -> Vec<Observed> {
    let mut found: Vec<(&Signal, u64, u64)> = Vec::new();
    found.extend(meminfo("MemAvailable").map(|kib| (&MEMORY, kib * 1024, ctx.memory_bytes)));
    let disks = [(&ctx.paths.kubelet, &NODE_DISK, &NODE_INODES), (&ctx.paths.containerd, &IMAGE_DISK, &IMAGE_INODES)];
    for (path, bytes, inodes) in disks {
        let Some(disk) = Disk::of(path) else { continue };
        found.push((bytes, disk.available_bytes, disk.capacity_bytes));
        found.push((inodes, disk.inodes_free, disk.inodes));
    }
    let observe = |threshold: &Threshold| {
        let (_, available, capacity) = *found.iter().find(|(signal, ..)| *signal == threshold.signal)?;
        Some(Observed { threshold: *threshold, available, capacity })
    };
    ctx.config.reserved.eviction_hard.iter().filter_map(observe).filter(Observed::is_short).collect()
}

/// Removes old logs and unused images, then evicts a pod if necessary. Returns whether a pod was evicted.
async fn relieve(ctx: &Context, pods: &Pods, collector: &Collector, all: &[Arc<Pod>]) -> bool {
    let lacks_disk = || short(ctx).iter().any(|one| one.shared() != Shared::Memory);
    if lacks_disk() {
        super::logs::history::reclaim(ctx).await;
    }
    if lacks_disk() {
        collector.free_all(ctx, pods).await;
    }
    let left = short(ctx);
    let Some(worst) = ORDER.iter().find_map(|shared| left.iter().find(|one| one.shared() == *shared)) else {
        return false;
    };
    let (shared, signal) = (worst.shared(), worst.threshold.signal.name);
    tracing::warn!(signal, available = worst.available, "eviction threshold met");
    // A runtime that is short of memory or disk may be unable to answer. Priorities still tell which pod goes first.
    let used = usage::of_containers(ctx).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the usage of containers; choosing a pod to evict without it");
        Vec::new()
    });
    let mut candidates = Vec::with_capacity(all.len());
    for pod in all {
        let local = if shared == Shared::Memory { LocalUse::default() } else { measure(ctx, pod, &used).await };
        candidates.push(Candidate { pod, used: of_pod(pod, &used).collect(), local });
    }
    let Some(first) = rank::order(&candidates, shared).into_iter().next() else {
        tracing::warn!("no pod can be evicted");
        return false;
    };
    let message = format!("{}{}", worst.message(), rank::blame(first, shared));
    ctx.counts.add(&EVICTIONS, &[signal]);
    pods.evict(first.pod, Eviction::at_once(message, true));
    true
}

async fn hold_to_limits(ctx: &Context, pods: &Pods, limited: &[Arc<Pod>]) {
    let used = match usage::of_containers(ctx).await {
        Ok(used) => used,
        Err(error) => return tracing::warn!(%error, "cannot read the usage of containers to enforce storage limits"),
    };
    for pod in limited {
        if let Some((signal, message)) = limits::breach(pod, &measure(ctx, pod, &used).await) {
            ctx.counts.add(&EVICTIONS, &[signal]);
            pods.evict(pod, Eviction::at_once(message, false));
        }
    }
}

fn of_pod<'a>(pod: &'a Pod, used: &'a [Used]) -> impl Iterator<Item = &'a Used> {
    used.iter().filter(|one| one.uid == pod.uid())
}

/// Measures the pod's local storage, including memory-backed emptyDir volumes.
pub async fn measure(ctx: &Context, pod: &Pod, used: &[Used]) -> LocalUse {
    let logs = ctx.paths.pod_log_dir(pod.namespace(), pod.name(), pod.uid());
    let mut containers = Vec::new();
    for (_, container) in pod.all_containers() {
        let layer = of_pod(pod, used).find(|one| one.container == container.name);
        let (bytes, inodes) = layer.map_or((0, 0), |one| (one.disk_bytes, one.disk_inodes));
        containers.push((container.name.clone(), logs.join(&container.name), bytes, inodes));
    }
    let empty_dirs: Vec<_> = pod
        .spec
        .volumes
        .iter()
        .filter(|volume| volume.empty_dir.is_some())
        .map(|volume| (volume.name.clone(), ctx.paths.volume(pod.uid(), "kubernetes.io~empty-dir", &volume.name)))
        .collect();
    Scope::blocking(move || {
        let mut local = LocalUse::default();
        for (name, logs, bytes, inodes) in containers {
            let size = size_of(&logs);
            local.inodes += inodes + size.inodes;
            local.containers.insert(name, bytes + size.bytes);
        }
        for (name, dir) in empty_dirs {
            let size = size_of(&dir);
            local.inodes += size.inodes;
            local.empty_dirs.insert(name, size.bytes);
        }
        local
    })
    .await
}
