//! Keeps pods from a provisioned directory that is being moved, was moved, or is lost.
//!
//! A fence is a file with the IDs of the operations that have set it. A pod that uses the directory has a file in its own
//! directory until its containers have stopped. Both are written under the directory's lock, each only without the other.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::context::Context;
use crate::volume_dir::{id_of, if_exists};
use crate::wanted::{Source, Wanted};
use crate::{VolumeError, blocking, local, mount_points, old_directories, operations, uncompared};
use skiff_client::volumes::PROVISIONED_BY;
use skiff_client::volumes::local::PROVISIONER;
use skiff_object::kind::PERSISTENT_VOLUME;
use skiff_object::{Tree, TreePath};
use skiff_pod::spec::NodePod;
use skiff_volume_api::backups::HELD;
use skiff_volume_api::mirror::Fence;
use skiff_volume_api::replicated::name_in;

/// In the kubelet's directory.
const DIR: &str = "volume-fences";
/// In the pod's directory. Each file has the name of the pod.
const USES_DIR: &str = "local-volumes";

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum GuardError {
    #[error("PV {volume} is being moved or restored ({holder}): the pod starts when that has ended")]
    Held { volume: String, holder: String },
    #[error(
        "PV {volume} is fenced for a move or a restore: the pod starts when a server confirms that its data is here"
    )]
    Fenced { volume: String },
    #[error(
        "the directory {} of PV {volume} is missing: mount its disk, get its data back with \
         `skiff volume restore`, or create the directory to start without the data",
        path.display()
    )]
    Lost { volume: String, path: PathBuf },
    #[error("the replicated PV {volume} is not available on this node: {why}")]
    Replicated { volume: String, why: String },
}

/// Lets the pod have the PersistentVolume, or says why not.
pub(crate) async fn admit(ctx: &Context, pod: &NodePod, volume: &Tree, wanted: &mut Wanted) -> Result<(), VolumeError> {
    check_hold(volume)?;
    let is_replicated = matches!(&wanted.source, Source::Local { path, .. } if name_in(path).is_some());
    if annotation(volume, PROVISIONED_BY) != Some(PROVISIONER) && !is_replicated {
        // An administrator may have written this volume to get an old directory back.
        if let Source::HostPath { path, .. } | Source::Local { path, .. } = &wanted.source {
            let state = ctx.paths.kubelet.clone();
            blocking(path, move |path| old_directories::keep_within(&state, path)).await?;
        }
        return Ok(());
    }
    let path = match &mut wanted.source {
        Source::HostPath { path, kind } => {
            // The provisioner has created it. Another would be empty.
            *kind = kind.replace("DirectoryOrCreate", "Directory");
            path.clone()
        }
        Source::Local { path, .. } => path.clone(),
        Source::Nfs(_) | Source::Iscsi(_) | Source::Csi(_) => return Ok(()),
    };

    let entry = ctx.paths.volume(pod.uid(), local::PLUGIN, &wanted.name);
    let gate = ctx.replicated.pass(&path, &entry, &wanted.name).await?;

    let lock = operations::lock(ctx, &path).await;
    let state = ctx.paths.kubelet.clone();
    let is_fenced = blocking(&path, move |path| Ok(!holders(&state, path)?.is_empty())).await?;
    if is_fenced {
        // An operation holds the volume before it sets the fence. So only what is read after the fence tells that it is gone.
        let current = ctx.client.get_current(&PERSISTENT_VOLUME, "", &wanted.name).await;
        if !current.is_ok_and(|current| is_released(volume, &current.tree())) {
            return Err(GuardError::Fenced { volume: wanted.name.clone() }.into());
        }
        ctx.volume_mirrors.forget_last_pass(&path);
    }

    let state = ctx.paths.kubelet.clone();
    let pod_dir = ctx.paths.pod(pod.uid());
    let pod_name = format!("{}/{}", pod.namespace(), pod.name());
    let data_dir = ctx.paths.data_dir().to_owned();
    let volume = wanted.name.clone();
    let entered = blocking(&path, move |path| {
        let _alone = lock;
        // After the restore of a snapshot, the volume may name its old directory again.
        old_directories::keep_within(&state, path)?;
        if is_lost(path, &entry)? {
            return Ok(Err(GuardError::Lost { volume, path: path.to_owned() }));
        }
        uncompared::check(&data_dir, path)?;

        remove(&state, path)?;
        // Earlier versions have recorded none, and an administrator may have moved the directory to another disk.
        mount_points::note(&state, path);
        record_use(&pod_dir, &pod_name, path).map(Ok)
    });
    entered.await??;

    // Whoever shuts the gate looks for the records of use afterwards, so one of the two sees the other.
    Ok(gate.map_or(Ok(()), |gate| gate.check())?)
}

/// Whether the source of a container's mount is the directory, a part of it, or its entry in a pod's directory. Blocks.
pub fn shows(source: &Path, path: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|meta| (meta.dev(), meta.ino()));
    // No other source is looked at, since it may be on a dead mount.
    let is_entry = source.parent().is_some_and(|parent| parent.ends_with(local::PLUGIN));
    source.starts_with(path) || (is_entry && identity(source).is_some_and(|found| Some(found) == identity(path)))
}

/// The mount at a running pod's `entry` may still have a disk that the path has lost.
fn is_lost(path: &Path, entry: &Path) -> io::Result<bool> {
    let is_there = path.try_exists()? || (entry.try_exists()? && crate::mounts::is_mounted(entry)?);
    Ok(!is_there)
}

fn check_hold(volume: &Tree) -> Result<(), GuardError> {
    match annotation(volume, HELD) {
        Some(holder) => Err(GuardError::Held { volume: volume.text("metadata.name").into(), holder: holder.into() }),
        None => Ok(()),
    }
}

/// Whether the volume is free, and still where `admitted` has it.
fn is_released(admitted: &Tree, current: &Tree) -> bool {
    check_hold(current).is_ok() && admitted.at("spec") == current.at("spec")
}

fn annotation<'a>(volume: &'a Tree, name: &str) -> Option<&'a str> {
    volume.map("metadata.annotations").and_then(|all| all.get(name)).and_then(Tree::as_str)
}

fn record_use(pod_dir: &Path, pod_name: &str, path: &Path) -> io::Result<()> {
    let file = pod_dir.join(USES_DIR).join(id_of(path));
    if file.try_exists()? {
        return Ok(());
    }
    // Not synced: no container survives a power cut, and the next start comes here again.
    fs::create_dir_all(pod_dir.join(USES_DIR))?;
    fs::write(file, pod_name)
}

/// For when no container of the pod can run any more.
pub(crate) fn end_uses(pod_dir: &Path) -> io::Result<()> {
    let uses = pod_dir.join(USES_DIR);
    if uses.exists() { crate::mounts::remove_all(&uses) } else { Ok(()) }
}

/// The pods that have the directory, as `NAMESPACE/NAME` by their UIDs.
pub(crate) fn users(pods_dir: &Path, path: &Path) -> io::Result<BTreeMap<String, String>> {
    let mut users = BTreeMap::new();
    for pod in if_exists(fs::read_dir(pods_dir))?.into_iter().flatten() {
        let pod = pod?;
        match fs::read_to_string(pod.path().join(USES_DIR).join(id_of(path))) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => (),
            name => drop(users.insert(pod.file_name().to_string_lossy().into_owned(), name?)),
        }
    }
    Ok(users)
}

/// For when the pod has neither a process nor a mount of the directory.
pub(crate) fn end_use(pod_dir: &Path, path: &Path) -> io::Result<()> {
    if_exists(fs::remove_file(pod_dir.join(USES_DIR).join(id_of(path)))).map(drop)
}

pub(super) fn set(state: &Path, pods_dir: &Path, path: &Path, id: &str) -> io::Result<Fence> {
    let pods = Vec::from_iter(users(pods_dir, path)?.into_values());
    if !pods.is_empty() {
        return Ok(Fence::InUse { pods });
    }

    let mut ids = holders(state, path)?;
    if !ids.iter().any(|holder| holder == id) {
        ids.push(id.to_owned());
        write(state, path, &ids)?;
    }
    Ok(Fence::Set)
}

pub(super) fn lift(state: &Path, path: &Path, id: &str) -> io::Result<()> {
    let mut ids = holders(state, path)?;
    ids.retain(|holder| holder != id);
    if ids.is_empty() { remove(state, path) } else { write(state, path, &ids) }
}

/// Durably: a fence that came back after a pod has written would vouch for an old copy.
pub(crate) fn remove(state: &Path, path: &Path) -> io::Result<()> {
    match if_exists(fs::remove_file(file_of(state, path)))? {
        Some(()) => fs::File::open(state.join(DIR))?.sync_all(),
        None => Ok(()),
    }
}

pub(super) fn holders(state: &Path, path: &Path) -> io::Result<Vec<String>> {
    let Some(bytes) = if_exists(fs::read(file_of(state, path)))? else { return Ok(Vec::new()) };
    // A damaged file still is a fence, of no operation.
    Ok(serde_json::from_slice(&bytes).unwrap_or_else(|_| vec![String::new()]))
}

fn write(state: &Path, path: &Path, ids: &[String]) -> io::Result<()> {
    let bytes = serde_json::to_vec(ids)?;
    skiff_base::fs::private_dir(&state.join(DIR))
        .and_then(|()| skiff_base::fs::write_atomic(&file_of(state, path), &bytes, 0o600))
        .map_err(|error| error.into_parts().2)?;
    fs::File::open(state)?.sync_all()
}

fn file_of(state: &Path, path: &Path) -> PathBuf {
    state.join(DIR).join(id_of(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn a_fence_waits_for_the_pods_and_stays_until_all_its_operations_lift_it() {
        let state = tempfile::tempdir().unwrap();
        let state = state.path();
        let pods = state.join("pods");
        let marked = Path::new("/volumes/./v");

        record_use(&pods.join("uid"), "shop/db", Path::new("/volumes/v")).unwrap();
        assert_eq!(set(state, &pods, marked, "a").unwrap(), Fence::InUse { pods: vec!["shop/db".into()] });
        assert!(holders(state, marked).unwrap().is_empty());

        end_uses(&pods.join("uid")).unwrap();
        for id in ["a", "b", "a"] {
            assert_eq!(set(state, &pods, marked, id).unwrap(), Fence::Set);
        }
        lift(state, marked, "a").unwrap();
        assert_eq!(holders(state, marked).unwrap(), ["b"]);
        lift(state, marked, "b").unwrap();
        assert!(holders(state, marked).unwrap().is_empty());
    }

    #[test]
    fn an_empty_mount_point_does_not_replace_a_missing_directory() {
        let dir = tempfile::tempdir().unwrap();
        let [volume, entry] = ["volume", "entry"].map(|name| dir.path().join(name));
        assert!(is_lost(&volume, &entry).unwrap());
        fs::create_dir(&entry).unwrap();
        assert!(is_lost(&volume, &entry).unwrap());
        fs::create_dir(&volume).unwrap();
        assert!(!is_lost(&volume, &entry).unwrap());
    }

    #[test]
    fn only_a_free_volume_at_the_same_place_lifts_a_fence() {
        let free = json!({"spec": {"hostPath": {"path": "/volumes/old"}}});
        let moved = json!({"spec": {"hostPath": {"path": "/volumes/new"}}});
        let mut held = free.clone();
        held["metadata"] = json!({"name": "pv", "annotations": {HELD: "move"}});

        assert!(is_released(&free, &free));
        assert!(!is_released(&free, &moved) && !is_released(&free, &held));
        assert_eq!(check_hold(&held), Err(GuardError::Held { volume: "pv".into(), holder: "move".into() }));
    }
}
