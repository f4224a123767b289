//! Flags for authentication: OpenID Connect issuers, anonymous requests, static and service account tokens.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Args;

use super::values::DurationValue;
use skiff_apiserver::authn::StaticTokens;
use skiff_apiserver::authn::oidc::config::{ALGORITHMS, check_url};
use skiff_apiserver::authn::oidc::{Anonymous, Config, IssuerConfig, Mapping, Source};
use skiff_base::text;
use skiff_object::FieldErrors;
use skiff_security::tokens;

/// What the default RBAC policy lets anonymous clients read.
const PUBLIC_PATHS: [&str; 5] = ["/healthz", "/livez", "/readyz", "/version", "/version/"];

#[derive(Debug, Args)]
#[command(next_help_heading = "Authentication")]
pub struct AuthenticationFlags {
    /// AuthenticationConfiguration (apiserver.config.k8s.io/v1) with JWT issuers and anonymous access; reloaded when it
    /// changes
    #[arg(long, value_name = "FILE", env = "SKIFF_AUTHENTICATION_CONFIG")]
    pub authentication_config: Option<PathBuf>,
    /// Kubeconfig of the webhook that authenticates bearer tokens
    #[arg(long, value_name = "FILE", env = "SKIFF_AUTHENTICATION_TOKEN_WEBHOOK_CONFIG_FILE")]
    pub authentication_token_webhook_config_file: Option<PathBuf>,
    /// API version of the TokenReview sent to the webhook
    #[arg(long, value_name = "VERSION", env = "SKIFF_AUTHENTICATION_TOKEN_WEBHOOK_VERSION", default_value = "v1beta1")]
    pub authentication_token_webhook_version: String,
    /// Cache TTL for responses of the token webhook; 0s disables caching
    #[arg(long, value_name = "DURATION", env = "SKIFF_AUTHENTICATION_TOKEN_WEBHOOK_CACHE_TTL", default_value = "2m")]
    pub authentication_token_webhook_cache_ttl: DurationValue,
    /// CSV file with static bearer tokens, read at start: TOKEN,USER,UID,"GROUP,GROUP"
    #[arg(long, value_name = "FILE", env = "SKIFF_TOKEN_AUTH_FILE")]
    pub token_auth_file: Option<PathBuf>,
    /// Allow anonymous requests [default: true; with the authorizer AlwaysAllow, only health checks]
    #[arg(long, value_name = "BOOL", env = "SKIFF_ANONYMOUS_AUTH")]
    pub anonymous_auth: Option<bool>,
    /// Issuer of service account tokens. If set several times, the first issues tokens and all are accepted [default:
    /// https://kubernetes.default.svc.DOMAIN]
    #[arg(long, value_name = "URL", env = "SKIFF_SERVICE_ACCOUNT_ISSUER")]
    pub service_account_issuer: Vec<String>,
    /// Accepted audiences of service account tokens [default: the issuers]
    #[arg(long, value_name = "NAME", env = "SKIFF_API_AUDIENCES", value_delimiter = ',')]
    pub api_audiences: Vec<String>,
    /// Let the tokens that pods get by default last for a year, for clients that do not reload them [default: true]
    #[arg(long, value_name = "BOOL", env = "SKIFF_SERVICE_ACCOUNT_EXTEND_TOKEN_EXPIRATION")]
    pub service_account_extend_token_expiration: Option<bool>,
    /// URL of the OpenID Connect issuer
    #[arg(long, value_name = "URL", env = "SKIFF_OIDC_ISSUER_URL")]
    pub oidc_issuer_url: Option<String>,
    /// Client ID that OpenID Connect tokens must be issued for
    #[arg(long, value_name = "NAME", env = "SKIFF_OIDC_CLIENT_ID")]
    pub oidc_client_id: Option<String>,
    /// CA certificates to verify the OpenID Connect issuer with [default: those of the system]
    #[arg(long, value_name = "FILE", env = "SKIFF_OIDC_CA_FILE")]
    pub oidc_ca_file: Option<PathBuf>,
    /// Claim to use as the user name
    #[arg(long, value_name = "CLAIM", env = "SKIFF_OIDC_USERNAME_CLAIM", default_value = "sub")]
    pub oidc_username_claim: String,
    /// Prefix of user names; - disables it [default: ISSUER#, or none for the claim email]
    #[arg(long, value_name = "TEXT", env = "SKIFF_OIDC_USERNAME_PREFIX", allow_hyphen_values = true)]
    pub oidc_username_prefix: Option<String>,
    /// Claim to use as the groups
    #[arg(long, value_name = "CLAIM", env = "SKIFF_OIDC_GROUPS_CLAIM")]
    pub oidc_groups_claim: Option<String>,
    /// Prefix of group names
    #[arg(long, value_name = "TEXT", env = "SKIFF_OIDC_GROUPS_PREFIX", default_value = "")]
    pub oidc_groups_prefix: String,
    /// Accepted signature algorithms
    #[arg(long, value_name = "NAME", env = "SKIFF_OIDC_SIGNING_ALGS", value_delimiter = ',', default_value = "RS256")]
    pub oidc_signing_algs: Vec<String>,
    /// Claim and value that tokens must have
    #[arg(long, value_name = "KEY=VALUE", env = "SKIFF_OIDC_REQUIRED_CLAIM", value_delimiter = ',')]
    pub oidc_required_claim: Vec<String>,
}

impl AuthenticationFlags {
    /// Whether any --oidc-* flag is set.
    pub(crate) fn has_oidc(&self) -> bool {
        self.oidc_issuer_url.is_some()
            || self.oidc_client_id.is_some()
            || self.oidc_ca_file.is_some()
            || self.oidc_username_prefix.is_some()
            || self.oidc_groups_claim.is_some()
            || !self.oidc_required_claim.is_empty()
    }
}

/// Service account tokens and static tokens.
#[derive(Debug)]
pub struct TokenConfig {
    /// At least one. The first issues tokens, all are accepted.
    pub issuers: Vec<String>,
    pub audiences: Vec<String>,
    pub is_extended: bool,
    pub static_tokens: StaticTokens,
}

/// OpenID Connect issuers and anonymous access.
#[derive(Debug, Default)]
pub struct AuthenticationConfig {
    pub config: Config,
    /// Path and content of `--authentication-config`.
    pub file: Option<(PathBuf, String)>,
    pub reader: AuthenticationReader,
}

/// Reads `--authentication-config` together with the flags that bear on it, at the start and at each change.
#[derive(Clone, Debug, Default)]
pub struct AuthenticationReader {
    own_issuers: Vec<String>,
    anonymous_auth: Option<bool>,
    /// AlwaysAllow is an authorizer.
    allows_all: bool,
}

impl AuthenticationReader {
    /// Reads a changed file. It may restrict anonymous access, but a file that was cut short must not widen it.
    pub fn reread(&self, text: &str, in_effect: &Anonymous) -> Result<Config, String> {
        let config = self.read(text)?;
        if !config.anonymous.is_within(in_effect) {
            return Err("anonymous: allowing more anonymous requests needs a restart".into());
        }
        Ok(config)
    }

    fn read(&self, text: &str) -> Result<Config, String> {
        let config = Config::parse(text, &self.own_issuers)?;
        match (Config::says_anonymous(text), self.anonymous_auth) {
            (true, Some(_)) => Err("--anonymous-auth cannot be set when anonymous is configured in the file".into()),
            (true, None) => Ok(config),
            (false, _) => Ok(Config { anonymous: self.anonymous_of_flags(), ..config }),
        }
    }

    fn anonymous_of_flags(&self) -> Anonymous {
        match self.anonymous_auth {
            Some(enabled) => Anonymous { enabled, paths: Vec::new() },
            None if self.allows_all => Anonymous { enabled: true, paths: PUBLIC_PATHS.map(String::from).into() },
            None => Anonymous::default(),
        }
    }
}

/// Validates the flags. The default issuer contains `cluster_domain`. `allows_all`: AlwaysAllow is an authorizer.
pub fn read(
    flags: AuthenticationFlags,
    cluster_domain: &str,
    allows_all: bool,
    warnings: &mut Vec<String>,
) -> Result<(TokenConfig, AuthenticationConfig)> {
    let issuers = match flags.service_account_issuer.as_slice() {
        [] => vec![tokens::issuer(cluster_domain)],
        given => given.to_vec(),
    };
    if let Some(bad) = issuers.iter().find(|issuer| issuer.is_empty() || is_no_url(issuer)) {
        bail!("invalid value '{bad}' for '--service-account-issuer': expected a URL, or a name without ':'");
    }
    let audiences = if flags.api_audiences.is_empty() { issuers.clone() } else { flags.api_audiences.clone() };

    let reader =
        AuthenticationReader { own_issuers: issuers.clone(), anonymous_auth: flags.anonymous_auth, allows_all };
    let authentication = match &flags.authentication_config {
        Some(path) => from_file(path, &flags, reader)?,
        None => {
            let config = Config { anonymous: reader.anonymous_of_flags(), ..from_flags(&flags, &issuers)? };
            AuthenticationConfig { config, file: None, reader }
        }
    };
    warnings.extend(authentication.config.warnings.iter().map(|warning| format!("--authentication-config: {warning}")));

    let static_tokens = flags.token_auth_file.as_deref().map(static_tokens).transpose()?.unwrap_or_default();
    let is_extended = flags.service_account_extend_token_expiration.unwrap_or(true);
    Ok((TokenConfig { issuers, audiences, is_extended, static_tokens }, authentication))
}

fn static_tokens(path: &Path) -> Result<StaticTokens> {
    let text = super::file::read_limited(path);
    let text = text.with_context(|| format!("cannot read --token-auth-file {}", path.display()))?;
    StaticTokens::parse(&text).with_context(|| format!("invalid --token-auth-file {}", path.display()))
}

fn is_no_url(issuer: &str) -> bool {
    issuer.contains(':') && issuer.parse::<http::Uri>().map_or(true, |uri| uri.scheme().is_none())
}

fn from_file(path: &Path, flags: &AuthenticationFlags, reader: AuthenticationReader) -> Result<AuthenticationConfig> {
    if flags.has_oidc() {
        bail!("--authentication-config and --oidc-* flags are mutually exclusive");
    }
    let path = super::absolute(path)?;
    let text = text::read(&path);
    let text = text.with_context(|| format!("cannot read --authentication-config {}", path.display()))?;
    let config = reader.read(&text);
    let config = config.map_err(|why| anyhow::anyhow!("--authentication-config {}: {why}", path.display()))?;
    Ok(AuthenticationConfig { config, file: Some((path, text)), reader })
}

fn from_flags(flags: &AuthenticationFlags, issuers: &[String]) -> Result<Config> {
    let (url, client) = match (&flags.oidc_issuer_url, &flags.oidc_client_id) {
        (Some(url), Some(client)) => (url, client),
        _ if flags.has_oidc() => {
            bail!("oidc-issuer-url and oidc-client-id must be specified together when any oidc-* flags are set")
        }
        _ => return Ok(Config::default()),
    };
    let mut errors = FieldErrors::default();
    check_url(url, "--oidc-issuer-url", issuers, &mut errors);
    if !errors.is_empty() {
        bail!("{}", errors.message());
    }
    let authorities = match &flags.oidc_ca_file {
        None => None,
        Some(path) => {
            let pem = text::read(path);
            Some(pem.with_context(|| format!("cannot read --oidc-ca-file {}", path.display()))?)
        }
    };
    let algorithm = |name: &String| match ALGORITHMS.iter().find(|(known, _)| known == name) {
        Some((_, algorithm)) => Ok(*algorithm),
        None => bail!(
            "invalid value '{name}' for '--oidc-signing-algs': expected one of RS256, RS384, RS512, ES256, ES384, ES512, PS256, PS384 and PS512"
        ),
    };
    let required = |pair: &String| match pair.split_once('=') {
        Some((claim, value)) if !claim.is_empty() => Ok((claim.to_owned(), value.to_owned())),
        _ => bail!("invalid value '{pair}' for '--oidc-required-claim': expected KEY=VALUE"),
    };
    let claim = flags.oidc_username_claim.clone();
    // The prefix keeps users of several issuers apart. An email address is unique without one.
    let prefix = match flags.oidc_username_prefix.as_deref() {
        None | Some("") if claim == "email" => String::new(),
        None | Some("") => format!("{url}#"),
        Some("-") => String::new(),
        Some(prefix) => prefix.to_owned(),
    };
    let groups = flags.oidc_groups_claim.clone();
    let mapping = Mapping {
        username: Some(Source::Claim { claim, prefix }),
        groups: groups.map(|claim| Source::Claim { claim, prefix: flags.oidc_groups_prefix.clone() }),
        required: flags.oidc_required_claim.iter().map(required).collect::<Result<_>>()?,
        ..Mapping::default()
    };
    let issuer = IssuerConfig {
        url: url.clone(),
        discovery_url: None,
        authorities,
        audiences: vec![client.clone()],
        algorithms: flags.oidc_signing_algs.iter().map(algorithm).collect::<Result<_>>()?,
        mapping,
    };
    Ok(Config { issuers: vec![issuer], ..Config::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::server_of;

    const HEAD: &str = "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\n";
    const HEALTH: &str = "anonymous: {enabled: true, conditions: [{path: /livez}, {path: /readyz}]}";

    fn started(args: &str, body: &str) -> AuthenticationConfig {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("{HEAD}{body}")).unwrap();
        server_of(&format!("--authentication-config {} {args}", file.path().display())).unwrap().authentication
    }

    fn reloaded(args: &str, before: &str, after: &str) -> Result<Anonymous, String> {
        let AuthenticationConfig { config, reader, .. } = started(args, before);
        reader.reread(&format!("{HEAD}{after}"), &config.anonymous).map(|config| config.anonymous)
    }

    #[test]
    fn a_reload_keeps_the_flag_anonymous_auth() {
        assert!(!reloaded("--anonymous-auth=false", "", "jwt: []").unwrap().allows("/livez"));
        assert!(reloaded("--anonymous-auth=false", "", HEALTH).unwrap_err().contains("--anonymous-auth"));
    }

    #[test]
    fn a_reload_may_only_restrict_anonymous_access() {
        for wider in ["", "anonymous: {enabled: true}", "anonymous: {enabled: true, conditions: [{path: /api}]}"] {
            assert!(reloaded("", HEALTH, wider).unwrap_err().contains("needs a restart"), "{wider}");
        }
        assert!(reloaded("", "anonymous: {enabled: false}", HEALTH).is_err());
        assert!(reloaded("", HEALTH, HEALTH).unwrap().allows("/livez"));
        assert!(!reloaded("", "", HEALTH).unwrap().allows("/api"));
    }

    #[test]
    fn with_always_allow_a_file_that_is_silent_allows_only_health_checks() {
        let args = "--authorization-mode AlwaysAllow";
        for anonymous in [started(args, "").config.anonymous, reloaded(args, "", "jwt: []").unwrap()] {
            assert!(anonymous.allows("/readyz") && !anonymous.allows("/api/v1/secrets"));
        }
    }
}
