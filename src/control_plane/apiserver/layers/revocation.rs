//! Ends long-running requests with their credential.
//!
//! The request is authenticated again at intervals, so whatever would refuse a new request also ends this one. It is not
//! authorized again.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::HeaderMap;
use http_body::{Frame, SizeHint};

use crate::answer::Answer;
use crate::authn::has_bearer;
use crate::context::{Peer, RequestState};
use crate::pipeline::Api;
use skiff_security::x509;
use skiff_transport::listener::rarely;

/// A token can end at any time.
const TOKEN_INTERVAL: Duration = Duration::from_secs(5);
/// A certificate is checked when it expires. This interval is for its issuers, and for a clock that is set. Replacing
/// a CA needs a restart, which ends all requests.
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(300);

/// What a long-running request has authenticated with.
pub struct Credential {
    api: Arc<Api>,
    peer: Arc<Peer>,
    path: String,
    /// `None` for a client certificate alone. Thousands of nodes have watches.
    headers: Option<HeaderMap>,
    /// The name of the user before any impersonation.
    user: String,
}

impl Credential {
    /// `None` for a request without credentials.
    pub fn of(api: &Arc<Api>, progress: &RequestState, headers: &HeaderMap, user: &str) -> Option<Self> {
        let needs_headers = has_bearer(headers) || headers.contains_key("x-remote-user");
        (needs_headers || !progress.peer.certificates.is_empty()).then(|| Self {
            api: api.clone(),
            peer: progress.peer.clone(),
            path: progress.line.path.clone(),
            headers: needs_headers.then(|| headers.clone()),
            user: user.to_owned(),
        })
    }

    /// Returns when the credential no longer authenticates its user.
    pub fn ended(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(rarely(async move {
            loop {
                // Checks are due at whole seconds, so that thousands of watches wake an idle server only once a second.
                let past_second = Duration::from_nanos(self.api.clock.elapsed().subsec_nanos().into());
                tokio::time::sleep(self.interval().saturating_sub(past_second)).await;
                if !Box::pin(self.is_valid()).await {
                    break;
                }
            }
            tracing::debug!(user = self.user, path = self.path, "ending a request whose credential is no longer valid");
        }))
    }

    async fn is_valid(&self) -> bool {
        let none = HeaderMap::new();
        let headers = self.headers.as_ref().unwrap_or(&none);
        let user = self.api.authn.recognize(headers, &self.peer.certificates, &self.path).await;
        user.is_ok_and(|user| user.name == self.user)
    }

    fn interval(&self) -> Duration {
        let leaf = self.peer.certificates.first().filter(|_| self.headers.is_none());
        let Some(facts) = leaf.and_then(|leaf| x509::certificate_info(leaf)) else { return TOKEN_INTERVAL };

        // A certificate is still valid during its last second.
        let left_secs = facts.not_after_secs.saturating_sub(self.api.now().as_secs()).max(0).unsigned_abs();
        Duration::from_secs(left_secs + 1).min(CERTIFICATE_INTERVAL)
    }
}

/// Cuts the response off when the credential ends. An upgraded connection has no body, and watches for that itself.
pub fn layer(progress: &RequestState, answer: Answer) -> Answer {
    let Some(credential) = progress.credential() else { return answer };
    let is_watch = progress.line.verb == "watch";
    answer.map(|body| Body::new(RevocableBody { body, ended: Some(credential.ended()), is_watch }))
}

struct RevocableBody {
    body: Body,
    /// `None` once the credential has ended.
    ended: Option<BoxFuture<'static, ()>>,
    /// A watch may end at any time. A log or a download that is cut off must not pass for complete.
    is_watch: bool,
}

impl http_body::Body for RevocableBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        // First, so that a client which has stopped reading gets nothing more when it goes on.
        if self.ended.as_mut().is_none_or(|ended| ended.poll_unpin(context).is_ready()) {
            self.ended = None;
            return Poll::Ready((!self.is_watch).then(|| Err(axum::Error::new("the credential is no longer valid"))));
        }
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
