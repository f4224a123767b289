//! The redirects and snippets of ingress-nginx.

use super::auth::{login, users};
use super::guards::{annotated, get_with_tls};
use super::*;

/// An Ingress from `host/path service` with annotations of ingress-nginx, whose values may have blanks.
pub fn with(name: &str, line: &str, annotations: &[(&str, &str)]) -> String {
    // `apply` would take `$http` for a port.
    let entry = |(key, value): &(&str, &str)| {
        format!("nginx.ingress.kubernetes.io/{key}: {}", Tree::from(*value)).replace("$http", "$\\u0068ttp")
    };
    annotated(name, line, &annotations.iter().map(entry).collect::<Vec<_>>().join(", "))
}

#[tokio::test]
async fn redirects_take_variables_paths_and_groups() {
    let mut proxy = Proxy::new().await;
    proxy.apply(&ingresses(&[
        "scheme/ a permanent-redirect=$scheme://new.${host}$request_uri",
        "path/ a temporal-redirect=/dav/",
        "group/old/(.*) a rewrite-target=https://new/$1",
        "bare/(.*) a rewrite-target=$scheme://new/$1?",
        "own/go(.*) a use-regex=true permanent-redirect=$1",
        "unknown/ a permanent-redirect=https://$geoip_city",
    ]));
    let cases = [
        ("scheme/x?y", "Location: http://new.scheme/x?y\r"),
        ("path/x", "302 Found\r\nLocation: http://path/dav/\r"),
        ("group/old/a%20b?c", "302 Found\r\nLocation: https://new/a%20b?c\r"),
        ("bare/a?c", "Location: http://new/a\r"),
        ("own/go//elsewhere", "Location: http://own//elsewhere\r"),
        ("unknown/", "503 Service"),
    ];
    proxy.check(&cases).await;
}

#[tokio::test]
async fn the_other_name_of_a_host_is_redirected_unless_an_ingress_has_it() {
    let mut proxy = Proxy::new().await;
    let (pem, key) = certificate("www.shop");
    proxy.base += &secret("tls", &pem, &key);
    proxy.base += &ingress("shop", "shop/ a from-to-www-redirect=true", "tls: [{hosts: [shop], secretName: tls}]");
    proxy.apply(&ingresses(&[
        "www.blog/ a from-to-www-redirect=true",
        "www.blog/api b from-to-www-redirect=true",
        "wiki/ a from-to-www-redirect=true",
        "www.wiki/x b",
    ]));

    let to_www = format!("308 Permanent Redirect\r\nLocation: http://www.blog:{}/x?y\r", proxy.http);
    proxy.check(&[("blog/x?y", &to_www), ("www.blog/", "<a>"), ("www.wiki/", "404 Not")]).await;
    proxy.warned("i2 Conflict: www.wiki is not redirected to wiki").await;
    let secure = exchange(proxy.tls("www.shop", &pem, "http/1.1").await.unwrap(), &request("www.shop/x")).await;
    assert!(secure.contains("Location: https://shop:"), "{secure}");
}

#[tokio::test]
async fn a_snippet_changes_headers() {
    let mut proxy = Proxy::new().await;
    let answer = "HTTP/1.1 404 Not Found\r\nX-Powered-By: php\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
    proxy.service("php", &[backend::scripted(answer).await]);
    let snippet = r#"
        proxy_set_header Upgrade $http_upgrade;  # WebSockets
        proxy_set_header Connection "upgrade";
        proxy_set_header X-Site "$scheme://$host";
        proxy_set_header Origin "";
        proxy_set_header X-Id $req_id;
        proxy_hide_header X-Powered-By;
        add_header Cache-Control "max-age=60";
        more_set_headers "Content-Security-Policy: default-src 'self';
            img-src *" "X-Frame-Options: DENY";
        gzip on;"#;
    let annotations = [("configuration-snippet", snippet)];
    proxy.apply(&(with("i", "web/ a", &annotations) + &with("php", "web/php php", &annotations)));

    let response = proxy.get("web/|Origin: forged|X_Site: forged|X-Id: forged").await;
    for expected in ["x-site=http://web\n", "Cache-Control: max-age=60\r", "Policy: default-src 'self'; img-src *\r"] {
        assert!(response.contains(expected) && !response.contains("forged"), "{expected}: {response}");
    }
    let failure = proxy.get("web/php").await;
    assert!(failure.contains("404 Not") && failure.contains("X-Frame-Options: DENY"), "{failure}");
    assert!(!failure.contains("php") && !failure.contains("Cache-Control"), "{failure}");
    proxy.warned("i IgnoredDirective: nginx.ingress.kubernetes.io/configuration-snippet: gzip has no effect").await;
    proxy.warned("x-id is not set, because $req_id has an unknown variable").await;
}

#[tokio::test]
async fn credentials_for_the_backend_do_not_admit_the_client() {
    let mut proxy = Proxy::new().await;
    let snippet = format!("proxy_set_header Authorization 'Basic {}';", BASE64_STANDARD.encode("ann:a"));
    let annotations = [("auth-type", "basic"), ("auth-secret", "file"), ("configuration-snippet", &snippet)];
    proxy.apply(&(users("file", "auth", "ann:{PLAIN}a") + &with("i", "web/ a", &annotations)));
    proxy.check(&[("web/", "401 Unauthorized"), (&login("web/", "ann:a"), "authorization=Basic ")]).await;
}

#[tokio::test]
async fn a_server_snippet_redirects_answers_and_refuses_on_all_paths_of_its_host() {
    let mut proxy = Proxy::new().await;
    let snippet = r#"
        server_tokens off;
        rewrite ^/$ /app/ redirect;
        if ($http_user_agent ~* "(mobile)") { return 307 https://$1.web$request_uri; }
        location = /.well-known/caldav { return 301 $scheme://$host/dav; }
        location = /robots.txt { add_header Content-Type text/css; return 200 "Disallow: /\n"; }
        location ~ ^/app/(?:config|data)/ { deny all; }
        location /app/.git { return 404; }
        location /other { deny all; }"#;
    proxy.base += &with("main", "web/app a", &[("server-snippet", snippet)]);
    proxy.apply(&(ingresses(&["web/app/data b", "web/other/public c"]) + &ingress("other/i", "web/theirs a", "")));

    let cases = [
        ("web/?a", "302 Found\r\nLocation: http://web/app/?a\r"),
        ("web/app/x?y|User-Agent: A Mobile", "Location: https://Mobile.web/app/x?y\r"),
        ("web/.well-known/caldav", "Location: http://web/dav\r"),
        ("web/robots.txt", "Content-Type: text/css\r"),
        ("web/robots.txt", "\r\n\r\nDisallow: /\n"),
        ("web/app/data/x", "403 Forbidden"),
        ("web/app/Config;x/y", "403 Forbidden"),
        ("web/app/.GIT/config", "404 Not"),
        ("web/app/xgit", "<a>"),
        ("web/app/data", "<b>"),
        ("web/other/x", "403 Forbidden"),
        ("web/other/public", "<c>"),
        ("web/nothing", "404 Not"),
        ("web/theirs|User-Agent: mobile", "503 Service"),
    ];
    proxy.check(&cases).await;
}

#[tokio::test]
async fn a_rewritten_request_meets_the_guards_of_its_new_path() {
    let mut proxy = Proxy::new().await;
    let of_host = "rewrite ^/finger /index.php?service=finger last; rewrite ^/v1(/.*) $1; rewrite ^/old(.*) /new$1?;";
    proxy.base += &with("main", "web/ a", &[("server-snippet", of_host)]);
    proxy.base += &with("api", "web/api b", &[("configuration-snippet", "rewrite ^/api/(.*) /$1 break;")]);
    proxy.base += &with("loop", "web/loop b", &[("configuration-snippet", "rewrite ^(.*)$ $1/x last;")]);
    proxy.base += &ingress("other/i", "web/theirs a", "");
    proxy.apply(&ingresses(&["web/admin c allowlist-source-range=192.0.2.0/24", "web/new c"]));

    let cases = [
        ("web/finger?a", "<a> GET /index.php?service=finger&a "),
        ("web/v1/old/caf%C3%A9?a", "<c> GET /new/caf%C3%A9 "),
        ("web/v1/api/admin?a", "<b> GET /admin?a "),
        ("web/v1/admin", "403 Forbidden"),
        ("web/v1/Admin", "403 Forbidden"),
        ("web/v1/theirs", "404 Not"),
        ("web/loop", "508 Loop"),
    ];
    proxy.check(&cases).await;
}

#[tokio::test]
async fn the_redirect_to_https_has_the_url_from_before_a_rewrite() {
    let mut proxy = Proxy::new().await;
    let annotations = [("server-snippet", "rewrite ^/(.*) /app/$1 last;"), ("force-ssl-redirect", "true")];
    proxy.apply(&(with("i", "web/ a", &annotations) + &ingress("opens-https", "other/ a", "tls: [{}]")));
    proxy.check(&[("web/x", &format!("Location: https://web:{}/x\r", proxy.https))]).await;
    assert!(get_with_tls(&proxy, "web/x").await.contains("<a> GET /app/x "));
}

#[tokio::test]
async fn other_snippets_close_what_they_apply_to() {
    let mut proxy = Proxy::new().await;
    proxy.base += &ingress("public", "web/ a", "");
    for snippet in [
        "deny all;",
        "add_header A b; auth_request /auth;",
        "if ($http_x_token != secret) { return 403; }",
        "if ($cookie_session = '') { return 302 /login; }",
        "location /x/admin { allow 192.0.2.0/24; deny all; }",
        "location /x/y { proxy_pass http://elsewhere; }",
        "access_by_lua_block { ngx.exit(403) }",
        "rewrite ^/x/(?!public) /login redirect;",
        "proxy_set_header Content-Length 0;",
        "proxy_set_header Upgrade '';",
        "more_set_headers -s 404 'A: b';",
        "add_header A b",
        &"gzip on;".repeat(600),
    ] {
        for (key, of_public) in [("configuration-snippet", "<a>"), ("server-snippet", "503 Service")] {
            proxy.apply(&with("i", "web/x b", &[(key, snippet)]));
            let [closed, public] = [proxy.get("web/x").await, proxy.get("web/").await];
            assert!(closed.contains("503 Service") && public.contains(of_public), "{key}: {snippet}");
            proxy.warned(&format!("Annotation: nginx.ingress.kubernetes.io/{key}")).await;
        }
    }
}

#[tokio::test]
async fn a_host_has_one_server_snippet() {
    let mut proxy = Proxy::new().await;
    let first = "add_header From first;";
    proxy.base += &with("first", "web/ a", &[("server-snippet", first)]);
    for (snippet, expected, is_reported) in [
        (first, "From: first", false),
        ("add_header From second;", "From: first", true),
        ("location /x/y { deny all; }", "503 Service", true),
    ] {
        proxy.apply(&with("second", "web/x b", &[("server-snippet", snippet)]));
        proxy.check(&[("web/x", expected)]).await;
        assert_eq!(proxy.translation.warnings.iter().any(|it| it.reason == "Conflict"), is_reported, "{snippet}");
    }
}
