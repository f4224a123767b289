//! A restore drill: a copy that runs beside its original, and therefore leaves alone what the two share.
//!
//! A file in the data directory makes a server a drill. It is written before the restored state, and only a user deletes it.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use skiff_base::fs;
use skiff_client::volumes::Volume;
use skiff_client::volumes::coverage::Exclusion;
use skiff_client::volumes::local::{is_provisioned, path_of};
use skiff_config::ServerConfig;
use skiff_object::kind::PERSISTENT_VOLUME;
use skiff_store::{KeyRange, State};

pub(super) const NO_SPARE_MACHINE: &str = "this machine has the cluster itself: run the drill on a spare machine";
const TEXT: &str = "This server is a restore drill, and writes no snapshots or backups to the destination.\n\
                    To make it the real cluster, delete this file and restart it.\n";

pub fn marker(data_dir: &Path) -> PathBuf {
    data_dir.join("server/drill")
}

pub fn is_drill(data_dir: &Path) -> Result<bool> {
    let path = marker(data_dir);
    path.try_exists().with_context(|| format!("cannot read {}", path.display()))
}

pub(super) fn begin(data_dir: &Path) -> Result<()> {
    Ok(fs::write_atomic(&marker(data_dir), TEXT.as_bytes(), 0o600)?)
}

/// Fails if this machine has the directory of a volume that the original has provisioned, as on a share. The copy's pods
/// would write to the original's data, and its provisioner could erase it.
pub(super) fn refuse_reachable_volumes(state: &State) -> Result<()> {
    let is_of_original =
        |volume: &Volume| Exclusion::of_volume(volume) == Some(Exclusion::Shared) || is_provisioned(volume);

    let all = KeyRange::resource(&PERSISTENT_VOLUME.resource());
    let volumes = state.range(&all).filter_map(Volume::new).filter(is_of_original);
    for path in volumes.filter_map(|volume| path_of(&volume)) {
        let exists = Path::new(&path).try_exists().with_context(|| format!("cannot look for the volume {path}"))?;
        ensure!(
            !exists,
            "this machine can reach {path}, a volume of the running cluster that the drill would write to. Unmount that \
             share, mount only its folder of backups, or use another machine"
        );
    }
    Ok(())
}

/// Takes out of the settings, which may be those of the original, all that reaches beyond this machine.
pub fn restrict(config: &mut ServerConfig) {
    config.backup.schedule = None;
    config.backup.s3 = None;
    config.backup.folder = config.data_dir.join("server/snapshots");
    config.load_balancer.control_plane_vip.clear();
    config.certificates = None;
}
