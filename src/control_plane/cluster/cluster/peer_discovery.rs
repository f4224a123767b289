//! Keeps this server's member object up to date, and looks for the other servers while there is no leader.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;

use super::member_directory::put_command;
use super::removal::{self, Record};
use super::{MEMBER, Member, PeerClient, beacon};
use skiff_base::fs;
use skiff_base::service::Scope;
use skiff_object::Reason;
use skiff_store::{Role, Store};

/// Interval of requests to the other servers while there is no leader.
const CALL_INTERVAL: Duration = Duration::from_secs(2);
const WRITE_RETRY: Duration = Duration::from_secs(5);

/// The last known addresses of the other servers.
const PEERS_FILE: &str = "peers.json";
/// How often the file is updated if the addresses changed.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// Runs until the scope stops. `seed` is the address in `--server`; `folder` holds [`PEERS_FILE`].
pub fn start(scope: &Scope, peer_client: PeerClient, store: Store, seed: Option<String>, folder: PathBuf) {
    // Before the node starts.
    let removal = Record::of(&folder, store.id());
    peer_client.set_removed(removal.exists());

    let state = (peer_client.clone(), store.clone(), seed, removal);
    scope.supervise_with("peer discovery", state, |(peer_client, store, seed, removal)| {
        Box::pin(run(peer_client, store, seed.clone(), removal))
    });
    if !store.is_external() {
        scope.supervise_with("beacons of servers", (peer_client.clone(), store.clone()), |(peer_client, store)| {
            Box::pin(beacon::answer(peer_client, store))
        });
    }
    scope.supervise_with("peer addresses", (peer_client, store, folder), |(peer_client, store, folder)| {
        Box::pin(keep_peers(peer_client, store, folder))
    });
}

/// The other servers as of the last run. They are needed when the store is damaged.
pub fn last_known(folder: &Path) -> Vec<Member> {
    let text = fs::read_if_exists(&folder.join(PEERS_FILE)).ok().flatten();
    text.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
}

async fn keep_peers(peer_client: &PeerClient, store: &Store, folder: &Path) {
    let mut members = store.members();
    let mut kept = last_known(folder);
    loop {
        let known = members.borrow_and_update().clone();
        let witnesses = peer_client.directory().all_stored().into_iter().filter(|it| it.is_witness);
        store.set_witnesses(witnesses.map(|it| it.number()).collect());
        let mut peers = peer_client.directory().all();
        peers.retain(|it| it.number() != store.id() && !it.is_removed && known.contains(it.number()));
        if peers != kept && (!peers.is_empty() || store.leads()) {
            let text = serde_json::to_vec(&peers).unwrap_or_default();
            match fs::write_atomic(&folder.join(PEERS_FILE), &text, 0o600) {
                Ok(()) => kept = peers,
                Err(error) => tracing::warn!(%error, "cannot save the addresses of the other servers"),
            }
        }
        let changed = match known.voters.len() + known.learners.len() {
            0 | 1 => members.changed().await,
            _ => tokio::time::timeout(SAVE_INTERVAL, members.changed()).await.unwrap_or(Ok(())),
        };
        if changed.is_err() {
            return std::future::pending().await;
        }
    }
}

async fn run(peer_client: &PeerClient, store: &Store, seed: Option<String>, removal: &Record) {
    let (mut role, mut own) = (store.role(), peer_client.watch_own());
    let mut is_registered = false; // a witness has no stored objects to compare with
    loop {
        let now = *role.borrow_and_update();
        if !matches!(now, Role::Follower { leader: None, .. }) {
            peer_client.set_rejection(None);
            // The refusal came from a server that was reset or restored beside a cluster that still works.
            peer_client.set_removed(false);
            removal.set(false);
        }
        let again = match now {
            // After a reset, the known addresses are those of the former cluster.
            Role::Follower { leader: None, .. } if store.is_alone() => None,
            Role::Follower { leader: None, .. } => {
                call_all(peer_client, store.id(), seed.as_deref(), removal).await;
                let is_lost = store.is_leaderless() && !store.is_external() && peer_client.rejection().is_none();
                if let Some(own) = peer_client.own().filter(|_| is_lost) {
                    beacon::send(&own).await;
                }
                Some(CALL_INTERVAL)
            }
            _ if is_registered || is_up_to_date(peer_client, store) => None,
            now => {
                let is_new = peer_client.directory().stored(store.id()).is_none();
                let was_told = write(peer_client, store, now).await;
                is_registered = was_told && peer_client.own().is_some_and(|own| own.is_witness);
                if is_new && store.is_alone() {
                    mark_former_members(peer_client, store).await;
                }
                (!is_registered && !is_up_to_date(peer_client, store)).then_some(WRITE_RETRY)
            }
        };
        let waited = tokio::select! {
            changed = role.changed() => changed,
            changed = own.changed() => changed,
            () = tokio::time::sleep(again.unwrap_or_default()), if again.is_some() => Ok(()),
        };
        if waited.is_err() {
            return; // the store is gone
        }
    }
}

fn is_up_to_date(peer_client: &PeerClient, store: &Store) -> bool {
    peer_client.directory().stored(store.id()) == peer_client.own()
}

async fn write(peer_client: &PeerClient, store: &Store, role: Role) -> bool {
    let Some(own) = peer_client.own() else { return false };
    let written = match role {
        Role::Leader { .. } => store.propose(put_command(&own)).await.map(drop).map_err(|error| error.to_string()),
        Role::Follower { leader: Some(id), .. } => {
            let body = Bytes::from(serde_json::to_vec(&own).unwrap_or_default());
            peer_client.post(id, MEMBER, body).await.map(drop).map_err(|failure| failure.status.message)
        }
        Role::Follower { leader: None, .. } => return false,
    };
    if let Err(why) = &written {
        tracing::debug!(why, "cannot update this server's member object; retrying");
    }
    written.is_ok()
}

/// Marks all other members as removed after a cluster reset, so that they cannot come back with their old data.
async fn mark_former_members(peer_client: &PeerClient, store: &Store) {
    for other in
        peer_client.directory().all_stored().into_iter().filter(|it| it.number() != store.id() && !it.is_removed)
    {
        let removed = Member { is_removed: true, ..other };
        if let Err(error) = store.propose(put_command(&removed)).await {
            tracing::debug!(%error, "cannot mark a former member as removed");
        }
    }
}

async fn call_all(peer_client: &PeerClient, id: u64, seed: Option<&str>, removal: &Record) {
    let own = peer_client.own().map(|own| own.id.clone());
    let known =
        peer_client.directory().all().into_iter().filter(|it| Some(&it.id) != own.as_ref()).map(|it| it.address);
    let addresses = seed.map(str::to_owned).into_iter().chain(known);
    let calls = addresses.map(|address| async move {
        match peer_client.hello(&address).await {
            Ok(()) => (),
            Err(failure) if failure.status.is(Reason::Forbidden) => {
                tracing::error!(address, why = failure.status.message, "the other servers reject this one");
                if peer_client.members_at(&address).await.is_some_and(|members| removal::is_shown_by(&members, id)) {
                    peer_client.set_removed(true);
                    removal.set(true);
                }
                return Some(failure.status.message);
            }
            Err(failure) => tracing::debug!(address, status = %failure.status, "cannot reach a server"),
        }
        None
    });
    let rejections = futures_util::future::join_all(calls).await;
    peer_client.set_rejection(rejections.into_iter().flatten().next());
}
