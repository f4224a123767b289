//! Ingresses and Gateways of different namespaces that want the same host.

use super::gateway::{gateway, route};
use super::*;

/// With the Service `x` in the namespace `other`, and a certificate for `*.shop.test` in the Secret `s`.
async fn with_tenant() -> (Proxy, String) {
    let mut proxy = Proxy::new().await;
    let port = backend::echo("x").await;
    let (pem, key) = certificate("*.shop.test");
    let (own_pem, own_key) = certificate("www.shop.test");
    proxy.base += &(secret("s", &pem, &key) + &secret("other/own", own_pem, &own_key));
    proxy.base += &format!(
        "- {{kind: Service, name: other/x, spec: {{ports: [{{port: 80, protocol: TCP}}]}}}}\n\
         - {{kind: EndpointSlice, name: other/x, metadata: {{labels: {{kubernetes.io/service-name: x}}}}, \
         ports: [{{port: {port}}}], endpoints: [{{addresses: [127.0.0.1]}}]}}\n"
    );
    (proxy, pem)
}

fn https_gateway(fields: &str) -> String {
    gateway(&[&format!(
        "{{name: s, port: $https, protocol: HTTPS, tls: {{certificateRefs: [{{name: s}}]}}, {fields}}}"
    )])
}

/// The response to `host/path`, in a connection to `www.shop.test` with the Gateway's certificate.
async fn get_verified(proxy: &Proxy, pem: &str, line: &str) -> String {
    exchange(proxy.tls("www.shop.test", pem, "http/1.1").await.unwrap(), &request(line)).await
}

#[tokio::test]
async fn no_ingress_of_another_namespace_takes_the_host_or_the_certificate() {
    let (mut proxy, pem) = with_tenant().await;
    let thieves = [
        ingress("other/i", "www.shop.test/ x", "tls: [{secretName: own}]"),
        ingress("other/i", "*.shop.test/ x", "tls: [{hosts: ['*.shop.test'], secretName: own}]"),
        ingress("other/i", "www.shop.test/ x ssl-passthrough=true", ""),
        ingress("other/i", "/ x", "tls: [{}]"),
    ];
    for hostname in ["hostname: www.shop.test", "hostname: '*.shop.test'", ""] {
        for thief in &thieves {
            let shop = route("HTTP r", &[("a", "matches: [{path: {value: /cart}}]")]);
            proxy.apply(&(https_gateway(hostname) + &shop + thief));
            assert!(get_verified(&proxy, &pem, "www.shop.test/cart").await.contains("<a>"), "{hostname} {thief}");
            assert!(get_verified(&proxy, &pem, "www.shop.test/").await.contains("404 Not"), "{hostname} {thief}");
            proxy.check(&[("www.shop.test/", "404 Not")]).await;
        }
    }
}

#[tokio::test]
async fn an_older_ingress_keeps_only_a_host_that_matches_a_wildcard() {
    let (mut proxy, pem) = with_tenant().await;
    proxy.base += &(ingress("other/i", "www.shop.test/ x", "") + &ingress("other/tls", "b.shop.test/ x", "tls: [{}]"));
    let shop = route("HTTP r", &[("a", "")]);

    proxy.apply(&(https_gateway("hostname: '*.shop.test'") + &shop));
    proxy.check(&[("www.shop.test/", "<x>")]).await;
    assert!(get_verified(&proxy, &pem, "www.shop.test/").await.contains("<a>"));

    proxy.apply(&(https_gateway("hostname: www.shop.test") + &shop));
    proxy.check(&[("www.shop.test/", "404 Not")]).await;
    proxy.warned("i Conflict: host www.shop.test belongs to Gateway default/gw").await;
    assert!(get_verified(&proxy, &pem, "b.shop.test/").await.contains("421 Mis"));
}

#[tokio::test]
async fn among_admitted_namespaces_the_oldest_has_the_host() {
    let (mut proxy, pem) = with_tenant().await;
    proxy.base += &https_gateway("allowedRoutes: {namespaces: {from: All}}");
    let tenant = ingress("other/i", "www.shop.test/ x", "tls: [{}]");
    let shop = route("HTTP r www.shop.test", &[("a", "")]);
    let own = ingress("i", "www.shop.test/ b", "tls: [{}]");

    for (objects, expected) in [([&tenant, &shop], "<x>"), ([&shop, &tenant], "<a>"), ([&shop, &own], "<b>")] {
        proxy.apply(&objects.map(String::as_str).concat());
        assert!(get_verified(&proxy, &pem, "www.shop.test/").await.contains(expected), "{objects:?}");
    }
}
