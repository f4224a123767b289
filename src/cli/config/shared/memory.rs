//! What a machine keeps of the cluster's settings on its own disk.
//!
//! With it, a machine starts without its cluster, a server knows which lines of its files are new, and `skiff snapshot`
//! finds the destination while the server is stopped.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::record::{Kept, Record};
use super::{Area, Definition, Values};
use crate::file::Settings;
use skiff_base::fs;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Memory {
    /// The values that a server has last used, or that an agent or a witness has last received.
    pub values: Values,
    /// The server's own values, as the cluster has last accepted them.
    pub given: Option<Values>,
    /// The server has run an earlier release, and the cluster has not accepted its values yet.
    pub is_upgraded: bool,
    pub kept: Kept,
    /// `skiff restore` has left these values for the cluster.
    pub restored: Values,
    /// The cluster's record, and the fingerprint of its encrypted form. Decrypting would slow down each start.
    pub record: (String, Record),
}

impl Memory {
    /// `own_dir` is the part of the data directory for the machine's role. `None` means that there is no such file.
    pub fn read(own_dir: &Path) -> Result<Option<Self>> {
        let path = path(own_dir);
        // Also false for users without access to the directory, who may still run `skiff check`.
        if !path.exists() {
            return Ok(None);
        }
        let text = fs::read_if_exists(&path)?.unwrap_or_default();
        // The parser's message may quote a secret.
        serde_json::from_str(&text).ok().map(Some).with_context(|| format!("{} is damaged", path.display()))
    }

    /// A damaged file counts as none, because the cluster has the settings.
    pub fn read_or_warn(own_dir: &Path, warnings: &mut Vec<String>) -> Option<Self> {
        Self::read(own_dir).inspect_err(|error| warnings.push(format!("{error:#}"))).ok().flatten()
    }

    pub fn write(&self, own_dir: &Path) -> Result<()> {
        Ok(fs::write_atomic(&path(own_dir), &serde_json::to_vec(self)?, 0o600)?)
    }

    /// Returns the values that a server with the values `given` will use, as far as it knows without its store.
    pub fn expected(&self, given: &Values) -> Values {
        let before = self.given.clone().unwrap_or_default();
        let is_removed = |name: &str| given.get(name).is_empty() && before.get(name) == self.values.get(name);
        self.with_edits(self.values.filtered(|name| !is_removed(name)), given)
    }

    /// Puts the cluster's settings of backups into those that a command has found in the server's files.
    ///
    /// No value counts as removed, because a command does not see the flags of a server that was started by hand.
    pub(crate) fn update_backup_settings(&self, settings: &mut Settings) {
        let is_of_backups = |name: &str| Definition::named(name).is_some_and(|it| it.area == Area::Backups);
        let written = Values(settings.clone()).filtered(is_of_backups);
        // The command reports a file that it needs and cannot read.
        let Ok(given) = Values::capture(&written.0) else { return };

        settings.retain(|name, _| !is_of_backups(name));
        settings.extend(self.with_edits(self.values.clone(), &given).filtered(is_of_backups).0);
    }

    fn with_edits(&self, mut values: Values, given: &Values) -> Values {
        values.0.extend(self.restored.0.clone());
        values.0.extend(given.filtered(|name| self.given.iter().all(|it| it.get(name) != given.get(name))).0);
        values.0.retain(|_, values| !values.is_empty());
        values
    }
}

impl std::fmt::Debug for Memory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Memory").field(&self.values).finish()
    }
}

fn path(own_dir: &Path) -> PathBuf {
    own_dir.join("settings.json")
}
