//! A restore drill: a copy that runs beside its original, and therefore leaves alone what the two share.
//!
//! A file in the data directory makes a server a drill. It is written before the restored state, and only a user deletes it.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::remote;
use super::restore::Purpose;
use skiff_base::service::Scope;
use skiff_base::{fs, mounts};
use skiff_client::volumes::Volume;
use skiff_client::volumes::local::{is_provisioned, path_of};
use skiff_object::kind::PERSISTENT_VOLUME;
use skiff_store::{Command, KeyRange, Outcome, State, Store};

pub(super) const NO_SPARE_MACHINE: &str = "this machine has the cluster itself: run the drill on a spare machine";
const TEXT: &str = "This server is a restore drill, and writes no snapshots or backups to the destination.\n\
                    To make it the real cluster, delete this file and restart it.\n";
const NO_MOUNTS: &str = "cannot read the table of mounts";
/// An automounter mounts a share only when somebody looks at it.
const LOOK_PERIOD_MS: u16 = 1_000;

/// A line of the marker.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct OriginalVolume {
    path: String,
    /// The mount that had no such directory when the drill began.
    mount: Option<Mount>,
}

/// Tells a mount from another at the same point. The device is left out, because its number may change with a reboot.
#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Mount {
    point: PathBuf,
    source: String,
    /// Differs between the folders of one file system.
    root_inode: u64,
}

pub fn marker(data_dir: &Path) -> PathBuf {
    data_dir.join("server/drill")
}

pub fn is_drill(data_dir: &Path) -> Result<bool> {
    let path = marker(data_dir);
    path.try_exists().with_context(|| format!("cannot read {}", path.display()))
}

/// The marker lists the original's volumes, for [`refuse_returned_shares`].
pub(super) fn begin(data_dir: &Path, state: &State) -> Result<()> {
    let table = mounts::read().context(NO_MOUNTS)?;
    let mut text = TEXT.to_owned();
    for path in provisioned_paths(state) {
        let mount = mount_of(&table, &path);
        text += &serde_json::to_string(&OriginalVolume { path, mount })?;
        text.push('\n');
    }
    Ok(fs::write_atomic(&marker(data_dir), text.as_bytes(), 0o600)?)
}

/// Gives the volumes back to their drivers if the server was a drill. A server that is no drill calls it before it serves.
pub async fn end(store: &Store) -> Result<()> {
    // With other members, this server may have joined a drill.
    if !store.is_alone() {
        return Ok(());
    }

    for (object, payload) in remote::renamed(&store.state(), Purpose::Recovery)? {
        let key = object.key();
        let outcome = store.propose(Command::update(key.clone(), object.revision(), payload)).await;
        let outcome = outcome.with_context(|| format!("cannot write {key}"))?;
        ensure!(matches!(outcome, Outcome::Committed { .. }), "{key} has changed");
    }
    Ok(())
}

/// Fails if this machine has the directory of a volume that the original has provisioned, as on a share. The copy's pods
/// would write to the original's data, and its provisioner could erase it.
pub(super) fn refuse_reachable_volumes(state: &State) -> Result<()> {
    for path in provisioned_paths(state) {
        ensure!(!exists(&path)?, reachable_message(&path));
    }
    Ok(())
}

/// As [`refuse_reachable_volumes`], at each start. A directory on the same mount as at the restore is the drill's own.
pub fn refuse_returned_shares(data_dir: &Path) -> Result<()> {
    let text = fs::read_if_exists(&marker(data_dir))?.unwrap_or_default();
    for line in text.lines().filter(|line| line.starts_with('{')) {
        let volume: OriginalVolume = serde_json::from_str(line).context("the file server/drill is damaged")?;
        // In this order, since looking at a path may mount it.
        let is_foreign = exists(&volume.path)?
            && mount_of(&mounts::read().context(NO_MOUNTS)?, &volume.path).is_none_or(|now| Some(now) != volume.mount);
        ensure!(!is_foreign, reachable_message(&volume.path));
    }
    Ok(())
}

/// Repeats [`refuse_returned_shares`] whenever something is mounted, until it fails. The server has to end at once then.
pub async fn guard_against_shares(data_dir: &Path) -> Result<!> {
    let watch = Arc::new(mounts::Watch::open().context(NO_MOUNTS)?);
    loop {
        let watch = watch.clone();
        let data_dir = data_dir.to_owned();
        Scope::blocking(move || {
            watch.wait(LOOK_PERIOD_MS).context(NO_MOUNTS)?;
            refuse_returned_shares(&data_dir)
        })
        .await?;
    }
}

pub(super) fn provisioned_volumes(state: &State) -> Vec<Volume> {
    let all = KeyRange::resource(&PERSISTENT_VOLUME.resource());
    state.range(&all).filter_map(Volume::new).filter(is_provisioned).collect()
}

fn provisioned_paths(state: &State) -> Vec<String> {
    provisioned_volumes(state).iter().filter_map(|it| path_of(it)).collect()
}

fn exists(path: &str) -> Result<bool> {
    Path::new(path).try_exists().with_context(|| format!("cannot look for the volume {path}"))
}

/// The mount on which `path` is, or would be created.
fn mount_of(table: &str, path: &str) -> Option<Mount> {
    let real = Path::new(path).ancestors().find_map(|dir| dir.canonicalize().ok())?;
    let mount = mounts::containing(table, &real)?;
    let root_inode = mount.point.metadata().ok()?.ino();
    Some(Mount { point: mount.point, source: mount.source.to_owned(), root_inode })
}

fn reachable_message(path: &str) -> String {
    format!(
        "this machine can reach {path}, a volume of the running cluster that the drill would write to. Unmount that share \
         and remove it from /etc/fstab, mount only its folder of backups, or use another machine"
    )
}
