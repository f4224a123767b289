//! Transport for S3: one connection for each request, with retries.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::uri::Authority;
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Either, Full, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use tokio::sync::Notify;

use super::{S3Config, S3Error, xml};
use skiff_base::backoff::Backoff;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_security::tls;
use skiff_transport::{Connector, http1};

const TRIES_MAX: u32 = 5;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of one try of a request without a body.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Transport {
    /// As configured, for error messages.
    endpoint: String,
    connector: Connector,
    scope: Scope,
}

/// A signed request.
pub(super) type SignedRequest = Request<Full<Bytes>>;

/// As an extension of a request, it is notified whenever the connection takes a piece of the body.
#[derive(Clone, Default)]
pub(super) struct Pulse(Arc<Notify>);

impl Pulse {
    const PIECE_BYTES: usize = 64 << 10;

    /// Returns when no piece has been taken for `time`.
    pub async fn stalled(&self, time: Duration) {
        while tokio::time::timeout(time, self.0.notified()).await.is_ok() {}
    }

    fn watch(self, body: Full<Bytes>) -> StreamBody<stream::BoxStream<'static, Result<Frame<Bytes>, !>>> {
        let pieces = body.into_data_stream().map_ok(|data| {
            let starts = (0..data.len()).step_by(Self::PIECE_BYTES);
            stream::iter(starts.map(move |at| Ok(Frame::data(data.slice(at..data.len().min(at + Self::PIECE_BYTES))))))
        });
        StreamBody::new(pieces.try_flatten().inspect(move |_| self.0.notify_one()).boxed())
    }
}

/// Error codes to retry, whatever the status is: some are returned with 200 or 400.
const TRANSIENT_CODES: &[&str] = &[
    "InternalError",
    "OperationAborted",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
    "SlowDownRead",
    "SlowDownWrite",
    "Throttling",
    "ThrottlingException",
];

/// A response with its complete body.
pub(super) struct S3Response {
    pub status: StatusCode,
    pub etag: String,
    body: Bytes,
}

impl S3Response {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Whether a retry may succeed.
    fn is_transient(&self) -> bool {
        let code = || xml::all(&self.text(), "Error").first().and_then(|error| xml::first(error, "Code"));
        is_transient(self.status) || code().is_some_and(|code| TRANSIENT_CODES.contains(&code.as_str()))
    }
}

impl Transport {
    /// A transport to the server at `address`.
    pub fn new(config: &S3Config, address: &Authority) -> Result<Self, S3Error> {
        let failed = |why: String| S3Error::Tls { why };
        let tls_config = match (config.insecure, config.skip_verify, &config.ca_pem) {
            (true, ..) => None,
            (false, true, _) => Some(tls::unverified_client_config(None)),
            (false, false, Some(pem)) => Some(tls::client_config(pem, None)),
            (false, false, None) => {
                let bundle = tls::system_roots().map_err(|error| failed(error.to_string()))?;
                Some(tls::client_config(&bundle, None))
            }
        };
        let tls_config = tls_config.transpose().map_err(|error| failed(ErrorChain(&error).to_string()))?;
        let connector =
            Connector { timeout: CONNECT_TIMEOUT, ..Connector::external(address, tls_config.map(Arc::new)) };
        Ok(Self { endpoint: config.endpoint.clone(), connector, scope: Scope::root("s3") })
    }

    /// Sends the request that `make` creates, and reads up to `limit` bytes of the response. Retries transient errors.
    /// `time` is the timeout of each try.
    pub async fn send(
        &self,
        make: impl Fn() -> Result<SignedRequest, S3Error>,
        time: Duration,
        limit: usize,
    ) -> Result<S3Response, S3Error> {
        let attempt = || async {
            let (head, body) = self.send_once(make()?).await?.into_parts();
            let read = Limited::new(body, limit).collect().await.map_err(|error| self.unreachable(error))?;
            let etag =
                head.headers.get(header::ETAG).and_then(|etag| etag.to_str().ok()).unwrap_or_default().to_owned();
            Ok(S3Response { status: head.status, etag, body: read.to_bytes() })
        };
        let mut tries = 1;
        loop {
            let response: Result<S3Response, S3Error> =
                tokio::time::timeout(time, attempt()).await.unwrap_or_else(|late| Err(self.unreachable(late)));
            let is_transient = match &response {
                Ok(response) => response.is_transient(),
                Err(error) => matches!(error, S3Error::Unreachable { .. }),
            };
            if !is_transient || tries == TRIES_MAX {
                return response;
            }
            tokio::time::sleep(BACKOFF.delay(tries)).await;
            tries += 1;
        }
    }

    /// Sends the request that `make` creates, with retries. The caller reads the body.
    pub async fn open_with_retries(
        &self,
        make: impl Fn() -> Result<SignedRequest, S3Error>,
    ) -> Result<Response<Incoming>, S3Error> {
        let mut tries = 1;
        loop {
            let response = match self.send_once(make()?).await {
                Ok(response) if is_transient(response.status()) => Err(self.unreachable(response.status())),
                response => response,
            };
            if tries == TRIES_MAX || !matches!(response, Err(S3Error::Unreachable { .. })) {
                return response;
            }
            tokio::time::sleep(BACKOFF.delay(tries)).await;
            tries += 1;
        }
    }

    /// Sends a request once. The caller reads the body.
    async fn send_once(&self, request: SignedRequest) -> Result<Response<Incoming>, S3Error> {
        let request = match request.extensions().get::<Pulse>().cloned() {
            Some(pulse) => request.map(|body| Either::Left(pulse.watch(body))),
            None => request.map(Either::Right),
        };
        let stream = self.connector.clone().connect().await.map_err(|error| self.unreachable(error))?;
        let mut sender = http1::client(&self.scope, stream).await.map_err(|error| self.unreachable(error))?;
        sender.send_request(request).await.map_err(|error| self.unreachable(error))
    }

    pub fn unreachable(&self, why: impl std::fmt::Display) -> S3Error {
        S3Error::Unreachable { endpoint: self.endpoint.clone(), why: why.to_string() }
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.scope.cancel();
    }
}

fn is_transient(status: StatusCode) -> bool {
    status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED
        || matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT)
}
