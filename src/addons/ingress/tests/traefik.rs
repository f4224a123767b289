//! The class `traefik`, and the settings that replace the values of its chart.

use super::guards::{annotated, get_with_tls};
use super::*;

const CLASS: &str = "ingressClassName: traefik";

#[tokio::test]
async fn both_entry_points_are_served_without_a_redirect() {
    let mut proxy = Proxy::new().await;
    proxy.apply(&ingress("i", "web/ a", CLASS));
    assert!(get_with_tls(&proxy, "web/").await.contains("<a>"), "with the default certificate");

    let with_tls = format!("{CLASS}, tls: [{{hosts: [web]}}]");
    for (line, expected) in [("web/ a", "<a>"), ("web/ a ssl-redirect=true", "308 Permanent")] {
        proxy.apply(&ingress("i", line, &with_tls));
        proxy.check(&[("web/", expected)]).await;
    }
}

#[tokio::test]
async fn the_entry_point_web_has_no_https_unless_that_would_skip_its_guards() {
    let mut proxy = Proxy::new().await;
    let web = "traefik.ingress.kubernetes.io/router.entrypoints: web";
    let guarded = format!("{web}, nginx.ingress.kubernetes.io/allowlist-source-range: 192.0.2.0/24");
    proxy.base += &(annotated("plain", "plain/ a", web) + &annotated("admin", "web/admin b", &guarded));
    proxy.apply(&ingress("public", "web/ a", CLASS));

    proxy.check(&[("plain/", "<a>")]).await;
    assert!(get_with_tls(&proxy, "plain/").await.contains("404 Not"));
    assert!(get_with_tls(&proxy, "web/admin").await.contains("403 Forbidden"));
}

#[tokio::test]
async fn a_certificate_serves_all_hosts_of_its_namespace_that_it_names() {
    let mut proxy = Proxy::new().await;
    let (pem, key) = certificate("*.corp.test");
    let with_tls = format!("{CLASS}, tls: [{{hosts: [a.corp.test], secretName: tls}}]");
    proxy.base += &(secret("tls", &pem, &key) + &ingress("a", "a.corp.test/ a", &with_tls));
    proxy.base += &(ingress("b", "b.corp.test/ b", CLASS) + &ingress("other/c", "c.corp.test/ c", CLASS));
    proxy.apply("");
    proxy.tls("b.corp.test", &pem, "http/1.1").await.unwrap();
    proxy.tls("c.corp.test", &pem, "http/1.1").await.unwrap_err();

    proxy.apply(&class("ingress.skiff.io/default-certificate: default/tls"));
    proxy.tls("c.corp.test", &pem, "http/1.1").await.unwrap();
    proxy.apply(&class("ingress.skiff.io/default-certificate: default/typo"));
    proxy.warned("skiff InvalidCertificateRef: Secret default/typo: not found").await;
}

#[tokio::test]
async fn a_setting_redirects_all_ingresses_that_do_not_object() {
    let mut proxy = Proxy::new().await;
    proxy.base += &(ingress("i", "web/ a", CLASS) + &ingress("plain", "plain/ b ssl-redirect=false", ""));
    proxy.apply(&class("ingress.skiff.io/https-redirect: 'true'"));
    proxy.check(&[("web/", "308 Permanent"), ("web/.well-known/acme-challenge/x", "<a>"), ("plain/", "<b>")]).await;
}

#[tokio::test]
async fn the_service_decides_how_its_pods_are_reached() {
    let (mut proxy, mut inner) = (Proxy::new().await, Proxy::new().await);
    inner.apply(&ingress("i", "/ c", CLASS));
    connect(inner.https).await;

    let prefix = "traefik.ingress.kubernetes.io/service";
    let scheme = |scheme: &str| format!("{prefix}.serversscheme: {scheme}");
    let cases = [
        (inner.https, "port: 443, name: ''", String::new(), "x-forwarded-proto=https"),
        (inner.https, "port: 8443, name: https-ui", String::new(), "x-forwarded-proto=https"),
        (inner.https, "port: 80, name: ''", scheme("https"), "x-forwarded-proto=https"),
        (inner.http, "port: 443, name: ''", scheme("http"), "x-forwarded-proto=http\n"),
        (inner.http, "port: 443, name: '', appProtocol: http", String::new(), "x-forwarded-proto=http\n"),
        (backend::echo("x").await, "port: 80, name: ''", scheme("h2c"), "HTTP/2.0"),
        (inner.http, "port: 80, name: ''", format!("{prefix}.sticky.cookie.name: pod"), "Set-Cookie: pod="),
        (inner.http, "port: 80, name: ''", format!("{prefix}.middlewares: auth"), "503 Service"),
        (inner.http, "port: 80, name: ''", format!("{prefix}.nativelb: 'true'"), "<c>"),
    ];
    for (target, port, annotations, expected) in cases {
        let (number, rest) = port.strip_prefix("port: ").unwrap().split_once(", ").unwrap();
        let service = format!(
            "- {{kind: Service, name: s, metadata: {{annotations: {{{annotations}}}}}, spec: {{ports: [{{{port}, protocol: TCP}}]}}}}\n\
             - {{kind: EndpointSlice, name: s, metadata: {{labels: {{kubernetes.io/service-name: s}}}}, \
             ports: [{{port: {target}, {rest}}}], endpoints: [{{addresses: [127.0.0.1]}}]}}\n"
        );
        proxy.apply(&(service + &ingress("i", "web/ s", CLASS).replace("number: 80", &format!("number: {number}"))));
        let response = proxy.get("web/").await;
        assert!(response.contains(expected), "{port} {annotations}: {response}");
    }
    proxy.warned("i UnsupportedAnnotation: Service s: traefik.ingress.kubernetes.io/service.nativelb").await;
}

#[tokio::test]
async fn a_path_that_is_left_to_the_implementation_may_end_within_a_segment() {
    let mut proxy = Proxy::new().await;
    proxy.base += &ingress("open", "web/api b", CLASS).replace("Prefix", "ImplementationSpecific");
    proxy.apply(&(ingress("prefix", "web/app c", CLASS) + &ingress("rest", "web/ a", CLASS)));
    proxy.check(&[("web/api-docs", "<b>"), ("web/app/x", "<c>"), ("web/apple", "<a>")]).await;
}
