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

pub use spare::Entrance;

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
/// The test file is as large as a pack of a backup.
const PROBE_BYTES: usize = 8 << 20;
/// With less room than the next packs may need, a backup does not get far.
const LITTLE_ROOM_BYTES: u64 = 32 << 20;
/// A file counts as damaged only if it reads wrongly each time. A single wrong read may be a fault of the link.
const READS_MAX: u32 = 3;
/// A file that is copied through memory has at most this size. restic makes none that is larger.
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
    /// This number changes when the file is written.
    pub stamp: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The file matches its name, or is gone.
    Sound,
    /// The content does not match the name.
    Altered,
    /// The disk fails to read the file, although the destination answers.
    Unreadable,
}

/// A pack, an index file or a snapshot in the folder `damaged`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Aside {
    name: String,
    /// The name that the file has had in the repository.
    pub id: String,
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
    /// Returns the path relative to the repository.
    pub fn path(&self) -> String {
        match self.folder {
            Folder::Data => format!("{DATA}/{:.2}/{}", self.name, self.name),
            folder => format!("{}/{}", folder.name(), self.name),
        }
    }
}

impl Aside {
    /// Returns `None` for any other file. A key or a config is never erased, since a repository in `lost` may need it.
    pub fn named(name: &str) -> Option<Self> {
        let (secs, rest) = name.split_once('-')?;
        let (folder, id) = rest.split_once('-')?;
        let since_secs = secs.parse().ok()?;

        let is_content = [DATA, INDEX, SNAPSHOTS].contains(&folder) && skiff_restic::is_id(id);
        is_content.then(|| Self { name: name.into(), id: id.into(), since_secs, is_snapshot: folder == SNAPSHOTS })
    }

    /// Returns the path relative to the repository.
    pub fn path(&self) -> String {
        format!("{DAMAGED}/{}", self.name)
    }
}

impl<'a> Files<'a> {
    pub fn of(repositories: &'a Repositories, id: &'a RepositoryId) -> Self {
        Self { repositories, id }
    }

    /// Lists restic's files in the folder, and no others.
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

    /// Lists the snapshots, the index files and the packs.
    pub async fn content(&self) -> Result<Vec<File>, Error> {
        let mut files = Vec::new();
        for folder in [Folder::Snapshots, Folder::Index, Folder::Data] {
            files.extend(self.list(folder).await?);
        }
        Ok(files)
    }

    pub async fn is_damaged(&self, file: &File) -> Result<bool, Error> {
        Ok(self.condition(file).await? != Condition::Sound)
    }

    /// Reads the file. Fails if the destination as a whole fails, or an interruption leaves the answer open.
    pub async fn condition(&self, file: &File) -> Result<Condition, Error> {
        let mut condition = Condition::Unreadable;
        let mut interruption = None;
        for _ in 0..READS_MAX {
            match self.sha256(&self.path(&file.path())).await {
                Ok(sha256) if sha256 == file.name => return Ok(Condition::Sound),
                Err(Error::NotFound) => return Ok(Condition::Sound),
                Ok(_) => condition = Condition::Altered,
                Err(error) if is_bad_block(&error) => (),
                Err(error @ Error::Interrupted(_)) => interruption = Some(error),
                Err(error) => return Err(error),
            }
            self.expect_an_answer().await?;
        }
        interruption.map_or(Ok(condition), Err)
    }

    /// Removes a lock. The caller has to know that nobody holds it.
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
        Ok(listing.files.iter().filter_map(|(name, _)| Aside::named(name)).collect())
    }

    pub async fn erase_aside(&self, file: &Aside) -> Result<(), Error> {
        self.repositories.storage.delete(&self.path(&file.path())).await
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

    /// Returns `None` for a bucket, which does not tell its free space.
    pub async fn free_bytes(&self) -> Result<Option<u64>, Error> {
        let Some(directory) = self.repositories.storage.directory() else { return Ok(None) };
        directory.free_bytes().await
    }

    /// Whether the destination is a directory that has room for only a few more packs.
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

    /// A share whose server is away fails in the same way as a bad block, but for every file. Ask after each failed read,
    /// or one outage could fail all reads and end just before the question.
    async fn expect_an_answer(&self) -> Result<(), Error> {
        self.list(Folder::Keys).await.map(drop)
    }

    async fn sha256(&self, path: &str) -> Result<String, Error> {
        let mut chunks = self.repositories.storage.get(path, None).await?.chunks;
        let mut hash = Context::new(&SHA256);
        while let Some(chunk) = chunks.try_next().await.map_err(read_error)? {
            hash.update(&chunk);
        }
        Ok(hex(hash.finish().as_ref()))
    }

    /// Moves a file. It also succeeds if there is no such file.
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
