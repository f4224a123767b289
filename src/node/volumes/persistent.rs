//! Sets up a PersistentVolume or its inline counterpart by its type, and releases those of a pod.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;

use super::holds::{self, Backing, Held, Hold, Progress};
use super::wanted::{Source, Wanted};
use super::{
    MountedVolume, VolumeError, blocking, exclusive, host_path, local, ownership, remote, unmounted, writeback,
};
use crate::context::Context;
use crate::csi;
use skiff_base::service::Scope;
use skiff_client::ObjectEvent;
use skiff_cri::usual_paths;
use skiff_object::{Reason, Status};
use skiff_pod::spec::NodePod;

static IS_DRILL: AtomicBool = AtomicBool::new(false);

/// Makes this process refuse NFS, iSCSI, CSI and replicated volumes. In a restore drill, they hold the data of the original.
pub fn refuse_remote_volumes() {
    IS_DRILL.store(true, Ordering::Relaxed);
}

pub fn refuses_remote_volumes() -> bool {
    IS_DRILL.load(Ordering::Relaxed)
}

pub async fn set_up(ctx: &Context, pod: &NodePod, wanted: &Wanted) -> Result<MountedVolume, VolumeError> {
    if wanted.is_exclusive {
        let pods = ctx.paths.pods();
        let uid = pod.uid().to_owned();
        let name = wanted.name.clone();
        Scope::blocking(move || exclusive::acquire(&pods, &uid, &name)).await?;
    }

    // A pod that names a claim twice has one mount of it. Then only the mounts of its containers differ.
    if wanted.read_only && is_also_written(pod, wanted) {
        let mounted = by_type(ctx, pod, &Wanted { read_only: false, ..wanted.clone() }).await?;
        return Ok(MountedVolume { read_only: true, ..mounted });
    }

    let mounted = by_type(ctx, pod, wanted).await?;
    let source = wanted.source.clone();
    let state = ctx.paths.kubelet.clone();
    Ok(Scope::blocking(move || {
        writeback::limit(&mounted, &source, &state);
        mounted
    })
    .await)
}

fn is_also_written(pod: &NodePod, wanted: &Wanted) -> bool {
    let is_writable = !wanted.source.is_read_only() && !super::mounts::is_read_only(&wanted.mount_options);
    let mut claims = super::used(pod).filter_map(|volume| volume.persistent_volume_claim.as_ref());
    is_writable && claims.any(|claim| !claim.read_only && wanted.claim.as_ref() == Some(&claim.claim_name))
}

async fn by_type(ctx: &Context, pod: &NodePod, wanted: &Wanted) -> Result<MountedVolume, VolumeError> {
    match &wanted.source {
        Source::HostPath { .. } if !wanted.mount_options.is_empty() => {
            Err(VolumeError::MountOptions(wanted.name.clone()))
        }
        Source::HostPath { path, kind } => Ok(wanted.in_directory(path, checked_host_path(path, kind).await?)),
        Source::Local { path, fs_type } => local_volume(ctx, pod, wanted, path, fs_type).await,
        Source::Nfs(_) | Source::Iscsi(_) | Source::Csi(_) if refuses_remote_volumes() => {
            let why = "a restore drill uses no NFS, iSCSI or CSI volumes, because they belong to the running cluster";
            Err(Status::new(Reason::Forbidden, why).into())
        }
        Source::Nfs(source) => remote::nfs(ctx, pod, wanted, source).await,
        Source::Iscsi(source) => remote::iscsi(ctx, pod, wanted, source).await,
        Source::Csi(source) => csi::publish::set_up(ctx, pod, wanted, source).await,
    }
}

/// Tells an add-on that looks for the CNI directories or containerd's socket in the wrong place where they are.
pub(crate) async fn warn_of_unused_path(ctx: &Context, pod: &NodePod, path: &Path) {
    let Some(own) = usual_paths::counterpart(path, &ctx.paths) else { return };
    let message = format!("this node does not use the hostPath {}: mount {} instead", path.display(), own.display());

    let path = path.to_owned();
    let paths = ctx.paths.clone();
    if Scope::blocking(move || usual_paths::misses(&path, &own, &paths)).await {
        ctx.recorder.record(ObjectEvent::warning(pod.reference(None), "UnusedHostPath", message));
    }
}

/// On a thread, since the path may be on a dead mount.
pub(crate) async fn checked_host_path(path: &Path, kind: &str) -> Result<PathBuf, VolumeError> {
    let path = path.to_owned();
    let kind = kind.to_owned();
    Ok(Scope::blocking(move || host_path::check(&path, &kind).map(|()| path)).await?)
}

async fn local_volume(
    ctx: &Context,
    pod: &NodePod,
    wanted: &Wanted,
    path: &Path,
    fs_type: &str,
) -> Result<MountedVolume, VolumeError> {
    let path = path.to_owned();
    let (device, path) = Scope::blocking(move || (local::device(&path), path)).await;
    if wanted.is_block {
        let device = device?;
        wanted.link_device(ctx, pod, local::PLUGIN, &device).await?;
        return Ok(wanted.mounted_at(device));
    }
    if let Ok(device) = device {
        return remote::local_disk(ctx, pod, wanted, &device, fs_type).await;
    }

    let owner = wanted.owner(pod);
    let entry = ctx.paths.volume(pod.uid(), local::PLUGIN, &wanted.name);
    let pods = ctx.paths.pods();
    let options = wanted.mount_options.clone();
    let read_only = wanted.read_only;
    let has_propagation = propagates_mounts(pod);
    let directory = path.clone();
    let set_up = Scope::blocking(move || {
        local::set_up(&local::Directory {
            path: &path,
            entry: &entry,
            pods: &pods,
            mount_options: &options,
            read_only,
            has_propagation,
            owner,
        })
    });
    let ready = ownership::with_events(ctx, pod, wanted, set_up).await?;

    if let (Some(owner), Some(other)) = (owner, ready.other_group) {
        let message = format!(
            "The requested fsGroup is {}, but the volume {} has GID {other}. The volume may not be shareable.",
            owner.group, wanted.name
        );
        ctx.recorder.record(ObjectEvent::warning(pod.reference(None), "AlreadyMountedVolume", message));
    }
    Ok(wanted.in_directory(&directory, ready.path))
}

fn propagates_mounts(pod: &NodePod) -> bool {
    let mut mounts = pod.all_containers().flat_map(|(_, container)| &container.volume_mounts);
    mounts.any(|mount| matches!(mount.mount_propagation.as_deref(), Some("HostToContainer" | "Bidirectional")))
}

/// Unmounts the local directories of a terminated pod, unless it also holds disks or volumes of drivers, which take time.
pub async fn leave_directories(ctx: &Context, uid: &str) -> Result<(), VolumeError> {
    let place = unmounted::place(ctx, uid);
    blocking(&ctx.paths.pod(uid), move |pod| {
        // This early, since a move asks for its fence as soon as the status tells that the pod has ended.
        super::mirror::fence::end_uses(pod)?;

        let entries = pod.join("volumes").join(local::PLUGIN);
        if !entries.exists() || !holds::of_pod(pod)?.is_empty() {
            return Ok(());
        }

        super::mounts::unmount_all(&entries)?;
        std::fs::read_dir(&entries)?.try_for_each(|entry| unmounted::keep(&entry?.path(), &place))?;
        super::mounts::remove_all(&entries)
    })
    .await
}

/// Undoes what the pod's records say. One driver that hangs does not keep the volumes of others.
pub(crate) async fn release_all(ctx: &Context, uid: &str) -> Result<(), VolumeError> {
    let holds = blocking(&ctx.paths.pod(uid), holds::of_pod).await?;
    join_all(holds.into_iter().map(|(file, hold)| release(ctx, uid, file, hold))).await.into_iter().collect()
}

/// Whether all that is left is for CSI drivers to unstage. That concerns the node, and no longer the pod.
pub async fn is_only_staged(ctx: &Context, uid: &str) -> bool {
    let is_unpublished = |hold: &Hold| matches!(hold.backing, Backing::Csi(_)) && hold.progress < Progress::Publishing;
    let holds = blocking(&ctx.paths.pod(uid), holds::of_pod).await;
    holds.is_ok_and(|holds| !holds.is_empty() && holds.iter().all(|(_, hold)| is_unpublished(hold)))
}

async fn release(ctx: &Context, uid: &str, file: PathBuf, hold: Hold) -> Result<(), VolumeError> {
    let mut held = Held::lock(ctx, file, hold).await?;
    match held.hold.backing.clone() {
        Backing::Csi(publication) => csi::publish::tear_down(ctx, &publication, &mut held).await?,
        Backing::Nfs | Backing::Iscsi { .. } | Backing::Device { .. } => remote::tear_down(&held).await?,
    }

    // The inline volumes of drivers end with their pod, and often have secrets.
    if !matches!(&held.hold.backing, Backing::Csi(publication) if publication.is_inline()) {
        let place = unmounted::place(ctx, uid);
        blocking(&held.hold.target, move |target| unmounted::keep(target, &place)).await?;
    }

    let was_reported = held.hold.in_use.is_some();
    held.remove().await?;
    if was_reported {
        ctx.volumes_changed.notify_one();
    }
    Ok(())
}
