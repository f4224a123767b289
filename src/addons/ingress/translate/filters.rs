//! Translates the filters of Gateway routes.

use std::sync::Arc;

use http::header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING};
use http::{HeaderName, HeaderValue, StatusCode};

use super::super::path::PathRewrite;
use super::super::rule::{Cors, Filter, HeaderEdit, Mirror, Redirect};
use super::route::RouteState;
use super::{Problem, Translator};
use skiff_object::view::gateway::{CorsFilter, HeaderModifier, PathModifier, RouteFilter, UrlModifier};

// Each request pays for these. They are at or above the limits of upstream's definitions, which the packaged ones lack.
const PATH_BYTES_MAX: usize = 1024;
const HEADER_BYTES_MAX: usize = 16 << 10;
const LIST_LEN_MAX: usize = 256;

pub fn is_supported(spec: &RouteFilter) -> bool {
    let known =
        ["RequestHeaderModifier", "ResponseHeaderModifier", "RequestRedirect", "URLRewrite", "CORS", "RequestMirror"];
    known.contains(&spec.kind.as_str())
}

impl Translator<'_> {
    /// A filter that cannot be applied is never skipped: its requests get status 500.
    pub(super) fn filters(&mut self, state: &mut RouteState<'_>, specs: &[RouteFilter]) -> Vec<Filter> {
        let filters: Result<Vec<_>, _> = match specs.iter().filter(|spec| spec.kind == "URLRewrite").count() {
            0 | 1 => specs.iter().map(|spec| self.filter(state, spec)).collect(),
            _ => Err("a filter of type URLRewrite cannot be repeated".to_owned()),
        };
        match filters {
            Ok(filters) => filters.concat(),
            Err(why) => {
                state.unresolved.get_or_insert(Problem("UnsupportedValue", why));
                vec![Filter::Respond(StatusCode::INTERNAL_SERVER_ERROR)]
            }
        }
    }

    fn filter(&mut self, state: &mut RouteState<'_>, spec: &RouteFilter) -> Result<Vec<Filter>, String> {
        let filters = match spec.kind.as_str() {
            "RequestHeaderModifier" => spec.request_header_modifier.as_ref().map(|it| edits(it, Filter::RequestHeader)),
            "ResponseHeaderModifier" => {
                spec.response_header_modifier.as_ref().map(|it| edits(it, Filter::ResponseHeader))
            }
            "RequestRedirect" => spec.request_redirect.as_deref().map(redirect),
            "URLRewrite" => spec.url_rewrite.as_deref().map(rewrite),
            "CORS" => spec.cors.as_deref().map(cors),
            "RequestMirror" => spec.request_mirror.as_ref().map(|mirror| {
                let percent = (mirror.percent.unwrap_or(100), 100);
                let fraction = mirror.fraction.as_ref().map_or(percent, |it| (it.numerator, it.denominator));
                let upstream = self.backend(state, &mirror.backend_ref);
                let mirror =
                    upstream.map(|upstream| Arc::new(Mirror { upstream, fraction, sequence: self.sequence() }));
                Ok(mirror.map(Filter::Mirror).into_iter().collect())
            }),
            other => return Err(format!("filters of type {other} are not supported")),
        };
        filters.ok_or_else(|| format!("a filter of type {} lacks the field for that type", spec.kind))?
    }
}

pub fn header_name(text: &str) -> Result<HeaderName, String> {
    text.parse().map_err(|_| format!("invalid header name {text:?}"))
}

fn header_value(text: &str) -> Result<HeaderValue, String> {
    if text.len() > HEADER_BYTES_MAX {
        return Err(format!("a header value can have {HEADER_BYTES_MAX} bytes"));
    }
    text.as_bytes().try_into().map_err(|_| format!("invalid header value {text:?}"))
}

fn edits(spec: &HeaderModifier, filter: fn(HeaderEdit) -> Filter) -> Result<Vec<Filter>, String> {
    if spec.remove.len() > LIST_LEN_MAX {
        return Err(format!("a filter can remove {LIST_LEN_MAX} headers"));
    }

    let name = |text: &str| match header_name(text)? {
        name if name == CONTENT_LENGTH || name == TRANSFER_ENCODING => Err(format!("header {name} cannot be modified")),
        name => Ok(name),
    };
    let remove = spec.remove.iter().map(|text| name(text).map(HeaderEdit::Remove));
    let set = spec.set.iter().map(|it| Ok(HeaderEdit::Set(name(&it.name)?, header_value(&it.value)?)));
    let add = spec.add.iter().map(|it| Ok(HeaderEdit::Add(name(&it.name)?, header_value(&it.value)?)));
    remove.chain(set).chain(add).map(|edit| edit.map(filter)).collect()
}

fn redirect(spec: &UrlModifier) -> Result<Vec<Filter>, String> {
    Ok(vec![Filter::Redirect(Box::new(Redirect {
        status: spec.status_code.and_then(|code| code.try_into().ok()).unwrap_or(StatusCode::FOUND),
        is_tls: spec.scheme.as_ref().map(|scheme| scheme == "https"),
        host: spec.hostname.clone(),
        port: spec.port,
        path: path(&spec.path)?,
    }))])
}

fn rewrite(spec: &UrlModifier) -> Result<Vec<Filter>, String> {
    let host = spec.hostname.as_deref().map(header_value).transpose()?;
    let host = host.map(|host| Filter::RequestHeader(HeaderEdit::Set(HOST, host)));
    Ok(host.into_iter().chain(path(&spec.path)?.map(Filter::Rewrite)).collect())
}

fn path(spec: &PathModifier) -> Result<Option<PathRewrite>, String> {
    if spec.replace_full_path.iter().chain(&spec.replace_prefix_match).any(|path| path.len() > PATH_BYTES_MAX) {
        return Err(format!("a new path can have {PATH_BYTES_MAX} bytes"));
    }
    let full = spec.replace_full_path.clone().map(PathRewrite::Full);
    let rewrite = full.or(spec.replace_prefix_match.clone().map(PathRewrite::Prefix));
    if rewrite.is_none() && !spec.kind.is_empty() {
        return Err(format!("a path of type {} lacks the field for that type", spec.kind));
    }
    Ok(rewrite)
}

fn cors(spec: &CorsFilter) -> Result<Vec<Filter>, String> {
    if spec.allow_origins.len() > LIST_LEN_MAX {
        return Err(format!("a filter can allow {LIST_LEN_MAX} origins"));
    }
    Ok(vec![Filter::Cors(Arc::new(Cors {
        origins: spec.allow_origins.clone(),
        methods: header_value(&spec.allow_methods.join(", "))?,
        headers: header_value(&spec.allow_headers.join(", "))?,
        exposed: header_value(&spec.expose_headers.join(", "))?,
        allows_credentials: spec.allow_credentials,
        max_age_secs: spec.max_age,
    }))])
}
