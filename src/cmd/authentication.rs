//! Authentication of OIDC tokens, configured by flags or a file. Changes of the file take effect without a restart.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};

use skiff_apiserver::Api;
use skiff_apiserver::authn::oidc::{Config, Issuers};
use skiff_base::service::Scope;
use skiff_base::text;
use skiff_base::watch::Watch;
use skiff_config::AuthenticationConfig;

/// How often the file is read without an event: after a failure, and for network file systems.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// Authenticates the tokens of the configured issuers in `scope`.
pub fn start(
    api: &Arc<Api>,
    authentication: &mut AuthenticationConfig,
    own_issuers: &[String],
    scope: &Scope,
) -> Result<()> {
    let issuer_tasks = scope.child("issuers");
    let issuers = Issuers::new(std::mem::take(&mut authentication.config), &issuer_tasks).map_err(anyhow::Error::msg);
    let issuers = issuers.context("the configured token issuers cannot be used")?;
    issuers.follow(&issuer_tasks);
    api.authn.set_issuers(issuers);
    let Some((path, text)) = authentication.file.clone() else { return Ok(()) };
    let api = api.clone();
    let own_issuers = own_issuers.to_vec();
    let reloader = AuthenticationReloader { api, own_issuers, scope: scope.clone(), issuer_tasks, text };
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
    own_issuers: Vec<String>,
    scope: Scope,
    /// Runs the tasks that refresh the keys of the current issuers.
    issuer_tasks: Scope,
    /// Content of the file when it was last read, valid or not.
    text: String,
}

impl AuthenticationReloader {
    /// Applies the file if it has changed, is valid, and its issuers can be reached.
    async fn reload_if_changed(&mut self, path: &Path) {
        let text = match tokio::fs::read(path).await.and_then(|bytes| text::decode_file(&bytes)) {
            Ok(text) => text,
            Err(error) => return tracing::warn!(path = %path.display(), %error, "cannot read --authentication-config"),
        };
        if text == self.text {
            return;
        }
        let issuer_tasks = self.scope.child("issuers");
        match self.change(&text, &issuer_tasks).await {
            Ok(()) => {
                tracing::info!(path = %path.display(), "reloaded the authentication configuration");
                std::mem::replace(&mut self.issuer_tasks, issuer_tasks).cancel();
                self.text = text;
            }
            Err((is_text_wrong, why)) => {
                tracing::warn!(path = %path.display(), why, "authentication configuration not reloaded; the previous one stays in use");
                issuer_tasks.cancel();
                if is_text_wrong {
                    self.text = text;
                }
            }
        }
    }

    async fn change(&self, text: &str, issuer_tasks: &Scope) -> Result<(), (bool, String)> {
        let config = Config::parse(text, &self.own_issuers).map_err(|why| (true, why))?;
        let issuers = Issuers::new(config, issuer_tasks).map_err(|why| (true, why))?;
        issuers.refresh().await.map_err(|why| (false, why))?;
        issuers.follow(issuer_tasks);
        self.api.authn.set_issuers(issuers);
        Ok(())
    }
}
