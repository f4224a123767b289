//! Ingresses: rules, classes, annotations and certificates.

use super::*;

#[tokio::test]
async fn the_most_specific_rule_wins_and_then_the_oldest() {
    let mut proxy = Proxy::new().await;
    let rules = ["web/ a", "web/api b", "=web/api c", "*.wild/ b", "/any c", "web/api/ a", "lost/ missing"];
    proxy.apply(&ingresses(&rules));
    let cases = [
        ("WEB.:80/apix?q=1", "<a> GET /apix?q=1 "),
        ("web/api/v1", "<b>"),
        ("web/api", "<c>"),
        ("one.wild/", "<b>"),
        ("two.one.wild/", "404 Not"),
        ("other/any", "<c>"),
        ("lost/", "503 Service"),
    ];
    proxy.check(&cases).await;
    proxy.warned("i5 Conflict: prefix web/api is already served by Ingress default/i1").await;
    proxy.warned("i6 BackendNotFound: Service default/missing does not exist").await;
    proxy.apply(&ingress("i", "web/api a", "defaultBackend: {service: {name: b, port: {number: 80}}}"));
    proxy.check(&[("web/api", "<a>"), ("web/", "<b>"), ("other/", "<b>")]).await;
}

#[tokio::test]
async fn ingresses_that_may_belong_to_another_controller_are_left_alone() {
    let mut proxy = Proxy::new().await;
    let mut served = |more: &str| {
        let named = ["skiff", "nginx", "traefik"].map(|it| ingress(it, "web/ a", &format!("ingressClassName: {it}")));
        let old = "- {kind: Ingress, name: old, metadata: {creationTimestamp: '2020-01-01T00:00:00Z'}}\n";
        proxy.apply(&[more, old, &named.concat(), &ingress("plain", "web/ a", "")].concat());
        proxy
            .translation
            .statuses
            .iter()
            .filter(|(it, _)| it.kind.kind == "Ingress")
            .map(|(it, _)| it.object.key().name())
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!(served(""), "skiff traefik plain");
    assert_eq!(served("- {kind: IngressClass, name: nginx, spec: {controller: k8s.io/ingress-nginx}}\n"), "skiff");
    assert_eq!(served(&class("ingressclass.kubernetes.io/is-default-class: 'true'")), "old skiff traefik plain");
}

#[tokio::test]
async fn an_ingress_that_nobody_serves_gets_an_event() {
    let mut proxy = Proxy::new().await;
    let mut reported = |more: &str| {
        let named = ["nginx", "traefik"].map(|it| ingress(it, &format!("{it}/ a"), &format!("ingressClassName: {it}")));
        let legacy = "- {kind: Ingress, name: legacy, metadata: {annotations: {kubernetes.io/ingress.class: gce}}, \
                      status: {loadBalancer: {ingress: [{ip: 192.0.2.9}]}}}\n";
        let old = "- {kind: Ingress, name: old, metadata: {creationTimestamp: '2020-01-01T00:00:00Z'}}\n";
        proxy.apply(&[more, old, legacy, &named.concat()].concat());
        let warnings = proxy.translation.warnings.iter().filter(|it| it.reason == "NotServed");
        warnings.map(|it| it.regarding.name.as_str()).collect::<Vec<_>>().join(" ")
    };
    let nginx = |is_default: bool| {
        format!(
            "- {{kind: IngressClass, name: nginx, spec: {{controller: k8s.io/ingress-nginx}}, \
             metadata: {{annotations: {{ingressclass.kubernetes.io/is-default-class: '{is_default}'}}}}}}\n"
        )
    };
    assert_eq!(reported(""), "old nginx");
    assert_eq!(reported(&nginx(false)), "old traefik");
    assert_eq!(reported(&nginx(true)), "traefik");
}

#[tokio::test]
async fn urls_that_nginx_and_traefik_take_reach_the_backend() {
    let mut proxy = Proxy::new().await;
    proxy.apply(&ingresses(&["one/ a", "two/ a", "two/café b", "moved/ a rewrite-target=/x"]));
    let cases = [
        ("two/x/.%2E/caf%C3%A9/./y?/../z", "<b> GET /caf%C3%A9/y?/../z "),
        ("two/<a>`?q={\"a\":\"<b>\"}", "<a> GET /%3Ca%3E%60?q={%22a%22:%22%3Cb%3E%22} "),
        ("one/files/a%2F..%2Fb", "<a> GET /files/a%2F..%2Fb "),
        ("two/files/a%2F..%2Fb", "400 Bad"),
        ("moved/files/a%2F..%2Fb", "400 Bad"),
    ];
    proxy.check(&cases).await;

    // On one connection, and never in a body.
    let mut stream = connect(proxy.http).await;
    for _ in 0..3 {
        let head = request("POST one/?\"|Content-Length: 9").replace("close", "keep-alive");
        stream.write_all(format!("{head}GET /?\" x").as_bytes()).await.unwrap();
        let response = backend::read_until(&mut stream, "peer=").await;
        assert!(response.contains("POST /?%22 ") && response.contains("body=GET /?\" x\n"), "{response}");
    }
}

#[tokio::test]
async fn a_port_is_wanted_only_while_it_is_needed() {
    let mut proxy = Proxy::new().await;
    proxy.apply(&ingresses(&["web/ a"]));
    assert!(proxy.translation.table.user_of(proxy.http).is_some());
    assert!(proxy.translation.table.user_of(proxy.https).is_none(), "no Ingress has TLS");
    proxy.apply("");
    assert!(proxy.translation.table.ports.is_empty());
}

#[tokio::test]
async fn annotations_take_effect_or_are_reported() {
    let mut proxy = Proxy::new().await;
    proxy.apply(&ingresses(&[
        "typo/ a proxy-body-size=big limit-rps=1",
        "auth/ a auth-type=basic",
        "range/ a whitelist-source-range=nonsense",
        "web/app(/|$)(.*) a rewrite-target=/$2 upstream-vhost=inner",
        "web/admin a allowlist-source-range=192.0.2.0/24",
        "web/ b",
        "moved/ a permanent-redirect=https://new$request_uri",
        "root/ui a app-root=/ui",
        "cors/ a enable-cors=True cors-allow-origin=https://*.ok",
        "small/ a proxy-body-size=4",
    ]));
    let cases = [
        ("typo/", "<a>"),
        ("auth/", "503 Service"),
        ("range/", "503 Service"),
        ("web/app/x/y?z", "<a> GET /x/y?z "),
        ("web/app", "\nhost=inner\n"),
        ("web//%61dmin|X-Forwarded-For: 192.0.2.1", "403 Forbidden"),
        ("web/x/../admin", "403 Forbidden"),
        ("web/x/..%2fadmin", "400 Bad"),
        ("moved/x?y", "Location: https://new/x?y\r"),
        ("root/", "Location: /ui\r"),
        ("OPTIONS cors/|Origin: https://a.ok|Access-Control-Request-Method: PUT", "204 No"),
        ("cors/|Origin: https://a.ok", "Access-Control-Allow-Origin: https://a.ok"),
        ("POST small/|Content-Length: 5", "HTTP/1.1 413"),
    ];
    proxy.check(&cases).await;
    assert!(!proxy.get("cors/|Origin: https://a.other").await.contains("Allow-Origin"));
    let chunked = request("POST small/|Transfer-Encoding: chunked");
    assert!(proxy.raw(&format!("{chunked}4\r\nfour\r\n0\r\n\r\n")).await.contains("body=four"));
    assert!(proxy.raw(&format!("{chunked}5\r\nfive!\r\n0\r\n\r\n")).await.starts_with("HTTP/1.1 413"));
    proxy.warned("i0 InvalidAnnotation: nginx.ingress.kubernetes.io/proxy-body-size must be a size").await;
    proxy.warned("i0 UnsupportedAnnotation: nginx.ingress.kubernetes.io/limit-rps").await;
}

#[tokio::test]
async fn a_cookie_keeps_a_client_on_its_endpoint() {
    let mut proxy = Proxy::new().await;
    proxy.service("two", &[backend::echo("1").await, backend::echo("2").await]);
    proxy.apply(&ingresses(&["web/ two affinity=cookie"]));
    let first = proxy.get("web/").await;
    let (own, other) = if first.contains("<1>") { ("<1>", "<2>") } else { ("<2>", "<1>") };
    let cookie = first.split("Set-Cookie: ").nth(1).unwrap().split(';').next().unwrap();
    let again = format!("web/|Cookie: x=y; {cookie}");
    proxy.check(&[(&again, own), (&again, own), ("web/", other)]).await;
}

#[tokio::test]
async fn certificates_are_chosen_by_name_and_replaced_without_closing_connections() {
    let mut proxy = Proxy::new().await;
    let [(old, old_key), (new, new_key), (shop, shop_key)] = ["web", "web", "shop"].map(certificate);
    proxy.base += &ingress("web", "web/ a", "tls: [{hosts: [web], secretName: web}]");
    proxy.base += &ingress("shop", "shop/ b", "tls: [{hosts: [shop, wrong], secretName: shop}]");
    let utf16: Vec<u8> =
        format!("\u{feff}{shop}").replace('\n', "\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    proxy.base += &secret("shop", utf16, &shop_key);
    proxy.apply(&secret("web", &old, &old_key));
    let open = proxy.tls("web", &old, "http/1.1").await.unwrap();
    let redirect = format!("Location: https://web:{}/x\r", proxy.https);
    proxy.check(&[("web/x", &redirect), ("web/.well-known/acme-challenge/x", "<a>")]).await;
    proxy.warned("shop CertificateMismatch: the certificate in Secret shop is for shop, not wrong").await;

    proxy.apply(&secret("web", &new, &new_key));
    proxy.tls("web", &new, "http/1.1").await.unwrap();
    assert!(exchange(open, &request("web/")).await.contains("x-forwarded-proto=https"));

    proxy.apply(&secret("web", &new, &old_key));
    proxy.warned("web InvalidCertificateRef: Secret default/web: tls.key cannot be used with tls.crt").await;
    assert!(exchange(proxy.tls("shop", &shop, "http/1.1").await.unwrap(), &request("shop/")).await.contains("<b>"));
}

#[tokio::test]
async fn a_canary_is_chosen_by_header_then_cookie_then_weight() {
    let mut proxy = Proxy::new().await;
    proxy.service("empty", &[]);
    proxy.base += &ingress("other/foreign", "web/ c canary=true canary-weight=100", "");
    for (canary, headers, expected) in [
        ("b canary-by-header=X", "|X: always", "<b>"),
        ("b canary-by-header=X canary-by-cookie=c", "|X: never|Cookie: c=always", "<a>"),
        ("b canary-by-header=X canary-by-cookie=c", "|X: other|Cookie: c=always", "<b>"),
        ("b canary-by-cookie=c canary-weight=100", "|Cookie: c=never", "<a>"),
        ("b canary-by-header=X canary-by-header-value=v2", "|X: v2", "<b>"),
        ("b canary-by-header=X canary-by-header-value=v2", "|X: always", "<a>"),
        ("b canary-by-header=X canary-by-header-pattern=^v[2-9]", "|X: v3.1", "<b>"),
        ("b canary-weight=half", "", "<a>"),
        ("empty canary-weight=100", "", "<a>"),
        ("b canary-weight=250 canary-weight-total=1000", "", "200 OK"),
    ] {
        proxy.apply(&ingresses(&[&format!("web/ {canary} canary=True"), "web/ a affinity=cookie"]));
        proxy.check(&[(&format!("web/{headers}"), expected)]).await;
    }
    let mut chosen = Vec::new();
    for _ in 0..40 {
        chosen.extend(Some(proxy.get("web/").await).filter(|response| response.contains("<b>")));
    }
    assert!(matches!(chosen.len(), 8..=12), "{}", chosen.len());
    let cookie = chosen[0].split("Set-Cookie: ").nth(1).unwrap().split(';').next().unwrap();
    proxy.check(&[(format!("web/|Cookie: {cookie}").as_str(), "<b>"); 4]).await;
    proxy.warned("foreign UnusedCanary: no Ingress in this namespace serves prefix web").await;
}

#[tokio::test]
async fn external_names_lead_to_services_but_not_to_the_loopback_interface() {
    let mut proxy = Proxy::new().await;
    for (name, host, port) in
        [("alias", "b.default.svc.cluster.local.", 80), ("local", "127.0.0.1", backend::echo("x").await)]
    {
        proxy.base += &format!(
            "- {{kind: Service, name: {name}, spec: {{type: ExternalName, externalName: {host}, ports: [{{port: 80, targetPort: {port}}}]}}}}\n"
        );
        proxy.base += &ingress(name, &format!("{name}/ {name}"), "");
    }
    proxy.apply("");
    proxy.check(&[("alias/", "<b>"), ("local/", "502 Bad")]).await;
    proxy.warned("loopback and link-local addresses are not allowed").await;
    proxy.apply(&class("ingress.skiff.io/external-names: 'false'"));
    proxy.check(&[("alias/", "503 Service")]).await;
}
