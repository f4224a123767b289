//! Upstream's `EncryptionConfiguration`: which resources are encrypted, and with which keys.
//!
//! The first provider of the first entry that matches a resource encrypts it. All providers decrypt. Errors name the
//! position in the file, never a secret.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;

use super::cipher::{Form, Key, NAME_BYTES_MAX};
use skiff_base::text;

const FILE_BYTES_MAX: u64 = 1 << 20;
const API_VERSION: &str = "apiserver.config.k8s.io/v1";
const KIND: &str = "EncryptionConfiguration";
/// The first version and kind of the file, which upstream still reads.
const LEGACY_TYPE: (&str, &str) = ("v1", "EncryptionConfig");
/// Groups whose objects are stored under another name.
const UNSTORED_GROUPS: [&str; 2] = ["events.k8s.io", "extensions"];
const KMS_TIMEOUT: Duration = Duration::from_secs(3);

/// Why the file cannot be used. The previous configuration stays in use.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read --encryption-provider-config {}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("--encryption-provider-config {} is not a valid {KIND} of {API_VERSION}: {why}", path.display())]
    Wrong { path: PathBuf, why: String },
}

/// A parsed file.
#[derive(Default)]
pub struct Config {
    pub entries: Vec<Entry>,
    /// The content of the file, for snapshots.
    pub text: String,
}

/// Leaves out the text, which contains keys.
impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.entries.fmt(f)
    }
}

#[derive(Debug)]
pub struct Entry {
    pub resources: Vec<String>,
    pub providers: Vec<Provider>,
}

#[derive(Debug)]
pub enum Provider {
    Identity,
    Keys(Vec<Arc<Key>>),
    Kms(KmsPlugin),
}

/// A KMS v2 plugin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KmsPlugin {
    pub name: String,
    /// A path, or `@NAME` in the abstract namespace.
    pub socket: PathBuf,
    pub timeout: Duration,
}

impl Config {
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let unreadable = |source| ConfigError::Read { path: path.to_owned(), source };
        if std::fs::metadata(path).map_err(unreadable)?.len() > FILE_BYTES_MAX {
            return Err(unreadable(std::io::ErrorKind::FileTooLarge.into()));
        }
        let text = text::read(path).map_err(unreadable)?;
        Self::parse(&text).map_err(|why| ConfigError::Wrong { path: path.to_owned(), why })
    }

    pub fn parse(text: &str) -> Result<Self, String> {
        // The parser's message may contain secrets.
        let file: File = serde_yaml::from_str(text).map_err(|error| match error.location() {
            Some(at) => {
                format!("line {}, column {}: unknown field or invalid value", at.line(), at.column())
            }
            None => "unknown field or invalid value".to_owned(),
        })?;
        if ![(API_VERSION, KIND), LEGACY_TYPE].contains(&(file.api_version.as_str(), file.kind.as_str())) {
            return Err(format!("found {} of {}", file.kind, file.api_version));
        }
        let entries: Vec<Entry> = (file.resources.into_iter().enumerate())
            .map(|(at, entry)| entry.check(&format!("resources[{at}]")))
            .collect::<Result<_, _>>()?;
        let mut known: Vec<&Arc<Key>> = Vec::new();
        for key in entries.iter().flat_map(|entry| &entry.providers).flat_map(Provider::keys) {
            if known.iter().any(|other| other.name == key.name && !other.is_same(key)) {
                return Err(format!("two keys have the name {:?}", key.name));
            }
            known.push(key);
        }
        Ok(Self { entries, text: text.to_owned() })
    }

    /// What upstream would refuse because it has no effect: the data may be less protected than the file says.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.entries.is_empty() {
            warnings.push("it names no resources, so nothing is encrypted".to_owned());
        }

        let patterns: Vec<&String> = self.entries.iter().flat_map(|entry| &entry.resources).collect();
        for (index, pattern) in patterns.iter().enumerate() {
            if let Some(earlier) = patterns[..index].iter().find(|earlier| matches(earlier, pattern)) {
                warnings.push(format!("{pattern:?} has no effect: the earlier {earlier:?} applies"));
            }
            if pattern.split_once('.').is_some_and(|(_, group)| UNSTORED_GROUPS.contains(&group)) {
                warnings.push(format!("{pattern:?} has no effect: nothing is stored in that group"));
            }
        }

        let plugins: Vec<&KmsPlugin> = self.plugins().collect();
        for (index, plugin) in plugins.iter().enumerate() {
            if plugins[..index].iter().any(|earlier| earlier.name == plugin.name) {
                warnings.push(format!("several KMS plugins are named {:?}: only the last one encrypts", plugin.name));
            }
        }
        warnings
    }

    pub fn keys(&self) -> impl Iterator<Item = &Arc<Key>> {
        self.entries.iter().flat_map(|entry| &entry.providers).flat_map(Provider::keys)
    }

    pub fn plugins(&self) -> impl Iterator<Item = &KmsPlugin> {
        self.entries.iter().flat_map(|entry| &entry.providers).filter_map(|provider| match provider {
            Provider::Kms(plugin) => Some(plugin),
            Provider::Identity | Provider::Keys(_) => None,
        })
    }
}

impl Provider {
    pub fn keys(&self) -> &[Arc<Key>] {
        match self {
            Self::Keys(keys) => keys,
            Self::Identity | Self::Kms(_) => &[],
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    api_version: String,
    kind: String,
    resources: Vec<FileEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileEntry {
    resources: Vec<String>,
    providers: Vec<FileProvider>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileProvider {
    aesgcm: Option<FileKeys>,
    aescbc: Option<FileKeys>,
    secretbox: Option<FileKeys>,
    identity: Option<Nothing>,
    kms: Option<FileKms>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Nothing {}

#[derive(Deserialize)]
struct FileKeys {
    keys: Vec<FileKey>,
}

#[derive(Deserialize)]
struct FileKey {
    name: String,
    secret: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct FileKms {
    #[serde(default)]
    api_version: String,
    name: String,
    endpoint: String,
    timeout: Option<String>,
    #[serde(default, rename = "cachesize")]
    _cache_size: Option<i64>,
}

impl FileEntry {
    fn check(self, at: &str) -> Result<Entry, String> {
        if self.resources.is_empty() || self.providers.is_empty() {
            return Err(format!("{at}: at least one resource and one provider are required"));
        }
        if let Some(odd) = self.resources.iter().find(|name| !is_pattern(name)) {
            return Err(format!("{at}: invalid resource {odd:?}: expected NAME, NAME.GROUP, *.GROUP, *. or *.*"));
        }
        let providers = self.providers.into_iter().enumerate();
        let providers = providers.map(|(n, provider)| provider.check(&format!("{at}.providers[{n}]")));
        let resources = self.resources.iter().map(|name| without_empty_group(name).to_owned()).collect();
        Ok(Entry { resources, providers: providers.collect::<Result<_, _>>()? })
    }
}

impl FileProvider {
    fn check(self, at: &str) -> Result<Provider, String> {
        let keys = |kind, form, sizes: &[usize], keys: FileKeys| {
            let keys = keys.keys.into_iter().enumerate();
            let keys = keys.map(|(n, key)| key.check(&format!("{at}.{kind}.keys[{n}]"), kind, form, sizes));
            match keys.collect::<Result<Vec<_>, _>>()? {
                keys if keys.is_empty() => Err(format!("{at}.{kind}: at least one key is required")),
                keys => Ok(Provider::Keys(keys)),
            }
        };
        const AES: &[usize] = &[16, 24, 32];
        match (self.aesgcm, self.aescbc, self.secretbox, self.identity, self.kms) {
            (Some(given), None, None, None, None) => keys("aesgcm", Form::Aes256Gcm, AES, given),
            (None, Some(given), None, None, None) => keys("aescbc", Form::Aes256Gcm, AES, given),
            (None, None, Some(given), None, None) => keys("secretbox", Form::ChaCha20Poly1305, &[32], given),
            (None, None, None, Some(Nothing {}), None) => Ok(Provider::Identity),
            (None, None, None, None, Some(kms)) => kms.check(at).map(Provider::Kms),
            _ => Err(format!("{at}: exactly one of aesgcm, aescbc, secretbox, identity and kms is required")),
        }
    }
}

impl FileKey {
    fn check(self, at: &str, kind: &str, form: Form, sizes: &[usize]) -> Result<Arc<Key>, String> {
        let name = format!("{kind}:{}", self.name);
        if self.name.is_empty() || name.len() > NAME_BYTES_MAX || self.name.contains(':') {
            return Err(format!("{at}: expected a name without ':' of at most {} bytes", NAME_BYTES_MAX - 16));
        }
        // A block scalar ends with a line break.
        let secret = self.secret.replace(['\r', '\n'], "");
        let secret = BASE64.decode(secret).map_err(|_| format!("{at}: the secret is not base64"))?;
        if !sizes.contains(&secret.len()) {
            return Err(format!("{at}: the secret has {} bytes, expected one of {sizes:?}", secret.len()));
        }
        Ok(Arc::new(Key::new(name, form, secret)))
    }
}

impl FileKms {
    fn check(self, at: &str) -> Result<KmsPlugin, String> {
        if self.api_version != "v2" {
            return Err(format!("{at}.kms: apiVersion is {:?}, expected v2", self.api_version));
        }
        if self.name.is_empty() || self.name.len() > 63 || self.name.contains(':') {
            return Err(format!("{at}.kms: expected a name without ':' of at most 63 bytes"));
        }
        let socket = self.endpoint.strip_prefix("unix://").filter(|path| !path.is_empty());
        // As for upstream, `/@name` is a name in the abstract namespace.
        let socket = socket.map(|path| path.strip_prefix('/').filter(|name| name.starts_with('@')).unwrap_or(path));
        let socket = socket.ok_or_else(|| format!("{at}.kms: expected an endpoint such as unix:///run/kms.sock"))?;
        let timeout = match self.timeout.as_deref() {
            None => KMS_TIMEOUT,
            Some(text) => {
                seconds(text).ok_or_else(|| format!("{at}.kms: invalid timeout {text:?}, expected one such as 3s"))?
            }
        };
        Ok(KmsPlugin { name: self.name, socket: socket.into(), timeout })
    }
}

fn seconds(text: &str) -> Option<Duration> {
    skiff_base::duration::parse_setting(text).filter(|timeout| (1..=3_600_000).contains(&timeout.as_millis()))
}

fn is_pattern(name: &str) -> bool {
    let plain = |text: &str| text.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || b"-.".contains(&c));
    match name.strip_prefix("*.") {
        Some("" | "*") => true,
        Some(group) => plain(group) && !group.starts_with('.'),
        None => !name.is_empty() && plain(name) && !name.starts_with('.'),
    }
}

/// `secrets.` is `secrets`, as `*.` is the core group.
fn without_empty_group(name: &str) -> &str {
    name.strip_suffix('.').filter(|resource| *resource != "*" && !resource.contains('.')).unwrap_or(name)
}

/// Whether `pattern` matches `resource`. Both include the API group.
pub fn matches(pattern: &str, resource: &str) -> bool {
    let group = resource.split_once('.').map_or("", |(_, group)| group);
    match pattern.strip_prefix("*.") {
        Some("*") => true,
        Some(wanted) => wanted == group,
        None => pattern == resource,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(providers: &str) -> String {
        format!(
            "apiVersion: {API_VERSION}\nkind: {KIND}\nresources:\n- resources: [secrets, '*.example.com']\n  providers: {providers}\n"
        )
    }

    #[test]
    fn documented_examples_are_accepted() {
        let secret = BASE64.encode([1; 32]);
        let text = file(&format!(
            "[{{aesgcm: {{keys: [{{name: key1, secret: {secret}}}]}}}}, {{kms: {{apiVersion: v2, name: vault, endpoint: unix:///run/v.sock, timeout: 500ms}}}}, {{secretbox: {{keys: [{{name: a, secret: {secret}}}]}}}}, {{identity: {{}}}}]"
        ));
        let config = Config::parse(&text).unwrap();
        let [entry] = &config.entries[..] else { panic!("{config:?}") };
        assert_eq!(entry.providers[0].keys()[0].name, "aesgcm:key1");
        let plugin = config.plugins().next().unwrap();
        assert_eq!((plugin.socket.as_path(), plugin.timeout), (Path::new("/run/v.sock"), Duration::from_millis(500)));
        assert!(matches!(entry.providers[3], Provider::Identity));
    }

    #[test]
    fn errors_do_not_contain_secrets() {
        let secret = BASE64.encode([1; 31]);
        for (providers, expected_error) in [
            (
                format!("[{{aesgcm: {{keys: [{{name: a, secret: {secret}}}]}}}}]"),
                "31 bytes, expected one of [16, 24, 32]",
            ),
            ("[{aesgcm: {keys: [{name: a, secret: hush!}]}}]".into(), "not base64"),
            ("[{aesgcm: {keys: []}}]".into(), "at least one key"),
            ("[{identity: {}, kms: {name: a, endpoint: 'unix:///a'}}]".into(), "exactly one of"),
            ("[{kms: {apiVersion: v1, name: a, endpoint: 'unix:///a'}}]".into(), "\"v1\", expected v2"),
            ("[{kms: {apiVersion: v2, name: a, endpoint: 'tcp://a'}}]".into(), "unix:///run/kms.sock"),
            ("[]".into(), "one provider"),
            ("hush".into(), "line 5"),
        ] {
            let why = Config::parse(&file(&providers)).unwrap_err();
            assert!(why.contains(expected_error) && !why.contains("hush") && !why.contains(&secret), "{why}");
        }
    }

    #[test]
    fn resource_patterns_match_as_in_kubernetes() {
        let cases = [("secrets", "secrets", true), ("secrets", "secrets.example.com", false), ("*.", "pods", true)];
        for (pattern, resource, expected) in cases {
            assert_eq!(matches(pattern, resource), expected, "{pattern} {resource}");
        }
        assert!(matches("*.apps", "deployments.apps") && !matches("*.apps", "pods") && matches("*.*", "pods"));
    }

    fn with_entries(entries: &[&str]) -> Config {
        let entries =
            entries.iter().map(|resources| format!("\n- {{resources: {resources}, providers: [identity: {{}}]}}"));
        Config::parse(&format!("apiVersion: v1\nkind: EncryptionConfig\nresources:{}", String::from_iter(entries)))
            .unwrap()
    }

    #[test]
    fn the_core_group_may_be_written_with_its_dot() {
        assert_eq!(with_entries(&["[secrets., '*.']"]).entries[0].resources, ["secrets", "*."]);
    }

    #[test]
    fn a_secret_may_end_with_a_line_break() {
        let secret = BASE64.encode([1; 32]);
        assert!(Config::parse(&file(&format!("[aesgcm: {{keys: [{{name: a, secret: \"{secret}\\n\"}}]}}]"))).is_ok());
    }

    #[test]
    fn two_plugins_of_one_name_are_a_warning() {
        let plugin = "{kms: {apiVersion: v2, name: a, endpoint: 'unix:///a'}}";
        let warnings = Config::parse(&file(&format!("[{plugin}, {plugin}]"))).unwrap().warnings();
        assert!(warnings.concat().starts_with("several KMS plugins"), "{warnings:?}");
    }

    #[test]
    fn a_resource_that_has_no_effect_is_a_warning() {
        assert_eq!(with_entries(&["[secrets]", "['*.']", "['*.*']"]).warnings(), [""; 0]);
        assert_eq!(
            with_entries(&["['*.']", "[secrets, events.events.k8s.io]"]).warnings(),
            [
                "\"secrets\" has no effect: the earlier \"*.\" applies",
                "\"events.events.k8s.io\" has no effect: nothing is stored in that group"
            ]
        );
    }
}
