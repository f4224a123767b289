//! Fetches an issuer's keys at startup, periodically, and when a token has an unknown key ID.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use http::{Request, Uri, header};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::config::IssuerConfig;
use super::keys::Keys;
use crate::outgoing::{self, Outgoing};
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_object::tree::{Tree, TreePath};

const WELL_KNOWN: &str = "/.well-known/openid-configuration";
const TIMEOUT: Duration = Duration::from_secs(30);
const DOCUMENT_BYTES_MAX: usize = 1024 * 1024;
/// Bounds how long a withdrawn key is still accepted.
const REFRESH_EVERY: Duration = Duration::from_secs(600);
const RETRY_EVERY: Duration = Duration::from_secs(10);
/// Minimum interval between fetches for unknown key IDs.
const ASK_EVERY: Duration = Duration::from_secs(1);

static UNREACHABLE: Fault = Fault::warning(
    "OidcIssuerUnreachable",
    "the keys of an OIDC issuer cannot be fetched, so its new tokens may be refused",
    "Check the issuer, its URL and its certificate. The server's log has the error.",
)
.after_secs(30);

pub struct Provider {
    issuer: String,
    discovery_url: String,
    outgoing: Outgoing,
    keys: ArcSwap<Keys>,
    /// The time of the last fetch. Locked during a fetch.
    asked: Mutex<Option<Instant>>,
}

impl Provider {
    pub fn new(config: &IssuerConfig, scope: &Scope) -> Result<Self, String> {
        let discovery_url = match &config.discovery_url {
            Some(url) => url.clone(),
            None => well_known(&config.url),
        };
        let tls = outgoing::trusting(config.authorities.as_deref())?;
        Ok(Self {
            issuer: config.url.clone(),
            discovery_url,
            outgoing: Outgoing::new(tls, scope.clone(), TIMEOUT, DOCUMENT_BYTES_MAX),
            keys: ArcSwap::default(),
            asked: Mutex::default(),
        })
    }

    pub fn keys(&self) -> Arc<Keys> {
        self.keys.load_full()
    }

    /// Refreshes the keys until `scope` stops.
    pub fn follow(self: &Arc<Self>, scope: &Scope) {
        scope.supervise_with("issuer", self.clone(), |provider| Box::pin(provider.keep_refreshing()));
    }

    async fn keep_refreshing(&self) {
        loop {
            let next = match self.refresh().await {
                Ok(()) => {
                    UNREACHABLE.clear(&self.issuer);
                    REFRESH_EVERY
                }
                Err(why) => {
                    tracing::warn!(issuer = self.issuer, why, "cannot fetch the keys of an OIDC issuer");
                    // A reload of the configuration may remove the issuer, and end this task.
                    UNREACHABLE.raise_for(&self.issuer, "", 2 * (RETRY_EVERY + TIMEOUT));
                    RETRY_EVERY
                }
            };
            tokio::time::sleep(next).await;
        }
    }

    /// Fetches the keys if `id` is unknown and there was no recent fetch.
    pub(crate) async fn look_for(&self, id: Option<&str>) {
        let is_known = |keys: &Keys| !keys.is_empty() && keys.has(id);
        if is_known(&self.keys()) {
            return;
        }
        let mut asked = self.asked.lock().await;
        if is_known(&self.keys()) || asked.is_some_and(|when| when.elapsed() < ASK_EVERY) {
            return;
        }
        let fetched = self.fetch().await;
        *asked = Some(Instant::now());
        match fetched {
            Ok(keys) => self.keys.store(Arc::new(keys)),
            Err(why) => tracing::debug!(issuer = self.issuer, why, "cannot fetch the keys of an OIDC issuer"),
        }
    }

    /// Fetches the issuer's keys.
    pub async fn refresh(&self) -> Result<(), String> {
        let mut asked = self.asked.lock().await;
        let fetched = self.fetch().await;
        *asked = Some(Instant::now());
        self.keys.store(Arc::new(fetched?));
        Ok(())
    }

    /// Fetches the keys of another issuer, trusting the same authorities.
    pub(crate) async fn keys_of_other(&self, issuer: &str) -> Result<Keys, String> {
        self.discover(issuer, &well_known(issuer)).await
    }

    async fn fetch(&self) -> Result<Keys, String> {
        self.discover(&self.issuer, &self.discovery_url).await
    }

    async fn discover(&self, expected: &str, discovery_url: &str) -> Result<Keys, String> {
        let document = self.get(discovery_url).await?;
        let issuer = document.text("issuer");
        if issuer != expected {
            return Err(format!(
                "oidc: issuer did not match the issuer returned by provider, expected {expected:?} got {issuer:?}"
            ));
        }
        let keys = Keys::read(&self.get(document.text("jwks_uri")).await?);
        if keys.is_empty() { Err("the issuer has no usable keys".into()) } else { Ok(keys) }
    }

    async fn get(&self, url: &str) -> Result<Tree, String> {
        let body = self.download(url, "application/json", "").await?;
        serde_json::from_slice(&body).map_err(|error| format!("{url}: {error}"))
    }

    /// An empty `access_token` is not sent.
    pub async fn download(&self, url: &str, media_type: &str, access_token: &str) -> Result<Bytes, String> {
        let uri: Uri = url.parse().map_err(|error| format!("{url:?}: {error}"))?;
        let mut request = Request::get(uri).header(header::ACCEPT, media_type);
        if !access_token.is_empty() {
            request = request.header(header::AUTHORIZATION, format!("Bearer {access_token}"));
        }
        let request = request.body(Bytes::new()).map_err(|error| error.to_string())?;

        let (code, body) = self.outgoing.send(request).await.map_err(|why| why.to_string())?;
        if code.is_success() { Ok(body) } else { Err(format!("{url}: {code}")) }
    }
}

fn well_known(issuer: &str) -> String {
    format!("{}{WELL_KNOWN}", issuer.trim_end_matches('/'))
}
