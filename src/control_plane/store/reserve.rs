//! Reserves disk space for starting on a full disk: the log must be able to create a file before reads can continue.

use std::io;
use std::path::Path;

use super::files::Disk;

/// A log file with its name and first bytes takes one or two blocks.
const RESERVE_BYTES: usize = 128 << 10;

/// Reserves the space if possible; otherwise the next start tries again.
pub(super) fn keep(disk: &dyn Disk, path: &Path) {
    let is_there = || disk.open(path, false).and_then(|file| file.size()).is_ok_and(|len| len >= RESERVE_BYTES as u64);
    if is_there() {
        return;
    }
    if let Err(error) = write(disk, path) {
        let _ = disk.remove(path); // an incomplete file is useless
        tracing::debug!(%error, "cannot reserve disk space for starting on a full disk");
    }
}

/// Releases the reserved space; returns whether there was any.
pub(super) fn spend(disk: &dyn Disk, path: &Path) -> bool {
    disk.remove(path).is_ok()
}

fn write(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let (file, bytes) = (disk.create(path)?, vec![0; RESERVE_BYTES]);
    let mut written = 0;
    while written < bytes.len() {
        match file.write_at(&bytes[written..], written as u64)? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            some => written += some,
        }
    }
    file.sync()
}
