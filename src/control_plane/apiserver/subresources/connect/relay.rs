//! Relays a backend's response or upgraded connection to the client.

use std::sync::Arc;

use axum::body::Body;
use futures_util::StreamExt;
use http::Response;
use http::header::{self, HeaderValue};
use http_body_util::BodyStream;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;

use super::html::{LinkMapping, PageRewriter};
use super::{Location, strip};
use crate::answer::Answer;
use crate::body::BoxError;
use crate::context::{RequestContext, Upgrade};
use crate::flow::Seat;
use crate::pipeline::Api;
use skiff_object::Status;

/// Response headers that only this server may set.
const NOT_PASSED: &[&str] = &[
    "audit-id",
    "access-control-allow-credentials",
    "access-control-allow-headers",
    "access-control-allow-methods",
    "access-control-allow-origin",
];

pub const REDIRECT_REFUSED: &str = "the backend attempted to redirect this request, which is not permitted";

/// Whether a client would follow the response to another URL.
pub fn is_redirect<B>(response: &Response<B>) -> bool {
    response.status().is_redirection() && response.headers().contains_key(header::LOCATION)
}

/// The link mapping for a response.
pub fn place(context: &RequestContext, location: &Location) -> LinkMapping {
    let rest = context.line.rest.as_str();
    let base = context.line.path.strip_suffix(rest).unwrap_or(&context.line.path);
    let asked = context.headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    LinkMapping { base: base.trim_end_matches('/').to_owned(), hosts: [location.authority(), asked.to_owned()] }
}

/// Relays a response. For `proxy`, it rewrites redirects and the links in uncompressed pages.
pub fn pass(response: Response<Incoming>, place: Option<LinkMapping>, seat: Option<Seat>) -> Answer {
    let (mut parts, incoming) = response.into_parts();
    strip(&mut parts.headers, false);
    let text = |name| parts.headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let redirect = text(header::LOCATION).map(str::to_owned);
    let kind = text(header::CONTENT_TYPE).and_then(|kind| kind.split(';').next()).unwrap_or_default();
    let is_page = kind.trim() == "text/html" && !parts.headers.contains_key(header::CONTENT_ENCODING);
    if let Some(new) = redirect.as_ref().zip(place.as_ref()).and_then(|(link, place)| place.rewrite(link))
        && let Ok(new) = HeaderValue::from_bytes(new.as_bytes())
    {
        parts.headers.insert(header::LOCATION, new);
    }
    // The response has the API server's origin, so a backend must not set policies such as CORS for it.
    NOT_PASSED.iter().for_each(|name| drop(parts.headers.remove(*name)));
    let page = place.filter(|_| is_page && redirect.is_none()).map(PageRewriter::new);
    let length = parts.headers.remove(header::CONTENT_LENGTH).filter(|_| page.is_none());
    let chunks = BodyStream::new(incoming).filter_map(|frame| async move {
        frame.map_err(BoxError::from).map(|frame| frame.into_data().ok()).transpose()
    });
    let stream = futures_util::stream::unfold((Box::pin(chunks), page, seat), |(mut chunks, mut page, seat)| async {
        let chunk = match (chunks.next().await, page.as_mut()) {
            (Some(Ok(chunk)), Some(page)) => Ok(page.push(&chunk).into()),
            (Some(chunk), _) => chunk,
            // At the end, flush the rewriter's buffer once.
            (None, Some(page)) => Ok(Some(page.finish()).filter(|rest| !rest.is_empty())?.into()),
            (None, None) => return None,
        };
        Some((chunk, (chunks, page, seat)))
    });
    let mut answer = Response::from_parts(parts, Body::from_stream(stream));
    if let Some(length) = length {
        answer.headers_mut().insert(header::CONTENT_LENGTH, length);
    }
    answer
}

/// Splices the client's connection with the upgraded backend connection.
pub fn join(
    api: &Arc<Api>,
    mut response: Response<Incoming>,
    client: Option<Upgrade>,
    seat: Option<Seat>,
) -> Result<Answer, Status> {
    let client = client.ok_or_else(|| Status::bad_request("Upgrade request required"))?;
    let Upgrade { connection: client, revoked } = client;
    let server = hyper::upgrade::on(&mut response);
    let (scope, record) = (api.scope.clone(), crate::audit::current());
    #[expect(clippy::disallowed_methods, reason = "one stream")]
    api.scope.spawn("relay", async move {
        let _held = (seat, record);
        let work = async {
            let (client, server) = tokio::try_join!(client, server)?;
            // After the upgrade there is no way to report an error.
            let _ = skiff_transport::relay::bytes(TokioIo::new(client), TokioIo::new(server)).await;
            Ok::<_, hyper::Error>(())
        };
        tokio::select! {
            done = work => if let Err(error) = done {
                tracing::debug!(%error, "cannot switch protocols");
            },
            () = revoked => (),
            () = scope.stopping() => (),
        }
    });
    let (mut parts, rest) = response.into_parts();
    drop(rest);
    parts.extensions.clear();
    Ok(Response::from_parts(parts, Body::empty()))
}
