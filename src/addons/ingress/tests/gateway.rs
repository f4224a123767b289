//! Gateway API: matching, filters, attachment and statuses.

use super::*;

pub const PLAIN: &str = "{name: http, port: $http, protocol: HTTP}";

pub fn gateway(listeners: &[&str]) -> String {
    format!("- {{kind: Gateway, name: gw, spec: {{gatewayClassName: skiff, listeners: [{}]}}}}\n", listeners.join(", "))
}

/// A route from `KIND NAME [HOST [LISTENER]]`, and rules as backend and other fields.
pub fn route(line: &str, rules: &[(&str, &str)]) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let host = words.get(2).map_or(String::new(), |host| format!("'{host}'"));
    let section = words.get(3).map_or(String::new(), |name| format!("sectionName: {name}"));
    let rule = |(to, more): &(&str, &str)| format!("{{backendRefs: [{{port: 80, name: {to}}}], {more}}}");
    let (kind, name, rules) = (words[0], words[1], rules.iter().map(rule).collect::<Vec<_>>().join(", "));
    format!(
        "- {{kind: {kind}Route, name: {name}, spec: {{parentRefs: [{{name: gw, namespace: default, {section}}}], \
         hostnames: [{host}], rules: [{rules}]}}}}\n"
    )
}

pub fn status<'a>(proxy: &'a Proxy, name: &str) -> &'a Tree {
    &proxy.translation.statuses.iter().find(|(it, _)| it.object.key().name() == name).unwrap().1
}

pub fn own_reasons(status: &Tree) -> String {
    status.items("conditions").iter().map(|it| it.text("reason")).collect::<Vec<_>>().join(" ")
}

/// The reasons of the conditions of a route's parents, a policy's ancestors or a Gateway's listeners.
pub fn reasons(proxy: &Proxy, name: &str) -> Vec<String> {
    ["parents", "ancestors", "listeners"]
        .iter()
        .flat_map(|list| status(proxy, name).items(list))
        .map(own_reasons)
        .collect()
}

/// A Gateway with more fields for its spec.
pub fn gateway_with(listeners: &[&str], fields: &str) -> String {
    gateway(listeners).replacen("spec: {", &format!("spec: {{{fields}, "), 1)
}

#[tokio::test]
async fn precedence_is_path_method_headers_query_age() {
    let mut proxy = Proxy::new().await;
    let rules = [
        ("a", ""),
        ("b", "matches: [{queryParams: [{name: q, value: 'x y'}]}, {method: PUT}]"),
        ("c", "matches: [{headers: [{name: V, type: RegularExpression, value: '[0-9]'}]}, {path: {value: /p}}]"),
        ("a", "matches: [{path: {type: Exact, value: /p}}]"),
    ];
    let grpc = [("b", "matches: [{method: {service: pkg.S}}]"), ("c", "matches: [{method: {method: M}}]")];
    proxy.base += &(gateway(&[PLAIN]) + &route("GRPC g rpc", &grpc));
    proxy.apply(&(route("HTTP old", &rules) + &route("HTTP new", &[("b", "")])));
    proxy.check(&[("w/|v: 12", "<a>"), ("w/?q=x+y", "<b>"), ("w/?q=x%20y|v: 1", "<c>"), ("PUT w/|v: 1", "<b>")]).await;
    proxy.check(&[("PUT w/p/", "<c>"), ("w/p", "<a>"), ("rpc/pkg.S/M", "<b> GET http:"), ("rpc/T/M", "<c>")]).await;
    proxy.warned("new Conflict: an identical match is already served by HTTPRoute default/old").await;
}

#[tokio::test]
async fn listeners_isolate_hosts_and_choose_their_routes() {
    let mut proxy = Proxy::new().await;
    proxy.base += &gateway(&[PLAIN, "{name: wild, hostname: '*.shop', port: $http, protocol: HTTP}"]);
    let cases = [
        ("HTTP hidden x.shop http", "hidden", "Accepted ResolvedRefs"),
        ("HTTP deep *.eu.shop wild", "deep", "Accepted ResolvedRefs"),
        ("HTTP host shop wild", "host", "NoMatchingListenerHostname ResolvedRefs"),
        ("HTTP section shop none", "section", "NoMatchingParent ResolvedRefs"),
        ("HTTP other/foreign", "foreign", "NotAllowedByListeners BackendNotFound"),
        ("TLS kind", "kind", "NotAllowedByListeners ResolvedRefs"),
    ];
    proxy.apply(&cases.map(|(line, ..)| route(line, &[("a", "")])).concat());
    proxy.check(&[("x.shop/", "404 Not"), ("x.y.eu.shop/", "<a>"), ("shop/", "404 Not")]).await;
    for (_, name, expected) in cases {
        assert_eq!(reasons(&proxy, name), [expected], "{name}");
    }
}

#[tokio::test]
async fn references_to_other_namespaces_need_a_grant() {
    let mut proxy = Proxy::new().await;
    let (pem, key) = certificate("web");
    proxy.base += &gateway(&[
        "{name: http, port: $http, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}",
        "{name: https, port: $https, protocol: HTTPS, tls: {certificateRefs: [{name: web, namespace: vault}]}}",
    ]);
    proxy.base += &(secret("vault/web", pem, &key) + &route("HTTP team/r", &[("a, namespace: default", "")]));
    let grants = |name: &str| {
        format!(
            "- {{kind: ReferenceGrant, name: g, spec: {{from: [{{kind: HTTPRoute, namespace: team}}], to: [{{kind: Service, {name}}}]}}}}\n\
             - {{kind: ReferenceGrant, name: vault/g, spec: {{from: [{{kind: Gateway, namespace: default}}], to: [{{kind: Secret, {name}}}]}}}}"
        )
    };
    proxy.apply(&grants("name: another"));
    proxy.check(&[("web/", "500 Internal")]).await;
    assert_eq!(reasons(&proxy, "r"), ["Accepted RefNotPermitted"]);
    assert_eq!(reasons(&proxy, "gw")[1], "Accepted RefNotPermitted Invalid NoConflicts");
    assert!(proxy.translation.references.secrets.is_empty(), "nodes do not get it");
    proxy.apply(&grants(""));
    proxy.check(&[("web/", "<a>")]).await;
    assert_eq!(reasons(&proxy, "gw")[1], "Accepted ResolvedRefs Programmed NoConflicts");
}

#[tokio::test]
async fn filters_change_requests_and_responses() {
    let mut proxy = Proxy::new().await;
    let cases = [
        ("RequestHeaderModifier, requestHeaderModifier: {add: [{name: X, value: two}]}", "\nx=one,two\n"),
        ("ResponseHeaderModifier, responseHeaderModifier: {set: [{name: Z, value: z}]}", "\nZ: z\r"),
        ("URLRewrite, urlRewrite: {path: {replacePrefixMatch: /new}}", "GET /new/x?q "),
        ("RequestRedirect, requestRedirect: {scheme: https}", "Location: https://web/old/x?q\r"),
        ("RequestRedirect, requestRedirect: {hostname: h, port: 81, path: {replaceFullPath: /f}}", "http://h:81/f?q\r"),
        ("CORS, cors: {allowOrigins: ['*'], allowCredentials: true}", "Allow-Origin: https://o\r"),
        ("ExtensionRef", "500 Internal"),
        ("URLRewrite, urlRewrite: {path: {type: ReplaceFullPath}}", "500 Internal"),
    ];
    for (filter, expected) in cases {
        let rule = format!("matches: [{{path: {{value: /old}}}}], filters: [{{type: {filter}}}]");
        proxy.apply(&(gateway(&[PLAIN]) + &route("HTTP r", &[("a", &rule)])));
        proxy.check(&[("web/old/x?q|X: one|Origin: https://o", expected)]).await;
    }
}

#[tokio::test]
async fn traffic_is_split_mirrored_and_timed() {
    let mut proxy = Proxy::new().await;
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    proxy.service("silent", &[silent.local_addr().unwrap().port()]);
    let rules = [
        ("a, weight: 75}, {port: 80, name: b, weight: 25}, {port: 80, name: c, weight: 0", ""),
        (
            "a",
            "matches: [{method: POST}], filters: [{type: RequestMirror, requestMirror: {backendRef: {name: silent, port: 80}}}]",
        ),
        ("silent", "matches: [{method: PUT}], timeouts: {request: 50ms}"),
    ];
    proxy.apply(&(gateway(&[PLAIN]) + &route("HTTP r", &rules)));
    let mut all = String::new();
    for _ in 0..40 {
        all += &proxy.get("web/").await;
    }
    assert!(matches!(["<a>", "<b>", "<c>"].map(|name| all.matches(name).count()), [29..=31, 9..=11, 0]));
    assert!(proxy.raw(&(request("POST web/|Content-Length: 3") + "hi!")).await.contains("body=hi!"));
    assert!(backend::read_until(&mut silent.accept().await.unwrap().0, "hi!").await.starts_with("POST / "));
    proxy.check(&[("PUT web/", "504 Gateway")]).await;
}

#[tokio::test]
async fn one_port_serves_https_and_tls_routes_by_server_name() {
    let mut proxy = Proxy::new().await;
    let (pem, key) = certificate("*.example.test");
    let listener = |name: &str, protocol: &str| {
        let tls = "tls: {certificateRefs: [{name: s}]}";
        format!("{{name: {name}, hostname: {name}.example.test, port: $https, protocol: {protocol}, {tls}}}")
    };
    let listeners = [("a", "HTTPS"), ("b", "HTTPS"), ("c", "TLS"), ("d", "HTTP"), ("e", "UDP")];
    proxy.base += &gateway(&listeners.map(|(name, protocol)| listener(name, protocol)).each_ref().map(String::as_str));
    proxy.apply(&[secret("s", &pem, &key), route("HTTP h", &[("a", "")]), route("TLS t", &[("c", "")])].concat());
    for (sni, host, expected) in [("a", "a", "<a>"), ("a", "b", "421 Mis"), ("c", "a", "<c>")] {
        let stream = proxy.tls(&format!("{sni}.example.test"), &pem, "http/1.1").await.unwrap();
        assert!(exchange(stream, &request(&format!("{host}.example.test/"))).await.contains(expected), "{sni} {host}");
    }
    assert!(proxy.tls("d.example.test", &pem, "http/1.1").await.is_err());
    let rejected = [
        "ProtocolConflict ResolvedRefs Invalid ProtocolConflict",
        "UnsupportedProtocol ResolvedRefs Invalid NoConflicts",
    ];
    assert_eq!(reasons(&proxy, "gw")[3..], rejected);
}

#[tokio::test]
async fn a_tcp_listener_relays_to_its_oldest_route() {
    let mut proxy = Proxy::new().await;
    proxy.base += &gateway(&["{name: tcp, port: $http, protocol: TCP}"]);
    proxy.apply(
        &[route("HTTP h", &[("a", "")]), route("TCP old", &[("b", "")]), route("TCP new", &[("c", "")])].concat(),
    );
    let response = proxy.get("web/").await;
    assert!(response.contains("<b>") && !response.contains("x-forwarded"), "{response}");
    assert_eq!(reasons(&proxy, "h"), ["NotAllowedByListeners ResolvedRefs"]);
}

#[tokio::test]
async fn listener_sets_extend_a_gateway_that_allows_them() {
    let mut proxy = Proxy::new().await;
    for name in ["other/foreign", "first", "second"] {
        proxy.base += &format!(
            "- {{kind: ListenerSet, name: {name}, spec: {{parentRef: {{name: gw, namespace: default}}, \
             listeners: [{{name: shop, hostname: shop, port: $http, protocol: HTTP}}]}}}}\n"
        );
    }
    proxy.base += &route("HTTP main", &[("a", "")]);
    proxy.base += &route("HTTP shop", &[("b", "")]).replace("name: gw", "kind: ListenerSet, name: first");
    proxy.apply(&gateway(&[PLAIN]));
    proxy.check(&[("shop/", "<a>")]).await;
    assert_eq!(own_reasons(status(&proxy, "first")), "NotAllowed NotAllowed");

    proxy.apply(&gateway_with(&[PLAIN], "allowedListeners: {namespaces: {from: Same}}"));
    proxy.check(&[("shop/", "<b>"), ("web/", "<a>")]).await;
    assert_eq!(
        ["foreign", "first", "second"].map(|name| own_reasons(status(&proxy, name))),
        ["NotAllowed NotAllowed", "Accepted Programmed", "ListenersNotValid ListenersNotValid"]
    );
    assert_eq!(reasons(&proxy, "second"), ["HostnameConflict ResolvedRefs HostnameConflict HostnameConflict"]);
    assert_eq!(status(&proxy, "gw").int("attachedListenerSets"), Some(1));
}
