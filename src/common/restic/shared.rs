//! The parts of a volume that its staging copy has only placeholders for, and their way to the jail.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use skiff_base::beneath::Dir;

/// In the temporary directory of the process. The list is too long for a variable.
const LIST: &str = "shared";

#[derive(Debug)]
pub struct Shared {
    pub volume: Dir,
    /// Paths relative to the volume, each with the inode that it must have.
    pub entries: Vec<(PathBuf, u64)>,
}

/// How the jail finds the volume: it cannot mount a handle of another mount namespace.
#[derive(Serialize, Deserialize)]
pub(crate) struct Origin {
    path: PathBuf,
    device: u64,
    inode: u64,
}

impl Shared {
    pub(crate) fn save(&self, temporary: &Path) -> io::Result<Origin> {
        // A path need not be UTF-8.
        let entries = Vec::from_iter(self.entries.iter().map(|(path, inode)| (path.as_os_str().as_bytes(), inode)));
        fs::write(temporary.join(LIST), serde_json::to_vec(&entries)?)?;

        let meta = self.volume.as_file().metadata()?;
        Ok(Origin { path: fs::read_link(self.volume.handle())?, device: meta.dev(), inode: meta.ino() })
    }
}

impl Origin {
    /// Fails if the path leads elsewhere by now.
    pub fn open(&self) -> io::Result<Dir> {
        let dir = Dir::open(&self.path)?;
        let meta = dir.as_file().metadata()?;
        let is_same = meta.dev() == self.device && meta.ino() == self.inode;
        if is_same { Ok(dir) } else { Err(io::Error::other("the volume was replaced")) }
    }

    pub fn entries(temporary: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
        let entries: Vec<(Vec<u8>, u64)> = serde_json::from_slice(&fs::read(temporary.join(LIST))?)?;
        Ok(entries.into_iter().map(|(path, inode)| (OsStr::from_bytes(&path).into(), inode)).collect())
    }
}
