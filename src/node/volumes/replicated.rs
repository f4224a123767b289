//! What pods and commands need of a node's replicated volumes. The kubelet's `replicas` runs their protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use tokio::sync::watch;

use crate::disk::Disk;
use crate::drbd::{self, Attached, CopyFiles, DrbdError, Resource, filesystem};
use crate::mirror::fence::{self, GuardError};
use crate::volume_dir::if_exists;
use crate::{VolumeError, blocking, copies, mounts, persistent};
use skiff_base::fs::{FileError, private_dir, remove_if_exists, write_atomic};
use skiff_cri::paths::Paths;
use skiff_volume_api::mirror::Unfit;
use skiff_volume_api::replicated::{files_path, mount_point, name_in};

/// A handover usually ends within this time, and the pod then gets no warning.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);
const WRITE_BACK_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether pods may mount a volume on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gate {
    Open,
    /// Only the pods that have it mounted keep it. The text says why.
    Shut(String),
    /// The volume is being taken from its pods.
    Revoked,
}

/// The gates by the name of the ReplicatedVolume. A volume without one is shut.
#[derive(Default)]
pub struct Gates(watch::Sender<BTreeMap<String, Gate>>);

/// A pod's way through a gate.
pub(crate) struct Passage {
    gates: watch::Receiver<BTreeMap<String, Gate>>,
    name: String,
    /// The name of the PersistentVolume.
    volume: String,
    is_mounted: bool,
}

/// Remembers until the next boot which copy of each volume may be attached, so that it can be detached without a server.
pub struct Attachments(PathBuf);

impl Gates {
    /// Returns whether the gate has changed.
    pub fn set(&self, name: &str, gate: Option<Gate>) -> bool {
        self.0.send_if_modified(|gates| match &gate {
            Some(gate) => gates.insert(name.to_owned(), gate.clone()).as_ref() != Some(gate),
            None => gates.remove(name).is_some(),
        })
    }

    /// Returns when `path` is in a replicated volume that is not open, and so has to be let go.
    pub async fn until_shut(&self, path: &Path) {
        let is_shut =
            |gates: &BTreeMap<String, Gate>| name_in(path).is_some_and(|it| gates.get(it) != Some(&Gate::Open));
        // This has the sender.
        drop(self.0.subscribe().wait_for(is_shut).await);
    }

    /// Returns `None` unless `path` is in a replicated volume. `entry` is the pod's mount point for it.
    pub(crate) async fn pass(&self, path: &Path, entry: &Path, volume: &str) -> Result<Option<Passage>, VolumeError> {
        let Some(name) = name_in(path) else { return Ok(None) };
        let is_mounted = blocking(entry, mounts::is_mounted).await?;
        let mut passage = Passage { gates: self.0.subscribe(), name: name.into(), volume: volume.into(), is_mounted };

        if passage.check().is_err() {
            let opened = passage.gates.wait_for(|gates| gates.get(name) == Some(&Gate::Open));
            drop(tokio::time::timeout(ADMISSION_TIMEOUT, opened).await);
            passage.is_mounted = false;
        }
        passage.check()?;
        Ok(Some(passage))
    }
}

impl Passage {
    pub(crate) fn check(&self) -> Result<(), GuardError> {
        let why = match self.gates.borrow().get(&self.name) {
            Some(Gate::Open) => return Ok(()),
            Some(Gate::Shut(_)) | None if self.is_mounted => return Ok(()),
            Some(Gate::Shut(why)) => why.clone(),
            Some(Gate::Revoked) => "this node may no longer write to it".into(),
            None => "the node has no copy of it, and `skiff volume list` names the nodes that have one".into(),
        };
        Err(GuardError::Replicated { volume: self.volume.clone(), why })
    }
}

impl Attachments {
    pub fn of(paths: &Paths) -> Self {
        Self(paths.run.join("replicas"))
    }

    /// The directory for the locks and the configurations of resources.
    pub fn dir(&self) -> &Path {
        &self.0
    }

    pub fn set(&self, name: &str, copy: Option<&CopyFiles>) -> Result<(), FileError> {
        let file = self.0.join(format!("{name}.json"));
        let Some(copy) = copy else { return remove_if_exists(&file) };
        private_dir(&self.0)?;
        write_atomic(&file, skiff_object::tree::to_tree(copy).to_string().as_bytes(), 0o600)
    }

    /// The copies by the name of their volume.
    pub fn all(&self) -> io::Result<BTreeMap<String, CopyFiles>> {
        let mut all = BTreeMap::new();
        for entry in if_exists(fs::read_dir(&self.0))?.into_iter().flatten() {
            let entry = entry?;
            if let Some(name) = entry.file_name().to_string_lossy().strip_suffix(".json") {
                all.insert(name.to_owned(), serde_json::from_slice(&fs::read(entry.path())?)?);
            }
        }
        Ok(all)
    }
}

/// The UIDs of the pods that have the volume, or are about to get it. Blocks, but not on the volume.
pub fn users(paths: &Paths, name: &str) -> io::Result<BTreeSet<String>> {
    Ok(fence::users(&paths.pods(), &files_path(name))?.into_keys().collect())
}

/// Unmounts a volume whose disk is detached, for these killed pods and for the node. Blocks.
pub fn abandon(paths: &Paths, name: &str, attached: &Attached, uids: &BTreeSet<String>) -> io::Result<()> {
    let Ok(device) = attached.path() else { return Ok(()) };
    filesystem::abandon(name, &device, &paths.pods())?;
    uids.iter().try_for_each(|uid| fence::end_use(&paths.pod(uid), &files_path(name)))
}

/// Removes the resources of a node whose skiff and pods have been killed. Erases nothing. Blocks.
pub fn detach_all(paths: &Paths) -> Result<(), DrbdError> {
    let attachments = Attachments::of(paths);
    let failed = |source| DrbdError::Io { path: attachments.0.clone(), source };
    let detach = |name: &str, files: &CopyFiles| {
        let resource = Resource::lock_after_kill(files, attachments.dir())?;
        if let Some(attached) = resource.look()? {
            write_back(name);
            resource.down(|| abandon(paths, name, &attached, &users(paths, name)?))?;
        }
        Ok(attachments.set(name, None)?)
    };

    let all = attachments.all().map_err(failed)?;
    all.iter().filter(|_| drbd::is_loaded()).map(|(name, files)| detach(name, files)).fold(Ok(()), Result::and)
}

/// Saves what pods have written without a flush. On a suspended device, the thread ends with the resource.
fn write_back(name: &str) {
    let point = mount_point(name);
    let (done, outcome) = mpsc::channel();
    #[expect(clippy::disallowed_methods, reason = "the command has no runtime")]
    std::thread::spawn(move || done.send(fs::File::open(point).map(rustix::fs::syncfs)));
    let _ = outcome.recv_timeout(WRITE_BACK_TIMEOUT);
}

/// Returns the room on the disk of `path` if the node could have a copy of this size there. Blocks.
pub fn check_fitness(path: &Path, bytes: u64) -> Result<u64, Unfit> {
    if persistent::refuses_remote_volumes() {
        return Err(Unfit::Other("a restore drill has no replicated volumes".into()));
    }
    drbd::check_host().map_err(|error| Unfit::Other(error.to_string()))?;
    check_room(path, bytes)
}

/// Returns how much a copy could take on the disk of `path` before pods are evicted, if that is at least `bytes`. Blocks.
pub fn check_room(path: &Path, bytes: u64) -> Result<u64, Unfit> {
    let found = path.ancestors().find_map(|dir| Some((dir, Disk::of(dir)?)));
    let (dir, disk) = found.ok_or_else(|| Unfit::Other(format!("cannot measure the disk of {}", path.display())))?;

    let room = disk.available_bytes.saturating_sub(copies::reserve_on(dir, &disk).bytes);
    if room < bytes { Err(Unfit::Room(room)) } else { Ok(room) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(gate: Option<Gate>, is_mounted: bool) -> bool {
        let gates = Gates::default();
        gates.set("v", gate);
        Passage { gates: gates.0.subscribe(), name: "v".into(), volume: "pv".into(), is_mounted }.check().is_ok()
    }

    #[test]
    fn only_an_open_gate_admits_a_new_pod_and_only_a_revoked_one_refuses_a_running_pod() {
        let gates = [Some(Gate::Open), Some(Gate::Shut(String::new())), None, Some(Gate::Revoked)];
        assert_eq!(gates.clone().map(|gate| verdict(gate, false)), [true, false, false, false]);
        assert_eq!(gates.map(|gate| verdict(gate, true)), [true, true, true, false]);
    }
}
