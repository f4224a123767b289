//! Metrics of volumes: mount operations, and the file systems of claims.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};

use super::{MountedVolume, claims};
use crate::context::Context;
use crate::csi::Driver;
use crate::csi::proto::{Capability, Unit, VolumeStats};
use crate::csi::publish::Publication;
use crate::disk::Disk;
use crate::local_usage::LocalClaim;
use skiff_base::metrics::Samples;
use skiff_base::service::Scope;
use skiff_pod::spec::{NodePod, Volume};

/// A volume that takes longer is left out: its server may be gone.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(2);

skiff_base::metrics::metrics! { Kubelet:
    pub STORAGE_SECONDS: Histogram = "storage_operation_duration_seconds" ["operation_name", "status", "volume_plugin"]
        "Duration of volume operations, in seconds.";
    pub STORAGE_ERRORS: Counter = "storage_operation_errors_total" ["operation_name", "volume_plugin"]
        "Number of failed volume operations.";
}

type DiskMetric = (&'static str, &'static str, fn(&Disk) -> u64);

const DISK_METRICS: [DiskMetric; 6] = [
    ("kubelet_volume_stats_capacity_bytes", "Size of a claim's file system.", |disk| disk.capacity_bytes),
    ("kubelet_volume_stats_available_bytes", "Free space of a claim's file system.", |disk| disk.available_bytes),
    ("kubelet_volume_stats_used_bytes", "Used space of a claim's file system.", |disk| disk.used_bytes),
    ("kubelet_volume_stats_inodes", "Inodes of a claim's file system.", |disk| disk.inodes),
    ("kubelet_volume_stats_inodes_free", "Free inodes.", |disk| disk.inodes_free),
    ("kubelet_volume_stats_inodes_used", "Used inodes.", |disk| disk.inodes.saturating_sub(disk.inodes_free)),
];

/// The volumes of pods that have not terminated, by pod UID and volume name.
#[derive(Default)]
pub struct Mounts(Mutex<BTreeMap<[String; 2], Mount>>);

#[derive(Clone, Default)]
struct Mount {
    is_mounted: bool,
    gauge: Option<Gauge>,
}

/// How to measure a claim's volume.
#[derive(Clone)]
struct Gauge {
    /// Namespace and name.
    claim: [String; 2],
    path: PathBuf,
    publication: Option<Publication>,
    local: Option<LocalClaim>,
    is_writable: bool,
    /// Held by the thread that measures, so that a dead mount blocks only one.
    busy: Arc<tokio::sync::Mutex<()>>,
}

/// A local claim that pods have mounted.
pub struct MountedClaim {
    pub claim: LocalClaim,
    /// The UIDs of the pods that may write to it.
    pub writers: Vec<String>,
}

/// The usage of a claim's volume.
pub struct ClaimUse {
    pub pod_uid: String,
    pub volume: String,
    /// Namespace and name.
    pub claim: [String; 2],
    pub disk: Disk,
}

impl Mounts {
    /// Records an attempt to mount or update a volume.
    pub fn record(&self, pod: &NodePod, volume: &Volume, mounted: Option<&MountedVolume>, took: Duration) {
        let claim = claims::claim_name(pod, volume);
        let other = if claim.is_some() { "persistent-volume" } else { "kubernetes.io/host-path" };
        let plugin = super::plugin(volume).unwrap_or(other).replace('~', "/");
        let status = if mounted.is_some() { "success" } else { "fail-unknown" };
        STORAGE_SECONDS.with(&["volume_mount", status, &plugin]).observe(took);
        STORAGE_ERRORS.with(&["volume_mount", &plugin]).add(u64::from(mounted.is_none()));
        let mut mounts = self.lock();
        let local = claim.as_ref().zip(mounted.and_then(|it| it.local_directory.as_ref())).map(|(name, path)| {
            let mut known = mounts.values().filter_map(|mount| mount.gauge.as_ref()?.local.as_ref());
            let shared = known.find(|it| it.path == *path && it.namespace == pod.namespace() && it.name == *name);
            shared.cloned().unwrap_or_else(|| LocalClaim::new(pod.namespace(), name, path))
        });
        let mount = mounts.entry([pod.uid().into(), volume.name.clone()]).or_default();
        if let Some(mounted) = mounted.filter(|_| !mount.is_mounted) {
            let gauge = claim.filter(|_| !mounted.is_device || mounted.publication.is_some()).map(|claim| Gauge {
                claim: [pod.namespace().into(), claim],
                path: mounted.path.clone(),
                publication: mounted.publication.clone(),
                local,
                is_writable: !mounted.read_only,
                busy: Arc::default(),
            });
            *mount = Mount { is_mounted: true, gauge };
        }
    }

    pub async fn measure(&self, ctx: &Context) -> Vec<ClaimUse> {
        let gauges: Vec<_> =
            self.lock().iter().filter_map(|(key, mount)| Some((key.clone(), mount.gauge.clone()?))).collect();
        let each = gauges.into_iter().map(|([pod_uid, volume], gauge)| async move {
            let disk = tokio::time::timeout(MEASURE_TIMEOUT, gauge.read(ctx)).await.ok()??;
            Some(ClaimUse { pod_uid, volume, claim: gauge.claim, disk })
        });
        join_all(each).await.into_iter().flatten().collect()
    }

    pub fn local_claims(&self) -> Vec<MountedClaim> {
        let mut claims = BTreeMap::new();
        for ([pod_uid, _], mount) in self.lock().iter() {
            let Some(Gauge { claim: name, local: Some(claim), is_writable, .. }) = &mount.gauge else { continue };
            let mounted = claims
                .entry(name.clone())
                .or_insert_with(|| MountedClaim { claim: claim.clone(), writers: Vec::new() });
            mounted.writers.extend(is_writable.then(|| pod_uid.clone()));
        }
        claims.into_values().collect()
    }

    pub fn forget(&self, pod_uid: &str) {
        self.lock().retain(|[uid, _], _| uid != pod_uid);
    }

    pub fn write(&self, claims: &[ClaimUse], page: &mut String) {
        let mounts: Vec<Mount> = self.lock().values().cloned().collect();
        let mut samples = Samples::new(page, "volume_manager_total_volumes", "gauge", "Number of volumes.");
        samples.add(&[("state", "desired_state_of_world")], mounts.len());
        samples.add(&[("state", "actual_state_of_world")], mounts.iter().filter(|mount| mount.is_mounted).count());
        let disks: BTreeMap<_, _> = claims.iter().map(|used| (&used.claim, used.disk)).collect();
        for (name, help, value) in DISK_METRICS {
            let mut samples = Samples::new(page, name, "gauge", help);
            for ([namespace, claim], disk) in &disks {
                samples.add(&[("namespace", namespace), ("persistentvolumeclaim", claim)], value(disk));
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<[String; 2], Mount>> {
        self.0.lock()
    }
}

impl Gauge {
    async fn read(&self, ctx: &Context) -> Option<Disk> {
        let Some(publication) = &self.publication else {
            let busy = self.busy.clone().lock_owned().await;
            let path = self.path.clone();
            let disk = Scope::blocking(move || (Disk::of(&path), busy).0).await?;
            return Some(self.local.as_ref().and_then(LocalClaim::usage).map_or(disk, |usage| usage.as_disk(disk)));
        };

        let driver = Driver::connect(ctx, &publication.driver).await.ok()?;
        driver.capabilities().await.ok().filter(|all| all.has(Capability::VolumeStats))?;
        let request = publication.at(&publication.target_path);
        let stats: VolumeStats = driver.call("/csi.v1.Node/NodeGetVolumeStats", request).await.ok()?;

        let usage = |unit: Unit| stats.usage.iter().find(|usage| usage.unit == unit as i32).cloned();
        let bytes = usage(Unit::Bytes)?;
        let inodes = usage(Unit::Inodes).unwrap_or_default();
        let count = |number: i64| u64::try_from(number).unwrap_or(0);
        Some(Disk {
            capacity_bytes: count(bytes.total),
            available_bytes: count(bytes.available),
            used_bytes: count(bytes.used),
            inodes: count(inodes.total),
            inodes_free: count(inodes.available),
        })
    }
}
