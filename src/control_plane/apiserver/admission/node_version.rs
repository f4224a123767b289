//! Keeps a node whose release cannot mix with this server's from being Ready.
//!
//! The first status with such a version is stored, because `layers/skew.rs` refuses the node's other requests by it.
//! Later ones get 403, which the agent logs with the remedy. It does not log each 503 of that layer.

use super::Attributes;
use super::plugin::Plugin;
use crate::authz::is_node;
use skiff_base::version::Skew;
use skiff_object::Status;
use skiff_object::tree::{Tree, TreePath};

const VERSION: &str = "status.nodeInfo.kubeletVersion";

pub struct NodeVersion;

impl Plugin for NodeVersion {
    fn admit(&self, on: &Attributes<'_>, node: &mut Tree, _: &mut Vec<String>) -> Result<(), Status> {
        let writes_status = on.subresource == "status" || on.creates("nodes");
        if !writes_status || !is_node(on.user) {
            return Ok(());
        }
        let Some(skew) = Skew::with_version(node.text(VERSION)) else { return Ok(()) };
        if on.old.is_some_and(|old| old.text(VERSION) == node.text(VERSION)) {
            return Err(on.forbidden(node, skew));
        }

        let conditions = node.at_mut("status.conditions").and_then(Tree::as_array_mut);
        for ready in conditions.into_iter().flatten().filter(|condition| condition.text("type") == "Ready") {
            ready.set("status", "False");
            ready.set("reason", "VersionSkew");
            ready.set("message", skew.to_string());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::Request;
    use http_body_util::{BodyExt, Full};

    use crate::testing::{World, world};
    use skiff_base::version::{HEADER, Release, VERSION};
    use skiff_object::tree::{Tree, TreePath, json};

    const OLD: &str = "v1.36.2+skiff0.4.0";
    const NODE: &str = "/api/v1/nodes/n";
    const SERVICES: &str = "GET /api/v1/services";
    const AS_NODE: [(&str, &str); 4] = [
        ("impersonate-user", "system:node:n"),
        ("impersonate-group", "system:nodes"),
        ("impersonate-group", "system:masters"),
        ("content-type", "application/merge-patch+json"),
    ];

    async fn cluster() -> World {
        let world = world().await;
        world.ok("POST /api/v1/nodes", json!({"metadata": {"name": "n"}})).await;
        world
    }

    /// Writes the status as an agent that sends no version with its requests.
    async fn report(world: &World, version: &str) -> (u16, Tree) {
        let conditions = json!([{"type": "Ready", "status": "True"}]);
        let patch = json!({"status": {"nodeInfo": {"kubeletVersion": version}, "conditions": conditions}});
        world.send_with(&format!("PATCH {NODE}/status"), patch, &AS_NODE).await
    }

    async fn ask(world: &World, line: &str, version: Option<&str>) -> u16 {
        let headers = Vec::from_iter(AS_NODE.into_iter().chain(version.map(|version| (HEADER, version))));
        world.send_with(line, Tree::Null, &headers).await.0
    }

    #[tokio::test]
    async fn an_old_node_is_refused_until_it_reports_the_previous_release() {
        let world = cluster().await;
        let previous = Release::CURRENT.previous();
        let remedy = format!("install {previous} on the machines with 0.4 first");

        let (_, node) = report(&world, OLD).await;
        let ready = &node.items("status.conditions")[0];
        assert!(ready.text("status") == "False" && ready.text("message").contains(&remedy), "{node}");
        let (code, refusal) = report(&world, OLD).await;
        assert!(code == 403 && refusal.text("message").contains(&remedy), "{refusal}");
        assert_eq!((ask(&world, SERVICES, None).await, ask(&world, &format!("GET {NODE}"), None).await), (503, 200));

        let (_, node) = report(&world, &format!("v1.36.2+skiff{previous}.0")).await;
        assert_eq!(node.items("status.conditions")[0].text("status"), "True");
        assert_eq!(ask(&world, SERVICES, None).await, 200);
    }

    #[tokio::test]
    async fn the_version_of_a_request_counts_before_that_of_the_node() {
        let world = cluster().await;
        assert_eq!(ask(&world, SERVICES, Some("v1.36.2+skiff0.99.0")).await, 503);

        report(&world, OLD).await;
        assert_eq!(ask(&world, SERVICES, Some(VERSION)).await, 200);
    }

    #[tokio::test]
    async fn other_clients_and_other_kubelets_are_not_judged() {
        let world = cluster().await;
        assert_eq!(world.send_with(SERVICES, Tree::Null, &[(HEADER, OLD)]).await.0, 200);

        for _ in 0..2 {
            assert_eq!(report(&world, "v1.30.0+k3s1").await.0, 200);
        }
        assert_eq!(ask(&world, SERVICES, None).await, 200);
    }

    #[tokio::test]
    async fn a_watch_ends_when_its_node_reports_an_old_release() {
        let world = cluster().await;
        let mut request = Request::get("/api/v1/services?watch=1");
        for (name, value) in AS_NODE {
            request = request.header(name, value);
        }
        let answer = world.api.answer(request.body(Full::default()).unwrap(), &world.admin()).await;
        assert_eq!(answer.status(), 200);

        let watching = tokio::time::timeout(Duration::from_secs(60), answer.into_body().collect());
        let (ended, _) = tokio::join!(watching, report(&world, OLD));
        assert!(ended.is_ok_and(|body| body.is_ok()));
    }
}
