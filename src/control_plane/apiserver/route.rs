//! Classifies a request line: authorization attributes, route, verb and timeout.

use std::time::Duration;

use http::Method;

use skiff_object::time::go_duration;
use skiff_object::{Status, Target, User, Verb};
use skiff_resources::{Resource, Verbs};

use super::authz::{AuthorizationAttributes, ResourceRef};
use super::context::RequestContext;
use super::flow::Load;
use super::pipeline::resolved_request::{no_such_method, no_such_resource};
use super::request::RequestLine;
use super::subresources::{self, connect::Connect};

/// The authorization attributes of a request.
pub(super) fn ask<'a>(user: &'a User, line: &'a RequestLine) -> AuthorizationAttributes<'a> {
    match &line.target {
        Some(target) => {
            let selector = |name| line.param(name).unwrap_or_default();
            let (fields, labels) = (selector("fieldSelector"), selector("labelSelector"));
            AuthorizationAttributes::resource(
                user,
                line.verb,
                ResourceRef::from(target).selecting(line.verb, fields, labels),
            )
        }
        None => AuthorizationAttributes::path(user, line.verb, &line.path),
    }
}

/// Whether a request is still served during shutdown: the server's own requests, health checks and metrics.
pub(super) fn is_served_during_shutdown(line: &RequestLine, user_agent: &str) -> bool {
    const PATHS: &[&str] = &["/readyz", "/healthz", "/livez", "/metrics"];
    user_agent.starts_with("kube-apiserver/") || PATHS.iter().any(|path| line.path.starts_with(path))
}

/// Whether the path's scope differs from the resource's: namespaced or cluster-wide.
pub(super) fn has_wrong_scope(resource: &Resource, target: &Target) -> bool {
    match target.namespace.is_empty() {
        true => resource.is_namespaced() && !target.name.is_empty(),
        false => !resource.is_namespaced(),
    }
}

/// Checks that the resource or subresource supports the method. Returns the verb.
pub(super) fn check_route(resource: &Resource, context: &RequestContext) -> Result<Option<Verb>, Status> {
    let line = &context.line;
    // Whatever is under the prefix `watch` is authorized as a watch, so it must not write.
    if line.is_watch() && !matches!(context.method, Method::GET | Method::HEAD) {
        return Err(no_such_method());
    }

    let target = line.target.as_ref().ok_or_else(no_such_resource)?;
    let version = resource.version(&target.version).ok_or_else(no_such_resource)?;
    let in_namespace = !target.namespace.is_empty();
    let is_namespace_itself = target.resource == "namespaces" && target.group.is_empty();
    if !resource.is_namespaced() && in_namespace && !is_namespace_itself {
        return Err(no_such_resource());
    }
    if resource.is_namespaced() && !in_namespace && !target.name.is_empty() {
        return Err(no_such_resource());
    }
    if !target.subresource.is_empty() {
        let missing = || match resource.is_custom {
            true => Status::not_found(&resource.name, &target.name),
            false => no_such_resource(),
        };
        let sub = version.subresource(&target.subresource).ok_or_else(missing)?;
        if !line.rest.trim_matches('/').is_empty() && target.subresource != "proxy" {
            return Err(no_such_resource());
        }
        let is_proxy = subresources::connect_of(resource, &target.subresource).is_some_and(Connect::is_proxy);
        // A proxy takes every method, but the prefix `/watch/` would let the verb `watch` stand for `get`.
        if is_proxy && line.is_watch() {
            return Err(no_such_resource());
        }
        if !is_proxy && !sub.verbs().contains(&line.verb) {
            return Err(no_such_method());
        }
        return Ok(line.pipeline_verb());
    }
    let verb = line.pipeline_verb().ok_or_else(no_such_method)?;
    let named = !target.name.is_empty();
    // Reviews and bindings are never stored, so no path names one.
    if named && resource.verbs == Verbs::CreateOnly {
        return Err(no_such_resource());
    }
    let fits = match verb {
        Verb::Get | Verb::Update | Verb::Patch | Verb::Delete => named,
        Verb::Create | Verb::DeleteCollection => {
            !named && (in_namespace || !resource.is_namespaced() || review(resource))
        }
        Verb::List => !named,
        Verb::Watch => true,
    };
    if fits && resource.verbs.allows(verb.as_str()) { Ok(Some(verb)) } else { Err(no_such_method()) }
}

/// Reviews need no namespace to be created in.
fn review(resource: &Resource) -> bool {
    resource.verbs == Verbs::CreateOnly && !resource.is_namespaced()
}

/// Whether the request is long-running.
pub(super) fn is_long(line: &RequestLine) -> bool {
    const LONG: &[&str] = &["exec", "attach", "portforward", "proxy", "log"];
    // The layers of an image take as long as they take.
    line.verb == "watch"
        || line.path.starts_with("/v2/")
        || line.target.as_ref().is_some_and(|target| LONG.contains(&target.subresource.as_str()))
}

pub(super) fn load_of(line: &RequestLine) -> Load {
    match line.verb {
        _ if is_long(line) => Load::LongRunning,
        "get" | "list" | "head" | "options" => Load::Read,
        _ if line.target.is_none() => Load::Read,
        _ => Load::Write,
    }
}

/// The requested timeout, capped at the server's limit.
pub(super) fn time_limit(line: &RequestLine, limit: Duration) -> Result<Duration, Status> {
    let Some(text) = line.param("timeout").filter(|text| !text.is_empty()) else { return Ok(limit) };
    match go_duration(text) {
        Ok(nanos) => Ok(u64::try_from(nanos)
            .ok()
            .filter(|nanos| *nanos > 0)
            .map_or(limit, |nanos| limit.min(Duration::from_nanos(nanos)))),
        Err(why) => Err(Status::bad_request(format!("invalid timeout specified in the request URL - {why}"))),
    }
}
