//! Objects of any name below the folder, for the repositories of volumes. They are not read back: restic checks them.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;

use super::sign::Payload;
use super::{PAGES_MAX, S3, S3Error, S3Request, TEXT_BYTES_MAX, refusal, tag, xml};
use skiff_base::service::Scope;

/// What is below a prefix, without that prefix.
#[derive(Default)]
pub(crate) struct Listing {
    pub files: Vec<(String, u64)>,
    /// For each of the files, a number that changes when the file is written. It is stored, so its formula must stay.
    pub stamps: Vec<u64>,
    pub folders: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    Children,
    Descendants,
}

impl S3 {
    /// The folder as stock restic names it.
    pub(crate) fn restic_location(&self) -> String {
        let scheme = if self.config.insecure { "http" } else { "https" };
        let location = format!("s3:{scheme}://{}/{}/{}", self.config.endpoint, self.config.bucket, self.config.folder);
        location.trim_end_matches('/').to_owned()
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.config.timeout
    }

    /// `sha256` is that of `body`, in hexadecimal.
    pub(crate) async fn put_object(&self, name: &str, body: Bytes, sha256: String) -> Result<(), S3Error> {
        let hashed = body.clone();
        let payload = Scope::blocking(move || Payload::with_sha256(&hashed, sha256)).await;

        let key = self.key(name);
        let request = S3Request { body, ..S3Request::new(Method::PUT, &key) };
        self.transfer("store a file", request, payload).await.map(drop)
    }

    /// `None` if there is no such object. The status is a success, or says that the range is beyond the end.
    pub(crate) async fn open_object(
        &self,
        method: Method,
        name: &str,
        range: Option<HeaderValue>,
    ) -> Result<Option<Response<Incoming>>, S3Error> {
        let key = self.key(name);
        let sign = || {
            let mut request = self.sign(&S3Request::new(method.clone(), &key))?;
            if let Some(range) = &range {
                request.headers_mut().insert(header::RANGE, range.clone());
            }
            Ok(request)
        };
        self.with_timeout(async {
            let response = self.transport.open_with_retries(sign).await?;
            let status = response.status();
            if status.is_success() || status == StatusCode::RANGE_NOT_SATISFIABLE {
                return Ok(Some(response));
            }

            let body = Limited::new(response.into_body(), TEXT_BYTES_MAX).collect().await;
            let body = body.map_err(|error| self.transport.unreachable(error))?.to_bytes();
            let text = String::from_utf8_lossy(&body);
            if is_missing_object(status, &text) { Ok(None) } else { Err(refusal("read a file", status, &text)) }
        })
        .await
    }

    pub(crate) async fn delete_object(&self, name: &str) -> Result<(), S3Error> {
        let key = self.key(name);
        match self.execute("delete a file", S3Request::new(Method::DELETE, &key)).await {
            Err(S3Error::Refused { code, .. }) if code == "NoSuchKey" => Ok(()),
            deleted => deleted.map(drop),
        }
    }

    /// Complete or an error: restic takes a file that is not listed for lost.
    pub(crate) async fn list_objects(&self, folder: &str, depth: Depth) -> Result<Listing, S3Error> {
        const OPERATION: &str = "list the bucket";
        let unexpected = || S3Error::UnexpectedResponse { operation: OPERATION };
        let prefix = self.key(&format!("{folder}/"));

        let mut listing = Listing::default();
        let mut next: Option<String> = None;
        for _ in 0..PAGES_MAX {
            let mut query = vec![("list-type", "2"), ("prefix", prefix.as_str())];
            query.extend((depth == Depth::Children).then_some(("delimiter", "/")));
            query.extend(next.as_deref().map(|token| ("continuation-token", token)));
            let request = S3Request { query: &query, ..S3Request::new(Method::GET, "") };
            let text = self.execute(OPERATION, request).await?.text();

            let page = xml::all(&text, "ListBucketResult").first().copied().ok_or_else(unexpected)?;
            listing.add(page, &prefix).ok_or_else(unexpected)?;
            next = xml::first(page, "NextContinuationToken").filter(|token| !token.is_empty());
            if next.is_none() {
                let is_truncated = xml::first(page, "IsTruncated").as_deref() == Some("true");
                return if is_truncated { Err(unexpected()) } else { Ok(listing) };
            }
        }
        Err(unexpected())
    }
}

impl Listing {
    fn add(&mut self, page: &str, prefix: &str) -> Option<()> {
        for entry in xml::all(page, "Contents") {
            let name = xml::first(entry, "Key")?.strip_prefix(prefix)?.to_owned();
            // Some tools mark a folder with an empty object.
            if !name.is_empty() && !name.ends_with('/') {
                self.files.push((name, xml::first(entry, "Size")?.parse().ok()?));
                let version = xml::first(entry, "ETag").or_else(|| xml::first(entry, "LastModified"));
                let bytes = version.iter().flat_map(|version| version.bytes());
                self.stamps.push(bytes.fold(0, |sum: u64, byte| sum.wrapping_mul(257).wrapping_add(byte.into())));
            }
        }
        for entry in xml::all(page, "CommonPrefixes") {
            self.folders.push(xml::first(entry, "Prefix")?.strip_prefix(prefix)?.trim_end_matches('/').to_owned());
        }
        Some(())
    }
}

/// A missing bucket has the same status, and must not look like an empty one.
fn is_missing_object(status: StatusCode, text: &str) -> bool {
    status == StatusCode::NOT_FOUND && tag(text, "Code").is_none_or(|code| code == "NoSuchKey")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_bucket_is_not_a_missing_file() {
        assert!(is_missing_object(StatusCode::NOT_FOUND, "<Error><Code>NoSuchKey</Code></Error>"));
        assert!(!is_missing_object(StatusCode::NOT_FOUND, "<Error><Code>NoSuchBucket</Code></Error>"));
    }

    #[test]
    fn a_page_is_understood_completely_or_refused() {
        let page = "<Contents><Key>p/</Key></Contents><Contents><Key>p/ab/c</Key><Size>3</Size></Contents>\
                    <CommonPrefixes><Prefix>p/d/</Prefix></CommonPrefixes>";
        let mut listing = Listing::default();
        listing.add(page, "p/").unwrap();
        assert_eq!(listing.files, [("ab/c".to_owned(), 3)]);
        assert_eq!(listing.folders, ["d"]);

        assert!(listing.add("<Contents><Key>p/a</Key></Contents>", "p/").is_none());
    }
}
