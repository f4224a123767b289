//! Remembers where the disk of each local volume is mounted. Blocks.
//!
//! A directory is missing if it was removed, and also while its disk is not mounted. Only the first is an erasure.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::volume_dir::{base_of, id_of, if_exists};

/// This folder is in the kubelet's directory. Each file has the mount point of a volume's disk.
pub(crate) const DIR: &str = "volume-mount-points";

/// Records the disk of the directory at `path`, if that exists. Writes only after a change.
///
/// Failures are only logged, since a volume works without its record.
pub(crate) fn note(state: &Path, path: &Path) {
    if let Err(error) = save(state, path) {
        tracing::warn!(%error, path = %path.display(), "cannot record the disk of a volume");
    }
}

/// Fails if the directory at `path` is missing, but may come back with its disk.
pub(crate) fn confirm_disk(state: &Path, path: &Path) -> io::Result<()> {
    if path.try_exists()? {
        return Ok(());
    }
    let Some(recorded) = read(state, path)? else { return Ok(()) };

    let base = base_of(path).or(path.parent()).unwrap_or(path);
    let nearest = path.ancestors().find(|dir| dir.exists()).unwrap_or(base);
    if base.try_exists()? && mount_point_of(nearest)? == recorded {
        return Ok(());
    }

    let plain: PathBuf = path.components().collect();
    Err(io::Error::other(format!(
        "its disk seems to be absent; it was mounted at {}. Mount it, or if it is gone for good, run `mkdir -p {}`",
        recorded.display(),
        plain.display()
    )))
}

/// Forgets the disk of a directory that was erased.
pub(crate) fn forget(state: &Path, path: &Path) -> io::Result<()> {
    if_exists(fs::remove_file(file_of(state, path))).map(drop)
}

fn save(state: &Path, path: &Path) -> io::Result<()> {
    let Some(point) = if_exists(mount_point_of(path))? else { return Ok(()) };
    if read(state, path)?.as_ref() == Some(&point) {
        return Ok(());
    }
    skiff_base::fs::private_dir(&state.join(DIR))
        .and_then(|()| skiff_base::fs::write_atomic(&file_of(state, path), point.as_os_str().as_bytes(), 0o600))
        .map_err(|error| error.into_parts().2)
}

fn mount_point_of(dir: &Path) -> io::Result<PathBuf> {
    let real = dir.canonicalize()?;
    let table = skiff_base::mounts::read()?;
    // In a chroot, the table may lack the root.
    Ok(skiff_base::mounts::containing(&table, &real).map_or_else(|| "/".into(), |mount| mount.point))
}

fn read(state: &Path, path: &Path) -> io::Result<Option<PathBuf>> {
    Ok(if_exists(fs::read(file_of(state, path)))?.map(|bytes| OsStr::from_bytes(&bytes).into()))
}

fn file_of(state: &Path, path: &Path) -> PathBuf {
    state.join(DIR).join(id_of(path))
}

#[cfg(test)]
mod mounted_tests {
    use std::sync::Arc;

    use super::*;
    use skiff_base::test_mounts::{mount, with_own_mounts};
    use skiff_object::local_volume::{Action, LocalVolume};

    #[test]
    fn a_volume_is_not_deleted_while_its_disk_is_absent() {
        with_own_mounts(|root| {
            let [disk, base] = ["disk", "base"].map(|name| root.join(name));
            let attach = || mount(&["--bind", disk.to_str().unwrap()], &base);
            let run = |action, name: &str| {
                let request = LocalVolume::new(action, format!("{}/./{name}", base.display()));
                crate::provision::execute(&request, &root.join("state"), &Arc::default())
            };
            fs::create_dir(&disk).unwrap();
            attach();
            for name in ["kept", "removed", "given-up"] {
                run(Action::Create, name).unwrap();
            }
            fs::remove_dir(base.join("removed")).unwrap();
            run(Action::Delete, "removed").unwrap();

            assert!(std::process::Command::new("umount").arg(&base).status().unwrap().success());
            assert!(run(Action::Delete, "kept").unwrap_err().to_string().contains("disk seems to be absent"));
            fs::create_dir(base.join("given-up")).unwrap();
            run(Action::Delete, "given-up").unwrap();

            attach();
            run(Action::Delete, "kept").unwrap();
            assert!(!disk.join("kept").exists());
        });
    }
}
