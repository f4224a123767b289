//! Notices that a disk has turned read-only, fails or hangs.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::probe;
use crate::context::Context;
use crate::failover::Gate;
use crate::replicas::Replicas;
use skiff_base::health::Fault;
use skiff_base::mounts;
use skiff_base::service::Scope;
use skiff_cri::paths::Paths;
use skiff_volumes::provisioned::Provisioned;

const NODE_PERIOD: Duration = Duration::from_secs(5);
const VOLUME_PERIOD: Duration = Duration::from_secs(30);
/// A busy card delays a probe for longer, but completes other writes meanwhile.
const STANDSTILL_MAX: Duration = Duration::from_secs(15);
/// This limit applies to a file system without one block device, such as btrfs, whose progress is not known.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The rest of a device may work while one file system on it is stuck.
const DELAY_MAX: Duration = Duration::from_secs(300);

static NODE_DISK_FAILED: Fault = Fault::error(
    "DiskFailed",
    "the node takes no pods, because its disk has failed",
    "See `dmesg`. Repair the file system and reboot, or replace the disk.",
);
static VOLUME_DISK_FAILED: Fault = Fault::error(
    "VolumeDiskFailed",
    "the disk of a volume has failed",
    "See `dmesg`. Repair the file system, or bring the claims back on another disk with `skiff volume restore`.",
);

/// Says which of the disks that every pod needs has failed, and how.
pub type DiskFailure = watch::Receiver<Option<String>>;

/// A watched directory has at most one probe under way, so a hung disk takes one thread.
struct Watched {
    dir: PathBuf,
    probe: fn(&Path) -> io::Result<()>,
    /// The last probe that has ended has found this device.
    device: Option<u64>,
    pending: Option<Pending>,
    failure: Option<String>,
}

struct Pending {
    probe: BoxFuture<'static, (io::Result<()>, Option<u64>)>,
    since: Instant,
    /// The device had completed so many writes at that time, and none since.
    progress: (Option<u64>, Instant),
}

/// Needs no container runtime, which may be the first to hang.
pub async fn watch_node(paths: &Paths, failure: &watch::Sender<Option<String>>, gate: &Gate, replicas: &Replicas) {
    let mut of_copies: BTreeMap<PathBuf, Watched> = BTreeMap::new();
    let mut all = [
        Watched::new(&paths.kubelet, probe::with_file),
        Watched::new(&paths.containerd, probe::with_file),
        Watched::new(&paths.pod_logs, probe::without_file),
    ];
    loop {
        let next_round = Instant::now() + NODE_PERIOD;
        // The logs are mostly on one of the other disks, where a sync of their directory would force a commit.
        let [kubelet, _, logs] = &all;
        let count =
            if logs.device.is_some() && logs.device == kubelet.device && logs.failure.is_none() { 2 } else { 3 };

        let vital = replicas.vital_directories();
        of_copies.retain(|dir, _| vital.contains(dir));
        for dir in vital {
            of_copies.entry(dir).or_insert_with_key(|dir| Watched::new(dir, probe_copies));
        }
        join_all(all[..count].iter_mut().chain(of_copies.values_mut()).map(|watched| watched.look(next_round))).await;

        let found = all.iter().chain(of_copies.values()).find_map(|watched| watched.failure.clone());
        if *failure.borrow() != found {
            match &found {
                Some(why) => tracing::error!("the node is not ready: {why}"),
                None => tracing::info!("the node's disks work again"),
            }
            NODE_DISK_FAILED.set("", found.as_deref());
            gate.set_unfit(found.is_some());
            failure.send_replace(found);
        }
        sleep_until(next_round).await;
    }
}

pub async fn watch_volumes(ctx: &Context) {
    let mut known: BTreeMap<PathBuf, Watched> = BTreeMap::new();
    loop {
        let next_round = Instant::now() + VOLUME_PERIOD;
        let mut claims = ctx.volumes.mounts.local_claims();
        claims.retain(|mounted| !mounted.writers.is_empty());
        known.retain(|path, _| claims.iter().any(|mounted| mounted.claim.path == *path));
        let provisioned = Provisioned::read(&ctx.volumes).await;
        for path in claims.iter().map(|mounted| &mounted.claim.path) {
            let probe = if provisioned.has(path) { probe::without_file } else { probe_static_volume };
            known.entry(path.clone()).or_insert_with(|| Watched::new(path, probe)).probe = probe;
        }
        join_all(known.values_mut().map(|watched| watched.look(next_round))).await;

        for claim in claims.iter().map(|mounted| &mounted.claim) {
            if let Some(why) = known.get(&claim.path).and_then(|watched| watched.failure.as_ref()) {
                VOLUME_DISK_FAILED.raise_for(
                    &format!("{}/{}", claim.namespace, claim.name),
                    why,
                    5 * VOLUME_PERIOD / 2,
                );
            }
        }
        sleep_until(next_round).await;
    }
}

/// Only a hang counts, because the other node takes over from a disk that fails.
fn probe_copies(dir: &Path) -> io::Result<()> {
    probe::without_file(dir).or(Ok(()))
}

/// An administrator may have mounted the disk of a static volume for reading only.
fn probe_static_volume(dir: &Path) -> io::Result<()> {
    let is_meant_read_only =
        || Some(mounts::containing(&mounts::read().ok()?, &dir.canonicalize().ok()?)?.is_read_only);
    probe::without_file(dir).or_else(|error| if is_meant_read_only() == Some(true) { Ok(()) } else { Err(error) })
}

impl Watched {
    fn new(dir: &Path, probe: fn(&Path) -> io::Result<()>) -> Self {
        Self { dir: dir.into(), probe, device: None, pending: None, failure: None }
    }

    async fn look(&mut self, deadline: Instant) {
        let mut pending = self.pending.take().unwrap_or_else(|| self.begin());
        if let Ok((result, device)) = timeout_at(deadline, &mut pending.probe).await {
            self.device = device.or(self.device);
            self.failure = result.err().map(|error| self.describe(&format!("refuses writes: {error}")));
            return;
        }

        let count = self.device.and_then(probe::completed_writes);
        if count != pending.progress.0 {
            pending.progress = (count, Instant::now());
        }
        let standstill_max = if count.is_some() { STANDSTILL_MAX } else { SILENCE_MAX };
        if pending.progress.1.elapsed() >= standstill_max || pending.since.elapsed() >= DELAY_MAX {
            self.failure = Some(self.describe("does not answer"));
        }
        self.pending = Some(pending);
    }

    fn begin(&self) -> Pending {
        let dir = self.dir.clone();
        let probe = self.probe;
        let now = Instant::now();
        Pending {
            probe: Scope::blocking(move || (probe(&dir), probe::device_of(&dir))).boxed(),
            since: now,
            progress: (self.device.and_then(probe::completed_writes), now),
        }
    }

    /// Names the disk without touching it.
    fn describe(&self, what: &str) -> String {
        let table = mounts::read().unwrap_or_default();
        let number = self.device.map(mounts::device_number).unwrap_or_default();
        let source = mounts::of_directory(&table, &number, &self.dir).map_or("", |mount| mount.source);
        format!("the disk {source} of {} {what}", self.dir.display())
    }
}
