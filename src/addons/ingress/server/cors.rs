//! Cross-origin resource sharing.

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::request::Parts;
use http::{HeaderValue, Method};

use super::super::rule::{Cors, HeaderEdit};

/// Adds the edits for the response. Returns whether the request is a preflight, which the proxy answers itself.
pub fn apply(cors: &Cors, head: &Parts, edits: &mut Vec<HeaderEdit>) -> bool {
    edits.push(HeaderEdit::Add(VARY, HeaderValue::from_static("Origin")));
    edits.extend([ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_ALLOW_CREDENTIALS].map(HeaderEdit::Remove));
    let Some(origin) = head.headers.get(ORIGIN) else { return false };
    let is_preflight = head.method == Method::OPTIONS && head.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
    if !origin.to_str().is_ok_and(|origin| cors.origins.iter().any(|pattern| matches(pattern, origin))) {
        return is_preflight;
    }
    let mut set = |name, value: Option<&HeaderValue>| {
        edits.extend(value.filter(|value| !value.is_empty()).map(|value| HeaderEdit::Set(name, value.clone())));
    };
    set(ACCESS_CONTROL_ALLOW_ORIGIN, Some(origin));
    set(ACCESS_CONTROL_ALLOW_CREDENTIALS, cors.allows_credentials.then_some(&HeaderValue::from_static("true")));
    set(ACCESS_CONTROL_EXPOSE_HEADERS, Some(&cors.exposed));
    if is_preflight {
        set(ACCESS_CONTROL_MAX_AGE, Some(&cors.max_age_secs.into()));
        // Browsers do not accept `*` together with credentials.
        for (name, allowed, requested) in [
            (ACCESS_CONTROL_ALLOW_METHODS, &cors.methods, ACCESS_CONTROL_REQUEST_METHOD),
            (ACCESS_CONTROL_ALLOW_HEADERS, &cors.headers, ACCESS_CONTROL_REQUEST_HEADERS),
        ] {
            set(name, if allowed == "*" { head.headers.get(requested) } else { Some(allowed) });
        }
    }
    is_preflight
}

fn matches(pattern: &str, origin: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => origin.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => pattern.eq_ignore_ascii_case(origin),
    }
}
