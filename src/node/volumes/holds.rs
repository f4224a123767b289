//! Records on disk of what has to be undone for a pod's volumes: a publication, an iSCSI session, a mounted device.
//!
//! A record is written before the step that it describes, and removed after that has been undone. All steps are
//! idempotent, so after a crash or a power cut the kubelet goes on from the records, also for pods that the API no longer
//! has. Whether other pods need a disk is read from their records too: nothing is counted in memory.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::sync::OwnedMutexGuard;

use super::ownership::{self, Owner};
use super::remote::iscsi::Lun;
use super::volume_dir::if_exists;
use super::{VolumeError, blocking, mounts};
use crate::context::Context;
use crate::csi::publish::Publication;
use skiff_base::hex::hex;

/// In the pod's directory.
const DIR: &str = "held-volumes";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Hold {
    /// The mount point for the pod.
    pub target: PathBuf,
    pub backing: Backing,
    pub progress: Progress,
    /// Whether the pod takes part in a mount or session that all pods of the node share.
    pub is_staged: bool,
    /// Its name in the node's `volumesInUse`.
    pub in_use: Option<String>,
    /// The claim's capacity that this node's mount is known to have. Kept only for claims that several nodes can mount.
    pub capacity: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Backing {
    Csi(Publication),
    Nfs,
    Iscsi { lun: Lun, mount: PathBuf },
    Device { mount: PathBuf },
}

/// The last step that may have had an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Progress {
    /// Nothing needs a driver to undo it.
    Claimed,
    Staging,
    Staged,
    Publishing,
    /// Published, and `fsGroup` is applied.
    Ready,
}

/// A hold, and the lock of its disk.
pub struct Held {
    pub hold: Hold,
    /// Whether the volume was set up and still mounted when this was opened.
    pub is_ready: bool,
    file: PathBuf,
    pods: PathBuf,
    lock: Arc<OwnedMutexGuard<()>>,
}

impl Hold {
    /// Equal for holds whose operations must not overlap.
    fn lock_name(&self) -> String {
        match &self.backing {
            Backing::Csi(publication) => publication.id().to_string(),
            Backing::Nfs => self.target.display().to_string(),
            Backing::Iscsi { lun, .. } => lun.iqn.clone(),
            Backing::Device { mount } => mount.display().to_string(),
        }
    }

    /// What the pods of the node share.
    fn staging_path(&self) -> Option<&Path> {
        match &self.backing {
            Backing::Csi(publication) => Some(&publication.staging_path),
            Backing::Nfs => None,
            Backing::Iscsi { mount, .. } | Backing::Device { mount } => Some(mount),
        }
    }

    fn is_mounted(&self) -> io::Result<bool> {
        Ok(self.progress == Progress::Ready && mounts::is_mounted(&self.target)?)
    }
}

impl Held {
    /// The hold of a pod for `entry`, a new one unless there is a record. Writes nothing for a new one.
    pub async fn open(
        ctx: &Context,
        pod: &str,
        entry: &str,
        target: &Path,
        backing: Backing,
    ) -> Result<Self, VolumeError> {
        let new = Hold {
            target: target.to_owned(),
            backing,
            progress: Progress::Claimed,
            is_staged: false,
            in_use: None,
            capacity: None,
        };
        // The name of a PersistentVolume can be as long as that of a file.
        let file = ctx.paths.pod(pod).join(DIR).join(format!("{}.json", hex(&Sha256::digest(entry)[..16])));
        let mut held = Self::lock(ctx, file, new.clone()).await?;

        // An inline volume that has the name of a PersistentVolume of the same pod.
        if held.hold.lock_name() != new.lock_name() {
            return Err(VolumeError::NameInUse);
        }
        if !held.is_ready {
            held.retract(Progress::Ready, Progress::Publishing).await?;
        }
        Ok(held)
    }

    /// Reads the record under the lock. `hold` stands for a missing one.
    pub async fn lock(ctx: &Context, file: PathBuf, hold: Hold) -> Result<Self, VolumeError> {
        let lock = Arc::new(ctx.volume_locks.lock(&hold.lock_name()).await);
        let (is_ready, hold) = blocking(&file, move |file| {
            let hold = read(file)?.unwrap_or(hold);
            Ok((hold.is_mounted()?, hold))
        })
        .await?;
        Ok(Self { hold, is_ready, file, pods: ctx.paths.pods(), lock })
    }

    /// Runs blocking work that keeps the lock even if its caller is cancelled.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let lock = self.lock.clone();
        skiff_base::service::Scope::blocking(move || (work(), lock).0).await
    }

    /// Applies `fsGroup`. That can take minutes, in which the disk must not be detached.
    pub(super) async fn give_to_group(&self, owner: Option<Owner>) -> Result<(), VolumeError> {
        let Some(owner) = owner else { return Ok(()) };
        let path = self.hold.target.clone();
        self.run(move || ownership::give_at(&path, owner).map_err(|source| VolumeError::Io { path, source })).await
    }

    pub async fn advance(&mut self, progress: Progress) -> Result<(), VolumeError> {
        self.hold.progress = self.hold.progress.max(progress);
        self.hold.is_staged |= progress == Progress::Staged;
        self.save().await
    }

    /// Goes back to `to` if the last step is `from`.
    pub(crate) async fn retract(&mut self, from: Progress, to: Progress) -> Result<(), VolumeError> {
        if self.hold.progress != from {
            return Ok(());
        }
        self.hold.progress = to;
        self.save().await
    }

    pub(crate) async fn set_unpublished(&mut self) -> Result<(), VolumeError> {
        self.hold.progress = if self.hold.is_staged { Progress::Staged } else { Progress::Claimed };
        self.save().await
    }

    pub(crate) async fn set_capacity(&mut self, capacity: &str) -> Result<(), VolumeError> {
        self.hold.capacity = Some(capacity.to_owned());
        self.save().await
    }

    pub async fn save(&self) -> Result<(), VolumeError> {
        let file = self.file.clone();
        let json = skiff_object::tree::to_tree(&self.hold).to_string();
        let saved = self.run(move || write(&file, json.as_bytes())).await;
        saved.map_err(|source| VolumeError::Io { path: self.file.clone(), source })
    }

    pub async fn remove(self) -> Result<(), VolumeError> {
        let file = self.file.clone();
        let removed = self.run(move || skiff_base::fs::remove_if_exists(&file)).await;
        removed.map_err(|error| VolumeError::Io { path: self.file.clone(), source: error.into_parts().2 })
    }

    /// The other holds that have the same lock.
    pub async fn others(&self) -> Result<Vec<Hold>, VolumeError> {
        let all = blocking(&self.pods, all).await?.into_iter();
        let others = all.filter(|(file, hold)| *file != self.file && hold.lock_name() == self.hold.lock_name());
        Ok(others.map(|(_, hold)| hold).collect())
    }

    async fn sharers(&self) -> Result<Vec<Hold>, VolumeError> {
        let mut others = self.others().await?;
        others.retain(|other| other.is_staged && other.staging_path() == self.hold.staging_path());
        Ok(others)
    }

    pub(crate) async fn is_staged_for_others(&self) -> Result<bool, VolumeError> {
        Ok(!self.sharers().await?.is_empty())
    }

    /// Unlike [`Self::is_staged_for_others`], this is false after a reboot.
    pub(crate) async fn is_mounted_for_others(&self) -> Result<bool, VolumeError> {
        self.any_sharer(Hold::is_mounted).await
    }

    pub(super) async fn is_written_by_others(&self) -> Result<bool, VolumeError> {
        self.any_sharer(|other| Ok(other.is_mounted()? && !mounts::is_mounted_read_only(&other.target)?)).await
    }

    async fn any_sharer(&self, test: fn(&Hold) -> io::Result<bool>) -> Result<bool, VolumeError> {
        let sharers = self.sharers().await?;
        blocking(&self.pods, move |_| sharers.iter().try_fold(false, |any, other| Ok(any || test(other)?))).await
    }
}

fn write(file: &Path, json: &[u8]) -> io::Result<()> {
    let dir = file.parent().unwrap_or(file);
    if !dir.exists() {
        fs::create_dir_all(dir)?;
        // The new directories must survive a power cut too.
        dir.ancestors().skip(1).take(2).try_for_each(|parent| fs::File::open(parent)?.sync_all())?;
    }
    skiff_base::fs::write_atomic(file, json, 0o600).map_err(|error| error.into_parts().2)
}

fn read(file: &Path) -> io::Result<Option<Hold>> {
    let damaged = |error| {
        io::Error::other(format!("{} is damaged ({error}): unmount its volume by hand, then remove it", file.display()))
    };
    let Some(json) = if_exists(fs::read(file))? else { return Ok(None) };
    serde_json::from_slice(&json).map(Some).map_err(damaged)
}

/// The records in a pod's directory, with their files.
pub fn of_pod(pod: &Path) -> io::Result<Vec<(PathBuf, Hold)>> {
    let mut holds = Vec::new();
    for file in entries(&pod.join(DIR))? {
        if file.extension().is_some_and(|extension| extension == "json") {
            holds.extend(read(&file)?.map(|hold| (file, hold)));
        }
    }
    Ok(holds)
}

/// Fails if any cannot be read: it may be the one that needs a disk.
pub fn all(pods: &Path) -> io::Result<Vec<(PathBuf, Hold)>> {
    let each: io::Result<Vec<_>> = entries(pods)?.iter().map(|pod| of_pod(pod)).collect();
    Ok(each?.concat())
}

fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect(),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_cancelled_change_of_group_ends_before_the_next_operation() {
        use std::os::unix::fs::MetadataExt;

        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("a/".repeat(20))).unwrap();
        let mutex = Arc::new(tokio::sync::Mutex::new(()));
        let hold = Hold {
            target: dir.path().to_owned(),
            backing: Backing::Nfs,
            progress: Progress::Publishing,
            is_staged: false,
            in_use: None,
            capacity: None,
        };
        let lock = Arc::new(mutex.clone().lock_owned().await);
        let held = Held { hold, is_ready: false, file: PathBuf::new(), pods: PathBuf::new(), lock };
        let owner = Owner { group: dir.path().metadata().unwrap().gid(), only_on_root_mismatch: false };

        drop(futures_util::FutureExt::now_or_never(held.give_to_group(Some(owner))));
        drop(held);

        let _next = mutex.lock().await;
        assert_eq!(dir.path().metadata().unwrap().mode() & 0o2770, 0o2770);
    }
}
