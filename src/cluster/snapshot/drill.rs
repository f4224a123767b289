//! A restore drill: a copy that runs beside its original, and therefore leaves alone what the two share.
//!
//! A file in the data directory makes a server a drill. It is written before the restored state, and only a user deletes it.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use skiff_base::fs;
use skiff_config::ServerConfig;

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

/// Takes out of the settings, which may be those of the original, all that reaches beyond this machine.
pub fn restrict(config: &mut ServerConfig) {
    config.backup.schedule = None;
    config.backup.s3 = None;
    config.backup.folder = config.data_dir.join("server/snapshots");
    config.load_balancer.control_plane_vip.clear();
    config.certificates = None;
}
