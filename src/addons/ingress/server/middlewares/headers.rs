//! The middleware `headers`, with its answers for cross-origin requests.

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, HOST, ORIGIN, STRICT_TRANSPORT_SECURITY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};

use crate::expression::Budget;
use crate::rule::HeaderEdit;
use crate::server::filters::edit;
use crate::traefik::middleware::{Cors, Headers};

/// Fails with the status of the response if the middleware answers the request.
pub fn apply(wanted: &Headers, head: &mut Parts, is_tls: bool, edits: &mut Vec<HeaderEdit>) -> Result<(), StatusCode> {
    // The response passes the middlewares backwards, so the earlier ones have the last word.
    let mut prepend = |own: Vec<HeaderEdit>| drop(edits.splice(..0, own));

    let is_preflight = head.method == Method::OPTIONS
        && head.headers.contains_key(ORIGIN)
        && head.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
    if let Some(cors) = wanted.cors.as_ref().filter(|_| is_preflight) {
        prepend([cors_headers(cors, &head.headers), preflight_headers(cors, &head.headers)].concat());
        return Err(StatusCode::OK);
    }

    wanted.request.iter().for_each(|change| edit(&mut head.headers, change.clone()));
    let is_host = |allowed: &String| {
        head.headers.get(HOST).is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(allowed.as_bytes()))
    };
    if !wanted.allowed_hosts.is_empty() && !wanted.allowed_hosts.iter().any(is_host) {
        // This is Traefik's answer.
        return Err(StatusCode::INTERNAL_SERVER_ERROR);
    }

    let is_tls = is_tls || wanted.signs_of_tls.iter().any(|(name, value)| head.headers.get(name) == Some(value));
    let mut own = Vec::from_iter(set(STRICT_TRANSPORT_SECURITY, wanted.strict_transport.clone().filter(|_| is_tls)));
    own.extend(wanted.response.iter().cloned());
    own.extend(wanted.cors.iter().flat_map(|cors| cors_headers(cors, &head.headers)));
    prepend(own);
    Ok(())
}

fn set(name: HeaderName, value: Option<HeaderValue>) -> Option<HeaderEdit> {
    value.map(|value| HeaderEdit::Set(name, value))
}

/// Browsers do not accept `*` together with credentials.
fn is_useless_wildcard(cors: &Cors, list: &HeaderValue) -> bool {
    cors.allows_credentials && list.as_bytes().split(|byte| *byte == b',').any(|item| item == b"*")
}

fn cors_headers(cors: &Cors, request: &HeaderMap) -> Vec<HeaderEdit> {
    let credentials = cors.allows_credentials.then(|| HeaderValue::from_static("true"));
    let headers = [
        set(ACCESS_CONTROL_ALLOW_ORIGIN, allowed_origin(cors, request.get(ORIGIN))),
        set(ACCESS_CONTROL_ALLOW_CREDENTIALS, credentials),
        set(ACCESS_CONTROL_EXPOSE_HEADERS, cors.exposed.clone().filter(|list| !is_useless_wildcard(cors, list))),
    ];
    headers.into_iter().flatten().collect()
}

fn preflight_headers(cors: &Cors, request: &HeaderMap) -> Vec<HeaderEdit> {
    let allowed = |list: &Option<HeaderValue>, requested| match list {
        Some(list) if is_useless_wildcard(cors, list) => request.get::<HeaderName>(requested).cloned(),
        other => other.clone(),
    };
    let headers = [
        set(ACCESS_CONTROL_ALLOW_METHODS, allowed(&cors.methods, ACCESS_CONTROL_REQUEST_METHOD)),
        set(ACCESS_CONTROL_ALLOW_HEADERS, allowed(&cors.headers, ACCESS_CONTROL_REQUEST_HEADERS)),
        set(ACCESS_CONTROL_MAX_AGE, cors.max_age_secs.map(HeaderValue::from)),
    ];
    headers.into_iter().flatten().collect()
}

fn allowed_origin(cors: &Cors, origin: Option<&HeaderValue>) -> Option<HeaderValue> {
    let text = origin.and_then(|origin| origin.to_str().ok()).unwrap_or_default();
    let mut budget = Budget::SHARED_THREAD;
    match cors.origins.iter().find(|listed| *listed == text || *listed == "*") {
        Some(listed) if listed == "*" && !cors.allows_credentials => Some(HeaderValue::from_static("*")),
        Some(_) => origin.cloned(),
        None => origin.filter(|_| cors.origin_patterns.iter().any(|it| it.matches(text, &mut budget))).cloned(),
    }
}
