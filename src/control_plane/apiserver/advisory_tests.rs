//! Requests that Kubernetes has had security advisories for. `docs/development/advisories.md` lists them, with the
//! tests that stand beside the code of a guard.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::admission::Config;
use crate::outgoing::pool::test_webhook::{self, Behavior, Webhook};
use crate::testing::{World, world, world_admitting};
use skiff_object::tree::{Tree, TreePath, json};

const MERGE: &[(&str, &str)] = &[("content-type", "application/merge-patch+json")];

/// Waits until a controller has made the path available.
async fn served(world: &World, path: &str) {
    for _ in 0..6_000 {
        if world.send(&format!("GET {path}"), Tree::Null).await.0 == 200 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("{path} is not served");
}

/// With the cluster-scoped `gadgets` and the namespaced `widgets` of one group, and the gadget `hidden`.
async fn with_custom_resources() -> World {
    let world = world().await;
    crate::crd::start(&world.api, &world.api.scope);
    for (plural, kind, scope) in [("gadgets", "Gadget", "Cluster"), ("widgets", "Widget", "Namespaced")] {
        let version =
            json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
        let spec = json!({"group": "example.com", "scope": scope, "versions": [version], "names": {"plural": plural, "kind": kind}});
        let definition = json!({"metadata": {"name": format!("{plural}.example.com")}, "spec": spec});
        world.ok("POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition).await;
        served(&world, &format!("/apis/example.com/v1/{plural}")).await;
    }
    let gadget = json!({"apiVersion": "example.com/v1", "kind": "Gadget", "metadata": {"name": "hidden"}});
    world.ok("POST /apis/example.com/v1/gadgets", gadget).await;
    world
}

#[tokio::test]
async fn a_cluster_scoped_custom_object_is_not_reached_through_a_namespace() {
    let world = with_custom_resources().await;
    for (method, path) in [("GET", "gadgets"), ("GET", "gadgets/hidden"), ("DELETE", "gadgets/hidden")] {
        let line = format!("{method} /apis/example.com/v1/namespaces/default/{path}");
        assert_eq!(world.send(&line, Tree::Null).await.0, 404, "{line}");
    }
    world.api.scope.cancel();
}

#[tokio::test]
async fn dot_segments_do_not_lead_to_the_objects_of_another_resource() {
    let world = with_custom_resources().await;
    for path in ["namespaces/../widgets", "namespaces/%2e%2e/widgets", "widgets?fieldSelector=metadata.namespace%3D.."]
    {
        let (_, answer) = world.send(&format!("GET /apis/example.com/v1/{path}"), Tree::Null).await;
        assert!(!answer.to_string().contains("hidden"), "{path}: {answer}");
    }
    world.api.scope.cancel();
}

#[tokio::test]
async fn an_aggregated_server_cannot_redirect_its_clients() {
    static REDIRECTS: AtomicBool = AtomicBool::new(false);
    let act = |_, _| if REDIRECTS.load(Ordering::SeqCst) { Behavior::Redirect } else { Behavior::Answer };
    let server = Webhook::start(act).await;
    let world = test_webhook::world().await;
    server.serve_a_group(&world).await;
    let path = "/apis/wardle.example.com/v1/flunders";
    served(&world, path).await;

    // The route stays as it is, whatever a later check of the server's availability would find.
    let remote = world.api.aggregator.route(path).unwrap();
    REDIRECTS.store(true, Ordering::SeqCst);
    let (code, answer) = world.send(&format!("GET {path}"), Tree::Null).await;
    let is_unchanged = world.api.aggregator.route(path).is_some_and(|now| Arc::ptr_eq(&now, &remote));
    assert!(code == 502 || (code == 503 && !is_unchanged), "{code} {answer}");
    world.api.scope.cancel();
}

#[tokio::test]
async fn the_redirect_of_a_webhook_is_not_followed() {
    let webhook = Webhook::start(|_, _| Behavior::Redirect).await;
    let world = test_webhook::world().await;
    webhook.configure(&world, &webhook.authority).await;

    assert_eq!(test_webhook::create(&world, "c").await.0, 500);
    assert_eq!(webhook.take_reviews().len(), 1);
}

#[tokio::test]
async fn a_webhook_sees_the_stored_node_as_the_old_object() {
    let webhook = Webhook::start(|_, _| Behavior::Answer).await;
    let world = test_webhook::world().await;
    webhook.configure(&world, &webhook.authority).await;
    let hooks = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations/w";
    let mut config = world.ok(&format!("GET {hooks}"), Tree::Null).await;
    config["webhooks"][0]["rules"][0]["resources"] = json!(["nodes"]);
    config["webhooks"][0]["timeoutSeconds"] = 30.into();
    world.ok(&format!("PUT {hooks}"), config).await;

    let stored = world.ok("POST /api/v1/nodes", json!({"metadata": {"name": "n", "labels": {"a": "old"}}})).await;
    let spec = json!({"unschedulable": true, "podCIDR": "10.42.0.0/24", "providerID": "p://n", "taints": []});
    let patch = json!({"metadata": {"labels": {"a": "new"}}, "spec": spec});
    assert_eq!(world.send_with("PATCH /api/v1/nodes/n", patch, MERGE).await.0, 200);

    let review = webhook.take_reviews().pop().unwrap();
    for path in ["metadata.labels", "spec"] {
        assert_eq!(review.at(&format!("request.oldObject.{path}")), stored.at(path), "{path}");
    }
}

#[tokio::test]
async fn endpoints_are_neither_local_nor_ambiguous_addresses() {
    let world = world().await;
    for (address, expected) in [("192.0.2.1", 201), ("127.0.0.1", 422), ("169.254.1.1", 422), ("010.0.0.1", 422)] {
        let slice = json!({"metadata": {"name": "s"}, "addressType": "IPv4", "endpoints": [{"addresses": [address]}]});
        let line = "POST /apis/discovery.k8s.io/v1/namespaces/default/endpointslices?dryRun=All";
        assert_eq!(world.send(line, slice).await.0, expected, "{address}");

        let subset = json!({"addresses": [{"ip": address}], "ports": [{"port": 80}]});
        let endpoints = json!({"metadata": {"name": "s"}, "subsets": [subset]});
        let line = "POST /api/v1/namespaces/default/endpoints?dryRun=All";
        assert_eq!(world.send(line, endpoints).await.0, expected, "{address}");
    }
}

#[tokio::test]
async fn external_ips_can_be_denied() {
    let mut config = Config::default();
    config.switch("DenyServiceExternalIPs", true).unwrap();
    let world = world_admitting(config).await;

    let services = "/api/v1/namespaces/default/services";
    world.ok(&format!("POST {services}"), json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}})).await;
    let patch = json!({"spec": {"externalIPs": ["192.0.2.1"]}});
    assert_eq!(world.send_with(&format!("PATCH {services}/s"), patch, MERGE).await.0, 403);
}

/// The parser's time is quadratic in the depth.
#[test]
fn deeply_nested_yaml_is_not_read_to_its_end() {
    for text in [format!("a: {}", "[".repeat(1_000_000)), "- ".repeat(500_000)] {
        let error = skiff_object::codec::yaml::to_json(text.as_bytes()).unwrap_err();
        assert!(error.to_string().ends_with("exceeded max depth"), "{error}");
    }
}
