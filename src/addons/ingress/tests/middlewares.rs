//! Traefik's middlewares, on IngressRoutes and on Ingresses.

use std::io::Read;

use super::guards::{annotated, get_with_tls};
use super::routers::{LAN, middleware, route};
use super::*;

/// This is `ann:secret`.
const PASSWORD: &str = "Authorization: Basic YW5uOnNlY3JldA==";

/// Serves the host `web` through these middlewares.
fn through(proxy: &mut Proxy, service: &str, specs: &[&str]) {
    let objects: String = specs.iter().enumerate().map(|(at, spec)| middleware(&format!("m{at}"), spec)).collect();
    let names: Vec<String> = (0..specs.len()).map(|at| format!("{{name: m{at}}}")).collect();
    proxy.apply(&(objects + &route("r", "Host(`web`)", service, &format!("middlewares: [{}]", names.join(", ")), "")));
}

async fn with_users() -> Proxy {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base +=
        &format!("- {{kind: Secret, name: users, data: {{any: {}}}}}\n", BASE64_STANDARD.encode("ann:{PLAIN}secret"));
    proxy
}

#[tokio::test]
async fn paths_are_changed_and_cannot_leave_their_folder() {
    let mut proxy = Proxy::of_new_cluster().await;
    let strip = "stripPrefix: {prefixes: [/other, /api]}";
    for (specs, line, expected) in [
        (&[strip][..], "web//%61pi/a%2Fb?q", "GET /a%2Fb?q "),
        (&[strip], "web/api", "x-forwarded-prefix=/api\n"),
        (&[strip], "web/api../x", "400 Bad"),
        (&[strip, "addPrefix: {prefix: /v1}"], "web/api/x", "GET /v1/x "),
        (&["stripPrefixRegex: {regex: ['/[a-z]+/[0-9]+']}"], "web/a/12/b", "GET /b "),
        (&["replacePath: {path: /new}"], "web/old?q", "x-replaced-path=/old\n"),
        (&["replacePathRegex: {regex: '^/a/(.*)', replacement: '/b?/$1'}"], "web/a/x", "GET /b%3F/x "),
        (
            &["replacePathRegex: {regex: '^/a/(.*)', replacement: '/b/$1'}"],
            &format!("web/a/{}", "x".repeat(9000)),
            "GET /b/xx",
        ),
    ] {
        through(&mut proxy, "a", specs);
        proxy.check(&[(line, expected)]).await;
    }
}

#[tokio::test]
async fn redirects_need_no_backend() {
    let mut proxy = Proxy::of_new_cluster().await;
    through(&mut proxy, "noop@internal, kind: TraefikService", &["redirectScheme: {scheme: https, permanent: true}"]);
    proxy
        .check(&[("web:8080/a?b", "Location: https://web/a?b\r"), ("web/", "301 Moved"), ("POST web/", "308 Perm")])
        .await;
    assert!(get_with_tls(&proxy, "web/").await.contains("418 I"));

    through(
        &mut proxy,
        "missing",
        &["redirectRegex: {regex: '^http://web/old/(.*)', replacement: 'https://new/${1}'}"],
    );
    proxy
        .check(&[("web/old/a?b", "Location: https://new/a?b\r"), ("web/old/", "302 Found"), ("web/", "503 Ser")])
        .await;
}

#[tokio::test]
async fn middlewares_run_in_their_order_around_a_password() {
    let mut proxy = with_users().await;
    let auth = "basicAuth: {secret: users, headerField: X-User}";
    let token = "headers: {customRequestHeaders: {Authorization: Bearer token}}";
    let redirect = "redirectScheme: {scheme: https}";
    let signed_in = format!("web/|{PASSWORD}|X_User: root");
    for (specs, line, expected) in [
        ([auth, token], signed_in.as_str(), "authorization=Bearer token\n"),
        ([auth, token], "web/", "Www-Authenticate: Basic realm=\"traefik\""),
        ([token, auth], &signed_in, "401 Unauth"),
        ([redirect, auth], "web/", "302 Found"),
        ([auth, redirect], "web/", "401 Unauth"),
    ] {
        through(&mut proxy, "a", &specs);
        proxy.check(&[(line, expected)]).await;
    }

    through(&mut proxy, "a", &["basicAuth: {secret: users, headerField: X-User, removeHeader: true}"]);
    let response = proxy.get(&signed_in).await;
    assert!(
        response.contains("x-user=ann\n") && !response.contains("root") && !response.contains("authorization"),
        "{response}"
    );
}

#[tokio::test]
async fn a_service_admits_clients_or_answers_them() {
    let mut proxy = Proxy::of_new_cluster().await;
    let admits = "HTTP/1.1 200 OK\r\nRemote-User: ann\r\nX-Auth-Mail: a@b\r\nSet-Cookie: id=1\r\nSet-Cookie: x=1\r\n\
                  Content-Length: 0\r\nConnection: close\r\n\r\n";
    let refuses = "HTTP/1.1 302 Found\r\nLocation: /login\r\nContent-Length: 4\r\nConnection: close\r\n\r\npage";
    proxy.service("open", &[backend::scripted(admits).await]);
    proxy.service("shut", &[backend::scripted(refuses).await]);

    let options = "authResponseHeaders: [Remote-User, Remote-Groups], authResponseHeadersRegex: ^X-Auth-, addAuthCookiesToResponse: [id]";
    through(&mut proxy, "a", &[&format!("forwardAuth: {{address: 'http://open.default/', {options}}}")]);
    let response = proxy.get("web/|Remote-Groups: root|Remote_User: root|X-Auth-Role: root").await;
    assert!(
        ["remote-user=ann\n", "x-auth-mail=a@b\n", "Set-Cookie: id=1"].iter().all(|it| response.contains(it)),
        "{response}"
    );
    assert!(!response.contains("root") && !response.contains("x=1"), "{response}");

    through(&mut proxy, "a", &["forwardAuth: {address: 'http://shut.default.svc.cluster.local/check'}"]);
    proxy.check(&[("web/", "Location: http://shut.default.svc.cluster.local/login\r"), ("web/", "\r\n\r\npage")]).await;

    let port = proxy.reserve();
    proxy.service("down", &[port]);
    through(&mut proxy, "a", &["forwardAuth: {address: 'http://down.default.svc'}"]);
    proxy.check(&[("web/", "500 Internal")]).await;
}

#[tokio::test]
async fn an_allow_list_believes_only_trusted_proxies() {
    let mut proxy = Proxy::of_new_cluster().await;
    let behind_proxy = "ipWhiteList: {sourceRange: [192.0.2.7], ipStrategy: {depth: 1}}";
    let line = "web/|X-Forwarded-For: 198.51.100.1, 192.0.2.7";
    through(&mut proxy, "a", &[behind_proxy]);
    proxy.check(&[(line, "403 Forbidden")]).await;

    proxy.base += &class("ingress.skiff.io/trusted-proxies: 127.0.0.1");
    through(&mut proxy, "a", &[behind_proxy]);
    proxy.check(&[(line, "<a>"), ("web/|X-Forwarded-For: 192.0.2.7, 198.51.100.1", "403 Forbidden")]).await;
    through(&mut proxy, "a", &[LAN]);
    proxy.check(&[(line, "403 Forbidden")]).await;
}

#[tokio::test]
async fn the_first_middleware_has_the_last_word_on_a_response() {
    let mut proxy = with_users().await;
    let cors = "headers: {accessControlAllowOriginList: ['https://app'], accessControlAllowMethods: [GET, PUT], frameDeny: true}";
    let inner =
        "headers: {customFrameOptionsValue: SAMEORIGIN, stsSeconds: 60, customResponseHeaders: {X-Robots-Tag: none}}";
    through(&mut proxy, "a", &[cors, inner, "basicAuth: {secret: users}"]);

    let preflight = "OPTIONS web/|Origin: https://app|Access-Control-Request-Method: PUT";
    proxy.check(&[(preflight, "200 OK"), (preflight, "Access-Control-Allow-Methods: GET,PUT")]).await;
    proxy.check(&[("web/", "X-Frame-Options: DENY"), ("web/", "X-Robots-Tag: none")]).await;
    assert!(!proxy.get("web/").await.contains("Strict-Transport"));
    assert!(get_with_tls(&proxy, "web/").await.contains("Strict-Transport-Security: max-age=60"));
}

#[tokio::test]
async fn limits_of_rate_and_size_outlast_a_new_table() {
    let mut proxy = Proxy::of_new_cluster().await;
    let specs = ["rateLimit: {average: 1, period: 1h, burst: 2}", "buffering: {maxRequestBodyBytes: 3}"];
    through(&mut proxy, "a", &specs);
    proxy.check(&[("POST web/|Content-Length: 4", "413 Payload"), ("web/", "<a>")]).await;
    through(&mut proxy, "a", &specs);
    proxy.check(&[("web/", "429 Too Many"), ("web/", "Retry-After: 3")]).await;
}

#[tokio::test]
async fn large_responses_are_compressed_for_clients_that_accept_it() {
    let mut proxy = Proxy::of_new_cluster().await;
    through(&mut proxy, "a", &["compress: {}"]);
    let large = "x".repeat(5000);
    for line in ["web/|Accept-Encoding: gzip".to_owned(), format!("web/{large}|Accept-Encoding: br, gzip;q=0")] {
        proxy.check(&[(&line, "<a>")]).await;
    }

    let mut stream = connect(proxy.http).await;
    stream
        .write_all(format!("GET /{large} HTTP/1.0\r\nHost: web\r\nAccept-Encoding: gzip\r\n\r\n").as_bytes())
        .await
        .unwrap();
    assert!(backend::read_until(&mut stream, "\r\n\r\n").await.contains("Content-Encoding: gzip"));
    let mut body = Vec::new();
    stream.read_to_end(&mut body).await.unwrap();
    let mut text = String::new();
    flate2::read::GzDecoder::new(&body[..]).read_to_string(&mut text).unwrap();
    assert!(body.len() < 1000 && text.contains(&large), "{} bytes for {text}", body.len());
}

#[tokio::test]
async fn another_service_has_the_page_for_an_error() {
    let mut proxy = Proxy::of_new_cluster().await;
    through(
        &mut proxy,
        "a",
        &["errors: {status: ['401-403', '500'], query: '/{status}?rd={url}', service: {name: b, port: 80}}", LAN],
    );
    proxy.check(&[("web/x", "403 Forbidden"), ("web/x", "<b> GET /403?rd=http%3A%2F%2Fweb%2Fx ")]).await;
}

#[tokio::test]
async fn an_ingress_uses_the_middlewares_of_any_namespace_but_not_their_passwords() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &middleware("kube-system/lan-only", LAN);
    proxy.base += &middleware("kube/system-lan-only", "compress: {}");
    proxy.base += &middleware("shop/token", "headers: {customRequestHeaders: {Authorization: Bearer token}}");
    let with =
        |names: &str| annotated("i", "web/ a", &format!("traefik.ingress.kubernetes.io/router.middlewares: '{names}'"));

    proxy.apply(&with("kube-system-lan-only@kubernetescrd"));
    proxy.check(&[("web/", "403 Forbidden")]).await;
    proxy.apply(&with("shop-token@kubernetescrd"));
    proxy.check(&[("web/", "503 Service")]).await;
    proxy.warned("the password in Middleware shop/token is not this object's own").await;
    proxy.apply(&(with("shop-token@kubernetescrd") + &class("ingress.skiff.io/cross-namespace: 'true'")));
    proxy.check(&[("web/", "authorization=Bearer token")]).await;
}
