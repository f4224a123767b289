//! The middleware `errors`, which takes the page for an error from another Service.

use std::sync::Arc;

use http::header::{CONTENT_LENGTH, EXPECT, HOST, IF_MODIFIED_SINCE, IF_NONE_MATCH, RANGE};
use http::request::Parts;
use http::{HeaderMap, Request, Response, StatusCode, Uri, Version};
use http_body_util::{Either, Full};

use crate::rule::Policy;
use crate::server::body::{Download, Timeouts};
use crate::server::report::RequestRecord;
use crate::server::{forward, headers};
use crate::traefik::middleware::ErrorPages;
use skiff_base::escape::escape;

/// The request as it has passed the middleware.
pub struct Pending {
    pages: Arc<ErrorPages>,
    headers: HeaderMap,
    uri: Uri,
}

impl Pending {
    pub fn new(pages: &Arc<ErrorPages>, head: &Parts) -> Self {
        Self { pages: pages.clone(), headers: head.headers.clone(), uri: head.uri.clone() }
    }
}

/// Returns `None` if no middleware has a page for `status`, or if its Service fails.
pub async fn fetch(pending: Vec<Pending>, status: StatusCode, record: &RequestRecord) -> Option<Response<Download>> {
    let code = status.as_u16();
    let Pending { pages, mut headers, uri } =
        pending.into_iter().find(|it| it.pages.statuses.iter().any(|range| range.contains(&code)))?;
    let shown = pages.rewrites.iter().find(|(range, _)| range.contains(&code)).map_or(status, |(_, shown)| *shown);

    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let url = format!("{}://{}{}", header("x-forwarded-proto"), header(HOST.as_str()), uri.path_and_query()?);
    let target = pages.target.replace("{status}", shown.as_str()).replace("{originalStatus}", status.as_str());
    // Traefik escapes colons too.
    let url = escape(&url).replace(':', "%3A");
    let mut request = Request::get(target.replacen("{url}", &url, 1)).body(Either::Left(Full::default())).ok()?;

    // The conditions of the request are about the page that has failed.
    headers::remove_hop_by_hop(&mut headers);
    headers::remove_if(&mut headers, |name| {
        [CONTENT_LENGTH, EXPECT, IF_MODIFIED_SINCE, IF_NONE_MATCH, RANGE].contains(name)
    });
    *request.headers_mut() = headers;

    let pool = &record.connection.server.pool;
    let policy = Policy::default();
    let sent = forward::send(pool, &pages.upstream, &policy, Timeouts::start(&policy), &mut request).await;
    let mut response = sent.inspect_err(|error| record.failed(&pages.upstream, error)).ok()?;
    headers::remove_hop_by_hop(response.headers_mut());
    *response.status_mut() = shown;
    *response.version_mut() = Version::HTTP_11;
    // hyper would keep the reason phrase of the Service's own status.
    response.extensions_mut().clear();
    Some(response)
}
