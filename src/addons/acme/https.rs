//! Requests to the ACME server, through skiff's proxy, resolver and TLS. Each has a connection of its own.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, RETRY_AFTER, USER_AGENT};
use http::response::Parts;
use http::{HeaderValue, Method, Request, StatusCode, Uri};
use http_body_util::BodyExt;
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use rustls::ClientConfig;

use crate::state::RetryAfter;
use skiff_base::service::Scope;
use skiff_client::Cache;
use skiff_object::Timestamp;
use skiff_security::{SecurityError, tls};
use skiff_transport::{Connector, http1};

const TIMEOUT: Duration = Duration::from_secs(30);
const BODY_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, thiserror::Error)]
pub enum HttpsError {
    #[error("the ACME server named a URL that is not https")]
    Url,
    #[error("cannot connect to {address}")]
    Connect { address: String, source: std::io::Error },
    #[error("the request to the ACME server failed")]
    Exchange(#[from] hyper::Error),
    #[error("the ACME server did not answer in time")]
    Timeout,
    #[error("the response of the ACME server is too large")]
    TooLarge,
    #[error("the ACME server answered {0}")]
    Status(StatusCode),
}

#[derive(Clone)]
pub struct Https {
    scope: Scope,
    /// For its clock.
    cache: Arc<Cache>,
    tls: Arc<ClientConfig>,
    /// instant-acme's errors do not have the headers of the response.
    limited_until: Arc<AtomicI64>,
    unavailable_until: Arc<AtomicI64>,
}

impl Https {
    /// Without `ca_pem`, it trusts the CAs of the system.
    pub async fn new(scope: &Scope, cache: &Arc<Cache>, ca_pem: Option<String>) -> Result<Self, SecurityError> {
        let tls =
            Scope::blocking(move || tls::client_config(&ca_pem.map_or_else(tls::system_roots, Ok)?, None)).await?;
        Ok(Self {
            scope: scope.clone(),
            cache: cache.clone(),
            tls: Arc::new(tls),
            limited_until: Arc::default(),
            unavailable_until: Arc::default(),
        })
    }

    /// What is left of the pause that the server has asked for with status 503.
    pub fn unavailable_for(&self) -> Duration {
        Timestamp::from_secs(self.retry_after().unavailable).since(self.cache.now())
    }

    pub fn retry_after(&self) -> RetryAfter {
        RetryAfter {
            limited: self.limited_until.load(Ordering::Relaxed),
            unavailable: self.unavailable_until.load(Ordering::Relaxed),
        }
    }

    /// The body of a successful response, and the time in its `Retry-After`.
    pub async fn get(&self, url: &str) -> Result<(Bytes, Option<i64>), HttpsError> {
        let request = Request::get(url).header(USER_AGENT, crate::COMPONENT).body(BodyWrapper::<Bytes>::default());
        let (parts, body) = self.send(request.map_err(|_| HttpsError::Url)?).await?;
        Ok((body, self.retry_time(&parts)))
    }

    async fn send(&self, request: Request<BodyWrapper<Bytes>>) -> Result<(Parts, Bytes), HttpsError> {
        let method = request.method().clone();
        let exchange = tokio::time::timeout(TIMEOUT, self.exchange(request));
        let (parts, body) = exchange.await.map_err(|_| HttpsError::Timeout)??;

        if let Some(time) = self.retry_time(&parts) {
            if parts.status == StatusCode::SERVICE_UNAVAILABLE {
                self.unavailable_until.store(time, Ordering::Relaxed);
            } else if parts.status == StatusCode::TOO_MANY_REQUESTS {
                self.limited_until.store(time, Ordering::Relaxed);
            }
        }

        if !parts.status.is_success() && !is_read_as_problem(&method, &body) {
            return Err(HttpsError::Status(parts.status));
        }
        Ok((parts, body))
    }

    async fn exchange(&self, mut request: Request<BodyWrapper<Bytes>>) -> Result<(Parts, Bytes), HttpsError> {
        let url = request.uri().clone();
        let authority = url.authority().filter(|_| url.scheme_str() == Some("https")).ok_or(HttpsError::Url)?;
        let host = HeaderValue::from_str(authority.as_str()).map_err(|_| HttpsError::Url)?;
        request.headers_mut().insert(HOST, host);
        *request.uri_mut() = url.path_and_query().cloned().map(Uri::from).unwrap_or_default();

        let connecting = Connector::external(authority, Some(self.tls.clone())).connect();
        let stream =
            connecting.await.map_err(|source| HttpsError::Connect { address: authority.to_string(), source })?;
        let mut sender = http1::client::<_, BodyWrapper<Bytes>>(&self.scope, stream).await?;
        let (parts, mut incoming) = sender.send_request(request).await?.into_parts();

        let mut body = Vec::new();
        while let Some(frame) = incoming.frame().await {
            let Ok(data) = frame?.into_data() else { continue };
            if body.len() + data.len() > BODY_BYTES_MAX {
                return Err(HttpsError::TooLarge);
            }
            body.extend_from_slice(&data);
        }
        Ok((parts, body.into()))
    }

    fn retry_time(&self, parts: &Parts) -> Option<i64> {
        parse_retry_after(parts.headers.get(RETRY_AFTER)?.to_str().ok()?, self.cache.now().as_secs())
    }
}

impl HttpClient for Https {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let https = self.clone();
        Box::pin(async move {
            match https.send(request).await {
                Ok((parts, body)) => Ok(BytesResponse { parts, body: Box::new(body) }),
                Err(error) => Err(instant_acme::Error::Other(Box::new(error))),
            }
        })
    }
}

/// Whether instant-acme finds the cause in the body of a failure. It would take that of a GET for the directory, and report
/// the page of a proxy as invalid JSON.
fn is_read_as_problem(method: &Method, body: &[u8]) -> bool {
    *method == Method::POST && body.trim_ascii_start().starts_with(b"{")
}

fn parse_retry_after(value: &str, now_secs: i64) -> Option<i64> {
    match value.trim().parse::<u32>() {
        Ok(secs) => Some(now_secs + i64::from(secs)),
        Err(_) => Timestamp::parse_rfc1123(value.trim()).map(Timestamp::as_secs),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_document_is_not_taken_for_the_directory() {
        let maintenance = br#"{"type": "urn:ietf:params:acme:error:serverInternal"}"#;
        assert!(is_read_as_problem(&Method::POST, maintenance));
        assert!(!is_read_as_problem(&Method::GET, maintenance));
        assert!(!is_read_as_problem(&Method::POST, b"<html>"));
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        assert_eq!(parse_retry_after("120", 5), Some(125));
        assert_eq!(parse_retry_after("Thu, 01 Jan 2026 00:00:00 GMT", 5), Some(1_767_225_600));
        assert_eq!(parse_retry_after("soon", 5), None);
    }
}
