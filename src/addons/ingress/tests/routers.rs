//! IngressRoutes and IngressRouteTCPs. The check `homelab/answers-as-traefik-does` compares many more requests.

use super::auth::{login, users};
use super::guards::{annotated, get_with_tls};
use super::*;

/// An IngressRoute with one route. `route` has more fields for it, and `spec` for the object.
pub fn route(name: &str, rule: &str, service: &str, route: &str, spec: &str) -> String {
    format!(
        "- {{kind: IngressRoute, name: {name}, spec: {{routes: [{{match: '{rule}', \
         services: [{{name: {service}, port: 80}}], {route}}}], {spec}}}}}\n"
    )
}

pub fn middleware(name: &str, spec: &str) -> String {
    format!("- {{kind: Middleware, name: {name}, spec: {{{spec}}}}}\n")
}

pub const LAN: &str = "ipAllowList: {sourceRange: [192.0.2.0/24]}";
const GUARDED: &str = "middlewares: [{name: lan}]";

#[tokio::test]
async fn the_longest_rule_wins_unless_a_priority_says_otherwise() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &route("rest", "Host(`web`) || Host(`WWW`)", "a", "priority: 1", "");
    proxy.base += &route("api", "Host(`web`) && PathPrefix(`/api`) && !Method(`post`)", "b", "", "");
    proxy.base += &route("any", "Header(`X-To`, `c`)", "c", "priority: 2", "");
    proxy.apply(&ingress("i", "web/api/a-path-that-makes-the-longest-rule c", ""));
    proxy.check(&[("www/api", "<a>"), ("web/api-docs", "<b>"), ("POST web/api", "<a>"), ("other/", "404 Not")]).await;
    proxy.check(&[("web/|X-To: c", "<c>"), ("web/api|X-To: c", "<b>"), ("other/|X-To: c", "<c>")]).await;
    proxy.check(&[("web/api/a-path-that-makes-the-longest-rule", "<c>")]).await;
}

#[tokio::test]
async fn the_priority_of_an_ingress_counts_against_routes_and_longer_paths() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &route("api", "Host(`web`) && PathPrefix(`/api`)", "b", "", "");
    proxy.base += &ingress("long", "web/long c", "");
    proxy.apply(&annotated("all", "web/ a", "traefik.ingress.kubernetes.io/router.priority: '100'"));
    proxy.check(&[("web/api", "<a>"), ("web/long", "<a>")]).await;

    proxy.apply(&annotated("tenant/all", "web/ a", "traefik.ingress.kubernetes.io/router.priority: '100'"));
    proxy.check(&[("web/api", "<b>"), ("web/long", "<c>")]).await;
}

#[tokio::test]
async fn a_broken_guard_without_a_host_closes_its_neighbours() {
    let mut proxy = Proxy::of_new_cluster().await;
    let broken = format!("{{match: 'PathRegexp(`(?!a)`)', {GUARDED}}}, {{match:");
    proxy.apply(&route("r", "Host(`web`)", "a", "", "").replace("{match:", &broken));
    proxy.check(&[("web/", "503 Service")]).await;
}

#[tokio::test]
async fn rules_of_both_versions_are_understood() {
    let mut proxy = Proxy::of_new_cluster().await;
    for (rule, matching, other) in [
        ("Host(`a`, `b`)", "b/", "c/"),
        ("HostRegexp(`{name:[a-z]{2}}.test`)", "ab.test/", "abc.test/"),
        ("HostRegexp(`^[a-z]{2}\\.test$`)", "ab.test/", "abc.test/"),
        ("Path(`/users/{id:[0-9]+}`)", "a/users/1", "a/users/1/x"),
        ("PathRegexp(`\\.png$`)", "a/x.png", "a/x.jpg"),
        ("Headers(`A`, `b`) && HeadersRegexp(`C`, `^d`)", "a/|A: b|C: de", "a/|A: b"),
        ("Query(`a=b`)", "a/?a=c&a=b", "a/?a=c"),
        ("Query(`a`, `b c`) && ClientIP(`127.0.0.0/8`)", "a/?a=b+c", "a/?a=b"),
    ] {
        proxy.apply(&route("r", rule, "a", "", ""));
        proxy.check(&[(matching, "<a>"), (other, "404 Not")]).await;
    }
}

#[tokio::test]
async fn a_route_answers_only_on_its_entry_points() {
    let mut proxy = Proxy::of_new_cluster().await;
    let (pem, key) = certificate("secure");
    proxy.base += &(secret("tls", &pem, &key) + &route("tls", "Host(`secure`)", "a", "", "tls: {secretName: tls}"));
    proxy.base += &route("web", "Host(`plain`)", "b", "", "entryPoints: [web]");
    proxy.apply(&route("lan", "Host(`lan`)", "c", "", "entryPoints: [internal]"));

    proxy.check(&[("secure/", "404 Not"), ("plain/", "<b>"), ("lan/", "404 Not")]).await;
    assert!(exchange(proxy.tls("secure", &pem, "http/1.1").await.unwrap(), &request("secure/")).await.contains("<a>"));
    assert!(get_with_tls(&proxy, "plain/").await.contains("404 Not"));
    proxy.warned("lan UnknownEntryPoint: there is no entry point internal").await;
}

#[tokio::test]
async fn guards_hold_for_every_spelling_of_a_path() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &(middleware("lan", LAN) + &route("rest", "Host(`web`)", "a", "", ""));
    proxy.base += &route("admin", "Host(`web`) && PathPrefix(`/admin/`)", "b", GUARDED, "");
    proxy.base += &route("open", "Host(`app`) && PathPrefix(`/public/`)", "a", "", "");
    proxy.apply(&route("app", "Host(`app`)", "b", GUARDED, ""));

    for line in ["web/admin/", "web//%61dmin/x", "web/Admin;x/", "web/admin%2Fx", "app/public%2Fx", "app/public/../x"] {
        proxy.check(&[(line, "403 Forbidden")]).await;
    }
    proxy.check(&[("app/public/..%2Fx", "400 Bad"), ("app/public//x", "<a> GET /public/x"), ("web/x", "<a>")]).await;
}

#[tokio::test]
async fn what_is_not_understood_closes_its_route() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base +=
        &(middleware("lan", LAN) + &middleware("other/lan", LAN) + &route("rest", "Host(`web`)", "a", "", ""));
    proxy.base += &middleware("plugin", "plugin: {crowdsec: {}}");
    proxy.base += &middleware("typo", "ipAllowList: {sourceRanges: [192.0.2.0/24]}");
    proxy.base += &middleware("circle", "chain: {middlewares: [{name: circle}]}");

    let rule = "Host(`web`) && Path(`/x`)";
    for (rule, fields, spec, warning) in [
        (rule, "middlewares: [{name: plugin}]", "", "UnsupportedField: Middleware default/plugin: spec.plugin is not"),
        (rule, "middlewares: [{name: typo}]", "", "spec.ipAllowList.sourceRanges is not supported"),
        (rule, "middlewares: [{name: missing}]", "", "ReferenceNotFound: Middleware default/missing does not exist"),
        (rule, "middlewares: [{name: auth@file}]", "", "auth@file is not supported"),
        (rule, "middlewares: [{name: circle}]", "", "chains form a circle"),
        (rule, "middlewares: [{name: lan, namespace: other}]", "", "RefNotPermitted: the namespace other"),
        (rule, "middlewares: lan", "", "spec.routes[0].middlewares must be a list"),
        (rule, "", "parentRefs: [{name: rest}]", "spec.parentRefs is not supported"),
        ("Host(`web`) && Cookie(`a`)", GUARDED, "", "spec.routes[0].match: the matcher cookie is not supported"),
    ] {
        proxy.apply(&route("r", rule, "b", fields, spec));
        proxy.check(&[("web/x", "503 Service")]).await;
        proxy.warned(warning).await;
    }

    proxy.apply(&route("r", "Host(`web`) & Path(`/x`)", "b", "", ""));
    proxy.check(&[("web/x", "<a>")]).await;
}

#[tokio::test]
async fn the_hosts_of_a_gateway_are_not_for_other_namespaces() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += "- {kind: Gateway, name: shop/g, spec: {gatewayClassName: skiff, \
                   listeners: [{name: l, hostname: shop, port: $http, protocol: HTTP}]}}\n";
    proxy.base += &route("any", "PathPrefix(`/`)", "b", "priority: 9999", "");
    proxy.apply(&route("r", "Host(`shop`)", "a", "", ""));
    proxy.check(&[("shop/", "404 Not"), ("other/", "<b>")]).await;
    proxy.warned("r Conflict: host shop belongs to Gateway shop/g").await;
}

#[tokio::test]
async fn a_client_certificate_is_demanded_whatever_name_the_handshake_had() {
    let mut proxy = Proxy::of_new_cluster().await;
    let (pem, key) = certificate("*.corp.test");
    let (client_pem, client_key) = certificate("client");
    let authority = BASE64_STANDARD.encode(&client_pem);
    proxy.base += &format!("- {{kind: Secret, name: ca, data: {{tls.ca: {authority}}}}}\n");
    proxy.base += "- {kind: TLSStore, name: other/default, spec: {defaultCertificate: {secretName: tls}}}\n\
                   - {kind: TLSOption, name: staff, spec: {clientAuth: {secretNames: [ca], clientAuthType: RequireAndVerifyClientCert}}}\n";
    proxy.base += &(secret("other/tls", &pem, &key) + &route("open", "Host(`open.corp.test`)", "a", "", "tls: {}"));
    proxy.base += &route("api", "Host(`staff.corp.test`) && Path(`/api`)", "c", "", "tls: {}");
    proxy.apply(&route("staff", "Host(`staff.corp.test`)", "b", "", "tls: {options: {name: staff}}"));

    let get = async |name, line| match proxy.tls(name, &pem, "http/1.1").await {
        Ok(stream) => exchange(stream, &request(line)).await,
        Err(error) => error.to_string(),
    };
    assert!(get("open.corp.test", "open.corp.test/").await.contains("<a>"));
    assert!(get("open.corp.test", "staff.corp.test/").await.contains("421 Mis"));
    assert!(get("open.corp.test", "staff.corp.test/api").await.contains("421 Mis"));
    assert!(!get("staff.corp.test", "staff.corp.test/").await.contains("HTTP"));

    let identity = skiff_security::Identity { certificate: client_pem, key: client_key };
    let connector = tokio_rustls::TlsConnector::from(Arc::new(tls::client_config(&pem, Some(&identity)).unwrap()));
    let stream = connector.connect("staff.corp.test".try_into().unwrap(), connect(proxy.https).await).await.unwrap();
    assert!(exchange(stream, &request("staff.corp.test/")).await.contains("<b>"));
}

#[tokio::test]
async fn default_options_that_are_not_understood_refuse_tls() {
    let mut proxy = Proxy::of_new_cluster().await;
    let (pem, key) = certificate("web");
    proxy.base += &(secret("tls", &pem, &key) + &route("r", "Host(`web`)", "a", "", "tls: {secretName: tls}"));
    let options = |spec: &str| format!("- {{kind: TLSOption, name: default, spec: {{{spec}}}}}\n");

    proxy.apply(&options("minVersion: VersionTLS13, sniStrict: true"));
    proxy.tls("web", &pem, "http/1.1").await.unwrap();
    assert_eq!(proxy.tls("other", &pem, "http/1.1").await.unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);

    proxy.apply(&options("clientAuth: {clientAuthType: RequireAnyClientCert}"));
    proxy.tls("web", &pem, "http/1.1").await.unwrap_err();
    proxy.warned("default UnsupportedField: TLSOption default/default: spec.clientAuth.clientAuthType").await;
}

#[tokio::test]
async fn a_transport_verifies_the_backend() {
    let (mut proxy, mut inner) = (Proxy::of_new_cluster().await, Proxy::of_new_cluster().await);
    let (pem, key) = certificate("inner");
    inner.apply(&(secret("tls", &pem, &key) + &route("r", "PathPrefix(`/`)", "c", "", "tls: {secretName: tls}")));
    proxy.service("s", &[inner.https]);
    proxy.base += &format!("- {{kind: Secret, name: ca, data: {{ca.crt: {}}}}}\n", BASE64_STANDARD.encode(&pem));
    proxy.base += &route("r", "Host(`web`)", "s, scheme: https, serversTransport: t, passHostHeader: false", "", "");

    for (spec, expected) in [
        ("serverName: inner, rootCAsSecrets: [ca]", "host=127.0.0.1:"),
        ("serverName: other, rootCAs: [{secret: ca}]", "502 Bad"),
        ("insecureSkipVerify: true", "<c>"),
        ("spiffe: {}", "503 Service"),
    ] {
        proxy.apply(&format!("- {{kind: ServersTransport, name: t, spec: {{{spec}}}}}\n"));
        proxy.check(&[("web/", expected)]).await;
    }
}

#[tokio::test]
async fn connections_are_relayed_by_port_and_by_server_name() {
    let (mut proxy, mut inner) = (Proxy::of_new_cluster().await, Proxy::of_new_cluster().await);
    let (pem, key) = certificate("*.corp.test");
    inner.apply(&(secret("tls", &pem, &key) + &route("r", "PathPrefix(`/`)", "c", "", "tls: {secretName: tls}")));
    proxy.service("s", &[inner.https]);

    let port = proxy.reserve();
    let tcp = |name: &str, rule: &str, route: &str, spec: &str| {
        format!("- {{kind: IngressRouteTCP, name: {name}, spec: {{routes: [{{match: '{rule}', {route}}}], {spec}}}}}\n")
    };
    let to = |service: &str| format!("services: [{{name: {service}, port: 80}}]");
    proxy.base += &super::chart::values(&format!("ports: {{mqtt: {{port: 1, exposedPort: {port}, expose: true}}}}"));
    proxy.base +=
        &tcp("through", "HostSNI(`through.corp.test`)", &to("s"), "entryPoints: [websecure], tls: {passthrough: true}");
    proxy.base +=
        &tcp("ended", "HostSNI(`ended.corp.test`)", &to("b"), "entryPoints: [websecure], tls: {secretName: tls}");
    proxy.base += &secret("tls", &pem, &key);
    proxy.apply(&tcp("plain", "HostSNI(`*`)", &to("a"), "entryPoints: [mqtt]"));

    assert!(exchange(connect(port).await, &request("any/")).await.contains("<a>"));
    for (name, expected) in [("through.corp.test", "<c>"), ("ended.corp.test", "<b>")] {
        assert!(exchange(proxy.tls(name, &pem, "http/1.1").await.unwrap(), &request("any/")).await.contains(expected));
    }

    proxy.base += &format!("- {{kind: MiddlewareTCP, name: lan, spec: {{{LAN}}}}}\n");
    for (rule, guard) in [("HostSNI(`*`)", GUARDED), ("HostSNI(`*`) && ClientIP(`127.0.0.1`)", "")] {
        proxy.apply(&tcp("plain", rule, &format!("{}, {guard}", to("a")), "entryPoints: [mqtt]"));
        assert_eq!(exchange(connect(port).await, &request("any/")).await, "");
    }
}

#[tokio::test]
async fn https_answers_404_where_all_routes_are_for_plain_http() {
    let for_web = "annotations: {traefik.ingress.kubernetes.io/router.entrypoints: web";
    let of_ingress = ingress("i", "web/ a", "").replace("annotations: {", for_web);
    for site in [route("r", "Host(`web`)", "a", "", "entryPoints: [web]"), of_ingress] {
        let mut proxy = Proxy::of_new_cluster().await;
        proxy.apply(&site);
        proxy.check(&[("web/", "<a>")]).await;
        assert!(get_with_tls(&proxy, "web/").await.contains("404 Not"));
    }
}

#[tokio::test]
async fn the_higher_priority_wins_among_ingresses_whatever_their_hosts_and_paths() {
    let ranked = |name: &str, line: &str, priority: i64| {
        annotated(name, line, &format!("traefik.ingress.kubernetes.io/router.priority: '{priority}'"))
    };
    let mut proxy = Proxy::of_new_cluster().await;
    for (first, second, expected) in [
        (ranked("x", "a.web/ a", 1), ranked("y", "a.web/admin b", 2), "<b>"),
        (ranked("x", "a.web/ a", 2), ranked("y", "a.web/admin b", 1), "<a>"),
        (ingress("x", "a.web/ a", ""), ranked("y", "a.web/admin b", 20), "<a>"),
        (ranked("x", "=a.web/admin a", 100), ranked("y", "a.web/ b", 200), "<b>"),
        (ingress("x", "a.web/admin a", ""), ranked("y", "a.web/admin b", 200), "<b>"),
        (ranked("x", "a.web/admin a", 1), ingress("y", "a.web/admin b", ""), "<b>"),
        (ranked("x", "a.web/ a", 100), ranked("y", "*.web/admin b", 200), "<b>"),
        (ranked("x", "a.web/ a", 100), ranked("y", "/admin b", 200), "<b>"),
        (ranked("x", "a.web/ a", 100), ranked("y", "/admin b", 50), "<a>"),
        (ingress("x", "a.web/ a", ""), ranked("tenant/y", "/admin b", 200), "<a>"),
    ] {
        proxy.apply(&format!("{first}{second}"));
        let response = proxy.get("a.web/admin").await;
        assert!(response.contains(expected), "{first}{second}{response}");
    }

    // Without a priority, Traefik's rule for a wildcard is the longer one.
    let guarded =
        annotated("y", "*.web/admin b", "traefik.ingress.kubernetes.io/router.middlewares: default-lan@kubernetescrd");
    proxy.apply(&(ingress("x", "application.web/ a", "") + &guarded + &middleware("lan", LAN)));
    proxy.check(&[("application.web/admin", "403 Forbidden"), ("application.web/", "<a>")]).await;
}

#[tokio::test]
async fn a_user_who_stands_twice_in_a_password_file_has_the_later_password() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base +=
        &(users("file", "users", "ann:{PLAIN}old\nann:{PLAIN}new") + &middleware("ask", "basicAuth: {secret: file}"));
    proxy.apply(&route("r", "Host(`web`)", "a", "middlewares: [{name: ask}]", ""));
    proxy.check(&[(&login("web/", "ann:old"), "401 Unauthorized"), (&login("web/", "ann:new"), "<a>")]).await;
}
