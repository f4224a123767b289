//! The authorizer chain, configured by flags or a file, and the webhook token authenticator. Changes of the file take
//! effect without a restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};

use super::reload::{CHECK_INTERVAL, Reloaded, hash};
use skiff_apiserver::Api;
use skiff_apiserver::authz::abac::Abac;
use skiff_apiserver::authz::config::{Config, Entry};
use skiff_apiserver::authz::{Authorizer, Chain};
use skiff_apiserver::hooks::Hook;
use skiff_apiserver::hooks::access::AccessWebhook;
use skiff_apiserver::hooks::token::TokenWebhook;
use skiff_base::clock::ClockRef;
use skiff_base::service::Scope;
use skiff_base::text;
use skiff_base::watch::Watch;
use skiff_config::{AuthorizationConfig, TokenWebhookConfig, check_file};
use skiff_security::kubeconfig::Kubeconfig;

/// Timeout of a TokenReview request.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts the webhook token authenticator.
pub fn start_tokens(api: &Api, wanted: &TokenWebhookConfig, scope: &Scope, clock: ClockRef) -> Result<()> {
    let hook = Hook::new(&wanted.kubeconfig, scope, TOKEN_TIMEOUT, clock.clone()).map_err(anyhow::Error::msg);
    let hook = hook.context("--authentication-token-webhook-config-file cannot be used")?;
    let webhook = TokenWebhook::new(hook, &wanted.version, wanted.ttl, api.metrics.clone(), clock);
    let _ = api.authn.webhook.set(webhook);
    Ok(())
}

/// Starts the authorizer chain in `scope`. `id` identifies this server in metrics.
pub fn start(
    api: &Arc<Api>,
    authorization: &mut AuthorizationConfig,
    id: &str,
    scope: &Scope,
    clock: ClockRef,
) -> Result<()> {
    let config = std::mem::take(&mut authorization.config);
    let own_types = config.own_types();
    let mut reloader = AuthorizationReloader {
        api: api.clone(),
        scope: scope.clone(),
        clock,
        id: hash(id),
        own_types,
        policies: config.authorizers.iter().find_map(|entry| entry.policies.clone()),
        text: String::new(),
    };
    let authorizer_tasks = scope.child("authorizers");
    reloader
        .use_config(config, &authorizer_tasks)
        .map_err(anyhow::Error::msg)
        .context("the configured authorizers cannot be used")?;
    let Some((path, text)) = authorization.file.take() else { return Ok(()) };
    reloader.set_metric(&text);
    reloader.text = text;
    scope.supervise_with(
        "authorization configuration",
        (reloader, path, authorizer_tasks),
        |(reloader, path, tasks)| {
            Box::pin(async {
                let mut watch = Watch::of_file(path);
                loop {
                    watch.file_changed(path, CHECK_INTERVAL).await;
                    reloader.reload_if_changed(path, tasks).await;
                }
            })
        },
    );
    Ok(())
}

struct AuthorizationReloader {
    api: Arc<Api>,
    scope: Scope,
    clock: ClockRef,
    id: String,
    /// Types of the authorizers that need no webhook. A reload cannot change them.
    own_types: Vec<String>,
    /// Those of ABAC, which are read only at the start.
    policies: Option<Arc<Abac>>,
    /// Content of the file when it was last read, valid or not.
    text: String,
}

impl AuthorizationReloader {
    /// Applies the file if it has changed and is valid.
    async fn reload_if_changed(&mut self, path: &Path, authorizer_tasks: &mut Scope) {
        let text = tokio::fs::read(path).await.and_then(|bytes| text::decode_file(&bytes));
        let is_readable = text.is_ok();
        let changed = match text {
            Ok(text) if text == self.text => return,
            Ok(text) => {
                self.text = text.clone();
                self.change(text, authorizer_tasks).await
            }
            Err(error) => Err(error.to_string()),
        };
        super::reload::publish(path, &changed, is_readable);
        Reloaded::Authorization.report(&self.api.metrics, &self.id, self.api.now(), path, changed);
    }

    async fn change(&self, text: String, authorizer_tasks: &mut Scope) -> Result<(), String> {
        let own_types = self.own_types.clone();
        let read = Scope::blocking(move || Config::parse(&text, &own_types, &check_file).map(|config| (config, text)));
        let (config, text) = read.await?;
        if let Some(new) = config.own_types().iter().find(|kind| !self.own_types.contains(kind)) {
            return Err(format!(
                "authorizer type {new} is not allowed if it was not enabled at initial server startup"
            ));
        }
        config.warnings.iter().for_each(|warning| tracing::warn!("--authorization-config: {warning}"));

        let scope = self.scope.child("authorizers");
        self.use_config(config, &scope)?;
        std::mem::replace(authorizer_tasks, scope).cancel();
        self.set_metric(&text);
        Ok(())
    }

    fn use_config(&self, config: Config, scope: &Scope) -> Result<(), String> {
        let authorizers = config.authorizers.into_iter().map(|entry| self.authorizer(entry, scope));
        let authorizers: Vec<(String, Authorizer)> = authorizers.collect::<Result<_, _>>()?;
        self.api.authz.follow(Chain::of(authorizers, &self.api.metrics));
        Ok(())
    }

    fn authorizer(&self, entry: Entry, scope: &Scope) -> Result<(String, Authorizer), String> {
        let Entry { name, kind, webhook, .. } = entry;
        let authorizer = match (kind.as_str(), webhook) {
            ("Node", _) => Authorizer::Node,
            ("RBAC", _) => Authorizer::Rbac,
            ("AlwaysAllow", _) => Authorizer::AlwaysAllow,
            ("AlwaysDeny", _) => Authorizer::AlwaysDeny,
            ("ABAC", _) => Authorizer::Abac(
                self.policies
                    .clone()
                    .ok_or("authorizer type ABAC is not allowed if it was not enabled at initial server startup")?,
            ),
            (_, Some(config)) => {
                let path = PathBuf::from(&config.kubeconfig);
                let said = |why: String| format!("authorizer {name}: {}: {why}", path.display());
                let text = text::read(&path).map_err(|error| said(error.to_string()))?;
                let kubeconfig = Kubeconfig::parse(&text, path.parent()).map_err(said)?;
                let hook = Hook::new(&kubeconfig, scope, config.timeout, self.clock.clone()).map_err(said)?;
                let metrics = self.api.metrics.clone();
                Authorizer::Webhook(Arc::new(AccessWebhook::new(&name, config, hook, metrics, self.clock.clone())))
            }
            (other, None) => return Err(format!("unknown authorization mode {other} specified")),
        };
        Ok((name, authorizer))
    }

    /// Sets the metric that holds the hash of the configuration in use.
    fn set_metric(&self, text: &str) {
        let family = &self.api.metrics.authorization_config;
        if !self.text.is_empty() {
            family.clear();
        }
        family.with(&[&self.id, &hash(text)]).set(1);
    }
}
