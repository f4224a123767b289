//! The file system of a replicated volume, on its owner. Blocks, and for as long as DRBD suspends the device.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::remote::device::{self, DeviceError, Filesystem};
use crate::remote::tools::MountLock;
use crate::volume_dir::if_exists;
use crate::writeback;
use skiff_base::mounts;
use skiff_volume_api::replicated::{MOUNTS, mount_point};

/// The features are named, because the other node's kernel and e2fsck may be older than this node's mkfs. The device has
/// only zeros, so nothing has to be cleared.
const FORMAT_OPTIONS: &str = "-q -F -m0 -b4096 -I256 -eremount-ro -Enodiscard,lazy_itable_init=1,lazy_journal_init=1 \
    -Onone,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,large_file,huge_file,\
    dir_nlink,extra_isize,metadata_csum";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum History {
    /// No pod has had the volume, but a power cut may have interrupted mkfs.
    New,
    Formatted,
}

pub fn mount(name: &str, device: &Path, history: History) -> Result<(), DeviceError> {
    let point = mount_point(name);
    skiff_base::fs::restricted_dir(MOUNTS.as_ref(), 0o700).map_err(|error| failed(&point)(error.into_parts().2))?;

    // A suspended device must not use up the dirty pages that the store's log needs.
    let number = number_of(device).map_err(failed(device))?;
    if let Err(error) = writeback::limit_device(&number) {
        tracing::debug!(%error, volume = name, "cannot limit the dirty pages of a volume");
    }

    match (device::has_signature(device)?, history) {
        (true, _) => (),
        (false, History::Formatted) => return Err(DeviceError::Unrecognized(device.to_owned())),
        (false, History::New) => {
            let options = FORMAT_OPTIONS.split_whitespace().map(OsStr::new);
            MountLock::acquire(&point)?.run("mkfs.ext4", &Vec::from_iter(options.chain([device.as_os_str()])), None)?;
        }
    }
    device::mount(device, &point, &Filesystem { kind: "ext4".into(), options: Vec::new(), read_only: false })
}

pub fn is_mounted(name: &str) -> io::Result<bool> {
    crate::mounts::is_mounted(&mount_point(name))
}

/// Lets the mounted file system fill its device.
pub fn grow(name: &str, device: &Path) -> Result<(), DeviceError> {
    Ok(MountLock::acquire(&mount_point(name))?.run("resize2fs", &[device], None).map(drop)?)
}

/// Whether the device has a mounted file system that has noticed damage. This does not wait for the device.
pub fn has_errors(device: &Path) -> bool {
    let count = Path::new("/sys/fs/ext4").join(device.file_name().unwrap_or_default()).join("errors_count");
    fs::read_to_string(count).is_ok_and(|count| count.trim() != "0")
}

/// No pod may use the volume. One that has ended keeps its mounts in `pods` until all its volumes are released.
///
/// Fails while the volume is open, as for a backup.
pub fn unmount(name: &str, device: &Path, pods: &Path) -> Result<(), DeviceError> {
    let of_pods = mounts_below(device, pods).map_err(failed(pods))?;
    of_pods.iter().try_for_each(|point| crate::mounts::unmount_all(point).map_err(failed(point)))?;
    device::unmount(&mount_point(name))
}

/// Ends the mounts of a device whose disk is detached, in `pods` and for the node.
pub(crate) fn abandon(name: &str, device: &Path, pods: &Path) -> io::Result<()> {
    for point in mounts_below(device, pods)?.into_iter().chain([mount_point(name)]) {
        crate::mounts::unmount_all(&point)?;
        // This ends the copies of the mount in other namespaces. The mount point of a `subPath` may be a file.
        let _ = fs::remove_dir(&point).or_else(|_| fs::remove_file(&point));
    }
    Ok(())
}

fn mounts_below(device: &Path, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let number = number_of(device)?;
    // The table has paths without links.
    let Some(dir) = if_exists(dir.canonicalize())? else { return Ok(Vec::new()) };
    let table = mounts::read()?;
    let points = mounts::parse(&table).filter(|mount| mount.device == number).map(|mount| mount.point);
    Ok(points.filter(|point| point.starts_with(&dir)).collect())
}

fn number_of(device: &Path) -> io::Result<String> {
    Ok(mounts::device_number(device.metadata()?.rdev()))
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> DeviceError {
    move |source| DeviceError::Io { path: path.to_owned(), source }
}
