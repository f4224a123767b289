//! Tests of custom resources with complete requests.

use bytes::Bytes;
use http::{Request, header};
use http_body_util::Full;

use crate::tests::{World, world};
use skiff_object::Key;
use skiff_object::tree::{Tree, TreePath, json};
use skiff_store::{Command, Payload};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";

/// A CRD for widgets with a maximum size of `max`.
pub(crate) fn definition(max: i64) -> Tree {
    let rule = json!({"rule": format!("self <= {max}"), "message": "too large"});
    let size = json!({"type": "integer", "x-kubernetes-validations": [rule]});
    let spec = json!({"type": "object", "properties": {"size": size, "other": {"type": "integer"}}});
    let status = json!({"type": "object", "properties": {"seen": {"type": "integer"}}});
    let schema = json!({"type": "object", "properties": {"spec": spec, "status": status}});
    let version = json!({
        "name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema},
        "subresources": {"status": {}},
    });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "versions": [version],
            "names": {"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"},
        },
    })
}

/// Serves `definition`, and creates the widget `w` with an empty spec.
pub(crate) async fn add_widget(world: &World, definition: Tree) {
    world.ok(&format!("POST {DEFINITIONS}"), definition).await;
    super::start(&world.api, &world.api.scope);

    let served = async {
        while world.send(&format!("GET {WIDGETS}"), Tree::Null).await.0 == 404 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), served).await.unwrap();

    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "w"}, "spec": {}});
    world.ok(&format!("POST {WIDGETS}"), widget).await;
}

/// Sends a merge patch. Returns the status code and warnings.
async fn patch(world: &World, path: &str, body: Tree) -> (u16, Vec<String>) {
    let request = Request::patch(path).header("content-type", "application/merge-patch+json");
    let request = request.body(Full::new(Bytes::from(body.to_string()))).unwrap();
    let answer = world.api.answer(request, &world.admin()).await;
    let warnings = answer.headers().get_all(header::WARNING).iter();
    (answer.status().as_u16(), warnings.map(|one| one.to_str().unwrap().to_owned()).collect())
}

#[tokio::test]
async fn a_scale_needs_a_replica_count_and_may_take_it_from_a_default() {
    for (default, expected) in [(Tree::Null, (500, None)), (json!(3), (200, Some(3)))] {
        let world = world().await;
        let mut widgets = definition(10);
        let version = &mut widgets["spec"]["versions"][0];
        version.set(
            "subresources.scale",
            json!({"specReplicasPath": ".spec.other", "statusReplicasPath": ".status.seen"}),
        );
        version.set("schema.openAPIV3Schema.properties.spec.properties.other.default", default);
        world.ok(&format!("POST {DEFINITIONS}"), widgets).await;
        super::start(&world.api, &world.api.scope);

        // As it was stored before the definition had the default.
        let metadata = json!({"name": "w", "namespace": "default", "resourceVersion": ""});
        let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata, "spec": {}});
        let key = Key::of("widgets.example.com", "default", "w");
        world.api.store.propose(Command::create(key, Payload::find(widget.to_string()).unwrap())).await.unwrap();

        let served = async {
            loop {
                match world.send(&format!("GET {WIDGETS}/w/scale"), Tree::Null).await {
                    (404, _) => tokio::task::yield_now().await,
                    answer => break answer,
                }
            }
        };
        let (code, scale) = tokio::time::timeout(std::time::Duration::from_secs(60), served).await.unwrap();
        assert_eq!((code, scale.int("spec.replicas")), expected, "{scale}");
        world.api.scope.cancel();
    }
}

#[tokio::test]
async fn ratcheting_allows_unchanged_invalid_fields_with_a_warning() {
    let world = world().await;
    super::start(&world.api, &world.api.scope);
    assert_eq!(world.send(&format!("POST {DEFINITIONS}"), definition(10)).await.0, 201);
    let metadata = json!({"name": "w"});
    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata, "spec": {"size": 10}});
    let mut created = 404;
    for _ in 0..1_000 {
        created = world.send(&format!("POST {WIDGETS}"), widget.clone()).await.0;
        if created == 201 {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    assert_eq!(created, 201);
    let at = format!("{WIDGETS}/w");
    assert_eq!(patch(&world, &at, json!({"spec": {"other": 1}})).await, (200, vec![]));

    let stricter = json!({"spec": definition(5)["spec"]});
    assert_eq!(patch(&world, &format!("{DEFINITIONS}/widgets.example.com"), stricter).await.0, 200);
    let warning = vec![r#"299 - "spec.size: Invalid value: 10: too large""#.to_owned()];
    let mut response = (0, vec![]);
    for other in 2..1_000 {
        response = patch(&world, &at, json!({"spec": {"other": other}})).await;
        if !response.1.is_empty() {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    assert_eq!(response, (200, warning.clone()));
    assert_eq!(patch(&world, &format!("{at}/status"), json!({"status": {"seen": 1}})).await, (200, warning));
    assert_eq!(patch(&world, &at, json!({"spec": {"size": 9}})).await, (422, vec![]));
    assert_eq!(patch(&world, &at, json!({"spec": {"size": 5}})).await, (200, vec![]));
    world.api.scope.cancel();
}

#[tokio::test]
async fn a_patch_of_a_scale_does_not_turn_a_missing_count_into_zero() {
    let world = world().await;
    let mut widgets = definition(10);
    let paths = json!({"specReplicasPath": ".spec.other", "statusReplicasPath": ".status.seen"});
    widgets["spec"]["versions"][0].set("subresources.scale", paths);
    add_widget(&world, widgets).await;

    let scale = format!("{WIDGETS}/w/scale");
    assert_eq!(patch(&world, &scale, json!({})).await.0, 400);
    assert_eq!(patch(&world, &scale, json!({"spec": {"replicas": 0}})).await.0, 200);
    assert_eq!(world.ok(&format!("GET {WIDGETS}/w"), Tree::Null).await.int("spec.other"), Some(0));
    world.api.scope.cancel();
}
