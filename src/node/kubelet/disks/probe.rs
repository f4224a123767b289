//! Asks a file system whether it would take a write, and writes nothing. Blocks, on a hung disk for ever.
//!
//! The flags of a mount do not tell: after an error, ext4 refuses writes and stays `rw`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use skiff_base::mounts;

/// The probe's file has this name, and stays empty.
const FILE: &str = ".skiff-probe";
/// No directory has this name.
const MISSING: &str = ".skiff-no-such-directory";

/// Probes a directory of skiff's own. An empty flush makes the probe reach the device.
pub fn with_file(dir: &Path) -> io::Result<()> {
    let probe = || {
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(dir.join(FILE))?;
        rustix::io::write(&file, &[])?;
        file.sync_data()
    };
    probe().or_else(ignore_harmless)
}

/// Probes a directory in which nothing may be created. An idle disk is not woken.
pub fn without_file(dir: &Path) -> io::Result<()> {
    // The kernel asks for the right to write before it looks for the name.
    fs::remove_dir(dir.join(MISSING)).or_else(ignore_harmless)?;
    File::open(dir).and_then(|dir| dir.sync_all()).or_else(ignore_harmless)
}

/// Returns the number of the device that `dir` is on.
pub fn device_of(dir: &Path) -> Option<u64> {
    Some(dir.metadata().ok()?.dev())
}

/// Counts the writes that a block device has completed. It does not block.
///
/// Reads are no sign of progress, since they go on while a file system is stuck or a card takes no writes.
pub fn completed_writes(device: u64) -> Option<u64> {
    let stat = fs::read_to_string(format!("/sys/dev/block/{}/stat", mounts::device_number(device))).ok()?;
    stat.split_whitespace().nth(4)?.parse().ok()
}

/// Only these errors say that the file system has failed. A full one is a matter for eviction.
fn ignore_harmless(error: io::Error) -> io::Result<()> {
    use rustix::io::Errno;
    let is_failure = error.kind() == ErrorKind::ReadOnlyFilesystem
        || matches!(
            Errno::from_io_error(&error),
            Some(Errno::IO | Errno::UCLEAN | Errno::BADMSG | Errno::NODEV | Errno::NXIO)
        );
    if is_failure { Err(error) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_healthy_or_missing_directory_has_not_failed_and_gets_no_data() {
        let dir = tempfile::tempdir().unwrap();
        without_file(dir.path()).unwrap();
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
        with_file(dir.path()).unwrap();
        assert_eq!(dir.path().join(FILE).metadata().unwrap().len(), 0);
        with_file(&dir.path().join("missing")).unwrap();
    }
}
