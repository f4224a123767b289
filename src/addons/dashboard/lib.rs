//! The dashboard: static files at `/ui/` on the API's port.
//!
//! The files are as they stand in `assets`: plain ES modules that need no build. They hold no secrets, so they are
//! served to everybody; the page itself talks to the API with the user's own credentials. Its content security policy
//! allows nothing but these files and this server.

use std::sync::LazyLock;

use axum::Router;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use bytes::Bytes;
use http::StatusCode;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use sha2::{Digest, Sha256};

use skiff_base::hex::hex;

pub const PATH: &str = "/ui/";
/// Exchanges the client certificate of a request for a token that a browser can use.
pub const SESSION: &str = "/ui/session";

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const HEADERS: &[(HeaderName, &str)] = &[
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    // Kept, but asked about each time: a new release shows at once.
    (header::CACHE_CONTROL, "no-cache"),
];

const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! assets {
    ($($name:literal: $content_type:expr,)*) => {
        &[$(($name, $content_type, include_bytes!(concat!("assets/", $name)))),*]
    };
}

/// Name, content type and text of each file.
const ASSETS: &[(&str, &str, &[u8])] = assets! {
    "index.html": "text/html; charset=utf-8",
    "style.css": "text/css; charset=utf-8",
    "icon.svg": "image/svg+xml",
    "access.js": SCRIPT,
    "actions.js": SCRIPT,
    "ansi.js": SCRIPT,
    "api.js": SCRIPT,
    "chart.js": SCRIPT,
    "code.js": SCRIPT,
    "create.js": SCRIPT,
    "describe-cluster.js": SCRIPT,
    "describe-data.js": SCRIPT,
    "describe-network.js": SCRIPT,
    "describe-pod.js": SCRIPT,
    "describe-workloads.js": SCRIPT,
    "describe.js": SCRIPT,
    "detail.js": SCRIPT,
    "diagnosis.js": SCRIPT,
    "dialog.js": SCRIPT,
    "diff.js": SCRIPT,
    "dom.js": SCRIPT,
    "drafts.js": SCRIPT,
    "drain.js": SCRIPT,
    "editor.js": SCRIPT,
    "erasure.js": SCRIPT,
    "format.js": SCRIPT,
    "health.js": SCRIPT,
    "highlight.js": SCRIPT,
    "history.js": SCRIPT,
    "keyboard.js": SCRIPT,
    "kinds.js": SCRIPT,
    "list.js": SCRIPT,
    "live.js": SCRIPT,
    "logs.js": SCRIPT,
    "logsearch.js": SCRIPT,
    "logstream.js": SCRIPT,
    "main.js": SCRIPT,
    "manifests.js": SCRIPT,
    "merge.js": SCRIPT,
    "metrics.js": SCRIPT,
    "overview.js": SCRIPT,
    "parts.js": SCRIPT,
    "rowmenu.js": SCRIPT,
    "search.js": SCRIPT,
    "selector.js": SCRIPT,
    "settings.js": SCRIPT,
    "signin.js": SCRIPT,
    "status.js": SCRIPT,
    "summary.js": SCRIPT,
    "terminal.js": SCRIPT,
    "topology.js": SCRIPT,
    "usage.js": SCRIPT,
    "vt.js": SCRIPT,
};

/// One hash for all files: they only work together.
static ETAG: LazyLock<String> = LazyLock::new(|| {
    let all = ASSETS.iter().fold(Sha256::new(), |hash, (_, _, text)| hash.chain_update(text));
    format!("\"{}\"", &hex(&all.finalize())[..16])
});

pub fn routes() -> Router {
    let page = |name: &'static str| get(async move |headers: HeaderMap| asset(name, &headers));
    let routes = Router::new().route("/ui", get(async || Redirect::permanent(PATH))).route(PATH, page("index.html"));
    ASSETS.iter().fold(routes, |routes, (name, ..)| routes.route(&format!("{PATH}{name}"), page(name)))
}

fn asset(name: &str, headers: &HeaderMap) -> Response {
    let Some((_, content_type, text)) = ASSETS.iter().find(|(known, ..)| *known == name) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let is_known = headers.get(header::IF_NONE_MATCH).is_some_and(|tag| tag.as_bytes() == ETAG.as_bytes());
    let mut response = match is_known {
        true => StatusCode::NOT_MODIFIED.into_response(),
        false => Bytes::from_static(text).into_response(),
    };
    let own = response.headers_mut();
    own.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    own.extend(HEADERS.iter().map(|(name, value)| (name.clone(), HeaderValue::from_static(value))));
    if let Ok(tag) = HeaderValue::from_str(&ETAG) {
        own.insert(header::ETAG, tag);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    const BYTES_MAX: usize = 1 << 20;

    #[test]
    fn every_file_is_served_and_all_are_small() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("assets");
        let mut there: Vec<String> =
            folder.read_dir().unwrap().map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
        let mut served: Vec<&str> = ASSETS.iter().map(|(name, ..)| *name).collect();
        there.sort();
        served.sort_unstable();
        assert_eq!(served, there);
        assert!(ASSETS.iter().map(|(_, _, text)| text.len()).sum::<usize>() < BYTES_MAX);
    }

    #[test]
    fn modules_import_only_what_is_served() {
        for (name, content_type, text) in ASSETS.iter().filter(|(_, content_type, _)| *content_type == SCRIPT) {
            let text = std::str::from_utf8(text).unwrap();
            let imports = text.split("\"./").skip(1).filter_map(|rest| rest.split('"').next());
            for import in imports {
                assert!(ASSETS.iter().any(|(known, ..)| *known == import), "{name} ({content_type}) imports {import}");
            }
        }
    }

    #[test]
    fn files_come_with_a_policy_and_once() {
        let first = asset("main.js", &HeaderMap::new());
        assert_eq!(first.status(), StatusCode::OK);
        assert_eq!(first.headers()[header::CONTENT_SECURITY_POLICY], POLICY);
        let again = HeaderMap::from_iter([(header::IF_NONE_MATCH, first.headers()[header::ETAG].clone())]);
        assert_eq!(asset("main.js", &again).status(), StatusCode::NOT_MODIFIED);
    }
}
