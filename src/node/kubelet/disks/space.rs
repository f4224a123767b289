//! Reports the full disks of volumes, images and logs with their largest claims, and claims that have outgrown their size.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::probe::device_of;
use crate::context::Context;
use crate::images::collect::HIGH_PERCENT;
use skiff_base::health::Fault;
use skiff_base::mounts;
use skiff_base::names::shortened;
use skiff_base::service::Scope;
use skiff_volumes::disk::Disk;
use skiff_volumes::local_usage::{LocalClaim, Urgency};
use skiff_volumes::provisioned::Provisioned;

const LOOK_PERIOD: Duration = Duration::from_secs(10);
/// A fault ends when two looks have not found it.
const FAULT_LIFETIME: Duration = Duration::from_secs(45);
const CLAIMS_NAMED_MAX: usize = 3;
const MAKE_ROOM: &str = "Free some space, or move a claim with `skiff volume move`.";

static FULL: Fault = Fault::error("DiskFull", "a disk is full", MAKE_ROOM);
static ALMOST_FULL: Fault = Fault::warning("DiskAlmostFull", "a disk is almost full", MAKE_ROOM);
static OUTGROWN: Fault = Fault::warning(
    "ClaimOutgrown",
    "a claim has outgrown its size",
    "Raise the claim's `spec.resources.requests.storage`, or remove files. If the node's disk runs short, skiff stops the \
     pods that go on writing to it.",
);

/// A file system is short of space or inodes.
struct Short {
    device: u64,
    mount_point: PathBuf,
    disk: Disk,
    /// The provisioner has made these in the directory that was looked at.
    claims: Vec<LocalClaim>,
}

pub async fn run(ctx: &Context) {
    // Each is held by the thread that reads the directory's disk, so that a hung disk blocks only one.
    let mut readers: BTreeMap<PathBuf, Arc<Mutex<()>>> = BTreeMap::new();
    let mut unmounted: Vec<LocalClaim> = Vec::new();
    loop {
        let mounted = Vec::from_iter(ctx.volumes.mounts.local_claims().into_iter().map(|mounted| mounted.claim));
        for claim in &mounted {
            // A walk that takes longer goes on, and a later look has its result.
            let _ = timeout(LOOK_PERIOD / mounted.len() as u32, claim.measure(&ctx.volumes, Urgency::Routine)).await;
            report_excess(claim);
        }

        // The disk itself is outside of a volume, which may have a quota.
        let provisioned = Arc::new(Provisioned::read(&ctx.volumes).await);
        let parents = mounted.iter().flat_map(|claim| claim.path.parent()).chain(provisioned.parents());
        let dirs = Vec::from_iter(parents.chain([&*ctx.image_dir, &ctx.paths.pod_logs, &ctx.paths.kubelet]));
        readers.retain(|dir, _| dirs.contains(&&**dir));
        dirs.into_iter().for_each(|dir| _ = readers.entry(dir.into()).or_default());
        let looks = readers.iter().map(|(dir, reader)| find_shortage(ctx, dir, reader, &provisioned));
        let short = Vec::from_iter(join_all(looks).await.into_iter().flatten());

        // A claim without a pod is measured only while its disk is short. Its last result spares a walk.
        let found = short.iter().flat_map(|short| &short.claims);
        let found = found.filter(|claim| mounted.iter().all(|it| it.path != claim.path));
        unmounted = found.map(|new| unmounted.iter().find(|it| it.path == new.path).unwrap_or(new).clone()).collect();
        for claim in &unmounted {
            let _ = timeout(LOOK_PERIOD / unmounted.len() as u32, claim.walk(Urgency::Routine)).await;
        }

        let claims = [mounted, unmounted.clone()].concat();
        let by_device = BTreeMap::from_iter(short.iter().map(|short| (short.device, short)));
        by_device.values().for_each(|short| report_shortage(ctx, short, &claims));
        tokio::time::sleep(LOOK_PERIOD).await;
    }
}

async fn find_shortage(
    ctx: &Context,
    dir: &Path,
    reader: &Arc<Mutex<()>>,
    provisioned: &Arc<Provisioned>,
) -> Option<Short> {
    let reading = reader.clone().try_lock_owned().ok()?;
    let dir = dir.to_owned();
    let state = ctx.paths.kubelet.clone();
    let provisioned = provisioned.clone();
    let read = Scope::blocking(move || {
        let _reading = reading;
        let disk = Disk::of(&dir).filter(|disk| disk.is_full() || disk.used_percent() >= HIGH_PERCENT)?;
        let mount_point = mounts::containing(&mounts::read().ok()?, &dir.canonicalize().ok()?)?.point;
        Some(Short { device: device_of(&dir)?, mount_point, disk, claims: provisioned.claims_in(&state, &dir) })
    });
    timeout(LOOK_PERIOD, read).await.ok()?
}

fn report_shortage(ctx: &Context, Short { device, mount_point, disk, .. }: &Short, claims: &[LocalClaim]) {
    let of_claim = |claim: &LocalClaim| {
        let usage = claim.usage().filter(|it| it.device == *device && it.size.bytes * 100 >= disk.capacity_bytes)?;
        Some((usage.size.bytes, format!("{}/{} ({})", claim.namespace, claim.name, rounded(usage.size.bytes))))
    };
    let mut largest = Vec::from_iter(claims.iter().filter_map(of_claim));
    largest.sort_by_key(|(bytes, _)| Reverse(*bytes));

    // The machine's own report has this disk, also while skiff is stopped.
    if largest.is_empty() && ctx.data_device == Some(*device) {
        return;
    }
    let names = shortened(largest.iter().map(|(_, name)| name), CLAIMS_NAMED_MAX);
    let cause = if largest.is_empty() { names } else { format!("its largest claims are {names}") };
    let fault = if disk.is_full() { &FULL } else { &ALMOST_FULL };
    fault.raise_for(&mount_point.to_string_lossy(), &cause, FAULT_LIFETIME);
}

fn report_excess(claim: &LocalClaim) {
    let name = format!("{}/{}", claim.namespace, claim.name);
    match claim.usage().filter(|usage| usage.excess_bytes() > 0) {
        Some(usage) => {
            let capacity = rounded(usage.size.bytes - usage.excess_bytes());
            OUTGROWN.raise_for(&name, &format!("it uses {} of {capacity}", rounded(usage.size.bytes)), FAULT_LIFETIME);
        }
        None => OUTGROWN.clear(&name),
    }
}

/// Each change of a message is a write of the Node.
fn rounded(bytes: u64) -> String {
    match bytes >> 20 {
        mib @ 0..10_240 => format!("{}Mi", mib.max(1)),
        mib => format!("{}Gi", mib >> 10),
    }
}
