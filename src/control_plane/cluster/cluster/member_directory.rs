//! Addresses of the servers: from the store, and from requests of the servers themselves.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Member, MemberView, hex, version};
use skiff_object::kind::NODE;
use skiff_object::tree::{from_tree, json, to_tree};
use skiff_object::{GroupResource, Key, Status, Tree};
use skiff_store::{Action, Command, Expect, KeyRange, MemberStatus, Payload, Store, Write};

/// A refused server has no leader, and so calls the others much more often than this.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(15);
/// Servers that look for each other call much more often than this.
const FIRST_HAND_LIFETIME: Duration = Duration::from_secs(15);

/// Finds servers by their member ID.
#[derive(Default)]
pub struct MemberDirectory {
    store: OnceLock<Store>,
    /// Addresses from requests. They are newer than the stored ones, or not stored yet.
    learned: Mutex<BTreeMap<u64, Member>>,
    /// When each server has last named its own address in a request.
    called: Mutex<BTreeMap<u64, Instant>>,
    /// The servers whose last request was refused for its version.
    refused: Mutex<BTreeMap<u64, Refusal>>,
}

struct Refusal {
    version: String,
    at: Instant,
}

impl MemberDirectory {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Adds the addresses in `store`.
    pub fn open(&self, store: Store) {
        let _ = self.store.set(store);
    }

    pub fn learn(&self, member: Member) {
        if member.number() != 0 && !member.address.is_empty() {
            self.learned.lock().insert(member.number(), member);
        }
    }

    /// Records what another server believes of `member`, unless `member` itself has just called from elsewhere.
    pub(super) fn learn_from_hearsay(&self, member: Member) {
        let called = self.called.lock().get(&member.number()).copied();
        if called.is_none_or(|at| at.elapsed() >= FIRST_HAND_LIFETIME) {
            self.learn(member);
        }
    }

    /// Records that server `id` sent a request from `address`.
    pub(crate) fn learn_address(&self, id: u64, address: &str) {
        self.called.lock().insert(id, Instant::now());
        let mut learned = self.learned.lock();
        if learned.get(&id).is_none_or(|known| known.address != address) {
            learned.insert(id, Member { id: hex(id), address: address.to_owned(), ..Member::default() });
        }
    }

    /// Checks the version in a request of server `id`, and remembers a refusal.
    pub(super) fn check_version(&self, id: u64, sent: &str) -> Result<(), Status> {
        let Err(status) = version::check(sent) else {
            self.refused.lock().remove(&id);
            return Ok(());
        };

        if self.refused_version(id).is_none() {
            let name = self.stored(id).map_or_else(|| hex(id), |member| member.name);
            tracing::error!(name, why = status.message, "refusing another server");
        }
        self.refused.lock().insert(id, Refusal { version: sent.to_owned(), at: Instant::now() });
        Err(status)
    }

    /// The version of server `id`, while its requests are refused for it.
    pub(super) fn refused_version(&self, id: u64) -> Option<String> {
        let refused = self.refused.lock();
        refused.get(&id).filter(|refusal| refusal.at.elapsed() < REFUSAL_LIFETIME).map(|it| it.version.clone())
    }

    pub fn address(&self, id: u64) -> Option<String> {
        let learned = self.learned.lock().get(&id).map(|it| it.address.clone());
        learned.or_else(|| self.stored(id).map(|member| member.address))
    }

    pub fn stored(&self, id: u64) -> Option<Member> {
        let store = self.store.get()?;
        store.state().get(&key(id)).and_then(|object| read(&object.tree()))
    }

    /// Every server that has ever been a member, also removed ones.
    pub fn all_stored(&self) -> Vec<Member> {
        let Some(store) = self.store.get() else { return Vec::new() };
        let range = KeyRange::resource(&GroupResource::new("skiff.io", "members"));
        store.state().range(&range).filter_map(|object| read(&object.tree())).collect()
    }

    /// The members besides this server, as they have last described themselves.
    pub(super) fn others(&self, store: &Store) -> Vec<Member> {
        let members = store.members().borrow().clone();
        let mut servers = self.all_stored();
        servers.retain(|it| it.number() != store.id() && members.contains(it.number()));
        servers
    }

    /// All known servers that were not removed.
    pub fn all(&self) -> Vec<Member> {
        let learned = self.learned.lock().clone();
        let stored = self.all_stored().into_iter().filter(|it| !it.is_removed).map(|it| (it.number(), it));
        let mut all: BTreeMap<u64, Member> = stored.collect();
        for (id, member) in learned {
            if self.stored(id).is_some_and(|stored| stored.is_removed) {
                continue;
            }
            all.entry(id).or_default().address = member.address;
            all.entry(id).and_modify(|it| it.id = hex(id));
        }
        all.into_values().collect()
    }

    /// The members as this server sees them; `None` if the store is closed. A follower hears only from the leader.
    pub async fn views(&self) -> Option<Vec<MemberView>> {
        let store = self.store.get()?;
        let status = store.status().await?;
        let stored = self.all_stored();
        let view = |it: &MemberStatus| MemberView {
            member: stored
                .iter()
                .find(|member| member.number() == it.id)
                .cloned()
                .unwrap_or_else(|| Member { id: hex(it.id), ..Member::default() }),
            is_voter: it.is_voter,
            is_leader: status.leader == Some(it.id),
            is_restoring: it.is_restoring,
            is_refused: false,
            behind: it.matched.map(|matched| status.last_index.saturating_sub(matched)),
            heard_ago_ms: it.heard_ago.map(|ago| ago.as_millis() as u64),
        };
        let mut views: Vec<MemberView> = status.members.iter().map(view).collect();

        // etcd knows only the servers that run. One that is down counts until it is removed, or its Node is deleted.
        if store.is_external() {
            let state = store.state();
            let is_running = |member: &Member| status.members.iter().any(|it| it.id == member.number());
            let counts = |member: &Member| member.is_agentless || state.get(&NODE.key("", &member.name)).is_some();
            let down = stored.into_iter().filter(|member| !is_running(member) && counts(member));
            views.extend(down.map(|member| MemberView { member, is_voter: true, ..MemberView::default() }));
        }

        // A refused server cannot update its member object.
        for view in &mut views {
            if let Some(version) = self.refused_version(view.member.number()) {
                view.member.version = version;
                view.is_refused = true;
            }
        }
        Some(views)
    }
}

/// A command that stores `member`, replacing the previous object.
pub fn put_command(member: &Member) -> Command {
    let id = member.number();
    let tree = json!({"metadata": {"name": hex(id), "resourceVersion": ""}, "spec": to_tree(member)});
    let payload = Payload::find(tree.to_string()).expect("the JSON has an empty resourceVersion");
    Command::new(vec![Write { key: key(id), expect: Expect::Any, action: Action::Put(payload) }])
}

/// A command that forgets a server whose state is in etcd. Its name is its ID, so a mark would lock out its successors.
pub fn forget_command(member: &Member) -> Command {
    Command::new(vec![Write { key: key(member.number()), expect: Expect::Any, action: Action::Delete }])
}

fn key(id: u64) -> Key {
    Key::new(&GroupResource::new("skiff.io", "members"), "", &hex(id))
}

fn read(tree: &Tree) -> Option<Member> {
    from_tree(tree.get("spec")?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hearsay_replaces_no_address_from_which_a_server_has_just_called() {
        let directory = MemberDirectory::new();
        let rumour = || Member { id: hex(2), address: "old:1".into(), ..Member::default() };

        directory.learn_address(2, "new:1");
        directory.learn_from_hearsay(rumour());
        assert_eq!(directory.address(2).as_deref(), Some("new:1"));

        tokio::time::advance(FIRST_HAND_LIFETIME).await;
        directory.learn_from_hearsay(rumour());
        assert_eq!(directory.address(2).as_deref(), Some("old:1"));
    }
}
