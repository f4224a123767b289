//! The state in an external etcd, instead of the built-in Raft log.
//!
//! ```text
//! propose ─► one transaction: preconditions and this server's leader term ──► etcd ─► response
//!                                                                              │
//! state and events published ◄── everything below PREFIX/state, in order ◄─────┘
//! ```
//!
//! The state is in memory, updated by a watch. A write returns when etcd has committed it and its event has
//! arrived. One server is the leader, which holds a key on its lease; the others forward writes to it as with Raft.
//! Only this module uses etcd's API. See `docs/development/design/etcd.md`.

mod client;
mod compact;
mod connect;
mod election;
mod error;
mod export;
mod follow;
mod handle;
mod layout;
mod lease;
mod mirror;
mod proto;
#[cfg(test)]
pub(crate) mod testing;
mod txn;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use client::{Etcd, EtcdOptions};
pub use connect::Endpoint;
pub use error::{EtcdError, EtcdErrorKind};
pub use export::EtcdEntry;
pub(crate) use handle::Handle;

use super::backend::Backend;
use super::damage::Damages;
use super::metrics::Metrics;
use super::raft::Members;
use super::ring::RingLimits;
use super::watch_cache::WatchCache;
use super::{Health, Role, Store};
use election::LeaderElection;
use follow::{Follower, read_all};
use handle::{ElectionBackoff, READERS_MAX, serve_read_barriers};
use lease::{Identity, LEASE_TTL, LeaseKeeper};
use skiff_base::clock::ClockRef;
use skiff_base::seal::NoSeal;
use skiff_base::service::Scope;
use tokio::sync::{mpsc, watch};

/// How long a server waits for another one with the same name to disappear.
const DUPLICATE_NAME_TIMEOUT: Duration = Duration::from_secs(LEASE_TTL.as_secs() + 3);
/// Timeout for revoking the lease when the server stops.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(2);

/// Settings and dependencies of a store in etcd.
#[derive(Clone)]
pub struct External {
    pub etcd: Etcd,
    /// This server's ID, derived from its name: servers with the same ID are the same server.
    pub id: u64,
    /// The directory of a built-in store, which does not exist here.
    pub dir: PathBuf,
    /// Identifies this server's data, to distinguish its own leases from those of a server with the same name.
    pub instance: String,
    pub clock: ClockRef,
    pub history: RingLimits,
}

/// Why the store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum ExternalError {
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    #[error("another server of this name uses this etcd: choose another --node-name")]
    DuplicateName,
}

impl Store {
    /// Opens the store in etcd and runs it in `scope`. Returns when the state contains everything acknowledged before
    /// the call.
    pub async fn external(external: External, scope: &Scope) -> Result<Self, ExternalError> {
        let External { etcd, id, dir, instance, clock, history } = external;
        let roles = watch::Sender::new(Role::Follower { term: 0, leader: None });
        let identity = Identity { id, instance };
        let health = watch::Sender::new(Health::Good);
        let election = LeaderElection::new(roles.clone());
        let lease_keeper =
            LeaseKeeper { etcd: etcd.clone(), identity, election, health: health.clone(), clock: clock.clone() };
        let mirror = wait_for_unique_name(&lease_keeper).await?;
        let watch_cache = WatchCache::new(mirror.state.clone(), history);
        let metrics = Arc::<Metrics>::default();
        let members = watch::Sender::new(Members::default());
        let (readers, waiting) = mpsc::channel(READERS_MAX);
        let handle = Handle {
            lease_keeper: lease_keeper.clone(),
            watch_cache: watch_cache.clone(),
            metrics: metrics.clone(),
            role: roles.subscribe(),
            members: members.subscribe(),
            health: health.clone(),
            readers,
            in_flight: Handle::slots(),
            lacks_headroom: Arc::default(),
            election_backoff: ElectionBackoff::new(clock.clone()),
        };
        let follower = Follower {
            etcd: etcd.clone(),
            mirror,
            watch_cache: watch_cache.clone(),
            metrics: metrics.clone(),
            clock,
            election: lease_keeper.election.clone(),
            members: members.clone(),
            health: health.clone(),
        };
        follower.publish_status();
        let time = follower.clock.clone();
        let (running, backoff) = (scope.clone(), handle.election_backoff.clone());
        let role = roles.subscribe();
        let health_changes = health.subscribe();
        let cache = watch_cache.clone();
        watch_cache.start(scope, metrics.clone(), time);
        scope.spawn_vital("etcd", async move {
            tokio::select! {
                () = follower.run() => (),
                () = lease_keeper.clone().run() => (),
                () = lease_keeper.clone().campaign(|| backoff.is_active()) => (),
                () = serve_read_barriers(etcd.clone(), cache.clone(), waiting) => (),
                () = compact::run(etcd.clone(), role, health_changes, history.age) => (),
                () = running.stopping() => (),
            }
            let _ = tokio::time::timeout(REVOKE_TIMEOUT, lease_keeper.end()).await;
            lease_keeper.election.set_lease(None);
            cache.close();
        });
        Ok(Self {
            watch_cache,
            metrics: metrics.clone(),
            health: health.subscribe(),
            role: roles.subscribe(),
            alone: Arc::default(),
            device: "etcd".into(),
            standing: tokio::sync::watch::channel(Default::default()).1,
            damages: Damages::new(metrics.clone()),
            dir: dir.into(),
            id,
            replaces: None,
            is_joining: false,
            seal: NoSeal::shared(),
            members: members.subscribe(),
            backend: Backend::Etcd(handle),
        })
    }
}

/// Reads etcd once no other server with this name is running. Removes what an earlier process of this server has left.
async fn wait_for_unique_name(lease_keeper: &LeaseKeeper) -> Result<mirror::EtcdMirror, ExternalError> {
    let deadline = tokio::time::Instant::now() + DUPLICATE_NAME_TIMEOUT;
    loop {
        let mirror = read_all(&lease_keeper.etcd).await?;
        let Some((instance, lease)) = mirror.servers.get(&lease_keeper.identity.id) else { return Ok(mirror) };
        if *instance == lease_keeper.identity.instance {
            lease_keeper.revoke_previous(*lease).await;
        } else if tokio::time::Instant::now() > deadline {
            return Err(ExternalError::DuplicateName);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
