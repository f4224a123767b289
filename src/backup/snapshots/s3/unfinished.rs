//! Uploads in parts that were neither completed nor aborted. No listing shows their parts, which cost money.
//!
//! Each upload has a note beside its snapshot from its start to its end. So a server aborts only its own uploads, also
//! after a crash, and needs no right to list those of others.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use http::Method;

use super::{S3, S3Error, S3Request};
use skiff_base::error::ErrorChain;
use skiff_base::hex::hex;
use skiff_security::random_bytes;

const PREFIX: &str = ".upload-";

/// A file with the key and the ID of an upload, on a line each. It has a `flock` while somebody sees to the upload.
pub(super) struct Note {
    path: PathBuf,
    _lock: File,
}

impl Note {
    pub fn write(folder: &Path, key: &str, upload: &str) -> io::Result<Self> {
        let path = folder.join(format!("{PREFIX}{}", hex(&random_bytes::<8>())));
        let mut file = File::create_new(&path)?;
        file.lock()?;
        write!(file, "{key}\n{upload}")?;
        file.sync_all()?;
        File::open(folder)?.sync_all()?;
        Ok(Self { path, _lock: file })
    }

    /// Locks the note. Returns `None` while its upload runs.
    fn take(path: PathBuf) -> Option<Self> {
        let file = File::open(&path).ok().filter(|file| file.try_lock().is_ok())?;
        Some(Self { path, _lock: file })
    }

    pub fn discard(self) {
        // A note that stays costs the next upload one request.
        let _ = fs::remove_file(&self.path);
    }
}

impl S3 {
    /// Aborts the uploads that have a note in `folder`, and no longer run.
    pub(super) async fn abort_unfinished(&self, folder: &Path) {
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        let notes = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX));
        let notes: Vec<PathBuf> = notes.map(|entry| entry.path()).collect();

        for note in notes.into_iter().filter_map(Note::take) {
            // A note that a power cut has damaged names no upload.
            let text = fs::read_to_string(&note.path).unwrap_or_default();
            if let Some((key, upload)) = text.split_once('\n')
                && !self.abort(key, upload).await
            {
                return;
            }
            note.discard();
        }
    }

    /// Aborts an upload. Returns `false` if that has failed and another attempt is worthwhile.
    pub(super) async fn abort(&self, key: &str, upload: &str) -> bool {
        // Without an ID, the request would delete the snapshot.
        if upload.is_empty() {
            return true;
        }
        let request = S3Request { query: &[("uploadId", upload)], ..S3Request::new(Method::DELETE, key) };
        match self.execute("abort the upload of a snapshot", request).await {
            Ok(_) => true,
            Err(S3Error::Refused { code, .. }) if code == "NoSuchUpload" => true,
            Err(error) => {
                tracing::warn!(key, error = %ErrorChain(&error), "the parts of a failed upload are still in the bucket");
                error.is_permanent()
            }
        }
    }
}
