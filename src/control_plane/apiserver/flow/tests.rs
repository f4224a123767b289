//! Tests of dispatching, queuing and rejection with a real store.

use super::*;
use crate::tests::{World, world};
use skiff_object::tree::json;
use skiff_object::{Target, Tree, TreePath, User};

const BASE: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";

fn level(name: &str, response: Tree) -> Tree {
    json!({
        "apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": "PriorityLevelConfiguration",
        "metadata": {"name": name},
        "spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": 1, "limitResponse": response}},
    })
}

fn schema(name: &str, level: &str, user: &str) -> Tree {
    json!({
        "apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": "FlowSchema", "metadata": {"name": name},
        "spec": {
            "priorityLevelConfiguration": {"name": level}, "matchingPrecedence": 50,
            "distinguisherMethod": {"type": "ByUser"},
            "rules": [{
                "subjects": [{"kind": "User", "user": {"name": user}}],
                "resourceRules": [{
                    "verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"], "clusterScope": true,
                }],
            }],
        },
    })
}

async fn put(world: &World, resource: &str, object: Tree) -> Tree {
    let (code, answer) = world.send(&format!("POST {BASE}/{resource}"), object).await;
    assert_eq!(code, 201, "{answer}");
    answer
}

struct TestClient {
    user: Arc<User>,
    target: Target,
}

impl TestClient {
    fn named(name: &str) -> Self {
        let target = Target { resource: "pods".into(), namespace: "default".into(), ..Target::default() };
        Self { user: User::named(name, &["system:authenticated"]), target }
    }

    fn digest(&self) -> Digest<'_> {
        Digest { user: &self.user, verb: "get", target: Some(&self.target), path: "/" }
    }

    /// Requests one seat. `limit` is the request's timeout.
    async fn enter(&self, flow: &Flow, limit: Duration) -> Result<Seat, Refused> {
        let class = flow.class(&self.digest());
        flow.enter(&class, &self.digest(), Load::Read, Width::ONE, flow.clock.elapsed(), limit).await
    }

    fn class(&self, flow: &Flow) -> String {
        let class = flow.class(&self.digest());
        let (schema, level) = Flow::names(&class);
        format!("{schema} {level}")
    }
}

/// A store with a level for `busy` that has one seat and a queue of length one.
async fn busy_world() -> World {
    let world = world().await;
    let queuing = json!({"type": "Queue", "queuing": {"queues": 1, "handSize": 1, "queueLengthLimit": 1}});
    put(&world, "prioritylevelconfigurations", level("narrow", queuing)).await;
    put(&world, "flowschemas", schema("busy", "narrow", "busy")).await;
    controller::use_stored(&world.api);
    let flow = &world.api.flow;
    flow.adjust_if_due(flow.clock.elapsed());
    let active = flow.active.load();
    let narrow = active.levels.iter().find(|level| &*level.name == "narrow").unwrap();
    narrow.set_limit(flow.clock.elapsed(), 1);
    world
}

#[tokio::test]
async fn changes_to_stored_flow_schemas_take_effect() {
    let world = world().await;
    let flow = &world.api.flow;
    let busy = TestClient::named("busy");
    assert_eq!(busy.class(flow), "catch-all catch-all");
    put(&world, "prioritylevelconfigurations", level("narrow", json!({"type": "Reject"}))).await;
    put(&world, "flowschemas", schema("busy", "narrow", "busy")).await;
    put(&world, "flowschemas", schema("lost", "nowhere", "other")).await;
    controller::use_stored(&world.api);
    assert_eq!(busy.class(flow), "busy narrow");
    assert_eq!(busy.class(flow), "busy narrow", "cached result");
    assert_eq!(TestClient::named("other").class(flow), "catch-all catch-all");
}

#[tokio::test(start_paused = true)]
async fn requests_are_queued_rejected_or_timed_out() {
    let world = busy_world().await;
    let (flow, busy, minute) = (&world.api.flow, TestClient::named("busy"), Duration::from_secs(60));
    let first = busy.enter(flow, minute).await.unwrap();
    let mut second = Box::pin(busy.enter(flow, minute));
    assert!(futures_util::poll!(&mut second).is_pending());
    assert_eq!(busy.enter(flow, minute).await.err(), Some(Refused { retry_secs: 1 }), "the queue is full");
    drop(first);
    let second = second.await.unwrap();
    // A request waits for at most a quarter of its timeout.
    let before = tokio::time::Instant::now();
    assert!(busy.enter(flow, minute).await.is_err());
    assert_eq!(before.elapsed().as_secs(), 15);
    drop(second);
    assert!(busy.enter(flow, minute).await.is_ok());
    let page = world.api.flow.dump("dump_priority_levels").unwrap();
    assert!(page.contains("narrow,\t0,\ttrue,\tfalse,\t0,\t0,\t3,\t2,\t1,\t0\n"), "{page}");
}

#[tokio::test(start_paused = true)]
async fn cancelled_requests_do_not_leak_seats() {
    let world = busy_world().await;
    let (flow, busy, minute) = (&world.api.flow, TestClient::named("busy"), Duration::from_secs(60));
    let first = busy.enter(flow, minute).await.unwrap();
    let mut left = Box::pin(busy.enter(flow, minute));
    assert!(futures_util::poll!(&mut left).is_pending());
    drop(left);
    let mut ready = Box::pin(busy.enter(flow, minute));
    assert!(futures_util::poll!(&mut ready).is_pending());
    drop(first); // dispatches `ready`,
    drop(ready); // which is dropped without being polled
    assert!(busy.enter(flow, minute).await.is_ok());
}

#[tokio::test]
async fn the_dangling_condition_tracks_the_priority_level() {
    let world = world().await;
    put(&world, "flowschemas", schema("lost", "nowhere", "other")).await;
    let scope = skiff_base::service::Scope::root("test");
    start(&world.api, &scope);
    let condition = async || {
        let (_, answer) = world.send(&format!("GET {BASE}/flowschemas/lost"), Tree::Null).await;
        answer.items("status.conditions").first().map(|condition| condition.text("status").to_owned())
    };
    let until = async |wanted: &str| {
        for _ in 0..1_000 {
            if condition().await.as_deref() == Some(wanted) {
                return true;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        false
    };
    assert!(until("True").await);
    put(&world, "prioritylevelconfigurations", level("nowhere", json!({"type": "Reject"}))).await;
    assert!(until("False").await);
    scope.cancel();
}

#[tokio::test]
async fn long_running_requests_have_a_separate_limit() {
    let world = world().await;
    let flow = &world.api.flow;
    let held: Vec<Seat> = (0..LONG_RUNNING_MAX).map(|_| flow.last(None, Requester::Other).unwrap()).collect();
    assert!(flow.last(None, Requester::Other).is_err());
    assert!(flow.last(None, Requester::Admin).is_ok());
    let of_nodes: Vec<Seat> = (0..NODES_LONG_RUNNING_MAX).map(|_| flow.last(None, Requester::Node).unwrap()).collect();
    assert!(flow.last(None, Requester::Node).is_err());
    drop(of_nodes);
    drop(held);
    assert!(flow.last(None, Requester::Other).is_ok());
}

#[tokio::test]
async fn the_counters_of_a_deleted_schema_are_hidden_and_reused() {
    let world = busy_world().await;
    let flow = &world.api.flow;
    let is_reported = |schema: &str| {
        controller::use_stored(&world.api);
        let mut page = String::new();
        flow.render(&mut page);
        page.contains(&format!("flow_schema={schema:?}"))
    };
    let busy = TestClient::named("busy");
    let seat = busy.enter(flow, Duration::from_secs(60)).await.unwrap();
    assert!(is_reported("busy"));

    world.ok(&format!("DELETE {BASE}/flowschemas/busy"), Tree::Null).await;
    assert!(!is_reported("busy") && !is_reported(""));

    put(&world, "flowschemas", schema("next", "narrow", "busy")).await;
    assert!(is_reported("next"));
    drop(seat);
    let all = flow.class(&busy.digest()).level.look(|inner| inner.schema_counters.clone());
    assert_eq!(all.iter().map(|(_, it)| (it.dispatched, it.running)).collect::<Vec<_>>(), [(0, 0)]);
}
