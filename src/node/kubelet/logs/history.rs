//! Keeps the logs of deleted containers, within limits of age and size.

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::files::{HISTORY, LogFile, LogFiles, PodId, PodRecord};
pub(crate) use super::store::History;
pub use super::store::{Config, Limits};
use crate::context::{Context, ContextRef};
use crate::pods::manager::Pods;
use crate::static_pods::mirror;
use skiff_base::metrics::metrics;
use skiff_base::service::Scope;
use skiff_cri::paths::Paths;
use skiff_object::kind::{NAMESPACE, POD};
use skiff_pod::spec::NodePod;
use skiff_volumes::disk::Disk;

const BYTES_DEFAULT: u64 = 256 << 20;
/// The default size is smaller on a small file system, such as a tmpfs for `/var/log`.
const DISK_PERCENT_DEFAULT: u64 = 5;
/// Limits inodes, and the memory and time of a scan.
const FILES_MAX: usize = 2_000;
/// The disk space of a file's last block, and of its pod's directory and record.
const FILE_OVERHEAD_BYTES: u64 = 12 << 10;
/// What stays of the last file of a container, if that file alone exceeds the limit.
const TAIL_BYTES: u64 = 256 << 10;
/// Minimum pause between scans.
const SCAN_PAUSE: Duration = Duration::from_secs(5);
const API_TIMEOUT: Duration = Duration::from_secs(2);

metrics! { Kubelet:
    BYTES: Gauge = "skiff_log_history_bytes" [] "Size of the logs of deleted containers.";
}

pub fn id_of(pod: &NodePod) -> Arc<PodId> {
    Arc::new(PodId { namespace: pod.namespace().into(), name: pod.name().into(), uid: pod.uid().into() })
}

/// Updates the pod's record on disk. `written` is the result of the last call.
pub async fn record(ctx: &Context, pod: &NodePod, written: &mut PodRecord) {
    if ctx.config.logging.is_none() || (!written.namespace_uid.is_empty() && written.labels == pod.metadata.labels) {
        return;
    }
    let (files, id) = (ctx.log_history.files.clone(), id_of(pod));
    *written = files.record(&id);
    let mut record = PodRecord { labels: pod.metadata.labels.clone(), ..written.clone() };
    if record.namespace_uid.is_empty() {
        record.namespace_uid = timeout(API_TIMEOUT, namespace_uid(ctx, pod)).await.ok().flatten().unwrap_or_default();
    }
    if record != *written {
        match Scope::blocking(move || files.write_record(&id, &record).map(|()| record)).await {
            Ok(record) => *written = record,
            Err(error) => tracing::warn!(pod = %pod.display(), %error, "cannot record a pod for log searches"),
        }
    }
}

async fn namespace_uid(ctx: &Context, pod: &NodePod) -> Option<String> {
    let uid = ctx.client.get(&NAMESPACE, "", pod.namespace()).await.ok()?.meta().uid().to_owned();
    // If the pod still exists afterwards, that was its namespace and not a later one of the same name.
    let stored = ctx.client.get(&POD, pod.namespace(), pod.name()).await.ok()?;
    (stored.meta().uid() == pod.uid() || mirror::is_of(&stored, pod)).then_some(uid)
}

/// Moves the selected files of a pod into the history, or removes them if that is disabled or fails.
pub(crate) async fn retire(ctx: &Context, pod: Arc<PodId>, is_selected: impl Fn(&LogFile) -> bool + Send + 'static) {
    let (files, is_enabled) = (ctx.log_history.files.clone(), ctx.config.logging.is_some());
    let moved = Scope::blocking(move || {
        for file in files.current(&pod).into_iter().filter(is_selected) {
            if is_enabled
                && file.bytes > 0
                && let Err(error) = files.retire(&file)
            {
                tracing::warn!(log = %file.path.display(), %error, "cannot keep a container log; removing it");
            }
            files.remove(&file.path);
        }
    });
    moved.await;
    ctx.log_history.changed.send_replace(());
}

/// Removes all retired files, if that frees space for pods or images.
pub(crate) async fn reclaim(ctx: &Context) {
    if reclaim_beside(&ctx.paths, &ctx.image_dir).await > 0 {
        ctx.log_history.changed.send_replace(());
    }
}

/// As [`reclaim`], without a container runtime. Returns the number of removed files.
pub(crate) async fn reclaim_in(paths: &Paths) -> usize {
    reclaim_beside(paths, &paths.containerd).await
}

fn takes_space_of_pods(paths: &Paths, image_dir: &Path) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|meta| meta.dev());
    [device(&paths.kubelet), device(image_dir)].contains(&device(&paths.pod_logs))
}

async fn reclaim_beside(paths: &Paths, image_dir: &Path) -> usize {
    if !takes_space_of_pods(paths, image_dir) {
        return 0;
    }
    let files = LogFiles(paths.pod_logs.clone());
    let removed = Scope::blocking(move || {
        let retired = all_retired(&files);
        retired.iter().for_each(|file| files.remove(&file.path));
        retired.len()
    });
    let count = removed.await;
    if count > 0 {
        tracing::warn!(count, "removed the logs of deleted containers because of disk pressure");
    }
    count
}

/// Enforces the limits whenever files are retired or expire.
pub async fn run(ctx: ContextRef, pods: Arc<Pods>) {
    let files = || ctx.log_history.files.clone();
    let Some(limits) = ctx.config.logging.as_ref().map(|config| config.limits) else {
        let files = files();
        return Scope::blocking(move || files.remove(Path::new(HISTORY))).await;
    };
    let mut changed = ctx.log_history.changed.subscribe();
    ctx.cache.synced().await;
    // Pods that were deleted while the kubelet was not running.
    let current = files().current_pods();
    for pod in deleted_pods(&ctx, &pods).await.into_iter().filter(|pod| current.contains(pod)) {
        retire(&ctx, pod.clone(), |_| true).await;
        files().remove(&pod.dir());
    }
    loop {
        changed.mark_unchanged();
        let (files, deleted, now_secs) = (files(), deleted_pods(&ctx, &pods).await, ctx.now().as_secs());
        let expires_in = Scope::blocking(move || trim(&files, &deleted, limits, now_secs)).await;
        let _ = timeout(expires_in.unwrap_or(Duration::MAX), changed.changed()).await;
        sleep(SCAN_PAUSE).await;
    }
}

/// Recorded pods that no longer exist.
async fn deleted_pods(ctx: &Context, pods: &Pods) -> Vec<Arc<PodId>> {
    // List first, so that a pod that starts meanwhile is not taken for deleted.
    let files = ctx.log_history.files.clone();
    let mut recorded = Scope::blocking(move || files.recorded_pods()).await;
    let mut existing: HashSet<String> = pods.live_uids();
    existing.extend(pods.all().iter().map(|(pod, _)| pod.uid().to_owned()));
    recorded.retain(|pod| !existing.contains(&pod.uid));
    recorded
}

fn all_retired(files: &LogFiles) -> Vec<LogFile> {
    files.recorded_pods().iter().flat_map(|pod| files.retired(pod)).collect()
}

/// Removes what exceeds the limits, and the records of `deleted` pods without logs. Returns when the next file expires.
pub(super) fn trim(files: &LogFiles, deleted: &[Arc<PodId>], limits: Limits, now_secs: i64) -> Option<Duration> {
    let share = Disk::of(&files.0).map_or(u64::MAX, |disk| disk.capacity_bytes / 100 * DISK_PERCENT_DEFAULT);
    let mut room = limits.bytes.unwrap_or(share.min(BYTES_DEFAULT));
    let age = |file: &LogFile| Duration::from_secs((now_secs - file.changed_secs).try_into().unwrap_or_default());
    let mut retired = all_retired(files);
    // Rotated files go first, so that one verbose container does not displace the last lines of all others.
    retired.sort_by_key(|file| (file.is_rotated, -file.changed_secs, -file.modified_secs));

    let limit = room;
    let mut kept = Vec::new();
    for mut file in retired {
        if !file.is_rotated && file.bytes + FILE_OVERHEAD_BYTES > limit && limit >= 2 * TAIL_BYTES {
            // If the file system cannot do that, the file is removed.
            file.bytes = files.keep_tail(&file, TAIL_BYTES).unwrap_or(file.bytes);
        }

        match room.checked_sub(file.bytes + FILE_OVERHEAD_BYTES) {
            Some(left) if kept.len() < FILES_MAX && age(&file) < limits.age => {
                room = left;
                kept.push(file);
            }
            _ => files.remove(&file.path),
        }
    }
    let with_logs: HashSet<&str> = kept.iter().map(|file| file.pod.uid.as_str()).collect();
    deleted.iter().filter(|pod| !with_logs.contains(pod.uid.as_str())).for_each(|pod| files.remove(&pod.history_dir()));
    BYTES.with(&[]).set(kept.iter().map(|file| file.bytes as i64).sum());
    kept.iter().map(|file| limits.age - age(file)).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_logs_make_room_for_the_images_of_any_runtime() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths { pod_logs: dir.path().into(), kubelet: "/proc".into(), ..Paths::of(dir.path()) };
        assert!(takes_space_of_pods(&paths, dir.path()));
        assert!(!takes_space_of_pods(&paths, Path::new("/proc")));
    }

    #[tokio::test]
    async fn only_retired_logs_make_room_for_the_runtime() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::of(dir.path());
        let [current, retired] =
            ["a_p_1/main/1.log", ".history/a_p_1/main.0.log.7"].map(|name| paths.pod_logs.join(name));
        for file in [&current, &retired] {
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, "line").unwrap();
        }
        std::fs::create_dir_all(&paths.containerd).unwrap();

        let on_another_disk = Paths { containerd: "/proc".into(), ..paths.clone() };
        assert_eq!(reclaim_in(&on_another_disk).await, 0);
        assert_eq!(reclaim_in(&paths).await, 1);
        assert!(current.exists() && !retired.exists());
    }
}
