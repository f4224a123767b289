//! Guards hold wherever Traefik's order of routes would apply them. `guards/traefik-judges-the-routes` asks Traefik itself.

use super::auth::{login, users};
use super::chart::values;
use super::guards::{annotated, get_with_tls};
use super::routers::{LAN, middleware, route};
use super::*;

const ROUTER: &str = "traefik.ingress.kubernetes.io/router";
const GUARDED: &str = "middlewares: [{name: lan}]";
const REFUSED: &str = "403 Forbidden";

/// An Ingress with a Middleware, and with more annotations of a router.
fn guarded(name: &str, line: &str, middleware: &str, more: &[&str]) -> String {
    let more: String = more.iter().map(|annotation| format!(", {ROUTER}.{annotation}")).collect();
    annotated(name, line, &format!("{ROUTER}.middlewares: {middleware}@kubernetescrd{more}"))
}

#[tokio::test]
async fn a_guard_holds_where_its_rule_is_at_least_as_long_as_the_open_one() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &middleware("lan", LAN);
    let open = |line| ingress("open", line, "");
    let closed = |line| guarded("closed", line, "default-lan", &[]);
    let whole_host = "Host(`web`) && PathPrefix(`/`)";
    for (older, newer, line, expected) in [
        (open("=web/admin/x a"), closed("web/admin b"), "web/admin/x", REFUSED),
        (open("=web/admin/health a"), closed("web/admin b"), "web/admin/health", "<a>"),
        (open("web/admin a"), closed("web/admin/ b"), "web/admin/x", REFUSED),
        (open("web/admin a"), closed("web/admin b"), "web/Admin/../admin", REFUSED),
        (open("web/ a"), closed("web/a.d b"), "web/a.dump", REFUSED),
        (open("web/ a"), route("r", whole_host, "b", GUARDED, ""), "web/", REFUSED),
        (route("r", whole_host, "a", "", ""), closed("web/ b"), "web/", REFUSED),
        (route("r", "Host(`web`)", "a", "", ""), route("s", "Host(`web`)", "b", GUARDED, ""), "web/", REFUSED),
        (
            open("web/ a").replace("path: '/', ", ""),
            route("r", "Host(`web`) && Path(`/x`)", "b", GUARDED, ""),
            "web/x",
            REFUSED,
        ),
        (route("r", "Host(`web`)", "a", "priority: 9223372036854775807", ""), closed("web/ b"), "web/", REFUSED),
        (open("*.web/public a"), closed("*.web/ b"), "x.web/public", "<a>"),
        (open("web/ a"), guarded("closed", "web/ b", "default-lan", &["entrypoints: websecure"]), "web/", "<a>"),
    ] {
        proxy.apply(&format!("{older}{newer}"));
        let response = proxy.get(line).await;
        assert!(response.contains(expected), "{older}{newer}{response}");
    }
}

#[tokio::test]
async fn a_guard_of_both_routes_runs_once() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &users("file", "users", "ann:{PLAIN}secret");
    proxy.base += &middleware("ask", "basicAuth: {secret: file, removeHeader: true}");
    proxy.apply(&(guarded("x", "=web/x a", "default-ask", &[]) + &guarded("all", "web/ b", "default-ask", &[])));
    proxy.check(&[(&login("web/x", "ann:secret"), "<a>"), ("web/x", "401 Unauthorized")]).await;
}

#[tokio::test]
async fn only_a_namespace_with_a_middleware_guards_the_routes_of_others() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &(ingress("site", "a.web/ a", "") + &middleware("infra/lan", LAN));
    proxy.base += &middleware("infra/local", "ipAllowList: {sourceRange: [127.0.0.1]}");
    proxy.base += &middleware("infra/sso", "forwardAuth: {address: 'http://192.0.2.9/'}");
    for (name, line, middleware, expected) in [
        ("infra/i", "*.web/admin b", "infra-lan", REFUSED),
        ("infra/i", "/admin b", "infra-lan", REFUSED),
        ("infra/i", "a.web/ b", "infra-lan", REFUSED),
        ("infra/i", "/admin b", "infra-local", "<a>"),
        ("infra/i", "/admin b", "infra-sso", "503 Service"),
        ("tenant/i", "/admin b", "infra-lan", "<a>"),
        ("tenant/i", "/admin b", "tenant-missing", "<a>"),
    ] {
        proxy.apply(&guarded(name, line, middleware, &["priority: '1000'"]));
        let response = proxy.get("a.web/admin").await;
        assert!(response.contains(expected), "{name} {line} {middleware}: {response}");
    }
}

#[tokio::test]
async fn a_route_that_is_held_back_keeps_its_guards() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &(ingress("site", "web/ a", "") + &middleware("lan", LAN));
    proxy.base += &route("admin", "Host(`web`, `other`) && PathPrefix(`/admin`)", "b", GUARDED, "");
    let real = "- {kind: IngressClass, name: traefik, spec: {controller: traefik.io/ingress-controller}}\n";

    proxy.apply(&values("providers: {kubernetesCRD: {namespaces: [default]}}"));
    proxy.check(&[("web/admin", REFUSED), ("web/", "<a>"), ("other/admin", "404 Not")]).await;

    proxy.apply(real);
    proxy.apply("");
    proxy.warned("admin NotServed: skiff has not served").await;
    proxy.check(&[("web/admin", REFUSED), ("web/", "<a>"), ("other/admin", "404 Not")]).await;
}

#[tokio::test]
async fn an_ingress_for_a_guarded_entry_point_is_not_at_the_other_one() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &(middleware("lan", LAN) + &middleware("local", "ipAllowList: {sourceRange: [127.0.0.1]}"));
    proxy.base += &guarded("i", "web/ a", "default-local", &["entrypoints: web"]);
    for yaml in ["ports: {web: {middlewares: [default-lan@kubernetescrd]}}", "ports: {web: {expose: false}}"] {
        proxy.apply(&values(yaml));
        assert!(get_with_tls(&proxy, "web/").await.contains("404 Not"), "{yaml}");
    }
}

#[tokio::test]
async fn a_default_backend_beside_rules_serves_no_other_host() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &(middleware("lan", LAN) + &guarded("admin", "web/admin a", "default-lan", &[]));
    proxy.apply(&ingress("site", "web/ a", "defaultBackend: {service: {name: a, port: {number: 80}}}"));
    proxy.check(&[("web/", "<a>"), ("web/admin", REFUSED), ("other/admin", "404 Not")]).await;
}

#[tokio::test]
async fn tls_is_not_passed_through_past_a_guard() {
    let (mut proxy, mut inner) = (Proxy::of_new_cluster().await, Proxy::new().await);
    let (pem, key) = certificate("web");
    inner.apply(&(secret("tls", &pem, &key) + &ingress("web", "/ c", "tls: [{secretName: tls}]")));
    proxy.service("inner", &[inner.https]);
    proxy.base += &(middleware("lan", LAN) + &secret("tls", &pem, &key));
    proxy.base += "- {kind: TLSStore, name: default, spec: {defaultCertificate: {secretName: tls}}}\n";
    proxy.base += &ingress("site", "web/ inner ssl-passthrough=true", "ingressClassName: traefik");

    for (objects, expected) in [
        (route("r", "HostRegexp(`^other$`)", "a", &format!("priority: 1000, {GUARDED}"), ""), "<c>"),
        (guarded("admin", "web/admin a", "default-lan", &[]), REFUSED),
        (route("r", "HostRegexp(`^web$`)", "a", &format!("priority: 1000, {GUARDED}"), ""), REFUSED),
        (values("ports: {websecure: {middlewares: [default-lan@kubernetescrd]}}"), REFUSED),
    ] {
        proxy.apply(&objects);
        let response = exchange(proxy.tls("web", &pem, "http/1.1").await.unwrap(), &request("web/admin")).await;
        assert!(response.contains(expected), "{objects}{response}");
    }
}
