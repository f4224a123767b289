//! Image volumes.
//!
//! Images are pulled when a container that mounts them is started, and a failed pull affects only this container. Older
//! runtimes do not support image mounts, so the kubelet mounts a view of the image's snapshot.

use std::io;

use k8s_cri::v1::PodSandboxConfig;

use crate::context::Context;
use crate::images::{Images, NoImage, PullRequest};
use crate::pods::plan::Waiting;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_pod::spec::volume::ImageSource;
use skiff_pod::spec::{Container, NodePod};
use skiff_runtime::containerd::view;
use skiff_volumes::{Mounted, MountedVolume, mounts};

const PLUGIN: &str = "kubernetes.io~image";
const RETRY: std::time::Duration = std::time::Duration::from_secs(10);

/// Mounts the image volumes of `container`.
pub async fn set_up(
    ctx: &Context,
    images: &Images,
    pod: &NodePod,
    container: &Container,
    sandbox: &PodSandboxConfig,
    mounted: &mut Mounted,
) -> Result<(), NoImage> {
    let is_mounted = |name: &str| container.volume_mounts.iter().any(|mount| mount.name == name);
    for volume in pod.spec.volumes.iter().filter(|volume| is_mounted(&volume.name)) {
        let Some(source) = &volume.image else { continue };
        let path = ctx.paths.volume(pod.uid(), PLUGIN, &volume.name);
        one(ctx, images, pod, &volume.name, source, sandbox, &path).await?;
        mounted.insert(volume.name.clone(), MountedVolume { read_only: true, ..MountedVolume::at(path) });
    }
    Ok(())
}

async fn one(
    ctx: &Context,
    images: &Images,
    pod: &NodePod,
    name: &str,
    source: &ImageSource,
    sandbox: &PodSandboxConfig,
    path: &std::path::Path,
) -> Result<(), NoImage> {
    let failed = |why: String| NoImage {
        waiting: Waiting::new("CreateContainerError", format!("ImageVolumeMountFailed: volume {name:?}: {why}")),
        retry_at: ctx.now() + RETRY,
    };

    let mut request = PullRequest { image: &source.reference, policy: &source.pull_policy, container: None };
    // As for a container's own image. The mount point shows that the registry has given this pod the image before.
    if request.policy == "Always" && ctx.client.is_offline() && path.exists() {
        request.policy = "IfNotPresent";
    }
    let image = images.ensure(ctx, pod, request, sandbox).await?;
    if mounts::is_mounted(path).unwrap_or_default() {
        return Ok(());
    }
    let snapshotter =
        ctx.images.snapshotter.as_deref().ok_or_else(|| failed("the container runtime cannot mount images".into()))?;
    let chain = ctx.cri.image_chain(&image.id).await.map_err(|error| failed(error.message()))?;
    let chain = chain.ok_or_else(|| failed(format!("image {} is gone", source.reference)))?;
    std::fs::create_dir_all(path).map_err(|error| failed(error.to_string()))?;
    let key = key(pod.uid(), name);
    let shown = view::show(ctx.cri.channel(), snapshotter, &key, &chain, path).await;
    shown.map_err(|error| failed(ErrorChain(&error).to_string()))
}

/// Unmounts the image volumes of a pod and releases their views.
pub async fn release(ctx: &Context, uid: &str) -> io::Result<()> {
    let dir = ctx.paths.volume(uid, PLUGIN, "");
    let Ok(entries) = std::fs::read_dir(&dir) else { return Ok(()) };
    let names: Vec<String> = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    Scope::blocking(move || mounts::unmount_all(&dir)).await?;
    for (name, snapshotter) in names.iter().zip(ctx.images.snapshotter.iter().cycle()) {
        view::release(ctx.cri.channel(), snapshotter, &key(uid, name)).await.map_err(io::Error::other)?;
    }
    Ok(())
}

fn key(uid: &str, volume: &str) -> String {
    format!("skiff-volume-{uid}-{volume}")
}
