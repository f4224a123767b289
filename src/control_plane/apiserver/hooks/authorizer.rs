//! Authorization with webhooks, the only authorizers that wait.

use super::super::authz::{AuthorizationAttributes, AuthorizationOutcome, Authz, Decision};
use skiff_base::service;

impl Authz {
    /// The async form of [`Authz::decide`].
    pub async fn decide_async(&self, ask: &AuthorizationAttributes<'_>) -> Decision {
        let chain = self.chain();
        if !chain.asks_webhooks() || self.is_master(ask) {
            return self.decide(ask);
        }
        let mut hearing = AuthorizationOutcome::default();
        for link in chain.links() {
            let opinion = match link.webhook() {
                Some(webhook) => webhook.authorize(ask).await,
                None => self.opinion(&link.authorizer, ask),
            };
            if let Some(decision) = hearing.record_decision(link, opinion) {
                return decision;
            }
        }
        hearing.close()
    }
}

/// Blocks the thread until the decision is made, for synchronous callers.
pub fn wait_for(authz: &Authz, ask: &AuthorizationAttributes<'_>) -> Decision {
    service::wait_here(authz.decide_async(ask))
}
