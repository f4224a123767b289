//! Stops skiff's own work before the node reports pressure or evicts a pod: backups, copies and the unpacking of images.

use std::path::Path;
use std::time::Duration;

use super::signals::{IMAGE_DISK, IMAGE_INODES, MEMORY, NODE_DISK, NODE_INODES, Signal, Threshold};
use super::thresholds::{Policy, is_off};
use crate::context::Context;
use crate::images::collect::Collector;
use crate::node::facts::meminfo;
use crate::pods::manager::Pods;
use skiff_base::room::{self, DiskFloor, Floors, Kind};
use skiff_base::service::Scope;
use skiff_volumes::disk::Disk;
use skiff_volumes::operations;

/// The disks are read this often while a chore runs, because it can fill a small disk between two passes of the
/// eviction loop.
const DISK_LOOK_PERIOD: Duration = Duration::from_millis(250);
const SWEEP_TIME_MAX: Duration = Duration::from_secs(30);
/// A chore that is stopped for memory gets this long to end.
const STOP_TIME_MAX: Duration = Duration::from_secs(5);
const STOP_POLL_PERIOD: Duration = Duration::from_millis(100);
pub(super) const SETTLE: Duration = Duration::from_secs(2);

/// Tells the chores what they have to leave free. A disk may grow, so this is repeated.
pub(crate) fn publish_floors(ctx: &Context) {
    let is_pressed = ctx.pressures.at(ctx.clock.elapsed()).disk;
    let least = |signal: &Signal, capacity: u64| {
        let policy = &ctx.config.settings.eviction;
        floor(&ctx.config.reserved.eviction_hard, policy, signal, capacity, is_pressed && signal.shared.is_on_disk())
    };

    let mut disks = Vec::new();
    let watched = [(&ctx.paths.kubelet, &NODE_DISK, &NODE_INODES), (&ctx.image_dir, &IMAGE_DISK, &IMAGE_INODES)];
    for (dir, bytes, inodes) in watched {
        let Some(disk) = Disk::of(dir) else { continue };
        let floor = DiskFloor { bytes: least(bytes, disk.capacity_bytes), inodes: least(inodes, disk.inodes) };
        if floor != DiskFloor::default() {
            disks.push((dir.clone(), floor));
        }
    }
    let memory_bytes = least(&MEMORY, ctx.memory_bytes);
    room::publish(Floors { memory_bytes, disks, image_dir: Some(ctx.image_dir.clone()) });
}

/// Stops chores before they fill a disk. It sleeps while there are none.
pub(super) async fn watch_disks(ctx: &Context, pods: &Pods, collector: &Collector) {
    loop {
        let changed = room::changed();
        if room::is_idle() {
            changed.await;
            continue;
        }
        clear_disks(ctx, pods, collector).await;
        tokio::time::sleep(DISK_LOOK_PERIOD).await;
    }
}

/// Returns when the disks are above their thresholds, or when the work on them has ended or is late.
pub(super) async fn clear_disks(ctx: &Context, pods: &Pods, collector: &Collector) {
    // Then a stop would spare nobody, and a full node still needs its backups.
    if ctx.pressures.at(ctx.clock.elapsed()).disk && pods.residents().is_empty() {
        return;
    }

    for dir in [&ctx.paths.kubelet, &ctx.image_dir] {
        if !is_short_after(Kind::Restic, dir).await {
            continue;
        }
        // Or an image that fits in place of unused ones would never arrive.
        if room::is_unpacking_on(dir) {
            collector.free_all(ctx, pods).await;
        }
        if !room::is_disk_short(dir) {
            continue;
        }

        // A move has no thread that would notice its stop.
        room::stop_on(dir, Kind::Copy);
        let _ = tokio::time::timeout(SWEEP_TIME_MAX, operations::sweep_now(&ctx.volumes)).await;
        is_short_after(Kind::Image, dir).await;
    }
}

/// Stops the chores if memory is short, and returns when their memory is free.
pub(super) async fn clear_memory(ctx: &Context, pods: &Pods) {
    let policy = &ctx.config.settings.eviction;
    let is_pressed = ctx.pressures.at(ctx.clock.elapsed()).memory;
    let floor_bytes = floor(&ctx.config.reserved.eviction_hard, policy, &MEMORY, ctx.memory_bytes, is_pressed);
    let is_short = meminfo("MemAvailable").is_some_and(|kib| kib * 1024 + ctx.pace.transient_bytes() < floor_bytes);
    if !is_short || !room::has_used_memory_within(SETTLE) || (is_pressed && pods.residents().is_empty()) {
        return;
    }

    // The repetition catches work that begins meanwhile.
    let stopped = async {
        while room::has_used_memory_within(SETTLE) {
            room::stop_for_memory();
            tokio::time::sleep(STOP_POLL_PERIOD).await;
        }
    };
    let _ = tokio::time::timeout(STOP_TIME_MAX + SETTLE, stopped).await;
}

/// Clears a short disk of the chores up to `last`.
async fn is_short_after(last: Kind, dir: &Path) -> bool {
    if !room::is_disk_short(dir) {
        return false;
    }
    let cleared = dir.to_owned();
    Scope::blocking(move || room::clear_disk(&cleared, last, &|| room::is_disk_short(&cleared))).await;
    room::is_disk_short(dir)
}

/// The highest threshold of the signal, or 0. Under pressure, pods are evicted until the minimum reclaim is free too.
fn floor(hard: &[Threshold], policy: &Policy, signal: &Signal, capacity: u64, is_pressed: bool) -> u64 {
    let amount = |threshold: &Threshold| (threshold.signal == signal).then(|| threshold.least.of(capacity));
    let thresholds = hard.iter().chain(policy.soft.iter().map(|(threshold, _)| threshold));
    let Some(highest) = thresholds.filter(|threshold| !is_off(threshold)).filter_map(amount).max() else { return 0 };

    let owed = policy.reclaim.iter().find_map(amount).filter(|_| is_pressed);
    highest.saturating_add(owed.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_floor_is_the_highest_threshold_that_is_on() {
        let hard = ["nodefs.available<5%", "imagefs.available<100%"].map(|text| text.parse::<Threshold>().unwrap());
        let policy = Policy {
            soft: vec![("nodefs.available<150".parse().unwrap(), Duration::from_secs(60))],
            reclaim: ["nodefs.available<20", "imagefs.available<20"].map(|text| text.parse().unwrap()).into(),
            ..Policy::default()
        };

        assert_eq!(floor(&hard, &Policy::default(), &NODE_DISK, 1000, false), 50);
        assert_eq!([false, true].map(|is_pressed| floor(&hard, &policy, &NODE_DISK, 1000, is_pressed)), [150, 170]);
        assert_eq!(floor(&hard, &policy, &IMAGE_DISK, 1000, true), 0);
    }
}
