//! OpenAPI documents over HTTP: hashes, caching and compression.

use std::sync::Arc;

use http::header::{self, HeaderValue};
use http::{HeaderMap, StatusCode};

use super::cache::Variant;
use super::document::Document;
use super::{Descriptions, proto};
use crate::answer::{Answer, moved, write};
use crate::body::{self, Body, Generated};
use crate::context::RequestContext;
use crate::pipeline::Api;
use crate::respond::EncodedResponse;
use skiff_object::Timestamp;

const JSON: &str = "application/json";
/// The cache lifetime of a document requested by its hash.
const YEAR_SECS: i64 = 365 * 24 * 3600;

/// Answers a request for the document `name` below `/openapi/`; `None` if there is none.
pub fn serve(api: &Api, context: &RequestContext, name: &str) -> Option<Answer> {
    let served = api.registry.load();
    let gzip = context.accepts_gzip();
    let cached = |content_type, build: &dyn Fn(Arc<Descriptions>) -> Option<Body>| {
        api.openapi.body(&api.scope, &served, Variant { name: name.to_owned(), content_type, gzip }, build)
    };

    if name == "v2" {
        let (hash, document) = (super::hash_of_all(&served), |texts| Document::v2(&served, texts));
        return match accepts_protobuf(context) {
            true => respond(context, &hash, proto::CONTENT_TYPE, || {
                cached(proto::CONTENT_TYPE, &|texts| Some(body_of(document(texts).protobuf(), gzip)))
            }),
            false => {
                respond(context, &hash, JSON, || cached(JSON, &|texts| Some(body_of(document(texts).json(), gzip))))
            }
        };
    }
    if name == "v3" {
        let index = super::index(&served).to_string().into_bytes();
        return respond(context, &super::digest([&index]), JSON, || Some(body_of(std::iter::once(index), gzip)));
    }

    let name = name.strip_prefix("v3/")?;
    let hash = super::hash_of(&served, name)?;
    let asked = context.line.param("hash").filter(|asked| !asked.is_empty());
    if asked.is_some_and(|asked| asked != hash) {
        return Some(moved(&format!("/openapi/v3/{name}?hash={hash}")));
    }
    let build = |texts| Some(body_of(Document::v3(&served, texts, name)?.json(), gzip));
    let mut answer = respond(context, &hash, JSON, || cached(JSON, &build))?;
    if asked.is_some() {
        keep_for_a_year(answer.headers_mut(), api.now());
    }
    Some(answer)
}

fn accepts_protobuf(context: &RequestContext) -> bool {
    let accept = context.header(header::ACCEPT);
    accept.contains(proto::ACCEPTED) && !accept.contains(JSON)
}

fn body_of(parts: impl Iterator<Item = Vec<u8>> + Send + Unpin + 'static, gzip: bool) -> Body {
    body::unsized_splice(Generated(parts), gzip)
}

/// Writes a document. Its hash is its ETag, so that clients fetch each only once.
fn respond(
    context: &RequestContext,
    hash: &str,
    content_type: &'static str,
    document: impl FnOnce() -> Option<Body>,
) -> Option<Answer> {
    let etag = format!("\"{hash}\"");
    let is_known = context.header(header::IF_NONE_MATCH) == etag;
    let gzip = context.accepts_gzip() && !is_known;
    let body = if is_known { body::full("") } else { document()? };
    let code = if is_known { StatusCode::NOT_MODIFIED } else { StatusCode::OK }.as_u16();
    let mut answer = write(EncodedResponse { code, content_type: content_type.into(), gzip, body });
    let headers = answer.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("Accept-Encoding, Accept"));
    if let Ok(etag) = HeaderValue::from_str(&etag) {
        headers.insert(header::ETAG, etag);
    }
    Some(answer)
}

/// Safe because the hash in the URL changes with the document.
fn keep_for_a_year(headers: &mut HeaderMap, now: Timestamp) {
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("public, immutable"));
    let end = Timestamp::from_secs(now.as_secs() + YEAR_SECS).rfc1123().replace("+0000", "GMT");
    if let Ok(end) = HeaderValue::from_str(&end) {
        headers.insert(header::EXPIRES, end);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use http::Request;
    use http_body_util::{BodyExt, Full};

    use crate::tests::world;
    use skiff_object::tree::{Tree, TreePath};

    #[tokio::test]
    async fn large_documents_are_compressed_and_documents_with_a_hash_are_kept() {
        let world = world().await;
        let ask = async |path: &str| {
            let request = Request::get(path).header("accept-encoding", "gzip").header("user-agent", "test/1");
            world.api.answer(request.body(Full::<bytes::Bytes>::default()).unwrap(), &world.admin()).await
        };
        let answer = ask("/openapi/v2").await;
        assert_eq!(answer.headers()["content-encoding"], "gzip");
        let packed = answer.into_body().collect().await.unwrap().to_bytes();
        let mut text = Vec::new();
        flate2::read::GzDecoder::new(&*packed).read_to_end(&mut text).unwrap();
        assert!(packed.len() < text.len() / 4);
        let document: Tree = serde_json::from_slice(&text).unwrap();
        assert_eq!(document.text("swagger"), "2.0");

        let (_, index) = world.send("GET /openapi/v3", Tree::Null).await;
        let place = index["paths"]["apis/apps"].text("serverRelativeURL");
        let answer = ask(place).await;
        assert_eq!(
            (answer.status().as_u16(), &answer.headers()["cache-control"]),
            (200, &"public, immutable".parse().unwrap())
        );
        let answer = ask("/openapi/v3/apis/apps?hash=OLD").await;
        assert_eq!((answer.status().as_u16(), answer.headers()["location"].to_str().unwrap()), (301, place));
        assert_eq!(ask("/openapi/v3/apis/nope").await.status().as_u16(), 404);
    }
}
