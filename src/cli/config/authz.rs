//! Flags for authorization, and for the token webhook.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;

use super::authn::AuthenticationFlags;
use super::values::DurationValue;
use skiff_apiserver::authz::abac::Abac;
use skiff_apiserver::authz::conditions::Conditions;
use skiff_apiserver::authz::config::{Config, Entry, TYPES, WebhookConfig};
use skiff_apiserver::authz::question::Version;
use skiff_apiserver::hooks::token;
use skiff_base::text;
use skiff_security::kubeconfig::Kubeconfig;

/// Name and timeout of a webhook that is configured by flags.
const WEBHOOK_NAME: &str = "default";
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
#[command(next_help_heading = "Authorization")]
pub struct AuthorizationFlags {
    /// Authorizers in order of evaluation: Node, RBAC, ABAC, Webhook, AlwaysAllow, AlwaysDeny [default: Node,RBAC]
    #[arg(long, value_name = "MODE", env = "SKIFF_AUTHORIZATION_MODE", value_delimiter = ',')]
    pub authorization_mode: Vec<String>,
    /// AuthorizationConfiguration (apiserver.config.k8s.io/v1) with the authorizers; reloaded when it changes
    #[arg(long, value_name = "FILE", env = "SKIFF_AUTHORIZATION_CONFIG")]
    pub authorization_config: Option<PathBuf>,
    /// Policy file for mode ABAC, with one JSON object per line
    #[arg(long, value_name = "FILE", env = "SKIFF_AUTHORIZATION_POLICY_FILE")]
    pub authorization_policy_file: Option<PathBuf>,
    /// Kubeconfig of the webhook for mode Webhook
    #[arg(long, value_name = "FILE", env = "SKIFF_AUTHORIZATION_WEBHOOK_CONFIG_FILE")]
    pub authorization_webhook_config_file: Option<PathBuf>,
    /// API version of the SubjectAccessReview sent to the webhook
    #[arg(long, value_name = "VERSION", env = "SKIFF_AUTHORIZATION_WEBHOOK_VERSION", default_value = "v1beta1")]
    pub authorization_webhook_version: String,
    /// Cache TTL for authorized responses; 0s disables caching
    #[arg(
        long,
        value_name = "DURATION",
        env = "SKIFF_AUTHORIZATION_WEBHOOK_CACHE_AUTHORIZED_TTL",
        default_value = "5m"
    )]
    pub authorization_webhook_cache_authorized_ttl: DurationValue,
    /// Cache TTL for unauthorized responses; 0s disables caching
    #[arg(
        long,
        value_name = "DURATION",
        env = "SKIFF_AUTHORIZATION_WEBHOOK_CACHE_UNAUTHORIZED_TTL",
        default_value = "30s"
    )]
    pub authorization_webhook_cache_unauthorized_ttl: DurationValue,
}

impl AuthorizationFlags {
    /// Whether a flag is set that excludes --authorization-config.
    pub(crate) fn has_others(&self) -> bool {
        !self.authorization_mode.is_empty() || self.authorization_webhook_config_file.is_some()
    }
}

/// The authorizer chain.
#[derive(Debug, Default)]
pub struct AuthorizationConfig {
    pub config: Config,
    /// Path and content of `--authorization-config`.
    pub file: Option<(PathBuf, String)>,
}

/// The webhook that authenticates bearer tokens.
#[derive(Debug)]
pub struct TokenWebhookConfig {
    pub kubeconfig: Kubeconfig,
    pub version: String,
    pub ttl: Duration,
}

/// Validates the flags for authorization.
pub fn read(flags: &AuthorizationFlags, warnings: &mut Vec<String>) -> Result<AuthorizationConfig> {
    if let Some(path) = &flags.authorization_config {
        if flags.has_others() {
            bail!(
                "--authorization-config can not be specified when --authorization-mode or --authorization-webhook-* flags are defined"
            );
        }
        let path = super::absolute(path)?;
        let text = text::read(&path);
        let text = text.with_context(|| format!("cannot read --authorization-config {}", path.display()))?;
        let config = Config::parse(&text, &[], &check_file);
        let mut config = config.map_err(|why| anyhow::anyhow!("--authorization-config {}: {why}", path.display()))?;
        warnings.extend(config.warnings.iter().map(|warning| format!("--authorization-config: {warning}")));
        for entry in config.authorizers.iter_mut().filter(|entry| entry.kind == "ABAC") {
            *entry = policies(flags)?;
        }
        check_policy_file(flags, &config.authorizers)?;
        return Ok(AuthorizationConfig { config, file: Some((path, text)) });
    }
    let modes: Vec<&str> = match flags.authorization_mode.as_slice() {
        [] => vec!["Node", "RBAC"],
        given => given.iter().map(String::as_str).collect(),
    };
    if let Some(bad) = modes.iter().find(|mode| !TYPES.contains(mode)) {
        bail!("authorization-mode {bad:?} is not a valid mode: expected some of {}", TYPES.join(", "));
    }
    if let Some(twice) = (1..modes.len()).find(|at| modes[..*at].contains(&modes[*at])) {
        bail!("authorization-mode {modes:?} has mode specified more than once: {}", modes[twice]);
    }
    let file = &flags.authorization_webhook_config_file;
    let mut authorizers = Vec::new();
    for mode in modes {
        authorizers.push(match (mode, file) {
            ("Webhook", Some(file)) => webhook(file, flags)?,
            ("Webhook", None) => {
                bail!(
                    "authorization-mode Webhook's authorization config file not passed: set --authorization-webhook-config-file"
                )
            }
            ("ABAC", _) => policies(flags)?,
            (mode, _) => Entry::plain(mode),
        });
    }
    check_policy_file(flags, &authorizers)?;
    if file.is_some() && authorizers.iter().all(|entry| entry.webhook.is_none()) {
        bail!("cannot specify --authorization-webhook-config-file without mode Webhook");
    }
    Ok(AuthorizationConfig { config: Config { authorizers, warnings: Vec::new() }, file: None })
}

fn check_policy_file(flags: &AuthorizationFlags, authorizers: &[Entry]) -> Result<()> {
    if flags.authorization_policy_file.is_some() && authorizers.iter().all(|entry| entry.policies.is_none()) {
        bail!("cannot specify --authorization-policy-file without mode ABAC");
    }
    Ok(())
}

fn policies(flags: &AuthorizationFlags) -> Result<Entry> {
    let Some(path) = &flags.authorization_policy_file else {
        bail!("authorization-mode ABAC's authorization policy file not passed: set --authorization-policy-file");
    };
    let text = text::read(path);
    let text = text.with_context(|| format!("cannot read --authorization-policy-file {}", path.display()))?;
    let policies = Abac::parse(&text, &path.display().to_string()).map_err(anyhow::Error::msg)?;
    Ok(Entry { policies: Some(Arc::new(policies)), ..Entry::plain("ABAC") })
}

fn webhook(file: &Path, flags: &AuthorizationFlags) -> Result<Entry> {
    let version = &flags.authorization_webhook_version;
    let Some(version) = Version::parse(version) else {
        bail!("unsupported webhook authorizer version {version:?}, supported versions are \"v1\", \"v1beta1\"");
    };
    let config = WebhookConfig {
        kubeconfig: super::absolute(file)?.display().to_string(),
        authorized_ttl: flags.authorization_webhook_cache_authorized_ttl.0,
        unauthorized_ttl: flags.authorization_webhook_cache_unauthorized_ttl.0,
        timeout: WEBHOOK_TIMEOUT,
        version,
        fails_closed: false,
        conditions: Conditions::default(),
    };
    Ok(Entry { name: WEBHOOK_NAME.into(), kind: "Webhook".into(), webhook: Some(config), policies: None })
}

/// Checks that a file named in a configuration exists; returns the error.
pub fn check_file(path: &str) -> Option<String> {
    match std::fs::metadata(path) {
        Err(error) => Some(format!("error loading file: {error}")),
        Ok(found) if !found.is_file() => Some("must be a regular file".into()),
        Ok(_) => None,
    }
}

/// Validates the flags for the token webhook.
pub fn token_webhook(flags: &AuthenticationFlags) -> Result<Option<TokenWebhookConfig>> {
    let Some(path) = &flags.authentication_token_webhook_config_file else { return Ok(None) };
    let version = &flags.authentication_token_webhook_version;
    if !token::VERSIONS.contains(&version.as_str()) {
        bail!("unsupported authentication webhook version {version:?}, supported versions are \"v1\", \"v1beta1\"");
    }
    let text = text::read(path);
    let flag = format!("--authentication-token-webhook-config-file {}", path.display());
    let text = text.with_context(|| format!("cannot read {flag}"))?;
    let kubeconfig = Kubeconfig::parse(&text, path.parent()).map_err(|why| anyhow::anyhow!("{flag}: {why}"))?;
    let ttl = flags.authentication_token_webhook_cache_ttl.0;
    Ok(Some(TokenWebhookConfig { kubeconfig, version: version.clone(), ttl }))
}

#[cfg(test)]
mod tests {
    use crate::tests::server_of;

    #[test]
    fn a_configuration_file_may_name_abac() {
        let folder = tempfile::tempdir().unwrap();
        let head = "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthorizationConfiguration";
        std::fs::write(folder.path().join("c"), format!("{head}\nauthorizers: [{{type: ABAC, name: abac}}]")).unwrap();
        std::fs::write(folder.path().join("p"), r#"{"user": "ann"}"#).unwrap();

        let args = format!("--authorization-config {0}/c --authorization-policy-file {0}/p", folder.path().display());
        assert!(server_of(&args).unwrap().authorization.config.authorizers[0].policies.is_some());
    }
}
