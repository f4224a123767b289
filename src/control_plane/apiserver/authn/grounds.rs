//! What the validity of an accepted credential rests on. A long-running request waits for changes of only that.

use std::sync::Arc;

use http::HeaderMap;
use rustls_pki_types::CertificateDer;

use super::credentials::proxied;
use super::{Authn, bearer_token, bootstrap_key, bootstrap_token, secret_text};
use crate::hooks::token::TokenReviewResult;
use skiff_object::{Key, Timestamp, User};

/// A credential stays valid until one of these objects changes, or until its time has come.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Grounds {
    pub objects: Vec<Key>,
    /// From this Unix time on, the credential can end at any moment. It is `None` if time alone never ends it.
    pub until_secs: Option<i64>,
}

/// The webhook's answer about the token of a request.
pub(crate) enum WebhookVerdict {
    Accepted(Arc<User>),
    Refused,
    Unreachable,
}

impl Grounds {
    fn until(secs: i64) -> Self {
        Self { objects: Vec::new(), until_secs: Some(secs) }
    }
}

impl Authn {
    /// Returns `None` unless the credential authenticates `user` without the help of the webhook.
    pub(crate) async fn grounds(
        &self,
        headers: &HeaderMap,
        certificates: &[CertificateDer<'static>],
        user: &str,
    ) -> Option<Grounds> {
        let token = bearer_token(headers);
        if let Some(token) = &token {
            self.prepare_for(token).await;
        }

        // The time is read first, so that a credential which expires in between is refused.
        let now = self.now();
        self.identify(headers, certificates, "").ok().filter(|found| found.name == user)?;

        // The order is that of `identify`. A certificate is still valid during its last second.
        let of_proxy = proxied(headers).and_then(|_| self.proxies.last_valid_secs(certificates, now.as_secs()));
        if let Some(last_secs) = of_proxy.or_else(|| self.users.last_valid_secs(certificates, now.as_secs())) {
            return Some(Grounds::until(last_secs.saturating_add(1)));
        }

        // Other tokens are checked at intervals. For example, an OIDC issuer can withdraw its key without notice.
        Some(self.grounds_of_token(&token?, now).unwrap_or_else(|| Grounds::until(now.as_secs())))
    }

    pub(crate) async fn ask_webhook(&self, headers: &HeaderMap) -> WebhookVerdict {
        let (Some(webhook), Some(token)) = (self.webhook.get(), bearer_token(headers)) else {
            return WebhookVerdict::Refused;
        };
        match webhook.ask(&token, self.audiences(), self.audiences()).await {
            Ok(TokenReviewResult::User(user, _)) => WebhookVerdict::Accepted(user),
            Ok(TokenReviewResult::Unauthenticated(_)) => WebhookVerdict::Refused,
            Err(_) => WebhookVerdict::Unreachable,
        }
    }

    fn grounds_of_token(&self, token: &str, now: Timestamp) -> Option<Grounds> {
        // The token file is read only at the start.
        if self.static_tokens.user(token).is_some() {
            return Some(Grounds::default());
        }

        if let Some((id, _)) = bootstrap_token(token) {
            let key = bootstrap_key(id);
            let expiration = Timestamp::parse(&secret_text(&self.objects.get(&key)?.tree(), "expiration"));
            return Some(Grounds { objects: vec![key], until_secs: expiration.map(|end| end.as_secs()) });
        }

        self.accounts.grounds(token, self.objects.as_ref(), now)
    }
}
