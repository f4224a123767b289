//! Finds the block device of a directory, to name it in warnings.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use skiff_base::mounts;

/// The device and its mount point, if known: `mmcblk0p2 at /var`.
pub(super) fn of(folder: &Path) -> String {
    let Ok(data) = std::fs::metadata(folder) else { return "an unknown device".to_owned() };
    let number = mounts::device_number(data.dev());
    let mounts = mounts::read().unwrap_or_default();
    let mount = folder.canonicalize().ok().and_then(|folder| mounts::of_directory(&mounts, &number, &folder));
    let block = std::fs::canonicalize(format!("/sys/dev/block/{number}")).ok();
    let block = block.and_then(|path| Some(path.file_name()?.to_string_lossy().into_owned()));
    match (block, mount) {
        (Some(name), Some(mount)) => format!("{name} at {}", mount.point.display()),
        (Some(name), None) => name,
        (None, Some(mount)) => format!("{} at {}", mount.source, mount.point.display()),
        (None, None) => format!("device {number}"),
    }
}
