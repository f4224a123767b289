//! The way of one request: check, route, filter, authenticate, forward, respond.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, UPGRADE};
use http::{HeaderValue, Request, Response, StatusCode, Version};
use http_body::Body;
use http_body_util::{BodyExt, Either, Full};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;

use super::super::rule::{Policy, Upstream};
use super::body::{Download, RequestBody, ResponseBody, Timeouts};
use super::connection::Connection;
use super::filters::Effects;
use super::forward::{self, ForwardError};
use super::middlewares::compress::Gzip;
use super::middlewares::{self, Interruption, error_pages};
use super::report::RequestRecord;
use super::routing::{self, Outcome};
use super::unserved::Answer;
use super::{HEAD_BYTES_MAX, Server, auth, headers};
use skiff_transport::listener::rarely;

/// Requests with a larger body, or one of unknown size, are not mirrored.
const MIRROR_BYTES_MAX: u64 = 64 << 10;
/// What a request holds besides its head.
const REQUEST_BYTES: usize = 8 << 10;
const HEADER_OVERHEAD_BYTES: usize = 32;
/// A head is in memory as it was received, prepared for the backend, and encoded.
const HEAD_COPIES: usize = 3;

pub async fn handle(connection: Arc<Connection>, request: Request<Incoming>) -> Result<Response<ResponseBody>, !> {
    let (mut head, body) = request.into_parts();
    // With header compression, a head can be a thousand times as large as what the client has sent.
    let head_bytes: usize = head.headers.values().map(|value| value.len() + HEADER_OVERHEAD_BYTES).sum();
    let mut record = RequestRecord::start(connection, REQUEST_BYTES + HEAD_COPIES * head_bytes);
    let mut effects = Effects::default();
    let version = head.version;
    let is_grpc = head.headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
    if record.in_flight.is_none() {
        record.connection.server.reporter.too_many(record.connection.peer);
        return Ok(refuse(record, StatusCode::SERVICE_UNAVAILABLE, is_grpc));
    }
    if is_too_large(&head) {
        return Ok(refuse(record, StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, is_grpc));
    }

    let mut routed = match routing::route(&mut head, &mut record, &mut effects) {
        Outcome::Routed(routed) => routed,
        Outcome::Costly(origin) => {
            let routed;
            (head, record, routed) = Box::pin(routing::route_apart(head, record, origin, &mut effects)).await;
            routed
        }
    };
    if routed.is_ok() && !effects.checks.is_empty() {
        routed = Box::pin(auth::run(&mut head, &record, &mut effects)).await.and(routed);
        effects.pipeline.is_admitted &= routed.is_ok();
    }
    let mut routed = routed.map_err(Interruption::Status);
    if effects.pipeline.is_due() {
        routed = Box::pin(middlewares::run(&mut head, &record, &mut effects)).await.and(routed);
    }

    let mut result = match routed {
        Ok((rule, upstream)) => {
            effects.edit_request(&mut head.headers);
            let request = &mut Request::from_parts(head, Either::Left(Full::default()));
            let proxied = proxy(&record.connection, &rule.policy, &upstream, &effects.mirrors, request, body).await;
            let server = &record.connection.server;
            let answer = || {
                let visited = effects.visit.as_ref().zip(proxied.as_ref().ok());
                let of_redirect = visited.and_then(|(visit, response)| visit.judge(response, &record.connection));
                of_redirect.unwrap_or_else(|| Answer::of(proxied.as_ref().map(Response::status), effects.is_below_root))
            };
            server.unserved.record(&server.reporter, &rule, &upstream, answer);
            if effects.is_path_dropped {
                let message = "`rewrite-target` has sent a request from below the route's path to the backend as /";
                server.reporter.warn(&rule.source, "PathDropped", message.to_owned());
            }
            proxied.inspect_err(|error| record.failed(&upstream, error)).map_err(|error| error.classify().0)
        }
        Err(Interruption::Status(status)) => Err(status),
        Err(Interruption::Relayed(response)) => Ok(*response),
    };

    let status_of = |result: &Result<Response<Download>, StatusCode>| {
        result.as_ref().map_or_else(|status| *status, Response::status)
    };
    if !effects.pipeline.error_pages.is_empty() {
        let pending = std::mem::take(&mut effects.pipeline.error_pages);
        result = Box::pin(error_pages::fetch(pending, status_of(&result), &record)).await.map_or(result, Ok);
    }
    record.status = Some(status_of(&result));

    let compressed = effects.pipeline.compress.as_ref().zip(result.as_mut().ok());
    let gzip =
        compressed.and_then(|(wanted, response)| Gzip::start(wanted, response, &record.connection.server.encoders));
    let mut response = match result {
        Ok(response) => response.map(Either::Right),
        Err(status) => own_response(status, std::mem::take(&mut effects.body), is_grpc).map(Either::Left),
    };
    effects.edit_response(response.status(), response.headers_mut());

    // Closing a connection that the client takes for open could fail its next request.
    let is_last = record.connection.server.is_draining.load(Ordering::Relaxed) && version < Version::HTTP_2;
    if is_last && response.status() != StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response.map(|content| ResponseBody { content, gzip, record }))
}

/// hyper applies the limit only to an incomplete head, and one read can bring much more than the limit.
fn is_too_large(head: &http::request::Parts) -> bool {
    let target_bytes = head.uri.path_and_query().map_or(0, |target| target.as_str().len());
    let header_bytes: usize = head.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    target_bytes + header_bytes > HEAD_BYTES_MAX
}

/// Without a body, which a client that reads nothing would keep in memory.
fn refuse(mut record: RequestRecord, status: StatusCode, is_grpc: bool) -> Response<ResponseBody> {
    record.status = Some(status);
    let response = own_response(status, Bytes::new(), is_grpc);
    response.map(|_| ResponseBody { content: Either::Left(Full::default()), gzip: None, record })
}

async fn proxy(
    connection: &Arc<Connection>,
    policy: &Policy,
    upstream: &Arc<Upstream>,
    mirrors: &[Arc<Upstream>],
    request: &mut Request<RequestBody>,
    body: Incoming,
) -> Result<Response<Download>, ForwardError> {
    // An EndpointSlice can name the proxy itself, just as an external name can.
    if upstream.endpoints.binary_search(&connection.local).is_ok() {
        forward::count_pass(request.headers_mut())?;
    }

    let mut timeouts = Timeouts::start(policy);
    *request.body_mut() = match body.size_hint().exact() {
        _ if body.is_end_stream() => Either::Left(Full::default()),
        Some(bytes) if bytes > policy.body_bytes_max => return Err(ForwardError::BodyTooLarge),
        Some(..=MIRROR_BYTES_MAX) if !mirrors.is_empty() => {
            let read = Box::pin(tokio::time::timeout_at(timeouts.wait_until(), body.collect())).await;
            Either::Left(Full::new(read.ok().and_then(Result::ok).ok_or(ForwardError::BodyInvalid)?.to_bytes()))
        }
        _ => timeouts.upload(body, policy.body_bytes_max),
    };
    let upgrade = request.extensions_mut().remove::<OnUpgrade>().filter(|_| request.headers().contains_key(UPGRADE));
    mirrors.iter().for_each(|to| mirror(&connection.server, to.clone(), request));
    let mut response = forward::send(&connection.server.pool, upstream, policy, timeouts, request).await?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let client = upgrade.ok_or(ForwardError::Unexpected("status 101 without a request to upgrade"))?;
        let tunnel = tunnel(connection.clone(), client, hyper::upgrade::on(&mut response));
        #[expect(clippy::disallowed_methods, reason = "one connection")]
        connection.server.scope.spawn("upgrade", tunnel);
    } else {
        headers::remove_hop_by_hop(response.headers_mut());
    }
    *response.version_mut() = Version::HTTP_11;
    Ok(response)
}

/// Relays an upgraded connection, which still counts towards the limit of connections.
async fn tunnel(connection: Arc<Connection>, client: OnUpgrade, backend: OnUpgrade) {
    let _counted = super::workers::count_connection();
    let relay = async {
        if let Ok((client, backend)) = tokio::try_join!(client, backend) {
            let _ = skiff_transport::relay::bytes(TokioIo::new(client), TokioIo::new(backend)).await;
        }
    };
    tokio::select! {
        () = relay => (),
        () = rarely(connection.place.closed()) => (),
    }
}

fn mirror(server: &Server, upstream: Arc<Upstream>, request: &Request<RequestBody>) {
    let (Some(mut request), Ok(permit)) = (forward::copy(request), server.mirrors.clone().try_acquire_owned()) else {
        return;
    };
    let (pool, policy) = (server.pool.clone(), Policy::default());
    #[expect(clippy::disallowed_methods, reason = "one request")]
    server.scope.spawn("mirror", async move {
        let _ = forward::send(&pool, &upstream, &policy, Timeouts::start(&policy), &mut request).await;
        drop(permit);
    });
}

/// A response of the proxy itself. The cause is in events, not in the response.
fn own_response(status: StatusCode, body: Bytes, is_grpc: bool) -> Response<Full<Bytes>> {
    let mut response = Response::default();
    let is_error = status.as_u16() >= 400;
    if is_grpc && is_error {
        let code: u16 = match status {
            StatusCode::GATEWAY_TIMEOUT => 4,   // DEADLINE_EXCEEDED
            StatusCode::FORBIDDEN => 7,         // PERMISSION_DENIED
            StatusCode::PAYLOAD_TOO_LARGE => 8, // RESOURCE_EXHAUSTED
            StatusCode::NOT_FOUND => 12,        // UNIMPLEMENTED
            _ => 14,                            // UNAVAILABLE
        };
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        response.headers_mut().insert("grpc-status", code.into());
        return response;
    }
    *response.status_mut() = status;
    let body = if is_error { format!("{status}\n").into() } else { body };
    if !body.is_empty() {
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        *response.body_mut() = body.into();
    }
    response
}
