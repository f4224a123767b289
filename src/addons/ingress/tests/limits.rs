//! What an Ingress or a route can multiply.

use super::auth::{login, users};
use super::gateway::{PLAIN, gateway, reasons, route};
use super::*;

const BACKEND: &str = "{service: {name: a, port: {number: 80}}}";

/// An Ingress with the hosts `h0`, `h1` and so on, and annotations of ingress-nginx as `name: value`.
fn many_hosts(name: &str, hosts: usize, annotations: &[&str]) -> String {
    let rules: Vec<String> = (0..hosts).map(|number| format!("{{host: h{number}}}")).collect();
    let annotations: Vec<String> = annotations.iter().map(|it| format!("nginx.ingress.kubernetes.io/{it}")).collect();
    format!(
        "- {{kind: Ingress, name: {name}, metadata: {{annotations: {{{}}}}}, spec: {{defaultBackend: {BACKEND}, rules: [{}]}}}}\n",
        annotations.join(", "),
        rules.join(", "),
    )
}

#[tokio::test]
async fn a_password_file_is_read_once_for_all_hosts() {
    let mut proxy = Proxy::new().await;
    // Read for each host, it would take 10 GB.
    let file: String = (0..20_000).map(|number| format!("user{number}:{{PLAIN}}password{number}\n")).collect();
    proxy.apply(&(users("file", "auth", file) + &many_hosts("i", 5000, &["auth-secret: file"])));
    proxy.check(&[("h4999/", "401 Unauthorized"), (&login("h4999/", "user7:password7"), "<a>")]).await;
}

#[tokio::test]
async fn a_namespace_with_too_many_routes_affects_no_other() {
    let mut proxy = Proxy::new().await;
    proxy.base += &(many_hosts("big/first", 11_000, &[]) + &many_hosts("big/second", 11_000, &[]));
    proxy.apply(&ingresses(&["web/ a", "h1/api b"]));
    proxy.check(&[("web/", "<a>"), ("h1/api", "<b>")]).await;
    proxy.warned("second LimitExceeded: the objects of a namespace can have 20000 routes").await;
}

#[tokio::test]
async fn a_protected_ingress_that_is_too_large_closes_its_hosts() {
    let mut proxy = Proxy::new().await;
    proxy.apply(&(ingresses(&["h1/ a", "web/ a"]) + &many_hosts("big", 20_000, &["auth-secret: file"])));
    proxy.check(&[("h1/", "503 Service"), ("web/", "<a>")]).await;
}

#[tokio::test]
async fn matches_count_for_each_host_and_listener() {
    let mut proxy = Proxy::new().await;
    let listeners: Vec<String> =
        (0..32).map(|it| format!("{{name: l{it}, hostname: h{it}, port: $http, protocol: HTTP}}")).collect();
    let matches = format!("matches: [{}]", ["{method: GET}"; 64].join(", "));
    proxy.base += &gateway(&[PLAIN, &listeners.join(", ")]);
    proxy.apply(&(route("HTTP big", &[("a", matches.as_str()); 16]) + &route("HTTP small", &[("b", "")])));
    assert_eq!(reasons(&proxy, "big"), ["UnsupportedValue ResolvedRefs"]);
    proxy.check(&[("h1/", "<b>")]).await;
}

#[tokio::test]
async fn variables_and_warnings_are_limited() {
    let mut proxy = Proxy::new().await;
    let unknown: String = (0..100).map(|number| format!(" unknown{number}=x")).collect();
    proxy.apply(&ingresses(&[&format!("web/(.*) a rewrite-target=/{}{unknown}", "$1".repeat(17))]));
    proxy.warned("rewrite-target must be a value with at most 16 variables").await;
    assert_eq!(proxy.translation.warnings.len(), 32);
}

#[tokio::test]
async fn expressions_are_limited_for_each_namespace() {
    let mut proxy = Proxy::new().await;
    for number in 0..40 {
        proxy.base += &ingress(&format!("big/i{number}"), &format!("big/{number}/.{{700}} a use-regex=true"), "");
    }
    proxy.apply(&ingresses(&["web/v[0-9] a use-regex=true", "huge/.{1000} a use-regex=true"]));
    proxy.check(&[("web/v1", "<a>")]).await;
    proxy.warned("i39 InvalidPath: /39/.{700}: the objects of a namespace can have 250000 instructions").await;
    proxy.warned("i1 InvalidPath: /.{1000}: error parsing regexp: expression too large").await;
}

#[tokio::test]
async fn a_costly_request_is_matched_apart_and_never_falls_to_the_next_route() {
    let mut proxy = Proxy::new().await;
    proxy.apply(&ingresses(&["web/ a", "web/([^/]{1,255})/.* b rewrite-target=/$1"]));
    let with_length = |bytes| format!("web/x/{}", "y".repeat(bytes));
    proxy.check(&[(&with_length(1), "<b> GET /x "), (&with_length(1000), "<b> GET /x ")]).await;
    proxy.check(&[(&with_length(30_000), "HTTP/1.1 414")]).await;
}
