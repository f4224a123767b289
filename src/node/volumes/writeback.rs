//! Limits the unwritten pages of a volume whose server may die. Blocks.
//!
//! The kernel has one budget of dirty pages for all devices. Those of a dead server can be neither written nor freed. Once
//! they have used the budget up, each write to any disk waits, also that of the store's log.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::MountedVolume;
use crate::wanted::Source;
use skiff_base::mounts;

const SHARE_PERCENT: &str = "10";
const UNLIMITED_PERCENT: &str = "100";

/// `state` is the kubelet's directory. The volume works without the limit, so a failure is only logged.
pub(crate) fn limit(volume: &MountedVolume, source: &Source, state: &Path) {
    if let Err(error) = try_limit(volume, source, state) {
        tracing::debug!(%error, path = %volume.path.display(), "cannot limit the dirty pages of a volume");
    }
}

fn try_limit(volume: &MountedVolume, source: &Source, state: &Path) -> io::Result<()> {
    let device = if volume.is_device {
        Some(mounts::device_number(volume.path.metadata()?.rdev()))
    } else {
        let Some(path) = crate::mounts::real(&volume.path)? else { return Ok(()) };
        device_to_limit(&mounts::read()?, &path, &state.canonicalize()?)
    };
    let is_local = matches!(source, Source::HostPath { .. } | Source::Local { .. });
    device.filter(|device| !(is_local && is_disk(device))).map_or(Ok(()), |device| limit_device(&device))
}

/// `device` is `MAJOR:MINOR`.
pub(crate) fn limit_device(device: &str) -> io::Result<()> {
    let Some(settings) = settings_of(device) else { return Ok(()) };

    // The administrator may have chosen another share, and FUSE has its own.
    if fs::read_to_string(settings.join("max_ratio"))?.trim() != UNLIMITED_PERCENT {
        return Ok(());
    }
    fs::write(settings.join("max_ratio"), SHARE_PERCENT)?;
    // Without this, which Linux has since 6.2, the share counts only when the budget is nearly used up.
    fs::write(settings.join("strict_limit"), "1")
}

/// A disk that is also mounted outside of `state` is one of the host's own, and keeps its speed.
fn device_to_limit(table: &str, path: &Path, state: &Path) -> Option<String> {
    let device = mounts::containing(table, path)?.device;
    let is_of_host = mounts::parse(table).any(|mount| mount.device == device && !mount.point.starts_with(state));
    (!is_disk(device) || !is_of_host).then(|| device.to_owned())
}

/// A share has no block device, and gets a number that begins with zero.
fn is_disk(device: &str) -> bool {
    !device.starts_with("0:")
}

/// A partition has the settings of its disk, which other partitions share. It gets no limit, and neither does tmpfs.
fn settings_of(device: &str) -> Option<PathBuf> {
    Some(Path::new("/sys/class/bdi").join(device)).filter(|path| path.exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_and_the_disks_of_volumes_are_limited_but_no_disk_of_the_host() {
        let table = "\
1 0 8:0 / / rw - ext4 /dev/sda rw
2 1 0:50 / /mnt/nas rw - nfs4 nas:/ rw
3 1 8:16 / /state/plugins/lun rw - ext4 /dev/sdb rw
4 1 8:16 / /state/pods/a/lun rw - ext4 /dev/sdb rw
5 1 8:0 /srv /state/pods/a/driver rw - ext4 /dev/sda rw
";
        let device = |path: &str| device_to_limit(table, path.as_ref(), "/state".as_ref());
        assert_eq!(device("/mnt/nas/pvc-1").as_deref(), Some("0:50"));
        assert_eq!(device("/state/pods/a/lun").as_deref(), Some("8:16"));
        assert_eq!([device("/state/pods/a/driver"), device("/storage/pvc-2")], [None, None]);
    }
}
