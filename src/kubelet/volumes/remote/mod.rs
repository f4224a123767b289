//! Volumes that the host's programs mount: NFS, iSCSI, and `local` volumes on devices.
//!
//! A disk is mounted once for the node, and bind-mounted for each pod. Each volume blocks at most one thread, since its
//! lock is held until the program has returned.

pub mod device;
pub mod iscsi;
pub mod nfs;
mod tools;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use self::device::{DeviceError, Filesystem};
use self::iscsi::Lun;
use self::tools::ToolError;
use super::holds::{Backing, Held, Progress};
use super::wanted::Wanted;
use super::{MountedVolume, VolumeError, blocking, in_use, local, mounts};
use crate::context::Context;
use crate::spec::Pod;
use crate::spec::volume::{IscsiSource, NfsSource};
use skiff_base::hex::hex;
use skiff_client::volumes::attachment::AttachableId;

#[derive(Debug, thiserror::Error)]
pub enum RemoteError {
    #[error(transparent)]
    Tool(#[from] ToolError),
    #[error(transparent)]
    Device(#[from] DeviceError),
    #[error("cannot use {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{field} {value:?} is not a valid name")]
    Name { field: &'static str, value: String },
    #[error("{0} is not mounted although mount has succeeded: remove the option bg")]
    NotMounted(String),
    #[error("initiatorName cannot be combined with iscsiInterface: set the name in that interface")]
    Initiator,
    #[error("target {iqn} has no LUN {lun} for this node")]
    NoLun { iqn: String, lun: u32 },
}

/// Whether a program would take it for a host or a name, not for an option or a path.
fn is_plain_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-:[]%".contains(&byte))
}

async fn open(ctx: &Context, pod: &Pod, wanted: &Wanted, plugin: &str, backing: Backing) -> Result<Held, VolumeError> {
    let target = ctx.paths.volume(pod.uid(), plugin, &wanted.name);
    Held::open(ctx, pod.uid(), &format!("{plugin}/{}", wanted.name), &target, backing).await
}

/// `fsGroup` is not applied, as upstream.
pub async fn nfs(ctx: &Context, pod: &Pod, wanted: &Wanted, source: &NfsSource) -> Result<MountedVolume, VolumeError> {
    let mut held = open(ctx, pod, wanted, nfs::PLUGIN, Backing::Nfs).await?;
    let target = held.hold.target.clone();
    if !held.is_ready {
        held.advance(Progress::Publishing).await?;
        let source = source.clone();
        let wanted = wanted.clone();
        let dir = target.clone();
        held.run(move || nfs::mount(&source, &wanted.mount_options, wanted.read_only, &dir)).await?;
        held.advance(Progress::Ready).await?;
    }
    Ok(wanted.mounted_at(target))
}

pub async fn iscsi(
    ctx: &Context,
    pod: &Pod,
    wanted: &Wanted,
    source: &IscsiSource,
) -> Result<MountedVolume, VolumeError> {
    let lun = Lun::of(source)?;
    let name = hex(&Sha256::digest(format!("{} {} {}", lun.interface, lun.iqn, lun.number))[..16]);
    let mount = ctx.paths.kubelet.join("plugins/kubernetes.io/iscsi").join(name);
    let mut held =
        open(ctx, pod, wanted, iscsi::PLUGIN, Backing::Iscsi { lun: lun.clone(), mount: mount.clone() }).await?;
    if held.is_ready {
        return Ok(wanted.mounted_at(held.hold.target));
    }

    tools::require("iscsiadm").map_err(RemoteError::from)?;
    if wanted.claim.is_some() {
        in_use::acquire(ctx, &mut held, &AttachableId::iscsi(&source.target_portal, &source.iqn, source.lun.into()))
            .await?;
    }
    let secret = wanted.secret(ctx, pod, source.secret_ref.as_ref().filter(|_| source.chap_auth_session)).await?;
    held.advance(Progress::Staged).await?;
    let own_source = source.clone();
    let device = held.run(move || lun.connect(&own_source, &secret)).await?;

    if wanted.is_block {
        wanted.link_device(ctx, pod, iscsi::PLUGIN, &device).await?;
        return Ok(wanted.mounted_at(device));
    }
    mount_disk(pod, wanted, &mut held, device, mount, &source.fs_type).await
}

/// A `local` volume whose path is a device, for a pod that wants a file system.
pub async fn local_disk(
    ctx: &Context,
    pod: &Pod,
    wanted: &Wanted,
    device: &Path,
    fs_type: &str,
) -> Result<MountedVolume, VolumeError> {
    let mount = ctx.paths.kubelet.join("plugins/kubernetes.io/local-volume/mounts").join(&wanted.name);
    let mut held = open(ctx, pod, wanted, local::PLUGIN, Backing::Device { mount: mount.clone() }).await?;
    if held.is_ready {
        return Ok(wanted.mounted_at(held.hold.target));
    }
    held.advance(Progress::Staged).await?;
    mount_disk(pod, wanted, &mut held, device.to_owned(), mount, fs_type).await
}

async fn mount_disk(
    pod: &Pod,
    wanted: &Wanted,
    held: &mut Held,
    device: PathBuf,
    mount: PathBuf,
    fs_type: &str,
) -> Result<MountedVolume, VolumeError> {
    // Not by the pod's claim: the next pod may want to write.
    let is_for_readers =
        !wanted.access_modes.is_empty() && wanted.access_modes.iter().all(|mode| mode == "ReadOnlyMany");
    let filesystem = Filesystem {
        kind: fs_type.to_owned(),
        options: wanted.mount_options.clone(),
        read_only: wanted.source.is_read_only() || mounts::is_read_only(&wanted.mount_options) || is_for_readers,
    };
    let is_writable = !filesystem.read_only;

    let target = held.hold.target.clone();
    let entry = target.clone();
    held.run(move || {
        device::mount(&device, &mount, &filesystem)?;
        let bind = || {
            mounts::unmount_all(&entry)?;
            fs::create_dir_all(&entry)?;
            mounts::bind(&mount, &entry, mounts::Flags::empty())
        };
        bind().map_err(|source| RemoteError::Io { path: entry.clone(), source })
    })
    .await?;

    if is_writable && !held.is_mounted_for_others().await? {
        wanted.give_to_group(pod, &target).await?;
    }
    held.advance(Progress::Ready).await?;
    Ok(wanted.mounted_at(target))
}

/// Unmounts the volume for the pod, and for the node if no other pod needs it.
pub async fn tear_down(held: &Held) -> Result<(), VolumeError> {
    blocking(&held.hold.target, mounts::unmount_all).await?;
    if !held.hold.is_staged || held.is_staged_for_others().await? {
        return Ok(());
    }

    let others = held.others().await?;
    let backing = held.hold.backing.clone();
    let undo = move || match backing {
        Backing::Device { mount } => Ok(device::unmount(&mount)?),
        Backing::Iscsi { lun, mount } => {
            device::unmount(&mount)?;
            lun.remove_disks()?;
            let shares_session =
                |other: &Backing| matches!(other, Backing::Iscsi { lun: it, .. } if it.interface == lun.interface);
            if !others.iter().any(|other| other.is_staged && shares_session(&other.backing)) {
                lun.log_out()?;
            }
            Ok::<_, RemoteError>(())
        }
        Backing::Nfs | Backing::Csi(_) => Ok(()),
    };
    Ok(held.run(undo).await?)
}
