//! Parses a request's method, path and query into a verb and a target.
//!
//! It knows upstream's URL formats, but not which resources exist. It does not handle bodies, headers or users.

use skiff_base::escape::{decode, decode_query};
use skiff_object::{Target, Verb};

/// A parsed request line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestLine {
    pub path: String,
    /// The verb for authorization: `get`, `watch`, …, or the lowercase method for a non-resource URL.
    pub verb: &'static str,
    /// The target of a resource path (`/api/VERSION/…`, `/apis/GROUP/VERSION/…`).
    pub target: Option<Target>,
    /// The path after a subresource, with a leading slash (`…/proxy/REST`), or empty.
    pub rest: String,
    pub query: Vec<(String, String)>,
}

/// Subresources of namespaces. Any other name after `/namespaces/NAME/` is a namespaced resource.
const NAMESPACE_SUBRESOURCES: &[&str] = &["status", "finalize"];

impl RequestLine {
    /// Parses a request line. `path` and `query` are still percent-encoded.
    pub fn read(method: &str, path: &str, query: &str) -> Self {
        let query = read_query(query);
        let path = decode(path).into_owned();
        let verb = match method {
            "GET" | "HEAD" => "get",
            "POST" => "create",
            "PUT" => "update",
            "PATCH" => "patch",
            "DELETE" => "delete",
            _ => "",
        };
        let mut line = Self { verb: plain_verb(method), query, ..Self::default() };
        if let Some((target, rest, watch_prefix)) = read_target(&path) {
            line.verb = line.resource_verb(verb, &target, watch_prefix);
            line.target = Some(target);
            line.rest = rest;
        }
        line.path = path;
        line
    }

    /// The first value of a query parameter.
    pub fn param(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Whether a parameter is present and not `false` or `0`.
    pub fn flag(&self, name: &str) -> bool {
        self.param(name).is_some_and(truth)
    }

    pub(crate) fn is_watch(&self) -> bool {
        self.verb == "watch"
    }

    /// The pipeline's verb, for methods that have one.
    pub(crate) fn pipeline_verb(&self) -> Option<Verb> {
        Some(match self.verb {
            "get" => Verb::Get,
            "list" => Verb::List,
            "watch" => Verb::Watch,
            "create" => Verb::Create,
            "update" => Verb::Update,
            "patch" => Verb::Patch,
            "delete" => Verb::Delete,
            "deletecollection" => Verb::DeleteCollection,
            _ => return None,
        })
    }

    fn resource_verb(&self, verb: &'static str, target: &Target, watch_prefix: bool) -> &'static str {
        match verb {
            _ if watch_prefix => "watch",
            "get" if target.name.is_empty() && self.flag("watch") => "watch",
            "get" if target.name.is_empty() => "list",
            "delete" if target.name.is_empty() => "deletecollection",
            verb => verb,
        }
    }
}

/// How upstream reads booleans in queries: everything but `false` and `0` is true.
pub(crate) fn truth(value: &str) -> bool {
    value != "0" && !value.eq_ignore_ascii_case("false")
}

/// Parses a query into decoded names and values.
pub(crate) fn read_query(query: &str) -> Vec<(String, String)> {
    query
        .split('&')
        .filter(|part| !part.is_empty())
        .map(|part| {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            (decode_query(name), decode_query(value))
        })
        .collect()
}

fn plain_verb(method: &str) -> &'static str {
    match method {
        "GET" => "get",
        "HEAD" => "head",
        "POST" => "post",
        "PUT" => "put",
        "PATCH" => "patch",
        "DELETE" => "delete",
        "OPTIONS" => "options",
        _ => "other",
    }
}

/// Returns the target of `path`, the remaining path, and whether it has the legacy `watch` prefix.
fn read_target(path: &str) -> Option<(Target, String, bool)> {
    let mut steps = path.strip_prefix('/')?.trim_end_matches('/').split('/');
    let mut target = Target::default();
    match steps.next()? {
        "api" => (),
        "apis" => target.group = steps.next()?.into(),
        _ => return None,
    }
    target.version = steps.next()?.into();
    let mut steps: Vec<&str> = steps.collect();
    let watch_prefix = steps.first() == Some(&"watch") && steps.len() > 1;
    if watch_prefix {
        steps.remove(0);
    }
    let rest: &[&str] = match steps.as_slice() {
        [] => return None,
        ["namespaces", name, sub, ..] if NAMESPACE_SUBRESOURCES.contains(sub) => {
            target.namespace = (*name).into();
            &steps
        }
        ["namespaces", namespace, inside @ ..] if !inside.is_empty() => {
            target.namespace = (*namespace).into();
            inside
        }
        ["namespaces", name] => {
            target.namespace = (*name).into();
            &steps
        }
        other => other,
    };
    target.resource = rest.first()?.to_string();
    target.name = rest.get(1).map(ToString::to_string).unwrap_or_default();
    target.subresource = rest.get(2).map(ToString::to_string).unwrap_or_default();
    let behind = rest.get(3..).unwrap_or_default();
    let mut tail: String = behind.iter().flat_map(|step| ["/", step]).collect();
    if !target.subresource.is_empty() && path.ends_with('/') {
        tail.push('/');
    }
    Some((target, tail, watch_prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `METHOD PATH[?QUERY]` → `verb group/version/resource namespace/name/subresource rest`.
    fn check(request: &str, expected: &str) {
        let (method, url) = request.split_once(' ').unwrap();
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let line = RequestLine::read(method, path, query);
        let got = match &line.target {
            None => line.verb.to_owned(),
            Some(t) => format!(
                "{} {}/{}/{} {}/{}/{} {}",
                line.verb, t.group, t.version, t.resource, t.namespace, t.name, t.subresource, line.rest
            ),
        };
        assert_eq!(got.trim_end(), expected, "{request}");
    }

    #[test]
    fn verb_and_target_are_parsed_from_the_url() {
        check("GET /api/v1/pods", "list /v1/pods //");
        check("GET /api/v1/pods?watch=true", "watch /v1/pods //");
        check("GET /api/v1/watch/namespaces/a/pods/p", "watch /v1/pods a/p/");
        check("DELETE /api/v1/watch/namespaces/a/pods", "watch /v1/pods a//");
        check("GET /api/v1/pods?watch=0", "list /v1/pods //");
        check("GET /api/v1/namespaces/a/pods/p", "get /v1/pods a/p/");
        check("POST /apis/apps/v1/namespaces/a/deployments", "create apps/v1/deployments a//");
        check("DELETE /api/v1/namespaces/a/pods", "deletecollection /v1/pods a//");
        check("GET /api/v1/namespaces/a/", "get /v1/namespaces a/a/");
        check("PUT /api/v1/namespaces/a/finalize", "update /v1/namespaces a/a/finalize");
        check("GET /api/v1/namespaces/a/services/s:80/proxy/x/y%20z/", "get /v1/services a/s:80/proxy /x/y z/");
        check("GET /api/v1/nodes/n/proxy/", "get /v1/nodes /n/proxy /");
        check("HEAD /healthz", "head");
        check("GET /apis/apps/v1", "get");
        check("GET //api/v1/pods", "get");
    }
}
