//! Client for an S3-compatible bucket.
//!
//! It implements only the part of the protocol that backups need, on the HTTP client that skiff contains anyway (see
//! `docs/development/design/backup.md`). Snapshots are read back and compared. The secret key never appears in logs and
//! errors.

mod endpoint;
mod http;
mod objects;
mod sign;
mod unfinished;
mod upload;
mod versions;
mod xml;

use std::fmt;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ::http::uri::Authority;
use ::http::{HeaderValue, Method, Request, StatusCode, header};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};

use self::endpoint::Endpoint;
use self::http::{Pulse, REQUEST_TIMEOUT, S3Response, SignedRequest, Transport};
use self::sign::{Credentials, Payload};
use skiff_base::clock::ClockRef;
use skiff_object::Timestamp;

pub(crate) use self::objects::{Depth, Listing};
pub use self::versions::{DeletedVersions, deleted_versions};

/// Maximum size of a response other than a snapshot.
const TEXT_BYTES_MAX: usize = 4 << 20;
const PAGES_MAX: usize = 1_000;

/// Bucket addressing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lookup {
    /// By host for providers that require it, by path otherwise.
    #[default]
    Auto,
    /// `BUCKET.ENDPOINT`
    Dns,
    /// `ENDPOINT/BUCKET`
    Path,
}

/// Providers that may support addressing by host only.
const HOST_ADDRESSED_PROVIDERS: &[&str] =
    &["s3.amazonaws.com", ".amazonaws.com", ".amazonaws.com.cn", "storage.googleapis.com", ".aliyuncs.com"];

impl Lookup {
    fn is_by_host(self, endpoint: &str, bucket: &str) -> bool {
        match self {
            Self::Dns => true,
            Self::Path => false,
            // Wildcard certificates cover one label.
            Self::Auto => {
                let host = endpoint.split(':').next().unwrap_or_default();
                !bucket.contains('.') && HOST_ADDRESSED_PROVIDERS.iter().any(|end| host.ends_with(end))
            }
        }
    }
}

/// Location of a bucket, and credentials.
#[derive(Clone)]
pub struct S3Config {
    /// `host` or `host:port`
    pub endpoint: String,
    pub bucket: String,
    pub lookup: Lookup,
    pub region: String,
    /// Prefix of all keys; empty, or without slashes at both ends.
    pub folder: String,
    pub access_key: String,
    pub secret_key: String,
    pub session_token: Option<String>,
    /// CA certificates of the endpoint; `None` uses those of the system.
    pub ca_pem: Option<String>,
    pub skip_verify: bool,
    /// Plain HTTP.
    pub insecure: bool,
    /// An upload or download fails after this time without progress.
    pub timeout: Duration,
}

impl fmt::Debug for S3Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "bucket {} at {}", self.bucket, self.endpoint)
    }
}

/// A failed operation on a bucket.
#[derive(Debug, thiserror::Error)]
pub enum S3Error {
    #[error("invalid value {endpoint:?} for --s3-endpoint: expected HOST or HOST:PORT")]
    Address { endpoint: String },
    #[error("invalid value {bucket:?} for --s3-bucket: expected letters, digits, '-', '.' and '_'")]
    Bucket { bucket: String },
    #[error("cannot set up TLS for S3: {why}")]
    Tls { why: String },
    #[error("cannot reach S3 at {endpoint}: {why}")]
    Unreachable { endpoint: String, why: String },
    #[error("S3 at {endpoint} timed out after {seconds} s (--s3-timeout)")]
    Timeout { endpoint: String, seconds: u64 },
    #[error("cannot {operation}: S3 returned {code} {message}{hint}")]
    Refused { operation: &'static str, code: String, message: String, hint: &'static str },
    #[error("cannot {operation}: unexpected response from S3")]
    UnexpectedResponse { operation: &'static str },
    #[error("S3 returned other data than was uploaded as {name}: {why}")]
    Corrupted { name: String, why: String },
    #[error("cannot {action} {}", path.display())]
    File { action: &'static str, path: PathBuf, source: std::io::Error },
}

impl S3Error {
    /// Whether it lasts until somebody changes the settings, the bucket or the clock.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::Address { .. } | Self::Bucket { .. } | Self::Tls { .. } => true,
            // The refusals with a known remedy.
            Self::Refused { hint, .. } => !hint.is_empty(),
            Self::Unreachable { .. }
            | Self::Timeout { .. }
            | Self::UnexpectedResponse { .. }
            | Self::Corrupted { .. }
            | Self::File { .. } => false,
        }
    }
}

/// A snapshot in the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketSnapshot {
    /// Without the prefix.
    pub name: String,
    pub bytes: u64,
    pub modified: String,
}

pub struct S3 {
    config: S3Config,
    clock: ClockRef,
    /// `host` or `host:port`, as in the signature.
    host: String,
    /// Start of all paths: the bucket, unless the host contains it.
    root: String,
    region: String,
    credentials: Credentials,
    transport: Transport,
}

/// A request, which may be sent several times.
struct S3Request<'a> {
    method: Method,
    /// Empty for requests about the bucket.
    key: &'a str,
    query: &'a [(&'a str, &'a str)],
    body: Bytes,
}

impl<'a> S3Request<'a> {
    fn new(method: Method, key: &'a str) -> Self {
        Self { method, key, query: &[], body: Bytes::new() }
    }
}

impl S3 {
    pub fn new(config: S3Config, clock: ClockRef) -> Result<Self, S3Error> {
        let bucket = &config.bucket;
        if bucket.is_empty() || bucket.len() > 255 || !bucket.bytes().all(is_name_byte) {
            return Err(S3Error::Bucket { bucket: bucket.clone() });
        }
        let Endpoint { address, region } = Endpoint::of(&config.endpoint, &config.region);
        let (host, root) = match config.lookup.is_by_host(&address, bucket) {
            true => (format!("{bucket}.{address}"), "/".to_owned()),
            false => (address, format!("/{bucket}/")),
        };
        let address = host.parse::<Authority>().ok().filter(|it| !it.host().is_empty() && !it.as_str().contains('@'));
        let address = address.ok_or_else(|| S3Error::Address { endpoint: config.endpoint.clone() })?;
        let credentials = Credentials {
            access_key: config.access_key.clone(),
            secret_key: config.secret_key.clone(),
            session_token: config.session_token.clone(),
        };
        let transport = Transport::new(&config, &address)?;
        Ok(Self { config, clock, host, root, region, credentials, transport })
    }

    /// Uploads a file and verifies it. Returns its URL.
    pub async fn put(&self, path: &Path, name: &str) -> Result<String, S3Error> {
        let key = self.key(name);
        let sum = self.upload(path, &key).await?;
        self.compare(&key, &sum).await?;
        Ok(self.url(&key))
    }

    /// Downloads `name` to `path`.
    pub async fn get(&self, name: &str, path: &Path) -> Result<(), S3Error> {
        self.download(&self.key(name), path).await
    }

    /// Downloads at most the first `bytes` of `name` to `path`.
    pub async fn get_start(&self, name: &str, path: &Path, bytes: usize) -> Result<(), S3Error> {
        let range = HeaderValue::try_from(format!("bytes=0-{}", bytes.saturating_sub(1))).ok();
        let response = self.open_object(Method::GET, name, range).await?;
        let response = response.ok_or_else(|| refusal("download the snapshot", StatusCode::NOT_FOUND, ""))?;

        // A server may ignore the range.
        let mut body = response.into_body();
        let mut start = Vec::new();
        self.with_timeout(async {
            while start.len() < bytes
                && let Some(frame) = body.frame().await
            {
                let frame = frame.map_err(|error| self.transport.unreachable(error))?;
                start.extend_from_slice(frame.data_ref().map_or(&[][..], |part| &part[..]));
            }
            Ok(())
        })
        .await?;

        let failed = |source| S3Error::File { action: "write", path: path.to_owned(), source };
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
        file.and_then(|mut file| file.write_all(&start)).map_err(failed)
    }

    pub async fn delete(&self, name: &str) -> Result<(), S3Error> {
        let key = self.key(name);
        self.execute("delete the snapshot", S3Request::new(Method::DELETE, &key)).await.map(drop)
    }

    /// All snapshots in the bucket, newest first.
    pub async fn list(&self) -> Result<Vec<BucketSnapshot>, S3Error> {
        const OPERATION: &str = "list the bucket";
        let prefix = self.key("");
        let mut items = Vec::new();
        let mut next: Option<String> = None;
        for _ in 0..PAGES_MAX {
            let mut query = vec![("list-type", "2"), ("prefix", prefix.as_str())];
            query.extend(next.as_deref().map(|token| ("continuation-token", token)));
            let listing = self.execute(OPERATION, S3Request { query: &query, ..S3Request::new(Method::GET, "") });
            let text = listing.await?.text();
            let Some(page) = xml::all(&text, "ListBucketResult").first().copied() else {
                return Err(S3Error::UnexpectedResponse { operation: OPERATION });
            };
            items.extend(xml::all(page, "Contents").into_iter().filter_map(|entry| item(entry, &prefix)));
            next = xml::first(page, "NextContinuationToken").filter(|token| !token.is_empty());
            if next.is_none() {
                break;
            }
        }
        items.sort_by(|a, b| b.modified.cmp(&a.modified).then_with(|| b.name.cmp(&a.name)));
        Ok(items)
    }

    fn key(&self, name: &str) -> String {
        match self.config.folder.as_str() {
            "" => name.to_owned(),
            folder => format!("{folder}/{name}"),
        }
    }

    fn url(&self, key: &str) -> String {
        format!("s3://{}/{key}", self.config.bucket)
    }

    async fn with_timeout<T>(&self, work: impl Future<Output = Result<T, S3Error>>) -> Result<T, S3Error> {
        tokio::time::timeout(self.config.timeout, work).await.unwrap_or_else(|_| Err(self.timed_out()))
    }

    fn timed_out(&self) -> S3Error {
        S3Error::Timeout { endpoint: self.config.endpoint.clone(), seconds: self.config.timeout.as_secs() }
    }

    /// Sends a request without a body. Any status but success is an error.
    async fn execute(&self, operation: &'static str, request: S3Request<'_>) -> Result<S3Response, S3Error> {
        let sent = self.transport.send(|| self.sign(&request), REQUEST_TIMEOUT, TEXT_BYTES_MAX);
        successful(operation, self.with_timeout(sent).await?)
    }

    /// Sends a request with a body. The timeout counts from the last progress, so a slow link is no failure.
    async fn transfer(
        &self,
        operation: &'static str,
        request: S3Request<'_>,
        payload: Payload,
    ) -> Result<S3Response, S3Error> {
        let pulse = Pulse::default();
        let sign = || {
            let mut signed = self.sign_payload(&request, &payload)?;
            signed.extensions_mut().insert(pulse.clone());
            Ok(signed)
        };
        tokio::select! {
            response = self.transport.send(sign, Duration::MAX, TEXT_BYTES_MAX) => successful(operation, response?),
            () = pulse.stalled(self.config.timeout) => Err(self.timed_out()),
        }
    }

    fn sign(&self, request: &S3Request<'_>) -> Result<SignedRequest, S3Error> {
        self.sign_payload(request, &Payload::of(&request.body))
    }

    fn sign_payload(&self, request: &S3Request<'_>, payload: &Payload) -> Result<SignedRequest, S3Error> {
        let path = format!("{}{}", self.root, skiff_base::escape::encode(request.key, "/"));
        let (method, host) = (request.method.as_str(), self.host.as_str());
        let signed = sign::Request { method, host, path: &path, query: request.query, payload };
        let now = Timestamp::from_nanos(self.clock.wall_nanos());
        let target = match sign::query(request.query) {
            none if none.is_empty() => path.clone(),
            query => format!("{path}?{query}"),
        };
        let mut builder = Request::builder()
            .method(request.method.clone())
            .uri(target)
            .header(header::HOST, host)
            .header(header::CONTENT_LENGTH, request.body.len());
        for (name, value) in sign::headers(&signed, &self.region, &self.credentials, now) {
            builder = builder.header(name, value);
        }
        builder.body(Full::new(request.body.clone())).map_err(|error| self.transport.unreachable(error))
    }
}

fn successful(operation: &'static str, response: S3Response) -> Result<S3Response, S3Error> {
    if response.status.is_success() { Ok(response) } else { Err(refusal(operation, response.status, &response.text())) }
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._".contains(&byte)
}

/// A list entry; `None` if it is not a snapshot directly below the prefix.
fn item(entry: &str, prefix: &str) -> Option<BucketSnapshot> {
    let name = xml::first(entry, "Key")?.strip_prefix(prefix)?.to_owned();
    let bytes = xml::first(entry, "Size").and_then(|size| size.parse().ok()).unwrap_or_default();
    let modified = xml::first(entry, "LastModified").unwrap_or_default();
    (super::name::is_snapshot(&name) && name.bytes().all(is_name_byte)).then_some(BucketSnapshot {
        name,
        bytes,
        modified,
    })
}

fn refusal(operation: &'static str, status: StatusCode, text: &str) -> S3Error {
    let code = tag(text, "Code").unwrap_or_else(|| status.to_string());
    let hint = match (status, code.as_str()) {
        (_, "NoSuchBucket") => ": create the bucket, or correct --s3-bucket",
        (_, "NoSuchKey") | (StatusCode::NOT_FOUND, _) => ": `skiff snapshot list --s3` lists all snapshots",
        (_, "RequestTimeTooSkewed") => ": set this machine's clock",
        (_, "AuthorizationHeaderMalformed" | "PermanentRedirect" | "TemporaryRedirect") => {
            ": correct --s3-region or --s3-endpoint"
        }
        (StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED, _) => {
            ": check --s3-access-key, --s3-secret-key and the permissions of the key"
        }
        _ => "",
    };
    S3Error::Refused { operation, code, message: tag(text, "Message").unwrap_or_default(), hint }
}

/// An element of an error response, shortened to one line.
fn tag(text: &str, name: &str) -> Option<String> {
    let value: String = xml::first(text, name)?.chars().filter(|c| !c.is_control()).take(300).collect();
    (!value.is_empty()).then_some(value)
}

#[cfg(test)]
mod tests;
