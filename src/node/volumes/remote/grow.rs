//! Grows the file system of a `local` device whose PersistentVolume has a larger capacity than its claim.
//!
//! The size of the device alone asks for nothing: its file system may be smaller on purpose.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use super::RemoteError;
use super::tools::MountLock;
use crate::VolumeError;
use crate::context::Context;
use crate::holds::Held;
use crate::wanted::Wanted;
use skiff_base::mounts;
use skiff_client::ObjectEvent;
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
use skiff_object::{Quantity, Tree, TreePath};
use skiff_pod::spec::NodePod;

const CLAIM_CAPACITY: &str = "status.capacity.storage";

/// A writable file system, and where the node has mounted it.
pub struct MountedDisk {
    pub device: PathBuf,
    pub point: PathBuf,
}

/// A failure is reported and does not keep the pod from starting: it has the volume at its old size.
pub async fn if_needed(ctx: &Context, pod: &NodePod, wanted: &Wanted, held: &Held, disk: MountedDisk) {
    let volume = &wanted.name;
    match follow_capacity(ctx, pod, wanted, held, disk).await {
        Ok(None) => (),
        Ok(Some(size)) => {
            let message = format!("the file system of volume {volume:?} fills its device, and the claim has {size}");
            ctx.recorder.record(ObjectEvent::normal(pod.reference(None), "FileSystemResizeSuccessful", message));
        }
        Err(error) => {
            let message = format!("cannot expand volume {volume:?}: {error}");
            ctx.recorder.record(ObjectEvent::warning(pod.reference(None), "VolumeResizeFailed", message));
        }
    }
}

/// Returns the claim's capacity if it has changed.
async fn follow_capacity(
    ctx: &Context,
    pod: &NodePod,
    wanted: &Wanted,
    held: &Held,
    disk: MountedDisk,
) -> Result<Option<String>, VolumeError> {
    let Some(name) = wanted.claim.as_ref().filter(|_| !ctx.client.is_offline()) else { return Ok(None) };
    let mut claim = ctx.client.get(&PERSISTENT_VOLUME_CLAIM, pod.namespace(), name).await?.tree();
    let volume = ctx.client.get(&PERSISTENT_VOLUME, "", &wanted.name).await?.tree();
    let Some(size) = raised_capacity(&volume, &claim) else { return Ok(None) };

    held.run(move || grow(&disk)).await?;

    claim.set(CLAIM_CAPACITY, size.as_str());
    ctx.client.update_status(&PERSISTENT_VOLUME_CLAIM, claim).await?;
    Ok(Some(size))
}

fn raised_capacity(volume: &Tree, claim: &Tree) -> Option<String> {
    let capacity = volume.text("spec.capacity.storage");
    let present = Quantity::parse(claim.text(CLAIM_CAPACITY)).ok()?;
    (Quantity::parse(capacity).ok()? > present).then(|| capacity.to_owned())
}

/// Idempotent. Blocks.
fn grow(disk: &MountedDisk) -> Result<(), RemoteError> {
    let failed = |source| RemoteError::Io { path: disk.point.clone(), source };
    let point = disk.point.canonicalize().map_err(failed)?;
    let table = mounts::read().map_err(failed)?;
    let mount = mounts::containing(&table, &point).filter(|mount| mount.point == point);
    let kind = mount.map_or("", |mount| mount.fs_type);

    let (program, args) =
        command(kind, &disk.device, &point).ok_or_else(|| RemoteError::CannotGrow(kind.to_owned()))?;
    MountLock::acquire(&disk.point)?.run(program, &args, None)?;
    Ok(())
}

fn command<'a>(kind: &str, device: &'a Path, point: &'a Path) -> Option<(&'static str, Vec<&'a OsStr>)> {
    let with = |words: &[&'static str], path: &'a Path| -> Vec<&'a OsStr> {
        words.iter().map(|word| OsStr::new(*word)).chain([path.as_os_str()]).collect()
    };
    match kind {
        "ext3" | "ext4" => Some(("resize2fs", with(&[], device))),
        "xfs" => Some(("xfs_growfs", with(&["-d"], point))),
        "btrfs" => Some(("btrfs", with(&["filesystem", "resize", "max"], point))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn only_a_capacity_above_the_claims_asks_for_growth() {
        let raised = |of_volume: &str, of_claim: &str| {
            let volume = json!({"spec": {"capacity": {"storage": of_volume}}});
            raised_capacity(&volume, &json!({"status": {"capacity": {"storage": of_claim}}}))
        };
        assert_eq!(raised("2Gi", "1Gi").as_deref(), Some("2Gi"));
        assert_eq!([raised("1Gi", "1024Mi"), raised("1Gi", "2Gi"), raised("1Gi", "")], [None, None, None]);
    }

    #[test]
    fn ext_is_grown_by_its_device_and_xfs_by_its_mount_point() {
        let target = |kind: &str| command(kind, Path::new("/dev/a"), Path::new("/mnt"))?.1.pop()?.to_str();
        assert_eq!(["ext4", "xfs", "vfat"].map(target), [Some("/dev/a"), Some("/mnt"), None]);
    }
}
