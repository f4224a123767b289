//! A request for a protected path never reaches a backend without its guards.

use super::auth::{login, users};
use super::gateway::{PLAIN, gateway, reasons, route};
use super::*;

const PASSWORD: &str = "auth-type=basic auth-secret=file";

/// With a public Ingress for the host `web`, and the Secret for [`PASSWORD`].
async fn with_public_site() -> Proxy {
    let mut proxy = Proxy::new().await;
    proxy.base += &(users("file", "auth", "ann:{PLAIN}a") + &ingress("public", "web/ a", ""));
    proxy
}

#[tokio::test]
async fn an_invalid_expression_closes_all_that_it_could_match() {
    let mut proxy = with_public_site().await;
    proxy.apply(&ingresses(&[&format!("web/private/(?!health).* b use-regex=true {PASSWORD}"), "web/private/x c"]));
    proxy.check(&[("web/Private/", "503 Service"), (&login("web/private/x", "ann:a"), "503 Service")]).await;
    proxy.check(&[("web/other", "<a>")]).await;
    proxy.warned("i0 InvalidPath: /private/(?!health).*: error parsing regexp").await;

    proxy.apply(&ingresses(&["app/(?!api).* b use-regex=true", "app/api c"]));
    proxy.check(&[("app/", "503 Service"), ("app/api", "<c>")]).await;
}

#[tokio::test]
async fn a_dropped_rule_with_guards_does_not_leave_its_requests_to_others() {
    let mut proxy = Proxy::new().await;
    proxy.base += &(gateway(&[PLAIN]) + &route("HTTP public", &[("a", "")]));
    let header = "headers: [{name: V, type: RegularExpression, value: '('}]";
    for (rule, expected) in [
        ("matches: [{path: {type: RegularExpression, value: '/p/(?!x).*'}}]".to_owned(), "500 Internal"),
        (format!("matches: [{{path: {{value: /p}}, {header}}}], filters: [{{type: ExtensionRef}}]"), "500 Internal"),
        (
            "matches: [{path: {value: /p}}], timeouts: {request: x}, filters: [{type: ExternalAuth}]".into(),
            "500 Internal",
        ),
        (format!("matches: [{{path: {{value: /p}}, {header}}}]"), "<a>"),
    ] {
        proxy.apply(&route("HTTP private", &[("b", &rule)]));
        proxy.check(&[("web/p/a|V: 1", expected), ("web/", "<a>")]).await;
        assert!(reasons(&proxy, "private")[0].starts_with("UnsupportedValue"), "{rule}");
    }
}

#[tokio::test]
async fn other_spellings_of_a_path_need_its_password() {
    let mut proxy = with_public_site().await;
    let paths = ["web/admin", "web/a/b", "web/café", "web/x@y", "=web/exact", "web/glob/*"];
    proxy.base += &paths
        .iter()
        .enumerate()
        .map(|(it, path)| ingress(&format!("p{it}"), &format!("{path} b {PASSWORD}"), ""))
        .collect::<String>();
    proxy.apply(&ingresses(&[&format!("web/ré/.*[.]pdf$ b use-regex=true {PASSWORD}"), "web/admin/public c"]));

    let spellings = "ADMIN admin;x ;x/admin admin%3bx admin. admin%20 admin%00 admin\\x admin%5Cx %5cadmin %2561dmin \
                     admin%3f .%5cadmin admin/PUBLIC a;%2Fz/b caf%c3%a9 CAF%C3%89 x%40y exact/ exact;x glob/x \
                     r%C3%A9/a;b.pdf r%C3%A9/a.pdf;x";
    for path in spellings.split(' ') {
        proxy.check(&[(&format!("web/{path}"), "401 Unauthorized")]).await;
    }
    for path in ["administrator", "Other;admin", "x/admin", "exact/x"] {
        proxy.check(&[(&format!("web/{path}"), "<a>")]).await;
    }
    proxy.check(&[("web/admin/public", "<c>"), (&login("web/Admin", "ann:a"), "<a> GET /Admin ")]).await;
}

#[tokio::test]
async fn all_guards_apply_to_other_spellings() {
    let mut proxy = with_public_site().await;
    let open_ended = ingress("open", &format!("web/db b {PASSWORD}"), "").replace("Prefix", "ImplementationSpecific");
    proxy.base += &(open_ended + &gateway(&[PLAIN]));
    proxy.base += &route(
        "HTTP r app",
        &[
            ("a", ""),
            ("b", "matches: [{path: {type: RegularExpression, value: '/Api/.*'}}], filters: [{type: ExtensionRef}]"),
        ],
    );
    proxy.apply(&ingresses(&[
        "web/lan b allowlist-source-range=192.0.2.0/24",
        &format!("web/x b {PASSWORD}"),
        &format!("web/x/y c {PASSWORD}"),
    ]));
    proxy
        .check(&[("web/LAN", "403 Forbidden"), ("web/db.php", "401 Unauthorized"), ("app/API/x", "500 Internal")])
        .await;
    proxy.check(&[(&login("web/x/Y", "ann:a"), "<b>")]).await;
}

/// An Ingress from `host/path service`, with annotations as `key: value, ...`.
pub fn annotated(name: &str, line: &str, annotations: &str) -> String {
    ingress(name, line, "").replace("annotations: {}", &format!("annotations: {{{annotations}}}"))
}

#[tokio::test]
async fn an_annotation_that_may_restrict_access_is_applied_or_closes_its_ingress() {
    let mut proxy = with_public_site().await;
    for (annotations, expected) in [
        ("nginx.ingress.kubernetes.io/enable-modsecurity: 'true'", "503 Service"),
        ("nginx.ingress.kubernetes.io/enable-global-auth: 'true'", "503 Service"),
        ("nginx.ingress.kubernetes.io/proxy-ssl-verify: 'on'", "503 Service"),
        ("nginx.ingress.kubernetes.io/force-ssl-redirect: 'yes'", "503 Service"),
        ("nginx.ingress.kubernetes.io/rewrite-target: 'no path'", "503 Service"),
        ("traefik.ingress.kubernetes.io/router.Middlewares: auth", "503 Service"),
        ("ingress.kubernetes.io/auth-type: basic", "503 Service"),
        ("haproxy.org/allow-list: 192.0.2.0/24", "503 Service"),
        ("nginx.ingress.kubernetes.io/force-ssl-redirect: '1'", "308 Permanent"),
        ("ingress.kubernetes.io/auth-secret: file, nginx.ingress.kubernetes.io/auth-secret: file", "401 Unauthorized"),
        ("nginx.ingress.kubernetes.io/enable-modsecurity: 'false'", "<b>"),
        ("nginx.ingress.kubernetes.io/limit-whitelist: 192.0.2.0/24", "<b>"),
        ("ingress.kubernetes.io/rewrite-target: /, nginx.org/client-max-body-size: 1m", "<b>"),
    ] {
        proxy.apply(&annotated("i", "web/x b", annotations));
        let response = proxy.get("web/x").await;
        assert!(response.contains(expected), "{annotations}: {response}");
    }
}

#[tokio::test]
async fn a_guard_for_a_whole_host_closes_the_other_ingresses_of_its_namespace() {
    let mut proxy = with_public_site().await;
    proxy.apply(&ingress("other/i", "web/x b auth-tls-secret=ca", ""));
    proxy.check(&[("web/", "<a>")]).await;

    proxy.apply(&ingress("i", "web/x b auth-tls-secret=ca", ""));
    proxy.check(&[("web/", "503 Service")]).await;
    proxy
        .warned("public UnsupportedAnnotation: nginx.ingress.kubernetes.io/auth-tls-secret of Ingress default/i")
        .await;
}

/// An Ingress from `host/path service`, with annotations of Traefik's routers as `name: value`.
fn router(name: &str, line: &str, annotations: &[&str]) -> String {
    let annotations: Vec<String> =
        annotations.iter().map(|it| format!("traefik.ingress.kubernetes.io/router.{it}")).collect();
    annotated(name, line, &annotations.join(", "))
}

pub async fn get_with_tls(proxy: &Proxy, line: &str) -> String {
    let connector = tokio_rustls::TlsConnector::from(Arc::new(tls::unverified_client_config(None).unwrap()));
    let stream = connector.connect("web".try_into().unwrap(), connect(proxy.https).await).await.unwrap();
    exchange(stream, &request(line)).await
}

#[tokio::test]
async fn only_the_entry_point_web_is_plain_http() {
    let mut proxy = with_public_site().await;
    proxy.base += &router("opens-https", "other/ c", &["tls: 'true'"]);
    let cases: [(&[&str], _, _); 6] = [
        (&["entrypoints: 'web, websecure'"], "<b>", "<b>"),
        (&["entryPoints: websecure"], "308 Permanent", "<b>"),
        (&["entrypoints: 'web,websecure'", "tls: 'true'"], "308 Permanent", "<b>"),
        (&["tls.certresolver: acme"], "308 Permanent", "<b>"),
        (&["entrypoints: 'internal,websecure'"], "308 Permanent", "<b>"),
        (&["entrypoints: internal"], "503 Service", "503 Service"),
    ];
    for (annotations, plain, secure) in cases {
        proxy.apply(&router("i", "web/.well-known b", annotations));
        proxy.check(&[("web/.well-known/acme-challenge/x|X-Forwarded-Proto: https", plain)]).await;
        assert!(get_with_tls(&proxy, "web/.well-known").await.contains(secure), "{annotations:?}");
    }
    proxy.warned("i UnknownEntryPoint: there is no entry point internal").await;
}

#[tokio::test]
async fn a_namespace_can_have_a_path_once_for_each_entry_point() {
    let mut proxy = Proxy::new().await;
    let internal = router("internal", "web/ c", &["entrypoints: internal"]);
    let plain = router("plain", "web/ a", &["entrypoints: web"]);
    let secure = router("secure", "web/ b", &["entrypoints: websecure"]);
    for order in [[&internal, &plain, &secure], [&secure, &plain, &internal]] {
        proxy.apply(&order.map(String::as_str).concat());
        proxy.check(&[("web/", "<a>")]).await;
        assert!(get_with_tls(&proxy, "web/").await.contains("<b>"));
    }

    proxy.apply(&(secure + &router("other/plain", "web/ a", &["entrypoints: web"])));
    proxy.check(&[("web/", "308 Permanent")]).await;
}

#[tokio::test]
async fn traefiks_path_matcher_decides_what_is_closed() {
    let mut proxy = with_public_site().await;
    let closed = router("i", "web/v[0-9]/admin b", &["pathmatcher: PathRegexp", "middlewares: auth"]);
    proxy.apply(&closed.replace("Prefix", "ImplementationSpecific"));
    proxy.check(&[("web/api/v1/admin", "503 Service"), ("web/v1/other", "<a>")]).await;
}
