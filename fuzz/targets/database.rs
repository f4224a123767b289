//! Reads bytes as the file of a datastore, for the targets `sqlite` and `bolt`.

use std::path::PathBuf;
use std::sync::LazyLock;

/// In memory, and of this process alone.
static DIR: LazyLock<tempfile::TempDir> = LazyLock::new(|| tempfile::tempdir_in("/dev/shm").expect("a directory"));

pub fn path(name: &str) -> PathBuf {
    DIR.path().join(name)
}

pub fn read(content: &[u8]) {
    std::fs::write(path("db"), content).expect("a file");
    let _ = skiff_migrate::database::read(&path("db"));
}
