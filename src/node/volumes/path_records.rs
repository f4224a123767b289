//! A set of volumes' paths that outlives the process. Blocks.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::volume_dir::{id_of, if_exists};

/// The name of a folder in `state`, the kubelet's directory. Each of its files has one path.
pub(crate) struct PathRecords(pub &'static str);

impl PathRecords {
    /// Writes only a new path.
    pub fn add(&self, state: &Path, path: &Path) -> io::Result<()> {
        let file = self.file_of(state, path);
        if file.exists() {
            return Ok(());
        }
        skiff_base::fs::private_dir(&state.join(self.0))
            .and_then(|()| skiff_base::fs::write_atomic(&file, path.as_os_str().as_encoded_bytes(), 0o600))
            .map_err(|error| error.into_parts().2)
    }

    pub fn remove(&self, state: &Path, path: &Path) -> io::Result<()> {
        if_exists(fs::remove_file(self.file_of(state, path))).map(drop)
    }

    pub fn all(&self, state: &Path) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for entry in if_exists(fs::read_dir(state.join(self.0)))?.into_iter().flatten() {
            let file = entry?.path();
            let path = if_exists(fs::read(&file))?.map(|bytes| PathBuf::from(&*String::from_utf8_lossy(&bytes)));
            // The name is a checksum too.
            paths.extend(path.filter(|path| self.file_of(state, path) == file));
        }
        Ok(paths)
    }

    fn file_of(&self, state: &Path, path: &Path) -> PathBuf {
        state.join(self.0).join(id_of(path))
    }
}
