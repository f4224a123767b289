//! The URL of a receiver. Only its host appears in errors, since the rest may be a secret.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::uri::{Authority, PathAndQuery};
use http::{Request, StatusCode, Uri, header, request, response};
use http_body_util::{BodyExt, Full, Limited};

use crate::format::Message;
use skiff_base::escape;
use skiff_base::service::Scope;
use skiff_object::Timestamp;
use skiff_security::tls;
use skiff_transport::{Connector, http1};

const TIMEOUT: Duration = Duration::from_secs(10);
const EXPECTED: &str = "expected http://HOST[:PORT]/PATH or https://HOST[:PORT]/PATH";

/// healthchecks.io answers so, with status 200, if it has not taken a ping.
const IGNORED_PINGS: [&str; 2] = ["OK (not found)", "OK (rate limited)"];
const ANSWER_BYTES_MAX: usize = 64;
/// A receiver that asks for a longer pause is tried again after this one.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);

/// Says why a request was not delivered.
#[derive(Debug)]
pub struct Undelivered {
    message: String,
    pub(crate) cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The receiver objects to this body, and may take another.
    Content,
    /// The receiver has asked for this pause with `Retry-After`.
    Busy(Duration),
    Other,
}

impl fmt::Display for Undelivered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Undelivered {
    fn other(error: impl fmt::Display) -> Self {
        Self { message: error.to_string(), cause: Cause::Other }
    }
}

#[derive(Clone)]
pub struct Endpoint {
    has_tls: bool,
    /// It has no user.
    authority: Authority,
    target: PathAndQuery,
    authorization: Option<String>,
}

impl Endpoint {
    pub fn parse(url: &str) -> Result<Self, &'static str> {
        let url: Uri = url.parse().map_err(|_| EXPECTED)?;
        let has_tls = match url.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(EXPECTED),
        };

        let whole = url.authority().ok_or(EXPECTED)?.as_str();
        let (user, host) = whole.rsplit_once('@').map_or((None, whole), |(user, host)| (Some(user), host));
        let authority: Authority = host.parse().map_err(|_| EXPECTED)?;
        if authority.host().is_empty() || (authority.port().is_none() && authority.host() != host) {
            return Err(EXPECTED);
        }

        let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
        let target = format!("{}{query}", url.path()).parse().map_err(|_| EXPECTED)?;
        let authorization = user.map(|user| format!("Basic {}", BASE64_STANDARD.encode(&*escape::decode(user))));
        Ok(Self { has_tls, authority, target, authorization })
    }

    pub async fn get(&self) -> Result<(), Undelivered> {
        self.send(Request::get(self.target.clone()), Bytes::new()).await.map(drop)
    }

    /// Returns the receiver's time, if its answer has one.
    pub(crate) async fn post(&self, message: Message) -> Result<Option<Timestamp>, Undelivered> {
        let request = Request::post(self.target.clone());
        let request =
            message.headers.into_iter().fold(request, |request, (name, value)| request.header(name, value.as_bytes()));
        self.send(request, message.body.into()).await
    }

    pub(crate) fn host(&self) -> &str {
        self.authority.host()
    }

    pub(crate) fn path(&self) -> &str {
        self.target.path()
    }

    async fn send(&self, request: request::Builder, body: Bytes) -> Result<Option<Timestamp>, Undelivered> {
        let sent = tokio::time::timeout(TIMEOUT, Box::pin(self.exchange(request, body))).await;
        let sent = sent.unwrap_or_else(|_| Err(Undelivered::other(format!("no answer within {TIMEOUT:?}"))));
        sent.map_err(|error| Undelivered { message: format!("{}: {error}", self.authority), ..error })
    }

    async fn exchange(&self, mut request: request::Builder, body: Bytes) -> Result<Option<Timestamp>, Undelivered> {
        request = request.header(header::HOST, self.authority.as_str()).header(header::USER_AGENT, "skiff");
        if let Some(authorization) = &self.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let request = request.body(Full::new(body)).map_err(Undelivered::other)?;

        // The roots are read each time. Requests are rare, and the roots would take memory in between.
        let tls = self.has_tls.then(|| tls::client_config(&tls::system_roots()?, None));
        let tls = tls.transpose().map_err(Undelivered::other)?.map(|mut config| {
            config.alpn_protocols.clear();
            Arc::new(config)
        });
        let connection = Connector::external(&self.authority, tls).connect().await.map_err(Undelivered::other)?;
        let mut sender = http1::client(&Scope::root("alerts"), connection).await.map_err(Undelivered::other)?;

        // The body of an error may repeat the URL.
        let response = sender.send_request(request).await.map_err(Undelivered::other)?;
        let (head, body) = response.into_parts();
        let their_time = header_text(&head, header::DATE).and_then(Timestamp::parse_rfc1123);
        if !head.status.is_success() {
            return Err(Undelivered {
                message: format!("it answers {}", head.status),
                cause: cause(&head, their_time),
            });
        }

        // A longer body is none of these, and one that stalls does not undo the delivery.
        let answer = tokio::time::timeout(TIMEOUT / 5, Limited::new(body, ANSWER_BYTES_MAX).collect()).await;
        let answer = answer.ok().and_then(Result::ok).map(|body| body.to_bytes()).unwrap_or_default();
        match IGNORED_PINGS.iter().find(|ignored| answer.trim_ascii() == ignored.as_bytes()) {
            Some(ignored) => Err(Undelivered::other(format!("it answers \"{ignored}\""))),
            None => Ok(their_time),
        }
    }
}

fn cause(head: &response::Parts, their_time: Option<Timestamp>) -> Cause {
    let pause = header_text(head, header::RETRY_AFTER).and_then(|text| match text.parse::<f64>() {
        Ok(secs) => Duration::try_from_secs_f64(secs).ok(),
        // The site's own clock may be wrong.
        Err(_) => Some(Timestamp::parse_rfc1123(text)?.since(their_time?)),
    });
    match (head.status, pause) {
        (StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE | StatusCode::UNPROCESSABLE_ENTITY, _) => {
            Cause::Content
        }
        (_, Some(pause)) => Cause::Busy(pause.min(RETRY_AFTER_MAX)),
        (_, None) => Cause::Other,
    }
}

fn header_text(head: &response::Parts, name: header::HeaderName) -> Option<&str> {
    head.headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_becomes_a_header_and_other_urls_are_refused() {
        let endpoint = Endpoint::parse("HTTPS://me:p%40ss@[::1]:8443?key=1").unwrap();
        assert_eq!((endpoint.authority.as_str(), endpoint.target.as_str()), ("[::1]:8443", "/?key=1"));
        assert_eq!(endpoint.authorization.as_deref(), Some("Basic bWU6cEBzcw=="));

        for url in ["ntfy.sh/topic", "ftp://host/", "http://host:99999/", "http://user@/", "http://a b/"] {
            assert!(Endpoint::parse(url).is_err(), "{url}");
        }
    }
}
