//! An uplink in front of a server that comes and goes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::broadcast;

use super::journal::Journal;
use super::*;
use skiff_base::clock::ManualClock;
use skiff_base::service::Scope;
use skiff_client::outage::is_outage;
use skiff_client::{Backend, Cache, Client, WatchSelector, WatchStream};
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD, RUNTIME_CLASS, SECRET};
use skiff_object::tree::{TreePath, json};
use skiff_object::{Answer, Call, Event, Key, List, Object, ObjectRef, Reason, Reply, Revision, Status, User, Verb};

/// The real server is a crate below this one. This one knows nothing of the node protocol, as version 0.1.0.
struct Server {
    /// `None` while it is down.
    objects: Mutex<Option<Vec<ObjectRef>>>,
    events: broadcast::Sender<Event>,
}

impl Backend for Server {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
        let answer = self.objects.lock().clone().map(|mut items| {
            items.retain(|object| object.key().resource() == call.target.group_resource().as_str());
            let reply = match items.first().filter(|_| call.verb == Verb::Get) {
                Some(object) => Reply::Object { object: object.clone(), created: false },
                None => Reply::List(List { items, revision: Revision(10), ..List::default() }),
            };
            Answer { reply, warnings: Vec::new() }
        });
        Box::pin(async { answer.ok_or_else(|| Status::new(Reason::ServiceUnavailable, "down")) })
    }

    fn watch(&self, _: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
        let events =
            stream::unfold(self.events.subscribe(), async |mut events| Some((Ok(events.recv().await.ok()?), events)));
        Box::pin(async { Ok(events.boxed()) })
    }
}

fn server(objects: Option<Vec<ObjectRef>>) -> Arc<Server> {
    Arc::new(Server { objects: Mutex::new(objects), events: broadcast::channel(8).0 })
}

fn pod(name: &str, revision: u64) -> ObjectRef {
    let tree = json!({"spec": {"nodeName": "n", "volumes": [{"secret": {"secretName": name}}]}});
    Object::new(POD.key("a", name), Revision(revision), tree.to_string().into())
}

fn secret() -> ObjectRef {
    Object::new(SECRET.key("a", "web"), Revision(2), r#"{"data":{"password":"hunter2"}}"#.into())
}

fn storage(dir: &Path) -> Storage {
    Storage { file: dir.join("copy"), secret: b"key".to_vec() }
}

fn saved(dir: &Path) -> Vec<String> {
    let collections = Journal::open(storage(dir)).1;
    collections.values().flat_map(|it| it.objects.keys()).map(|key| key.as_str().to_owned()).collect()
}

fn start(scope: &Scope, dir: &Path, server: &Arc<Server>) -> Arc<Cache> {
    let user = User::named("system:node:n", &[]);
    let setup = Setup {
        servers: server.clone(),
        node: "n".into(),
        user: user.clone(),
        storage: Some(storage(dir)),
        starts_offline: server.objects.lock().is_none(),
        heartbeat_interval: Duration::from_secs(10),
    };
    let own = WatchSelector { field_selector: "spec.nodeName=n".into(), ..WatchSelector::all(&POD) };
    Cache::start(scope, Client::new(Uplink::start(scope, setup), user, "test"), ManualClock::starting_at(0), vec![own])
}

async fn until_pods(cache: &Cache, wanted: &[&str]) {
    let found = cache.until(|snap| {
        let names = snap.range("pods/").map(|pod| pod.key()).map(Key::name);
        (snap.is_synced() && names.eq(wanted.iter().copied())).then_some(())
    });
    tokio::time::timeout(Duration::from_secs(60), found).await.expect("the wanted pods");
}

/// Leaves a copy with the pod `web` and its Secret.
async fn run_online(dir: &Path) {
    let scope = Scope::root("test");
    let cache = start(&scope, dir, &server(Some(vec![pod("web", 3), secret()])));
    until_pods(&cache, &["web"]).await;
    cache.client().get(&SECRET, "a", "web").await.unwrap();
    assert!(scope.stop(Duration::from_secs(60)).await);
}

#[tokio::test]
async fn a_node_starts_from_its_copy_and_then_follows_the_server() {
    let dir = tempfile::tempdir().unwrap();
    run_online(dir.path()).await;
    let file = std::fs::read(dir.path().join("copy")).unwrap();
    assert!(!file.windows(7).any(|part| part == b"hunter2"));

    let scope = Scope::root("test");
    let server = server(None);
    let cache = start(&scope, dir.path(), &server);
    until_pods(&cache, &["web"]).await;
    assert_eq!(cache.client().get(&SECRET, "a", "web").await.unwrap().tree().text("data.password"), "hunter2");
    assert!(is_outage(&cache.client().find(&SECRET, "a", "other").await.unwrap_err()), "unknown is not absent");
    assert!(is_outage(&cache.client().get(&POD, "a", "web").await.unwrap_err()));
    assert!(is_outage(&cache.client().get_current(&SECRET, "a", "web").await.unwrap_err()));

    *server.objects.lock() = Some(vec![pod("other", 1)]);
    until_pods(&cache, &["other"]).await;
    scope.cancel();
}

#[tokio::test(start_paused = true)]
async fn a_deletion_is_saved_before_it_is_seen_and_takes_the_secret_with_it() {
    let dir = tempfile::tempdir().unwrap();
    run_online(dir.path()).await;
    let scope = Scope::root("test");
    let server = server(Some(vec![pod("web", 3)]));
    let cache = start(&scope, dir.path(), &server);
    until_pods(&cache, &["web"]).await;
    while server.events.receiver_count() == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    server.events.send(Event::Added(pod("past", 9))).unwrap();
    server.events.send(Event::Deleted(pod("web", 11))).unwrap();
    until_pods(&cache, &[]).await;
    assert_eq!(saved(dir.path()), ["secrets/a/web"]);

    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(saved(dir.path()), [""; 0]);
    assert!(std::fs::metadata(dir.path().join("copy")).unwrap().len() < 200, "the file was rewritten");
    scope.cancel();
}

#[tokio::test]
async fn an_interrupted_write_is_ignored_and_any_damage_discards_the_copy() {
    let dir = tempfile::tempdir().unwrap();
    run_online(dir.path()).await;
    let path = dir.path().join("copy");
    let whole = std::fs::read(&path).unwrap();
    let count_with = |bytes: &[u8]| {
        std::fs::write(&path, bytes).unwrap();
        saved(dir.path()).len()
    };

    assert_eq!(count_with(&[&whole[..], b"half a frame"].concat()), 2);
    for at in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        assert_eq!((count_with(&flipped), count_with(&whole[..at])), (0, 0), "at {at}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_copy_gets_what_a_pod_needs_although_nobody_reads_it() {
    let volumes = json!([{"secret": {"secretName": "web"}}, {"persistentVolumeClaim": {"claimName": "data"}}]);
    let specs = [
        (POD.key("a", "web"), json!({"nodeName": "n", "runtimeClassName": "gvisor", "volumes": volumes})),
        (PERSISTENT_VOLUME_CLAIM.key("a", "data"), json!({"volumeName": "disk"})),
        (PERSISTENT_VOLUME.key("", "disk"), json!({})),
        (RUNTIME_CLASS.key("", "gvisor"), json!({})),
        (SECRET.key("a", "web"), json!({})),
    ];
    let objects = specs.map(|(key, spec)| Object::new(key, Revision(3), json!({"spec": spec}).to_string().into()));

    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::root("test");
    let _cache = start(&scope, dir.path(), &server(Some(objects.to_vec())));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(saved(dir.path()).len(), objects.len(), "{:?}", saved(dir.path()));
    scope.cancel();
}
