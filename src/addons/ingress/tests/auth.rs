//! Basic and external authentication.

use super::*;

const URL: &str = "auth-url=http://sso.default.svc.cluster.local/check?host=$host";

pub fn users(name: &str, key: &str, content: impl AsRef<[u8]>) -> String {
    format!("- {{kind: Secret, name: {name}, data: {{{key}: {}}}}}\n", BASE64_STANDARD.encode(content))
}

pub fn login(url: &str, credentials: &str) -> String {
    format!("{url}|Authorization: basic {}", BASE64_STANDARD.encode(credentials))
}

/// Adds the Service `sso`, which answers with the status in the request's cookie. Returns the last request.
async fn sso(proxy: &mut Proxy) -> Arc<Mutex<String>> {
    let last = Arc::new(Mutex::new(String::new()));
    let shared = last.clone();
    let port = backend::listen(move |mut stream| {
        let last = shared.clone();
        async move {
            let head = backend::read_until(&mut stream, "\r\n\r\n").await;
            let status = head.split_once("status=").map_or("401", |(_, rest)| &rest[..3]);
            let headers = "X-User: ann\r\nSet-Cookie: s=1\r\nWWW-Authenticate: Bearer\r\nConnection: close";
            let response = format!("HTTP/1.1 {status} X\r\n{headers}\r\n\r\n");
            *last.lock() = head;
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    proxy.service("sso", &[port.await]);
    last
}

#[tokio::test]
async fn passwords_are_checked_against_the_current_secret() {
    let mut proxy = Proxy::new().await;
    proxy.base += &ingresses(&[
        "file/ a auth-type=Basic auth-secret=file auth-realm=Shop",
        "map/ b auth-type=basic auth-secret=default/map auth-secret-type=auth-map",
    ]);
    let text = "\u{feff}zoë:{PLAIN}a\r\n#bob:{PLAIN}b\r\n\r\nold:rqXexS6ZhobKA\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    proxy.apply(&(users("file", "auth", utf16) + &users("map", "ann", "{PLAIN}x:y\n")));
    let valid = login("file/", "zoë:a");
    proxy.check(&[("file/", "Basic realm=\"Shop\"\r"), (&valid, "<a>"), (&login("map/", "ann:x:y"), "<b>")]).await;
    assert!(!proxy.get(&valid).await.contains("authorization="));
    for credentials in ["zoë:b", "zoë", "#bob:b", "ann:x:y", "old:"] {
        proxy.check(&[(&login("file/", credentials), "401 Unauthorized")]).await;
    }
    proxy.warned("i0 InvalidAuthentication: Secret default/file: some users cannot sign in").await;
    proxy.apply(&users("file", "auth", "zoë:{PLAIN}new"));
    proxy.check(&[(&valid, "401 Unauthorized")]).await;
}

#[tokio::test]
async fn an_external_service_decides_and_names_the_user() {
    let mut proxy = Proxy::new().await;
    let asked = sso(&mut proxy).await;
    proxy.apply(&ingresses(&[
        &format!("api/ a {URL} auth-response-headers=X-User,X-Role rewrite-target=/new auth-cache-key=x"),
        &format!("web/ a {URL} auth-signin=https://sso/start"),
        &format!("own/ a {URL} auth-signin=https://$host/start?rd=$escaped_request_uri"),
    ]));
    let allowed = request("POST api/old?q|Cookie: status=202|X-User: claimed|X_Role: claimed|Content-Length: 2") + "hi";
    let response = proxy.raw(&allowed).await;
    assert!(["x-user=ann\n", "body=hi", "Set-Cookie: s=1"].iter().all(|it| response.contains(it)), "{response}");
    assert!(!response.contains("claimed"), "{response}");
    let asked = asked.lock().clone();
    for expected in ["GET /check?host=api ", "X-Original-Url: http://api/old?q\r", "X-Original-Method: POST\r"] {
        assert!(asked.contains(expected), "{asked}");
    }
    let cases = [
        ("api/", "Authenticate: Bearer"),
        ("web/x?a&b", "Location: https://sso/start?rd=http:%2F%2Fweb%2Fx%3Fa%26b\r"),
        ("own/x", "Location: https://own/start?rd=%2Fx\r"),
        ("web/|Cookie: status=403", "403 Forbidden"),
        ("web/|Cookie: status=302", "500 Internal"),
    ];
    proxy.check(&cases).await;
    proxy.warned("i1 InvalidResponse: node n1: Service sso").await;
}

#[tokio::test]
async fn authentication_that_cannot_be_applied_admits_nobody() {
    let mut proxy = Proxy::new().await;
    let closed = proxy.reserve();
    proxy.service("down", &[closed]);
    proxy.base += &(users("other/file", "auth", "ann:{PLAIN}a") + &users("misnamed", "users", "ann:{PLAIN}a"));
    for (annotations, status, event) in [
        ("auth-type=digest", "503", "auth-type must be basic"),
        ("auth-type=basic auth-secret=missing", "503", "Secret default/missing: not found"),
        ("auth-type=basic auth-secret=misnamed", "503", "the key auth is missing"),
        ("auth-type=basic auth-secret=other/file", "503", "must be in the namespace"),
        ("auth-url=http://$host/check", "503", "must be fixed"),
        ("auth-url=http://a.default.svc/$cookie_x", "503", "with known variables"),
        ("auth-url=http://missing.default.svc", "503", "Service default/missing does not exist"),
        ("auth-url=http://down.default.svc", "500", "BackendUnreachable"),
        ("auth-tls-secret=ca", "503", "UnsupportedAnnotation"),
    ] {
        proxy.apply(&ingresses(&[&format!("/ a {annotations}")]));
        proxy.check(&[(&login("web/", "ann:a"), &format!("HTTP/1.1 {status}"))]).await;
        proxy.warned(event).await;
    }
}
