//! The files of a destination, whether it is a bucket or a directory. It needs no running server.
//!
//! ```text
//! volumes/CLUSTER/_keys/COPY              the master key, sealed with a token
//! volumes/CLUSTER/_keys/later-COPY        the later keys, sealed with the same token
//! volumes/CLUSTER/_images/                the blobs of the cluster's images
//! volumes/CLUSTER/NAMESPACE/CLAIM_UID/    a repository, as stock restic lays it out; with `.key-GENERATION`, a later one
//! ```

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use http::{HeaderValue, Method, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;

use super::directory::Directory;
use super::later_keys::{Keys, LaterKeys};
use super::locks::MemoryLocks;
use super::{Destination, Error, SMALL_BYTES_MAX, keys};
use crate::s3::{Depth, Listing, S3, S3Error};
use skiff_base::clock::ClockRef;
use skiff_security::join::JoinToken;
use skiff_volume_api::backups::RepositoryId;

pub(super) const VOLUMES: &str = "volumes";
const CHUNK_BYTES: u64 = 256 << 10;

pub(super) const READ_ONLY: &str = "this cluster is a restore drill, which writes nothing to the destination";

pub struct Storage {
    place: Place,
    /// Only if the destination must not be written.
    locks: Option<MemoryLocks>,
}

enum Place {
    S3(Box<S3>),
    Directory(Directory),
}

/// The bytes from `first` to `last`, or to the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Range {
    pub first: u64,
    pub last: Option<u64>,
}

pub(super) struct Download {
    pub bytes: u64,
    pub chunks: BoxStream<'static, io::Result<Bytes>>,
}

impl Storage {
    /// Does not touch the destination yet.
    pub fn new(destination: Destination, clock: ClockRef) -> Result<Self, Error> {
        let place = match destination {
            Destination::S3(config) => Place::S3(Box::new(S3::new(config, clock)?)),
            Destination::Directory(root) => Place::Directory(Directory::new(root)),
        };
        Ok(Self { place, locks: None })
    }

    pub(super) fn read_only(self) -> Self {
        Self { locks: Some(MemoryLocks::default()), ..self }
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.locks.is_some()
    }

    fn locks_at(&self, path: &str) -> Option<&MemoryLocks> {
        self.locks.as_ref().filter(|_| MemoryLocks::covers(path))
    }

    pub async fn clusters(&self) -> Result<Vec<String>, Error> {
        self.folders(VOLUMES).await
    }

    pub async fn repositories(&self, cluster: &str) -> Result<Vec<RepositoryId>, Error> {
        let mut found = Vec::new();
        for namespace in self.folders(&format!("{VOLUMES}/{cluster}")).await? {
            found.extend(self.repositories_in(cluster, &namespace).await?);
        }
        Ok(found)
    }

    pub(super) async fn repositories_in(&self, cluster: &str, namespace: &str) -> Result<Vec<RepositoryId>, Error> {
        let claims = self.folders(&format!("{VOLUMES}/{cluster}/{namespace}")).await?;
        let names = claims.iter().map(|claim| format!("{cluster}/{namespace}/{claim}"));
        Ok(names.filter_map(|name| RepositoryId::try_from(name).ok()).collect())
    }

    /// The value of `RESTIC_REPOSITORY` for stock restic.
    pub fn location(&self, id: &RepositoryId) -> String {
        self.locate(&format!("{VOLUMES}/{id}"))
    }

    /// The value of `RESTIC_PASSWORD`. `token` is the server token, or its secret.
    pub async fn password(&self, id: &RepositoryId, token: &str) -> Result<String, Error> {
        let password = self.keys(id.cluster(), token).await?.password(id);
        password.ok_or_else(|| Error::WrongToken(self.location(id)))
    }

    /// The repositories that `token` would open for the claim of `id`, the newest last. They need not exist.
    pub async fn generations(&self, id: &RepositoryId, token: &str) -> Result<Vec<RepositoryId>, Error> {
        Ok(self.keys(id.cluster(), token).await?.generations(id))
    }

    async fn keys(&self, cluster: &str, token: &str) -> Result<Keys, Error> {
        let tokens = [JoinToken::parse(token).secret().to_owned()];
        let copies = keys::copies(self, cluster).await?;
        let Some((master, _)) = keys::open_copies(self, cluster, &copies, &tokens).await? else {
            let location = self.locate(&format!("{VOLUMES}/{cluster}"));
            return Err(if copies.is_empty() { Error::KeyLost(location) } else { Error::WrongToken(location) });
        };

        let mut later = LaterKeys::default();
        later.add_copies(self, cluster, &master, &tokens).await?;
        Ok(later.with(master))
    }

    pub(super) fn locate(&self, name: &str) -> String {
        match &self.place {
            Place::S3(s3) => format!("{}/{name}", s3.restic_location()),
            Place::Directory(directory) => directory.root.join(name).display().to_string(),
        }
    }

    /// The destination, if it is a directory that may be written.
    pub(super) fn directory(&self) -> Option<&Directory> {
        match &self.place {
            Place::Directory(directory) if !self.is_read_only() => Some(directory),
            Place::Directory(_) | Place::S3(_) => None,
        }
    }

    /// `None` if there is no such file.
    pub(super) async fn size(&self, name: &str) -> Result<Option<u64>, Error> {
        if let Some(locks) = self.locks_at(name) {
            return Ok(locks.get(name).map(|content| content.len() as u64));
        }
        match &self.place {
            Place::S3(s3) => s3.open_object(Method::HEAD, name, None).await?.as_ref().map(length).transpose(),
            Place::Directory(directory) => Ok(directory.open(name).await?.map(|(_, bytes)| bytes)),
        }
    }

    pub(super) async fn get(&self, name: &str, range: Option<Range>) -> Result<Download, Error> {
        if let Some(locks) = self.locks_at(name) {
            return download_lock(locks.get(name).ok_or(Error::NotFound)?, range);
        }
        match &self.place {
            Place::S3(s3) => {
                let response = s3.open_object(Method::GET, name, range.and_then(Range::header)).await?;
                download_object(response.ok_or(Error::NotFound)?, range, s3.timeout())
            }
            Place::Directory(directory) => {
                let (file, size) = directory.open(name).await?.ok_or(Error::NotFound)?;
                download_file(directory.clone(), file, size, range)
            }
        }
    }

    /// The content of a key or a configuration.
    pub(super) async fn read_small(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let download = match self.get(name, None).await {
            Err(Error::NotFound) => return Ok(None),
            download => download?,
        };
        if download.bytes > SMALL_BYTES_MAX {
            return Err(Error::TooLarge(SMALL_BYTES_MAX));
        }
        let chunks: io::Result<Vec<Bytes>> = download.chunks.try_collect().await;
        let chunks = chunks.map_err(|source| Error::File { path: self.locate(name).into(), source })?;
        Ok(Some(chunks.concat()))
    }

    /// `sha256` is that of `body`, in hexadecimal.
    pub(super) async fn put(&self, name: &str, body: Bytes, sha256: String) -> Result<(), Error> {
        if let Some(locks) = self.locks_at(name) {
            locks.put(name, body);
            return Ok(());
        }
        match &self.place {
            _ if self.is_read_only() => Err(Error::Forbidden(READ_ONLY)),
            Place::S3(s3) => Ok(s3.put_object(name, body, sha256).await?),
            Place::Directory(directory) => directory.put(name, body).await,
        }
    }

    /// Also succeeds if there is no such file.
    pub(super) async fn delete(&self, name: &str) -> Result<(), Error> {
        if let Some(locks) = self.locks_at(name) {
            locks.delete(name);
            return Ok(());
        }
        match &self.place {
            _ if self.is_read_only() => Err(Error::Forbidden(READ_ONLY)),
            Place::S3(s3) => Ok(s3.delete_object(name).await?),
            Place::Directory(directory) => directory.delete(name).await,
        }
    }

    pub(super) async fn list(&self, folder: &str, depth: Depth) -> Result<Listing, Error> {
        if let Some(locks) = self.locks_at(folder) {
            return Ok(Listing { files: locks.list(folder), ..Listing::default() });
        }
        match &self.place {
            Place::S3(s3) => Ok(s3.list_objects(folder, depth).await?),
            Place::Directory(directory) => directory.list(folder, depth).await,
        }
    }

    /// Without skiff's own, and those that a NAS adds.
    async fn folders(&self, folder: &str) -> Result<Vec<String>, Error> {
        let mut folders = self.list(folder, Depth::Children).await?.folders;
        folders.retain(|name| name.starts_with(|c: char| c.is_ascii_alphanumeric()));
        folders.sort();
        Ok(folders)
    }
}

impl Range {
    /// Only the forms that restic sends.
    pub fn parse(text: &str) -> Option<Self> {
        let (first, last) = text.strip_prefix("bytes=")?.split_once('-')?;
        let first: u64 = first.parse().ok()?;
        let last: Option<u64> = if last.is_empty() { None } else { Some(last.parse().ok()?) };
        last.is_none_or(|last| last >= first).then_some(Self { first, last })
    }

    fn header(self) -> Option<HeaderValue> {
        let last = self.last.map(|last| last.to_string()).unwrap_or_default();
        HeaderValue::try_from(format!("bytes={}-{last}", self.first)).ok()
    }
}

fn length(response: &Response<Incoming>) -> Result<u64, Error> {
    let length = response.headers().get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
    length.ok_or(Error::S3(S3Error::UnexpectedResponse { operation: "read a file" }))
}

/// `timeout` is that of each chunk.
fn download_object(response: Response<Incoming>, range: Option<Range>, timeout: Duration) -> Result<Download, Error> {
    if response.status() == StatusCode::RANGE_NOT_SATISFIABLE {
        return Err(Error::Range);
    }
    let bytes = length(&response)?;
    // A server may ignore the range, and restic would take the start of the file for it.
    let is_whole = response.status() != StatusCode::PARTIAL_CONTENT;
    if is_whole && range.is_some_and(|it| it.first > 0 || it.last.is_some_and(|last| last < bytes.saturating_sub(1))) {
        return Err(S3Error::UnexpectedResponse { operation: "read a part of a file" }.into());
    }

    let chunks = stream::try_unfold(response.into_body().into_data_stream(), move |mut body| async move {
        let chunk = tokio::time::timeout(timeout, body.try_next()).await?.map_err(io::Error::other)?;
        Ok::<_, io::Error>(chunk.map(|chunk| (chunk, body)))
    });
    Ok(Download { bytes, chunks: chunks.boxed() })
}

/// The first byte of `range` in a file of this size, and the one after its last.
fn bounds(size: u64, range: Option<Range>) -> Result<(u64, u64), Error> {
    let first = range.map_or(0, |range| range.first);
    let end = range.and_then(|range| range.last).map_or(size, |last| last.saturating_add(1).min(size));
    if range.is_some() && first >= size {
        return Err(Error::Range);
    }
    Ok((first, end))
}

fn download_lock(content: Bytes, range: Option<Range>) -> Result<Download, Error> {
    let (first, end) = bounds(content.len() as u64, range)?;
    let part = content.slice(first as usize..end as usize);
    Ok(Download { bytes: end - first, chunks: stream::iter([Ok(part)]).boxed() })
}

fn download_file(directory: Directory, file: Arc<File>, size: u64, range: Option<Range>) -> Result<Download, Error> {
    let (first, end) = bounds(size, range)?;
    let chunks = stream::iter((first..end).step_by(CHUNK_BYTES as usize)).then(move |offset| {
        let directory = directory.clone();
        let file = file.clone();
        let len = (end - offset).min(CHUNK_BYTES) as usize;
        async move { directory.read_at(file, offset, len).await.map_err(io::Error::other) }
    });
    Ok(Download { bytes: end - first, chunks: chunks.boxed() })
}
