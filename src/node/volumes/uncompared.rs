//! Keeps pods, backups and moves from the directories that `skiff restore` has not yet compared with their backups.
//!
//! Such a directory may be an old image. What a pod wrote there would be lost when the user then takes the backup.
//! A backup of it would pass for the newest state, and a move would take it to a node that does not hold it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

use crate::volume_dir::if_exists;

/// `skiff restore` keeps its record in this file of the data directory, until it has succeeded.
pub const RESTORE_RECORD: &str = "server/restored-from.json";

/// The part of the record that the kubelet reads.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Uncompared {
    pub held_paths: BTreeSet<PathBuf>,
}

/// Fails if the directory is held.
pub fn check(data_dir: &Path, path: &Path) -> io::Result<()> {
    let why = "the directory may be older than its backups, and waits for `skiff restore --step volumes`";
    if is_held(data_dir, path)? { Err(io::Error::other(why)) } else { Ok(()) }
}

fn is_held(data_dir: &Path, path: &Path) -> io::Result<bool> {
    let file = data_dir.join(RESTORE_RECORD);
    let Some(json) = if_exists(fs::read(&file))? else { return Ok(false) };
    let record: Uncompared = serde_json::from_slice(&json).map_err(|error| {
        io::Error::other(format!("{} is damaged ({error}): remove it to use the directory as it is", file.display()))
    })?;
    Ok(record.held_paths.contains(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listed_directory_is_held_and_a_damaged_record_frees_none() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("server")).unwrap();
        assert!(!is_held(dir.path(), Path::new("/v/a")).unwrap());

        for (record, expected) in [
            (r#"{"node": "of-0.4.0"}"#, Some(false)),
            (r#"{"heldPaths": ["/v/a/"]}"#, Some(true)),
            (r#"{"heldPaths": ["/v/ab"]}"#, Some(false)),
            (r#"{"heldPa"#, None),
        ] {
            fs::write(dir.path().join(RESTORE_RECORD), record).unwrap();
            assert_eq!(is_held(dir.path(), Path::new("/v/a")).ok(), expected, "{record}");
        }
    }
}
