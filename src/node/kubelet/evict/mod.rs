//! Evicts pods under node pressure, or when they exceed their ephemeral storage limits.
//!
//! Thresholds are checked every ten seconds. skiff's own work stops first. Under disk pressure, the old directories of volumes,
//! the logs of deleted containers, unused images and the containers of ended pods go next. Then one pod is evicted at a time.
//! Disks are slow to measure, so [`memory`] has a loop of its own.

pub mod limits;
pub mod memory;
mod overfull;
pub(crate) mod own_work;
pub(crate) mod pressure;
pub(crate) mod rank;
pub mod signals;
pub mod thresholds;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use self::limits::LocalUse;
use self::rank::{Candidate, Storage};
use self::signals::{IMAGE_DISK, IMAGE_INODES, NODE_DISK, NODE_INODES, PIDS, Shared};
use self::thresholds::{Met, Reading, Tracker};
use super::context::{Context, ContextRef};
use super::images::collect::Collector;
use super::metrics::EVICTIONS;
use super::node::facts;
use super::pods::manager::Pods;
use super::pods::plan::Eviction;
use super::pods::seen::Seen;
use super::usage::{self, Layers, Used};
use skiff_base::service::Scope;
use skiff_client::ObjectEvent;
use skiff_pod::qos::QosClass;
use skiff_pod::spec::NodePod;
use skiff_volumes::disk::{Disk, size_of};
use skiff_volumes::old_directories;

const LOOK_PERIOD: Duration = Duration::from_secs(10);
/// Pause after an eviction, until the usage has changed.
const SETTLE: Duration = Duration::from_secs(30);
/// Time for the workers to remove the containers of ended pods.
const REMOVAL_TIME: Duration = Duration::from_secs(5);
const STOP_POLL_PERIOD: Duration = Duration::from_secs(1);
/// So much may be written to one pool between two readings of its free space.
const POOL_DRIFT_BYTES_MAX: u64 = 16 << 20;
/// Priority of resources under pressure.
const ORDER: [Shared; 4] = [Shared::Memory, Shared::Disk, Shared::Inodes, Shared::Pids];

/// Runs the eviction loops.
pub async fn run(ctx: ContextRef, pods: Arc<Pods>, collector: Arc<Collector>) {
    tokio::join!(
        memory::run(&ctx, &pods),
        guard_disks_and_pids(&ctx, &pods, &collector),
        own_work::watch_disks(&ctx, &pods, &collector),
        overfull::run(&ctx, &pods),
    );
}

/// Has to precede the admission of the first pod.
pub(crate) fn note_first_pressure(ctx: &Context) {
    note_pressure(ctx, &new_tracker(ctx).observe(&readings(ctx), ctx.clock.elapsed()));
}

fn new_tracker(ctx: &Context) -> Tracker {
    Tracker::new(&ctx.config.reserved.eviction_hard, &ctx.config.settings.eviction)
}

async fn guard_disks_and_pids(ctx: &Context, pods: &Pods, collector: &Collector) {
    let mut tracker = new_tracker(ctx);
    let mut observe = || tracker.observe(&readings(ctx), ctx.clock.elapsed());
    // The grace periods of soft thresholds begin now.
    observe();

    // Until then, the last evicted pod may be in its grace period. Only a hard threshold does not wait for it.
    let mut settled_at = Duration::ZERO;
    loop {
        tokio::time::sleep(LOOK_PERIOD).await;
        own_work::publish_floors(ctx);
        own_work::clear_disks(ctx, pods, collector).await;
        let mut met = observe();
        // Before the node reports pressure, which would keep pods away for minutes.
        while erase_old_directory(ctx, &met).await {
            met = observe();
        }
        note_pressure(ctx, &met);
        let is_settled = ctx.clock.elapsed() >= settled_at;
        let Some(short) = worst(&met, is_settled).map(|one| one.observed.shared()) else {
            hold_to_limits(ctx, pods).await;
            continue;
        };
        announce(ctx, short);

        if limits_come_first(short) && hold_to_limits(ctx, pods).await {
            tokio::time::sleep(SETTLE).await;
            continue;
        }
        if lacks_disk(&met) {
            reclaim_disk(ctx, pods, collector, &mut observe).await;
            own_work::clear_disks(ctx, pods, collector).await;
            met = observe();
        }

        let evicted = match worst(&met, is_settled) {
            Some(worst) => evict_one(ctx, pods, worst).await,
            None => None,
        };
        if let Some((pod, grace)) = evicted {
            settled_at = ctx.clock.elapsed().saturating_add(grace);
            let _ = tokio::time::timeout(SETTLE, until_freed(pods, &pod, lacks_disk(&met))).await;
        }
        if !limits_come_first(short) {
            hold_to_limits(ctx, pods).await;
        }
    }
}

fn note_pressure(ctx: &Context, met: &[Met]) {
    let short = met.iter().map(|one| one.observed.shared());
    ctx.pressures.note_of(&[Shared::Disk, Shared::Pids], short, ctx.clock.elapsed());
}

fn announce(ctx: &Context, short: Shared) {
    let node = super::node::reference(&ctx.config.node_name);
    let message = format!("Attempting to reclaim {}", short.resource());
    ctx.recorder.record(ObjectEvent::warning(node, "EvictionThresholdMet", message));
}

/// The threshold to evict a pod for.
fn worst(met: &[Met], is_settled: bool) -> Option<&Met> {
    let due = || met.iter().filter(|one| one.is_due && (is_settled || !one.is_soft));
    ORDER.iter().find_map(|shared| due().find(|one| one.observed.shared() == *shared))
}

/// A pod over its own limit goes before its neighbours. A lack of PIDs cannot wait until disks are measured.
fn limits_come_first(short: Shared) -> bool {
    short.is_on_disk()
}

fn lacks_disk(met: &[Met]) -> bool {
    met.iter().any(|one| one.is_due && one.observed.shared().is_on_disk())
}

/// Erases one directory that a move or a restore has left on a disk that is short. Returns whether it has.
async fn erase_old_directory(ctx: &Context, met: &[Met]) -> bool {
    for one in met.iter().filter(|one| one.is_due && one.observed.shared().is_on_disk()) {
        let is_for_images = [&IMAGE_DISK, &IMAGE_INODES].contains(&one.observed.threshold.signal);
        let dir = if is_for_images { ctx.image_dir.clone() } else { ctx.paths.kubelet.clone() };
        let state = ctx.paths.kubelet.clone();
        match Scope::blocking(move || old_directories::erase_oldest_beside(&state, &dir)).await {
            Ok(true) => return true,
            Ok(false) => (),
            Err(error) => tracing::warn!(%error, "cannot erase the old directory of a volume"),
        }
    }
    false
}

/// Removes what no pod needs, in order of its worth, until there is enough space.
async fn reclaim_disk(ctx: &Context, pods: &Pods, collector: &Collector, observe: &mut impl FnMut() -> Vec<Met>) {
    let is_split = has_image_disk(ctx);
    let images_help = |met: &[Met]| {
        let mut short = met.iter().filter(|one| one.is_due && one.observed.shared().is_on_disk());
        short.any(|one| Storage::of(one.observed.threshold.signal, is_split) != Storage::Node)
    };

    // Containers that are removed leave their logs and images to the second round.
    for is_last in [false, true] {
        super::logs::history::reclaim(ctx).await;
        if images_help(&observe()) {
            collector.free_all(ctx, pods).await;
        }
        if is_last || !lacks_disk(&observe()) || !pods.reclaim_ended() {
            return;
        }
        tokio::time::sleep(REMOVAL_TIME).await;
    }
}

/// Whether images and writable layers are on another file system than the pods' directories.
fn has_image_disk(ctx: &Context) -> bool {
    Space::of(&ctx.paths.kubelet).zip(Space::of(&ctx.image_dir)).is_some_and(|(node, images)| node.is_apart(images))
}

/// Where a directory gets its space from.
#[derive(Clone, Copy)]
struct Space {
    device: u64,
    available_bytes: u64,
}

impl Space {
    fn of(path: &Path) -> Option<Self> {
        Some(Self { device: path.metadata().ok()?.dev(), available_bytes: Disk::of(path)?.available_bytes })
    }

    /// Subvolumes of btrfs and datasets of ZFS are devices of their own, but fill the same pool.
    fn is_apart(self, other: Self) -> bool {
        self.device != other.device && self.available_bytes.abs_diff(other.available_bytes) > POOL_DRIFT_BYTES_MAX
    }
}

async fn until_freed(pods: &Pods, pod: &NodePod, lacks_disk: bool) {
    while !is_freed(pods.find(pod.namespace(), pod.name()).map(|(_, seen)| seen).as_deref(), lacks_disk) {
        tokio::time::sleep(STOP_POLL_PERIOD).await;
    }
}

/// PIDs are free when the pod has stopped, or is gone. Nothing tells when its files are.
fn is_freed(seen: Option<&Seen>, lacks_disk: bool) -> bool {
    !lacks_disk && seen.is_none_or(Seen::is_quiet)
}

fn readings(ctx: &Context) -> Vec<Reading> {
    let mut found = Vec::new();
    let mut add = |signal, available, capacity| found.push(Reading { signal, available, capacity });
    if let Some(threads) = facts::threads() {
        add(&PIDS, ctx.pids.saturating_sub(threads), ctx.pids);
    }

    let disks = [(&ctx.paths.kubelet, &NODE_DISK, &NODE_INODES), (&ctx.image_dir, &IMAGE_DISK, &IMAGE_INODES)];
    for (path, bytes, inodes) in disks {
        let Some(disk) = Disk::of(path) else { continue };
        add(bytes, disk.available_bytes, disk.capacity_bytes);
        add(inodes, disk.inodes_free, disk.inodes);
    }
    found
}

/// Returns the evicted pod and its grace period.
async fn evict_one(ctx: &Context, pods: &Pods, met: &Met) -> Option<(NodePod, Duration)> {
    let shared = met.observed.shared();
    let signal = met.observed.threshold.signal.name;
    tracing::warn!(signal, available = met.observed.available, "eviction threshold met");

    // A pod that has to go anyway spares another one.
    if !met.is_soft
        && let Some(pod) = pods.hurry_eviction()
    {
        return Some((NodePod::clone(&pod), Duration::ZERO));
    }

    // A runtime that is short of PIDs or disk may be unable to answer. Priorities still tell which pod goes first.
    let layers = if shared.is_on_disk() { Layers::Measured } else { Layers::Skipped };
    let used = usage::of_pods(ctx, &pods.all(), layers).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the usage of containers; choosing a pod to evict without it");
        Vec::new()
    });
    let storage = Storage::of(met.observed.threshold.signal, has_image_disk(ctx));
    let all = pods.evictable();
    let mut candidates = Vec::with_capacity(all.len());
    for pod in &all {
        let local = if shared.is_on_disk() { measure(ctx, pod, &used).await } else { LocalUse::default() };
        let group =
            ctx.cgroups.as_ref().map(|it| usage::group::read(it, &it.pod_path(pod.uid(), QosClass::of_pod(pod))));
        let used = of_pod(pod, &used).collect();
        candidates.push(Candidate { pod, used, local, storage, group: group.unwrap_or_default() });
    }
    let ranked = rank::order(&candidates, shared);
    let Some(first) = rank::first_that_helps(&ranked, shared, met.observed.missing()) else {
        tracing::warn!("no eviction of a pod would relieve the node");
        return None;
    };
    Some((first.pod.clone(), evict_candidate(ctx, pods, first, met)))
}

/// Returns the grace period.
fn evict_candidate(ctx: &Context, pods: &Pods, candidate: &Candidate, met: &Met) -> Duration {
    let shared = met.observed.shared();
    let message = format!("{}{}", met.observed.message(), rank::blame(candidate, shared));
    let mut eviction = Eviction::at_once(message, true);
    if met.is_soft {
        eviction.grace_seconds = ctx.config.settings.eviction.soft_grace_seconds.min(candidate.pod.grace_seconds());
    }

    let grace = Duration::from_secs(eviction.grace_seconds.unsigned_abs());
    ctx.counts.add(&EVICTIONS, &[met.observed.threshold.signal.name]);
    pods.evict_annotated(candidate.pod, eviction, rank::annotations(candidate, shared));
    grace
}

/// Returns whether it has evicted a pod.
async fn hold_to_limits(ctx: &Context, pods: &Pods) -> bool {
    let mut limited = pods.evictable();
    limited.retain(|pod| limits::has_any(pod));
    if limited.is_empty() {
        return false;
    }

    let uids: Vec<&str> = limited.iter().filter(|pod| limits::counts_layers(pod)).map(|pod| pod.uid()).collect();
    let used = match usage::from_runtime(ctx, &uids).await {
        Ok(used) => used,
        Err(error) => {
            tracing::warn!(%error, "cannot read the usage of containers to enforce storage limits");
            return false;
        }
    };
    let mut has_evicted = false;
    for pod in &limited {
        if let Some((signal, message)) = limits::breach(pod, &measure(ctx, pod, &used).await) {
            ctx.counts.add(&EVICTIONS, &[signal]);
            pods.evict(pod, Eviction::at_once(message, false));
            has_evicted = true;
        }
    }
    has_evicted
}

fn of_pod<'a>(pod: &'a NodePod, used: &'a [Used]) -> impl Iterator<Item = &'a Used> {
    used.iter().filter(|one| one.uid == pod.uid())
}

/// Measures the pod's local storage, including memory-backed emptyDir volumes.
pub(crate) async fn measure(ctx: &Context, pod: &NodePod, used: &[Used]) -> LocalUse {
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
        .map(|volume| (volume.name.clone(), empty_dir_of(ctx, pod, &volume.name)))
        .collect();
    let pod_dir = ctx.paths.pod(pod.uid());
    Scope::blocking(move || {
        let mut local = use_of_files(&pod_dir);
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

fn empty_dir_of(ctx: &Context, pod: &NodePod, volume: &str) -> PathBuf {
    ctx.paths.volume(pod.uid(), "kubernetes.io~empty-dir", volume)
}

/// The files in a pod's directory that are mounted into its containers.
fn use_of_files(pod_dir: &Path) -> LocalUse {
    let mut local = LocalUse::default();
    for size in ["etc-hosts", "containers"].map(|name| size_of(&pod_dir.join(name))) {
        local.files_bytes += size.bytes;
        local.inodes += size.inodes;
    }
    local
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_of_one_pool_are_one_disk() {
        let space = |device, mib: u64| Space { device, available_bytes: mib << 20 };
        let node = space(1, 500);
        assert_eq!(
            [space(2, 9_000), space(2, 499), space(1, 400)].map(|images| node.is_apart(images)),
            [true, false, false]
        );
    }

    #[test]
    fn memory_goes_first_and_only_a_hard_threshold_does_not_wait_for_the_last_eviction() {
        let met = |threshold: &str, is_soft, is_due| {
            let observed = signals::Observed { threshold: threshold.parse().unwrap(), available: 0, capacity: 100 };
            Met { observed, is_soft, is_due }
        };
        let short = |met: &[Met], is_settled| worst(met, is_settled).map(|one| one.observed.shared());

        let both = [met("nodefs.available<5", false, true), met("memory.available<5", true, true)];
        assert_eq!([short(&both, true), short(&both, false)], [Some(Shared::Memory), Some(Shared::Disk)]);

        let within_grace = [met("nodefs.available<5", true, false)];
        assert!(short(&within_grace, true).is_none() && !lacks_disk(&within_grace));
    }

    #[test]
    fn the_hosts_file_and_termination_messages_count_as_ephemeral_storage() {
        let limited = serde_json::json!({"name": "c", "resources": {"limits": {"ephemeral-storage": "64Ki"}}});
        let pod: NodePod = serde_json::from_value(serde_json::json!({"spec": {"containers": [limited]}})).unwrap();
        // A file system that compresses would store zeros in no space.
        let content: Vec<u8> = (0..32_768u32).flat_map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()).collect();

        for file in ["etc-hosts", "containers/c/message-0"] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::create_dir_all(dir.path().join("containers/c")).unwrap();
            assert_eq!(limits::breach(&pod, &use_of_files(dir.path())), None);
            std::fs::write(dir.path().join(file), &content).unwrap();
            assert!(limits::breach(&pod, &use_of_files(dir.path())).is_some(), "{file}");
        }
    }

    #[test]
    fn storage_limits_are_enforced_first_only_if_a_disk_is_short() {
        let first = [Shared::Disk, Shared::Inodes, Shared::Memory, Shared::Pids].map(limits_come_first);
        assert_eq!(first, [true, true, false, false]);
    }

    #[test]
    fn the_next_eviction_for_pids_waits_only_until_the_last_pod_has_stopped() {
        let sandbox = crate::pods::seen::Sandbox { is_ready: true, ..Default::default() };
        let running = Seen { sandboxes: vec![sandbox], instances: Vec::new() };
        assert!(!is_freed(Some(&running), false));
        assert!(is_freed(Some(&Seen::default()), false) && is_freed(None, false));
        assert!(!is_freed(None, true));
    }
}
