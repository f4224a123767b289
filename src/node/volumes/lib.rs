//! Sets up and removes the volumes of pods.
//!
//! Setup is idempotent: it runs before the first container starts, and again when a source may have changed.
//! Directories have upstream's layout: `pods/<uid>/volumes/kubernetes.io~<plugin>/<name>`.

pub mod atomic;
mod attributes;
pub mod backup;
pub mod claims;
mod closed;
mod compare;
pub mod context;
pub mod copies;
mod copy;
pub mod csi;
mod deletions;
pub mod disk;
mod empty_dir;
mod exclusive;
pub mod holds;
mod host_path;
pub mod in_use;
mod local;
pub mod local_usage;
pub mod metrics;
pub mod mirror;
mod mount_points;
pub mod mounts;
pub mod old_directories;
mod omissions;
pub mod operations;
mod ownership;
mod path_records;
mod payload;
pub mod persistent;
pub mod provision;
pub mod provisioned;
mod quota;
#[cfg(test)]
mod race_tests;
mod remote;
pub mod replicated;
pub mod subpath;
mod syscalls;
pub mod tokens;
pub mod uncompared;
mod unmounted;
mod volume_dir;
pub mod wanted;
mod writeback;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use self::context::Context;
use self::csi::publish::Publication;
use self::empty_dir::Medium;
use self::payload::PodSize;
use self::tokens::Tokens;
use self::wanted::Wanted;
use skiff_base::fs::{FileError, restricted_dir};
use skiff_base::service::Scope;
use skiff_pod::downward::OnNode;
use skiff_pod::sources;
use skiff_pod::spec::{NodePod, Volume};

pub use self::remote::drbd;
pub use self::remote::pin::unpin_devices;

/// Mounted volumes of a pod by name.
pub type Mounted = BTreeMap<String, MountedVolume>;

/// A mounted volume.
#[derive(Clone, Debug)]
pub struct MountedVolume {
    /// Path on the host.
    pub path: PathBuf,
    /// Always mounted read-only in containers.
    pub read_only: bool,
    /// Whether it is a block device.
    pub is_device: bool,
    /// Supplemental group for access to the volume.
    pub group: Option<i64>,
    /// Whether its driver has to be called periodically.
    pub needs_refresh: bool,
    pub publication: Option<Publication>,
    /// Whether the runtime may give its files the container's SELinux label.
    pub may_relabel: bool,
    /// The directory of a claim's `local` or `hostPath` volume.
    pub local_directory: Option<PathBuf>,
}

impl MountedVolume {
    /// A writable directory or file.
    pub fn at(path: PathBuf) -> Self {
        Self {
            path,
            read_only: false,
            is_device: false,
            group: None,
            needs_refresh: false,
            publication: None,
            may_relabel: false,
            local_directory: None,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error("{0}")]
    Payload(#[from] payload::PayloadError),
    #[error("{0}")]
    HostPath(#[from] host_path::HostPathError),
    #[error("{0}")]
    Api(#[from] skiff_object::Status),
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("error processing PVC {claim}: {why}")]
    Claim { claim: String, why: String },
    #[error("{0}")]
    Local(#[from] local::LocalError),
    #[error("{0}")]
    Guard(#[from] mirror::fence::GuardError),
    #[error("{0}")]
    Medium(String),
    #[error("PV {0} has mountOptions, which hostPath volumes cannot have")]
    MountOptions(String),
    #[error("volume uses the ReadWriteOncePod access mode and is already in use by another pod")]
    InUse,
    #[error("skiff does not support volumes of type {0}: use a CSI driver for it")]
    Unsupported(String),
    #[error("{0}")]
    Csi(#[from] csi::CsiError),
    #[error("{0}")]
    Remote(#[from] remote::RemoteError),
    #[error("the volume is not attached to this node yet: see the events of its pods, and its VolumeAttachment")]
    NotAttached,
    #[error("the node has reached its limit of attached volumes")]
    AttachLimit,
    #[error("the pod has an inline volume with the name of one of its PersistentVolumes: rename it")]
    NameInUse,
    #[error("the volume stays attached to this node while it is also mounted at {}: unmount it there", .0.display())]
    MountedElsewhere(PathBuf),
}

/// A failed volume setup.
#[derive(Debug, thiserror::Error)]
#[error("MountVolume.SetUp failed for volume {volume:?} : {source}")]
pub struct SetUpError {
    pub volume: String,
    pub source: VolumeError,
}

/// The plugin name in the pod's volume directory.
fn plugin(volume: &Volume) -> Option<&'static str> {
    let table = [
        (volume.config_map.is_some(), "kubernetes.io~configmap"),
        (volume.secret.is_some(), "kubernetes.io~secret"),
        (volume.projected.is_some(), "kubernetes.io~projected"),
        (volume.downward_api.is_some(), "kubernetes.io~downward-api"),
        (volume.empty_dir.is_some(), "kubernetes.io~empty-dir"),
    ];
    table.into_iter().find(|(is_it, _)| *is_it).map(|(_, name)| name)
}

/// Mounts or updates all volumes that containers of the pod use, and adds them to `mounted`. Returns the failures.
pub async fn set_up(
    ctx: &Context,
    pod: &NodePod,
    on_node: &OnNode,
    tokens: &mut Tokens,
    mounted: &mut Mounted,
) -> Vec<SetUpError> {
    let size = PodSize::default();
    let mut errors = Vec::new();

    // Tokens and Secrets first: they must not wait for a driver.
    let mut volumes: Vec<&Volume> = used(pod).collect();
    volumes.sort_by_key(|volume| !volume.shows_api_data());
    for volume in volumes {
        if mounted.get(&volume.name).is_some_and(|ready| !ready.needs_refresh && plugin(volume).is_none()) {
            continue;
        }
        let started = ctx.clock.elapsed();
        let ready = one(ctx, pod, volume, on_node, tokens, &size).await;
        ctx.mounts.record(pod, volume, ready.as_ref().ok(), ctx.clock.elapsed() - started);
        match ready {
            Ok(ready) => drop(mounted.insert(volume.name.clone(), ready)),
            Err(source) => errors.push(SetUpError { volume: volume.name.clone(), source }),
        }
    }
    errors
}

/// The volumes to set up before the pod starts. Image volumes are mounted with their containers.
pub fn used(pod: &NodePod) -> impl Iterator<Item = &Volume> {
    let is_used = |volume: &&Volume| pod.all_containers().any(|(_, container)| container.uses_volume(&volume.name));
    pod.spec.volumes.iter().filter(|volume| volume.image.is_none()).filter(is_used)
}

async fn one(
    ctx: &Context,
    pod: &NodePod,
    volume: &Volume,
    on_node: &OnNode,
    tokens: &mut Tokens,
    size: &PodSize,
) -> Result<MountedVolume, VolumeError> {
    if let Some(host_path) = &volume.host_path {
        let kind = host_path.r#type.as_deref().unwrap_or_default();
        // Boxed, so that the workers of all other pods stay small.
        Box::pin(persistent::warn_of_unused_path(ctx, pod, host_path.path.as_ref())).await;
        Box::pin(keep_old_directories(ctx, pod, volume, host_path.path.as_ref())).await?;
        return persistent::checked_host_path(host_path.path.as_ref(), kind).await.map(MountedVolume::at);
    }
    let wanted = match claims::claim_name(pod, volume) {
        Some(claim) => Some(claims::find(ctx, pod, volume, &claim).await?),
        None => Wanted::of_pod(volume),
    };
    if let Some(wanted) = wanted {
        // Boxed, so that the workers of all other pods stay small.
        return Box::pin(persistent::set_up(ctx, pod, &wanted)).await;
    }

    let unsupported = || VolumeError::Unsupported(volume.other.keys().next().cloned().unwrap_or_default());
    let dir = ctx.paths.volume(pod.uid(), plugin(volume).ok_or_else(unsupported)?, &volume.name);
    let medium = match &volume.empty_dir {
        Some(dir) => Medium::of(dir, pod, &ctx.allocatable).map_err(VolumeError::Medium)?,
        None if volume.config_map.is_some() => Medium::Disk,
        None => Medium::memory(None, pod, &ctx.allocatable),
    };
    let files = payload(ctx, pod, volume, on_node, tokens, size).await?;
    let mount_points = payload::mount_points(pod, volume);
    let (group, now) = (fs_group(pod), ctx.now());
    let pods = ctx.paths.pods();
    // The write of a cancelled refresh may still be running.
    let lock = ctx.volume_locks.lock(&dir.to_string_lossy()).await;
    let set_up = move |dir: &Path| {
        let _alone = lock;
        close_pods(&pods).map_err(|error| error.into_parts().2)?;
        empty_dir::make(dir, medium, group)?;
        files.map_or(Ok(false), |files| atomic::write(dir, &files, &mount_points, group, now))
    };
    blocking(&dir, set_up).await?;
    Ok(MountedVolume { read_only: volume.shows_api_data(), may_relabel: true, ..MountedVolume::at(dir) })
}

/// An old directory that a pod gets through the `hostPath` at `path`, in whole or in part, is never erased.
async fn keep_old_directories(ctx: &Context, pod: &NodePod, volume: &Volume, path: &Path) -> Result<(), VolumeError> {
    let mounts = pod.all_containers().flat_map(|(_, container)| &container.volume_mounts);
    let shown: Vec<PathBuf> =
        mounts.filter(|mount| mount.name == volume.name).map(|mount| path.join(&mount.sub_path)).collect();

    let state = ctx.paths.kubelet.clone();
    blocking(path, move |_| shown.iter().try_for_each(|path| old_directories::keep_within(&state, path))).await
}

/// Runs file operations on a thread. An error is reported for `path`.
pub async fn blocking<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, VolumeError> {
    let path = path.to_owned();
    Scope::blocking(move || work(&path).map_err(|source| VolumeError::Io { path, source })).await
}

/// Closes the directory with the volumes of all pods. No Secret may be written if this fails.
fn close_pods(pods: &Path) -> Result<(), FileError> {
    restricted_dir(pods, 0o700)
}

fn fs_group(pod: &NodePod) -> Option<u32> {
    pod.spec.security_context.fs_group.and_then(|group| u32::try_from(group).ok())
}

async fn payload(
    ctx: &Context,
    pod: &NodePod,
    volume: &Volume,
    on_node: &OnNode,
    tokens: &mut Tokens,
    size: &PodSize,
) -> Result<Option<Vec<atomic::File>>, VolumeError> {
    let sources = sources::fetch(&ctx.client, pod.namespace(), &sources::Wanted::by_volume(volume)).await?;
    let tokens = tokens.of_volume(ctx, pod, volume).await?;
    let bundles = trust_bundles(ctx, volume).await?;
    let inputs = payload::Inputs {
        pod,
        sources: &sources,
        on_node,
        tokens: &tokens,
        bundles: &bundles,
        only_user: only_user(pod),
        size,
    };
    Ok(payload::files(volume, &inputs).transpose()?)
}

/// PEM data of projected ClusterTrustBundles.
async fn trust_bundles(ctx: &Context, volume: &Volume) -> Result<BTreeMap<String, String>, skiff_object::Status> {
    use skiff_object::TreePath;
    use skiff_object::kind::CLUSTER_TRUST_BUNDLE;
    let mut found = BTreeMap::new();
    let sources = volume.projected.iter().flat_map(|projected| &projected.sources);
    for wanted in sources.filter_map(|source| source.cluster_trust_bundle.as_ref()) {
        let Some(name) = &wanted.name else { continue };
        if let Some(object) = ctx.client.find(&CLUSTER_TRUST_BUNDLE, "", name).await? {
            found.insert(wanted.path.clone(), object.tree().text("spec.trustBundle").to_owned());
        }
    }
    Ok(found)
}

/// The `runAsUser` of all containers, if they are equal.
fn only_user(pod: &NodePod) -> Option<u32> {
    let mut users = pod
        .all_containers()
        .map(|(_, container)| container.security_context.run_as_user.or(pod.spec.security_context.run_as_user));
    let first = users.next()??;
    users.all(|user| user == Some(first)).then(|| u32::try_from(first).ok()).flatten()
}

/// Unmounts and removes the volumes of a terminated pod, once its image volumes are released.
pub async fn remove(ctx: &Context, uid: &str) -> Result<(), VolumeError> {
    release(ctx, uid).await?;
    persistent::leave_directories(ctx, uid).await?;
    blocking(&ctx.paths.pod(uid), |dir| {
        ["volumes", wanted::DEVICES_DIR, exclusive::DIR].iter().try_for_each(|name| mounts::remove_all(&dir.join(name)))
    })
    .await
}

/// Unmounts the volumes that come from a driver, a server or a device. The others keep their data.
pub async fn release(ctx: &Context, uid: &str) -> Result<(), VolumeError> {
    // They keep the file systems of their volumes busy.
    blocking(&ctx.paths.pod(uid).join("volume-subpaths"), mounts::remove_all).await?;

    // So do the pins their devices. A cancelled set-up may still be making one.
    let devices = ctx.paths.pod(uid).join(wanted::DEVICES_DIR);
    let lock = ctx.volume_locks.lock(&devices.to_string_lossy()).await;
    blocking(&devices, move |dir| (remote::pin::release_all(dir), lock).0).await?;

    Box::pin(persistent::release_all(ctx, uid)).await
}
