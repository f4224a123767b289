//! The token authentication webhook, for tokens that no local authenticator accepts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::super::metrics::Metrics;
use super::Hook;
use skiff_base::clock::ClockRef;
use skiff_base::expiring::Expiring;
use skiff_base::health::Fault;
use skiff_object::User;
use skiff_object::tree::{Tree, TreePath, json};

const ANSWERS_MAX: usize = 4_096;
/// The supported TokenReview versions.
pub const VERSIONS: &[&str] = &["v1", "v1beta1"];

/// The webhook is called only on demand, so its last failure counts for this long.
const FAILURE_LIFETIME: Duration = Duration::from_secs(600);
static WEBHOOK_FAILS: Fault = Fault::warning(
    "AuthenticationWebhookFails",
    "the authentication webhook fails, so its users cannot log in",
    "Check the webhook and its kubeconfig. The server's log has the error.",
)
.after_secs(10);

/// The result of a TokenReview.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenReviewResult {
    /// Authenticated, for this subset of the requested audiences.
    User(Arc<User>, Vec<String>),
    /// Not authenticated, with the webhook's error message.
    Unauthenticated(String),
}

pub struct TokenWebhook {
    hook: Hook,
    /// One of [`VERSIONS`].
    version: String,
    ttl: Duration,
    answers: Mutex<Expiring<[u8; 32], TokenReviewResult>>,
    metrics: Arc<Metrics>,
    clock: ClockRef,
}

impl TokenWebhook {
    /// `ttl` is the cache TTL. Zero disables caching.
    pub fn new(hook: Hook, version: &str, ttl: Duration, metrics: Arc<Metrics>, clock: ClockRef) -> Self {
        Self { hook, version: version.to_owned(), ttl, answers: Mutex::new(Expiring::new(ANSWERS_MAX)), metrics, clock }
    }

    /// Reviews `token` for one of the audiences `wanted`. `own` applies to a token without audiences. Fails if the call
    /// fails.
    pub async fn ask(&self, token: &str, wanted: &[String], own: &[String]) -> Result<TokenReviewResult, String> {
        let key = key_of(token, wanted);
        let since = self.clock.elapsed();
        let known = self.answers.lock().get(&key, since);
        let (outcome, how) = match known {
            Some(answer) => (Ok(answer), "hit"),
            None => (self.fetch(token, wanted, own, key).await, "miss"),
        };
        self.metrics.token_cache_requests.with(&[how]).add(1);
        let took = self.clock.elapsed().saturating_sub(since);
        self.metrics.token_cache_seconds.with(&[how]).observe(took);
        outcome
    }

    async fn fetch(
        &self,
        token: &str,
        wanted: &[String],
        own: &[String],
        key: [u8; 32],
    ) -> Result<TokenReviewResult, String> {
        let review = json!({
            "kind": "TokenReview", "apiVersion": format!("authentication.k8s.io/{}", self.version), "metadata": {},
            "spec": {"token": token, "audiences": wanted}, "status": {"user": {}},
        });
        let _held = self.metrics.token_fetches.with(&["in_flight"]).hold();
        let answer = match self.hook.ask(&review, |_, _| ()).await {
            Ok(answer) => read(&answer, wanted, own),
            Err(failed) => Err(failed.why),
        };
        match answer {
            Ok(_) => WEBHOOK_FAILS.clear(""),
            Err(_) => WEBHOOK_FAILS.raise_for("", "", FAILURE_LIFETIME),
        }

        // A rejection with an error may be transient, so it is not cached.
        let settled = answer
            .as_ref()
            .ok()
            .filter(|answer| !matches!(answer, TokenReviewResult::Unauthenticated(why) if !why.is_empty()));
        self.metrics.token_fetch_results.with(&[if settled.is_some() { "ok" } else { "error" }]).add(1);
        if let Some(answer) = settled {
            let now = self.clock.elapsed();
            let mut answers = self.answers.lock();
            answers.put(key, answer.clone(), now + self.ttl, now);
        }
        answer
    }
}

/// Hashes the token, so that the cache holds no secrets.
fn key_of(token: &str, wanted: &[String]) -> [u8; 32] {
    let mut digest = Sha256::new();
    for part in [token].into_iter().chain(wanted.iter().map(String::as_str)) {
        digest.update((part.len() as u64).to_be_bytes());
        digest.update(part);
    }
    digest.finalize().into()
}

/// Parses a review response.
fn read(review: &Tree, wanted: &[String], own: &[String]) -> Result<TokenReviewResult, String> {
    let kind = review.text("kind");
    if !review.is_object() || !matches!(kind, "" | "TokenReview") {
        return Err(format!("expected a TokenReview in the response, got {kind:?}"));
    }
    let texts = |tree: &Tree, path: &str| -> Vec<String> {
        tree.items(path).iter().filter_map(Tree::as_str).map(str::to_owned).collect()
    };
    let got = texts(review, "status.audiences");
    let got = if got.is_empty() { own } else { &got };
    let good: Vec<String> = wanted.iter().filter(|one| got.contains(one)).cloned().collect();
    if !review.flag("status.authenticated").unwrap_or(false) {
        return Ok(TokenReviewResult::Unauthenticated(review.text("status.error").to_owned()));
    }
    if good.is_empty() && !wanted.is_empty() {
        return Ok(TokenReviewResult::Unauthenticated(String::new()));
    }
    let mut extra = BTreeMap::new();
    for (key, values) in review.map("status.user.extra").into_iter().flatten() {
        let values = values.as_array().map(Vec::as_slice).unwrap_or_default();
        extra.insert(key.to_string(), values.iter().filter_map(Tree::as_str).map(str::to_owned).collect());
    }
    let user = User {
        name: review.text("status.user.username").to_owned(),
        uid: review.text("status.user.uid").to_owned(),
        groups: texts(review, "status.user.groups"),
        extra,
    };
    Ok(TokenReviewResult::User(Arc::new(user), good))
}
