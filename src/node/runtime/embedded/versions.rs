//! The unpacked versions of the runtime, each in a directory named after its checksum.
//!
//! The link `current` names the version that runs the containers, and exists only while the node uses the embedded
//! runtime. `previous` names the one before, which a rollback needs even if the disk is full.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::payload::Payload;
use super::unpack::{FREE_BYTES_MIN, UnpackError, check_target, is_complete, unpack};
use skiff_base::fs::space;
use skiff_cri::paths::{CURRENT_RUNTIME, Paths, embedded_runtimes};

const PREVIOUS: &str = "previous";
const DRAFT: &str = "unpacking";
const DRAFT_LINK: &str = "linking";
/// In [`Paths::run`]: containerd's bundles, by namespace and container.
const BUNDLES: &str = "containerd/io.containerd.runtime.v2.task";

pub struct Versions {
    dir: PathBuf,
    bundles: PathBuf,
}

impl Versions {
    pub fn of(data_dir: &Path) -> Self {
        Self { dir: embedded_runtimes(data_dir), bundles: Paths::of(data_dir).run.join(BUNDLES) }
    }

    pub fn exists(&self) -> bool {
        self.dir.exists()
    }

    /// Waits for other processes that change the directory. Dropping the file releases the lock.
    pub fn lock(&self) -> Result<File, UnpackError> {
        let locked = fs::create_dir_all(&self.dir).and_then(|()| {
            let dir = File::open(&self.dir)?;
            dir.lock().map(|()| dir)
        });
        locked.map_err(UnpackError::writing(&self.dir))
    }

    /// The version that last ran the containers, if it is intact.
    pub fn current(&self) -> Option<PathBuf> {
        self.linked(CURRENT_RUNTIME).filter(|version| is_complete(version))
    }

    /// Whether the node has chosen the embedded runtime, whatever has become of its files.
    pub fn has_current(&self) -> bool {
        self.linked(CURRENT_RUNTIME).is_some()
    }

    /// Fails if [`Self::ensure`] would, and no other version could stand in.
    pub fn check(&self, payload: &Payload) -> Result<(), UnpackError> {
        let target = self.dir.join(payload.id());
        check_target(&target)?;
        payload.verify()?;

        let is_full = target.ancestors().find_map(space).is_some_and(|space| space.free_bytes < FREE_BYTES_MIN);
        if is_full && !is_complete(&target) && self.current().is_none() {
            return Err(UnpackError::DiskFull { dir: self.dir.clone() });
        }
        Ok(())
    }

    /// Returns the directory of the payload's version, which appears whole or not at all.
    pub fn ensure(&self, payload: &Payload) -> Result<PathBuf, UnpackError> {
        let target = self.dir.join(payload.id());
        check_target(&target)?;
        if is_complete(&target) {
            return Ok(target);
        }
        payload.verify()?;

        // Makes room, and removes the draft of an interrupted start.
        self.remove_unneeded(Some(&target));
        let draft = self.dir.join(DRAFT);
        let unpacked = unpack(payload, &draft, &target).and_then(|()| {
            remove_if_exists(&target)?;
            fs::rename(&draft, &target)?;
            self.sync()
        });
        if let Err(error) = unpacked {
            // The next start tries again.
            let _ = fs::remove_dir_all(&draft);
            return Err(UnpackError::writing(&self.dir)(error));
        }

        tracing::info!(dir = %target.display(), "unpacked the container runtime");
        Ok(target)
    }

    pub fn make_current(&self, version: &Path) -> Result<(), UnpackError> {
        let current = self.linked(CURRENT_RUNTIME);
        if current.as_deref() == Some(version) {
            return Ok(());
        }
        // `current` is never absent in between: the next start would take the host's runtime.
        let linked = current.map_or(Ok(()), |current| self.link(PREVIOUS, &current));
        linked.and_then(|()| self.link(CURRENT_RUNTIME, version)).map_err(UnpackError::writing(&self.dir))
    }

    /// Records that the host's runtime runs the containers.
    pub fn retire_current(&self) -> Result<(), UnpackError> {
        if !self.has_current() {
            return Ok(());
        }
        let renamed = fs::rename(self.dir.join(CURRENT_RUNTIME), self.dir.join(PREVIOUS));
        renamed.and_then(|()| self.sync()).map_err(UnpackError::writing(&self.dir))
    }

    /// Removes all but `wanted`, the linked versions, and those that a process or a container needs. Failures are logged.
    pub fn remove_unneeded(&self, wanted: Option<&Path>) {
        let linked = [CURRENT_RUNTIME, PREVIOUS].map(|name| self.linked(name));
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let versions = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));

        for version in versions.map(|entry| entry.path()) {
            let is_kept = wanted == Some(&version) || linked.iter().flatten().any(|linked| *linked == version);
            if is_kept || is_running_from(&version) || has_bundle_from(&version, &self.bundles) {
                continue;
            }
            match fs::remove_dir_all(&version) {
                Ok(()) => tracing::info!(dir = %version.display(), "removed an unused container runtime"),
                Err(error) => tracing::warn!(dir = %version.display(), %error, "cannot remove an unused runtime"),
            }
        }
    }

    fn linked(&self, name: &str) -> Option<PathBuf> {
        Some(self.dir.join(fs::read_link(self.dir.join(name)).ok()?))
    }

    fn link(&self, name: &str, version: &Path) -> io::Result<()> {
        let draft = self.dir.join(DRAFT_LINK);
        remove_if_exists(&draft)?;
        symlink(version.strip_prefix(&self.dir).unwrap_or(version), &draft)?;
        fs::rename(&draft, self.dir.join(name))?;
        self.sync()
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }
}

/// A shim runs as long as its pod, and calls the crun or runc of its own version. In doubt, the version is in use.
fn is_running_from(version: &Path) -> bool {
    let (Ok(version), Ok(processes)) = (version.canonicalize(), fs::read_dir("/proc")) else { return true };
    let mut programs = processes.flatten().filter_map(|process| fs::read_link(process.path().join("exe")).ok());
    programs.any(|program| program.starts_with(&version))
}

/// A container's bundle names the shim that was current at its start, even if that only led to the sandbox's older one.
/// A containerd that starts drops the container if that file is gone.
pub(super) fn has_bundle_from(version: &Path, bundles: &Path) -> bool {
    let namespaces = fs::read_dir(bundles).into_iter().flatten().flatten();
    let all = namespaces.filter_map(|namespace| fs::read_dir(namespace.path()).ok()).flatten().flatten();
    let mut shims = all.filter_map(|bundle| fs::read_to_string(bundle.path().join("shim-binary-path")).ok());
    shims.any(|shim| Path::new(&shim).starts_with(version))
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
