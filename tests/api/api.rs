//! API tests with the `kube` client library against a server process.

use std::time::{Duration, Instant};

use futures_util::TryStreamExt;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::{ConfigMap, Endpoints};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{
    Api, DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams, WatchEvent, WatchParams,
};
use kube::core::{ApiResource, GroupVersionKind};
use kube::{Error, ResourceExt};
use serde_json::json;
use skiff_harness::wait::Wait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::server::Server;

fn config_map(name: &str, value: &str) -> ConfigMap {
    serde_json::from_value(json!({"metadata": {"name": name, "labels": {"app": name}}, "data": {"key": value}}))
        .unwrap()
}

/// The code, reason and message of an error Status.
fn refusal<T: std::fmt::Debug>(answer: Result<T, Error>) -> (u16, String, String) {
    match answer {
        Err(Error::Api(status)) => (status.code, status.reason, status.message),
        other => panic!("expected an API error: {other:?}"),
    }
}

#[tokio::test]
async fn objects_are_created_listed_changed_and_deleted() {
    let server = Server::start().await;
    let maps: Api<ConfigMap> = Api::namespaced(server.admin().await, "default");
    for name in ["a", "b", "c"] {
        maps.create(&PostParams::default(), &config_map(name, "1")).await.unwrap();
    }
    let listed = maps.list(&ListParams::default().labels("app in (a, c)")).await.unwrap();
    assert_eq!(listed.iter().map(ResourceExt::name_any).collect::<Vec<_>>(), ["a", "c"]);
    let page = maps.list(&ListParams::default().labels("app").limit(2)).await.unwrap();
    let rest = page.metadata.continue_.clone().expect("more than one page");
    let rest = maps.list(&ListParams::default().labels("app").limit(2).continue_token(&rest)).await.unwrap();
    assert_eq!(page.items.len() + rest.items.len(), 3);

    let seen = maps.get("a").await.unwrap();
    let merged = maps.patch("a", &PatchParams::default(), &Patch::Merge(json!({"data": {"more": "2"}}))).await.unwrap();
    assert_eq!(merged.data.as_ref().unwrap().len(), 2);
    let (code, reason, message) = refusal(maps.replace("a", &PostParams::default(), &seen).await);
    assert_eq!((code, reason.as_str()), (409, "Conflict"), "{message}");
    assert!(
        message.contains("the object has been modified; please apply your changes to the latest version"),
        "{message}"
    );

    maps.delete("a", &DeleteParams::default()).await.unwrap();
    assert_eq!(refusal(maps.get("a").await).2, "configmaps \"a\" not found");
}

#[tokio::test]
async fn managers_applying_the_same_field_conflict() {
    let server = Server::start().await;
    let maps: Api<ConfigMap> = Api::namespaced(server.admin().await, "default");
    let desired = |value: &str| {
        let metadata = json!({"name": "m"});
        Patch::Apply(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"key": value}}))
    };
    let first = maps.patch("m", &PatchParams::apply("one"), &desired("1")).await.unwrap();
    let again = maps.patch("m", &PatchParams::apply("one"), &desired("1")).await.unwrap();
    assert_eq!(first.resource_version(), again.resource_version(), "an apply that changes nothing writes nothing");
    let (code, _, message) = refusal(maps.patch("m", &PatchParams::apply("two"), &desired("2")).await);
    assert_eq!(code, 409);
    assert!(message.contains("conflict with \"one\": .data.key"), "{message}");
    let forced = maps.patch("m", &PatchParams::apply("two").force(), &desired("2")).await.unwrap();
    assert_eq!(forced.data.unwrap()["key"], "2");
}

#[tokio::test]
async fn a_watch_delivers_changes_after_a_list() {
    let server = Server::start().await;
    let maps: Api<ConfigMap> = Api::namespaced(server.admin().await, "default");
    let from = maps.list(&ListParams::default()).await.unwrap().metadata.resource_version.unwrap();
    let mut events = Box::pin(maps.watch(&WatchParams::default().labels("app=w"), &from).await.unwrap());
    maps.create(&PostParams::default(), &config_map("other", "1")).await.unwrap();
    maps.create(&PostParams::default(), &config_map("w", "1")).await.unwrap();
    maps.patch("w", &PatchParams::default(), &Patch::Merge(json!({"data": {"key": "2"}}))).await.unwrap();
    // An object that stops matching the selector is reported as deleted.
    maps.patch("w", &PatchParams::default(), &Patch::Merge(json!({"metadata": {"labels": {"app": "x"}}})))
        .await
        .unwrap();
    let mut told = Vec::new();
    while told.len() < 3 {
        match events.try_next().await.unwrap().expect("the watch is open") {
            WatchEvent::Added(map) => told.push(("added", map.name_any())),
            WatchEvent::Modified(map) => told.push(("modified", map.name_any())),
            WatchEvent::Deleted(map) => told.push(("deleted", map.name_any())),
            WatchEvent::Bookmark(_) => (),
            WatchEvent::Error(status) => panic!("{status:?}"),
        }
    }
    assert_eq!(told, [("added", "w"), ("modified", "w"), ("deleted", "w")].map(|(what, name)| (what, name.to_owned())));
}

#[tokio::test]
async fn a_watch_over_websocket_sends_an_event_as_a_message() {
    // Frames of RFC 6455. A client must mask even an empty one.
    const TEXT_WITH_16_BIT_LENGTH: [u8; 2] = [0x81, 126];
    const CLOSE: [u8; 2] = [0x88, 0];
    const MASKED_CLOSE: [u8; 6] = [0x88, 0x80, 1, 2, 3, 4];

    let server = Server::start().await;
    let client = server.admin().await;
    let request = http::Request::get("/api/v1/namespaces/default/configmaps?watch=1&labelSelector=app%3Dw")
        .header("connection", "Upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-version", "13")
        .header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==");
    let response = client.send(request.body(kube::client::Body::from(Vec::<u8>::new())).unwrap()).await.unwrap();
    assert_eq!(response.status(), http::StatusCode::SWITCHING_PROTOCOLS);
    let mut socket = TokioIo::new(hyper::upgrade::on(response).await.unwrap());

    let maps: Api<ConfigMap> = Api::namespaced(client, "default");
    maps.create(&PostParams::default(), &config_map("w", "1")).await.unwrap();
    assert_eq!(socket.read_u16().await.unwrap().to_be_bytes(), TEXT_WITH_16_BIT_LENGTH);
    let mut message = vec![0_u8; usize::from(socket.read_u16().await.unwrap())];
    socket.read_exact(&mut message).await.unwrap();
    let event: WatchEvent<ConfigMap> = serde_json::from_slice(&message).unwrap();
    assert!(matches!(event, WatchEvent::Added(map) if map.name_any() == "w"));

    socket.write_all(&MASKED_CLOSE).await.unwrap();
    socket.flush().await.unwrap();
    assert_eq!(socket.read_u16().await.unwrap().to_be_bytes(), CLOSE);
}

/// Creates the Boat CRD. Returns the resource and a client for it.
async fn define_boats(client: kube::Client) -> (ApiResource, Api<DynamicObject>) {
    let definition: CustomResourceDefinition = serde_json::from_value(json!({
        "metadata": {"name": "boats.it.example"},
        "spec": {
            "group": "it.example", "scope": "Namespaced", "names": {"plural": "boats", "kind": "Boat"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {
                "type": "object",
                "properties": {"spec": {
                    "type": "object",
                    "properties": {"oars": {"type": "integer", "default": 2}, "sail": {"type": "boolean"}},
                    "x-kubernetes-validations": [{"rule": "self.oars % 2 == 0", "message": "oars come in pairs"}],
                }},
            }}}],
        },
    }))
    .unwrap();
    let definitions: Api<CustomResourceDefinition> = Api::all(client.clone());
    definitions.create(&PostParams::default(), &definition).await.unwrap();
    let mut events = Box::pin(definitions.watch(&WatchParams::default(), "0").await.unwrap());
    while let Some(event) = events.try_next().await.unwrap() {
        let (WatchEvent::Added(now) | WatchEvent::Modified(now)) = event else { continue };
        let conditions = now.status.and_then(|status| status.conditions).unwrap_or_default();
        if conditions.iter().any(|condition| condition.type_ == "Established" && condition.status == "True") {
            break;
        }
    }
    let resource = ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk("it.example", "v1", "Boat"), "boats");
    let boats: Api<DynamicObject> = Api::namespaced_with(client, "default", &resource);
    // The resource is served shortly after the CRD becomes Established.
    Wait::secs(10).until("boats are served", async || boats.list(&ListParams::default()).await.is_ok()).await;
    (resource, boats)
}

#[tokio::test]
async fn custom_resources_are_defaulted_pruned_and_validated() {
    let server = Server::start().await;
    let (resource, boats) = define_boats(server.admin().await).await;
    let boat = |name: &str, spec: serde_json::Value| DynamicObject::new(name, &resource).data(json!({"spec": spec}));
    let made =
        boats.create(&PostParams::default(), &boat("dinghy", json!({"sail": true, "unknown": 1}))).await.unwrap();
    assert_eq!(made.data["spec"], json!({"oars": 2, "sail": true}));
    let (code, _, message) = refusal(boats.create(&PostParams::default(), &boat("odd", json!({"oars": 3}))).await);
    assert_eq!(code, 422);
    assert!(message.contains("oars come in pairs"), "{message}");
}

/// Waits until the boat is gone.
async fn sinks(boats: &Api<DynamicObject>, name: &str) {
    let is_gone = async || boats.get_opt(name).await.unwrap_or_default().is_none();
    Wait::secs(20).until(&format!("{name} is gone"), is_gone).await;
}

#[tokio::test]
async fn custom_resources_are_deleted_with_their_owners_and_their_crd() {
    let server = Server::start().await;
    let client = server.admin().await;
    let (resource, boats) = define_boats(client.clone()).await;
    let post = PostParams::default();
    let boat = |name: &str| DynamicObject::new(name, &resource).data(json!({"spec": {"oars": 2}}));
    for (owner, how) in [("kept", DeleteParams::orphan()), ("sunk", DeleteParams::foreground())] {
        let uid = boats.create(&post, &boat(owner)).await.unwrap().uid().unwrap();
        let mut dependent = boat(&format!("of-{owner}"));
        let reference = json!({"apiVersion": "it.example/v1", "kind": "Boat", "name": owner, "uid": uid, "blockOwnerDeletion": true});
        dependent.metadata.owner_references = Some(vec![serde_json::from_value(reference).unwrap()]);
        boats.create(&post, &dependent).await.unwrap();
        boats.delete(owner, &how).await.unwrap();
        sinks(&boats, owner).await;
    }
    sinks(&boats, "of-sunk").await;
    assert_eq!(boats.get("of-kept").await.unwrap().owner_references(), &[]);

    let hold = Patch::Merge(json!({"metadata": {"finalizers": ["it.example/hold"]}}));
    boats.patch("of-kept", &PatchParams::default(), &hold).await.unwrap();
    let definitions: Api<CustomResourceDefinition> = Api::all(client);
    definitions.delete("boats.it.example", &DeleteParams::default()).await.unwrap();
    let deadline = Instant::now() + Duration::from_secs(20);
    let (code, message) = loop {
        match boats.create(&post, &boat("late")).await {
            Err(Error::Api(status)) => break (status.code, status.message),
            made => assert!(Instant::now() < deadline, "creates still succeed: {made:?}"),
        }
    };
    assert_eq!(code, 403, "{message}");
    assert!(message.contains("create not allowed while custom resource definition is terminating"), "{message}");
    let release = Patch::Merge(json!({"metadata": {"finalizers": null}}));
    boats.patch("of-kept", &PatchParams::default(), &release).await.unwrap();
    while definitions.get_opt("boats.it.example").await.unwrap().is_some() {
        assert!(Instant::now() < deadline, "the definition is still there");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_server_can_advertise_a_loopback_address() {
    let server = Server::start_with(&["--advertise-address=127.0.0.1"]).await;
    let endpoints: Api<Endpoints> = Api::default_namespaced(server.admin().await);
    let kubernetes = endpoints.get("kubernetes").await.unwrap();
    assert_eq!(kubernetes.subsets.unwrap_or_default(), []);
}

#[tokio::test]
async fn acknowledged_writes_survive_a_kill() {
    let mut server = Server::start().await;
    let maps: Api<ConfigMap> = Api::namespaced(server.admin().await, "default");
    let mut last = 0;
    for number in 0..50 {
        let made = maps.create(&PostParams::default(), &config_map(&format!("m{number}"), "1")).await.unwrap();
        last = made.resource_version().unwrap().parse().unwrap();
    }
    server.kill();
    server.launch().await;
    let maps: Api<ConfigMap> = Api::namespaced(server.admin().await, "default");
    let listed = maps.list(&ListParams::default().labels("app")).await.unwrap();
    assert_eq!(listed.items.len(), 50);
    let now: u64 = listed.metadata.resource_version.unwrap().parse().unwrap();
    assert!(now >= last, "revision decreased from {last} to {now}");
}

#[tokio::test]
async fn front_proxy_headers_are_published_for_aggregated_servers() {
    let server = Server::start().await;
    let maps = Api::<ConfigMap>::namespaced(server.admin().await, "kube-system");
    let data = maps.get("extension-apiserver-authentication").await.unwrap().data.unwrap();
    assert_eq!(data["requestheader-username-headers"], r#"["X-Remote-User"]"#);
    assert_eq!(data["requestheader-uid-headers"], r#"["X-Remote-Uid"]"#);
    assert_eq!(data["requestheader-group-headers"], r#"["X-Remote-Group"]"#);
    assert_eq!(data["requestheader-extra-headers-prefix"], r#"["X-Remote-Extra-"]"#);
}
