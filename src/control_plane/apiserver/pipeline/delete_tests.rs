//! Deletions, with complete requests.

use crate::admission::subresource_tests::{binding, cluster, named, observer, ok, send};
use skiff_object::tree::{Tree, TreePath, json};

#[tokio::test]
async fn preconditions_in_the_query_protect_the_object() {
    let world = cluster().await;
    let map = ok(&world, "POST configmaps", named("m")).await;
    for query in ["uid=earlier", "resourceVersion=1"] {
        assert_eq!(send(&world, &format!("DELETE configmaps/m?{query}"), Tree::Null).await.0, 409, "{query}");
    }
    ok(&world, &format!("DELETE configmaps/m?uid={}", map.text("metadata.uid")), Tree::Null).await;
}

#[tokio::test]
async fn nothing_is_deleted_under_the_prefix_of_watches() {
    let world = cluster().await;
    assert_eq!(send(&world, "DELETE /api/v1/watch/namespaces/default/pods", Tree::Null).await.0, 405);
    ok(&world, "GET pods/p", Tree::Null).await;
}

#[tokio::test]
async fn a_service_takes_its_endpoints_along() {
    let world = cluster().await;
    ok(&world, "POST services", json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}})).await;
    ok(&world, "POST endpoints", named("s")).await;

    ok(&world, "DELETE services/s?dryRun=All", Tree::Null).await;
    ok(&world, "GET endpoints/s", Tree::Null).await;
    ok(&world, "DELETE services/s", Tree::Null).await;
    assert_eq!(send(&world, "GET endpoints/s", Tree::Null).await.0, 404);
}

#[tokio::test]
async fn events_of_either_group_never_wait_for_the_garbage_collector() {
    let world = cluster().await;
    ok(&world, "POST events", json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}})).await;
    let event = "/apis/events.k8s.io/v1/namespaces/default/events/e";
    ok(&world, &format!("DELETE {event}"), json!({"propagationPolicy": "Foreground"})).await;
    assert_eq!(send(&world, "GET events/e", Tree::Null).await.0, 404);
}

#[tokio::test]
async fn a_repeated_deletion_keeps_the_order_of_finalizers() {
    let world = cluster().await;
    let finalizers = json!(["orphan", "example.com/last"]);
    ok(&world, "POST configmaps", json!({"metadata": {"name": "m", "finalizers": finalizers}})).await;
    for _ in 0..2 {
        assert_eq!(ok(&world, "DELETE configmaps/m", Tree::Null).await["metadata"]["finalizers"], finalizers);
    }
}

#[tokio::test]
async fn a_limited_deletion_of_a_collection_says_that_more_remain() {
    let world = cluster().await;
    assert_ne!(ok(&world, "DELETE pods?limit=1", Tree::Null).await.text("metadata.continue"), "");
}

#[tokio::test]
async fn webhooks_see_the_grace_period_in_effect_and_no_deletion_that_changes_nothing() {
    let world = cluster().await;
    ok(&world, "POST bindings", binding("p")).await;
    let hook = observer(&world).await;
    let periods_seen = async |line: &str| -> Vec<i64> {
        ok(&world, line, Tree::Null).await;
        hook.take_reviews().iter().filter_map(|review| review.int("request.options.gracePeriodSeconds")).collect()
    };

    assert_eq!(periods_seen("DELETE pods/q?gracePeriodSeconds=9").await, [0, 0]);
    assert_eq!(periods_seen("DELETE pods/p").await, [30, 30]);
    assert!(periods_seen("DELETE pods/p?gracePeriodSeconds=40").await.is_empty());
    assert_eq!(periods_seen("DELETE pods/p?gracePeriodSeconds=9").await, [9, 9]);
}

#[tokio::test]
async fn the_default_namespace_is_protected_before_any_webhook_is_called() {
    let world = cluster().await;
    let hook = observer(&world).await;
    assert_eq!(send(&world, "DELETE /api/v1/namespaces/default", Tree::Null).await.0, 403);
    assert!(hook.take_reviews().is_empty());
}

#[tokio::test]
async fn an_empty_namespace_can_still_change_its_propagation_policy() {
    let world = cluster().await;
    ok(&world, "POST /api/v1/namespaces", named("n")).await;
    let mut namespace = ok(&world, "DELETE /api/v1/namespaces/n", json!({"orphanDependents": false})).await;
    assert_eq!(namespace["metadata"]["finalizers"], json!(["foregroundDeletion"]));

    namespace.unset("spec");
    ok(&world, "PUT /api/v1/namespaces/n/finalize", namespace).await;
    ok(&world, "DELETE /api/v1/namespaces/n", json!({"propagationPolicy": "Background"})).await;
    assert_eq!(send(&world, "GET /api/v1/namespaces/n", Tree::Null).await.0, 404);
}

#[tokio::test]
async fn webhooks_see_the_uid_of_a_namespace_or_a_definition_as_a_precondition() {
    let world = cluster().await;
    let hook = observer(&world).await;
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let names = json!({"plural": "widgets", "kind": "Widget"});
    let mut definition = named("widgets.example.com");
    definition.set("spec", json!({"group": "example.com", "scope": "Cluster", "names": names, "versions": [version]}));

    for (path, object) in
        [("/api/v1/namespaces", named("n")), ("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)]
    {
        let created = ok(&world, &format!("POST {path}"), object).await;
        ok(&world, &format!("DELETE {path}/{}", created.text("metadata.name")), Tree::Null).await;

        let review = hook.take_reviews().pop().unwrap();
        assert_eq!(review.text("request.options.preconditions.uid"), created.text("metadata.uid"), "{path}");
    }
}

#[tokio::test]
async fn a_slow_deletion_spares_the_next_namespace_of_that_name() {
    let world = cluster().await;
    ok(&world, "POST /api/v1/namespaces", named("n")).await;
    let hook = observer(&world).await;

    // It stands still from its first review until it is polled again.
    let mut slow = Box::pin(send(&world, "DELETE /api/v1/namespaces/n", Tree::Null));
    let reviewed = async {
        while hook.take_reviews().is_empty() {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        (code, _) = &mut slow => panic!("ended early with {code}"),
        () = reviewed => (),
    }

    let mut namespace = ok(&world, "DELETE /api/v1/namespaces/n", Tree::Null).await;
    namespace.unset("spec");
    ok(&world, "PUT /api/v1/namespaces/n/finalize", namespace).await;
    ok(&world, "POST /api/v1/namespaces", named("n")).await;

    assert_eq!(slow.await.0, 409);
    assert_eq!(ok(&world, "GET /api/v1/namespaces/n", Tree::Null).await.text("status.phase"), "Active");
}
