//! Volumes that the host's programs mount: NFS, iSCSI, and `local` volumes on devices.
//!
//! A disk is mounted once for the node, and bind-mounted for each pod. Each volume blocks at most one thread, since its
//! lock is held until the program has returned.

pub mod device;
pub mod drbd;
mod grow;
pub mod iscsi;
mod loop_device;
pub mod nfs;
pub mod pin;
mod sharing;
mod superblock;
mod tools;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use self::device::{DeviceError, Filesystem, Users};
use self::grow::MountedDisk;
use self::iscsi::Lun;
use self::sharing::Disk;
use self::tools::{MountLock, ToolError};
use super::holds::{Backing, Held, Progress};
use super::wanted::{Source, Wanted};
use super::{MountedVolume, VolumeError, blocking, in_use, local, mounts, ownership};
use crate::context::Context;
use skiff_base::hex::hex;
use skiff_client::volumes::attachment::AttachableId;
use skiff_pod::spec::NodePod;
use skiff_pod::spec::volume::{IscsiSource, NfsSource};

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
    #[error("target {iqn} has no LUN {lun} for this node, or another volume names its portal differently")]
    NoLun { iqn: String, lun: u32 },
    #[error(
        "a disk of target {0} with the same WWID is in use through another portal: name one server alike in all volumes, \
         and give different servers different IQNs"
    )]
    SameWwid(String),
    #[error("waiting until the pods that an older skiff has connected to target {0} are adopted or have ended")]
    UnknownPortal(String),
    #[error("{} is still in use on this node, so it stays connected: unmount or close what lsblk shows on it", .0.display())]
    Busy(PathBuf),
    #[error("a file system of type {0:?} cannot be grown while it is mounted")]
    CannotGrow(String),
}

/// Whether a program would take it for a host or a name, not for an option or a path.
fn is_plain_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-:[]%".contains(&byte))
}

async fn open(
    ctx: &Context,
    pod: &NodePod,
    wanted: &Wanted,
    plugin: &str,
    backing: Backing,
) -> Result<Held, VolumeError> {
    let target = ctx.paths.volume(pod.uid(), plugin, &wanted.name);
    Held::open(ctx, pod.uid(), &format!("{plugin}/{}", wanted.name), &target, backing).await
}

/// `fsGroup` is not applied, as upstream.
pub async fn nfs(
    ctx: &Context,
    pod: &NodePod,
    wanted: &Wanted,
    source: &NfsSource,
) -> Result<MountedVolume, VolumeError> {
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
    pod: &NodePod,
    wanted: &Wanted,
    source: &IscsiSource,
) -> Result<MountedVolume, VolumeError> {
    let lun = Lun::of(source)?;
    let name = format!("{} {} {} {}", lun.interface, lun.iqn, lun.number, source.target_portal);
    let mount = ctx.paths.kubelet.join("plugins/kubernetes.io/iscsi").join(hex(&Sha256::digest(name)[..16]));
    let disk = Disk { lun, mount };
    let mut held = open(ctx, pod, wanted, iscsi::PLUGIN, disk.clone().into()).await?;
    if held.is_ready {
        sharing::record_portals(&mut held).await?;
        return Ok(wanted.mounted_at(held.hold.target));
    }
    let Disk { lun, mount } = sharing::join(&mut held, disk).await?;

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
    mount_disk(ctx, pod, wanted, &mut held, device, mount, &source.fs_type).await
}

/// A `local` volume whose path is a device, for a pod that wants a file system.
pub async fn local_disk(
    ctx: &Context,
    pod: &NodePod,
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
    let mounted = mount_disk(ctx, pod, wanted, &mut held, device.to_owned(), mount.clone(), fs_type).await?;

    if !only_reads(wanted) {
        grow::if_needed(ctx, pod, wanted, &held, MountedDisk { device: device.to_owned(), point: mount }).await;
    }
    Ok(mounted)
}

async fn mount_disk(
    ctx: &Context,
    pod: &NodePod,
    wanted: &Wanted,
    held: &mut Held,
    device: PathBuf,
    mount: PathBuf,
    fs_type: &str,
) -> Result<MountedVolume, VolumeError> {
    let filesystem =
        Filesystem { kind: fs_type.to_owned(), options: wanted.mount_options.clone(), read_only: only_reads(wanted) };
    let is_writable = !filesystem.read_only;
    let users = if held.is_mounted_for_others().await? { possible_users(wanted) } else { Users::Nobody };

    let target = held.hold.target.clone();
    let entry = target.clone();
    let set_up = move || {
        let failed = |source| RemoteError::Io { path: entry.clone(), source };
        mounts::unmount_all(&entry).and_then(|()| fs::create_dir_all(&entry)).map_err(failed)?;

        if is_writable {
            device::admit_writer(&device, &mount, &filesystem, users)?;
        }
        device::mount(&device, &mount, &filesystem)?;
        let flags = if is_writable { mounts::Flags::empty() } else { mounts::Flags::MS_RDONLY };
        mounts::bind(&mount, &entry, flags).map_err(failed)
    };
    held.run(set_up).await?;

    // Only the first writer sets the group.
    if is_writable && !held.is_written_by_others().await? {
        ownership::with_events(ctx, pod, wanted, held.give_to_group(wanted.owner(pod))).await?;
    }
    held.advance(Progress::Ready).await?;
    Ok(wanted.mounted_at(target))
}

fn only_reads(wanted: &Wanted) -> bool {
    let modes = &wanted.access_modes;
    wanted.read_only || (!modes.is_empty() && modes.iter().all(|mode| mode == "ReadOnlyMany"))
}

/// Of a disk that another pod of this node has mounted.
fn possible_users(wanted: &Wanted) -> Users {
    let is_attached_once = wanted.claim.is_some() && !wanted.access_modes.iter().any(|mode| mode.ends_with("Many"));
    if is_attached_once || matches!(wanted.source, Source::Local { .. }) { Users::ThisNode } else { Users::AnyNode }
}

/// Unmounts the volume for the pod, and for the node if no other pod needs it.
pub async fn tear_down(held: &Held) -> Result<(), VolumeError> {
    // A mount that is still on its way would stay for good.
    let target = held.hold.target.clone();
    held.run(move || MountLock::check_free(&target)).await.map_err(RemoteError::from)?;

    blocking(&held.hold.target, mounts::unmount_all).await?;
    // This ends the copies of the mount in other namespaces, which would keep the disk busy.
    let _ = blocking(&held.hold.target, |target| fs::remove_dir(target)).await;
    if !held.hold.is_staged || held.is_staged_for_others().await? {
        return Ok(());
    }

    let others = held.others().await?;
    let backing = held.hold.backing.clone();
    let undo = move || match backing {
        Backing::Device { mount } => Ok(device::unmount(&mount)?),
        Backing::Iscsi { lun, mount } => {
            device::unmount(&mount)?;
            sharing::leave(&lun, &others)
        }
        Backing::Nfs | Backing::Csi(_) => Ok(()),
    };
    Ok(held.run(undo).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(modes: &[&str]) -> Wanted {
        Wanted {
            claim: Some("data".into()),
            access_modes: modes.iter().map(ToString::to_string).collect(),
            ..Wanted::inline("pv", Source::Iscsi(IscsiSource::default()), false)
        }
    }

    #[test]
    fn a_disk_is_not_written_for_a_read_only_claim() {
        assert!(only_reads(&Wanted { read_only: true, ..claim(&["ReadWriteOnce"]) }));
        assert!(only_reads(&claim(&["ReadOnlyMany"])));
        assert!(!only_reads(&claim(&["ReadWriteOnce", "ReadOnlyMany"])));
    }

    #[test]
    fn a_writer_joins_readers_only_on_a_disk_that_no_other_node_can_have() {
        assert_eq!(possible_users(&claim(&["ReadWriteOnce"])), Users::ThisNode);
        assert_eq!(possible_users(&claim(&["ReadWriteOnce", "ReadOnlyMany"])), Users::AnyNode);
        assert_eq!(possible_users(&Wanted { claim: None, ..claim(&[]) }), Users::AnyNode);
    }
}
