//! Objects and requests that ingress-nginx has had security advisories for. `docs/development/advisories.md` lists
//! them.

use super::auth::{login, users};
use super::snippets::with;
use super::*;

/// Text that would end a string, a directive, a block or a header. It goes on with a header and a directive.
const BREAKS: &[&str] = &["\";}\n", "';", "\r\n", "\n", "#\n", "%0d%0a"];
const INJECTED: &str = "X-Injected: 1\r\nlocation /other { return 418; }";

/// The Ingress under test may be closed, but its text must be no more than a value.
async fn check_contained(proxy: &Proxy, what: &str) {
    for url in ["web/", "web/other"] {
        let response = proxy.get(url).await.to_ascii_lowercase();
        let has_effect = response.contains("\nx-injected") || response.starts_with("http/1.1 418");
        assert!(response.starts_with("http/1.1 ") && !has_effect, "{what}: {response}");
    }
    proxy.check(&[("neighbour/other", "<b>")]).await;
}

#[tokio::test]
async fn the_text_of_an_annotation_is_never_configuration() {
    let mut proxy = Proxy::new().await;
    proxy.base += &(ingress("neighbour", "neighbour/ b", "") + &users("file", "auth", "ann:{PLAIN}a"));
    let url = "http://a.default.svc/";
    let external = [("auth-url", url)];
    let basic = [("auth-type", "basic"), ("auth-secret", "file")];

    for (name, start, others) in [
        ("auth-url", url, &[][..]),
        ("auth-method", "GET", &external[..]),
        ("auth-proxy-set-headers", "headers", &external[..]),
        ("auth-realm", "shop", &basic[..]),
        ("auth-tls-match-cn", "CN=a", &[][..]),
        ("mirror-host", "a", &[][..]),
        ("mirror-target", url, &[][..]),
        ("permanent-redirect", "https://new/", &[][..]),
        ("rewrite-target", "/new", &[][..]),
        ("upstream-vhost", "a", &[][..]),
    ] {
        for end in BREAKS {
            let value = format!("{start}{end}{INJECTED}");
            proxy.apply(&with("i", "web/ a", &[&[(name, value.as_str())][..], others].concat()));
            check_contained(&proxy, &format!("{name}: {value:?}")).await;
        }
    }
}

#[tokio::test]
async fn the_text_of_a_path_is_never_configuration() {
    let mut proxy = Proxy::new().await;
    proxy.base += &ingress("neighbour", "neighbour/ b", "");
    for is_regex in ["false", "true"] {
        for end in BREAKS {
            let path = Tree::from(format!("/x{end}{INJECTED}"));
            let fields = format!("path: {path}, pathType: ImplementationSpecific");
            let object = with("i", "web/ a", &[("use-regex", is_regex)]);
            assert!(object.contains("path: '/', pathType: Prefix"));
            proxy.apply(&object.replace("path: '/', pathType: Prefix", &fields));
            check_contained(&proxy, &fields).await;
        }
    }
}

#[tokio::test]
async fn a_snippet_reads_no_file_and_runs_no_code() {
    let mut proxy = Proxy::new().await;
    let dir = env!("CARGO_MANIFEST_DIR");

    for snippet in [
        format!("alias {dir}/;"),
        format!("root {dir};"),
        format!("include {dir}/Cargo.toml;"),
        "content_by_lua_block { ngx.say('ran') }".to_owned(),
    ] {
        for name in ["configuration-snippet", "server-snippet"] {
            proxy.apply(&with("i", "web/ a", &[(name, &snippet)]));
            proxy.check(&[("web/Cargo.toml", "503 Service")]).await;
        }
    }
}

#[tokio::test]
async fn password_files_of_namespaces_with_similar_names_stay_apart() {
    let mut proxy = Proxy::new().await;
    let port = backend::echo("shop").await;
    // Joined with a hyphen, both are `a-b-c`.
    for (namespace, name) in [("a", "b-c"), ("a-b", "c")] {
        proxy.service(&format!("{namespace}/shop"), &[port]);
        proxy.base = proxy.base.replace(&format!("service-name: {namespace}/"), "service-name: ");

        let name_in_full = format!("{namespace}/{name}");
        proxy.base += &users(&name_in_full, "auth", format!("{namespace}:{{PLAIN}}x"));
        proxy.base += &ingress(&name_in_full, &format!("{namespace}/ shop auth-type=basic auth-secret={name}"), "");
    }
    proxy.apply("");

    let cases = [("a/", "a:x", "200"), ("a/", "a-b:x", "401"), ("a-b/", "a-b:x", "200"), ("a-b/", "a:x", "401")];
    for (url, credentials, status) in cases {
        proxy.check(&[(&login(url, credentials), &format!("HTTP/1.1 {status}"))]).await;
    }
}

/// An HTTP/2 frame of at most 255 bytes.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags][..], &stream.to_be_bytes(), payload].concat()
}

/// What a client could send without end and at little cost, each with the reason for which the server hangs up.
fn floods() -> [(Vec<u8>, &'static str); 3] {
    let preface = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(4, 0, 0, &[])].concat();
    let get = [0x82, 0x87, 0x84];
    let cancelled = (0..200).flat_map(|n| [frame(1, 5, 2 * n + 1, &get), frame(3, 0, 2 * n + 1, &[0, 0, 0, 8])]);
    let malformed = (0..1_100).flat_map(|n| frame(1, 5, 2 * n + 1, &get[..1]));
    let endless_head = [frame(1, 0, 1, &get), frame(9, 0, 1, &[]).repeat(500)];
    [
        (preface.iter().copied().chain(cancelled.flatten()).collect(), "too_many_resets"),
        (preface.iter().copied().chain(malformed).collect(), "too_many_internal_resets"),
        ([preface, endless_head.concat()].concat(), "too_many_continuations"),
    ]
}

#[tokio::test]
async fn the_ingress_hangs_up_on_a_flood_of_http2_frames() {
    let mut proxy = Proxy::new().await;
    let (pem, key) = certificate("web");
    proxy.apply(&(secret("tls", &pem, &key) + &ingress("i", "web/ a", "tls: [{hosts: [web], secretName: tls}]")));

    for (frames, reason) in floods() {
        let mut stream = proxy.tls("web", &pem, "h2").await.unwrap();
        stream.write_all(&frames).await.unwrap();
        assert!(exchange(stream, "").await.contains(reason), "{reason}");
    }
}
