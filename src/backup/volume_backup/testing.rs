//! Objects for this crate's tests, and a context in which to take one step.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;

use crate::record::Record;
use crate::{Context, Kubelets};
use skiff_base::clock::ManualClock;
use skiff_base::service::Scope;
use skiff_client::identity::{INCARNATIONS, Identity};
use skiff_client::{Backend, Cache, Client, EventRecorder, WatchSelector, WatchStream};
use skiff_controllers::testing::NOW;
use skiff_object::kind::NAMESPACE;
use skiff_object::patch::merge;
use skiff_object::tree::json;
use skiff_object::{Answer, Body, Call, List, Reason, Reply, Status, User, Verb};
use skiff_object::{Key, Object, ObjectRef, Revision, Timestamp, Tree, TreePath};
use skiff_volume_api::backups::{RepositoryId, VOLUME_BACKUP, VOLUME_MOVE, VOLUME_RESTORE};

pub const REPOSITORY: &str = "c1/shop/data_u1";

pub fn repository() -> RepositoryId {
    REPOSITORY.to_owned().try_into().unwrap()
}

pub fn hour(hours: i64) -> Timestamp {
    Timestamp::from_secs(hours * 3600)
}

pub fn snapshot_id(digit: char) -> String {
    digit.to_string().repeat(64)
}

pub fn object(key: Key, mut tree: Tree) -> ObjectRef {
    tree.set("metadata.name", key.name());
    tree.set("metadata.namespace", key.namespace());
    Object::new(key, Revision(7), tree.to_string().into())
}

pub fn kube_system() -> ObjectRef {
    object(NAMESPACE.key("", "kube-system"), json!({"metadata": {"uid": "c1"}}))
}

/// The identity of the cluster `c1` after the restores that the text lists.
pub fn identity(restores: &str) -> Identity {
    let tree = json!({"metadata": {"uid": "c1", "annotations": {INCARNATIONS: restores}}});
    Identity::read(object(Identity::key(), tree).meta())
}

/// A backup of the claim `data` in the namespace `shop`, whose UID is `uid-NAME`.
pub fn record(name: &str, status: Tree) -> Record {
    let uid = format!("uid-{name}");
    let tree = json!({"metadata": {"uid": uid}, "spec": {"claimName": "data"}, "status": status});
    Record::read(&object(VOLUME_BACKUP.key("shop", name), tree)).unwrap()
}

pub fn completed(name: &str, digit: char) -> Record {
    record(name, json!({"phase": "Completed", "repository": REPOSITORY, "snapshotId": snapshot_id(digit)}))
}

/// Objects whose changes no watch reports, so that a test can put the cache behind them.
///
/// Every creation gets 429, like an eviction that a budget forbids.
pub struct Objects(Mutex<BTreeMap<Key, ObjectRef>>);

impl Objects {
    pub fn new(objects: impl IntoIterator<Item = ObjectRef>) -> Arc<Self> {
        Arc::new(Self(Mutex::new(objects.into_iter().map(|object| (object.key().clone(), object)).collect())))
    }

    /// Its cache has the objects as they are now. It has no destination for backups.
    pub async fn context(self: &Arc<Self>, kubelets: Arc<dyn Kubelets>) -> Context {
        let scope = Scope::root("test");
        let clock = ManualClock::starting_at(i128::from(NOW) * 1_000_000_000);
        let client = Client::new(self.clone(), User::named("test", &[]), "test");
        let recorder = EventRecorder::start(&scope, client.clone(), clock.clone(), "test", "");

        let mut follows = WatchSelector::built_in();
        follows.extend([&VOLUME_BACKUP, &VOLUME_MOVE, &VOLUME_RESTORE].map(WatchSelector::all));
        let cache = Cache::start(&scope, client.clone(), clock, follows);
        cache.synced().await;
        Context { cache, client, recorder, kubelets, backups: None, default_path: "/srv".into() }
    }

    pub fn get(&self, key: &Key) -> ObjectRef {
        self.0.lock()[key].clone()
    }

    pub fn put(&self, key: &Key, tree: &Tree) -> ObjectRef {
        let revision = Revision(self.get(key).revision().0 + 1);
        let object = Object::new(key.clone(), revision, tree.to_string().into());
        self.0.lock().insert(key.clone(), object.clone());
        object
    }

    fn reply(&self, call: Call) -> Result<Reply, Status> {
        let key = call.target.key();
        let object = match (call.verb, call.body) {
            (Verb::List, _) => {
                let objects = self.0.lock();
                let items = objects.values().filter(|it| it.key().resource() == key.resource()).cloned().collect();
                // Beyond that of any write, so that nobody waits for the cache to show one.
                return Ok(Reply::List(List { items, revision: Revision(1_000_000), ..List::default() }));
            }
            (Verb::Get, _) => self.get(&key),
            (Verb::Update, Body::Tree(tree)) => self.put(&key, &tree),
            (Verb::Patch, Body::Patch(_, patch)) => self.put(&key, &merge::apply(self.get(&key).tree(), &patch)?.tree),
            _ => return Err(Status::new(Reason::Other(429), "refused")),
        };
        Ok(Reply::Object { object, created: false })
    }
}

impl Backend for Objects {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
        Box::pin(async move { Ok(Answer { reply: self.reply(call)?, warnings: Vec::new() }) })
    }

    fn watch(&self, _: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
        Box::pin(async { Ok(stream::pending().boxed()) })
    }
}
