//! Sends the layers of an archive while it is read, and keeps its small files until the manifests say which are needed.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncSeekExt, AsyncWriteExt};
use tokio_util::io::ReaderStream;

use crate::progress;
use crate::registry::{self, Registry};
use skiff_runtime::containerd::oci::{DOCUMENT_BYTES_MAX, Descriptor};
use skiff_runtime::containerd::store::{Chunks, ImageError};
use skiff_runtime::images::archive::{Entry, Sink};
use skiff_runtime::images::cluster::api::Digest;
use skiff_runtime::images::compression;

/// A file of this size is kept whatever it contains.
const SMALL_BYTES_MAX: u64 = 4 << 10;
const KEPT_BYTES_MAX: usize = 64 << 20;
const CHUNK_BYTES: usize = 256 << 10;
/// Unlike `/tmp`, this directory is on a disk.
const SPOOL_DIR: &str = "/var/tmp";

pub struct Uploader<'a> {
    registry: &'a Registry,
    kept: Mutex<HashMap<Digest, Bytes>>,
    /// The cluster has these layers of the archive.
    sent: Mutex<HashSet<Digest>>,
}

impl<'a> Uploader<'a> {
    pub fn new(registry: &'a Registry) -> Self {
        Self { registry, kept: Mutex::default(), sent: Mutex::default() }
    }

    pub fn kept(&self, digest: &Digest) -> Option<Bytes> {
        self.kept.lock().get(digest).cloned()
    }

    /// Whether the blob was in the archive.
    pub fn has(&self, digest: &Digest) -> bool {
        self.kept.lock().contains_key(digest) || self.sent.lock().contains(digest)
    }

    async fn take(&self, entry: Entry) -> Result<Digest> {
        let Entry { path, size, mut chunks } = entry;
        let first = chunks.try_next().await?.unwrap_or_default();
        let is_document = size <= DOCUMENT_BYTES_MAX as u64 && matches!(first.trim_ascii_start(), [b'{' | b'[', ..]);
        let is_packed = !is_document && compression::detect(&first).is_some();
        let named = digest_in(&path, is_packed);
        let chunks = stream::iter([Ok(first)]).chain(chunks).map_err(io::Error::other).boxed();

        if is_document || size <= SMALL_BYTES_MAX {
            return self.keep(&path, named, chunks).await;
        }
        let (digest, chunks) = match named {
            Some(digest) => (digest, chunks),
            None => spool(size, chunks).await?,
        };
        self.send(&digest, size, chunks).await?;
        self.sent.lock().insert(digest.clone());
        Ok(digest)
    }

    async fn keep(&self, path: &Path, named: Option<Digest>, chunks: registry::Chunks) -> Result<Digest> {
        let content = Bytes::from(chunks.try_collect::<Vec<_>>().await?.concat());
        let digest = Digest::of(&content);
        if named.is_some_and(|named| named != digest) {
            bail!("the archive is damaged: the content of {path:?} does not match its name");
        }

        let mut kept = self.kept.lock();
        kept.insert(digest.clone(), content);
        if kept.values().map(Bytes::len).sum::<usize>() > KEPT_BYTES_MAX {
            bail!("the archive has more than {} MiB of manifests and other small files", KEPT_BYTES_MAX >> 20);
        }
        Ok(digest)
    }

    async fn send(&self, digest: &Digest, size: u64, mut chunks: registry::Chunks) -> Result<()> {
        if self.registry.has_blob(digest).await? {
            while chunks.try_next().await?.is_some() {}
            progress::ended(digest, size, "already in the cluster");
        } else {
            self.registry.put_blob(digest, size, progress::shown(digest, size, chunks)).await?;
            progress::ended(digest, size, "uploaded");
        }
        Ok(())
    }
}

impl Sink for Uploader<'_> {
    async fn put(&self, entry: Entry) -> Result<Descriptor, ImageError> {
        let size = entry.size.cast_signed();
        let digest = self.take(entry).await.map_err(|error| ImageError::of(format!("{error:#}")))?;
        Ok(Descriptor { digest: digest.into(), size, ..Descriptor::default() })
    }

    async fn get(&self, digest: &str) -> Result<Chunks<'static>, ImageError> {
        let kept = Digest::try_from(digest.to_owned()).ok().and_then(|digest| self.kept(&digest));
        Ok(stream::iter([kept.ok_or_else(|| ImageError::of("its list of images is damaged"))]).boxed())
    }
}

/// Returns the digest that a file's name gives: in an OCI layout, and as podman and skopeo name layers and configurations.
///
/// A packed layer may be named after its unpacked content.
fn digest_in(path: &Path, is_packed: bool) -> Option<Digest> {
    let path = path.to_str()?;
    let plain = path.strip_suffix(".tar").or_else(|| path.strip_suffix(".json")).filter(|_| !is_packed);
    Digest::try_from(format!("sha256:{}", path.strip_prefix("blobs/sha256/").or(plain)?)).ok()
}

/// Copies a layer to a file without a name, because its digest has to be known before it is sent.
async fn spool(size: u64, mut chunks: registry::Chunks) -> Result<(Digest, registry::Chunks)> {
    let usual = Some(PathBuf::from(SPOOL_DIR)).filter(|dir| dir.is_dir() && std::env::var_os("TMPDIR").is_none());
    let dir = usual.unwrap_or_else(std::env::temp_dir);
    let failed =
        || format!("cannot keep a layer in {} until it is sent; set TMPDIR to another directory", dir.display());
    let mut file = tokio::fs::File::from_std(tempfile::tempfile_in(&dir).with_context(failed)?);

    let mut hash = Sha256::new();
    while let Some(chunk) = chunks.try_next().await? {
        hash.update(&chunk);
        file.write_all(&chunk).await.with_context(failed)?;
    }
    file.flush().await.with_context(failed)?;
    if file.stream_position().await? != size {
        bail!("the archive ends within a layer");
    }

    file.rewind().await?;
    Ok((Digest::of_hash(hash), ReaderStream::with_capacity(file, CHUNK_BYTES).boxed()))
}
