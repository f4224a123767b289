//! Stops the pods that fill the node's disk through a claim which has outgrown its size.
//!
//! Their eviction frees nothing, so it has to come before the disk is short. Otherwise other pods would pay for it.

use std::path::Path;
use std::time::Duration;

use super::rank::is_critical;
use super::signals::{IMAGE_DISK, NODE_DISK, Signal, bytes};
use super::thresholds::is_off;
use crate::context::Context;
use crate::disks::device_of;
use crate::metrics::EVICTIONS;
use crate::pods::manager::Pods;
use crate::pods::plan::Eviction;
use skiff_base::service::Scope;
use skiff_volumes::disk::Disk;
use skiff_volumes::local_usage::Urgency;
use skiff_volumes::metrics::MountedClaim;

const LOOK_PERIOD: Duration = Duration::from_secs(5);
/// The writer is stopped if the threshold would be met within so many looks.
const LOOKS_AHEAD: u64 = 2;
const WALKS_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn run(ctx: &Context, pods: &Pods) {
    tokio::join!(guard(ctx, pods, &ctx.paths.kubelet, &NODE_DISK), guard(ctx, pods, &ctx.image_dir, &IMAGE_DISK));
}

async fn guard(ctx: &Context, pods: &Pods, dir: &Path, signal: &Signal) {
    let mut thresholds = ctx.config.reserved.eviction_hard.iter();
    let Some(threshold) = thresholds.find(|it| it.signal == signal && !is_off(it)) else { return };
    let mut available_before = None;
    let mut written_before = 0;
    loop {
        tokio::time::sleep(LOOK_PERIOD).await;
        let claims = ctx.volumes.mounts.local_claims();
        if claims.is_empty() {
            available_before = None;
            continue;
        }
        let dir = dir.to_owned();
        let Some((disk, device)) = Scope::blocking(move || Disk::of(&dir).zip(device_of(&dir))).await else { continue };

        let before = available_before.replace(disk.available_bytes).unwrap_or(disk.available_bytes);
        let written = before.saturating_sub(disk.available_bytes);
        // One burst is no trend.
        let pace = written.min(std::mem::replace(&mut written_before, written));
        let expected = disk.available_bytes.saturating_sub(pace * LOOKS_AHEAD);
        if written > 0 && expected < threshold.least.of(disk.capacity_bytes) {
            stop_writers(ctx, pods, &claims, device, signal).await;
        }
    }
}

async fn stop_writers(ctx: &Context, pods: &Pods, claims: &[MountedClaim], device: u64, signal: &Signal) {
    let walks = async {
        for mounted in claims.iter().filter(|it| it.claim.usage().is_none_or(|usage| usage.device == device)) {
            mounted.claim.measure(&ctx.volumes, Urgency::Shortage).await;
        }
    };
    // What is known by then decides.
    let _ = tokio::time::timeout(WALKS_TIMEOUT, walks).await;

    for MountedClaim { claim, writers } in claims {
        let usage = claim.usage().filter(|it| it.device == device && it.is_growing() && it.excess_bytes() > 0);
        let Some(usage) = usage else { continue };
        let message = format!(
            "The node was low on disk space. Claim {} was using {}, and its size is {}. ",
            claim.name,
            bytes(usage.size.bytes),
            bytes(usage.size.bytes - usage.excess_bytes())
        );
        for pod in pods.evictable().iter().filter(|pod| writers.iter().any(|uid| uid == pod.uid()) && !is_critical(pod))
        {
            ctx.counts.add(&EVICTIONS, &[signal.name]);
            pods.evict(pod, Eviction::at_once(message.clone(), true));
        }
    }
}
