//! Authentication of OIDC tokens, configured by flags or a file. Changes of the file take effect without a restart.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};

use super::reload::{CHECK_INTERVAL, Reloaded, hash};
use skiff_apiserver::Api;
use skiff_apiserver::authn::oidc::{Anonymous, Issuers};
use skiff_base::service::Scope;
use skiff_base::text;
use skiff_base::watch::Watch;
use skiff_config::{AuthenticationConfig, AuthenticationReader};

/// Authenticates the tokens of the configured issuers in `scope`. `id` identifies this server in metrics.
pub fn start(api: &Arc<Api>, authentication: &mut AuthenticationConfig, id: &str, scope: &Scope) -> Result<()> {
    let issuer_tasks = scope.child("issuers");
    let issuers = Issuers::new(std::mem::take(&mut authentication.config), &issuer_tasks).map_err(anyhow::Error::msg);
    let issuers = issuers.context("the configured token issuers cannot be used")?;
    let anonymous = issuers.anonymous.clone();
    issuers.follow(&issuer_tasks);
    api.authn.set_issuers(issuers);

    let Some((path, text)) = authentication.file.clone() else { return Ok(()) };
    let reloader = AuthenticationReloader {
        api: api.clone(),
        reader: authentication.reader.clone(),
        id: hash(id),
        scope: scope.clone(),
        issuer_tasks,
        anonymous,
        text,
    };
    reloader.set_metric();
    scope.supervise_with("authentication configuration", (reloader, path), |(reloader, path)| {
        Box::pin(async {
            let mut watch = Watch::of_file(path);
            loop {
                watch.file_changed(path, CHECK_INTERVAL).await;
                reloader.reload_if_changed(path).await;
            }
        })
    });
    Ok(())
}

struct AuthenticationReloader {
    api: Arc<Api>,
    reader: AuthenticationReader,
    id: String,
    scope: Scope,
    /// Runs the tasks that refresh the keys of the current issuers.
    issuer_tasks: Scope,
    /// The setting in effect.
    anonymous: Anonymous,
    /// Content of the file when it was last applied or found invalid.
    text: String,
}

impl AuthenticationReloader {
    /// Applies the file if it has changed, is valid, and its issuers can be reached.
    async fn reload_if_changed(&mut self, path: &Path) {
        let before = self.text.clone();
        let changed = match tokio::fs::read(path).await.and_then(|bytes| text::decode_file(&bytes)) {
            Ok(text) if text == self.text => return,
            Ok(text) => self.change(text).await,
            Err(error) => Err(error.to_string()),
        };

        super::reload::publish(path, &changed, self.text != before);
        Reloaded::Authentication.report(&self.api.metrics, &self.id, self.api.now(), path, changed);
    }

    async fn change(&mut self, text: String) -> Result<(), String> {
        let issuer_tasks = self.scope.child("issuers");
        let issuers = self.issuers_of(&text, &issuer_tasks).inspect_err(|_| self.text.clone_from(&text))?;

        // An issuer may answer later, so the text stays due.
        issuers.refresh().await.inspect_err(|_| issuer_tasks.cancel())?;

        issuers.follow(&issuer_tasks);
        self.anonymous = issuers.anonymous.clone();
        self.api.authn.set_issuers(issuers);
        std::mem::replace(&mut self.issuer_tasks, issuer_tasks).cancel();
        self.text = text;
        self.set_metric();
        Ok(())
    }

    fn issuers_of(&self, text: &str, issuer_tasks: &Scope) -> Result<Issuers, String> {
        let config = self.reader.reread(text, &self.anonymous)?;
        config.warnings.iter().for_each(|warning| tracing::warn!("--authentication-config: {warning}"));
        Issuers::new(config, issuer_tasks)
    }

    /// Sets the metric that holds the hash of the configuration in use.
    fn set_metric(&self) {
        let family = &self.api.metrics.authentication_config;
        family.clear();
        family.with(&[&self.id, &hash(&self.text)]).set(1);
    }
}
