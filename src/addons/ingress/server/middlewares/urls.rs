//! The middlewares that redirect, and those that change the path.

use http::header::{HOST, LOCATION};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode};

use super::within_budget;
use crate::expression::Budget;
use crate::path;
use crate::rule::HeaderEdit;
use crate::server::report::RequestRecord;
use crate::traefik::middleware::{PathChange, Redirect, RedirectTarget};
use skiff_base::escape::encode_unless;

const FORWARDED_PREFIX: &str = "x-forwarded-prefix";
const REPLACED_PATH: &str = "x-replaced-path";
const URL_BYTES_MAX: usize = crate::server::HEAD_BYTES_MAX;

/// A new path, and the header that tells the backend of the old one.
struct Changed {
    path: String,
    header: Option<(&'static str, String)>,
}

/// Fails with the status of the redirect, unless the request already has its target.
pub async fn redirect(
    redirect: &Redirect,
    head: &Parts,
    record: &RequestRecord,
    edits: &mut Vec<HeaderEdit>,
) -> Result<(), StatusCode> {
    let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let authority = header(HOST.as_str());
    let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
    let own_scheme = if record.connection.session.is_some() { "https" } else { "http" };

    let location = match &redirect.target {
        RedirectTarget::Scheme { scheme, port } => {
            // Without the word of a trusted proxy, a redirect behind that proxy would loop.
            let (old_scheme, usual_port) = match (header("x-forwarded-proto"), own_scheme) {
                ("http" | "ws", _) => ("http", ":80"),
                ("https" | "wss", _) | (_, "https") => ("https", ":443"),
                _ => ("http", ":80"),
            };
            let colon = authority.rfind(':').filter(|_| !authority.ends_with(']'));
            let (host, old_port) = authority.split_at(colon.unwrap_or(authority.len()));
            let old_port = if old_port == usual_port { "" } else { old_port };
            (scheme != old_scheme || port != old_port).then(|| format!("{scheme}://{host}{port}{target}"))
        }
        RedirectTarget::Url(replacement) => {
            let replacement = replacement.clone();
            let url = format!("{own_scheme}://{authority}{target}");
            within_budget(record, move |budget| replacement.apply(&url, budget).filter(|new| *new != url)).await?
        }
    };
    let Some(location) = location else { return Ok(()) };

    if location.len() > URL_BYTES_MAX {
        return Err(StatusCode::URI_TOO_LONG);
    }
    let location = HeaderValue::from_bytes(location.as_bytes()).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
    edits.push(HeaderEdit::Set(LOCATION, location));
    Err(match (redirect.is_permanent, head.method == Method::GET) {
        (true, true) => StatusCode::MOVED_PERMANENTLY,
        (true, false) => StatusCode::PERMANENT_REDIRECT,
        (false, true) => StatusCode::FOUND,
        (false, false) => StatusCode::TEMPORARY_REDIRECT,
    })
}

pub async fn change_path(change: &PathChange, head: &mut Parts, record: &RequestRecord) -> Result<(), StatusCode> {
    let change = change.clone();
    let uri = head.uri.clone();
    let Some(Changed { path, header }) =
        within_budget(record, move |budget| changed(&change, uri.path(), budget)).await?
    else {
        return Ok(());
    };

    // A `?` in a replacement is a part of the path.
    let slash = if path.starts_with('/') { "" } else { "/" };
    let mut target = format!("{slash}{}", encode_unless(&path, |it| it.is_ascii_graphic() && !"?#<>`".contains(it)));
    // `/api../admin` without the prefix `/api` would leave the folder that the backend has for this route.
    if path::normalize(&target).is_none() {
        return Err(StatusCode::BAD_REQUEST);
    }
    target.extend(head.uri.query().into_iter().flat_map(|query| ["?", query]));
    head.uri = target.try_into().map_err(|_| StatusCode::URI_TOO_LONG)?;

    if let Some((name, value)) = header {
        head.headers.append(name, HeaderValue::from_bytes(value.as_bytes()).map_err(|_| StatusCode::BAD_REQUEST)?);
    }
    Ok(())
}

/// Returns `None` if the middleware does not apply to this path.
fn changed(change: &PathChange, sent: &str, budget: &mut Budget) -> Option<Changed> {
    let stripped = |prefix: &str| Changed {
        path: without_decoded_bytes(sent, prefix.len()).to_owned(),
        header: Some((FORWARDED_PREFIX, prefix.to_owned())),
    };
    let replaced = |path| Changed { path, header: Some((REPLACED_PATH, sent.to_owned())) };

    match change {
        PathChange::AddPrefix(prefix) => Some(Changed { path: format!("{prefix}{sent}"), header: None }),
        PathChange::StripPrefix(prefixes) => {
            let decoded = path::decode(sent);
            prefixes.iter().find(|prefix| decoded.starts_with(*prefix)).map(|prefix| stripped(prefix))
        }
        PathChange::StripPattern(patterns) => {
            let decoded = path::decode(sent);
            let found = patterns.iter().filter_map(|pattern| pattern.find(&decoded, budget));
            found.into_iter().find(|prefix| !prefix.is_empty() && decoded.starts_with(prefix)).map(stripped)
        }
        PathChange::Replace(path) => Some(replaced(path.clone())),
        PathChange::ReplacePattern(replacement) => replacement.apply(sent, budget).map(replaced),
    }
}

/// Takes off the start that has this many bytes when it is decoded. The rest keeps the client's escapes.
fn without_decoded_bytes(sent: &str, count: usize) -> &str {
    let mut rest = sent.as_bytes();
    for _ in 0..count {
        rest = match rest {
            [b'%', high, low, after @ ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => after,
            [_, after @ ..] => after,
            [] => break,
        };
    }
    sent.get(sent.len() - rest.len()..).unwrap_or_default()
}
