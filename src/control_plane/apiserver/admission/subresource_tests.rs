//! What webhooks and policies see of subresources, and how these behave under concurrent writes.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::future::join_all;

use crate::outgoing::pool::test_webhook::{Behavior, Webhook, world};
use crate::testing::World;
use skiff_object::tree::{Tree, TreePath, json};

const CORE: &str = "/api/v1/namespaces/default";
const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";
const BUDGETS: &str = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";

/// `METHOD PATH`. A path without a leading slash is in the namespace `default` of the core group.
pub(crate) async fn send(world: &World, line: &str, body: Tree) -> (u16, Tree) {
    let (method, path) = line.split_once(' ').unwrap();
    let line = if path.starts_with('/') { line.to_owned() } else { format!("{method} {CORE}/{path}") };
    let media_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    world.send_with(&line, body, &[("content-type", media_type)]).await
}

pub(crate) async fn ok(world: &World, line: &str, body: Tree) -> Tree {
    let (code, answer) = send(world, line, body).await;
    assert!(code < 300, "{line}: {answer}");
    answer
}

pub(crate) fn named(name: &str) -> Tree {
    json!({"metadata": {"name": name}})
}

pub(crate) fn binding(pod: &str) -> Tree {
    json!({"metadata": {"name": pod}, "target": {"kind": "Node", "name": "n"}})
}

fn replicas(count: i64) -> Tree {
    json!({"metadata": {"name": "r"}, "spec": {"replicas": count}})
}

pub(crate) fn pod(name: &str) -> Tree {
    json!({"metadata": {"name": name, "labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}})
}

/// With the unbound pods `p` and `q`, and the ReplicationController `r`.
pub(crate) async fn cluster() -> World {
    let world = world().await;
    ok(&world, "POST serviceaccounts", named("default")).await;
    ok(&world, "POST pods", pod("p")).await;
    ok(&world, "POST pods", pod("q")).await;
    ok(&world, "POST replicationcontrollers", json!({"metadata": {"name": "r"}, "spec": {"template": pod("t")}})).await;
    world
}

async fn add_ready_pod(world: &World, name: &str) {
    ok(world, "POST pods", pod(name)).await;
    let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
    ok(world, &format!("PATCH pods/{name}/status"), json!({"status": status})).await;
}

async fn add_budget(world: &World, disruptions: i64) {
    let budget = json!({"metadata": {"name": "b"}, "spec": {"selector": {}, "minAvailable": 1}});
    ok(world, &format!("POST {BUDGETS}"), budget).await;
    let status = json!({"observedGeneration": 1, "disruptionsAllowed": disruptions});
    ok(world, &format!("PATCH {BUDGETS}/b/status"), json!({"status": status})).await;
}

pub(crate) fn rule(resource: &str) -> Tree {
    json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": [resource]})
}

/// A webhook that is called for everything, in both phases.
pub(crate) async fn observer(world: &World) -> Webhook {
    let hook = Webhook::start(|_, _| Behavior::Answer).await;
    let configuration = json!({"metadata": {"name": "all"}, "webhooks": [{
        "name": "all.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"], "rules": [rule("*/*")],
        "clientConfig": {"url": hook.url, "caBundle": BASE64_STANDARD.encode(&hook.authority)},
    }]});
    for phase in ["mutating", "validating"] {
        ok(world, &format!("POST {ADMISSION}/{phase}webhookconfigurations"), configuration.clone()).await;
    }
    hook
}

pub(crate) async fn add_policy(world: &World, phase: &str, rule: Tree, mut spec: Tree) {
    spec.set("matchConstraints.resourceRules", vec![rule]);
    let metadata = json!({"generateName": "p"});
    let policy =
        ok(world, &format!("POST {ADMISSION}/{phase}admissionpolicies"), json!({"metadata": metadata, "spec": spec}))
            .await;
    let spec = json!({"policyName": policy.text("metadata.name"), "validationActions": ["Deny"]});
    ok(world, &format!("POST {ADMISSION}/{phase}admissionpolicybindings"), json!({"metadata": metadata, "spec": spec}))
        .await;
}

#[tokio::test]
async fn each_request_reaches_both_phases_once_with_its_own_operation_and_kind() {
    let world = cluster().await;
    let hook = observer(&world).await;
    let scale = "UPDATE replicationcontrollers scale default r Scale Scale Scale UpdateOptions";
    for (line, body, expected) in [
        ("POST pods/p/binding", binding("p"), "CREATE pods binding default p Binding Binding - CreateOptions"),
        ("POST bindings", binding("q"), "CREATE bindings - default q Binding Binding - CreateOptions"),
        ("POST pods/q/eviction", named("q"), "CREATE pods eviction default q Eviction Eviction - CreateOptions"),
        (
            "POST serviceaccounts/default/token",
            json!({}),
            "CREATE serviceaccounts token default default TokenRequest TokenRequest - CreateOptions",
        ),
        ("PUT replicationcontrollers/r/scale", replicas(2), scale),
        ("PATCH replicationcontrollers/r/scale", replicas(3), scale),
        ("PATCH pods/p/status", json!({}), "UPDATE pods status default p Pod Pod Pod UpdateOptions"),
        ("PATCH pods/p/resize", json!({}), "UPDATE pods resize default p Pod Pod Pod UpdateOptions"),
        (
            "PATCH pods/p/ephemeralcontainers",
            json!({}),
            "UPDATE pods ephemeralcontainers default p Pod Pod Pod UpdateOptions",
        ),
        (
            "PUT finalize",
            named("default"),
            "UPDATE namespaces finalize default default Namespace Namespace Namespace UpdateOptions",
        ),
        ("GET pods/p/exec", Tree::Null, "CONNECT pods exec default p PodExecOptions PodExecOptions - -"),
        ("POST pods/p/attach", Tree::Null, "CONNECT pods attach default p PodAttachOptions PodAttachOptions - -"),
        ("GET pods/p/proxy/x", Tree::Null, "CONNECT pods proxy default p PodProxyOptions PodProxyOptions - -"),
        ("DELETE pods/p", Tree::Null, "DELETE pods - default p Pod - Pod DeleteOptions"),
    ] {
        let (_, answer) = send(&world, line, body).await;
        assert_eq!(hook.take_reviews().iter().map(summary).collect::<Vec<_>>(), [expected; 2], "{line}: {answer}");
    }
}

fn summary(review: &Tree) -> String {
    let paths =
        "operation resource.resource subResource namespace name kind.kind object.kind oldObject.kind options.kind";
    let values = paths.split(' ').map(|path| review["request"].at(path).and_then(Tree::as_str).unwrap_or("-"));
    values.collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn policies_deny_by_the_content_and_options_of_a_request() {
    let world = cluster().await;
    let mut by_name = rule("configmaps");
    by_name.set("resourceNames", json!(["c"]));
    for (rule, forbidden, line, body) in [
        (
            rule("pods/eviction"),
            "object.metadata.name == 'p'",
            "POST pods/p/eviction",
            json!({"apiVersion": "policy/v1beta1"}),
        ),
        (
            rule("pods/binding"),
            "request.dryRun && request.options.dryRun == ['All']",
            "POST pods/p/binding?dryRun=All",
            binding("p"),
        ),
        (rule("bindings"), "object.target.name == 'n'", "POST bindings", binding("p")),
        (rule("*/token"), "object.spec.expirationSeconds == 3600", "POST serviceaccounts/default/token", json!({})),
        (
            rule("*/scale"),
            "object.spec.replicas > oldObject.spec.replicas",
            "PUT replicationcontrollers/r/scale",
            replicas(2),
        ),
        (rule("pods/portforward"), "22 in object.ports", "GET pods/p/portforward?ports=80,22", Tree::Null),
        (rule("pods"), "request.options.gracePeriodSeconds == 0", "DELETE pods/p?gracePeriodSeconds=0", Tree::Null),
        (by_name, "request.options.fieldManager == 'm'", "POST configmaps?fieldManager=m", named("c")),
    ] {
        let validation = json!({"expression": format!("!({forbidden})"), "message": "not that"});
        add_policy(&world, "validating", rule, json!({"validations": [validation]})).await;

        let before = world.api.state().revision();
        let (_, answer) = send(&world, line, body).await;
        assert!(answer.text("message").ends_with("not that"), "{line}: {answer}");
        assert_eq!(world.api.state().revision(), before, "{line}");
    }
}

#[tokio::test]
async fn mutations_of_subresources_take_effect() {
    let world = cluster().await;
    for (resource, expression) in [
        ("pods/binding", "[JSONPatch{op: 'add', path: '/target/name', value: 'other'}]"),
        ("pods/eviction", "[JSONPatch{op: 'add', path: '/deleteOptions/gracePeriodSeconds', value: 77}]"),
        ("pods/exec", "[JSONPatch{op: 'add', path: '/container', value: 'other'}]"),
        ("*/token", "Object{spec: Object.spec{expirationSeconds: 700}}"),
        ("*/scale", "Object{spec: Object.spec{replicas: 5}}"),
    ] {
        let mutation = match expression.starts_with('[') {
            true => json!({"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}),
            false => json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}),
        };
        let spec = json!({"mutations": [mutation], "reinvocationPolicy": "Never"});
        add_policy(&world, "mutating", rule(resource), spec).await;
    }

    ok(&world, "POST pods/p/binding", binding("p")).await;
    ok(&world, "POST pods/p/eviction", json!({"deleteOptions": {"gracePeriodSeconds": 1}})).await;
    let pod = ok(&world, "GET pods/p", Tree::Null).await;
    assert_eq!((pod.text("spec.nodeName"), pod.int("metadata.deletionGracePeriodSeconds")), ("other", Some(77)));

    let (_, refusal) = send(&world, "GET pods/p/exec?container=c", Tree::Null).await;
    assert_eq!(refusal.text("message"), "container other is not valid for pod p");
    let token = ok(&world, "POST serviceaccounts/default/token", json!({})).await;
    assert_eq!(token.int("spec.expirationSeconds"), Some(700));
    ok(&world, "PUT replicationcontrollers/r/scale", replicas(2)).await;
    assert_eq!(ok(&world, "GET replicationcontrollers/r", Tree::Null).await.int("spec.replicas"), Some(5));
}

#[tokio::test]
async fn parallel_evictions_use_exactly_the_budget() {
    let world = cluster().await;
    // More than an update has attempts.
    let names: Vec<String> = (0..72).map(|number| format!("web-{number}")).collect();
    join_all(names.iter().map(|name| add_ready_pod(&world, name))).await;
    add_budget(&world, 70).await;

    let evict = async |name: &String| send(&world, &format!("POST pods/{name}/eviction"), named(name)).await.0;
    let mut codes = join_all(names.iter().map(evict)).await;
    codes.sort_unstable();
    assert_eq!(codes, [vec![201; 70], vec![429; 2]].concat());
}

#[tokio::test]
async fn only_an_eviction_that_happens_marks_the_pod_and_uses_the_budget() {
    let world = cluster().await;
    add_ready_pod(&world, "web").await;
    add_budget(&world, 1).await;
    let evict = async |options: Tree| send(&world, "POST pods/web/eviction", json!({"deleteOptions": options})).await.0;

    let before = world.api.state().revision();
    assert_eq!(evict(json!({"preconditions": {"uid": "earlier"}})).await, 409);
    assert_eq!(evict(json!({"preconditions": {"resourceVersion": "1"}})).await, 409);
    assert_eq!(evict(json!({"propagationPolicy": "Unknown"})).await, 422);
    assert_eq!(evict(json!({"dryRun": ["All"]})).await, 201);
    assert_eq!(world.api.state().revision(), before);

    let hook = observer(&world).await;
    let pod = ok(&world, "GET pods/web", Tree::Null).await;
    assert_eq!(evict(json!({"preconditions": {"resourceVersion": pod.text("metadata.resourceVersion")}})).await, 201);
    let last = hook.take_reviews().pop().unwrap();
    assert_eq!(last.text("request.kind.kind"), "PodDisruptionBudget");
    assert_eq!(last.text("request.userInfo.username"), "system:apiserver");
}

#[tokio::test]
async fn concurrent_writes_fail_only_requests_with_a_precondition() {
    let world = cluster().await;
    let scale = "PUT replicationcontrollers/r/scale";
    let outdated = ok(&world, "GET replicationcontrollers/r/scale", Tree::Null).await;
    // Bound, so that it outlasts its eviction.
    ok(&world, "POST bindings", binding("q")).await;
    let label = json!({"metadata": {"labels": {"c": "d"}}});
    join_all([
        ok(&world, "PATCH pods/p", label.clone()),
        ok(&world, "POST pods/p/binding", binding("p")),
        ok(&world, "PATCH pods/q", label),
        ok(&world, "POST pods/q/eviction", named("q")),
        ok(&world, scale, replicas(2)),
        ok(&world, scale, replicas(3)),
    ])
    .await;

    assert_eq!(send(&world, scale, outdated).await.0, 409);
    assert_eq!(send(&world, scale, json!({"metadata": {"name": "r", "uid": "earlier"}})).await.0, 409);
}

#[tokio::test]
async fn a_pod_gets_labels_from_its_binding_but_not_from_other_subresources() {
    let world = cluster().await;
    let node = json!({"metadata": {"name": "n", "labels": {"topology.kubernetes.io/zone": "z"}}});
    ok(&world, "POST /api/v1/nodes", node).await;
    ok(&world, "POST pods/p/binding", binding("p")).await;
    for subresource in ["ephemeralcontainers", "resize"] {
        let pod = ok(&world, &format!("PATCH pods/p/{subresource}"), json!({"metadata": {"labels": {"a": "x"}}})).await;
        assert_eq!(pod["metadata"]["labels"], json!({"a": "b", "topology.kubernetes.io/zone": "z"}));
    }
}

#[tokio::test]
async fn reviews_reach_webhooks_but_no_policy() {
    let world = world().await;
    let hook = observer(&world).await;
    add_policy(&world, "validating", rule("*"), json!({"validations": [{"expression": "false"}]})).await;

    let access = json!({"user": "u", "resourceAttributes": {"namespace": "missing"}});
    for (path, spec) in [
        ("authentication.k8s.io/v1/tokenreviews", json!({"token": "t"})),
        ("authorization.k8s.io/v1/namespaces/missing/localsubjectaccessreviews", access),
    ] {
        ok(&world, &format!("POST /apis/{path}"), json!({"spec": spec})).await;
        assert_eq!(hook.take_reviews().len(), 2, "{path}");
    }
}
