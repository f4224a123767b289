//! The authorization webhook.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::super::authz::config::WebhookConfig;
use super::super::authz::question::{self, AccessReviewStatus};
use super::super::authz::{AccessTarget, AuthorizationAttributes, AuthorizerDecision, Reason, WebhookAuthorizer};
use super::super::metrics::Metrics;
use super::Hook;
use skiff_base::clock::ClockRef;
use skiff_base::expiring::Expiring;
use skiff_base::health::Fault;

const ANSWERS_MAX: usize = 8_192;
/// Reviews with more client-controlled data than this are not cached.
const REMEMBERED_BYTES_MAX: usize = 10_000;
const TYPE: &str = "Webhook";

/// The webhook is called only on demand, so its last failure counts for this long.
const FAILURE_LIFETIME: Duration = Duration::from_secs(600);
static WEBHOOK_FAILS: Fault = Fault::warning(
    "AuthorizationWebhookFails",
    "an authorization webhook fails, so its failure policy decides",
    "Check the webhook and its kubeconfig. The server's log has the error.",
)
.after_secs(10);

pub struct AccessWebhook {
    name: String,
    config: WebhookConfig,
    hook: Hook,
    answers: Mutex<Expiring<[u8; 32], Arc<AccessReviewStatus>>>,
    metrics: Arc<Metrics>,
    clock: ClockRef,
}

impl AccessWebhook {
    pub fn new(name: &str, config: WebhookConfig, hook: Hook, metrics: Arc<Metrics>, clock: ClockRef) -> Self {
        Self { name: name.to_owned(), config, hook, answers: Mutex::new(Expiring::new(ANSWERS_MAX)), metrics, clock }
    }

    async fn opinion(&self, ask: &AuthorizationAttributes<'_>) -> AuthorizerDecision {
        match self.concerns(ask) {
            Ok(true) => (),
            Ok(false) => return AuthorizerDecision::NOTHING,
            Err(why) => return self.without_answer(why),
        }
        let review = question::review(ask, self.config.version);
        let key: [u8; 32] = Sha256::digest(review["spec"].to_string()).into();
        let known = self.answers.lock().get(&key, self.clock.elapsed());
        if let Some(verdict) = known {
            return opinion_of(&verdict);
        }
        let on_attempt = |outcome: &str, took: Duration| {
            self.metrics.access_hook_requests.with(&[&self.name, outcome]).add(1);
            self.metrics.access_hook_seconds.with(&[&self.name, outcome]).observe(took);
        };
        let answer = match self.hook.ask(&review, on_attempt).await {
            Ok(answer) => question::verdict(&answer).map_err(|why| (why, "error")),
            Err(failed) => Err((failed.why, failed.outcome)),
        };
        let verdict = match answer {
            Ok(verdict) => Arc::new(verdict),
            Err((why, outcome)) => {
                tracing::warn!(webhook = self.name, why, "cannot call the authorization webhook");
                WEBHOOK_FAILS.raise_for(&self.name, "", FAILURE_LIFETIME);
                if !self.config.fails_closed {
                    self.metrics.access_hook_fail_open.with(&[&self.name, outcome]).add(1);
                }
                return self.without_answer(why);
            }
        };
        WEBHOOK_FAILS.clear(&self.name);
        if written_by_client(ask) < REMEMBERED_BYTES_MAX {
            let ttl = if verdict.is_allowed { self.config.authorized_ttl } else { self.config.unauthorized_ttl };
            let now = self.clock.elapsed();
            let mut answers = self.answers.lock();
            answers.put(key, verdict.clone(), now + ttl, now);
        }
        opinion_of(&verdict)
    }

    /// Whether the match conditions select the request.
    fn concerns(&self, ask: &AuthorizationAttributes<'_>) -> Result<bool, String> {
        if self.config.conditions.is_empty() {
            return Ok(true);
        }
        let since = self.clock.elapsed();
        let concerns = self.config.conditions.hold(ask);
        let labels = [TYPE, self.name.as_str()];
        match &concerns {
            Ok(true) => (),
            Ok(false) => self.metrics.match_exclusions.with(&labels).add(1),
            Err(_) => self.metrics.match_errors.with(&labels).add(1),
        }
        self.metrics.match_seconds.with(&labels).observe(self.clock.elapsed().saturating_sub(since));
        concerns
    }

    fn without_answer(&self, why: String) -> AuthorizerDecision {
        let (reason, error) = (String::new(), Some(why));
        if self.config.fails_closed {
            AuthorizerDecision::Denied { reason, error }
        } else {
            AuthorizerDecision::None { reason, error }
        }
    }
}

impl WebhookAuthorizer for AccessWebhook {
    fn authorize<'a>(&'a self, ask: &'a AuthorizationAttributes<'a>) -> BoxFuture<'a, AuthorizerDecision> {
        Box::pin(self.opinion(ask))
    }
}

fn opinion_of(verdict: &AccessReviewStatus) -> AuthorizerDecision {
    const BOTH: &str = "webhook subject access review returned both allow and deny response";
    let reason = verdict.reason.clone();
    match (verdict.is_denied, verdict.is_allowed) {
        (true, both) => AuthorizerDecision::Denied { reason, error: both.then(|| BOTH.to_owned()) },
        (false, true) => AuthorizerDecision::Allowed(Reason::Webhook(reason)),
        (false, false) => AuthorizerDecision::None { reason, error: None },
    }
}

fn written_by_client(ask: &AuthorizationAttributes<'_>) -> usize {
    let what = match ask.what {
        AccessTarget::Path(path) => path.len(),
        AccessTarget::Resource(at) => [at.namespace, at.group, at.version, at.resource, at.subresource, at.name]
            .iter()
            .map(|text| text.len())
            .sum(),
    };
    what + ask.verb.len()
}
