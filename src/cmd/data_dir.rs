//! Opens the data directory, and keeps other users of the machine out of it.
//!
//! A directory that existed keeps its mode: it may be the mount point of a disk with other uses, and
//! `--write-kubeconfig-mode` may share the kubeconfig in it. So its parts are closed one by one, at every start.

use std::path::Path;

use anyhow::{Context, Result};

use skiff_base::fs;

/// The record of crashes, which may be deleted at any time.
pub const CRASHES: &str = "crashes";

/// Comes before anything else writes to the directory, and refuses one of a later release.
pub fn open(data_dir: &Path) -> Result<()> {
    skiff_host::format::check(data_dir)?;
    skiff_host::note_older_files(data_dir)
}

/// Creates the directory if it is missing, and migrates it. `part` is `server` or `agent`, which is created too.
pub fn prepare(data_dir: &Path, part: &str) -> Result<()> {
    fs::private_dir(&data_dir.join(part)).context("cannot create --data-dir")?;
    skiff_host::format::migrate(data_dir)?;

    // `storage` has the volumes of class local-path, which are writable for everybody.
    let parts = ["server", "agent", "storage"].map(|name| data_dir.join(name));
    for path in parts.iter().filter(|path| path.is_dir()) {
        fs::restricted_dir(path, 0o700).context("other users of this machine could read Secrets")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_parts_of_an_open_directory_are_closed() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["", "agent", "storage", "photos"] {
            std::fs::create_dir_all(dir.path().join(name)).unwrap();
            std::fs::set_permissions(dir.path().join(name), PermissionsExt::from_mode(0o755)).unwrap();
        }

        prepare(dir.path(), "server").unwrap();
        let mode = |name: &str| dir.path().join(name).metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(["server", "agent", "storage"].map(mode), [0o700; 3]);
        assert_eq!(["", "photos"].map(mode), [0o755; 2]);
    }
}
