//! Brings a snapshot to the bucket or the directory of backups. Whatever leaves the data directory is encrypted.

use std::path::{Path, PathBuf};

use super::{Backup, BackupError};
use skiff_base::service::Scope;
use skiff_store::{Export, SnapshotError, SnapshotKey};

/// What goes into the files of one snapshot.
pub(crate) struct Content {
    pub export: Export,
    /// The first block, in which the server token unlocks `snapshot_key`.
    pub header: Vec<u8>,
    pub snapshot_key: SnapshotKey,
    pub compress: bool,
}

/// A file that is needed only for a delivery. After a crash, it is removed like any incomplete snapshot.
struct Parcel(PathBuf);

impl Content {
    pub async fn write(&self, path: &Path) -> Result<(), SnapshotError> {
        self.export.clone().write(path.to_owned(), self.compress, self.header.clone()).await.map(drop)
    }

    pub async fn write_encrypted(&self, path: &Path) -> Result<(), SnapshotError> {
        let key = self.snapshot_key.clone();
        self.export.clone().write_encrypted(path.to_owned(), self.compress, self.header.clone(), key).await
    }

    /// Encrypts the file that [`Self::write`] has written.
    async fn encrypt(&self, from: &Path, to: &Path) -> Result<(), SnapshotError> {
        let from = from.to_owned();
        let to = to.to_owned();
        let header = self.header.clone();
        let key = self.snapshot_key.clone();
        Scope::blocking(move || skiff_store::encrypt_snapshot(&from, &to, &header, &key)).await
    }
}

impl Drop for Parcel {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0); // the next start removes it too
    }
}

impl Backup {
    /// Delivers the snapshot that was saved at `path`. Returns its location in the bucket, if there is one.
    pub(crate) async fn deliver(
        &self,
        content: &Content,
        path: &Path,
        name: &str,
    ) -> Result<Option<String>, BackupError> {
        let not_copied = |source| BackupError::Copy { path: path.to_owned(), source: Box::new(source) };
        let directory = self.copies().await.map_err(not_copied)?;
        if self.s3.is_none() && directory.is_none() {
            return Ok(None);
        }

        let parcel = self.has_private_folder().then(|| Parcel(path.with_file_name(format!("{name}.partial"))));
        if let Some(Parcel(encrypted)) = &parcel {
            content.encrypt(path, encrypted).await?;
        }
        let encrypted = parcel.as_ref().map_or(path, |parcel| &parcel.0);
        let bytes = std::fs::metadata(encrypted).map_or(0, |data| data.len());

        if let Some(directory) = directory {
            directory.copy_in(name, encrypted.to_owned(), bytes).await.map_err(not_copied)?;
        }
        let Some(s3) = &self.s3 else { return Ok(None) };
        let url =
            s3.put(encrypted, name).await.map_err(|source| BackupError::Upload { path: path.to_owned(), source })?;
        tracing::info!(url, bytes, "uploaded the snapshot");
        Ok(Some(url))
    }
}
