//! HTTP-01 challenges: skiff's own, and those of cert-manager.

use super::addresses::load_balancer;
use super::auth::users;
use super::gateway::{PLAIN, gateway, gateway_with, route};
use super::guards::annotated;
use super::*;

const PUBLISHED: &str =
    "- {kind: ConfigMap, name: kube-system/skiff-acme-challenges, data: {t1: web t1.key, t2: new t2.key, t3: odd}}\n";
const PASSWORD: &str = "auth-type=basic auth-secret=file";
const RESOLVER: &str = "traefik.ingress.kubernetes.io/router.tls.certresolver: acme";

#[tokio::test]
async fn known_tokens_are_answered_for_their_host_before_all_routes() {
    let mut proxy = Proxy::new().await;
    proxy.apply(&(annotated("i", "web/ a", RESOLVER) + PUBLISHED));
    let cases = [
        ("WEB:80/.well-known/acme-challenge/t1", "t1.key"),
        ("new/.well-known/acme-challenge/t2", "t2.key"),
        ("web/.well-known/acme-challenge/t2", "308 Permanent"),
        ("odd/.well-known/acme-challenge/t3", "404 Not"),
        ("web/t1", "308 Permanent"),
    ];
    proxy.check(&cases).await;
    assert!(proxy.translation.warnings.iter().all(|warning| warning.reason != "UnsupportedAnnotation"));
}

#[tokio::test]
async fn a_gateway_without_a_plain_listener_gets_the_port_for_its_challenge() {
    let mut proxy = Proxy::new().await;
    proxy.base += "- {kind: Gateway, name: gw, metadata: {annotations: {kubernetes.io/tls-acme: 'true'}}, \
                   spec: {gatewayClassName: skiff, listeners: []}}\n";
    proxy.apply("");
    assert!(proxy.translation.table.user_of(proxy.http).is_none());

    proxy.apply(PUBLISHED);
    proxy.check(&[("web/.well-known/acme-challenge/t1", "t1.key"), ("web/", "404 Not")]).await;
}

#[tokio::test]
async fn nodes_read_no_challenges_unless_a_certificate_is_requested() {
    let mut proxy = Proxy::new().await;
    proxy.apply(&(ingress("i", "web/ a", "") + PUBLISHED));
    assert!(proxy.translation.references.secrets.is_empty());

    proxy.apply(&annotated("i", "web/ a", "kubernetes.io/tls-acme: 'true', cert-manager.io/issuer: x"));
    assert!(proxy.translation.references.secrets.is_empty());
}

#[tokio::test]
async fn the_solver_of_cert_manager_comes_before_a_redirect() {
    let mut proxy = Proxy::new().await;
    proxy.base += &ingress("solver", "=web/.well-known/acme-challenge/x-Y_1 b whitelist-source-range=0.0.0.0/0", "");
    for redirect in [RESOLVER, "nginx.ingress.kubernetes.io/force-ssl-redirect: 'true'"] {
        proxy.apply(&(annotated("i", "web/ a", redirect) + PUBLISHED));
        proxy.check(&[("web/.well-known/acme-challenge/x-Y_1", "<b>"), ("web/", "308 Permanent")]).await;
    }
}

#[tokio::test]
async fn a_challenge_is_answered_at_the_own_address_of_a_gateway() {
    let mut proxy = Proxy::new().await;
    proxy.base += &annotated("i", "web/ a", RESOLVER);
    let listener = format!("{{name: tcp, port: {}, protocol: TCP}}", proxy.reserve());
    proxy.base += &gateway_with(&[&listener], "addresses: [{value: 127.0.0.1}]");
    proxy.apply("");
    let (key, _) = proxy.translation.services.pop_first().unwrap();

    proxy.apply(&(load_balancer(key.name(), "127.0.0.1") + PUBLISHED));
    proxy.check(&[("web/.well-known/acme-challenge/t1", "t1.key"), ("web/", "404 Not")]).await;
}

#[tokio::test]
async fn only_the_solver_of_cert_manager_needs_no_password() {
    let mut proxy = Proxy::new().await;
    proxy.service("cm-acme-http-solver-x", &[backend::echo("solver").await]);
    proxy.base += &users("file", "auth", "ann:{PLAIN}a");
    proxy.apply(&ingresses(&[
        &format!("=web/.well-known/acme-challenge/x cm-acme-http-solver-x {PASSWORD}"),
        &format!("=web/.well-known/acme-challenge/y a {PASSWORD}"),
        &format!("web/ cm-acme-http-solver-x {PASSWORD}"),
    ]));
    let cases = [
        ("web/.well-known/acme-challenge/x", "<solver>"),
        ("web/.well-known/acme-challenge/y", "401 Unauthorized"),
        ("web/.well-known/acme-challenge/z", "401 Unauthorized"),
    ];
    proxy.check(&cases).await;
}

#[tokio::test]
async fn the_http_route_of_a_solver_comes_before_an_ingress_of_its_namespace() {
    let mut proxy = Proxy::new().await;
    let exact = "matches: [{path: {type: Exact, value: /.well-known/acme-challenge/x}}]";
    let routes = gateway(&[PLAIN]) + &route("HTTP solver web", &[("b", exact), ("c", "")]);
    proxy.apply(&(users("file", "auth", "ann:{PLAIN}a") + &ingress("i", &format!("web/ a {PASSWORD}"), "") + &routes));
    let cases = [
        ("web/.well-known/acme-challenge/x", "<b>"),
        ("web/.well-known/acme-challenge/y", "401 Unauthorized"),
        ("web/", "401 Unauthorized"),
    ];
    proxy.check(&cases).await;

    // The older Ingress keeps its host, and has no Service in its namespace.
    let routes = routes.replace("protocol: HTTP}", "protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}");
    proxy.apply(&(ingress("other/i", "web/ a", "") + &routes));
    proxy.check(&[("web/.well-known/acme-challenge/x", "503 Service")]).await;
}
