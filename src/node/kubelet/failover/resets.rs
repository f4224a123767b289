//! Keeps a machine out of a loop of resets.
//!
//! A machine that hangs cannot record its reset. So each boot that guards pods is recorded in advance, and the record
//! is removed when the machine has run for an hour or skiff has given its lease back.

use std::io;
use std::path::Path;
use std::time::Duration;

use skiff_base::fs;

/// This file in the kubelet's directory has one boot ID on each line.
pub const FILE: &str = "guarded-boots";
pub const STABLE_AFTER: Duration = Duration::from_secs(3600);
const SHORT_BOOTS_MAX: usize = 3;

/// Records this boot. Fails if too many boots before it have ended early.
pub fn admit(file: &Path, boot_id: &str) -> io::Result<()> {
    let boots = fs::read_if_exists(file).map_err(io::Error::other)?.unwrap_or_default();
    if boots.lines().any(|known| known == boot_id) {
        return Ok(());
    }
    if boots.lines().count() >= SHORT_BOOTS_MAX {
        return Err(io::Error::other(format!(
            "the machine was reset or lost its power {SHORT_BOOTS_MAX} times in a row; wait until it has run for an hour, \
             or remove {}",
            file.display()
        )));
    }
    fs::write_atomic(file, format!("{boots}{boot_id}\n").as_bytes(), 0o600).map_err(io::Error::other)
}

pub fn forget(file: &Path) {
    // If the file stays, the node only stops guarding its pods earlier.
    let _ = fs::remove_if_exists(file);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fourth_short_boot_in_a_row_guards_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(FILE);
        let admitted = ["a", "a", "b", "c", "c", "d", "e"].map(|boot| admit(&file, boot).is_ok());
        assert_eq!(admitted, [true, true, true, true, true, false, false]);

        forget(&file);
        assert!(admit(&file, "e").is_ok());
    }
}
