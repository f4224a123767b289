//! What a server without a quorum still answers: people's reads, with a warning.
//!
//! The other servers may have a quorum, and newer state. So whatever acts on what it reads gets 503, and so does
//! whatever a revoked permission must not open.

use axum::response::IntoResponse;
use http::HeaderMap;

use super::Next;
use crate::answer::{Answer, warn};
use crate::context::RequestState;
use crate::leader_forwarder::reading_stale;
use crate::pipeline::Api;
use crate::request::RequestLine;
use skiff_object::{Status, User};

const MASTERS: &str = "system:masters";

#[derive(Debug, PartialEq, Eq)]
enum Needs {
    /// Discovery, health and metrics.
    Nothing,
    Person,
    /// A client certificate in `system:masters`, which no write can revoke.
    Master,
    Quorum,
}

pub async fn layer(api: &Api, progress: &RequestState, next: impl Next) -> Answer {
    let is_master = || {
        let certified = api.authn.authenticate(&HeaderMap::new(), &progress.peer.certificates, &progress.line.path);
        certified.is_ok_and(|user| user.in_group(MASTERS))
    };
    let needs = needs(&progress.line);
    if needs == Needs::Nothing {
        return next.await;
    }
    // The client may be anonymous, so the servers are not named.
    if !is_person(&progress.user()) {
        return Status::no_quorum("other servers").into_response();
    }

    // The leader decides these. An administrator may have no other server's address, and has to repair the cluster.
    if needs == Needs::Quorum && progress.line.verb != "watch" && api.store.is_left_behind() && is_master() {
        return next.await;
    }

    let refusal = api.no_quorum().await;
    if needs == Needs::Quorum || (needs == Needs::Master && !is_master()) {
        return refusal.into_response();
    }
    let mut answer = reading_stale(next).await;
    warn(answer.headers_mut(), &[format!("this may be stale: {}", refusal.message)]);
    answer
}

fn needs(line: &RequestLine) -> Needs {
    let Some(target) = &line.target else { return Needs::Nothing };
    match (line.verb, target.group.as_str(), target.resource.as_str(), target.subresource.as_str()) {
        (_, "", _, "exec" | "attach" | "portforward" | "proxy") | ("get" | "list", "", "secrets", _) => Needs::Master,
        ("get" | "list", ..) => Needs::Person,
        _ => Needs::Quorum,
    }
}

/// Nodes, service accounts and components have names that begin with `system:`.
fn is_person(user: &User) -> bool {
    !user.name.starts_with("system:") || (user.name == "system:admin" && user.in_group(MASTERS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reads_of_people_are_served() {
        for (method, path, query, expected) in [
            ("GET", "/apis", "", Needs::Nothing),
            ("GET", "/api/v1/pods", "", Needs::Person),
            ("GET", "/api/v1/namespaces/a/pods/b/log", "", Needs::Person),
            ("GET", "/api/v1/secrets", "", Needs::Master),
            ("GET", "/api/v1/namespaces/a/pods/b/exec", "", Needs::Master),
            ("GET", "/api/v1/nodes/n/proxy/exec", "", Needs::Master),
            ("GET", "/api/v1/pods", "watch=1", Needs::Quorum),
            ("POST", "/api/v1/namespaces/a/serviceaccounts/b/token", "", Needs::Quorum),
        ] {
            assert_eq!(needs(&RequestLine::read(method, path, query)), expected, "{method} {path}");
        }
        let people = ["jane", "system:admin", "system:node:n", "system:serviceaccount:a:b", "system:kube-scheduler"];
        assert_eq!(people.map(|name| is_person(&User::named(name, &[MASTERS]))), [true, true, false, false, false]);
    }
}
