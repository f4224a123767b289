//! Rejections by a paused leader that does not know that it was deposed, and by a server without a quorum.

use std::time::Duration;

use super::test_cluster::TestCluster;
use skiff_apiserver::leader_forwarder::is_not_leader;
use skiff_apiserver::testing::world_on;
use skiff_object::tree::{Tree, json};
use skiff_object::{Body, Call, Key, Options, Reason, Target, User, Verb};
use skiff_store::{Command, Outcome, Payload, Store};

fn map(name: &str, verb: Verb, body: Body) -> Call {
    let target = Target {
        version: "v1".into(),
        resource: "configmaps".into(),
        namespace: "default".into(),
        name: name.into(),
        ..Target::default()
    };
    let user = User::named("admin", &["system:masters"]);
    Call { user, verb, target, options: Options::default(), body, user_agent: "test/1".into() }
}

fn object(name: &str) -> Tree {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "default"}})
}

fn create(name: &str) -> Call {
    map("", Verb::Create, Body::Tree(object(name)))
}

fn delete(name: &str) -> Call {
    map(name, Verb::Delete, Body::None)
}

fn payload(name: &str) -> Payload {
    let mut object = object(name);
    object["metadata"]["resourceVersion"] = json!("");
    Payload::find(object.to_string()).expect("resourceVersion placeholder")
}

async fn commit(store: &Store, command: Command) {
    assert!(matches!(store.propose(command).await, Ok(Outcome::Committed { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_paused_deposed_leader_returns_no_stale_responses() {
    let cluster = TestCluster::of(3, 7).await;
    let old = cluster.leader().await;
    let place = (0..3).find(|place| cluster.store(*place).id() == old.id()).unwrap();
    let world = world_on(old.clone()).await;
    let mut going = object("going");
    going["metadata"]["finalizers"] = json!(["example.com/wait"]);
    for call in [create("taken"), map("", Verb::Create, Body::Tree(going)), delete("going")] {
        world.api.handle(call).await.unwrap();
    }

    cluster.servers[place].pause();
    let others: Vec<Store> = (0..3).filter(|other| *other != place).map(|other| cluster.store(other)).collect();
    let new = loop {
        match others.iter().find(|store| store.leads()) {
            Some(new) => break new.clone(),
            None => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    };
    let key = |name: &str| Key::of("configmaps", "default", name);
    new.read_barrier().await.unwrap();
    for name in ["taken", "going"] {
        let revision = new.state().get(&key(name)).unwrap().revision();
        commit(&new, Command::delete(key(name), revision)).await;
    }
    for name in ["missing", "free"] {
        let payload = payload(name);
        commit(&new, Command::create(key(name), payload)).await;
    }

    cluster.servers[place].resume();
    assert!(old.leads(), "it has not seen the new term yet");
    let mut dry = create("free");
    dry.options.dry_run = true;
    let api = &world.api;
    let (taken, missing, going, free) = tokio::join!(
        api.handle(create("taken")),
        api.handle(delete("missing")),
        api.handle(delete("going")),
        api.handle(dry),
    );
    for (answer, truth) in
        [(taken, None), (missing, None), (going, Some(Reason::NotFound)), (free, Some(Reason::AlreadyExists))]
    {
        let status = answer.expect_err("a deposed leader cannot commit");
        let is_true = truth.is_some_and(|reason| status.is(reason));
        assert!(is_not_leader(&status) || is_true, "{status:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn stale_state_is_served_only_without_a_quorum() {
    let cluster = TestCluster::of(3, 11).await;
    let old = cluster.leader().await;
    let place = (0..3).find(|place| cluster.store(*place).id() == old.id()).unwrap();
    let world = world_on(old.clone()).await;
    world.api.handle(create("old")).await.unwrap();
    let read = |name: &str| format!("GET /api/v1/namespaces/default/configmaps/{name}");

    let others: Vec<usize> = (0..3).filter(|other| *other != place).collect();
    for other in &others {
        cluster.net.block(place, *other);
        cluster.net.block(*other, place);
    }
    let new = loop {
        match others.iter().map(|other| cluster.store(*other)).find(Store::leads) {
            Some(new) => break new,
            None => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    };
    new.read_barrier().await.unwrap();
    commit(&new, Command::create(Key::of("configmaps", "default", "new"), payload("new"))).await;

    // Until it knows that it is cut off, it answers nothing.
    assert!(old.has_quorum());
    let (code, refusal) = world.send(&read("new"), Tree::Null).await;
    assert!(code == 503 && !refusal.to_string().contains("does not lead"), "{refusal}");

    old.until_quorum_is(false).await;
    assert!(new.has_quorum());
    assert_eq!(old.silent_voters().await.len(), 2);
    assert_eq!(world.send(&read("old"), Tree::Null).await.0, 200);
    assert_eq!(world.send(&read("new"), Tree::Null).await.0, 404);
    assert_eq!(world.send("GET /api/v1/configmaps?watch=1", Tree::Null).await.0, 503);
    assert_eq!(world.send("POST /api/v1/namespaces/default/configmaps", object("more")).await.0, 503);

    cluster.net.unblock_all();
    old.until_quorum_is(true).await;
    assert_eq!(world.send(&read("new"), Tree::Null).await.0, 200);
}
