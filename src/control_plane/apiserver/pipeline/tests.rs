//! Requests whose outcome depends on several steps of the pipeline.

use crate::tests::world;
use skiff_object::tree::{Tree, TreePath, json};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn map(metadata: Tree) -> Tree {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata})
}

#[tokio::test]
async fn decoding_errors_name_the_expected_type() {
    let world = world().await;
    let protobuf = [("content-type", "application/vnd.kubernetes.protobuf")];
    let (code, status) = world.send_with(&format!("POST {MAPS}"), json!({}), &protobuf).await;
    let why = "provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]";
    let expected = format!("the object provided is unrecognized (must be of type ConfigMap): {why} ({{}})");
    assert_eq!((code, status.text("message")), (400, expected.as_str()));

    let (_, status) = world.send(&format!("POST {MAPS}"), json!({"apiVersion": "a/b/c", "kind": "ConfigMap"})).await;
    let message = status.text("message");
    assert!(message.contains("(must be of type ConfigMap): unexpected GroupVersion string: a/b/c ("), "{message}");

    let (_, status) = world.send(&format!("POST {MAPS}"), json!({"apiVersion": "v1", "kind": "PodList"})).await;
    assert!(status.text("message").contains("converting (v1.PodList) to (core.ConfigMap): unknown conversion"));
}

#[tokio::test]
async fn create_on_update_works_only_where_allowed() {
    let world = world().await;
    let at = "/apis/coordination.k8s.io/v1/namespaces/default/leases/l";
    let metadata = json!({"name": "l", "resourceVersion": "7"});
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata});
    let (code, made) = world.send(&format!("PUT {at}"), lease).await;
    assert_eq!(code, 201, "{made}");
    assert_ne!(made.text("metadata.resourceVersion"), "7");
    let (code, _) = world.send(&format!("PUT {MAPS}/m"), map(json!({"name": "m"}))).await;
    assert_eq!(code, 404);
}

#[tokio::test]
async fn status_updates_preserve_protected_metadata() {
    let world = world().await;
    let at = "/apis/apps/v1/namespaces/default/deployments";
    let deployment = |labels: Tree, annotations: Tree| {
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": "d", "labels": labels, "annotations": annotations},
            "spec": {
                "selector": {"matchLabels": {"a": "b"}},
                "template": {
                    "metadata": {"labels": {"a": "b"}},
                    "spec": {"containers": [{"name": "c", "image": "i"}]},
                },
            },
        })
    };
    let (code, made) = world.send(&format!("POST {at}"), deployment(json!({"old": ""}), json!({}))).await;
    assert_eq!(code, 201, "{made}");
    let change = deployment(json!({"new": ""}), json!({"new": ""}));
    let (code, written) = world.send(&format!("PUT {at}/d/status"), change).await;
    assert_eq!(code, 200, "{written}");
    assert_eq!(written.at("metadata.labels"), Some(&json!({"old": ""})));
    assert_eq!(written.at("metadata.annotations"), Some(&json!({"new": ""})));
}

#[tokio::test]
async fn the_response_to_an_object_with_many_errors_is_small() {
    let world = world().await;
    // Each error about a second controller quotes all owners.
    let owner =
        |n: usize| json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": n.to_string(), "controller": true});
    let owners: Vec<Tree> = (0..3000).map(owner).collect();

    for metadata in
        [json!({"name": "m", "finalizers": vec!["!"; 9000]}), json!({"name": "m", "ownerReferences": owners})]
    {
        let (code, status) = world.send(&format!("POST {MAPS}"), map(metadata)).await;
        assert_eq!(code, 422);
        assert!(status.text("message").ends_with("further errors were omitted]"));
        assert!(status.to_string().len() < 500_000);
    }
}
