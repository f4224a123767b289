//! The files of one repository, for the leader that looks after it. Every file but `config` is named by its SHA-256, so
//! damage is proven without a key and without restic.
//!
//! ```text
//! spare                          a copy of the config and the keys
//! damaged/SECONDS-FOLDER-NAME    a file that was taken out of the repository at that time
//! lost/                          the repository as it was when nothing opened it any more
//! ```

mod spare;

use std::io;

use futures_util::TryStreamExt;
use ring::digest::{Context, SHA256, digest};
use rustix::io::Errno;

pub use spare::{Entrance, Spare};

use super::rest::{DATA, INDEX, KEYS, LOCKS, SNAPSHOTS, UPLOAD_BYTES_MAX};
use super::storage::VOLUMES;
use super::{Error, Repositories};
use crate::s3::{Depth, S3Error};
use skiff_base::hex::hex;
use skiff_volume_api::backups::RepositoryId;

const CONFIG: &str = "config";
const DAMAGED: &str = "damaged";
const LOST: &str = "lost";
const PROBE: &str = "probe";
/// The size that a backup gives its packs.
const PROBE_BYTES: usize = 8 << 20;
/// With less room than the next packs may need, a backup does not get far.
const LITTLE_ROOM_BYTES: u64 = 32 << 20;
/// A file counts as damaged only if it reads wrongly each time. The fault may be on its way.
const READS_MAX: u32 = 3;
/// Of a file that is copied through memory. restic makes none that is larger.
const COPY_BYTES_MAX: u64 = 160 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Folder {
    Data,
    Index,
    Snapshots,
    Keys,
    Locks,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    pub folder: Folder,
    pub name: String,
    pub bytes: u64,
    /// Changes when the file is written.
    pub stamp: u64,
}

/// A file in the folder `damaged`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Aside {
    name: String,
    pub since_secs: i64,
    pub is_snapshot: bool,
}

pub struct Files<'a> {
    repositories: &'a Repositories,
    id: &'a RepositoryId,
}

impl Folder {
    pub fn name(self) -> &'static str {
        match self {
            Self::Data => DATA,
            Self::Index => INDEX,
            Self::Snapshots => SNAPSHOTS,
            Self::Keys => KEYS,
            Self::Locks => LOCKS,
        }
    }
}

impl File {
    /// Relative to the repository.
    pub fn path(&self) -> String {
        match self.folder {
            Folder::Data => format!("{DATA}/{:.2}/{}", self.name, self.name),
            folder => format!("{}/{}", folder.name(), self.name),
        }
    }
}

impl<'a> Files<'a> {
    pub fn of(repositories: &'a Repositories, id: &'a RepositoryId) -> Self {
        Self { repositories, id }
    }

    /// Without files that are not restic's.
    pub async fn list(&self, folder: Folder) -> Result<Vec<File>, Error> {
        self.repositories.prepare_directory().await?;
        let depth = if folder == Folder::Data { Depth::Descendants } else { Depth::Children };
        let listing = self.repositories.storage.list(&self.path(folder.name()), depth).await?;

        let mut files = Vec::new();
        for ((path, bytes), stamp) in listing.files.into_iter().zip(listing.stamps) {
            let name = path.rsplit('/').next().unwrap_or_default();
            if skiff_restic::is_id(name) {
                files.push(File { folder, name: name.to_owned(), bytes, stamp });
            }
        }
        Ok(files)
    }

    /// The snapshots, the index and the packs.
    pub async fn content(&self) -> Result<Vec<File>, Error> {
        let mut files = Vec::new();
        for folder in [Folder::Snapshots, Folder::Index, Folder::Data] {
            files.extend(self.list(folder).await?);
        }
        Ok(files)
    }

    /// Whether the file does not match its name, or the disk cannot read it. A file that is gone is not damaged.
    pub async fn is_damaged(&self, file: &File) -> Result<bool, Error> {
        let mut failure = None;
        for _ in 0..READS_MAX {
            match self.sha256(&self.path(&file.path())).await {
                Ok(sha256) if sha256 == file.name => return Ok(false),
                Err(Error::NotFound) => return Ok(false),
                Ok(_) => (),
                Err(error) if is_bad_block(&error) => (),
                Err(error @ Error::Interrupted(_)) => failure = Some(error),
                Err(error) => return Err(error),
            }
        }
        // A share whose server is away fails in the same way as a bad block, but for every file.
        self.list(Folder::Keys).await?;
        failure.map_or(Ok(true), Err)
    }

    /// The caller has to know that nobody holds the lock.
    pub async fn remove_lock(&self, name: &str) -> Result<(), Error> {
        self.repositories.storage.delete(&self.path(&format!("{LOCKS}/{name}"))).await
    }

    /// Moves the file to `damaged`, where restic does not see it.
    pub async fn set_aside(&self, file: &File) -> Result<(), Error> {
        self.relocate(&file.path(), &self.aside_path(file.folder.name(), &file.name)).await
    }

    /// Copies the file to `damaged`, before restic deletes it.
    pub async fn copy_aside(&self, file: &File) -> Result<(), Error> {
        self.copy(&file.path(), &self.aside_path(file.folder.name(), &file.name)).await
    }

    pub async fn list_aside(&self) -> Result<Vec<Aside>, Error> {
        let listing = self.repositories.storage.list(&self.path(DAMAGED), Depth::Children).await?;
        let parse = |(name, _): (String, u64)| {
            let (secs, rest) = name.split_once('-')?;
            let (folder, id) = rest.split_once('-')?;
            let since_secs = secs.parse().ok().filter(|_| skiff_restic::is_id(id))?;
            Some(Aside { since_secs, is_snapshot: folder == SNAPSHOTS, name })
        };
        Ok(listing.files.into_iter().filter_map(parse).collect())
    }

    pub async fn erase_aside(&self, file: &Aside) -> Result<(), Error> {
        self.repositories.storage.delete(&self.path(&format!("{DAMAGED}/{}", file.name))).await
    }

    /// Moves the whole repository to `lost`, so that a new one can be created. An interrupted call can be repeated.
    pub async fn give_up(&self) -> Result<(), Error> {
        for folder in [Folder::Snapshots, Folder::Index, Folder::Data, Folder::Locks, Folder::Keys] {
            for file in self.list(folder).await? {
                self.relocate(&file.path(), &format!("{LOST}/{}", file.path())).await?;
            }
        }

        // These names do not follow from the content, and `lost` may have an earlier repository.
        let secs = self.repositories.now_secs();
        for name in [spare::NAME, CONFIG] {
            self.relocate(name, &format!("{LOST}/{name}-{secs}")).await?;
        }
        Ok(())
    }

    pub fn is_in_directory(&self) -> bool {
        self.repositories.storage.directory().is_some()
    }

    /// `None` for a bucket.
    pub async fn free_bytes(&self) -> Result<Option<u64>, Error> {
        let Some(directory) = self.repositories.storage.directory() else { return Ok(None) };
        directory.free_bytes().await
    }

    /// Whether the destination is a directory that takes few packs more, or none.
    pub async fn has_little_room(&self) -> Result<bool, Error> {
        let Some(directory) = self.repositories.storage.directory() else { return Ok(false) };
        match directory.check_space_for_pack(LITTLE_ROOM_BYTES).await {
            Err(Error::NoSpace { .. }) => Ok(true),
            checked => checked.map(|()| false),
        }
    }

    /// Stores a file of the size of a pack, and deletes it. Nothing else tells that a quota is used up.
    pub async fn refuses_packs(&self) -> Result<bool, Error> {
        let stored = self.put(PROBE, vec![0; PROBE_BYTES]).await;
        self.repositories.storage.delete(&self.path(PROBE)).await?;
        match stored {
            Err(Error::S3(S3Error::Refused { .. })) => Ok(true),
            Err(error) if error.is_permanent() => Ok(true),
            stored => stored.map(|()| false),
        }
    }

    async fn sha256(&self, path: &str) -> Result<String, Error> {
        let mut chunks = self.repositories.storage.get(path, None).await?.chunks;
        let mut hash = Context::new(&SHA256);
        while let Some(chunk) = chunks.try_next().await.map_err(read_error)? {
            hash.update(&chunk);
        }
        Ok(hex(hash.finish().as_ref()))
    }

    /// Also succeeds if there is no such file.
    async fn relocate(&self, from: &str, to: &str) -> Result<(), Error> {
        let storage = &self.repositories.storage;
        if let Some(directory) = storage.directory() {
            return directory.rename(&self.path(from), &self.path(to)).await;
        }
        match self.copy(from, to).await {
            Err(Error::NotFound) => Ok(()),
            Err(error) => Err(error),
            Ok(()) => storage.delete(&self.path(from)).await,
        }
    }

    async fn copy(&self, from: &str, to: &str) -> Result<(), Error> {
        let mut download = self.repositories.storage.get(&self.path(from), None).await?;
        if download.bytes > COPY_BYTES_MAX {
            return Err(Error::TooLarge(COPY_BYTES_MAX));
        }
        let _memory = self.repositories.upload_memory.acquire_many(download.bytes.min(UPLOAD_BYTES_MAX) as u32).await;

        let mut content = Vec::with_capacity(download.bytes as usize);
        while let Some(chunk) = download.chunks.try_next().await.map_err(read_error)? {
            content.extend_from_slice(&chunk);
        }
        self.put(to, content).await
    }

    async fn put(&self, relative: &str, content: Vec<u8>) -> Result<(), Error> {
        let sha256 = sha256_of(&content);
        self.repositories.storage.put(&self.path(relative), content.into(), sha256).await
    }

    fn aside_path(&self, folder: &str, name: &str) -> String {
        format!("{DAMAGED}/{}-{folder}-{name}", self.repositories.now_secs().max(0))
    }

    fn path(&self, relative: &str) -> String {
        format!("{VOLUMES}/{}/{relative}", self.id)
    }
}

fn sha256_of(content: &[u8]) -> String {
    hex(digest(&SHA256, content).as_ref())
}

/// The chunks of a directory's file carry its own error.
fn read_error(error: io::Error) -> Error {
    error.downcast().unwrap_or_else(Error::Interrupted)
}

/// Whether the disk, or the checksum of a file system, says that the file is damaged.
fn is_bad_block(error: &Error) -> bool {
    let Error::File { source, .. } = error else { return false };
    match source.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(inner) => is_bad_block(inner),
        None => matches!(Errno::from_io_error(source), Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN)),
    }
}

#[cfg(test)]
mod tests;
