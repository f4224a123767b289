//! The `create` permission for streams into containers, whatever the method.
//!
//! Browsers can only open a WebSocket with GET, which authorization reads as `get`. Read access must not be enough
//! for a shell, so these requests are authorized a second time, as `create` on the same subresource.

use super::Connect;
use crate::authz::{AuthorizationAttributes, Decision};
use crate::context::RequestContext;
use crate::pipeline::Api;
use crate::route::ask;
use skiff_object::Status;

/// The kubelet's paths that run commands, attach to containers or forward ports.
const KUBELET_STREAMS: &[&str] = &["exec", "attach", "run", "portforward"];

/// Fails with 403 if the request opens a stream into a container and the user may not `create` it.
pub async fn check(api: &Api, connect: Connect, context: &RequestContext) -> Result<(), Status> {
    let ask = ask(&context.user, &context.line);
    if ask.verb == "create" || !opens_stream(connect, &context.line.rest) {
        return Ok(());
    }
    let ask = AuthorizationAttributes { verb: "create", ..ask };
    match api.authz.decide_async(&ask).await {
        Decision::Allowed(_) => Ok(()),
        Decision::Refused(refusal) => Err(refusal.status(&ask)),
    }
}

/// `rest` is the path after the subresource. The kubelet fully trusts this server, so its check must be made here.
fn opens_stream(connect: Connect, rest: &str) -> bool {
    match connect {
        Connect::Exec | Connect::Attach | Connect::PortForward => true,
        Connect::NodeProxy => {
            let first = rest.split('/').find(|step| !step.is_empty()).unwrap_or_default();
            KUBELET_STREAMS.iter().any(|path| first.eq_ignore_ascii_case(path))
        }
        Connect::Log | Connect::PodProxy | Connect::ServiceProxy => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::world;
    use skiff_object::Tree;
    use skiff_object::tree::{TreePath, json};

    #[test]
    fn node_proxy_recognizes_kubelet_streaming_paths() {
        let opens = |rest| opens_stream(Connect::NodeProxy, rest);
        assert!(opens("/exec/ns/pod/c") && opens("//run/ns/pod/c") && opens("/portForward/ns/pod"));
        assert!(!opens("/metrics/exec") && !opens("/pods") && !opens(""));
    }

    #[tokio::test]
    async fn pod_streams_require_create_permission_even_for_get() {
        let world = world().await;
        let rbac = "/apis/rbac.authorization.k8s.io/v1";
        let subresources = ["pods/exec", "pods/attach", "pods/portforward", "pods/log", "nodes/proxy"];
        for (user, verbs) in [("reader", json!(["get"])), ("writer", json!(["get", "create"]))] {
            let rules = json!([{"apiGroups": [""], "resources": subresources, "verbs": verbs}]);
            let role = json!({"metadata": {"name": user}, "rules": rules});
            assert_eq!(world.send(&format!("POST {rbac}/clusterroles"), role).await.0, 201);
            let binding = json!({
                "metadata": {"name": user}, "subjects": [{"kind": "User", "name": user}],
                "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": user},
            });
            assert_eq!(world.send(&format!("POST {rbac}/clusterrolebindings"), binding).await.0, 201);
        }
        let ask = async |user, line: &str| {
            let headers = [("impersonate-user", user), ("connection", "Upgrade"), ("upgrade", "websocket")];
            world.send_with(line, Tree::Null, &headers).await
        };
        let pod = "/api/v1/namespaces/default/pods/p";
        for subresource in ["exec", "attach", "portforward"] {
            let line = format!("GET {pod}/{subresource}");
            let (code, status) = ask("reader", &line).await;
            let expected = format!(
                "pods \"p\" is forbidden: User \"reader\" cannot create resource \"pods/{subresource}\" \
                 in API group \"\" in the namespace \"default\""
            );
            assert_eq!((code, status.text("message")), (403, expected.as_str()));
            assert_eq!(ask("writer", &line).await.0, 404, "there is no such pod");
            assert_eq!(world.send(&format!("PUT {pod}/{subresource}"), Tree::Null).await.0, 405);
        }
        assert_eq!(ask("reader", &format!("GET {pod}/log")).await.0, 404);
        assert_eq!(ask("reader", "GET /api/v1/nodes/n/proxy/exec/default/p/c").await.0, 403);
        assert_eq!(ask("writer", "GET /api/v1/nodes/n/proxy/exec/default/p/c").await.0, 404);
        assert_eq!(ask("reader", "GET /api/v1/nodes/n/proxy/metrics").await.0, 404);
    }
}
