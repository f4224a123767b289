//! Authentication: derives the user from client certificates and request headers.
//!
//! The order is upstream's: front proxy, client certificate, bearer token (token file, bootstrap, OIDC, service account,
//! webhook). A request without credentials is `system:anonymous`. Invalid credentials get 401; the reason is only
//! logged, at debug level.

mod certificate;
mod credentials;
mod grounds;
mod impersonate;
pub mod legacy;
mod legacy_labels;
pub mod oidc;
mod service_account;
pub(crate) mod session;
mod token_file;

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use base64::Engine;
use http::HeaderMap;
use rustls_pki_types::CertificateDer;

use super::hooks::token::{TokenReviewResult, TokenWebhook};
use skiff_base::clock::ClockRef;
use skiff_object::{Key, ObjectRef, Reason, Status, Timestamp, Tree, TreePath, User};
use skiff_security::SecurityError;
use skiff_security::same_secret;
use skiff_security::tokens::TokenKey;
use skiff_store::Store;

pub(crate) use credentials::remove as remove_credentials;
pub(crate) use grounds::{Grounds, WebhookVerdict};
pub(crate) use impersonate::impersonate;
pub use token_file::StaticTokens;

use certificate::Certificates;
use credentials::{bearer, proxied};
use legacy::LegacyUse;
use oidc::Issuers;
use service_account::ServiceAccounts;

pub(crate) const AUTHENTICATED: &str = "system:authenticated";
pub(crate) const UNAUTHENTICATED: &str = "system:unauthenticated";
pub(crate) const ANONYMOUS: &str = "system:anonymous";

/// Looks up the objects that tokens are bound to.
pub trait Objects: Send + Sync + 'static {
    fn get(&self, key: &Key) -> Option<ObjectRef>;
}

impl Objects for Store {
    fn get(&self, key: &Key) -> Option<ObjectRef> {
        self.state().get(key).cloned()
    }
}

/// The trusted CAs, keys and issuers.
pub struct Trust<'a> {
    /// Signs the certificates of users.
    pub client_ca: &'a [CertificateDer<'static>],
    /// Signs the certificates of front proxies.
    pub request_header_ca: &'a [CertificateDer<'static>],
    pub token_key: Arc<TokenKey>,
    /// Service account token issuers. New tokens use the first; all are accepted.
    pub issuers: Vec<String>,
    /// The API server's audiences.
    pub audiences: Vec<String>,
    pub static_tokens: StaticTokens,
}

pub struct Authn {
    static_tokens: StaticTokens,
    token_key: Arc<TokenKey>,
    users: Certificates,
    proxies: Certificates,
    accounts: ServiceAccounts,
    /// OIDC issuers. Replaced when their configuration changes.
    others: ArcSwap<Issuers>,
    /// The optional webhook for unrecognized tokens. Set once at startup.
    pub webhook: OnceLock<TokenWebhook>,
    /// Tracks the use of legacy tokens.
    pub(super) used: LegacyUse,
    objects: Arc<dyn Objects>,
    clock: ClockRef,
}

/// A token's user, and the requested audiences that the token is valid for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenUser {
    pub user: Arc<User>,
    pub audiences: Vec<String>,
}

/// An authentication failure. The reason is only for the log.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Refused(String);

impl Refused {
    fn because(why: impl std::fmt::Display) -> Self {
        Self(why.to_string())
    }
}

impl Authn {
    pub fn new(trust: Trust<'_>, objects: Arc<dyn Objects>, clock: ClockRef) -> Result<Self, SecurityError> {
        Ok(Self {
            users: Certificates::of(trust.client_ca)?,
            proxies: Certificates::of(trust.request_header_ca)?,
            accounts: ServiceAccounts::new(trust.token_key.clone(), trust.issuers, trust.audiences),
            token_key: trust.token_key,
            static_tokens: trust.static_tokens,
            others: ArcSwap::default(),
            webhook: OnceLock::new(),
            used: LegacyUse::default(),
            objects,
            clock,
        })
    }

    /// The async form of [`Authn::authenticate`], which also fetches new OIDC keys and calls the webhook.
    pub async fn recognize(
        &self,
        headers: &HeaderMap,
        certificates: &[CertificateDer<'static>],
        path: &str,
    ) -> Result<Arc<User>, Status> {
        // The calls to other servers are boxed, so that every request does not pay for the size of their futures.
        if !self.others.load().is_empty()
            && let Ok(Some(token)) = bearer(headers)
        {
            Box::pin(self.prepare_for(&token)).await;
        }
        let found = match (self.identify(headers, certificates, path), self.webhook.get()) {
            (Err(why), Some(webhook)) => match bearer(headers) {
                Ok(Some(token)) => Box::pin(self.through(webhook, &token, &[], why)).await.map(|found| found.user),
                _ => Err(why),
            },
            (found, _) => found,
        };
        found.map_err(unauthorized)
    }

    /// A token with which a browser acts as `user`, whom [`Authn::recognize`] has found for this request.
    ///
    /// Only a client certificate gets a new one. A bearer token is returned as it is, since a session would outlive it.
    pub fn open_session(
        &self,
        user: &User,
        headers: &HeaderMap,
        certificates: &[CertificateDer<'static>],
    ) -> Result<String, Status> {
        if certificates.is_empty()
            && let Ok(Some(token)) = bearer(headers)
            && !session::is_session(&token)
        {
            return Ok(token.to_string());
        }
        let now_secs = self.now().as_secs();

        // The handshake accepts any certificate, so its presence proves nothing.
        if !self.users.user(certificates, now_secs).is_ok_and(|holder| *holder == *user) {
            let why = "only a client certificate opens a session: sign in with a bearer token directly";
            return Err(Status::new(Reason::Unauthorized, why));
        }
        session::issue(&self.token_key, certificates, now_secs).map_err(|error| Status::internal(error.to_string()))
    }

    /// Authenticates a bearer token for one of `audiences` (the API server's if empty), also with remote
    /// authenticators.
    pub(crate) async fn owner_of(&self, token: &str, audiences: &[String]) -> Result<TokenUser, Refused> {
        self.prepare_for(token).await;
        match (self.token_user(token, audiences), self.webhook.get()) {
            (Err(why), Some(webhook)) => self.through(webhook, token, audiences, why).await,
            (found, _) => found,
        }
    }

    /// Fetches an unknown key of the token's issuer, and the token's distributed groups.
    async fn prepare_for(&self, token: &str) {
        self.others.load_full().prepare_for(token, self.now().as_secs()).await;
    }

    /// Falls back to the webhook for a token that was rejected locally with `why`.
    async fn through(
        &self,
        webhook: &TokenWebhook,
        token: &str,
        audiences: &[String],
        why: Refused,
    ) -> Result<TokenUser, Refused> {
        let own = self.audiences();
        match webhook.ask(token, if audiences.is_empty() { own } else { audiences }, own).await {
            Ok(TokenReviewResult::User(user, audiences)) => Ok(TokenUser { user: authenticated(user), audiences }),
            Ok(TokenReviewResult::Unauthenticated(message)) if message.is_empty() => Err(why),
            Ok(TokenReviewResult::Unauthenticated(message)) => {
                Err(Refused::because(format!("{why}; the webhook: {message}")))
            }
            Err(failed) => {
                tracing::warn!(why = failed, "cannot call the authentication webhook");
                Err(Refused::because(format!("{why}; the webhook failed: {failed}")))
            }
        }
    }

    /// Replaces the OIDC issuers.
    pub fn set_issuers(&self, others: Issuers) {
        self.others.store(Arc::new(others));
    }

    /// Authenticates a request for `path`. The TLS handshake has proven possession of the key of `certificates`.
    pub fn authenticate(
        &self,
        headers: &HeaderMap,
        certificates: &[CertificateDer<'static>],
        path: &str,
    ) -> Result<Arc<User>, Status> {
        self.identify(headers, certificates, path).map_err(unauthorized)
    }

    /// Authenticates a bearer token for one of `audiences` (the API server's if empty).
    pub fn token_user(&self, token: &str, audiences: &[String]) -> Result<TokenUser, Refused> {
        if let Some(user) = self.static_tokens.user(token) {
            return self.for_this_api(user, audiences);
        }
        if let Some((id, secret)) = bootstrap_token(token) {
            let user = self.bootstrap_user(id, secret)?;
            return self.for_this_api(user, audiences);
        }
        if session::is_session(token) {
            let now_secs = self.now().as_secs();
            let chain = session::chain(&self.token_key, token, now_secs)?;
            return self.for_this_api(self.users.user(&chain, now_secs)?, audiences);
        }
        if let Some(user) = self.others.load().user(token, self.now().as_secs()) {
            return self.for_this_api(user?, audiences);
        }
        self.accounts.user(token, audiences, self.objects.as_ref(), &self.used, self.now())
    }

    /// The audiences of tokens for this API.
    pub fn audiences(&self) -> &[String] {
        self.accounts.audiences()
    }

    /// Assumes the API server's audiences for a token that has none.
    fn for_this_api(&self, user: Arc<User>, asked: &[String]) -> Result<TokenUser, Refused> {
        let audiences = self.accounts.own_of(asked);
        if audiences.is_empty() {
            return Err(Refused::because(format!("token is for the audiences of this API, not for {asked:?}")));
        }
        Ok(TokenUser { user, audiences })
    }

    fn identify(
        &self,
        headers: &HeaderMap,
        certificates: &[CertificateDer<'static>],
        path: &str,
    ) -> Result<Arc<User>, Refused> {
        let now = self.now().as_secs();
        let mut refused = None;
        if !certificates.is_empty() {
            if let Some(user) = proxied(headers).filter(|_| self.proxies.user(certificates, now).is_ok()) {
                return Ok(authenticated(Arc::new(user)));
            }
            match self.users.user(certificates, now) {
                Ok(user) => return Ok(user),
                Err(why) => refused = Some(why),
            }
        }
        match (bearer(headers)?, refused) {
            (Some(token), _) => self.token_user(&token, &[]).map(|found| found.user),
            (None, Some(why)) => Err(why),
            (None, None) if self.others.load().anonymous.allows(path) => Ok(User::named(ANONYMOUS, &[UNAUTHENTICATED])),
            (None, None) => Err(Refused::because("no credentials")),
        }
    }

    /// Returns the bootstrap token with this ID, if it is valid.
    pub fn bootstrap_token_of(&self, id: &str) -> Option<String> {
        let id = Some(id).filter(|id| id.bytes().all(|byte| byte.is_ascii_alphanumeric()))?;
        let secret = secret_text(&self.objects.get(&bootstrap_key(id))?.tree(), "token-secret");
        self.bootstrap_user(id, &secret).ok().map(|_| format!("{id}.{secret}"))
    }

    fn bootstrap_user(&self, id: &str, secret: &str) -> Result<Arc<User>, Refused> {
        let object = self.objects.get(&bootstrap_key(id)).ok_or_else(|| Refused::because("no such bootstrap token"))?;
        let tree = object.tree();
        let data = |name: &str| secret_text(&tree, name);
        let is_good = tree.text("type") == "bootstrap.kubernetes.io/token"
            && !object.meta().is_deleting()
            && data("token-id") == id
            && same_secret(data("token-secret").as_bytes(), secret.as_bytes())
            && data("usage-bootstrap-authentication") == "true"
            && match data("expiration").as_str() {
                "" => true,
                text => Timestamp::parse(text).is_some_and(|end| end > self.now()),
            };
        if !is_good {
            return Err(Refused::because(format!(
                "bootstrap token {id} is invalid, expired or not usable for authentication"
            )));
        }
        let groups = data("auth-extra-groups");
        let extra = groups.split(',').map(str::trim).filter(|group| group.starts_with("system:bootstrappers:"));
        let groups: Vec<&str> = ["system:bootstrappers"].into_iter().chain(extra).chain([AUTHENTICATED]).collect();
        Ok(User::named(&format!("system:bootstrap:{id}"), &groups))
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_nanos(self.clock.wall_nanos())
    }
}

/// Returns the request's bearer token, which may be in a WebSocket's list of protocols.
pub(crate) fn bearer_token(headers: &HeaderMap) -> Option<String> {
    bearer(headers).ok().flatten()
}

fn unauthorized(why: Refused) -> Status {
    tracing::debug!(%why, "authentication failed");
    Status::new(Reason::Unauthorized, "Unauthorized")
}

/// Adds the group `system:authenticated`.
fn authenticated(user: Arc<User>) -> Arc<User> {
    if user.name == ANONYMOUS || user.in_group(AUTHENTICATED) || user.in_group(UNAUTHENTICATED) {
        return user;
    }
    let mut user = Arc::unwrap_or_clone(user);
    user.groups.push(AUTHENTICATED.into());
    Arc::new(user)
}

/// Splits a bootstrap token at the dot into its 6-character ID and 16-character secret.
fn bootstrap_token(token: &str) -> Option<(&str, &str)> {
    let (id, secret) = token.split_once('.')?;
    let lower = |text: &str| text.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit());
    (id.len() == 6 && secret.len() == 16 && lower(id) && lower(secret)).then_some((id, secret))
}

fn bootstrap_key(id: &str) -> Key {
    Key::of("secrets", "kube-system", &format!("bootstrap-token-{id}"))
}

fn secret_text(secret: &Tree, name: &str) -> String {
    let encoded = secret.map("data").and_then(|data| data.get(name)).and_then(Tree::as_str).unwrap_or_default();
    let decoded = base64::engine::general_purpose::STANDARD.decode(encoded).unwrap_or_default();
    String::from_utf8(decoded).unwrap_or_default()
}

#[cfg(test)]
mod tests;
