//! Proxies requests to aggregated API servers.

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Method, Request, StatusCode};

use super::{Remote, remote};
use crate::answer::{Answer, text};
use crate::context::RequestContext;
use crate::pipeline::Api;
use crate::subresources::connect::{relay, strip};
use skiff_object::Status;

/// Proxies a request that is already authorized.
pub async fn serve(api: &Arc<Api>, remote: &Remote, mut context: RequestContext, body: Body) -> Result<Answer, Status> {
    if !remote.is_available {
        return Ok(text(503, "service unavailable\n"));
    }
    let unreachable = |why: String| {
        tracing::debug!(service = remote.name, why, "cannot reach an aggregated API server");
        Ok(text(503, format!("error trying to reach service: {why}\n")))
    };
    let peer = match remote::peer(api, remote) {
        Ok(peer) => peer,
        Err(why) => return unreachable(why),
    };
    let upgrade = context.take_upgrade();
    let seat = context.take_seat();
    let is_upgrade = upgrade.is_some() && context.headers.contains_key(header::UPGRADE);
    let mut request = Request::new(Bytes::new());
    *request.method_mut() = context.method.clone();
    let path = context.uri.path_and_query().map_or("/", |path| path.as_str());
    *request.uri_mut() = path.parse().map_err(|error| Status::bad_request(format!("bad path: {error}")))?;
    let mut headers = std::mem::take(&mut context.headers);
    strip(&mut headers, is_upgrade);
    remote::set_user_headers(&mut headers, &context.user);
    remote::name(&mut headers, &peer);
    if let Ok(client) = HeaderValue::from_str(&context.peer.address.ip().to_string()) {
        headers.append("x-forwarded-for", client);
    }
    *request.headers_mut() = headers;
    // Reads can be retried, writes cannot.
    let is_read = http_body::Body::is_end_stream(&body) && matches!(context.method, Method::GET | Method::HEAD);
    let sent = match is_read {
        true => api.aggregator.pool.send(&peer, request).await,
        false => api.aggregator.pool.send_once(&peer, request.map(|_| body)).await,
    };
    let response = match sent {
        Ok(response) => response,
        Err(why) => return unreachable(why.to_string()),
    };
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return relay::join(api, response, upgrade, seat);
    }
    // Clients trust the API's redirects, and would take their credentials along.
    if relay::is_redirect(&response) {
        return Ok(text(502, relay::REDIRECT_REFUSED));
    }
    Ok(relay::pass(response, None, seat))
}
