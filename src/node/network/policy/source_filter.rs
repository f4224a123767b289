//! Keeps the rules of [`spoofing`] in the kernel.
//!
//! A kernel may lack nftables for bridges. A failure therefore holds up neither policies nor pods, and is
//! reported only while there is a policy.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Config;
use super::spoofing::{self, Protected, SourceRules};
use crate::cni;
use crate::nft::{ApplyError, Reporter, Table};
use skiff_base::backoff::Backoff;
use skiff_base::error::ErrorChain;

const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));

#[derive(Debug, thiserror::Error)]
enum FilterError {
    #[error("cannot read the addresses of pods")]
    Addresses(#[from] io::Error),
    #[error(transparent)]
    Apply(#[from] ApplyError),
}

pub struct SourceFilter {
    name: Arc<str>,
    table: Table<SourceRules>,
    state_dir: PathBuf,
    reporter: Reporter,
    failures: u32,
}

impl SourceFilter {
    pub fn new(config: &Config) -> Self {
        Self {
            name: config.table.as_str().into(),
            table: spoofing::table(&config.table),
            state_dir: config.state_dir.clone(),
            reporter: Reporter::of_source_filter(config.problems.clone()),
            failures: 0,
        }
    }

    /// Applies the rules for the node's present sandboxes.
    pub async fn update(&mut self, protected: Protected) {
        let has_policies = protected.has_policies;
        let outcome = self.apply(protected).await.or_else(|error| if has_policies { Err(error) } else { Ok(()) });
        self.reporter.report(outcome.as_ref().err(), Instant::now().into_std());

        if let (Err(error), 0) = (&outcome, self.failures) {
            tracing::warn!(error = %ErrorChain(error), "cannot filter the source addresses of pods; trying again");
        }
        self.failures = if outcome.is_ok() { 0 } else { self.failures.saturating_add(1) };
    }

    /// Returns when to update again, if the last update has failed.
    pub fn retry_at(&self) -> Option<Instant> {
        (self.failures > 0).then(|| Instant::now() + RETRY.delay(self.failures))
    }

    /// Detects that the table was removed, so that the next update creates it.
    pub async fn check(&mut self) {
        self.table.check().await;
    }

    async fn apply(&mut self, protected: Protected) -> Result<(), FilterError> {
        let rules = SourceRules::new(&self.name, protected, &cni::attachments(&self.state_dir)?);
        Ok(self.table.apply(rules).await?)
    }
}
