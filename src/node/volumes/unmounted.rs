//! Keeps files that were written into the mount point of a volume while it was not mounted. Blocks.
//!
//! That happens if a driver reports a mount that it has not made, or if the mount ends and a container starts again. The
//! pod took them to be on its volume, so they are not erased with its directory.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::volume_dir::{id_of, if_exists};
use crate::context::Context;

/// In the kubelet's directory.
const DIR: &str = "unmounted-volumes";

/// Where to keep such files of a pod. It may be released more than once, with a reboot in between.
pub fn place(ctx: &Context, pod: &str) -> PathBuf {
    ctx.paths.kubelet.join(DIR).join(format!("{pod}-{}", ctx.now().as_nanos()))
}

/// Moves `mount_point`, which is not mounted, into `place` unless it is empty.
pub fn keep(mount_point: &Path, place: &Path) -> io::Result<()> {
    let is_dir = if_exists(fs::symlink_metadata(mount_point))?.is_some_and(|meta| meta.is_dir());
    if !is_dir || fs::read_dir(mount_point)?.next().is_none() {
        return Ok(());
    }

    skiff_base::fs::private_dir(place).map_err(|error| error.into_parts().2)?;
    let place = place.join(id_of(mount_point));
    fs::rename(mount_point, &place).map_err(|error| {
        io::Error::other(format!("it has files although it is not mounted: move or remove them ({error})"))
    })?;
    tracing::warn!(
        ?mount_point,
        ?place,
        "a pod has written to a volume that was not mounted: copy the files from their new place to the volume, or remove them"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mount_point_with_files_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let point = dir.path().join("mount");
        let place = dir.path().join(DIR).join("pod");

        keep(&point, &place).unwrap();
        fs::create_dir(&point).unwrap();
        keep(&point, &place).unwrap();
        assert!(!dir.path().join(DIR).exists());

        fs::write(point.join("orders"), "precious").unwrap();
        keep(&point, &place).unwrap();
        assert_eq!(fs::read_to_string(place.join(id_of(&point)).join("orders")).unwrap(), "precious");
    }
}
