//! The hashes of the join tokens that this server has stopped accepting.
//!
//! The store lists retired tokens too, but a restored store may be older than a rotation, while `--token` still has the old value.

use std::collections::BTreeSet;
use std::path::Path;

use skiff_base::fs::{self, FileError};
use skiff_security::join::hash;

/// Beside the file `token`.
const FILE: &str = "retired-tokens";
/// Agent tokens are hashed with this prefix, so that retiring one does not affect a server token with the same secret.
const AGENT_PREFIX: &str = "agent\n";

pub(crate) fn contains(folder: &Path, secret: &str) -> Result<bool, FileError> {
    Ok(read(folder)?.contains(&hash(secret)))
}

pub(super) fn contains_agent(folder: &Path, secret: &str) -> Result<bool, FileError> {
    contains(folder, &format!("{AGENT_PREFIX}{secret}"))
}

/// Adds the secrets of retired agent tokens. They never leave the list.
pub(super) fn add_agents(folder: &Path, retired: &[String]) -> Result<(), FileError> {
    let prefixed: Vec<_> = retired.iter().map(|secret| format!("{AGENT_PREFIX}{secret}")).collect();
    add(folder, &prefixed, "")
}

/// Adds the secrets `retired`. A rotation may go back to an earlier token, so `current` leaves the list.
pub(super) fn add(folder: &Path, retired: &[String], current: &str) -> Result<(), FileError> {
    let before = read(folder)?;
    let mut hashes = before.clone();
    hashes.extend(retired.iter().map(|secret| hash(secret)));
    hashes.remove(&hash(current));
    if hashes == before {
        return Ok(());
    }

    let text: String = hashes.iter().flat_map(|hash| [hash, "\n"]).collect();
    fs::write_atomic(&folder.join(FILE), text.as_bytes(), 0o600)
}

fn read(folder: &Path) -> Result<BTreeSet<String>, FileError> {
    let text = fs::read_if_exists(&folder.join(FILE))?.unwrap_or_default();
    Ok(text.lines().map(str::to_owned).collect())
}
