//! The middlewares `basicAuth` and `forwardAuth`.

use std::time::Duration;

use http::header::{AUTHORIZATION, CONTENT_LENGTH, EXPECT, HOST, LOCATION, SET_COOKIE, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{Either, Full};

use super::Interruption;
use crate::expression::Budget;
use crate::rule::{HeaderEdit, Policy};
use crate::server::body::{Download, RequestBody, Timeouts};
use crate::server::connection::Connection;
use crate::server::report::RequestRecord;
use crate::server::{auth, forward, headers};
use crate::traefik::middleware::{ForwardAuth, Password};

/// This is Traefik's limit for the answer of the service.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn check_password(
    password: &Password,
    head: &mut Parts,
    record: &RequestRecord,
    edits: &mut Vec<HeaderEdit>,
) -> Result<(), StatusCode> {
    let Connection { server, peer, .. } = &*record.connection;
    let authorization = head.headers.get(AUTHORIZATION).cloned();
    if !server.passwords.accept(&password.auth, authorization.as_ref(), *peer).await? {
        edits.push(HeaderEdit::Set(WWW_AUTHENTICATE, password.auth.challenge.clone()));
        return Err(StatusCode::UNAUTHORIZED);
    }

    if let Some(name) = &password.user_header {
        let user = authorization.as_ref().and_then(auth::user_and_password).map(|(user, _)| user);
        let user =
            user.and_then(|user| HeaderValue::from_bytes(user.as_bytes()).ok()).ok_or(StatusCode::BAD_REQUEST)?;
        headers::remove_if(&mut head.headers, |other| is_spelling_of(other, name));
        head.headers.insert(name, user);
    }
    if password.hides_password {
        head.headers.remove(AUTHORIZATION);
    }
    Ok(())
}

pub async fn ask(
    service: &ForwardAuth,
    head: &mut Parts,
    record: &RequestRecord,
    edits: &mut Vec<HeaderEdit>,
) -> Result<(), Interruption> {
    let mut request = question(service, head, &record.connection).map_err(|_| StatusCode::BAD_REQUEST)?;
    let policy = Policy { idle_timeout: ANSWER_TIMEOUT, ..Policy::default() };
    let pool = &record.connection.server.pool;
    let sent = forward::send(pool, &service.upstream, &policy, Timeouts::start(&policy), &mut request).await;
    let response = sent.map_err(|error| {
        record.failed(&service.upstream, &error);
        StatusCode::INTERNAL_SERVER_ERROR
    })?;
    if !response.status().is_success() {
        return Err(refusal(service, response, edits));
    }

    // Backends trust these headers, so the client's own must go even if the service has sent none.
    let is_taken = |name: &HeaderName| is_response_header(service, name);
    headers::remove_if(&mut head.headers, is_taken);
    for (name, value) in response.headers().iter().filter(|(name, _)| is_taken(name)) {
        head.headers.append(name, value.clone());
    }

    let is_listed = |cookie: &&HeaderValue| {
        let name = cookie.as_bytes().split(|byte| *byte == b'=').next();
        service.cookies.iter().any(|listed| Some(listed.as_bytes()) == name)
    };
    let cookies = response.headers().get_all(SET_COOKIE).iter().filter(is_listed);
    edits.extend(cookies.map(|cookie| HeaderEdit::Add(SET_COOKIE, cookie.clone())));
    Ok(())
}

fn question(service: &ForwardAuth, head: &Parts, connection: &Connection) -> http::Result<Request<RequestBody>> {
    let mut copied = head.headers.clone();
    headers::remove_hop_by_hop(&mut copied);
    headers::remove_if(&mut copied, |name| match headers::is_forwarding(name.as_str()) {
        true => !service.trusts_forwarded && name != "x-real-ip",
        false => {
            let is_listed = service.request_headers.is_empty() || service.request_headers.contains(name);
            !is_listed || name == CONTENT_LENGTH || name == EXPECT
        }
    });

    let scheme = if connection.session.is_some() { "https" } else { "http" };
    let host = head.headers.get(HOST).map_or(&[][..], HeaderValue::as_bytes);
    let port = headers::port_of_url(host, connection.session.is_some());
    let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
    for (name, value) in [
        ("x-forwarded-for", connection.peer_text.as_bytes()),
        ("x-forwarded-port", port.as_bytes()),
        ("x-forwarded-proto", scheme.as_bytes()),
        ("x-forwarded-host", host),
        ("x-forwarded-method", head.method.as_str().as_bytes()),
        ("x-forwarded-uri", target.as_bytes()),
    ] {
        let value = HeaderValue::from_bytes(value)?;
        copied.entry(name).or_insert(value);
    }
    copied.insert(HOST, service.url.authority().map_or("", |authority| authority.as_str()).try_into()?);

    let method = if service.keeps_method { head.method.clone() } else { Method::GET };
    let mut request = Request::builder().method(method).uri(&service.url).body(Either::Left(Full::default()))?;
    *request.headers_mut() = copied;
    Ok(request)
}

/// The client gets the service's whole answer, which may be a page for signing in.
fn refusal(service: &ForwardAuth, mut response: Response<Download>, edits: &mut Vec<HeaderEdit>) -> Interruption {
    if let Some(url) = service.sign_in.as_ref().filter(|_| response.status() == StatusCode::UNAUTHORIZED) {
        edits.push(HeaderEdit::Set(LOCATION, url.clone()));
        return StatusCode::FOUND.into();
    }
    if response.status().is_informational() {
        return StatusCode::INTERNAL_SERVER_ERROR.into();
    }

    headers::remove_hop_by_hop(response.headers_mut());
    if !service.keeps_location
        && let Some(location) = absolute_location(&service.url, response.headers())
    {
        response.headers_mut().insert(LOCATION, location);
    }
    *response.version_mut() = http::Version::HTTP_11;
    Interruption::Relayed(Box::new(response))
}

/// Returns `None` unless the response redirects to a path, which is one of the service.
fn absolute_location(base: &Uri, response: &HeaderMap) -> Option<HeaderValue> {
    let path = response.get(LOCATION)?.to_str().ok().filter(|it| it.starts_with('/') && !it.starts_with("//"))?;
    format!("{}://{}{path}", base.scheme_str()?, base.authority()?).into_bytes().try_into().ok()
}

fn is_response_header(service: &ForwardAuth, name: &HeaderName) -> bool {
    // The framing of the service's response must not become that of the request.
    let is_framing = headers::is_hop_by_hop(name) || name == CONTENT_LENGTH || name == HOST;
    let mut budget = Budget::SHARED_THREAD;
    let has_pattern = service
        .response_header_pattern
        .as_ref()
        .is_some_and(|pattern| pattern.matches(&name.as_str().replace('_', "-"), &mut budget) || budget.is_exceeded());
    !is_framing && (has_pattern || service.response_headers.iter().any(|listed| is_spelling_of(name, listed)))
}

/// Many backends treat `_` and `-` alike.
fn is_spelling_of(name: &HeaderName, other: &HeaderName) -> bool {
    name.as_str().split(['-', '_']).eq(other.as_str().split(['-', '_']))
}
