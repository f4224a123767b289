//! Tests with complete requests against the server, without a socket.

use std::sync::Arc;

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};

use super::context::Peer;
pub use super::testing::*;
use skiff_object::codec::protobuf;
use skiff_object::schema::builtin;
use skiff_object::tree::{Tree, TreePath, json};

fn config_map(name: &str) -> Tree {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"a": "1"}})
}

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test]
async fn an_object_is_created_read_changed_and_deleted() {
    let world = world().await;
    let made = world.ok(&format!("POST {MAPS}"), config_map("c")).await;
    assert_eq!((made.text("kind"), made.text("metadata.namespace")), ("ConfigMap", "default"));
    assert_eq!(made.text("metadata.creationTimestamp"), "2027-01-15T08:00:00Z");
    let mut read = world.ok(&format!("GET {MAPS}/c"), Tree::Null).await;
    assert_eq!(read, made);

    read["data"]["a"] = "2".into();
    let changed = world.ok(&format!("PUT {MAPS}/c"), read.clone()).await;
    assert_ne!(changed.text("metadata.resourceVersion"), made.text("metadata.resourceVersion"));
    let (code, conflict) = world.send(&format!("PUT {MAPS}/c"), read).await;
    assert_eq!((code, conflict.text("reason")), (409, "Conflict"));
    let same = world.ok(&format!("PUT {MAPS}/c"), changed.clone()).await;
    assert_eq!(same, changed, "a no-op update is not written");

    let gone = world.ok(&format!("DELETE {MAPS}/c"), Tree::Null).await;
    assert_eq!((gone.text("status"), gone.text("details.kind")), ("Success", "configmaps"));
    assert_eq!(world.send(&format!("GET {MAPS}/c"), Tree::Null).await.0, 404);
}

#[tokio::test]
async fn list_pages_share_one_revision() {
    let world = world().await;
    for name in ["a", "b", "c"] {
        world.ok(&format!("POST {MAPS}"), config_map(name)).await;
    }
    let first = world.ok(&format!("GET {MAPS}?limit=2"), Tree::Null).await;
    assert_eq!((first.items("items").len(), first.int("metadata.remainingItemCount")), (2, Some(1)));
    assert!(!first.items("items")[0].has("kind"));
    world.ok(&format!("DELETE {MAPS}/c"), Tree::Null).await;
    let token = first.text("metadata.continue");
    let second = world.ok(&format!("GET {MAPS}?limit=2&continue={token}"), Tree::Null).await;
    assert_eq!(second.items("items")[0].text("metadata.name"), "c");
    assert_eq!(second.text("metadata.resourceVersion"), first.text("metadata.resourceVersion"));
}

/// Upstream's garbage collector and quota controller use metadata-only informers with protobuf.
#[tokio::test]
async fn partial_object_metadata_is_served_as_protobuf() {
    let world = world().await;
    world.ok(&format!("POST {MAPS}"), config_map("c")).await;
    for (path, kind, name) in [
        (MAPS.to_owned(), "PartialObjectMetadataList", "items.0.metadata.name"),
        (format!("{MAPS}/c"), "PartialObjectMetadata", "metadata.name"),
    ] {
        let accept = format!("application/vnd.kubernetes.protobuf;as={kind};g=meta.k8s.io;v=v1");
        let request = Request::get(path).header("accept", accept).body(Full::<Bytes>::default()).unwrap();
        let answer = world.api.answer(request, &world.admin).await;
        let bytes = answer.into_body().collect().await.unwrap().to_bytes();
        let envelope = protobuf::Envelope::open(&bytes).unwrap();
        assert_eq!((envelope.api_version, envelope.kind), ("meta.k8s.io/v1", kind));
        let schema = builtin().named(&format!("apimachinery.pkg.apis.meta.v1.{kind}")).unwrap();
        let read: serde_json::Value = serde_json::from_str(&envelope.decode(schema).unwrap().to_string()).unwrap();
        let found = name.split('.').fold(&read, |at, step| step.parse::<usize>().map_or(&at[step], |index| &at[index]));
        assert_eq!(found, "c", "{read}");
        assert!(read.get("data").is_none());
    }
    for (path, kind, expected) in [
        (format!("{MAPS}/c"), "PartialObjectMetadataList", "the requested object is not a list (*core.ConfigMap)"),
        (MAPS.to_owned(), "PartialObjectMetadata", "the requested object is a list (*core.ConfigMapList)"),
    ] {
        let accept = format!("application/json;as={kind};g=meta.k8s.io;v=v1");
        let (code, body) = world.send_with(&format!("GET {path}"), Tree::Null, &[("accept", &accept)]).await;
        assert_eq!((code, body.text("message")), (406, &*format!("you requested {kind}, but {expected}")));
    }
}

#[tokio::test]
async fn finalizers_block_deletion_until_removed() {
    let world = world().await;
    let mut map = config_map("c");
    map["metadata"]["finalizers"] = json!(["a.b/c"]);
    world.ok(&format!("POST {MAPS}"), map).await;
    let mut held = world.ok(&format!("DELETE {MAPS}/c"), Tree::Null).await;
    assert!(held.has("metadata.deletionTimestamp"));
    held.unset("metadata.finalizers");
    world.ok(&format!("PUT {MAPS}/c"), held).await;
    assert_eq!(world.send(&format!("GET {MAPS}/c"), Tree::Null).await.0, 404);
}

#[tokio::test]
async fn services_get_addresses_and_pods_their_account() {
    let world = world().await;
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"},
        "spec": {"type": "NodePort", "ports": [{"port": 80}]}});
    let made = world.ok("POST /api/v1/namespaces/default/services", service).await;
    assert!(made.text("spec.clusterIP").starts_with("10.43."), "{made}");
    assert!(made.items("spec.ports")[0].int("nodePort").unwrap() >= 30_000);
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    world.ok("POST /api/v1/namespaces/default/serviceaccounts", account).await;
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"generateName": "p-"},
        "spec": {"containers": [{"name": "c", "image": "x"}]}});
    let made = world.ok("POST /api/v1/namespaces/default/pods", pod).await;
    assert_eq!((made.text("spec.serviceAccountName"), made.text("metadata.name").len()), ("default", 7));
    assert_eq!(made.items("spec.tolerations").len(), 2);
}

#[tokio::test]
async fn a_watch_reports_objects_entering_and_leaving_its_selector() {
    use futures_util::StreamExt;
    let world = world().await;
    let request = Request::get(format!("{MAPS}?watch=1&labelSelector=n")).body(Full::<Bytes>::default()).unwrap();
    let answer = world.api.answer(request, &world.admin).await;
    let mut frames = http_body_util::BodyStream::new(answer.into_body());
    let mut map = config_map("c");
    map["metadata"]["labels"] = json!({"n": "1"});
    let mut made = world.ok(&format!("POST {MAPS}"), map).await;
    made["metadata"]["labels"] = json!({});
    world.ok(&format!("PUT {MAPS}/c"), made).await;
    let mut kinds = Vec::new();
    while kinds.len() < 2 {
        let chunk = frames.next().await.unwrap().unwrap().into_data().unwrap();
        let events = serde_json::Deserializer::from_slice(&chunk).into_iter::<Tree>();
        kinds.extend(events.map(|event| event.unwrap().text("type").to_owned()));
    }
    assert_eq!(kinds, ["ADDED", "DELETED"]);
}

#[tokio::test]
async fn anonymous_requests_are_forbidden_without_a_role() {
    let world = world().await;
    let stranger = Arc::new(Peer { certificates: Vec::new(), ..Peer::clone(&world.admin) });
    let ask = |path: &'static str| {
        let request = Request::get(path).body(Full::<Bytes>::default()).unwrap();
        let (api, stranger) = (world.api.clone(), stranger.clone());
        async move { api.answer(request, &stranger).await.status().as_u16() }
    };
    assert_eq!(ask("/api/v1/pods").await, 403);
    assert_eq!(ask("/nope").await, 403);
}

#[tokio::test]
async fn errors_for_unknown_paths_methods_and_kinds_match_upstream() {
    let world = world().await;
    let (code, body) = world.send("GET /apis/apps/v1/gadgets", Tree::Null).await;
    assert_eq!((code, body.text("message")), (404, "the server could not find the requested resource"));
    assert_eq!(world.send("GET /apis/nope.example/v1", Tree::Null).await.1, json!("404 page not found\n"));
    assert_eq!(world.send(&format!("PATCH {MAPS}"), json!({})).await.0, 405);
    let (code, body) = world.send(&format!("POST {MAPS}"), json!({"kind": "Secret", "apiVersion": "v1"})).await;
    assert_eq!(code, 400);
    assert!(body.text("message").starts_with("Secret in version \"v1\" cannot be handled as a ConfigMap"), "{body}");
}

/// Creates an object in the namespace `default` or in the cluster; the response and its warnings.
async fn create(world: &World, path: &str, object: Tree) -> (Tree, Vec<String>) {
    let request = Request::builder().method("POST").uri(path).header("content-type", "application/json");
    let request = request.body(Full::new(Bytes::from(object.to_string()))).unwrap();
    let answer = world.api.answer(request, &world.admin).await;
    let warnings = answer.headers().get_all("warning").iter();
    let warnings = warnings.map(|warning| String::from_utf8_lossy(warning.as_bytes()).into_owned()).collect();
    let bytes = answer.into_body().collect().await.unwrap().to_bytes();
    (serde_json::from_slice(&bytes).unwrap(), warnings)
}

#[tokio::test]
async fn crds_accept_go_regexps_and_cidr_comparisons() {
    let world = world().await;
    let definition = |plural: &str, pattern: &str| {
        let text = json!({"type": "string", "maxLength": 48, "pattern": pattern});
        let rules = json!([{"rule": "cidr(self.c) == cidr(self.c).masked()"}]);
        let schema = json!({"type": "object", "properties": {"c": text}, "x-kubernetes-validations": rules});
        json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": format!("{plural}.example.com")},
            "spec": {
                "group": "example.com", "scope": "Cluster", "names": {"plural": plural, "kind": plural.to_uppercase()},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
            },
        })
    };
    for (plural, pattern) in [("as", ".*"), ("bs", r"^[^[\]]+$"), ("cs", "^(?i)(abort|warn)?$")] {
        world.ok("POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition(plural, pattern)).await;
    }
}

#[tokio::test]
async fn workloads_are_stored_as_they_were_sent() {
    let world = world().await;
    let pod = |spec: Tree| json!({"metadata": {"labels": {"a": "b"}}, "spec": spec});
    let host =
        json!({"hostNetwork": true, "containers": [{"name": "c", "image": "i", "ports": [{"containerPort": 8081}]}]});
    let set = json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "d"},
        "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": pod(host)}});
    let (set, _) = create(&world, "/apis/apps/v1/namespaces/default/daemonsets", set).await;
    let port = &set.items("spec.template.spec.containers")[0].items("ports")[0];
    assert_eq!((port.int("containerPort"), port.int("hostPort")), (Some(8081), None));

    let once = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]});
    let job = |name: &str, meta: Tree| {
        let mut job =
            json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": meta, "spec": {"template": pod(once.clone())}});
        job.set("metadata.name", name);
        job
    };
    let labels = |job: Tree| job.map("metadata.labels").map_or(0, |labels| labels.len());
    let jobs = "/apis/batch/v1/namespaces/default/jobs";
    assert_eq!(labels(create(&world, jobs, job("own", json!({"labels": {"a": "b"}}))).await.0), 1);
    assert_eq!(labels(create(&world, jobs, job("none", json!({}))).await.0), 5, "defaulted from the pod template");
}

#[tokio::test]
async fn a_tls_secret_without_a_certificate_causes_a_warning() {
    let world = world().await;
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls", "metadata": {"name": "tls"},
        "data": {"tls.crt": "YQ==", "tls.key": "YQ=="}});
    let (_, warnings) = create(&world, "/api/v1/namespaces/default/secrets", secret).await;
    assert_eq!(warnings, [r#"299 - "tls: failed to find any PEM data in certificate input""#]);
}

#[tokio::test]
async fn resources_and_fixed_paths_pass_the_same_layers() {
    use http_body_util::BodyExt;
    let world = world().await;
    for path in ["/api/v1/namespaces/default", "/version"] {
        for (method, token, code) in [("GET", None, 200), ("HEAD", None, 200), ("GET", Some("Bearer x"), 401)] {
            let mut request = Request::builder().method(method).uri(path).header("audit-id", "mine");
            let mut peer = Peer::clone(&world.admin);
            if let Some(token) = token {
                request = request.header("authorization", token);
                peer.certificates.clear();
            }

            let answer = world.api.answer(request.body(Full::default()).unwrap(), &Arc::new(peer)).await;
            assert_eq!(answer.status(), code, "{method} {path}");
            assert_eq!(answer.headers()["audit-id"], "mine");
            let body = answer.into_body().collect().await.unwrap().to_bytes();
            assert_eq!(body.is_empty(), method == "HEAD", "{method} {path}");
        }
    }
}
