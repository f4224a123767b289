//! The request metrics layer.
//!
//! The client chooses the path, and a series stays for good. So labels name only resources that are served, and none for
//! requests that were refused without credentials.

use std::time::Duration;

use http::StatusCode;
use http_body::Body;

use crate::answer::Answer;
use crate::authn::ANONYMOUS;
use crate::context::RequestState;
use crate::flow::Load;
use crate::pipeline::Api;
use crate::request::RequestLine;
use crate::route::load_of;
use skiff_object::Target;

pub fn count(api: &Api, request: &RequestState, answer: &Answer, took: Duration) {
    let line = &request.line;
    let code = answer.status();
    let target = match code {
        // Only what is served succeeds, so most requests need no lookup.
        _ if code.is_success() => line.target.as_ref(),
        StatusCode::NOT_FOUND => None,
        _ => served_target(api, request),
    };

    let place = Labels::of(line, target);
    let dry_run = if line.param("dryRun").is_some() { "All" } else { "" };
    let Labels([verb, group, version, resource, subresource, scope, component]) = place;
    let labels = [verb, dry_run, group, version, resource, subresource, scope, component, code.as_str()];
    api.metrics.requests.with(&labels).add(1);

    // A histogram has dozens of lines, and a user can be refused each verb on each resource.
    let is_refused = matches!(code, StatusCode::FORBIDDEN | StatusCode::METHOD_NOT_ALLOWED);
    if is_refused || load_of(line) == Load::LongRunning {
        return;
    }
    api.metrics.durations.with(&labels[..8]).observe(took);
    api.metrics.sli.with(&place.0).observe(took);
    if let Some(bytes) = answer.body().size_hint().exact().filter(|_| matches!(verb, "GET" | "LIST")) {
        api.metrics.sizes.with(&place.0).observe_number(bytes as f64);
    }
}

/// Counts a request that the server terminated.
pub fn terminated(api: &Api, request: &RequestState, code: &str) {
    let Labels([a, b, c, d, e, f, g]) = Labels::of(&request.line, served_target(api, request));
    api.metrics.terminations.with(&[a, b, c, d, e, f, g, code]).add(1);
}

/// The target of a failed request, if it may appear in labels.
fn served_target<'r>(api: &Api, request: &'r RequestState) -> Option<&'r Target> {
    let target = request.line.target.as_ref()?;
    if matches!(request.user().name.as_str(), "" | ANONYMOUS) {
        return None;
    }

    let resource = api.registry.find(&target.group, &target.version, &target.resource)?;
    let version = resource.version(&target.version)?;
    (target.subresource.is_empty() || version.subresource(&target.subresource).is_some()).then_some(target)
}

/// The labels verb, group, version, resource, subresource, scope and component.
struct Labels<'a>([&'a str; 7]);

impl<'a> Labels<'a> {
    fn of(line: &RequestLine, target: Option<&'a Target>) -> Self {
        let (group, version, resource, subresource) = match target {
            Some(target) => (&*target.group, &*target.version, &*target.resource, &*target.subresource),
            None => ("", "", "", ""),
        };
        let scope = match target {
            None => "",
            Some(target) if !target.name.is_empty() => "resource",
            Some(target) if !target.namespace.is_empty() => "namespace",
            Some(_) => "cluster",
        };
        let verb = match line.verb {
            "update" | "put" => "PUT",
            "create" | "post" => "POST",
            "watch" => "WATCH",
            "list" => "LIST",
            "get" => "GET",
            "patch" => "PATCH",
            "delete" => "DELETE",
            "deletecollection" => "DELETECOLLECTION",
            "head" => "HEAD",
            _ => "other",
        };
        let connects = matches!(subresource, "exec" | "attach" | "portforward" | "proxy");
        let verb = if connects { "CONNECT" } else { verb };
        Self([verb, group, version, resource, subresource, scope, "apiserver"])
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::world;
    use skiff_object::tree::{Tree, json};

    #[tokio::test]
    async fn labels_name_only_served_resources_of_known_users() {
        let world = world().await;
        let bad_token = [("authorization", "Bearer x")];
        let tenant = [("impersonate-user", "tenant")];
        for path in ["/apis/chosen/v1/a", "/api/chosen/a", "/api/v1/chosen", "/api/v1/nodes/n/chosen"] {
            let get = format!("GET {path}");
            world.send_without_certificate(&get, Tree::Null, &[]).await;
            world.send_with(&get, Tree::Null, &tenant).await;
            world.send(&format!("{get}?timeout=x"), Tree::Null).await;
        }
        world.send_without_certificate("GET /api/v1/secrets", Tree::Null, &[]).await;
        world.send_without_certificate("GET /api/v1/secrets", Tree::Null, &bad_token).await;
        world.send("POST /api/v1/nodes", json!({})).await;

        let page = world.api.metrics.render();
        assert!(!page.contains("chosen") && !page.contains("secrets"), "{page}");
        assert!(page.contains(r#"resource="nodes",subresource="",scope="cluster",component="apiserver",code="422""#));
    }
}
