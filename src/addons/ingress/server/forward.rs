//! Sends a request to one of the endpoints of a Service, with timeouts and retries.
//!
//! A request is tried again if none of it was sent, or if it is idempotent and its body is empty or in memory.

use std::borrow::Cow;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::header::{CONTENT_LENGTH, HOST, SET_COOKIE, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri, Version};
use http_body::Body;
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use sha2::{Digest, Sha256};
use tokio::net::TcpStream;

use super::super::rule::{External, Policy, Protocol, Upstream};
use super::body::{Download, RequestBody, Timeouts};
use super::headers;
use super::pool::{Endpoint, Lease, Pool};
use skiff_base::hex::hex;

/// The header of RFC 8586, in which proxies list themselves.
const CDN_LOOP: HeaderName = HeaderName::from_static("cdn-loop");
/// How often a request may be sent to an external name. A few clusters in a row are no loop.
const PASSES_MAX: usize = 4;
/// A backend's machine may be silent for this long if another endpoint can take the request. One probe may get lost.
const SILENCE_BEFORE_RETRY: Duration = Duration::from_millis(2_500);
/// The machine may be silent for this long if the request would fail.
const SILENCE_BEFORE_FAILURE: Duration = Duration::from_secs(10);
/// A body of this size fits into the window of a backend that does not read.
const SMALL_BODY_BYTES: u64 = 8 << 10;

#[derive(Debug, thiserror::Error)]
pub enum ForwardError {
    #[error("no endpoint is ready")]
    NoEndpoints,
    #[error("cannot resolve the name: {0}")]
    Resolve(String),
    #[error("{0} leads to pods that NetworkPolicies may close; name a Service as NAME.NAMESPACE.svc")]
    NotPermitted(SocketAddr),
    #[error("the backend leads back to an ingress, in a loop")]
    Loop,
    #[error("cannot connect to {0}")]
    Connect(SocketAddr, #[source] io::Error),
    #[error("timed out waiting for the response")]
    Timeout,
    #[error("invalid or incomplete response")]
    Response(#[from] hyper::Error),
    #[error("invalid response: {0}")]
    Unexpected(&'static str),
    #[error("the request body exceeds the limit")]
    BodyTooLarge,
    #[error("the request body is invalid or incomplete")]
    BodyInvalid,
}

impl ForwardError {
    /// The status for the client, and the reason of the event.
    pub(crate) fn classify(&self) -> (StatusCode, &'static str) {
        match self {
            Self::NoEndpoints => (StatusCode::SERVICE_UNAVAILABLE, "NoEndpoints"),
            Self::Resolve(_) | Self::Connect(..) => (StatusCode::BAD_GATEWAY, "BackendUnreachable"),
            Self::NotPermitted(_) => (StatusCode::SERVICE_UNAVAILABLE, "BackendNotPermitted"),
            Self::Loop => (StatusCode::LOOP_DETECTED, "BackendLoop"),
            Self::Timeout => (StatusCode::GATEWAY_TIMEOUT, "BackendTimeout"),
            Self::Response(_) | Self::Unexpected(_) => (StatusCode::BAD_GATEWAY, "InvalidResponse"),
            Self::BodyTooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "BodyTooLarge"),
            Self::BodyInvalid => (StatusCode::BAD_REQUEST, "InvalidRequest"),
        }
    }
}

/// Uses up `request`. It is borrowed because every nested future would hold and move a copy of it.
pub async fn send(
    pool: &Arc<Pool>,
    upstream: &Arc<Upstream>,
    policy: &Policy,
    mut timeouts: Timeouts,
    request: &mut Request<RequestBody>,
) -> Result<Response<Download>, ForwardError> {
    if upstream.external.is_some() {
        count_pass(request.headers_mut())?;
    }
    set_protocol(request, upstream.protocol);
    let mut attempts = std::pin::pin!(attempt(pool, upstream, policy, request));
    let (mut response, _lease) = loop {
        match tokio::time::timeout_at(timeouts.wait_until(), attempts.as_mut()).await {
            Ok(result) => break result.map_err(|error| timeouts.upload_error().unwrap_or(error))?,
            Err(_) if timeouts.is_extended() => (),
            Err(_) => return Err(ForwardError::Timeout),
        }
    };
    if response.headers().contains_key(TRANSFER_ENCODING) {
        if headers::has_unknown_framing(response.headers()) {
            return Err(ForwardError::Unexpected("Transfer-Encoding is not chunked"));
        }
        response.headers_mut().remove(CONTENT_LENGTH);
    }
    Ok(response.map(|body| Download { body, upstream: upstream.clone(), timeouts, timer: None, _lease }))
}

/// Opens a TCP connection to one of the endpoints.
pub async fn connect(pool: &Pool, upstream: &Upstream, policy: &Policy) -> Result<TcpStream, ForwardError> {
    let mut failure = ForwardError::NoEndpoints;
    let endpoints = endpoints(pool, upstream, policy).await?;
    for address in candidates(pool, upstream, &endpoints, None).take(policy.tries) {
        match connect_in_time(pool, address, policy, skiff_transport::tcp(address)).await {
            Ok(stream) => {
                pool.unanswered.note_answer(address);
                return Ok(stream);
            }
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// A copy of a request whose body is in memory.
pub fn copy(request: &Request<RequestBody>) -> Option<Request<RequestBody>> {
    let Either::Left(body) = request.body() else { return None };
    let mut copy = Request::new(Either::Left(body.clone()));
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    Some(copy)
}

async fn attempt(
    pool: &Arc<Pool>,
    upstream: &Upstream,
    policy: &Policy,
    request: &mut Request<RequestBody>,
) -> Result<(Response<Incoming>, Lease), ForwardError> {
    let endpoints = endpoints(pool, upstream, policy).await?;
    let (pinned, tls) = (pinned_endpoint(&endpoints, policy, request.headers()), upstream.tls.as_deref());
    let mut failure = ForwardError::NoEndpoints;
    for (number, address) in candidates(pool, upstream, &endpoints, pinned).take(policy.tries).enumerate() {
        let mut endpoint = Endpoint::new(address, upstream.protocol, tls);
        // A retry takes a new connection: if one idle connection was stale, others may be.
        let mut sender = match (number == 0).then(|| pool.reuse(&mut endpoint)).flatten() {
            Some(sender) => sender,
            None => match Box::pin(connect_in_time(pool, address, policy, pool.connect(endpoint, tls))).await {
                Ok(sender) => sender,
                Err(error) => {
                    failure = error;
                    continue;
                }
            },
        };
        let is_repeatable = request.method().is_idempotent() && matches!(request.body(), Either::Left(_));
        // The other requests on a connection of HTTP/2 would end with this one.
        let is_alone = matches!(upstream.protocol, Protocol::Http | Protocol::Https);
        let can_move = is_repeatable && is_alone && endpoints.len() > 1 && number + 1 < policy.tries;
        let is_small = request.body().size_hint().upper().is_some_and(|bytes| bytes <= SMALL_BODY_BYTES);
        let silence_max = is_small.then_some(if can_move { SILENCE_BEFORE_RETRY } else { SILENCE_BEFORE_FAILURE });

        let spare = is_repeatable.then(|| copy(request)).flatten();
        let spare = spare.unwrap_or_else(|| Request::new(Either::Left(Full::default())));
        match sender.send(std::mem::replace(request, spare), silence_max).await {
            Ok(mut response) => {
                if let Some(name) =
                    policy.affinity_cookie.as_ref().filter(|_| pinned.is_none_or(|at| endpoints[at] != address))
                    && let Ok(cookie) = format!("{name}={}; Path=/; HttpOnly", affinity_id(address)).try_into()
                {
                    response.headers_mut().append(SET_COOKIE, cookie);
                }
                return Ok((response, pool.lease(endpoint, sender)));
            }
            Err(mut error) => {
                let unsent = error.take_message();
                failure = error.into_error().into();
                pool.unanswered.note_failure(address, &failure);
                match unsent {
                    Some(unsent) => *request = unsent,
                    None if is_repeatable => (),
                    None => break,
                }
            }
        }
    }
    Err(failure)
}

async fn endpoints<'u>(
    pool: &Pool,
    upstream: &'u Upstream,
    policy: &Policy,
) -> Result<Cow<'u, [SocketAddr]>, ForwardError> {
    let Some(External { host, restriction }) = &upstream.external else {
        return Ok(Cow::Borrowed(&upstream.endpoints));
    };
    let answer = Box::pin(tokio::time::timeout(policy.connect_timeout, pool.resolver.resolve(host))).await;
    let addresses = answer.unwrap_or_else(|_| Err("timed out".into())).map_err(ForwardError::Resolve)?;
    match addresses.iter().find(|address| restriction.as_ref().is_some_and(|it| it.forbids(**address))) {
        Some(address) => Err(ForwardError::NotPermitted(*address)),
        None => Ok(Cow::Owned(addresses)),
    }
}

/// An external name can lead back to the proxy, and one request would then take all its connections.
pub fn count_pass(headers: &mut HeaderMap) -> Result<(), ForwardError> {
    let values = headers.get_all(CDN_LOOP).iter();
    let names = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    if names.filter(|name| name.trim_ascii() == b"skiff").count() >= PASSES_MAX {
        return Err(ForwardError::Loop);
    }
    headers.append(CDN_LOOP, HeaderValue::from_static("skiff"));
    Ok(())
}

/// The endpoints in the order to try them: round robin, unless `first` is given. Those that did not answer are passed over.
fn candidates(
    pool: &Pool,
    upstream: &Upstream,
    endpoints: &[SocketAddr],
    first: Option<usize>,
) -> impl Iterator<Item = SocketAddr> {
    let mut next = first.unwrap_or_else(|| upstream.sequence.advance() as usize % endpoints.len().max(1));
    std::iter::from_fn(move || {
        let at = pool.unanswered.skip(endpoints, next);
        next = at + 1;
        endpoints.get(at).copied()
    })
}

async fn connect_in_time<T>(
    pool: &Pool,
    address: SocketAddr,
    policy: &Policy,
    connecting: impl Future<Output = io::Result<T>>,
) -> Result<T, ForwardError> {
    let result = tokio::time::timeout(policy.connect_timeout, connecting).await;
    let result = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
    result
        .inspect_err(|error| pool.unanswered.note_failure(address, error))
        .map_err(|error| ForwardError::Connect(address, error))
}

/// Gives the request the target form and the framing of the backend's protocol.
fn set_protocol(request: &mut Request<RequestBody>, protocol: Protocol) {
    let mut uri = http::uri::Parts::default();
    uri.path_and_query = std::mem::take(request.uri_mut()).into_parts().path_and_query;
    if matches!(protocol, Protocol::H2c | Protocol::H2) {
        *request.version_mut() = Version::HTTP_2;
        uri.scheme = Some(if protocol == Protocol::H2 { http::uri::Scheme::HTTPS } else { http::uri::Scheme::HTTP });
        uri.authority = request.headers_mut().remove(HOST).and_then(|host| host.as_bytes().try_into().ok());
    } else {
        *request.version_mut() = Version::HTTP_11;
        // The framing follows the body, never the client's headers.
        let (has_length, size) = (request.headers_mut().remove(CONTENT_LENGTH).is_some(), request.body().size_hint());
        match size.exact() {
            Some(0) if !has_length => (),
            Some(bytes) => _ = request.headers_mut().insert(CONTENT_LENGTH, bytes.into()),
            None => _ = request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked")),
        }
    }
    *request.uri_mut() = Uri::from_parts(uri).unwrap_or_default();
}

/// The index of the endpoint in the request's affinity cookie.
pub fn pinned_endpoint(endpoints: &[SocketAddr], policy: &Policy, request: &HeaderMap) -> Option<usize> {
    let id = headers::cookie(request, policy.affinity_cookie.as_ref()?)?;
    endpoints.iter().position(|address| affinity_id(*address) == id)
}

/// The same on all nodes.
fn affinity_id(address: SocketAddr) -> String {
    hex(&Sha256::digest(address.to_string())[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_keeps_returning_is_stopped() {
        let mut headers = HeaderMap::from_iter([(CDN_LOOP, HeaderValue::from_static("other, skiff"))]);
        assert_eq!((0..10).take_while(|_| count_pass(&mut headers).is_ok()).count(), PASSES_MAX - 1);
    }
}
