//! Authentication and authorization of the kubelet's API, with TokenReview and SubjectAccessReview. The API server may
//! do everything.

use std::time::Duration;

use http::header::AUTHORIZATION;
use http::{HeaderMap, Method, StatusCode};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::answer::Failure;
use super::route::Route;
use crate::context::ContextRef;
use skiff_base::expiring::Expiring;
use skiff_object::kind::Kind;
use skiff_object::tree::json;
use skiff_object::{Status, Tree, TreePath};
use skiff_security::x509;
use skiff_transport::listener::Source;

const MASTERS: &str = "system:masters";
const TOKEN_REVIEW: Kind = Kind::fixed("authentication.k8s.io", "v1", "TokenReview", "tokenreviews", false);
const ACCESS_REVIEW: Kind =
    Kind::fixed("authorization.k8s.io", "v1", "SubjectAccessReview", "subjectaccessreviews", false);
/// Cache TTL of authorization decisions.
const ALLOWED_FOR: Duration = Duration::from_secs(30);
const DENIED_FOR: Duration = Duration::from_secs(5);
const DECISIONS_MAX: usize = 1024;

/// Subresources of `nodes` by path prefix. Access to one of them is sufficient.
static PARTS: &[(&str, &[&str])] = &[
    ("/stats", &["stats"]),
    ("/metrics", &["metrics"]),
    ("/logs", &["log"]),
    ("/checkpoint", &["checkpoint"]),
    ("/pods", &["pods", "proxy"]),
    ("/runningpods", &["pods", "proxy"]),
    ("/healthz", &["healthz", "proxy"]),
    ("/configz", &["configz", "proxy"]),
];

/// The client of a connection.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    name: String,
    groups: Vec<String>,
}

impl Peer {
    /// From a verified client certificate.
    pub fn of(certificate: Option<&rustls_pki_types::CertificateDer<'_>>) -> Self {
        let facts = certificate.and_then(|certificate| x509::certificate_info(certificate));
        facts.map_or_else(Self::default, |facts| Self { name: facts.common_name, groups: facts.organizations })
    }

    /// Clients with a token have no name here, and share one source.
    pub fn source(&self) -> Source {
        Source::Account(self.name.as_str().into())
    }

    /// Returns the token that decides about a request. The certificate of an administrator takes precedence.
    pub fn token<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        bearer(headers).filter(|_| !self.is_master())
    }

    pub(crate) fn is_node_or_server(&self) -> bool {
        self.is_master() || self.groups.iter().any(|group| group == "system:nodes")
    }

    fn is_master(&self) -> bool {
        self.groups.iter().any(|group| group == MASTERS)
    }
}

pub struct Access {
    ctx: ContextRef,
    /// Cached decisions by credential and request, with expiry.
    decisions: Mutex<Expiring<[u8; 32], bool>>,
}

impl Access {
    pub fn new(ctx: ContextRef) -> Self {
        Self { ctx, decisions: Mutex::new(Expiring::new(DECISIONS_MAX)) }
    }

    /// Authenticates and authorizes a request.
    pub async fn check(&self, peer: &Peer, method: &Method, path: &str, headers: &HeaderMap) -> Result<(), Failure> {
        if peer.is_master() {
            return Ok(());
        }
        let token = bearer(headers);
        if token.is_none() && peer.name.is_empty() {
            return Err(Failure::new(StatusCode::UNAUTHORIZED, "Unauthorized"));
        }
        let (verb, parts) = (verb(method, path), parts(path));
        let cache_key = decision_key(peer, token, verb, parts);
        let now = self.ctx.clock.elapsed();
        let known = self.decisions.lock().get(&cache_key, now);
        let allowed = match known {
            Some(allowed) => allowed,
            None => {
                let allowed = self.judge(peer, token, verb, parts).await?;
                let until = now + if allowed { ALLOWED_FOR } else { DENIED_FOR };
                self.decisions.lock().put(cache_key, allowed, until, now);
                allowed
            }
        };
        let node = &self.ctx.config.node_name;
        let refused = || format!("Forbidden (verb={verb}, resource=nodes, subresource(s)={parts:?}, node={node})");
        if allowed { Ok(()) } else { Err(Failure::new(StatusCode::FORBIDDEN, refused())) }
    }

    /// Asks the API server for the user of `token`. Returns `None` if the server refuses the token.
    pub(crate) async fn user_of(&self, token: &str) -> Result<Option<Tree>, Failure> {
        let review = self.post(&TOKEN_REVIEW, json!({ "token": token })).await?;
        let is_valid = review.flag("status.authenticated") == Some(true);
        Ok(is_valid.then(|| review.at("status.user").cloned().unwrap_or_default()))
    }

    async fn judge(&self, peer: &Peer, token: Option<&str>, verb: &str, parts: &[&str]) -> Result<bool, Failure> {
        let user = match token {
            Some(token) => {
                self.user_of(token).await?.ok_or_else(|| Failure::new(StatusCode::UNAUTHORIZED, "Unauthorized"))?
            }
            None => json!({ "username": peer.name, "groups": peer.groups }),
        };
        for part in parts {
            let mut spec = json!({
                "user": user.text("username"),
                "uid": user.text("uid"),
                "groups": user.items("groups"),
                "resourceAttributes": {
                    "verb": verb, "version": "v1", "resource": "nodes", "subresource": part,
                    "name": self.ctx.config.node_name,
                },
            });
            if let Some(extra) = user.get("extra") {
                spec["extra"] = extra.clone();
            }
            if self.post(&ACCESS_REVIEW, spec).await?.flag("status.allowed") == Some(true) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn post(&self, kind: &Kind, spec: Tree) -> Result<Tree, Failure> {
        let failed = |status: Status| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, status.message);
        let body = json!({ "apiVersion": kind.api_version(), "kind": &*kind.kind, "spec": spec });
        self.ctx.client.post(kind, &kind.key("", ""), "", body).await.map_err(failed)
    }
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    Some(token.trim()).filter(|token| scheme.eq_ignore_ascii_case("bearer") && !token.is_empty())
}

/// Exec, attach and port-forward require `create`, also with GET.
fn verb(method: &Method, path: &str) -> &'static str {
    use Route::{Attach, Exec, PortForward, Run};
    let is_stream = matches!(Route::parse(path), Some(Exec(_) | Attach(_) | PortForward { .. } | Run(_)));
    match method.as_str() {
        _ if is_stream => "create",
        "POST" => "create",
        "PUT" => "update",
        "PATCH" => "patch",
        "DELETE" => "delete",
        _ => "get",
    }
}

fn parts(path: &str) -> &'static [&'static str] {
    let begins = |begin: &str| path.strip_prefix(begin).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    PARTS.iter().find(|(begin, _)| begins(begin)).map_or(&["proxy"], |(_, parts)| parts)
}

/// Two certificates may have one name and different groups.
fn decision_key(peer: &Peer, token: Option<&str>, verb: &str, parts: &[&str]) -> [u8; 32] {
    let parts = parts.join(",");
    let mut words = vec![token.unwrap_or_default(), peer.name.as_str(), verb, parts.as_str()];
    words.extend(peer.groups.iter().map(String::as_str));
    digest(&words)
}

fn digest(words: &[&str]) -> [u8; 32] {
    let mut hasher = Sha256::new();
    for word in words {
        hasher.update((word.len() as u64).to_le_bytes());
        hasher.update(word);
    }
    hasher.finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_map_to_node_subresources() {
        assert_eq!(parts("/metrics/cadvisor"), ["metrics"]);
        assert_eq!(parts("/healthz"), ["healthz", "proxy"]);
        assert_eq!(parts("/metricsfoo"), ["proxy"]);
        assert_eq!(verb(&Method::GET, "/exec/ns/pod/c"), "create");
        assert_eq!(verb(&Method::GET, "//exec/ns/pod/c"), "create");
        assert_eq!(verb(&Method::GET, "/pods"), "get");
    }

    #[test]
    fn only_bearer_tokens_count() {
        let with = |value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(AUTHORIZATION, http::HeaderValue::from_static(value));
            bearer(&headers).map(str::to_owned)
        };
        assert_eq!(with("Bearer abc"), Some("abc".into()));
        assert_eq!(with("Basic abc"), None);
    }

    #[test]
    fn a_decision_is_not_reused_for_other_groups() {
        let key = |group: &str| decision_key(&Peer { name: "a".into(), groups: vec![group.into()] }, None, "get", &[]);
        assert_eq!(key("operators"), key("operators"));
        assert_ne!(key("operators"), key("guests"));
    }
}
