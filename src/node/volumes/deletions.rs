//! Remembers the directories of deleted volumes, so that the leader can tell them from lost ones. Blocks.
//!
//! Deleting a claim gives up its old directories only if the volume still had its data. A forgotten deletion counts as
//! a loss, which erases nothing.

use std::io;
use std::path::Path;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::old_directories;
use crate::volume_dir::id_of;
use skiff_volume_api::mirror::ERASED;

/// This file is in the kubelet's directory.
const FILE: &str = "deleted-volumes.json";
const DELETIONS_MAX: usize = 1000;

/// Held while the file is rewritten.
static FILE_LOCK: Mutex<()> = Mutex::new(());

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Deletion {
    path_id: String,
    identity: String,
}

impl Deletion {
    /// Returns `None` if there is no directory at `path`.
    pub fn of(path: &Path) -> io::Result<Option<Self>> {
        Ok(old_directories::identify(path)?.map(|identity| Self { path_id: id_of(path), identity }))
    }

    /// Idempotent.
    pub fn save(&self, state: &Path) -> io::Result<()> {
        let _alone = FILE_LOCK.lock();
        let mut all = read(state)?;
        if all.contains(self) {
            return Ok(());
        }
        all.retain(|other| other.path_id != self.path_id);
        all.push(self.clone());

        let newest = serde_json::to_vec(&all[all.len().saturating_sub(DELETIONS_MAX)..])?;
        skiff_base::fs::private_dir(state)
            .and_then(|()| skiff_base::fs::write_atomic(&state.join(FILE), &newest, 0o600))
            .map_err(|error| error.into_parts().2)
    }
}

/// The identity of the directory at `path`, or else that of the last one that was deleted there, after [`ERASED`].
pub(crate) fn identify(state: &Path, path: &Path) -> io::Result<Option<String>> {
    if let Some(identity) = old_directories::identify(path)? {
        return Ok(Some(identity));
    }
    let path_id = id_of(path);
    Ok(read(state)?.into_iter().find(|it| it.path_id == path_id).map(|it| format!("{ERASED}{}", it.identity)))
}

/// The oldest first. A damaged file proves nothing.
fn read(state: &Path) -> io::Result<Vec<Deletion>> {
    let text = skiff_base::fs::read_if_exists(&state.join(FILE)).map_err(|error| error.into_parts().2)?;
    Ok(text.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use skiff_object::local_volume::{Action, LocalVolume};

    #[test]
    fn a_volume_that_was_lost_before_its_deletion_does_not_count_as_erased() {
        let root = tempfile::tempdir().unwrap();
        let state = root.path().join("state");
        let [whole, lost] = ["whole", "lost"].map(|name| root.path().join(name));
        std::fs::create_dir(&whole).unwrap();
        let identity = identify(&state, &whole).unwrap().unwrap();

        for path in [&whole, &whole, &lost] {
            let request = LocalVolume::new(Action::Delete, path.display().to_string());
            crate::provision::execute(&request, &state, &Arc::default()).unwrap();
        }

        assert_eq!(identify(&state, &whole).unwrap(), Some(format!("{ERASED}{identity}")));
        assert_eq!(identify(&state, &lost).unwrap(), None);
    }
}
