//! AWS Signature Version 4, in the headers of a request.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest, Md5};
use ring::digest::{SHA256, digest};
use ring::hmac::{HMAC_SHA256, Key, Tag, sign};

use skiff_base::escape::encode as escape;
use skiff_base::hex::hex;
use skiff_object::Timestamp;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// The credentials of a request.
#[derive(Clone)]
pub struct Credentials {
    pub access_key: String,
    pub secret_key: String,
    pub session_token: Option<String>,
}

/// The signed parts of a request.
pub struct Request<'a> {
    pub method: &'a str,
    pub host: &'a str,
    /// Escaped: see [`escape`].
    pub path: &'a str,
    /// Not escaped, in any order.
    pub query: &'a [(&'a str, &'a str)],
    pub payload: &'a Payload,
}

/// The checksums of a body.
pub struct Payload {
    sha256: String,
    /// Buckets with Object Lock require it.
    md5: Option<String>,
}

impl Payload {
    pub fn of(body: &[u8]) -> Self {
        Self::with_sha256(body, sha256(body))
    }

    pub(crate) fn with_sha256(body: &[u8], sha256: String) -> Self {
        Self { sha256, md5: (!body.is_empty()).then(|| BASE64_STANDARD.encode(Md5::digest(body))) }
    }
}

/// The escaped query, in the order of the signature.
pub fn query(pairs: &[(&str, &str)]) -> String {
    let mut pairs: Vec<(String, String)> =
        pairs.iter().map(|(name, value)| (escape(name, ""), escape(value, ""))).collect();
    pairs.sort();
    let pairs: Vec<String> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
    pairs.join("&")
}

/// The headers that authenticate a request, besides `host`.
pub fn headers(
    request: &Request<'_>,
    region: &str,
    credentials: &Credentials,
    now: Timestamp,
) -> Vec<(&'static str, String)> {
    let time = now.to_string().replace(['-', ':'], "");
    let day = time.split('T').next().unwrap_or_default().to_owned();
    let mut headers = vec![("x-amz-content-sha256", request.payload.sha256.clone()), ("x-amz-date", time.clone())];
    headers.extend(credentials.session_token.clone().map(|token| ("x-amz-security-token", token)));
    let md5 = request.payload.md5.clone().map(|md5| ("content-md5", md5));

    let mut signed: Vec<(&str, String)> = md5.clone().into_iter().collect();
    signed.push(("host", request.host.to_owned()));
    signed.extend(headers.clone());
    headers.extend(md5);
    let names = signed.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
    let lines: String = signed.iter().map(|(name, value)| format!("{name}:{}\n", value.trim())).collect();
    let Request { method, path, .. } = request;
    let canonical = format!("{method}\n{path}\n{}\n{lines}\n{names}\n{}", query(request.query), request.payload.sha256);

    let scope = format!("{day}/{region}/s3/aws4_request");
    let to_sign = format!("{ALGORITHM}\n{time}\n{scope}\n{}", sha256(canonical.as_bytes()));
    let mut key = mac(format!("AWS4{}", credentials.secret_key).as_bytes(), &day);
    for part in [region, "s3", "aws4_request"] {
        key = mac(key.as_ref(), part);
    }
    let signature = hex(mac(key.as_ref(), &to_sign).as_ref());
    let credential = format!("{}/{scope}", credentials.access_key);
    headers.push((
        "authorization",
        format!("{ALGORITHM} Credential={credential},SignedHeaders={names},Signature={signature}"),
    ));
    headers
}

fn mac(key: &[u8], text: &str) -> Tag {
    sign(&Key::new(HMAC_SHA256, key), text.as_bytes())
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest(&SHA256, bytes).as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The signature of a GET request from Amazon's documentation.
    fn signature(path: &str, pairs: &[(&str, &str)], session_token: Option<&str>) -> String {
        let credentials = Credentials {
            access_key: "AKIAIOSFODNN7EXAMPLE".into(),
            secret_key: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".into(),
            session_token: session_token.map(str::to_owned),
        };
        let host = "examplebucket.s3.amazonaws.com";
        let request = Request { method: "GET", host, path, query: pairs, payload: &Payload::of(b"") };
        let now = Timestamp::parse("2013-05-24T00:00:00Z").unwrap();
        let headers = headers(&request, "us-east-1", &credentials, now);
        headers.last().unwrap().1.rsplit('=').next().unwrap().to_owned()
    }

    #[test]
    fn signatures_match_the_documented_examples() {
        assert_eq!(
            signature("/", &[("lifecycle", "")], None),
            "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543"
        );
        assert_eq!(
            signature("/", &[("prefix", "J"), ("max-keys", "2")], None),
            "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"
        );
        assert_ne!(signature("/", &[("lifecycle", "")], Some("token")), signature("/", &[("lifecycle", "")], None));
    }

    #[test]
    fn reserved_characters_are_percent_encoded() {
        assert_eq!(escape("a/b c~ü+", "/"), "a/b%20c~%C3%BC%2B");
        assert_eq!(query(&[("b", "1/2"), ("a", ""), ("B", "x")]), "B=x&a=&b=1%2F2");
    }
}
