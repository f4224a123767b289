//! Stages and publishes the volumes of pods, and undoes it. The paths are upstream's, since drivers rely on them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::operation::Operation;
use super::proto::{Map, PublishRequest, StageRequest, VolumeAt};
use super::request::Request;
use super::{CsiError, Driver, allocatable, expand};
use crate::context::Context;
use crate::holds::{Backing, Held, Progress};
use crate::wanted::Wanted;
use crate::{MountedVolume, VolumeError, blocking, in_use, mounts, ownership};
use skiff_base::hex::hex;
use skiff_client::ObjectEvent;
use skiff_client::volumes::attachment::AttachableId;
use skiff_object::kind::{CSI_DRIVER, VOLUME_ATTACHMENT};
use skiff_object::tree::json;
use skiff_object::view::{CsiDriver, VolumeAttachment};
use skiff_pod::spec::NodePod;
use skiff_pod::spec::volume::CsiSource;

pub(crate) const PLUGIN: &str = "kubernetes.io~csi";
const GLOBAL_DIR: &str = "plugins/kubernetes.io/csi";
const DRIVER_POLL_PERIOD: Duration = Duration::from_secs(5);

/// What is needed to unpublish and unstage a volume. The paths are as the driver sees them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Publication {
    pub driver: String,
    pub volume_id: String,
    pub staging_path: PathBuf,
    pub target_path: PathBuf,
}

impl Publication {
    fn new(root: &Path, pod: &NodePod, wanted: &Wanted, source: &CsiSource) -> Self {
        let volume_id = match wanted.claim {
            Some(_) => source.volume_handle.clone(),
            None => inline_id(pod.uid(), &wanted.name),
        };
        let global = root.join(GLOBAL_DIR);
        let (staging_path, target_path) = if wanted.is_block {
            let devices = global.join("volumeDevices");
            (devices.join("staging").join(&wanted.name), devices.join("publish").join(&wanted.name).join(pod.uid()))
        } else {
            let staged = global.join(&source.driver).join(hex(&Sha256::digest(&volume_id)));
            let own = root.join("pods").join(pod.uid()).join("volumes").join(PLUGIN).join(&wanted.name);
            (staged.join("globalmount"), own.join("mount"))
        };
        Self { driver: source.driver.clone(), volume_id, staging_path, target_path }
    }

    pub fn id(&self) -> AttachableId {
        AttachableId::Csi { driver: self.driver.clone(), handle: self.volume_id.clone() }
    }

    pub(crate) fn is_inline(&self) -> bool {
        // The path ends with `UID/volumes/PLUGIN/NAME/mount`.
        let step = |from_end| self.target_path.iter().nth_back(from_end).and_then(|name| name.to_str());
        step(4).zip(step(1)).is_some_and(|(pod, name)| self.volume_id == inline_id(pod, name))
    }

    pub fn at(&self, path: &Path) -> VolumeAt {
        VolumeAt { volume_id: self.volume_id.clone(), path: text(path) }
    }
}

fn inline_id(pod: &str, volume: &str) -> String {
    format!("csi-{}", hex(&Sha256::digest(format!("{pod}{volume}"))))
}

pub(super) fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// Idempotent. For a volume that is mounted, it only does what is due periodically, and reports failures as Events.
pub async fn set_up(
    ctx: &Context,
    pod: &NodePod,
    wanted: &Wanted,
    source: &CsiSource,
) -> Result<MountedVolume, VolumeError> {
    let publication = Publication::new(&ctx.plugin_root, pod, wanted, source);
    let entry = format!("{PLUGIN}/{}", wanted.name);
    let mut held =
        Held::open(ctx, pod.uid(), &entry, &publication.target_path, Backing::Csi(publication.clone())).await?;
    // A driver's directory may have been linked or unlinked since.
    let Backing::Csi(publication) = held.hold.backing.clone() else { return Err(VolumeError::NameInUse) };

    let needs_refresh = match prepare(ctx, pod, wanted, source, &publication, &mut held).await {
        Ok(needs_refresh) => needs_refresh,
        Err(error) if !held.is_ready => return Err(error),
        // It has not registered again yet, after a start of skiff.
        Err(VolumeError::Csi(CsiError::NotRegistered { .. })) => true,
        Err(error) => {
            let message = format!("MountVolume.SetUp failed for volume {:?} : {error}", wanted.name);
            ctx.recorder.record(ObjectEvent::warning(pod.reference(None), "FailedMount", message));
            true
        }
    };
    let path = publication.target_path.clone();
    Ok(MountedVolume { needs_refresh, publication: Some(publication), ..wanted.mounted_at(path) })
}

/// Returns whether it has to be repeated periodically.
async fn prepare(
    ctx: &Context,
    pod: &NodePod,
    wanted: &Wanted,
    source: &CsiSource,
    publication: &Publication,
    held: &mut Held,
) -> Result<bool, VolumeError> {
    let driver = Driver::connect(ctx, &source.driver).await?;
    let spec = ctx.client.find(&CSI_DRIVER, "", &source.driver).await?.map(|it| it.view::<CsiDriver>().spec.clone());
    let request = Request { pod, wanted, source, spec, capabilities: driver.capabilities().await? };
    request.check_lifecycle_mode()?;

    if !held.is_ready {
        if request.needs_attachment() {
            let id = publication.id();
            tokio::select! {
                acquired = in_use::acquire(ctx, held, &id) => acquired?,
                error = until_waiting_is_futile(ctx, publication) => return Err(error),
            }
        } else {
            in_use::withdraw(ctx, held).await?;
        }
        let context = publish_context(ctx, &request, publication).await?;
        if request.needs_staging() {
            stage(ctx, &driver, &request, publication, context.clone(), held).await?;
        }
        publish(ctx, &driver, &request, publication, context, held).await?;
    } else if request.needs_republishing() {
        let context = publish_context(ctx, &request, publication).await?;
        publish(ctx, &driver, &request, publication, context, held).await?;
    }

    expand::if_needed(ctx, &driver, &request, publication, held).await?;
    if !held.is_ready {
        if request.needs_ownership() {
            ownership::with_events(ctx, pod, wanted, held.give_to_group(wanted.owner(pod))).await?;
        }
        if wanted.is_block {
            wanted.link_device(ctx, pod, PLUGIN, &publication.target_path).await?;
        }
        held.advance(Progress::Ready).await?;
    }
    Ok(request.needs_republishing() || request.can_expand())
}

/// Nodes watch neither CSIDrivers, which a chart may create after the first pods, nor attachments.
async fn until_waiting_is_futile(ctx: &Context, publication: &Publication) -> VolumeError {
    let attachment = publication.id().attachment_name(&ctx.node_name).unwrap_or_default();
    loop {
        tokio::time::sleep(DRIVER_POLL_PERIOD).await;
        let Ok(Some(driver)) = ctx.client.find(&CSI_DRIVER, "", &publication.driver).await else { continue };
        if driver.view::<CsiDriver>().spec.attach_required == Some(false) {
            return VolumeError::NotAttached;
        }
        if allocatable::is_exceeded(ctx, &driver.tree(), &attachment).await {
            return VolumeError::AttachLimit;
        }
    }
}

/// What the driver's controller has said when it attached the volume.
async fn publish_context(ctx: &Context, request: &Request<'_>, publication: &Publication) -> Result<Map, VolumeError> {
    let name = publication.id().attachment_name(&ctx.node_name).filter(|_| request.needs_attachment());
    let Some(name) = name else { return Ok(Map::new()) };

    let object = ctx.client.get(&VOLUME_ATTACHMENT, "", &name).await?;
    let status = &object.view::<VolumeAttachment>().status;
    if !status.attached || object.meta().is_deleting() {
        return Err(VolumeError::NotAttached);
    }
    Ok(status.attachment_metadata.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
}

async fn stage(
    ctx: &Context,
    driver: &Driver,
    request: &Request<'_>,
    publication: &Publication,
    publish_context: Map,
    held: &mut Held,
) -> Result<(), VolumeError> {
    if held.is_mounted_for_others().await? {
        return held.advance(Progress::Staged).await;
    }

    let message = StageRequest {
        volume_id: publication.volume_id.clone(),
        publish_context,
        staging_target_path: text(&publication.staging_path),
        volume_capability: Some(request.capability()),
        secrets: request.wanted.secret(ctx, request.pod, request.source.node_stage_secret_ref.as_ref()).await?,
        volume_context: request.source.volume_attributes.clone(),
    };
    held.advance(Progress::Staging).await?;
    let data = json!({"driverName": publication.driver, "volumeHandle": publication.volume_id});
    let is_block = request.wanted.is_block;
    blocking(&publication.staging_path, move |path| {
        // After a failure, it may be a dead mount.
        if !mounts::is_mounted(path)? {
            fs::create_dir_all(path)?;
        }
        if is_block { Ok(()) } else { write_volume_data(path, &data) }
    })
    .await?;

    match Operation::Stage.run(ctx, driver, publication, message).await {
        Ok(()) => held.advance(Progress::Staged).await,
        Err(error) => {
            // An earlier call may have succeeded without its caller.
            if error.is_final() && !blocking(&publication.staging_path, mounts::is_mounted).await? {
                held.retract(Progress::Staging, Progress::Claimed).await?;
            }
            Err(error.into())
        }
    }
}

async fn publish(
    ctx: &Context,
    driver: &Driver,
    request: &Request<'_>,
    publication: &Publication,
    publish_context: Map,
    held: &mut Held,
) -> Result<(), VolumeError> {
    let (volume_context, secrets) = request.publish_parameters(ctx).await?;
    let message = PublishRequest {
        volume_id: publication.volume_id.clone(),
        publish_context,
        staging_target_path: if request.needs_staging() { text(&publication.staging_path) } else { String::new() },
        target_path: text(&publication.target_path),
        volume_capability: Some(request.capability()),
        readonly: request.wanted.read_only,
        secrets,
        volume_context,
    };

    let before = held.hold.progress;
    held.advance(Progress::Publishing).await?;
    let node = &ctx.node_name;
    let data = json!({
        "specVolID": request.wanted.name, "volumeHandle": publication.volume_id, "driverName": publication.driver,
        "nodeName": node, "attachmentID": publication.id().attachment_name(node),
        "volumeLifecycleMode": if request.is_inline() { "Ephemeral" } else { "Persistent" },
    });
    let is_block = request.wanted.is_block;
    let pods = ctx.paths.pods();
    // The driver creates the target itself.
    blocking(&publication.target_path, move |path| {
        crate::close_pods(&pods).map_err(|error| error.into_parts().2)?;
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        if is_block { Ok(()) } else { write_volume_data(path, &data) }
    })
    .await?;

    let published = Operation::Publish.run(ctx, driver, publication, message).await;
    if published.as_ref().is_err_and(CsiError::is_final) {
        held.retract(Progress::Publishing, before).await?;
    }
    Ok(published?)
}

/// Some drivers read this file to find their volumes after a restart.
fn write_volume_data(beside: &Path, data: &skiff_object::Tree) -> io::Result<()> {
    let path = beside.with_file_name("vol_data.json");
    skiff_base::fs::write_atomic(&path, data.to_string().as_bytes(), 0o600).map_err(|error| error.into_parts().2)
}

/// Unpublishes the volume, and unstages it if no other pod needs it.
pub async fn tear_down(ctx: &Context, publication: &Publication, held: &mut Held) -> Result<(), VolumeError> {
    let Publication { staging_path, target_path, .. } = publication;

    if held.hold.progress >= Progress::Publishing {
        let driver = Driver::connect(ctx, &publication.driver).await?;
        // From now on the mount may go at any moment, even if this is cancelled.
        held.retract(Progress::Ready, Progress::Publishing).await?;
        Operation::Unpublish.run(ctx, &driver, publication, publication.at(target_path)).await?;
        blocking(target_path, mounts::unmount_all).await?;
        held.set_unpublished().await?;
    } else {
        // A driver may have refused the volume, and yet left a mount.
        blocking(target_path, mounts::unmount_all).await?;
    }

    if held.hold.progress >= Progress::Staging && !held.is_staged_for_others().await? {
        // Detaching it would lose what is written there.
        if let Some(point) = blocking(staging_path, mounts::other_mount_of).await? {
            return Err(VolumeError::MountedElsewhere(point));
        }

        let driver = Driver::connect(ctx, &publication.driver).await?;
        unless_unimplemented(Operation::Unstage.run(ctx, &driver, publication, publication.at(staging_path)).await)?;

        // The disk is detached next. A driver that has got a call twice may have mounted it twice.
        let path = staging_path.clone();
        let unmounted = held.run(move || mounts::unmount_now(&path).and_then(|()| mounts::unmount_all(&path))).await;
        unmounted.map_err(|source| VolumeError::Io { path: staging_path.clone(), source })?;
    }

    let is_last = held.others().await?.is_empty();
    let publication = publication.clone();
    blocking(target_path, move |_| remove_global_dirs(&publication, is_last)).await
}

/// A driver may have given up staging since it staged the volume.
fn unless_unimplemented(result: Result<(), CsiError>) -> Result<(), CsiError> {
    result.or_else(|error| if error.code() == Some(tonic::Code::Unimplemented) { Ok(()) } else { Err(error) })
}

/// Only what is empty: the driver may have left data or a mount.
fn remove_global_dirs(Publication { staging_path, target_path, .. }: &Publication, is_last: bool) -> io::Result<()> {
    let is_block = !target_path.ends_with("mount");
    if is_block {
        let _ = fs::remove_file(target_path);
        let _ = target_path.parent().map(fs::remove_dir);
    }

    let is_removed = || fs::remove_dir(staging_path).err().is_none_or(|error| error.kind() == io::ErrorKind::NotFound);
    if is_last && is_removed() && !is_block {
        let _ = fs::remove_file(staging_path.with_file_name("vol_data.json"));
        let _ = staging_path.parent().map(fs::remove_dir);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wanted::Source;

    #[test]
    fn a_record_tells_an_inline_volume_from_a_claim() {
        let pod = NodePod::parse(br#"{"metadata": {"uid": "u"}}"#).unwrap();
        let source = CsiSource { volume_handle: "csi-1".into(), ..CsiSource::default() };
        let inline = Wanted::inline("v", Source::Csi(source.clone()), false);
        let claimed = Wanted { claim: Some("c".into()), ..inline.clone() };

        let is_inline = |wanted: Wanted| Publication::new("/kubelet".as_ref(), &pod, &wanted, &source).is_inline();
        assert_eq!([inline, claimed].map(is_inline), [true, false]);
    }

    #[test]
    fn a_driver_that_cannot_unstage_does_not_keep_a_volume_attached() {
        let answer = |code| Err(CsiError::Call { method: "unstage", source: tonic::Status::new(code, "").into() });
        assert!(unless_unimplemented(answer(tonic::Code::Unimplemented)).is_ok());
        assert!(unless_unimplemented(answer(tonic::Code::Internal)).is_err());
    }
}
