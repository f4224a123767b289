//! Renewal of an agent's certificates. The agent joins again with the same keys.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::{CertificateSet, Problem};
use crate::join::agent::{AgentCredentials, JoinError, renew};
use crate::settings::AgentSettings;
use skiff_object::Timestamp;

const ANSWER_MAX: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub struct AgentCertificates {
    config: Arc<AgentSettings>,
    credentials: AgentCredentials,
    /// The renewed certificates are in use, but not saved.
    is_unsaved: Arc<AtomicBool>,
}

impl AgentCertificates {
    pub fn new(config: Arc<AgentSettings>, credentials: AgentCredentials) -> Self {
        Self { config, credentials, is_unsaved: Arc::default() }
    }

    async fn renew(&self, now_secs: i64) -> Option<Problem> {
        let ends_secs = self.credentials.ends_secs();
        if !self.credentials.is_due(now_secs) && !self.is_unsaved.load(Ordering::Relaxed) {
            return None;
        }
        let asked = tokio::time::timeout(ANSWER_MAX, renew(&self.config, &self.credentials)).await;
        // Received certificates are in use even if saving them failed.
        let renewed_until = self.credentials.ends_secs();
        self.is_unsaved.store(matches!(asked, Ok(Err(_))) && renewed_until != ends_secs, Ordering::Relaxed);
        let why = match asked {
            Ok(Ok(())) if self.credentials.is_due(now_secs) => {
                let message = format!(
                    "the new certificates of this node expire at {}, which is soon according to this machine's clock ({}): the clock \
                    of this machine or of the server is wrong",
                    Timestamp::from_secs(renewed_until),
                    Timestamp::from_secs(now_secs)
                );
                return Some(Problem { reason: "CertificateNotRenewed", message, ends_secs: Some(i64::MAX) });
            }
            Ok(Ok(())) => {
                tracing::info!(until = %Timestamp::from_secs(renewed_until), "renewed the certificates of this node");
                return None;
            }
            Ok(Err(JoinError::Unreachable(status))) => status.to_string(),
            Ok(Err(JoinError::Final(error))) => format!("{error:#}"),
            Err(_) => "no response in time".to_owned(),
        };
        self.credentials.count_failure();
        let message = format!(
            "cannot renew the certificates of this node, which expire at {}: {why}. Retrying; check that the server at \
            --server runs. If it rejects the token, restart this agent with the token that `skiff token` prints there",
            Timestamp::from_secs(renewed_until)
        );
        Some(Problem { reason: "CertificateNotRenewed", message, ends_secs: Some(renewed_until) })
    }
}

impl CertificateSet for AgentCertificates {
    fn renew_if_due(&self, now_secs: i64) -> BoxFuture<'static, Vec<Problem>> {
        let own = self.clone();
        Box::pin(async move { own.renew(now_secs).await.into_iter().collect() })
    }
}
