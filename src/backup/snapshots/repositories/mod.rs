//! The restic repositories of volumes, which servers keep for nodes. See `docs/development/design/volume-backups.md`.
//!
//! Nodes get a password and a ticket for one repository, and never the destination's credentials. Nothing here runs
//! restic or understands its files.

mod config;
mod directory;
mod error;
pub mod files;
mod generations;
mod images;
mod keys;
mod later_keys;
mod locks;
mod probe;
mod rest;
mod storage;
mod ticket;

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{Request, Response};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use keys::IfMissing;
use later_keys::Keys;
use rest::Session;
use skiff_base::clock::ClockRef;
use skiff_base::error::ErrorChain;
use skiff_object::Timestamp;
use skiff_restic::{Backend, Body};
use skiff_volume_api::backups::RepositoryId;
use skiff_volume_api::jobs::{Access, REPOSITORIES_PATH, TICKET_HEADER};

pub use config::{Destination, Retention, VolumeBackupConfig, day};
pub(crate) use directory::Directory;
pub use error::Error;
pub(crate) use generations::Generation;
pub use images::ImageBlobs;
pub use keys::{KEY_SECRET, KeyState, KeyStore, StoredKey, TOKEN_SECRET};
pub use later_keys::{LATER_KEYS_SECRET, RotationState};
pub use probe::{Part, prepare_new_directory};
pub use storage::Storage;

/// Locks, keys and configurations are far smaller.
const SMALL_BYTES_MAX: u64 = 64 << 10;
/// Further requests wait. restic sends five at a time, and those for locks.
const REQUESTS_PER_REPOSITORY_MAX: usize = 8;
const REQUESTS_MAX: usize = 64;
/// A use of the key after this time verifies its copies again.
const KEY_CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// What may be done to a repository. All of them may create and delete locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rights {
    Read,
    Append,
    /// Only in the process of a server: no ticket grants it.
    All,
}

pub struct Repositories {
    storage: Storage,
    key_store: Box<dyn KeyStore>,
    clock: ClockRef,
    key: Mutex<Option<Keys>>,
    /// Maps a claim's first repository and the ID of a snapshot to the repository that has the snapshot.
    holders: Mutex<HashMap<(RepositoryId, String), RepositoryId>>,
    /// When the copies of the key were last found in order. Held while they are checked.
    checked: tokio::sync::Mutex<Option<Duration>>,
    upload_memory: Semaphore,
    requests: Arc<Semaphore>,
    requests_by_repository: Mutex<HashMap<RepositoryId, Weak<Semaphore>>>,
    /// The snapshots of the cluster's state that the same server takes.
    pub(crate) snapshots: std::sync::OnceLock<Weak<crate::Backup>>,
}

struct LocalBackend {
    repositories: Arc<Repositories>,
    id: RepositoryId,
    rights: Rights,
}

impl Repositories {
    /// Touches neither the destination nor the cluster yet.
    pub fn new(destination: Destination, key_store: Box<dyn KeyStore>, clock: ClockRef) -> Result<Arc<Self>, Error> {
        Ok(Self::of(Storage::new(destination, clock.clone())?, key_store, clock))
    }

    /// Lets a restore drill read the repositories, and refuses to change anything at the destination.
    pub fn read_only(
        destination: Destination,
        key_store: Box<dyn KeyStore>,
        clock: ClockRef,
    ) -> Result<Arc<Self>, Error> {
        Ok(Self::of(Storage::new(destination, clock.clone())?.read_only(), key_store, clock))
    }

    fn of(storage: Storage, key_store: Box<dyn KeyStore>, clock: ClockRef) -> Arc<Self> {
        Arc::new(Self {
            storage,
            key_store,
            clock,
            key: Mutex::default(),
            holders: Mutex::default(),
            checked: tokio::sync::Mutex::default(),
            upload_memory: Semaphore::new(rest::UPLOAD_BYTES_MAX as usize),
            requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
            requests_by_repository: Mutex::default(),
            snapshots: std::sync::OnceLock::new(),
        })
    }

    /// Whether backups, retention and prunes would be refused.
    pub fn is_read_only(&self) -> bool {
        self.storage.is_read_only()
    }

    /// Lets `node` use a repository for an hour. Creates the master key on first use.
    ///
    /// New backups go to the claim's [current](Self::current) repository, whichever one `id` names.
    pub async fn access(&self, node: &str, id: &RepositoryId, rights: Rights) -> Result<Access, Error> {
        if self.is_read_only() && rights != Rights::Read {
            return Err(Error::Forbidden(storage::READ_ONLY));
        }
        let key = self.checked_key().await?;
        let repository = if rights == Rights::Append { key.current(id) } else { id.clone() };
        let password = key.password(&repository).ok_or(Error::OtherToken)?;
        let ticket = ticket::issue(&key.master, node, &repository, rights, self.now_secs());
        Ok(Access { repository, password, ticket })
    }

    pub async fn password(&self, id: &RepositoryId) -> Result<String, Error> {
        self.checked_key().await?.password(id).ok_or(Error::OtherToken)
    }

    /// For a restic of this server.
    pub fn backend(self: &Arc<Self>, id: &RepositoryId, rights: Rights) -> Arc<dyn Backend> {
        Arc::new(LocalBackend { repositories: self.clone(), id: id.clone(), rights })
    }

    /// Lists the first repository of each claim in a namespace. An empty name means all namespaces.
    pub async fn list(&self, cluster: &str, namespace: &str) -> Result<Vec<RepositoryId>, Error> {
        self.prepare_directory().await?;
        let all = match namespace {
            "" => self.storage.repositories(cluster).await?,
            _ => self.storage.repositories_in(cluster, namespace).await?,
        };
        Ok(all.iter().map(RepositoryId::first).collect::<BTreeSet<_>>().into_iter().collect())
    }

    /// Returns the sorted IDs in all the claim's repositories. They are file names, so this needs no restic.
    pub async fn snapshot_ids(&self, id: &RepositoryId) -> Result<Vec<String>, Error> {
        let mut ids = Vec::from_iter(self.generations(id).await?.into_iter().flat_map(|it| it.snapshot_ids));
        ids.sort();
        Ok(ids)
    }

    /// Removes snapshots, but not their data. `restic forget` does the same under an exclusive lock, which would keep out
    /// backups if the leader died with it. The caller has to exclude the jobs that need these snapshots.
    pub async fn forget(&self, id: &RepositoryId, snapshot_ids: &[String]) -> Result<(), Error> {
        for Generation { id, .. } in self.generations(id).await? {
            self.session(&id, Rights::All).delete_where(rest::SNAPSHOTS, |name| snapshot_ids.contains(name)).await?;
        }
        Ok(())
    }

    /// Seals the keys with the current token in both places, if there are any. A rotated token gets a key of its own.
    pub async fn reseal(&self) -> Result<(), Error> {
        let mut checked = self.checked.lock().await;
        self.synchronize(&mut checked, IfMissing::Leave).await.map(drop)
    }

    /// Answers a request below [`REPOSITORIES_PATH`]. The caller has authenticated `node`.
    pub async fn serve(&self, node: &str, request: Request<Body>) -> Response<Body> {
        let (head, body) = request.into_parts();
        match self.admit(node, &head).await {
            Ok((id, rights, path)) => self.answer(&id, rights, path, &head, body).await,
            Err(error) => rest::failure(&error),
        }
    }

    /// The destination, if it is a directory that may be written. It is ready for use.
    pub(crate) async fn directory(&self) -> Result<Option<&Directory>, Error> {
        self.prepare_directory().await?;
        Ok(self.storage.directory())
    }

    /// Only the key's Secret tells a new directory from one that is not mounted.
    async fn prepare_directory(&self) -> Result<(), Error> {
        let Some(directory) = self.storage.directory() else { return Ok(()) };
        match directory.check().await {
            Err(Error::NoBackups(_)) => self.checked_key().await.map(drop),
            checked => checked,
        }
    }

    async fn admit<'a>(&self, node: &str, head: &'a Parts) -> Result<(RepositoryId, Rights, &'a str), Error> {
        let (id, path) = split_path(head.uri.path()).ok_or(Error::BadRequest("the path names no repository"))?;
        let ticket = head.headers.get(TICKET_HEADER).and_then(|value| value.to_str().ok());
        let ticket = ticket.ok_or(Error::InvalidTicket)?;

        // Another server may have issued the ticket.
        if self.known_key().is_none() {
            let mut checked = self.checked.lock().await;
            if checked.is_none() {
                self.synchronize(&mut checked, IfMissing::Leave).await?;
            }
        }
        let key = self.known_key().ok_or(Error::InvalidTicket)?;
        let verify = |id: &RepositoryId| ticket::verify(&key.master, node, id, ticket, self.now_secs());
        // A backup that runs while the token is rotated gets the tickets of the next repository.
        let rights = verify(&id).or_else(|error| verify(&key.current(&id)).map_err(|_| error))?;
        Ok((id, rights, path))
    }

    async fn answer(&self, id: &RepositoryId, rights: Rights, path: &str, head: &Parts, body: Body) -> Response<Body> {
        let turn = self.turn(id).await;
        let session = self.session(id, rights);
        session.answer(path, head, body, turn).await.unwrap_or_else(|error| {
            if !matches!(error, Error::NotFound) {
                let error = ErrorChain(&error);
                tracing::warn!(repository = %id, method = %head.method, %error, "a request of restic failed");
            }
            rest::failure(&error)
        })
    }

    fn session<'a>(&'a self, id: &'a RepositoryId, rights: Rights) -> Session<'a> {
        Session { storage: &self.storage, upload_memory: &self.upload_memory, id, rights }
    }

    async fn turn(&self, id: &RepositoryId) -> Vec<OwnedSemaphorePermit> {
        let own = self.requests_of(id).acquire_owned().await;
        let shared = self.requests.clone().acquire_owned().await;
        // Nothing closes the semaphores.
        own.into_iter().chain(shared).collect()
    }

    fn requests_of(&self, id: &RepositoryId) -> Arc<Semaphore> {
        let mut all = self.requests_by_repository.lock();
        all.retain(|_, requests| requests.strong_count() > 0);
        all.get(id).and_then(Weak::upgrade).unwrap_or_else(|| {
            let requests = Arc::new(Semaphore::new(REQUESTS_PER_REPOSITORY_MAX));
            all.insert(id.clone(), Arc::downgrade(&requests));
            requests
        })
    }

    /// No backup is made with a key that the destination lacks.
    async fn checked_key(&self) -> Result<Keys, Error> {
        let mut checked = self.checked.lock().await;
        let is_fresh = checked.is_some_and(|at| self.clock.elapsed() < at + KEY_CHECK_INTERVAL);
        if let Some(key) = self.known_key().filter(|_| is_fresh) {
            return Ok(key);
        }

        let was_in_order = checked.is_some();
        let error = match self.synchronize(&mut checked, IfMissing::Create).await {
            Ok(key) => return key.ok_or_else(|| Error::KeyLost(self.storage.locate(storage::VOLUMES))),
            Err(error) => error,
        };

        // A short outage says nothing about the copies, and must not end the jobs that wait for their next ticket.
        let Some(key) = self.known_key().filter(|_| was_in_order && !error.is_permanent()) else { return Err(error) };
        tracing::warn!(error = %ErrorChain(&error), "cannot verify the key of volume backups; using it nevertheless");
        *checked = Some(self.clock.elapsed());
        Ok(key)
    }

    async fn synchronize(&self, checked: &mut Option<Duration>, if_missing: IfMissing) -> Result<Option<Keys>, Error> {
        *checked = None;
        let known = self.known_key().map(|keys| keys.master);
        let key = keys::synchronize(&*self.key_store, &self.storage, known, if_missing).await?;
        let Some(key) = key else { return Ok(None) };
        *self.key.lock() = Some(key.clone());
        *checked = Some(self.clock.elapsed());

        if let Some(directory) = self.storage.directory()
            && let Err(error) = directory.sweep(self.now_secs()).await
        {
            tracing::warn!(error = %ErrorChain(&error), "cannot delete incomplete files of volume backups");
        }
        Ok(Some(key))
    }

    fn known_key(&self) -> Option<Keys> {
        self.key.lock().clone()
    }

    fn now_secs(&self) -> i64 {
        Timestamp::from_nanos(self.clock.wall_nanos()).as_secs()
    }
}

impl Backend for LocalBackend {
    fn send(&self, request: Request<Body>) -> BoxFuture<'_, io::Result<Response<Body>>> {
        Box::pin(async move {
            let (head, body) = request.into_parts();
            Ok(self.repositories.answer(&self.id, self.rights, head.uri.path(), &head, body).await)
        })
    }
}

/// The repository, and the path in it.
fn split_path(path: &str) -> Option<(RepositoryId, &str)> {
    let path = path.strip_prefix(REPOSITORIES_PATH)?.strip_prefix('/')?;
    let end = path.match_indices('/').nth(2).map_or(path.len(), |(index, _)| index);
    let (id, rest) = path.split_at(end);
    Some((RepositoryId::try_from(id.to_owned()).ok()?, rest))
}

#[cfg(test)]
pub(crate) mod tests;
