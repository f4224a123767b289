//! `local` volumes: existing directories and disks of the machine.
//!
//! The volume is bind-mounted into the pod's directory, where backup tools read it. That is done last, after `fsGroup` was
//! applied. Older versions have put a link there.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use parking_lot::{Condvar, Mutex};

use super::mounts;
use super::ownership::{self, Owner};
use skiff_base::beneath::Dir;

pub const PLUGIN: &str = "kubernetes.io~local-volume";

#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    #[error("path {path:?} does not exist")]
    Missing { path: PathBuf },
    #[error("path {path:?} is neither a directory nor a block device")]
    NoDirectory { path: PathBuf },
    #[error("path {path:?} is not a block device")]
    NoDevice { path: PathBuf },
    #[error("{0}")]
    Options(#[from] mounts::UnknownOption),
    #[error("cannot set up {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// Setup parameters of a local volume.
pub struct Directory<'a> {
    /// The path of the volume.
    pub path: &'a Path,
    /// The mount point in the pod's directory.
    pub entry: &'a Path,
    /// Contains the directories of all pods.
    pub pods: &'a Path,
    pub mount_options: &'a [String],
    pub read_only: bool,
    /// Whether mounts have to pass between a container and `path`.
    pub has_propagation: bool,
    /// `None` for read-only volumes.
    pub owner: Option<Owner>,
}

/// The result of a setup.
#[derive(Debug, PartialEq, Eq)]
pub struct Ready {
    /// The path that containers mount.
    pub path: PathBuf,
    /// Set if other pods use the volume with another `fsGroup`, which is then not changed.
    pub other_group: Option<u32>,
}

/// Checks that `path` is a block device.
pub fn device(path: &Path) -> Result<PathBuf, LocalError> {
    match stat_path(path)? {
        meta if meta.file_type().is_block_device() => Ok(path.to_owned()),
        _ => Err(LocalError::NoDevice { path: path.to_owned() }),
    }
}

/// Sets up a volume for a pod. Idempotent. Blocks on file I/O and concurrent setups of the same volume.
pub fn set_up(wanted: &Directory) -> Result<Ready, LocalError> {
    let path = wanted.path;
    let failed = |source| LocalError::Io { path: path.to_owned(), source };
    let meta = match stat_path(path) {
        Err(LocalError::Missing { .. }) if has_kept_disk(wanted).map_err(failed)? => {
            return Ok(Ready { path: wanted.entry.to_owned(), other_group: None });
        }
        meta => meta?,
    };
    if !meta.is_dir() {
        return Err(LocalError::NoDirectory { path: path.to_owned() });
    }
    let mut flags = mounts::flags(wanted.mount_options)?;

    // Containers get the path itself where they can, with what is mounted below it. They get the entry if it shows the same,
    // and they are readers, for whom no subPath must be created, or its disk could be unmounted under them.
    let prefers_entry = wanted.read_only || (!wanted.has_propagation && is_on_other_disk(wanted).map_err(failed)?);
    let shows_entry = !flags.is_empty() || (prefers_entry && !mounts::has_mounts_below(path).map_err(failed)?);
    let shown = if shows_entry { wanted.entry } else { path }.to_owned();
    flags.set(mounts::Flags::MS_RDONLY, wanted.read_only);

    let _alone = SetupLock::with(path);
    if mounts::is_mounted(wanted.entry).map_err(failed)? {
        return Ok(Ready { path: shown, other_group: None });
    }

    let has_link = wanted.entry.is_symlink();
    let mut other_group = None;
    if let Some(owner) = wanted.owner.filter(|_| !has_link) {
        let root = path.canonicalize().and_then(|path| Dir::open(&path)).map_err(failed)?;
        if is_used(wanted.pods, wanted.entry).map_err(failed)? {
            let group = root.as_file().metadata().map_err(failed)?.gid();
            other_group = (group != owner.group).then_some(group);
        } else {
            ownership::give(&root, owner).map_err(failed)?;
        }
    }
    enter(wanted.entry, path, flags).map_err(failed)?;
    Ok(Ready { path: shown, other_group })
}

/// Whether the volume is on another file system than the pods. The entry keeps that when the path has lost it.
fn is_on_other_disk(wanted: &Directory) -> io::Result<bool> {
    let volume = if mounts::is_mounted(wanted.entry)? { wanted.entry } else { wanted.path };
    let device = fs::metadata(volume)?.dev();
    Ok(fs::metadata(wanted.pods).is_ok_and(|pods| pods.dev() != device))
}

/// Whether the pod's entry still has a volume whose path is gone: its disk was unmounted, and the directory not removed.
fn has_kept_disk(wanted: &Directory) -> io::Result<bool> {
    if wanted.has_propagation || !mounts::is_mounted(wanted.entry)? {
        return Ok(false);
    }
    Ok(is_on_other_disk(wanted)? && fs::metadata(wanted.entry)?.nlink() > 0)
}

fn stat_path(path: &Path) -> Result<fs::Metadata, LocalError> {
    fs::metadata(path).map_err(|source| match source.kind() {
        io::ErrorKind::NotFound => LocalError::Missing { path: path.to_owned() },
        _ => LocalError::Io { path: path.to_owned(), source },
    })
}

fn enter(entry: &Path, path: &Path, flags: mounts::Flags) -> io::Result<()> {
    if entry.is_symlink() {
        fs::remove_file(entry)?;
    }
    fs::create_dir_all(entry)?;
    mounts::bind(path, entry, flags)
}

/// Whether another pod uses the volume. A mount point that a reboot or a failure has left does not count.
fn is_used(pods: &Path, entry: &Path) -> io::Result<bool> {
    let below = |pod: &Path| entry.strip_prefix(pod).map(Path::to_owned).ok();
    let all: Vec<PathBuf> = fs::read_dir(pods).into_iter().flatten().flatten().map(|pod| pod.path()).collect();
    let Some(same) = all.iter().find_map(|pod| below(pod)) else { return Ok(false) };

    for other in all.iter().filter(|pod| !entry.starts_with(pod)).map(|pod| pod.join(&same)) {
        if other.is_symlink() || mounts::is_mounted(&other)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Lock for the setup of a volume.
pub struct SetupLock(PathBuf);

static BUSY: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
static FREED: Condvar = Condvar::new();

impl SetupLock {
    pub fn with(path: &Path) -> Self {
        let mut busy = BUSY.lock();
        FREED.wait_while(&mut busy, |busy| busy.contains(path));
        busy.insert(path.to_owned());
        Self(path.to_owned())
    }
}

impl Drop for SetupLock {
    fn drop(&mut self) {
        BUSY.lock().remove(&self.0);
        FREED.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_that_has_lost_its_mount_does_not_keep_fs_group_from_the_next() {
        let pods = tempfile::tempdir().unwrap();
        let entry = |pod: &str| pods.path().join(pod).join("pv");
        fs::create_dir(pods.path().join("new")).unwrap();
        fs::create_dir_all(entry("old")).unwrap();
        assert!(!is_used(pods.path(), &entry("new")).unwrap());

        fs::remove_dir(entry("old")).unwrap();
        std::os::unix::fs::symlink("/absent", entry("old")).unwrap();
        assert!(is_used(pods.path(), &entry("new")).unwrap());
    }

    #[test]
    fn a_volume_whose_disk_was_unmounted_is_still_on_that_disk() {
        let dir = tempfile::tempdir().unwrap();
        let is_on_other = |path: &Path, entry: &Path| {
            let pods = dir.path();
            is_on_other_disk(&Directory {
                path,
                entry,
                pods,
                mount_options: &[],
                read_only: false,
                has_propagation: false,
                owner: None,
            })
            .unwrap()
        };
        let mounted = Path::new("/proc");
        let absent = dir.path().join("entry");

        assert!(!is_on_other(dir.path(), &absent));
        assert!(is_on_other(mounted, &absent));
        assert!(is_on_other(dir.path(), mounted));
    }

    #[test]
    fn only_a_pod_that_has_the_disk_goes_on_without_its_path() {
        let dir = tempfile::tempdir().unwrap();
        let gone = dir.path().join("disk/volume");
        let shown = |entry: &Path, has_propagation| {
            let wanted = Directory {
                path: &gone,
                entry,
                pods: dir.path(),
                mount_options: &[],
                read_only: false,
                has_propagation,
                owner: None,
            };
            set_up(&wanted).map(|ready| ready.path)
        };
        let mounted = Path::new("/proc");

        assert_eq!(shown(mounted, false).unwrap(), mounted);
        assert!(matches!(shown(mounted, true), Err(LocalError::Missing { .. })));
        assert!(matches!(shown(&dir.path().join("entry"), false), Err(LocalError::Missing { .. })));
    }
}
