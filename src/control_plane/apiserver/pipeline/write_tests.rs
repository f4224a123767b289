//! Creations and updates, with complete requests.

use bytes::Bytes;
use futures_util::future::{join, join_all};
use http::{Request, header};
use http_body_util::Full;

use crate::admission::subresource_tests::{add_policy, binding, cluster, named, observer, ok, pod, rule, send};
use crate::testing::World;
use skiff_object::tree::{Tree, TreePath, json};

const CORE: &str = "/api/v1/namespaces/default";

async fn apply(world: &World, path: &str, config: Tree) -> (u16, Tree) {
    let headers = [("content-type", "application/apply-patch+yaml")];
    world.send_with(&format!("PATCH {CORE}/{path}"), config, &headers).await
}

async fn warn_unless(world: &World, expression: &str) {
    let post = "POST /apis/admissionregistration.k8s.io/v1";
    let validation = json!({"expression": expression});
    let spec = json!({"matchConstraints": {"resourceRules": [rule("*/*")]}, "validations": [validation]});
    ok(world, &format!("{post}/validatingadmissionpolicies"), json!({"metadata": {"name": "w"}, "spec": spec})).await;

    let spec = json!({"policyName": "w", "validationActions": ["Warn"]});
    let binding = json!({"metadata": {"name": "w"}, "spec": spec});
    ok(world, &format!("{post}/validatingadmissionpolicybindings"), binding).await;
}

fn object(kind: &str, name: &str) -> Tree {
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}})
}

#[tokio::test]
async fn of_concurrent_requests_that_may_create_one_does_and_the_others_update() {
    let world = cluster().await;
    let applies = join_all((0..3).map(|_| apply(&world, "configmaps/m?fieldManager=a", object("ConfigMap", "m"))));
    let puts = join_all((0..3).map(|_| send(&world, "PUT endpoints/e", named("e"))));

    for answers in [applies.await, puts.await] {
        let mut codes: Vec<u16> = answers.iter().map(|(code, _)| *code).collect();
        codes.sort_unstable();
        assert_eq!(codes, [200, 200, 201]);
    }
}

#[tokio::test]
async fn an_apply_creates_an_object_that_is_deleted_meanwhile() {
    let world = cluster().await;
    ok(&world, "POST configmaps", named("m")).await;

    let mut config = object("ConfigMap", "m");
    config.set("data.a", "b");
    let deletion = ok(&world, "DELETE configmaps/m", Tree::Null);
    let (_, (code, answer)) = join(deletion, apply(&world, "configmaps/m?fieldManager=a", config)).await;
    assert!(code < 300, "{answer}");
}

#[tokio::test]
async fn managed_fields_give_way_if_the_object_fits_only_without_them() {
    let world = cluster().await;
    let mut map = named("m");
    for number in 0..4_000 {
        map["data"][&format!("{number:0>200}")] = "".into();
    }

    let created = ok(&world, "POST configmaps", map.clone()).await;
    assert!(!created.has("metadata.managedFields"));
    ok(&world, "POST configmaps", named("grows")).await;
    map.set("metadata.name", "grows");
    assert!(!ok(&world, "PUT configmaps/grows", map).await.has("metadata.managedFields"));
}

#[tokio::test]
async fn a_generated_name_that_is_taken_does_not_repeat_admission() {
    // Both servers draw the same random numbers.
    let generate_after = async |taken: &str| {
        let world = cluster().await;
        ok(&world, "POST configmaps", named(taken)).await;
        let hook = observer(&world).await;
        let map = ok(&world, "POST configmaps", json!({"metadata": {"generateName": "m-"}})).await;
        (map.text("metadata.name").to_owned(), hook.take_reviews().len())
    };
    let (first, _) = generate_after("other").await;
    let (second, reviews) = generate_after(&first).await;
    assert_ne!(first, second);
    assert_eq!(reviews, 2);
}

#[tokio::test]
async fn a_namespace_with_a_generated_name_cannot_pose_as_another() {
    let world = cluster().await;
    let metadata = json!({"generateName": "n-", "labels": {"kubernetes.io/metadata.name": "kube-system"}});
    let namespace = ok(&world, "POST /api/v1/namespaces", json!({"metadata": metadata})).await;
    assert_eq!(namespace["metadata"]["labels"]["kubernetes.io/metadata.name"], namespace["metadata"]["name"]);
}

#[tokio::test]
async fn a_pod_waits_for_the_default_account_of_a_new_namespace() {
    let world = crate::testing::world().await;
    join(ok(&world, "POST pods", pod("p")), ok(&world, "POST serviceaccounts", named("default"))).await;
}

#[tokio::test]
async fn a_refusal_carries_the_warnings_of_admission() {
    let world = cluster().await;
    let labels = json!({"pod-security.kubernetes.io/warn": "restricted"});
    ok(&world, &format!("PATCH {CORE}"), json!({"metadata": {"labels": labels}})).await;
    let validations = json!({"validations": [{"expression": "false"}]});
    add_policy(&world, "validating", rule("*"), validations).await;

    let mut changed = ok(&world, "GET replicationcontrollers/r", Tree::Null).await;
    changed.set("spec.replicas", 2);
    for (method, path, body) in [("POST", "pods", pod("new")), ("PUT", "replicationcontrollers/r", changed)] {
        let request = Request::builder().method(method).uri(format!("{CORE}/{path}"));
        let request = request.body(Full::new(Bytes::from(body.to_string()))).unwrap();
        let answer = world.api.answer(request, &world.admin()).await;
        assert_eq!(answer.status(), 422);
        assert!(answer.headers().contains_key(header::WARNING), "{method}");
    }
}

#[tokio::test]
async fn a_failure_after_admission_carries_its_warnings() {
    let world = cluster().await;
    warn_unless(&world, "false").await;

    for (path, body) in [
        ("pods/absent/binding", binding("absent")),
        ("pods/absent/eviction", named("absent")),
        ("serviceaccounts/default/token", json!({"spec": {"boundObjectRef": {"kind": "Pod", "name": "absent"}}})),
    ] {
        let request = Request::post(format!("{CORE}/{path}")).body(Full::new(Bytes::from(body.to_string()))).unwrap();
        let answer = world.api.answer(request, &world.admin()).await;
        assert_eq!(answer.status(), 404);
        assert!(answer.headers().contains_key(header::WARNING), "{path}");
    }
}

#[tokio::test]
async fn a_refused_deletion_of_a_collection_carries_the_warnings_of_admission() {
    let world = cluster().await;
    warn_unless(&world, "false").await;
    add_policy(&world, "validating", rule("pods"), json!({"validations": [{"expression": "false"}]})).await;

    let request = Request::delete(format!("{CORE}/pods")).body(Full::default()).unwrap();
    let answer = world.api.answer(request, &world.admin()).await;
    assert_eq!(answer.status(), 422);
    assert!(answer.headers().contains_key(header::WARNING));
}

#[tokio::test]
async fn the_warnings_of_an_attempt_survive_its_conflict() {
    let world = cluster().await;
    ok(&world, "POST configmaps", named("m")).await;
    // Both patches read the object without data before the webhook lets either go on.
    let _hook = observer(&world).await;
    warn_unless(&world, "has(oldObject.data)").await;

    let patch = async |key: &str| {
        let request =
            Request::patch(format!("{CORE}/configmaps/m")).header(header::CONTENT_TYPE, "application/merge-patch+json");
        let body = Bytes::from(format!(r#"{{"data": {{"{key}": "v"}}}}"#));
        let answer = world.api.answer(request.body(Full::new(body)).unwrap(), &world.admin()).await;
        (answer.status().as_u16(), answer.headers().contains_key(header::WARNING))
    };
    assert_eq!(join(patch("a"), patch("b")).await, ((200, true), (200, true)));
}

#[tokio::test]
async fn a_watch_takes_any_timeout_and_warns_of_deprecation() {
    let world = cluster().await;
    let request =
        Request::get(format!("{CORE}/endpoints?watch=true&timeoutSeconds={}", i64::MAX)).body(Full::default()).unwrap();
    let answer = world.api.answer(request, &world.admin()).await;
    assert_eq!(answer.status(), 200);
    assert!(answer.headers().contains_key(header::WARNING));
}

#[tokio::test]
async fn initial_events_are_never_older_than_the_client_asks() {
    let world = cluster().await;
    let query = "watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&resourceVersion=999";
    let event = ok(&world, &format!("GET pods?{query}&timeoutSeconds=1"), Tree::Null).await;
    assert_eq!((event.text("type"), event.int("object.code")), ("ERROR", Some(504)), "{event}");
}

#[tokio::test]
async fn no_path_names_what_is_never_stored() {
    let world = cluster().await;
    assert_eq!(send(&world, "PUT bindings/p", binding("p")).await.0, 404);
    assert_eq!(send(&world, "GET bindings", Tree::Null).await.0, 405);
}

#[tokio::test]
async fn an_apply_to_a_scale_respects_owners_and_preconditions() {
    let world = cluster().await;
    let scale = |metadata: Tree| json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": metadata, "spec": {"replicas": 5}});
    let path = "replicationcontrollers/r/scale?fieldManager=a";
    let forced = format!("{path}&force=true");

    assert_eq!(apply(&world, path, scale(json!({"name": "r"}))).await.0, 409);
    assert_eq!(apply(&world, &forced, scale(json!({"name": "r", "resourceVersion": "1"}))).await.0, 409);
    assert_eq!(apply(&world, &forced, scale(json!({"name": "r"}))).await.0, 200);

    let scaled = ok(&world, "GET replicationcontrollers/r", Tree::Null).await;
    let entry = scaled.items("metadata.managedFields").iter().find(|entry| entry.text("manager") == "a").unwrap();
    assert_eq!((entry.text("operation"), entry.text("subresource")), ("Apply", "scale"));
    assert_eq!(scaled.int("spec.replicas"), Some(5));
}

#[tokio::test]
async fn ephemeral_containers_change_only_through_their_subresource() {
    let world = cluster().await;
    let unchanged = ok(&world, "PATCH pods/p/ephemeralcontainers", json!({})).await;
    assert_eq!(unchanged.int("metadata.generation"), Some(1));

    let debug = json!({"spec": {"ephemeralContainers": [{"name": "debug", "image": "i"}]}});
    assert_eq!(send(&world, "PATCH pods/p", debug.clone()).await.0, 422);
    ok(&world, "PATCH pods/p/ephemeralcontainers", debug).await;
    ok(&world, "PATCH pods/p", json!({"metadata": {"labels": {"c": "d"}}})).await;
}

#[tokio::test]
async fn a_binding_keeps_the_order_of_conditions() {
    let world = cluster().await;
    let conditions = json!([{"type": "PodScheduled", "status": "False"}, {"type": "Other", "status": "True"}]);
    ok(&world, "PATCH pods/p/status", json!({"status": {"conditions": conditions}})).await;
    ok(&world, "POST bindings", binding("p")).await;

    let pod = ok(&world, "GET pods/p", Tree::Null).await;
    let first = &pod.items("status.conditions")[0];
    assert_eq!((first.text("type"), first.text("status")), ("PodScheduled", "True"));
}

#[tokio::test]
async fn a_token_binds_to_a_reference_without_an_api_version() {
    let world = cluster().await;
    let request = json!({"spec": {"boundObjectRef": {"kind": "Pod", "name": "p"}}});
    ok(&world, "POST serviceaccounts/default/token", request).await;
}

#[tokio::test]
async fn statuses_hold_only_what_their_readers_know() {
    let world = cluster().await;
    ok(&world, "POST /api/v1/nodes", named("n")).await;
    let node = ok(&world, "PATCH /api/v1/nodes/n/status", json!({"status": {"config": {"error": "e"}}})).await;
    assert!(!node.has("status.config"));

    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    ok(&world, "POST persistentvolumeclaims", json!({"metadata": {"name": "c"}, "spec": spec})).await;
    for (status, expected) in [
        (json!({"allocatedResourceStatuses": {"storage": "Unknown"}}), 422),
        (json!({"allocatedResources": {"cpu": "1"}}), 422),
        (json!({"allocatedResourceStatuses": {"storage": "NodeResizePending"}}), 200),
        (json!({"allocatedResources": {"example.com/speed": "1"}}), 200),
    ] {
        let (code, answer) = send(&world, "PATCH persistentvolumeclaims/c/status", json!({"status": status})).await;
        assert_eq!(code, expected, "{answer}");
    }
}

#[tokio::test]
async fn a_put_for_an_earlier_object_reaches_no_webhook() {
    let world = cluster().await;
    let hook = observer(&world).await;
    for line in ["PUT replicationcontrollers/r", "PUT replicationcontrollers/r/scale"] {
        let (code, answer) = send(&world, line, json!({"metadata": {"name": "r", "uid": "earlier"}})).await;
        assert_eq!(code, 409, "{line}: {answer}");
        assert!(hook.take_reviews().is_empty(), "{line}");
    }
}

#[tokio::test]
async fn an_immutable_quantity_may_be_written_in_another_unit() {
    let world = cluster().await;
    let env = json!([{"name": "SIZE", "value": "1Ki"}]);
    let container = json!({"name": "c", "image": "i", "env": env, "resources": {"limits": {"memory": "1Ki"}}});
    ok(&world, "POST pods", json!({"metadata": {"name": "sized"}, "spec": {"containers": [container]}})).await;

    let change = |path: &str, value: &str| json!([{"op": "replace", "path": format!("/spec/containers/0/{path}"), "value": value}]);
    let line = "PATCH /api/v1/namespaces/default/pods/sized";
    let headers = [("content-type", "application/json-patch+json")];
    assert_eq!(world.send_with(line, change("resources/limits/memory", "1024"), &headers).await.0, 200);
    assert_eq!(world.send_with(line, change("resources/limits/memory", "1025"), &headers).await.0, 422);
    assert_eq!(world.send_with(line, change("env/0/value", "1024"), &headers).await.0, 422, "it is no quantity");
}
