//! The certificates and keys of `registries.yaml` on a node that lacks their files. They come with the cluster's settings.

use std::collections::BTreeMap;
use std::path::Path;

use sha2::{Digest, Sha256};

use super::Registries;
use skiff_base::fs::{self, FileError};
use skiff_base::hex::hex;

/// This folder of containerd's `certs.d` has the copies. No registry can have its name.
const FOLDER: &str = ".copies";

impl Registries {
    /// Lists the paths of the certificates and keys.
    pub fn tls_files(&self) -> impl Iterator<Item = &str> {
        let all = self.configs.values().filter_map(|config| config.tls.as_ref());
        all.flat_map(|tls| [&*tls.ca_file, &tls.cert_file, &tls.key_file]).filter(|path| !path.is_empty())
    }

    /// Lists those of them that each node has to have itself.
    pub fn files_without_copy(&self) -> impl Iterator<Item = &str> {
        self.tls_files().filter(|path| !self.copies.contains_key(*path))
    }

    pub fn with_copies(self, copies: BTreeMap<String, String>) -> Self {
        Self { copies, ..self }
    }

    /// Writes the copies that this node needs below `dir`, and returns the settings that name them.
    pub(super) fn write_copies(&self, dir: &Path) -> Result<Self, FileError> {
        let folder = dir.join(FOLDER);
        let mut located = self.clone();
        let all = located.configs.values_mut().filter_map(|config| config.tls.as_mut());
        for path in all.flat_map(|tls| [&mut tls.ca_file, &mut tls.cert_file, &mut tls.key_file]) {
            let Some(text) = self.copies.get(path) else { continue };

            let copy = folder.join(hex(&Sha256::digest(text)));
            if !copy.exists() {
                fs::private_dir(&folder)?;
                fs::write_atomic(&copy, text.as_bytes(), 0o600)?;
            }
            *path = copy.to_string_lossy().into_owned();
        }

        for entry in std::fs::read_dir(&folder).into_iter().flatten().flatten() {
            if located.tls_files().all(|path| Path::new(path) != entry.path()) {
                fs::remove_if_exists(&entry.path())?;
            }
        }
        Ok(located)
    }
}
