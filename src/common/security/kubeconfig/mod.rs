//! Kubeconfig files: the one reader for kubectl, the other commands and webhooks.

pub mod files;
mod plugin;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};

use super::{Identity, SecurityError, tls};
use files::File;
use skiff_base::error::ErrorChain;
use skiff_base::escape::encode;
use skiff_base::text;
use skiff_object::tree::{Tree, TreePath, json};
use skiff_transport::{Connector, ProxyError, Route};

pub use plugin::Stdin;

/// A kubeconfig for `server`, a URL, with embedded certificates.
pub fn render(server: &str, authority_pem: &str, identity: &Identity) -> String {
    let (authority, certificate, key) =
        (BASE64.encode(authority_pem), BASE64.encode(&identity.certificate), BASE64.encode(&identity.key));
    format!(
        "apiVersion: v1
kind: Config
clusters:
- name: default
  cluster:
    server: {server}
    certificate-authority-data: {authority}
users:
- name: default
  user:
    client-certificate-data: {certificate}
    client-key-data: {key}
contexts:
- name: default
  context:
    cluster: default
    user: default
current-context: default
"
    )
}

/// Server and credentials of a kubeconfig's current context, or of its first cluster and user.
#[derive(Clone, Default)]
pub struct Kubeconfig {
    pub server: String,
    /// CA certificates in PEM; `None` uses those of the system.
    pub authorities: Option<String>,
    pub identity: Option<Identity>,
    pub token: Option<String>,
    /// All settings, under `cluster` and `user`.
    pub context: Tree,
}

/// Why a kubeconfig cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KubeconfigError {
    #[error("unable to read {field} {}", path.display())]
    Read { field: &'static str, path: PathBuf, source: std::io::Error },
    #[error("invalid YAML: {0}")]
    Yaml(String),
    #[error("{0}-data is not base64 of a PEM file")]
    Data(&'static str),
    #[error("{0}")]
    Invalid(&'static str),
    #[error("getting credentials: {0}")]
    Plugin(String),
    #[error(transparent)]
    Proxy(#[from] ProxyError),
    #[error(transparent)]
    Tls(#[from] SecurityError),
}

impl std::fmt::Debug for Kubeconfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Kubeconfig").field("server", &self.server).finish_non_exhaustive()
    }
}

impl Kubeconfig {
    /// Parses a kubeconfig. Relative paths in it start at `folder`. The error is shown to the user.
    pub fn parse(text: &str, folder: Option<&Path>) -> Result<Self, String> {
        let file = File::parse(folder.unwrap_or(Path::new("")).join("kubeconfig"), text);
        file.and_then(|file| Self::current(&[file])).map_err(|error| ErrorChain(&error).to_string())
    }

    /// Reads a file, or those that exist of a list as in `$KUBECONFIG`.
    pub fn read(path: &Path) -> Result<Self, KubeconfigError> {
        let mut paths: Vec<PathBuf> = std::env::split_paths(path).filter(|path| path.is_file()).collect();
        if paths.is_empty() || path.exists() {
            paths = vec![path.into()];
        }
        let files = paths.iter().map(|path| File::parse(path.clone(), &read_file("kubeconfig", path)?));
        Self::current(&files.collect::<Result<Vec<_>, _>>()?)
    }

    fn current(files: &[File]) -> Result<Self, KubeconfigError> {
        let config = files::merge(files.iter().map(File::resolved));
        let current = scalar(&config["current-context"]);
        // Among several clusters, a guess could send a command or credentials to the wrong one.
        let takes_first = current.is_empty() || config.items("clusters").len() == 1;
        let named = |kind: &str, name: String| {
            let mut entries = config.items(&format!("{kind}s")).iter();
            let found = entries.find(|entry| name.is_empty() && takes_first || scalar(&entry["name"]) == name);
            found.map_or(Tree::Null, |entry| entry[kind].clone())
        };

        let context = named("context", current);
        let cluster = named("cluster", scalar(&context["cluster"]));
        if cluster.text("server").is_empty() {
            return Err(KubeconfigError::Invalid("current-context names no cluster with a server"));
        }
        Self::of(&cluster, &named("user", scalar(&context["user"])))
    }

    /// Loads the certificates of a cluster and a user.
    pub fn of(cluster: &Tree, user: &Tree) -> Result<Self, KubeconfigError> {
        const NO_KEY: &str = "client-key-data or client-key must be specified to use a client certificate";
        let identity = match (pem(user, "client-certificate")?, pem(user, "client-key")?) {
            (Some(certificate), Some(key)) => Some(Identity { certificate, key }),
            (Some(_), None) => return Err(KubeconfigError::Invalid(NO_KEY)),
            (None, _) => None,
        };
        Ok(Self {
            server: cluster.text("server").into(),
            authorities: pem(cluster, "certificate-authority")?,
            identity,
            token: non_empty(&user["token"]),
            context: json!({"cluster": cluster, "user": user}),
        })
    }

    /// The exec plugin that [`Self::login`] runs. All other credentials have precedence.
    pub fn plugin(&self) -> Option<&str> {
        let is_needed = self.identity.is_none()
            && self.token.is_none()
            && ["user.tokenFile", "user.username"].iter().all(|field| self.context.text(field).is_empty());
        (is_needed && self.context.has("user.exec")).then(|| self.context.text("user.exec.command"))
    }

    /// Whether [`Self::login`] has anything to add.
    pub fn needs_login(&self) -> bool {
        self.plugin().is_some() || self.token.is_none() && !self.context.text("user.tokenFile").is_empty()
    }

    /// A copy with the current credentials of the token file or the exec plugin. It blocks while the plugin runs.
    pub fn login(&self, stdin: Stdin) -> Result<Self, KubeconfigError> {
        let mut current = self.clone();
        if self.plugin().is_some() {
            let status = plugin::credential(&self.context, stdin).map_err(KubeconfigError::Plugin)?;
            let certificate = status.text("clientCertificateData").into();
            current.identity = non_empty(&status["clientKeyData"]).map(|key| Identity { certificate, key });
            current.token = non_empty(&status["token"]);
        } else if self.needs_login() {
            current.token = Some(read_file("tokenFile", self.context.text("user.tokenFile").as_ref())?.trim().into());
        }
        Ok(current)
    }

    /// Makes the next login run the plugin again, after the server has refused its credentials.
    pub fn logout(&self) {
        plugin::cache().remove(&self.context);
    }

    /// Connects to the server, through `proxy-url` or else by `route`.
    pub fn connector(&self, route: Route) -> Result<Connector, KubeconfigError> {
        let cluster = &self.context["cluster"];
        let address = self.server.parse().ok().and_then(|url: Uri| url.into_parts().authority);
        let address = address.ok_or(KubeconfigError::Invalid("invalid server URL"))?;
        let identity = self.identity.as_ref();
        let tls = match &self.authorities {
            _ if self.is_plain() => None,
            Some(pem) => Some(tls::client_config(pem, identity)?),
            None if cluster["insecure-skip-tls-verify"] == true => Some(tls::unverified_client_config(identity)?),
            None => Some(tls::client_config(&tls::system_roots()?, identity)?),
        };

        let proxy = non_empty(&cluster["proxy-url"]).map(|url| url.parse()).transpose()?;
        Ok(Connector {
            route: proxy.map_or(route, Route::Through),
            server_name: non_empty(&cluster["tls-server-name"]),
            ..Connector::external(&address, tls.map(Arc::new))
        })
    }

    /// The headers that authenticate and impersonate.
    pub fn headers(&self) -> Result<HeaderMap, KubeconfigError> {
        let user = &self.context["user"];
        let authorization = match (&self.token, user.text("username")) {
            // Like client-go, never send credentials without TLS.
            _ if self.is_plain() => String::new(),
            (Some(token), _) if !token.is_empty() => format!("Bearer {token}"),
            (_, "") => String::new(),
            (_, name) => format!("Basic {}", BASE64.encode(format!("{name}:{}", user.text("password")))),
        };
        let mut all = vec![
            ("authorization".to_owned(), authorization),
            ("impersonate-user".into(), scalar(&user["as"])),
            ("impersonate-uid".into(), scalar(&user["as-uid"])),
        ];
        all.extend(user.items("as-groups").iter().map(|group| ("impersonate-group".into(), scalar(group))));
        for (key, values) in user.map("as-user-extra").into_iter().flatten() {
            let name = format!("impersonate-extra-{}", encode(key, ""));
            all.extend(values.as_array().into_iter().flatten().map(|value| (name.clone(), scalar(value))));
        }

        let headers = all.into_iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| {
            let mut value = HeaderValue::from_bytes(value.as_bytes()).ok()?;
            value.set_sensitive(true);
            Some((HeaderName::try_from(name).ok()?, value))
        });
        headers
            .collect::<Option<_>>()
            .ok_or(KubeconfigError::Invalid("invalid token or user: it has a control character"))
    }

    fn is_plain(&self) -> bool {
        self.server.starts_with("http://")
    }
}

/// As text, also if YAML has read it as a number.
fn scalar(value: &Tree) -> String {
    if value.is_null() { String::new() } else { value.as_str().map_or_else(|| value.to_string(), String::from) }
}

fn non_empty(value: &Tree) -> Option<String> {
    Some(scalar(value)).filter(|text| !text.is_empty())
}

/// Decodes `FIELD-data`, or reads the file in `FIELD`.
fn pem(entry: &Tree, field: &'static str) -> Result<Option<String>, KubeconfigError> {
    match (entry.text(&format!("{field}-data")), entry.text(field)) {
        ("", "") => Ok(None),
        ("", path) => read_file(field, path.as_ref()).map(Some),
        (data, _) => {
            let bytes = BASE64.decode(data.replace(['\n', '\r'], "")).or(Err(KubeconfigError::Data(field)))?;
            text::decode_file(&bytes).map(Some).or(Err(KubeconfigError::Data(field)))
        }
    }
}

fn read_file(field: &'static str, path: &Path) -> Result<String, KubeconfigError> {
    text::read(path).map_err(|source| KubeconfigError::Read { field, path: path.into(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_written_kubeconfig_can_be_read() {
        let identity = Identity { certificate: "CERT".into(), key: "KEY".into() };
        let read = Kubeconfig::parse(&render("https://h:1/x", "CA", &identity), None).unwrap();
        assert_eq!((read.server.as_str(), read.authorities.as_deref()), ("https://h:1/x", Some("CA")));
        assert_eq!(read.identity.unwrap().key, "KEY");
        assert!(!format!("{:?}", Kubeconfig::parse(&render("s", "CA", &identity), None)).contains("KEY"));
    }

    #[test]
    fn the_current_context_selects_server_and_user() {
        let text = "
clusters: [{name: a, cluster: {server: 'https://a'}}, {name: b, cluster: {server: 'https://b'}}]
users: [{name: u, user: {token: t}}]
contexts: [{name: c, context: {cluster: b, user: u}}]
current-context: c";
        let read = Kubeconfig::parse(text, None).unwrap();
        assert_eq!((read.server.as_str(), read.token.as_deref()), ("https://b", Some("t")));
        assert!(Kubeconfig::parse("{}", None).unwrap_err().contains("no cluster"));

        let changed = |from: &str, to: &str| Kubeconfig::parse(&text.replace(from, to), None);
        assert!(changed("current-context: c", "current-context: deleted").unwrap_err().contains("no cluster"));
        assert_eq!(changed(", user: u}", "}").unwrap().token, None);
        assert_eq!(changed(": b,", ": no,").unwrap().server, "https://b");
    }

    fn authorization(config: &Kubeconfig) -> HeaderValue {
        config.login(Stdin::Unavailable("closed")).unwrap().headers().unwrap()["authorization"].clone()
    }

    #[test]
    fn a_plugin_runs_again_after_expiry_or_refusal() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let issue = |token: &str, year: u32| {
            let status = format!("status: {{token: {token}, expirationTimestamp: '{year}-01-01T00:00:00Z'}}");
            std::fs::write(&file, status).unwrap();
        };
        let user = json!({"exec": {"command": "cat", "args": [file.path().to_str()]}});
        let config = Kubeconfig::of(&json!({"server": "https://a"}), &user).unwrap();

        issue("expired", 2000);
        assert_eq!(authorization(&config), "Bearer expired");
        issue("valid", 2200);
        assert_eq!(authorization(&config), "Bearer valid");
        issue("next", 2200);
        assert_eq!(authorization(&config), "Bearer valid");
        config.logout();
        assert_eq!(authorization(&config), "Bearer next");
    }

    #[test]
    fn a_rotated_token_file_is_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let text = "{clusters: [{cluster: {server: 'https://a'}}], users: [{user: {tokenFile: token}}]}";
        let config = Kubeconfig::parse(text, Some(dir.path())).unwrap();
        for token in ["first", "second"] {
            std::fs::write(dir.path().join("token"), format!("{token}\r\n")).unwrap();
            assert_eq!(authorization(&config), format!("Bearer {token}"));
        }
    }
}
