//! restic's REST protocol, version 2, for one repository.
//!
//! Every file but `config` is named by its SHA-256, which is verified. So an upload cannot change an existing file, and
//! a repeated one is harmless.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Body as _, Frame};
use ring::digest::{Context, SHA256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::storage::{Range, VOLUMES};
use super::{Error, Rights, SMALL_BYTES_MAX, Storage};
use crate::s3::Depth;
use skiff_base::error::ErrorChain;
use skiff_base::hex::hex;
use skiff_restic::Body;
use skiff_volume_api::backups::RepositoryId;

/// restic's packs have about 16 MiB.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// The memory for all uploads together. A larger file is alone in it.
pub(super) const UPLOAD_BYTES_MAX: u64 = 56 << 20;
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(3600);
const LIST_TYPE: &str = "application/vnd.x.restic.rest.v2";

pub(super) const SNAPSHOTS: &str = "snapshots";
pub(super) const DATA: &str = "data";
pub(super) const INDEX: &str = "index";
pub(super) const KEYS: &str = "keys";
pub(super) const LOCKS: &str = "locks";

pub(super) struct Session<'a> {
    pub storage: &'a Storage,
    /// One permit for each byte.
    pub upload_memory: &'a Semaphore,
    pub id: &'a RepositoryId,
    pub rights: Rights,
}

#[derive(Clone, Copy)]
enum Target<'a> {
    Repository,
    Config,
    Folder(&'a str),
    File { folder: &'a str, name: &'a str },
}

impl<'a> Target<'a> {
    fn parse(path: &'a str) -> Option<Self> {
        let path = path.trim_start_matches('/');
        let (folder, name) = path.split_once('/').unwrap_or((path, ""));
        match (folder, name) {
            ("", "") => Some(Self::Repository),
            ("config", "") => Some(Self::Config),
            _ if ![DATA, INDEX, KEYS, LOCKS, SNAPSHOTS].contains(&folder) => None,
            (_, "") => Some(Self::Folder(folder)),
            _ => skiff_restic::is_id(name).then_some(Self::File { folder, name }),
        }
    }
}

impl Session<'_> {
    /// `path` is relative to the repository. A download keeps `turn` until it ends.
    pub async fn answer(
        &self,
        path: &str,
        head: &Parts,
        body: Body,
        turn: Vec<OwnedSemaphorePermit>,
    ) -> Result<Response<Body>, Error> {
        let target = Target::parse(path).ok_or(Error::BadRequest("not a path of a restic repository"))?;
        self.authorize(&head.method, target)?;

        let file = self.path(target);
        match (head.method.as_str(), target) {
            ("GET", Target::Folder(folder)) => return self.list(folder).await,
            ("GET", Target::Config | Target::File { .. }) => return self.get(&file, head, turn).await,
            ("HEAD", Target::Config | Target::File { .. }) => {
                let bytes = self.storage.size(&file).await?.ok_or(Error::NotFound)?;
                return Ok(response(bytes, full(Bytes::new())));
            }
            ("POST", Target::Repository) if head.uri.query() == Some("create=true") => self.create().await?,
            ("POST", Target::Config | Target::File { .. }) => self.put(target, head, body).await?,
            ("DELETE", Target::File { .. }) => self.storage.delete(&file).await?,
            _ => return Err(Error::BadRequest("this method does not apply to this path")),
        }
        Ok(response(0, full(Bytes::new())))
    }

    fn authorize(&self, method: &Method, target: Target<'_>) -> Result<(), Error> {
        // restic locks a repository to read it, too.
        let is_lock = matches!(target, Target::File { folder: LOCKS, .. });
        match (self.rights, method.as_str()) {
            _ if is_lock => Ok(()),
            (_, "GET" | "HEAD") | (Rights::All, _) | (Rights::Append, "POST") => Ok(()),
            (Rights::Append, _) => Err(Error::Forbidden("this node may only add to the repository")),
            (Rights::Read, _) => Err(Error::Forbidden("this node may only read the repository")),
        }
    }

    /// As in restic's backends for S3 and local directories.
    fn path(&self, target: Target<'_>) -> String {
        let id = self.id;
        match target {
            Target::Repository => format!("{VOLUMES}/{id}"),
            Target::Config => format!("{VOLUMES}/{id}/config"),
            Target::Folder(folder) => format!("{VOLUMES}/{id}/{folder}"),
            Target::File { folder: DATA, name } => format!("{VOLUMES}/{id}/{DATA}/{}/{name}", &name[..2]),
            Target::File { folder, name } => format!("{VOLUMES}/{id}/{folder}/{name}"),
        }
    }

    /// Names and sizes, without files that are not restic's.
    pub async fn files(&self, folder: &str) -> Result<Vec<(String, u64)>, Error> {
        let depth = if folder == DATA { Depth::Descendants } else { Depth::Children };
        let listing = self.storage.list(&self.path(Target::Folder(folder)), depth).await?;

        let mut files = Vec::new();
        for (path, bytes) in listing.files {
            let name = path.rsplit('/').next().unwrap_or_default();
            if skiff_restic::is_id(name) {
                files.push((name.to_owned(), bytes));
            }
        }
        files.sort();
        Ok(files)
    }

    /// Removes the key of an interrupted `restic init`, which would spoil every later one. Folders appear with their files.
    async fn create(&self) -> Result<(), Error> {
        self.check_new().await?;
        self.clear(KEYS).await
    }

    pub async fn clear(&self, folder: &str) -> Result<(), Error> {
        self.delete_where(folder, |_| true).await
    }

    pub async fn delete_where(&self, folder: &str, is_unwanted: impl Fn(&String) -> bool) -> Result<(), Error> {
        let mut files = self.files(folder).await?;
        files.retain(|(name, _)| is_unwanted(name));
        for (name, _) in files {
            self.storage.delete(&self.path(Target::File { folder, name: &name })).await?;
        }
        Ok(())
    }

    async fn list(&self, folder: &str) -> Result<Response<Body>, Error> {
        let files = self.files(folder).await?;
        let entries: Vec<String> =
            files.into_iter().map(|(name, bytes)| format!(r#"{{"name":"{name}","size":{bytes}}}"#)).collect();
        let text = format!("[{}]", entries.join(","));

        let mut response = response(text.len() as u64, full(text.into()));
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(LIST_TYPE));
        Ok(response)
    }

    async fn get(&self, file: &str, head: &Parts, turn: Vec<OwnedSemaphorePermit>) -> Result<Response<Body>, Error> {
        let range = match head.headers.get(header::RANGE) {
            Some(text) => Some(text.to_str().ok().and_then(Range::parse).ok_or(Error::BadRequest("invalid range"))?),
            None => None,
        };
        // restic asks for a whole file in this way, and an empty one has no byte 0.
        let range = range.filter(|range| *range != Range { first: 0, last: None });

        let download = self.storage.get(file, range).await?;
        let frames = download.chunks.map(move |chunk| {
            let _turn = &turn;
            chunk.map(Frame::data)
        });
        let mut response = response(download.bytes, Body::new(StreamBody::new(frames)));

        if let Some(Range { first, .. }) = range {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            let last = first.saturating_add(download.bytes).saturating_sub(1);
            if let Ok(value) = HeaderValue::try_from(format!("bytes {first}-{last}/*")) {
                response.headers_mut().insert(header::CONTENT_RANGE, value);
            }
        }
        Ok(response)
    }

    async fn put(&self, target: Target<'_>, head: &Parts, body: Body) -> Result<(), Error> {
        let announced = head.headers.get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
        let announced: Option<u64> = announced.or(body.size_hint().exact());
        let is_large_kind = matches!(target, Target::File { folder: DATA | INDEX | SNAPSHOTS, .. });
        let limit = if is_large_kind { FILE_BYTES_MAX } else { SMALL_BYTES_MAX };
        let bytes = announced.unwrap_or(limit);
        if bytes > limit {
            return Err(Error::TooLarge(limit));
        }

        // A lock that waits behind packs would go stale.
        let _memory = match bytes {
            0..=SMALL_BYTES_MAX => None,
            _ => self.upload_memory.acquire_many(bytes.min(UPLOAD_BYTES_MAX) as u32).await.ok(),
        };
        let received = tokio::time::timeout(UPLOAD_TIMEOUT, receive(body, bytes)).await;
        let (content, sha256) = received.map_err(|late| Error::Interrupted(late.into()))??;
        if content.is_empty() || announced.is_some_and(|bytes| bytes != content.len() as u64) {
            return Err(Error::BadRequest("the upload is incomplete"));
        }

        let file = self.path(target);
        match target {
            Target::File { name, .. } if name != sha256 => {
                return Err(Error::BadRequest("the content does not match its name: it was damaged on its way"));
            }
            // restic stops at the first key that the password opens, so another one could lock everybody out.
            Target::Config | Target::File { folder: KEYS, .. } => match self.storage.read_small(&file).await? {
                Some(existing) if existing == content => return Ok(()),
                _ => self.check_new().await?,
            },
            _ => (),
        }

        // The last free space is for the leader's prune.
        if let Some(directory) = self.storage.directory().filter(|_| self.rights != Rights::All) {
            match target {
                Target::File { folder: DATA, .. } => directory.check_space_for_pack(content.len() as u64).await?,
                _ => directory.check_space(content.len() as u64).await?,
            }
        }
        self.storage.put(&file, content.into(), sha256).await
    }

    /// Fails unless the repository has nothing that a key would decrypt.
    async fn check_new(&self) -> Result<(), Error> {
        if self.storage.size(&self.path(Target::Config)).await?.is_some() {
            return Err(Error::Forbidden("the repository exists already: its keys and its config cannot change"));
        }
        for folder in [SNAPSHOTS, INDEX, DATA] {
            if !self.files(folder).await?.is_empty() {
                return Err(Error::Forbidden(
                    "the repository has data but no file config: restore it, or move the folder away",
                ));
            }
        }
        Ok(())
    }
}

/// The text of the response names the cause.
pub(super) fn failure(error: &Error) -> Response<Body> {
    let text = ErrorChain(error).to_string();
    let mut response = response(text.len() as u64, full(text.into()));
    *response.status_mut() = error.status();
    response
}

/// The content and its SHA-256.
async fn receive(mut body: Body, limit: u64) -> Result<(Vec<u8>, String), Error> {
    let mut content = Vec::with_capacity(limit as usize);
    let mut hash = Context::new(&SHA256);
    loop {
        let frame = tokio::time::timeout(STALL_TIMEOUT, body.frame()).await;
        let Some(frame) = frame.map_err(|late| Error::Interrupted(late.into()))? else {
            return Ok((content, hex(hash.finish().as_ref())));
        };
        let Ok(chunk) = frame.map_err(Error::Interrupted)?.into_data() else { continue };

        if (content.len() + chunk.len()) as u64 > limit {
            return Err(Error::TooLarge(limit));
        }
        hash.update(&chunk);
        content.extend_from_slice(&chunk);
    }
}

fn response(bytes: u64, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_LENGTH, bytes.into());
    response
}

pub(super) fn full(bytes: Bytes) -> Body {
    Body::new(Full::new(bytes).map_err(|never| -> io::Error { match never {} }))
}
