//! Special cases of the built-in plugins and of webhook matching, with complete requests.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::subresource_tests::{add_policy, cluster, observer, ok, pod, rule, send};
use crate::authz::{
    AccessTarget, AuthorizationAttributes, Authorizer, AuthorizerDecision, Chain, Reason, WebhookAuthorizer,
};
use crate::outgoing::pool::test_webhook::{Behavior, Webhook};
use crate::testing::World;
use skiff_object::tree::{Tree, TreePath, json};
use skiff_security::ca;

async fn add_limit(world: &World, limit: Tree) {
    ok(world, "POST limitranges", json!({"metadata": {"name": "l"}, "spec": {"limits": [limit]}})).await;
}

fn containers(resources: Tree) -> Tree {
    json!([{"name": "c", "image": "i", "resources": resources}])
}

fn pod_with(name: &str, field: &str, value: Tree) -> Tree {
    let mut pod = pod(name);
    pod["spec"][field] = value;
    pod
}

#[tokio::test]
async fn a_later_limit_does_not_keep_a_deleted_claim() {
    let world = cluster().await;
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}});
    ok(&world, "POST persistentvolumeclaims", json!({"metadata": {"name": "c"}, "spec": spec})).await;
    add_limit(&world, json!({"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}})).await;

    ok(&world, "DELETE persistentvolumeclaims/c", Tree::Null).await;
    ok(&world, "PATCH persistentvolumeclaims/c", json!({"metadata": {"finalizers": null}})).await;
    assert_eq!(send(&world, "GET persistentvolumeclaims/c", Tree::Null).await.0, 404);
}

#[tokio::test]
async fn a_ratio_exactly_at_its_limit_is_allowed() {
    let world = cluster().await;
    add_limit(&world, json!({"type": "Container", "maxLimitRequestRatio": {"cpu": "3"}})).await;
    for (name, limit, expected) in [("at", "2100m", 201), ("over", "2101m", 403)] {
        let resources = json!({"requests": {"cpu": "700m"}, "limits": {"cpu": limit}});
        assert_eq!(send(&world, "POST pods", pod_with(name, "containers", containers(resources))).await.0, expected);
    }
}

#[tokio::test]
async fn a_resize_gets_the_defaults_of_a_limit_range() {
    let world = cluster().await;
    let requesting = |cpu: &str| containers(json!({"requests": {"cpu": cpu}}));
    ok(&world, "POST pods", pod_with("web", "containers", requesting("1"))).await;
    add_limit(&world, json!({"type": "Container", "max": {"cpu": "4"}})).await;

    ok(&world, "PATCH pods/web", json!({"metadata": {"labels": {"c": "d"}}})).await;
    let resized = ok(&world, "PATCH pods/web/resize", json!({"spec": {"containers": requesting("2")}})).await;
    assert_eq!(resized.items("spec.containers")[0].text("resources.limits.cpu"), "4");
}

async fn add_runtime_class(world: &World, mut class: Tree) {
    class.set("metadata.name", "r");
    class.set("handler", "r");
    ok(world, "POST /apis/node.k8s.io/v1/runtimeclasses", class).await;
}

#[tokio::test]
async fn the_overhead_of_a_runtime_class_is_compared_by_value_and_survives_mutation() {
    let world = cluster().await;
    add_runtime_class(&world, json!({"overhead": {"podFixed": {"memory": "1Ki"}}})).await;
    let mut same = pod_with("same", "runtimeClassName", "r".into());
    same.set("spec.overhead.memory", "1024");
    ok(&world, "POST pods", same).await;

    let removal = "[JSONPatch{op: 'remove', path: '/spec/overhead'}]";
    let mutation = json!({"patchType": "JSONPatch", "jsonPatch": {"expression": removal}});
    add_policy(&world, "mutating", rule("pods"), json!({"mutations": [mutation], "reinvocationPolicy": "Never"})).await;
    let restored = ok(&world, "POST pods", pod_with("web", "runtimeClassName", "r".into())).await;
    assert_eq!(restored.text("spec.overhead.memory"), "1Ki");
}

#[tokio::test]
async fn the_longer_toleration_of_a_runtime_class_replaces_the_default() {
    let world = cluster().await;
    let key = "node.kubernetes.io/unreachable";
    let forever = json!({"key": key, "operator": "Exists", "effect": "NoExecute"});
    add_runtime_class(&world, json!({"scheduling": {"tolerations": [forever]}})).await;

    let created = ok(&world, "POST pods", pod_with("web", "runtimeClassName", "r".into())).await;
    let of_key: Vec<&Tree> = created.items("spec.tolerations").iter().filter(|one| one.text("key") == key).collect();
    assert_eq!(of_key, [&forever]);
}

#[tokio::test]
async fn policies_see_the_app_armor_profile_that_an_annotation_sets() {
    let world = cluster().await;
    let validation = json!({"expression": "object.spec.containers.all(c, !has(c.securityContext))"});
    add_policy(&world, "validating", rule("pods"), json!({"validations": [validation]})).await;

    let mut pod = pod("web");
    pod["metadata"]["annotations"]["container.apparmor.security.beta.kubernetes.io/c"] = "unconfined".into();
    assert_eq!(send(&world, "POST pods", pod).await.0, 422);
}

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";

fn signing_request() -> Tree {
    let pem = ca::request(&ca::new_key().unwrap()).unwrap();
    let spec = json!({"request": BASE64_STANDARD.encode(pem), "signerName": "example.com/s", "usages": ["any"]});
    json!({"metadata": {"name": "r"}, "spec": spec})
}

#[tokio::test]
async fn the_user_of_a_signing_request_is_set_after_mutation() {
    let world = cluster().await;
    let hook = observer(&world).await;
    ok(&world, &format!("POST {REQUESTS}"), signing_request()).await;

    let reviews = hook.take_reviews();
    let users: Vec<&str> = reviews.iter().map(|review| review.text("request.object.spec.username")).collect();
    assert_eq!(users, ["", "admin"]);
}

#[tokio::test]
async fn only_its_signer_can_fail_a_signing_request() {
    let world = cluster().await;
    ok(&world, &format!("POST {REQUESTS}"), signing_request()).await;
    let rbac = "POST /apis/rbac.authorization.k8s.io/v1";
    let rule = json!({"apiGroups": ["*"], "resources": ["certificatesigningrequests/status"], "verbs": ["patch"]});
    ok(&world, &format!("{rbac}/clusterroles"), json!({"metadata": {"name": "r"}, "rules": [rule]})).await;
    let grant = json!({
        "metadata": {"name": "r"}, "roleRef": {"kind": "ClusterRole", "name": "r"},
        "subjects": [{"kind": "User", "name": "u"}],
    });
    ok(&world, &format!("{rbac}/clusterrolebindings"), grant).await;

    let failed = json!({"status": {"conditions": [{"type": "Failed", "status": "True"}]}});
    let headers = [("impersonate-user", "u"), ("content-type", "application/merge-patch+json")];
    let (_, refusal) = world.send_with(&format!("PATCH {REQUESTS}/r/status"), failed, &headers).await;
    assert!(refusal.text("message").contains("user not permitted to sign"), "{refusal}");
}

#[tokio::test]
async fn policies_see_the_empty_status_of_a_new_object() {
    let world = cluster().await;
    let validation = json!({"expression": "object.status.replicas == 0"});
    add_policy(&world, "validating", rule("replicationcontrollers"), json!({"validations": [validation]})).await;
    ok(&world, "POST replicationcontrollers", json!({"metadata": {"name": "s"}, "spec": {"template": pod("t")}})).await;
}

/// Allows everything, and records the verb and the version.
#[derive(Default)]
struct Recorder(Mutex<Vec<String>>);

impl WebhookAuthorizer for Recorder {
    fn authorize<'a>(&'a self, ask: &'a AuthorizationAttributes<'a>) -> BoxFuture<'a, AuthorizerDecision> {
        if let AccessTarget::Resource(at) = ask.what {
            self.0.lock().push(format!("{} {}", ask.verb, at.version));
        }
        Box::pin(async { AuthorizerDecision::Allowed(Reason::Webhook(String::new())) })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_authorizer_is_asked_about_all_versions_unless_a_request_names_one() {
    let world = cluster().await;
    let recorder = Arc::new(Recorder::default());
    world.api.authz.follow(Chain::of([("w".to_owned(), Authorizer::Webhook(recorder.clone()))], &world.api.metrics));

    let grant = json!({"metadata": {"name": "r"}, "roleRef": {"kind": "ClusterRole", "name": "r"}});
    let review = json!({"spec": {"resourceAttributes": {"verb": "get", "resource": "pods"}}});
    for (path, body, expected) in [
        ("rbac.authorization.k8s.io/v1/clusterroles", json!({"metadata": {"name": "r"}}), "escalate *"),
        ("rbac.authorization.k8s.io/v1/clusterrolebindings", grant, "bind *"),
        ("authorization.k8s.io/v1/selfsubjectaccessreviews", review, "get *"),
    ] {
        world.send_with(&format!("POST /apis/{path}"), body, &[("impersonate-user", "u")]).await;
        assert_eq!(std::mem::take(&mut *recorder.0.lock()), ["create v1", expected]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_authorizer_is_asked_about_all_versions_of_a_signer() {
    let world = cluster().await;
    ok(&world, &format!("POST {REQUESTS}"), signing_request()).await;
    let recorder = Arc::new(Recorder::default());
    world.api.authz.follow(Chain::of([("w".to_owned(), Authorizer::Webhook(recorder.clone()))], &world.api.metrics));

    let failed = json!({"status": {"conditions": [{"type": "Failed", "status": "True"}]}});
    let headers = [("impersonate-user", "u"), ("content-type", "application/merge-patch+json")];
    for (subresource, body, expected) in [("approval", json!({}), "approve *"), ("status", failed, "sign *")] {
        world.send_with(&format!("PATCH {REQUESTS}/r/{subresource}"), body, &headers).await;
        assert_eq!(std::mem::take(&mut *recorder.0.lock()), ["patch v1", expected]);
    }
}

/// Registers a validating webhook with the fields of `spec`.
async fn webhook(world: &World, mut spec: Tree) -> Webhook {
    let hook = Webhook::start(|_, _| Behavior::Answer).await;
    spec.set("name", "hook.example.com");
    spec.set("sideEffects", "None");
    spec.set("admissionReviewVersions", json!(["v1"]));
    spec.set("clientConfig", json!({"url": hook.url, "caBundle": BASE64_STANDARD.encode(&hook.authority)}));

    let configuration = json!({"metadata": {"name": "hook"}, "webhooks": [spec]});
    ok(world, "POST /apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations", configuration).await;
    hook
}

#[tokio::test]
async fn a_webhook_and_its_conditions_get_an_event_in_the_group_of_its_rule() {
    let world = cluster().await;
    let mut events = rule("events");
    events.set("apiGroups", json!(["events.k8s.io"]));
    let condition = json!({"name": "note", "expression": "object.note == 'm'"});
    let hook = webhook(&world, json!({"rules": [events], "matchConditions": [condition]})).await;

    let event = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}, "message": "m"});
    ok(&world, "POST events", event).await;
    let request = &hook.take_reviews()[0]["request"];
    assert_eq!((request.text("kind.group"), request.text("requestKind.group")), ("events.k8s.io", ""));
    assert_eq!((request.text("object.apiVersion"), request.text("object.note")), ("events.k8s.io/v1", "m"));
}

#[tokio::test]
async fn a_missing_namespace_does_not_matter_to_a_webhook_for_other_objects() {
    let world = cluster().await;
    let selector = json!({"matchLabels": {"a": "b"}});
    let spec = json!({"rules": [rule("*")], "namespaceSelector": selector, "objectSelector": selector});
    let _hook = webhook(&world, spec).await;

    let review = json!({"spec": {"user": "u", "resourceAttributes": {"namespace": "missing"}}});
    ok(&world, "POST /apis/authorization.k8s.io/v1/namespaces/missing/localsubjectaccessreviews", review).await;
}
