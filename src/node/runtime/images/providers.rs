//! Credential providers: programs of the node that issue registry credentials, as those of the clouds do.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use k8s_cri::v1::AuthConfig;
use parking_lot::{Mutex, MutexGuard};
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

use super::auth::{self, Credential};
use super::reference::repository;
use skiff_base::clock::ClockRef;

const TIMEOUT: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// Of a provider's error in the log.
const MESSAGE_BYTES_MAX: usize = 1024;
const CACHED_MAX: usize = 1024;

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Provider {
    pub name: String,
    api_version: String,
    match_images: Vec<String>,
    default_cache_duration: GoDuration,
    args: Option<Vec<String>>,
    env: Option<Vec<Variable>>,
    token_attributes: Option<serde::de::IgnoredAny>,
    #[serde(skip)]
    pub program: PathBuf,
}

#[derive(Clone, Deserialize)]
struct Variable {
    name: String,
    #[serde(default)]
    value: String,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
struct GoDuration(Duration);

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    cache_key_type: CacheKey,
    cache_duration: Option<GoDuration>,
    auth: Option<BTreeMap<String, Login>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Deserialize)]
enum CacheKey {
    Image,
    Registry,
    Global,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Login {
    username: String,
    password: String,
}

/// Responses and when they expire, by provider and by what they are valid for.
#[derive(Default)]
pub struct Cache(Mutex<Responses>);

type Responses = HashMap<(String, CacheKey, String), (Response, Duration)>;

#[derive(Debug, thiserror::Error)]
pub enum ProviderError {
    #[error("cannot run it: {0}")]
    Run(#[from] std::io::Error),
    #[error("it did not end within {TIMEOUT:?}")]
    Timeout,
    #[error("{0}: {1}")]
    Failed(std::process::ExitStatus, String),
    /// Without the parser's message, which may quote a password.
    #[error("its output is no CredentialProviderResponse")]
    Response,
}

impl Provider {
    /// Reads a CredentialProviderConfig.
    pub fn parse_all(text: &str, bin_dir: &Path) -> Result<Vec<Self>, String> {
        #[derive(Deserialize)]
        struct File {
            providers: Vec<Provider>,
        }

        let File { mut providers } = serde_yaml::from_str(text).map_err(|error| error.to_string())?;
        for provider in &mut providers {
            if provider.name.contains('/') {
                return Err(format!("the provider {:?} must have the name of a program, not a path", provider.name));
            }
            provider.program = bin_dir.join(&provider.name);
        }
        Ok(providers)
    }

    /// Its credentials would belong to a service account, but skiff would record the image as the whole node's.
    pub fn needs_tokens(&self) -> bool {
        self.token_attributes.is_some()
    }

    /// What the kubelet of Kubernetes would refuse, because the provider cannot work as meant.
    pub fn flaw(&self) -> Option<&'static str> {
        let version = self.api_version.strip_prefix("credentialprovider.kubelet.k8s.io/");
        if self.match_images.is_empty() {
            Some("matchImages is empty, so it is never asked")
        } else if !matches!(version, Some("v1" | "v1beta1" | "v1alpha1")) {
            Some("its apiVersion is unknown: write credentialprovider.kubelet.k8s.io/v1")
        } else {
            None
        }
    }

    pub fn matches(&self, image: &str) -> bool {
        self.match_images.iter().any(|pattern| auth::is_for(pattern, image))
    }

    async fn run(&self, image: &str) -> Result<Response, ProviderError> {
        let mut command = tokio::process::Command::new(&self.program);
        command.args(self.args.iter().flatten());
        // They may have the cluster's token.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"SKIFF_")) {
            command.env_remove(name);
        }
        command.envs(self.env.iter().flatten().map(|variable| (&variable.name, &variable.value)));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn()?;

        let request =
            serde_json::json!({"kind": "CredentialProviderRequest", "apiVersion": self.api_version, "image": image});
        if let Some(mut input) = child.stdin.take() {
            // A provider need not read it.
            let _ = input.write_all(format!("{request}\n").as_bytes()).await;
        }
        let (output, errors) = tokio::try_join!(read(child.stdout.take()), read(child.stderr.take()))?;

        let status = child.wait().await?;
        if !status.success() {
            let errors = String::from_utf8_lossy(&errors);
            let message = skiff_base::text::abbreviate(errors.trim(), MESSAGE_BYTES_MAX);
            return Err(ProviderError::Failed(status, message.into_owned()));
        }
        serde_json::from_slice(&output).map_err(|_| ProviderError::Response)
    }
}

/// Its variables may be secrets.
impl std::fmt::Debug for Provider {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.name.fmt(f)
    }
}

impl Cache {
    pub async fn credentials(
        &self,
        provider: &Provider,
        image: &str,
        clock: &ClockRef,
    ) -> Result<Vec<Credential>, ProviderError> {
        let repository = repository(image);
        let key = |kind| {
            let scope = match kind {
                CacheKey::Image => repository,
                CacheKey::Registry => auth::split(repository).0,
                CacheKey::Global => "",
            };
            (provider.name.clone(), kind, scope.to_owned())
        };
        let cached = {
            let mut responses = self.lock();
            responses.retain(|_, (_, until)| *until > clock.elapsed());
            let kinds = [CacheKey::Image, CacheKey::Registry, CacheKey::Global];
            kinds.into_iter().find_map(|kind| Some(responses.get(&key(kind))?.0.clone()))
        };
        if let Some(response) = cached {
            return Ok(response.credentials(image));
        }

        let running = tokio::time::timeout(TIMEOUT, provider.run(repository));
        let response = running.await.map_err(|_| ProviderError::Timeout)??;
        let GoDuration(valid_for) = response.cache_duration.unwrap_or(provider.default_cache_duration);
        let mut responses = self.lock();
        if responses.len() < CACHED_MAX {
            responses.insert(key(response.cache_key_type), (response.clone(), clock.elapsed() + valid_for));
        }
        Ok(response.credentials(image))
    }

    fn lock(&self) -> MutexGuard<'_, Responses> {
        self.0.lock()
    }
}

impl Response {
    fn credentials(self, image: &str) -> Vec<Credential> {
        let all = self.auth.into_iter().flatten().map(|(place, Login { username, password })| {
            (place, Credential { config: AuthConfig { username, password, ..AuthConfig::default() }, secret: None })
        });
        auth::closest_first(image, all)
    }
}

impl TryFrom<String> for GoDuration {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let nanos = skiff_object::time::go_duration(&text).ok().and_then(|nanos| u64::try_from(nanos).ok());
        nanos.map(|nanos| Self(Duration::from_nanos(nanos))).ok_or("expected a duration such as 12h")
    }
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).await?;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use skiff_base::clock::ManualClock;

    use super::*;

    fn provider(script: &str, requests: &Path) -> Provider {
        let config = serde_json::json!({"providers": [{
            "name": "sh", "apiVersion": "credentialprovider.kubelet.k8s.io/v1", "defaultCacheDuration": "1m",
            "matchImages": ["*.example"], "args": ["-c", script], "env": [{"name": "LOG", "value": requests}],
        }]});
        Provider::parse_all(&config.to_string(), Path::new("/bin")).unwrap().remove(0)
    }

    #[tokio::test]
    async fn a_response_serves_its_registry_until_it_expires() {
        let requests = tempfile::NamedTempFile::new().unwrap();
        let response = r#"{"cacheKeyType": "Registry", "auth": {"*.example": {"username": "u"}, "b.test": {}}}"#;
        let provider = provider(&format!("cat >>$LOG; echo '{response}'"), requests.path());
        let manual = ManualClock::starting_at(0);
        let clock: ClockRef = manual.clone();
        let cache = Cache::default();
        assert!(provider.matches("a.example/app") && !provider.matches("a.example.org/app"));

        for (image, wait_secs) in
            [("a.example/one:1", 0), ("a.example/two", 0), ("b.example/three", 61), ("a.example/four", 0)]
        {
            let credentials = cache.credentials(&provider, image, &clock).await.unwrap();
            assert_eq!(Vec::from_iter(credentials.iter().map(|it| it.config.username.as_str())), ["u"]);
            manual.advance(Duration::from_secs(wait_secs));
        }

        let requests = std::fs::read_to_string(&requests).unwrap();
        let image = |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["image"].clone();
        assert_eq!(Vec::from_iter(requests.lines().map(image)), ["a.example/one", "b.example/three", "a.example/four"]);
    }

    #[tokio::test]
    async fn a_failure_is_reported_without_the_output() {
        let clock: ClockRef = ManualClock::starting_at(0);
        for (script, expected) in [
            ("echo sesame; echo no role >&2; exit 3", "exit status: 3: no role"),
            (r#"echo '{"cacheKeyType": "sesame"}'"#, "its output is no CredentialProviderResponse"),
        ] {
            let failed = Cache::default().credentials(&provider(script, Path::new("")), "a.example/x", &clock).await;
            assert_eq!(failed.unwrap_err().to_string(), expected);
        }
    }

    #[test]
    fn a_variable_needs_no_value() {
        assert_eq!(serde_json::from_str::<Variable>(r#"{"name": "A"}"#).unwrap().value, "");
    }

    #[test]
    fn a_printed_provider_has_neither_arguments_nor_variables() {
        assert_eq!(format!("{:?}", provider("login sesame", Path::new("hush"))), r#""sh""#);
    }
}
