//! Gets one certificate from the ACME server or the local CA, and stores it. Knows nothing of budgets or back-offs.

use std::sync::Arc;
use std::time::Duration;

use crate::https::Https;
use crate::local_ca::{self, LocalCaError};
use crate::order::{OrderError, Session, Shared};
use crate::plan::Order;
use crate::secret::{Certificate, Issued, Stored, entry};
use crate::state::{Advice, RetryAfter};
use crate::{AcmeSettings, LOCAL_CA, NAMESPACE, Settings};
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_client::{Cache, Client};
use skiff_object::kind::SECRET;
use skiff_object::{Key, Status};
use skiff_security::{Identity, SecurityError};

const CACHE_TIMEOUT: Duration = Duration::from_secs(5);

/// Shown to the tenant.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    #[error(transparent)]
    Order(#[from] OrderError),
    #[error(transparent)]
    LocalCa(#[from] LocalCaError),
    #[error(transparent)]
    Trust(#[from] SecurityError),
    #[error("ACME is not configured")]
    NoAccount,
    #[error("the new certificate is invalid, lacks a name, or has expired by this server's clock")]
    Unusable,
    #[error("somebody else has written the Secret meanwhile")]
    Taken,
    #[error("cannot store the certificate")]
    Store(#[from] Status),
}

pub struct Issuers {
    pub scope: Scope,
    pub cache: Arc<Cache>,
    pub client: Client,
    pub settings: Arc<Settings>,
    pub shared: Shared,
}

impl Issuers {
    pub fn now(&self) -> i64 {
        self.cache.now().as_secs()
    }

    pub async fn sign_locally(&self, order: &Order) -> Result<Issued, IssueError> {
        let ca = self.client.find(&SECRET, NAMESPACE, LOCAL_CA).await?.ok_or(LocalCaError::Unusable)?;
        let identity = local_ca::issue(&ca, &order.names, self.now())?;
        self.accept(order, identity).ok_or(IssueError::Unusable)
    }

    pub async fn copy(&self, order: &Order, twin: &Key) -> Result<Issued, IssueError> {
        let secret = self.client.find(&SECRET, twin.namespace(), twin.name()).await?.ok_or(IssueError::Unusable)?;
        let (certificate, key) =
            entry(&secret, "tls.crt").zip(entry(&secret, "tls.key")).ok_or(IssueError::Unusable)?;
        self.accept(order, Identity { certificate, key }).ok_or(IssueError::Unusable)
    }

    pub async fn obtain(&self, order: &Order, retry_after: &mut RetryAfter) -> Result<Issued, IssueError> {
        let (settings, https) = self.server().await?;
        let session = Session { client: &self.client, settings, https: &https, shared: &self.shared };
        let result = session.obtain(&order.names, order.replaces.as_deref()).await;
        *retry_after = https.retry_after();
        self.accept(order, result?).ok_or(IssueError::Unusable)
    }

    /// The advice for the first certificates. After a failure the others get none: the server may be down or overloaded.
    pub async fn ask(&self, questions: &[(String, Certificate)]) -> Vec<Option<Advice>> {
        let mut answers = Vec::new();
        if let Err(error) = self.collect_advice(questions, &mut answers).await {
            tracing::info!(error = %ErrorChain(&error), "got no advice on renewals");
        }
        answers
    }

    /// An order takes minutes, so this checks again whose the Secret is.
    pub async fn store(&self, key: &Key, issued: &Issued) -> Result<(), IssueError> {
        let old = self.client.find(&SECRET, key.namespace(), key.name()).await?;
        let secret = issued.secret(key, old.as_ref());
        let written = match Stored::of(old.as_ref()) {
            Stored::Missing => self.client.create(&SECRET, secret).await?,
            Stored::Own { .. } => self.client.update(&SECRET, secret).await?,
            Stored::Foreign => return Err(IssueError::Taken),
        };

        // A plan from before this write would take the certificate for one that is not on record.
        let secrets = SECRET.resource();
        let observed = self.cache.until(|snap| snap.has_reached(&secrets, written.revision()).then_some(()));
        let _ = tokio::time::timeout(CACHE_TIMEOUT, observed).await;
        Ok(())
    }

    async fn collect_advice(
        &self,
        questions: &[(String, Certificate)],
        answers: &mut Vec<Option<Advice>>,
    ) -> Result<(), IssueError> {
        let (settings, https) = self.server().await?;
        let session = Session { client: &self.client, settings, https: &https, shared: &self.shared };
        let Some(url) = session.advice_url().await? else { return Ok(()) };
        for (_, certificate) in questions {
            answers.push(match &certificate.renewal_id {
                Some(id) => session.advice(&url, id).await?,
                None => None,
            });
        }
        Ok(())
    }

    async fn server(&self) -> Result<(&AcmeSettings, Https), IssueError> {
        let settings = self.settings.acme.as_ref().ok_or(IssueError::NoAccount)?;
        Ok((settings, Https::new(&self.scope, &self.cache, settings.ca_pem.clone()).await?))
    }

    /// `None` for a certificate that would replace a good one, and be ordered again at once.
    fn accept(&self, order: &Order, identity: Identity) -> Option<Issued> {
        let certificate = Certificate::parse(&identity.certificate)?;
        let is_usable = certificate.ends_secs > self.now() && certificate.has_names(&order.names);
        is_usable.then(|| Issued { identity, certificate, issuer: order.issuer, issuer_id: order.issuer_id.clone() })
    }
}
