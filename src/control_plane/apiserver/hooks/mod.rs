//! Authentication and authorization webhooks, and the client that they share with audit and image policy.
//!
//! A kubeconfig gives the address. A webhook receives a review and returns it with a status. Transient failures are
//! retried a few times.

pub mod access;
mod authorizer;
pub mod token;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri, header};
use tokio::sync::Mutex;

use super::outgoing::{Outgoing, TransportError, retry_after};
use skiff_base::clock::ClockRef;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_object::tree::{Tree, TreePath};
use skiff_security::kubeconfig::{Kubeconfig, KubeconfigError, Stdin};
use skiff_transport::{Route, Scheme};

pub(crate) use authorizer::wait_for;

const ANSWER_BYTES_MAX: usize = 1024 * 1024;
const ATTEMPTS_MAX: u32 = 5;
const BACKOFF_FIRST: Duration = Duration::from_millis(500);
const BACKOFF_FACTOR: f64 = 1.5;
/// The timeout for all attempts together.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(60);

/// The client for one webhook.
pub struct Hook {
    kubeconfig: Arc<Kubeconfig>,
    /// Locked during a login, so that one plugin runs at a time.
    login: Arc<Mutex<Login>>,
    url: Uri,
    scope: Scope,
    timeout: Duration,
    backoff_first: Duration,
    clock: ClockRef,
}

/// The current credentials, and the connections that present the certificate.
struct Login {
    headers: HeaderMap,
    certificate: Option<String>,
    outgoing: Outgoing,
}

impl Login {
    fn new(to: &Kubeconfig, scope: &Scope, timeout: Duration) -> Result<Self, KubeconfigError> {
        let connector = to.connector(Route::External(Scheme::Https))?;
        Ok(Self {
            headers: to.headers()?,
            certificate: to.identity.clone().map(|identity| identity.certificate),
            outgoing: Outgoing::like(connector, scope.clone(), timeout, ANSWER_BYTES_MAX),
        })
    }
}

/// The result label of an attempt in metrics.
pub type Outcome = &'static str;

/// Why a call failed.
#[derive(Debug)]
pub struct Failed {
    pub why: String,
    pub outcome: Outcome,
}

impl Hook {
    /// Creates a client for the server in `to`, with `timeout` per attempt. The error is shown to the user.
    pub fn new(to: &Kubeconfig, scope: &Scope, timeout: Duration, clock: ClockRef) -> Result<Self, String> {
        let url: Uri = to.server.parse().map_err(|error| format!("invalid server URL: {error}"))?;
        let login = Arc::new(Login::new(to, scope, timeout).map_err(|error| ErrorChain(&error).to_string())?.into());
        Ok(Self {
            kubeconfig: Arc::new(to.clone()),
            login,
            url,
            scope: scope.clone(),
            timeout,
            backoff_first: BACKOFF_FIRST,
            clock,
        })
    }

    /// Sets the wait before the first retry.
    pub(crate) fn with_backoff(self, backoff_first: Duration) -> Self {
        Self { backoff_first, ..self }
    }

    async fn login(&self) -> Result<(Outgoing, HeaderMap), KubeconfigError> {
        let mut login = self.login.clone().lock_owned().await;
        if self.kubeconfig.needs_login() {
            let kubeconfig = self.kubeconfig.clone();
            // The thread keeps the lock also if this request times out.
            let (held, current) =
                Scope::blocking(move || (login, kubeconfig.login(Stdin::Unavailable("closed")))).await;
            let current = current?;
            login = held;
            login.headers = current.headers()?;
            if login.certificate.as_ref() != current.identity.as_ref().map(|identity| &identity.certificate) {
                *login = Login::new(&current, &self.scope, self.timeout)?;
            }
        }
        Ok((login.outgoing.clone(), login.headers.clone()))
    }

    /// Posts a JSON body without retries.
    pub async fn post(&self, body: Bytes) -> Result<(StatusCode, Bytes), TransportError> {
        self.exchange(body).await.map(|response| (response.status(), response.into_body()))
    }

    async fn exchange(&self, body: Bytes) -> Result<Response<Bytes>, TransportError> {
        let login = tokio::time::timeout(self.timeout, self.login()).await.or(Err(TransportError::TimedOut))?;
        let (outgoing, headers) = login.map_err(|error| ErrorChain(&error).to_string())?;
        let request = Request::builder()
            .method(Method::POST)
            .uri(self.url.clone())
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json, */*");
        let mut request = request.body(body).map_err(|error| error.to_string())?;
        request.headers_mut().extend(headers);

        let response = outgoing.exchange(request).await?;
        if response.status() == StatusCode::UNAUTHORIZED {
            self.kubeconfig.logout();
        }
        Ok(response)
    }

    /// Sends `review`, retrying transient failures. `on_attempt` receives the outcome and duration of each attempt.
    pub async fn ask(&self, review: &Tree, on_attempt: impl Fn(Outcome, Duration) + Send) -> Result<Tree, Failed> {
        let attempts = self.attempts(review.to_string().into(), on_attempt);
        let gave_up = || Failed { why: TransportError::TimedOut.to_string(), outcome: "timeout" };
        tokio::time::timeout(TOTAL_TIMEOUT, attempts).await.unwrap_or_else(|_| Err(gave_up()))
    }

    async fn attempts(&self, body: Bytes, on_attempt: impl Fn(Outcome, Duration) + Send) -> Result<Tree, Failed> {
        let mut backoff = self.backoff_first;
        let mut attempt = 1;
        loop {
            let since = self.clock.elapsed();
            let response = self.exchange(body.clone()).await;
            let asked_wait = response.as_ref().ok().and_then(|response| retry_after(response, self.timeout));
            let response = response.map(|response| (response.status(), response.into_body()));
            let (failed, is_passing) = match parse_response(response) {
                Ok(answer) => {
                    on_attempt("success", self.clock.elapsed().saturating_sub(since));
                    return Ok(answer);
                }
                Err(failed) => failed,
            };
            on_attempt(failed.outcome, self.clock.elapsed().saturating_sub(since));
            let is_retried = is_passing || asked_wait.is_some();
            if !is_retried || attempt == ATTEMPTS_MAX {
                return Err(Failed { why: format!("Post \"{}\": {}", self.url, failed.why), ..failed });
            }
            tokio::time::sleep(asked_wait.unwrap_or(backoff)).await;
            backoff = backoff.mul_f64(BACKOFF_FACTOR);
            attempt += 1;
        }
    }
}

/// Parses a response. An error includes whether it is retriable.
fn parse_response(answer: Result<(StatusCode, Bytes), TransportError>) -> Result<Tree, (Failed, bool)> {
    let error = |why: String| Failed { why, outcome: "error" };
    let (code, body) = match answer {
        Ok(answer) => answer,
        Err(TransportError::TimedOut) => {
            let why = TransportError::TimedOut.to_string();
            return Err((Failed { why, outcome: "timeout" }, false));
        }
        Err(TransportError::Reset(why)) => return Err((error(why), true)),
        Err(TransportError::Other(why)) => return Err((error(why), false)),
    };
    if code.is_success() {
        return serde_json::from_slice(&body)
            .map_err(|why| (error(format!("the response is not valid JSON: {why}")), false));
    }
    let is_passing = matches!(code.as_u16(), 429 | 500 | 504);
    let outcome = if code == StatusCode::GATEWAY_TIMEOUT { "timeout" } else { "error" };
    Err((Failed { why: error_message(code, &body), outcome }, is_passing))
}

/// The message for an error response, as client-go formats it.
fn error_message(code: StatusCode, body: &[u8]) -> String {
    let status: Option<Tree> = serde_json::from_slice(body).ok();
    if let Some(status) = status.filter(|status| status.is_object() && status.text("kind") == "Status") {
        return status.text("message").to_owned();
    }
    const SHOWN_BYTES_MAX: usize = 2_048;
    let shown = String::from_utf8_lossy(&body[..body.len().min(SHOWN_BYTES_MAX)]);
    match code.as_u16() {
        401 => "the server has asked for the client to provide credentials".into(),
        403 => shown.trim().to_owned(),
        404 => "the server could not find the requested resource".into(),
        429 => "the server has received too many requests and has asked us to try again later".into(),
        503 => "the server is currently unable to handle the request".into(),
        504 => {
            "the server was unable to return a response in the time allotted, but may still be processing the request"
                .into()
        }
        500.. => {
            format!("an error on the server ({:?}) has prevented the request from succeeding", shown.trim())
        }
        code => format!("the server responded with the status code {code} but did not return more information"),
    }
}

#[cfg(test)]
pub(crate) mod tests;
