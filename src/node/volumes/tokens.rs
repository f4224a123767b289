//! Requests and renews service account tokens of projected volumes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::context::Context;
use skiff_client::outage::log_failure;
use skiff_object::kind::SERVICE_ACCOUNT;
use skiff_object::tree::json;
use skiff_object::{Status, Timestamp, Tree, TreePath};
use skiff_pod::spec::volume::TokenProjection;
use skiff_pod::spec::{NodePod, Volume};

/// Renew after this part of the lifetime.
const RENEW_AFTER_PERCENT: u32 = 80;
const LIFE_SECS_DEFAULT: i64 = 3600;
/// Maximum age of a token.
const AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Tokens of a pod by volume and path.
#[derive(Default)]
pub struct Tokens(BTreeMap<(String, String), Token>);

struct Token {
    text: String,
    /// If this lies in the future, the clock was set back, and `renew_at` is too late.
    fetched_at: Timestamp,
    renew_at: Timestamp,
}

impl Tokens {
    /// The tokens of `volume` by path, after renewing stale ones.
    ///
    /// If the renewal fails, an unexpired token is kept.
    pub async fn of_volume(
        &mut self,
        ctx: &Context,
        pod: &NodePod,
        volume: &Volume,
    ) -> Result<BTreeMap<String, String>, Status> {
        let mut found = BTreeMap::new();
        let sources = volume.projected.iter().flat_map(|projected| &projected.sources);
        for wanted in sources.filter_map(|source| source.service_account_token.as_ref()) {
            let place = (volume.name.clone(), wanted.path.clone());
            let is_stale =
                self.0.get(&place).is_none_or(|token| !(token.fetched_at..token.renew_at).contains(&ctx.now()));
            if is_stale {
                match request(ctx, pod, wanted).await {
                    Ok(token) => drop(self.0.insert(place.clone(), token)),
                    Err(status) if !self.0.contains_key(&place) => return Err(status),
                    Err(status) => log_failure(&status, format_args!("cannot renew a token of pod {}", pod.display())),
                }
            }
            if let Some(token) = self.0.get(&place) {
                found.insert(wanted.path.clone(), token.text.clone());
            }
        }
        Ok(found)
    }

    /// When the next token must be renewed.
    pub fn renew_at(&self) -> Option<Timestamp> {
        self.0.values().map(|token| token.renew_at).min()
    }
}

/// Requests a token that is bound to the pod. Returns the status of the TokenRequest.
pub(crate) async fn issue(
    ctx: &Context,
    pod: &NodePod,
    audience: &str,
    expiration_seconds: Option<i64>,
) -> Result<Tree, Status> {
    let account = match pod.spec.service_account_name.as_str() {
        "" => "default",
        name => name,
    };
    let audiences: Vec<&str> = Some(audience).filter(|text| !text.is_empty()).into_iter().collect();
    let body = json!({
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenRequest",
        "spec": {
            "audiences": audiences,
            "expirationSeconds": expiration_seconds.unwrap_or(LIFE_SECS_DEFAULT),
            "boundObjectRef": {
                "apiVersion": "v1", "kind": "Pod", "name": pod.name(), "uid": pod.uid(),
            },
        },
    });
    let key = SERVICE_ACCOUNT.key(pod.namespace(), account);
    Ok(ctx.client.post(&SERVICE_ACCOUNT, &key, "token", body).await?["status"].take())
}

async fn request(ctx: &Context, pod: &NodePod, wanted: &TokenProjection) -> Result<Token, Status> {
    let status = issue(ctx, pod, &wanted.audience, wanted.expiration_seconds).await?;
    let now = ctx.now();
    let expires_at = Timestamp::parse(status.text("expirationTimestamp")).unwrap_or(now);

    // The server's clock has set the expiry, and this machine's may be behind.
    let requested_secs = wanted.expiration_seconds.unwrap_or(LIFE_SECS_DEFAULT).unsigned_abs();
    let life = expires_at.since(now).min(Duration::from_secs(requested_secs));
    let renew_in = (life * RENEW_AFTER_PERCENT / 100).clamp(Duration::from_secs(10), AGE_MAX);
    Ok(Token { text: status.text("token").to_owned(), fetched_at: now, renew_at: now + renew_in })
}
