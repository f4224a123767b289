//! Distributed claims: a token that has no room for its groups names a URL that returns them in a second token.
//!
//! Only the claim for groups is resolved, as in Kubernetes, and only a verified token causes a request.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest, Sha256};

use super::provider::Provider;
use super::{IssuerConfig, Source, keys};
use skiff_base::expiring::Expiring;
use skiff_object::tree::{Tree, TreePath};

/// For all requests of one token together.
const TIMEOUT: Duration = Duration::from_secs(10);
const REFRESH_SECS: i64 = 30;
/// After a failure, which locks the user out.
const RETRY_SECS: i64 = 2;
/// Longer than the refresh interval, so that an entry cannot expire between [`Groups::resolve`] and its use.
const KEPT: Duration = Duration::from_secs(60);
const TOKENS_MAX: usize = 1024;

/// The fetched groups of an issuer's recent tokens.
pub struct Groups(Mutex<Expiring<[u8; 32], Arc<Fetched>>>);

struct Fetched {
    at_secs: i64,
    groups: Result<Tree, String>,
}

/// Where a claim is.
struct Endpoint<'a> {
    claim: &'a str,
    url: &'a str,
    access_token: &'a str,
}

impl Groups {
    pub fn new() -> Self {
        Self(Mutex::new(Expiring::new(TOKENS_MAX)))
    }

    /// Fetches the groups of `token`, if they are elsewhere and not known.
    pub async fn resolve(&self, config: &IssuerConfig, provider: &Provider, token: &str, now_secs: i64) {
        let Some(claims) = keys::untrusted_claims(token) else { return };
        let Some(endpoint) = Endpoint::of(config, &claims) else { return };
        if self.known(token, now_secs).is_some_and(|known| known.is_fresh(now_secs)) {
            return;
        }

        // Otherwise anyone could make the server request a URL.
        let verified = provider.keys().verify(token, &config.algorithms);
        if verified.and_then(|claims| keys::check(&claims, &config.url, &config.audiences, now_secs)).is_err() {
            return;
        }

        let groups = tokio::time::timeout(TIMEOUT, endpoint.fetch(config, provider, now_secs)).await;
        let groups = groups.unwrap_or_else(|_| Err("timed out".to_owned()));
        if let Err(why) = &groups {
            tracing::warn!(issuer = config.url, why, "cannot fetch the groups of a token");
        }
        let now = since_epoch(now_secs);
        self.lock().put(Sha256::digest(token).into(), Arc::new(Fetched { at_secs: now_secs, groups }), now + KEPT, now);
    }

    /// Adds the fetched groups to the verified `claims` of `token`. Fails if they are elsewhere and not known.
    pub fn add_to(&self, claims: &mut Tree, config: &IssuerConfig, token: &str, now_secs: i64) -> Result<(), String> {
        let Some(claim) = Endpoint::of(config, claims).map(|endpoint| endpoint.claim.to_owned()) else { return Ok(()) };
        let known = self.known(token, now_secs).ok_or("the groups have not been fetched")?;
        claims[claim.as_str()] = known.groups.clone()?;
        Ok(())
    }

    fn known(&self, token: &str, now_secs: i64) -> Option<Arc<Fetched>> {
        let key: [u8; 32] = Sha256::digest(token).into();
        self.lock().get(&key, since_epoch(now_secs))
    }

    fn lock(&self) -> MutexGuard<'_, Expiring<[u8; 32], Arc<Fetched>>> {
        self.0.lock()
    }
}

impl Fetched {
    fn is_fresh(&self, now_secs: i64) -> bool {
        let fresh_secs = if self.groups.is_ok() { REFRESH_SECS } else { RETRY_SECS };
        now_secs < self.at_secs + fresh_secs
    }
}

impl<'a> Endpoint<'a> {
    fn of(config: &'a IssuerConfig, claims: &'a Tree) -> Option<Self> {
        let Some(Source::Claim { claim, .. }) = &config.mapping.groups else { return None };
        let claim = claim.as_str();
        if claims.get(claim).is_some() {
            return None;
        }
        let name = claims.get("_claim_names")?.get(claim)?.as_str()?;
        let source = claims.get("_claim_sources").and_then(|sources| sources.get(name));
        let text = |field: &str| -> &'a str { source.map_or("", |source| source.text(field)) };
        // A source that is missing fails when it is fetched. One without a URL is an aggregated claim, which is not read.
        let is_aggregated = source.is_some() && text("endpoint").is_empty();
        (!is_aggregated).then_some(Self { claim, url: text("endpoint"), access_token: text("access_token") })
    }

    async fn fetch(&self, config: &IssuerConfig, provider: &Provider, now_secs: i64) -> Result<Tree, String> {
        let body = provider.download(self.url, "application/jwt", self.access_token).await?;
        let token = String::from_utf8_lossy(&body).trim().to_owned();

        // The trusted issuer has chosen the endpoint, and with it whoever signs there.
        let (issuer, header) = keys::untrusted(&token).ok_or("the endpoint returned no token")?;
        let keys = if issuer == config.url {
            provider.look_for(header.kid.as_deref()).await;
            provider.keys()
        } else {
            Arc::new(provider.keys_of_other(&issuer).await?)
        };

        let claims = keys.verify(&token, &config.algorithms)?;
        keys::check(&claims, &issuer, &config.audiences, now_secs)?;
        claims.get(self.claim).cloned().ok_or_else(|| format!("the endpoint's token lacks the claim {}", self.claim))
    }
}

fn since_epoch(secs: i64) -> Duration {
    Duration::from_secs(secs.max(0).unsigned_abs())
}
