//! Ends long-running requests with their credential.
//!
//! A credential is authenticated again whenever its [`Grounds`] change, so whatever would refuse a new request also ends
//! a running one. All requests with one credential share that work. A request is not authorized again.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use http::HeaderMap;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use sha2::{Digest, Sha256};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::answer::Answer;
use crate::authn::{Grounds, WebhookVerdict, bearer_token};
use crate::context::{Peer, RequestState};
use crate::pipeline::Api;
use skiff_base::clock::ClockRef;
use skiff_object::{Key, Revision};
use skiff_store::KeyRange;
use skiff_transport::listener::rarely;

/// A credential that can end without notice is checked at this interval, and so is the wall clock.
const INTERVAL: Duration = Duration::from_secs(5);
/// No timer runs longer than this, however late a credential expires.
const SLEEP_MAX: Duration = Duration::from_secs(24 * 3_600);
/// A request outlasts an outage of the authentication webhook by this much after the webhook's last confirmation.
const OUTAGE_MAX: Duration = Duration::from_secs(3_600);
/// The wall clock counts as set once it has moved this far against the monotonic clock.
const CLOCK_STEP_NANOS: i128 = 1_000_000_000;

type Fingerprint = [u8; 32];

/// The credentials of the long-running requests. An entry goes with its last request.
#[derive(Default)]
pub(crate) struct CredentialsInUse {
    ends: Mutex<HashMap<Fingerprint, WeakShared<BoxFuture<'static, ()>>>>,
    clock_steps: OnceLock<watch::Receiver<()>>,
}

/// What a long-running request has authenticated with.
#[derive(Clone)]
pub struct Credential {
    /// The requests themselves poll this future, so it needs no task.
    end: Shared<BoxFuture<'static, ()>>,
}

/// Follows one credential until it ends.
struct Validator {
    api: Arc<Api>,
    fingerprint: Fingerprint,
    certificates: Vec<CertificateDer<'static>>,
    /// The headers are kept only if they carry a part of the credential.
    headers: HeaderMap,
    /// This is the name of the user before any impersonation.
    user: String,
}

impl Credential {
    /// Returns the credential with which `user` has authenticated, or `None` for an anonymous request.
    pub fn of(api: &Arc<Api>, peer: &Peer, headers: &HeaderMap, user: &str) -> Option<Self> {
        let token = bearer_token(headers);
        if token.is_none() && peer.certificates.is_empty() {
            return None;
        }

        let fingerprint = fingerprint(user, token.as_deref().unwrap_or_default(), &peer.certificates);
        let mut ends = api.credentials.ends.lock();
        if let Some(end) = ends.get(&fingerprint).and_then(WeakShared::upgrade) {
            return Some(Self { end });
        }

        let needs_headers = token.is_some() || headers.contains_key("x-remote-user");
        let validator = Validator {
            api: api.clone(),
            fingerprint,
            certificates: peer.certificates.clone(),
            headers: if needs_headers { headers.clone() } else { HeaderMap::new() },
            user: user.to_owned(),
        };
        let end = validator.run().boxed().shared();
        ends.extend(end.downgrade().map(|weak| (fingerprint, weak)));
        Some(Self { end })
    }

    /// Returns when the credential no longer authenticates its user.
    pub fn ended(&self) -> BoxFuture<'static, ()> {
        Box::pin(rarely(self.end.clone()))
    }

    /// Makes `body` fail when the credential ends.
    pub fn guard(&self, body: Body) -> Body {
        Body::new(RevocableBody { body, ended: Some(self.ended()), is_watch: false })
    }
}

impl Validator {
    async fn run(self) {
        // The webhook is not asked about a token that this server has accepted, so its outage prolongs no such token.
        let mut is_local = false;
        loop {
            // Both are read before the check, so that no change is missed.
            let revision = self.api.state().revision();
            let mut clock_steps = self.clock_steps();
            let check = Box::pin(self.api.authn.grounds(&self.headers, &self.certificates, &self.user));
            let Some(Grounds { objects, until_secs }) = check.await else { break };

            is_local = true;
            tokio::select! {
                () = self.changed(&objects, revision) => (),
                () = sleep(self.time_until(until_secs)) => (),
                Ok(()) = clock_steps.changed() => (),
            }
        }

        if !is_local {
            Box::pin(self.follow_webhook()).await;
        }
        tracing::debug!(user = self.user, "ending the requests of a credential that is no longer valid");
    }

    async fn follow_webhook(&self) {
        let mut confirmed_at = None;
        loop {
            match self.api.authn.ask_webhook(&self.headers).await {
                WebhookVerdict::Accepted(user) if user.name == self.user => confirmed_at = Some(Instant::now()),
                WebhookVerdict::Unreachable if confirmed_at.is_some_and(|at| at.elapsed() < OUTAGE_MAX) => (),
                WebhookVerdict::Accepted(_) | WebhookVerdict::Unreachable | WebhookVerdict::Refused => return,
            }
            sleep(self.interval()).await;
        }
    }

    /// Returns when one of `objects` may have changed after `revision`.
    async fn changed(&self, objects: &[Key], revision: Revision) {
        let watches = objects.iter().map(|key| self.api.store.watch(KeyRange::key(key), revision));
        if let Ok(mut watches) = watches.collect::<Result<Vec<_>, _>>() {
            let first = std::future::poll_fn(|context| {
                watches.iter_mut().map(|watch| watch.poll_next(context)).find(Poll::is_ready).unwrap_or(Poll::Pending)
            });
            if first.await.is_ok() {
                return;
            }
        }

        // A store that is closing ends every watch at once.
        sleep(self.interval()).await;
    }

    fn time_until(&self, until_secs: Option<i64>) -> Duration {
        match until_secs.map(|until| until.saturating_sub(self.api.now().as_secs())) {
            None => SLEEP_MAX,
            Some(..=0) => self.interval(),
            Some(left_secs) => Duration::from_secs(left_secs.unsigned_abs()).min(SLEEP_MAX),
        }
    }

    /// The interval ends at a whole second, so that many credentials share one wake-up.
    fn interval(&self) -> Duration {
        INTERVAL.saturating_sub(Duration::from_nanos(self.api.clock.elapsed().subsec_nanos().into()))
    }

    /// Returns a receiver that changes when the wall clock is set, because timers do not notice that.
    fn clock_steps(&self) -> watch::Receiver<()> {
        let api = &self.api;
        let steps = api.credentials.clock_steps.get_or_init(|| {
            let (sender, receiver) = watch::channel(());
            let state = (api.clock.clone(), clock_offset_nanos(&api.clock), sender);
            api.scope.supervise_with("clock steps", state, |(clock, offset_nanos, sender)| {
                Box::pin(report_clock_steps(clock, offset_nanos, sender))
            });
            receiver
        });

        let mut steps = steps.clone();
        steps.mark_unchanged();
        steps
    }
}

impl Drop for Validator {
    /// A credential that has ended may become valid again, and then needs a new validator.
    fn drop(&mut self) {
        self.api.credentials.ends.lock().remove(&self.fingerprint);
    }
}

/// Cuts the response off when the credential ends. An upgraded connection has no body, and watches for that itself.
pub fn layer(progress: &RequestState, answer: Answer) -> Answer {
    let Some(credential) = progress.credential() else { return answer };
    let is_watch = progress.line.verb == "watch";
    answer.map(|body| Body::new(RevocableBody { body, ended: Some(credential.ended()), is_watch }))
}

/// Ends the response to a watch when `ended` returns.
pub(super) fn end_watch(answer: Answer, ended: BoxFuture<'static, ()>) -> Answer {
    answer.map(|body| Body::new(RevocableBody { body, ended: Some(Box::pin(rarely(ended))), is_watch: true }))
}

fn fingerprint(user: &str, token: &str, certificates: &[CertificateDer<'_>]) -> Fingerprint {
    let mut digest = Sha256::new();
    for part in [user.as_bytes(), token.as_bytes()].into_iter().chain(certificates.iter().map(|der| &der[..])) {
        digest.update((part.len() as u64).to_be_bytes());
        digest.update(part);
    }
    digest.finalize().into()
}

async fn report_clock_steps(clock: &ClockRef, reported_nanos: &mut i128, steps: &watch::Sender<()>) {
    loop {
        sleep(INTERVAL).await;
        let offset_nanos = clock_offset_nanos(clock);
        if (offset_nanos - *reported_nanos).abs() >= CLOCK_STEP_NANOS {
            *reported_nanos = offset_nanos;
            steps.send_replace(());
        }
    }
}

fn clock_offset_nanos(clock: &ClockRef) -> i128 {
    clock.wall_nanos() - clock.elapsed().as_nanos() as i128
}

struct RevocableBody {
    body: Body,
    /// This is `None` once the credential has ended.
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

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::testing::{NOW, World, world};
    use skiff_object::tree::{Tree, TreePath, json};

    const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
    const PATIENCE: Duration = Duration::from_secs(60);

    /// Creates the account `bot`, and returns the headers of its requests.
    async fn bot(world: &World) -> HeaderMap {
        world.ok(&format!("POST {ACCOUNTS}"), json!({"metadata": {"name": "bot"}})).await;
        let issued = world.ok(&format!("POST {ACCOUNTS}/bot/token"), json!({"spec": {"expirationSeconds": 600}})).await;
        let value = format!("Bearer {}", issued.text("status.token")).parse().unwrap();
        HeaderMap::from_iter([(http::header::AUTHORIZATION, value)])
    }

    fn credential(world: &World, headers: &HeaderMap) -> Credential {
        let peer = Peer { certificates: Vec::new(), ..Peer::clone(&world.admin()) };
        Credential::of(&world.api, &peer, headers, "system:serviceaccount:default:bot").unwrap()
    }

    #[tokio::test]
    async fn the_requests_of_one_token_share_a_check_that_waits_for_their_account() {
        let world = world().await;
        let headers = bot(&world).await;
        let grounds = world.api.authn.grounds(&headers, &[], "system:serviceaccount:default:bot").await;
        let objects = vec![Key::of("serviceaccounts", "default", "bot")];
        assert_eq!(grounds, Some(Grounds { objects, until_secs: Some(NOW + 600) }));

        let requests = [(); 3].map(|()| credential(&world, &headers));
        assert!(requests.iter().all(|request| request.ended().now_or_never().is_none()));
        assert!(requests[0].end.ptr_eq(&requests[2].end));

        world.ok(&format!("DELETE {ACCOUNTS}/bot"), Tree::Null).await;
        for request in &requests {
            timeout(PATIENCE, request.ended()).await.unwrap();
        }
        assert!(world.api.credentials.ends.lock().is_empty());
    }

    #[tokio::test]
    async fn a_clock_that_is_set_ends_a_token_that_has_expired_by_it() {
        let world = world().await;
        let request = credential(&world, &bot(&world).await);
        assert!(request.ended().now_or_never().is_none());

        world.clock.step(3_600);
        timeout(PATIENCE, request.ended()).await.unwrap();
    }

    #[tokio::test]
    async fn a_credential_is_forgotten_with_its_last_request() {
        let world = world().await;
        let request = Credential::of(&world.api, &world.admin(), &HeaderMap::new(), "admin").unwrap();
        assert!(request.ended().now_or_never().is_none());

        drop(request);
        assert!(world.api.credentials.ends.lock().is_empty());
    }
}
