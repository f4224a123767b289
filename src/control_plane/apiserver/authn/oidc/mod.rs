//! OpenID Connect authentication: verifies tokens of external issuers and maps their claims to users.

pub mod config;
mod distributed;
mod keys;
mod mapping;
mod provider;

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::{Refused, authenticated};
use skiff_base::service::Scope;
use skiff_object::User;

pub use config::{Anonymous, Config, IssuerConfig};
pub use mapping::{Mapping, Source};
use provider::Provider;

/// Cache TTL of verified tokens, as upstream.
const REMEMBERED_SECS: i64 = 10;
const REMEMBERED_MAX: usize = 4096;

/// The trusted external issuers.
#[derive(Default)]
pub struct Issuers {
    issuers: Vec<Issuer>,
    pub anonymous: Anonymous,
    remembered: Mutex<HashMap<[u8; 32], (Arc<User>, i64)>>,
}

struct Issuer {
    config: IssuerConfig,
    provider: Arc<Provider>,
    groups: distributed::Groups,
}

impl Issuers {
    /// Creates the issuers in `config`. Keys are fetched within `scope`.
    pub fn new(config: Config, scope: &Scope) -> Result<Self, String> {
        let issuer = |config: IssuerConfig| {
            let provider = Provider::new(&config, scope).map_err(|why| format!("issuer {}: {why}", config.url))?;
            Ok::<_, String>(Issuer { provider: Arc::new(provider), config, groups: distributed::Groups::new() })
        };
        let issuers = config.issuers.into_iter().map(issuer).collect::<Result<_, _>>()?;
        Ok(Self { issuers, anonymous: config.anonymous, remembered: Mutex::default() })
    }

    pub fn is_empty(&self) -> bool {
        self.issuers.is_empty()
    }

    /// Refreshes the keys of all issuers until `scope` stops.
    pub fn follow(&self, scope: &Scope) {
        self.issuers.iter().for_each(|issuer| issuer.provider.follow(scope));
    }

    /// Fetches all keys now; the error names the first issuer that has none.
    pub async fn refresh(&self) -> Result<(), String> {
        for issuer in &self.issuers {
            issuer.provider.refresh().await.map_err(|why| format!("issuer {}: {why}", issuer.config.url))?;
        }
        Ok(())
    }

    /// The token's issuer, after its keys were fetched if the token's key ID is unknown.
    async fn with_key_of(&self, token: &str) -> Option<&Issuer> {
        if self.issuers.is_empty() {
            return None;
        }
        let (issuer, header) = keys::untrusted(token)?;
        let issuer = self.of(&issuer)?;
        issuer.provider.look_for(header.kid.as_deref()).await;
        Some(issuer)
    }

    /// Fetches what [`Issuers::user`] needs for this token: an unknown key, and distributed groups.
    pub(crate) async fn prepare_for(&self, token: &str, now_secs: i64) {
        if let Some(issuer) = self.with_key_of(token).await {
            issuer.groups.resolve(&issuer.config, &issuer.provider, token, now_secs).await;
        }
    }

    /// Authenticates a token. Returns `None` if its issuer is not configured.
    pub fn user(&self, token: &str, now_secs: i64) -> Option<Result<Arc<User>, Refused>> {
        if self.issuers.is_empty() {
            return None;
        }
        let (issuer, _) = keys::untrusted(token)?;
        let issuer = self.of(&issuer)?;
        Some(self.verified(issuer, token, now_secs).map_err(|why| Refused::because(format!("oidc: {why}"))))
    }

    fn verified(&self, issuer: &Issuer, token: &str, now_secs: i64) -> Result<Arc<User>, String> {
        let digest: [u8; 32] = Sha256::digest(token.as_bytes()).into();
        let known = self.remembered.lock().get(&digest).cloned();
        if let Some((user, _)) = known.filter(|(_, until)| now_secs <= *until) {
            return Ok(user);
        }
        let mut claims = issuer.provider.keys().verify(token, &issuer.config.algorithms)?;
        let ends = keys::check(&claims, &issuer.config.url, &issuer.config.audiences, now_secs)?;

        // Losing groups is not harmless: validation rules, authorization webhooks and admission policies can deny by group.
        let added = issuer.groups.add_to(&mut claims, &issuer.config, token, now_secs);
        added.map_err(|why| format!("could not expand distributed claims: {why}"))?;
        let user = authenticated(Arc::new(issuer.config.mapping.user(&claims)?));

        let mut remembered = self.remembered.lock();
        if remembered.len() >= REMEMBERED_MAX {
            remembered.clear();
        }
        remembered.insert(digest, (user.clone(), ends.min(now_secs + REMEMBERED_SECS)));
        Ok(user)
    }

    fn of(&self, url: &str) -> Option<&Issuer> {
        self.issuers.iter().find(|issuer| issuer.config.url == url)
    }
}

#[cfg(test)]
mod tests;
