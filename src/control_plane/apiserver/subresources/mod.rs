//! Subresources: the dispatch by name, and one file for each that has its own logic.

mod binding;
pub mod connect;
mod eviction;
pub(crate) mod log_search;
pub mod metrics;
mod reviews;
pub(crate) mod scale;
mod selectors;
mod token;

use super::pipeline::Api;
use super::pipeline::parts::Part;
use super::pipeline::resolved_request::{ResolvedRequest, no_such_method, no_such_resource};
use skiff_object::{Answer, Status, Verb};
use skiff_resources::Subresource;

pub(crate) use connect::connect_of;

/// Subresources that return the object itself and may update only a part of it.
const PARTS: &[&str] = &["approval", "ephemeralcontainers", "finalize", "resize"];

/// Handles a call to a subresource.
pub async fn run(api: &Api, resolved: ResolvedRequest) -> Result<Answer, Status> {
    let name = resolved.call.target.subresource.clone();
    let sub = resolved.version().subresource(&name).cloned().ok_or_else(no_such_resource)?;
    if !sub.verbs().contains(&resolved.call.verb.as_str()) {
        return Err(no_such_method());
    }
    if matches!(resolved.call.verb, Verb::Get) {
        api.fresh(&resolved.call.options.resource_version).await?;
    }
    match sub {
        Subresource::Status => part(api, resolved, Part::Status).await,
        Subresource::Scale(paths) => scale::run(api, resolved, &paths).await,
        Subresource::Special(special) => match (resolved.resource.name.as_str(), special.name) {
            ("pods", "binding") => binding::bind(api, resolved).await,
            ("pods", "eviction") => eviction::evict(api, resolved).await,
            ("serviceaccounts", "token") => token::request(api, resolved).await,
            (_, name) => match PARTS.iter().find(|part| **part == name) {
                Some(name) => part(api, resolved, Part::Special(name)).await,
                None => Err(no_such_method()),
            },
        },
    }
}

async fn part(api: &Api, resolved: ResolvedRequest, part: Part) -> Result<Answer, Status> {
    match resolved.call.verb {
        Verb::Get => api.get(resolved),
        Verb::Update => api.update(resolved, part).await,
        Verb::Patch => api.patch(resolved, part).await,
        _ => Err(no_such_method()),
    }
}

/// Handles a call to a virtual resource.
pub(crate) async fn run_unstored(api: &Api, resolved: ResolvedRequest) -> Result<Answer, Status> {
    match resolved.resource.name.as_str() {
        "bindings" => binding::bind(api, resolved).await,
        "nodes.metrics.k8s.io" | "pods.metrics.k8s.io" => metrics::run(api, resolved).await,
        _ => reviews::run(api, resolved).await,
    }
}
