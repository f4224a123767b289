//! Non-resource endpoints: health, version, metrics, discovery, OpenAPI, keys.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::routing::{MethodRouter, any, get};
use http::Method;
use http::header::{self, HeaderValue};

use skiff_object::Status;
use skiff_object::tree::Tree;

use super::answer::{Answer, text, write};
use super::body;
use super::context::RequestContext;
use super::discovery_cache::{Document, Groups};
use super::negotiate::{self, Format};
use super::pipeline::Api;
use super::pipeline::resolved_request::no_such_resource;
use super::respond::EncodedResponse;
use super::{aggregate, discovery, encode, index, openapi, scrape_metrics, version};

type Page = fn() -> MethodRouter<Arc<Api>>;

/// Endpoints without subpaths.
pub const PAGES: &[(&str, Page)] = &[
    ("/.well-known/openid-configuration", || get(issuer)),
    ("/metrics", || get(metrics).delete(reset_metrics)),
    ("/metrics/slis", || get(slis).delete(reset_slis)),
    ("/openid/v1/jwks", || get(keys)),
    ("/version", || get(async || json(&version::document()))),
];

/// The routes that do not depend on the registry. A trailing slash is ignored.
pub fn routes() -> Router<Arc<Api>> {
    let mut routes = Router::new()
        .route("/", get(index))
        .route("/index.html", get(index))
        .route("/openapi/v3/{*document}", get(describe));
    let mut add = |path: &str, page: MethodRouter<Arc<Api>>| {
        let router = std::mem::take(&mut routes);
        routes = router.route(path, page.clone()).route(&format!("{path}/"), page);
    };
    PAGES.iter().for_each(|(path, page)| add(path, page()));
    for path in ["/healthz", "/livez", "/readyz"] {
        add(path, any(health));
    }
    // An aggregated API server may serve these paths, with any method.
    for path in ["/api", "/api/{version}", "/apis", "/apis/{group}", "/apis/{group}/{version}"] {
        add(path, any(discover));
    }
    for path in ["/openapi/v2", "/openapi/v3"] {
        add(path, get(describe));
    }
    add("/debug/api_priority_and_fairness/{page}", get(dump_flow));
    for path in ["/healthz/{*check}", "/livez/{*check}", "/readyz/{*check}"] {
        routes = routes.route(path, any(health));
    }
    routes.method_not_allowed_fallback(async || no_such_method())
}

async fn index(State(api): State<Arc<Api>>) -> Answer {
    json(&index::document(&api.registry.load(), &api.aggregator.load(), api.health.paths()))
}

async fn health(State(api): State<Arc<Api>>, context: RequestContext) -> Answer {
    let line = &context.line;
    let exclude: Vec<&str> =
        line.query.iter().filter(|(name, _)| name == "exclude").map(|(_, value)| value.as_str()).collect();
    let verdict = api.health.answer(&line.path, line.param("verbose").is_some(), &exclude);
    verdict.map_or_else(not_found, |verdict| text(verdict.code, verdict.text))
}

async fn describe(State(api): State<Arc<Api>>, context: RequestContext) -> Answer {
    let name = context.line.path.trim_start_matches("/openapi/").trim_end_matches('/');
    openapi::serve(&api, &context, name).unwrap_or_else(not_found)
}

async fn dump_flow(State(api): State<Arc<Api>>, Path(page): Path<String>) -> Answer {
    api.flow.dump(&page).map_or_else(not_found, |page| text(200, page))
}

/// The response for an unknown path.
pub fn no_such_page(method: &Method) -> Answer {
    if matches!(*method, Method::GET | Method::HEAD) { not_found() } else { no_such_method() }
}

fn no_such_method() -> Answer {
    text(405, "405 method not allowed\n")
}

pub fn not_found() -> Answer {
    text(404, "404 page not found\n")
}

/// An indented JSON response.
fn json(tree: &Tree) -> Answer {
    let format = Format { pretty: true, ..Format::JSON };
    document(tree, format, format.content_type())
}

fn document(tree: &Tree, format: Format, content_type: &str) -> Answer {
    let body = body::full(encode::plain(tree, format));
    write(EncodedResponse { code: 200, content_type: content_type.into(), gzip: false, body })
}

/// A public document for token verification, cacheable for an hour.
fn public(tree: &Tree, content_type: &str) -> Answer {
    let mut answer = document(tree, Format::JSON, content_type);
    answer.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("public, max-age=3600"));
    answer
}

async fn keys(State(api): State<Arc<Api>>) -> Answer {
    public(&api.token_key.jwks().into(), "application/jwk-set+json")
}

/// The OIDC discovery document of the service account issuer.
async fn issuer(State(api): State<Arc<Api>>) -> Answer {
    let keys = format!("https://{}/openid/v1/jwks", api.settings.server_address());
    public(&api.token_key.discovery(&api.settings.issuer, &keys).into(), "application/json")
}

async fn metrics(State(api): State<Arc<Api>>) -> Answer {
    crate::stale_series::remove(&api);
    let mut page = api.metrics.render();
    api.flow.render(&mut page);
    scrape_metrics::render(&api, &mut page);
    page.push_str(&api.store.metrics_page());
    if let Some(extension) = api.extension.get() {
        page.push_str(&extension.metrics());
    }
    exposition(page)
}

async fn slis(State(api): State<Arc<Api>>) -> Answer {
    let mut page = String::new();
    api.health.slis.render(&mut page);
    api.metrics.render_start(&mut page);
    exposition(page)
}

async fn reset_metrics(State(api): State<Arc<Api>>) -> Answer {
    api.metrics.reset();
    api.flow.reset();
    text(200, "metrics reset\n")
}

async fn reset_slis(State(api): State<Arc<Api>>) -> Answer {
    api.health.slis.reset();
    text(200, "metrics reset\n")
}

/// A response in the Prometheus text format.
fn exposition(page: String) -> Answer {
    let content_type = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores".into();
    write(EncodedResponse { code: 200, content_type, gzip: false, body: body::full(page) })
}

async fn discover(State(api): State<Arc<Api>>, context: RequestContext, body: Body) -> Result<Answer, Status> {
    if let Some(remote) = api.aggregator.route(&context.line.path) {
        return aggregate::proxy::serve(&api, &remote, context, body).await;
    }
    if !matches!(context.method, Method::GET | Method::HEAD) {
        return Ok(no_such_method());
    }
    let (served, remote) = (api.registry.load(), api.aggregator.load());
    let accept = context.header(header::ACCEPT);
    let steps: Vec<&str> = context.line.path.trim_matches('/').split('/').collect();
    if let Some(version) = matches!(steps.as_slice(), ["api"] | ["apis"]).then(|| aggregated(accept)).flatten() {
        let groups = if steps[0] == "api" { Groups::Core } else { Groups::Named };
        let Document { json, etag } = api.discovery.get(groups, &served, &remote);
        let content_type = format!("application/json;g=apidiscovery.k8s.io;v={version};as=APIGroupDiscoveryList");
        let is_known = context.header(header::IF_NONE_MATCH) == etag;
        let (code, body) = if is_known { (304, body::full("")) } else { (200, body::full(json)) };
        let mut answer = write(EncodedResponse { code, content_type, gzip: false, body });
        let headers = answer.headers_mut();
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("public"));
        headers.insert(header::VARY, HeaderValue::from_static("Accept"));
        if let Ok(etag) = HeaderValue::from_str(&etag) {
            headers.insert(header::ETAG, etag);
        }
        return Ok(answer);
    }
    let tree = match steps.as_slice() {
        ["api"] => Some(discovery::core_versions(&served, &api.settings.server_address())),
        ["apis"] => Some(aggregate::discovery::with_groups(discovery::groups(&served), &remote)),
        ["api", version] => Some(discovery::resources(&served, "", version).ok_or_else(no_such_resource)?),
        ["apis", group] => aggregate::discovery::group(group, &remote).or_else(|| discovery::group(&served, group)),
        ["apis", group, version] if served.group(group).is_some() => {
            Some(discovery::resources(&served, group, version).ok_or_else(no_such_resource)?)
        }
        _ => None,
    };
    let Some(tree) = tree else { return Ok(not_found()) };
    let format = negotiate::accept(accept, context.pretty())?;
    Ok(document(&tree, format, format.content_type()))
}

/// The aggregated discovery version, if the client prefers it to the legacy format.
fn aggregated(accept: &str) -> Option<&'static str> {
    let wishes = accept.split(',').map(str::trim);
    wishes
        .map(|wish| wish.split(';').map(str::trim).collect::<Vec<_>>())
        .find_map(|wish| match wish.as_slice() {
            [media, params @ ..] if params.contains(&"as=APIGroupDiscoveryList") => {
                let fits = *media == "application/json" && params.contains(&"g=apidiscovery.k8s.io");
                (fits && params.contains(&"v=v2")).then_some(Some("v2"))
            }
            [media, ..] if *media == "application/json" => Some(None),
            _ => None,
        })
        .flatten()
}
