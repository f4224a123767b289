//! Finds the block device of a directory, to name it in warnings.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use skiff_base::mounts::{self, Mount};

/// The device and its mount point, if known: `mmcblk0p2 at /var`.
pub(super) fn of(folder: &Path) -> String {
    let Ok(data) = std::fs::metadata(folder) else { return "an unknown device".to_owned() };
    let number = format!("{}:{}", nix::sys::stat::major(data.dev()), nix::sys::stat::minor(data.dev()));
    let mounts = mounts::read().unwrap_or_default();
    let mount = folder.canonicalize().ok().and_then(|folder| mount_of(&mounts, &number, &folder));
    let block = std::fs::canonicalize(format!("/sys/dev/block/{number}")).ok();
    let block = block.and_then(|path| Some(path.file_name()?.to_string_lossy().into_owned()));
    match (block, mount) {
        (Some(name), Some(mount)) => format!("{name} at {}", mount.point.display()),
        (Some(name), None) => name,
        (None, Some(mount)) => format!("{} at {}", mount.source, mount.point.display()),
        (None, None) => format!("device {number}"),
    }
}

/// The mount that contains `folder`: the one with device `number`, or else the innermost one above it, because some
/// file systems report a different number than their mount.
fn mount_of<'t>(table: &'t str, number: &str, folder: &Path) -> Option<Mount<'t>> {
    let above = mounts::parse(table).filter(|mount| folder.starts_with(&mount.point));
    above.max_by_key(|mount| (mount.device == number, mount.point.iter().count()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_mount_of_the_device_is_selected() {
        let table = "\
22 1 179:2 / / rw,relatime shared:1 - ext4 /dev/mmcblk0p2 rw
30 22 0:26 / /var rw - tmpfs tmpfs rw
31 30 259:1 / /var/my\\040disk rw master:3 - xfs /dev/nvme0n1p1 rw
";
        let mount = |number: &str, folder: &str| mount_of(table, number, folder.as_ref()).unwrap();
        assert_eq!(mount("179:2", "/home/x").source, "/dev/mmcblk0p2");
        let inner = mount("259:1", "/var/my disk/x");
        assert_eq!((inner.source, inner.point), ("/dev/nvme0n1p1", "/var/my disk".into()));
        assert_eq!(mount("0:99", "/var/lib").source, "tmpfs");
        assert!(!of(Path::new("/proc")).is_empty());
    }
}
