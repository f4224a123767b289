//! The annotations of ingress-nginx for authentication. If one cannot be applied, requests get status 503.

use std::collections::HashMap;
use std::sync::Arc;

use http::{HeaderName, Method, StatusCode, Uri};

use super::super::auth::{Auth, BasicAuth, ExternalAuth};
use super::super::htpasswd;
use super::super::rule::{Filter, Protocol, Source};
use super::super::settings::{Annotations, Parsed, list, string};
use super::super::template::Template;
use super::super::trust::Authorities;
use super::references::decode;
use super::{Problem, Translator};
use skiff_object::kind::SECRET;
use skiff_object::{ObjectRef, TreePath};

const URL: &str = "an http or https URL with known variables, such as $host and $request_uri";
/// The longest name in DNS, with its final dot.
const HOST_BYTES_MAX: usize = 254;

pub struct AuthOptions {
    is_basic: bool,
    secret: Option<String>,
    secret_type: SecretType,
    realm: String,
    url: Option<AuthUrl>,
    method: Method,
    sign_in: Option<Arc<Template>>,
    return_parameter: Arc<str>,
    response_headers: Arc<[HeaderName]>,
}

/// Where a Secret has its users.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum SecretType {
    /// In an htpasswd file under the key `auth`.
    File,
    /// Its keys are user names.
    Map,
    /// In an htpasswd file under its only key, or as one user in a Secret of the type `kubernetes.io/basic-auth`.
    Traefik,
}

/// The content of a Secret, which all Ingresses that name it share.
#[derive(Clone)]
pub struct Users {
    hashes: Arc<HashMap<String, String>>,
    has_unsupported: bool,
}

struct AuthUrl {
    protocol: Protocol,
    /// A name, `$host` or `$http_host`.
    host: String,
    port: Option<u16>,
    target: Arc<Template>,
}

impl AuthOptions {
    pub(crate) fn is_required(&self) -> bool {
        self.is_basic || self.secret.is_some() || self.url.is_some()
    }

    pub fn read(from: &mut Annotations<'_>) -> Self {
        let basic = |text: &str| text.eq_ignore_ascii_case("basic").then_some(()).ok_or("basic");
        let method = |text: &str| text.to_ascii_uppercase().parse().map_err(|_| "an HTTP method");
        let names = |text: &str| list(text).map(|name| name.parse().map_err(|_| "a list of header names")).collect();
        Self {
            is_basic: from.take("auth-type", basic).is_some(),
            secret: from.take("auth-secret", string),
            secret_type: from.take("auth-secret-type", secret_type).unwrap_or(SecretType::File),
            realm: from.take("auth-realm", string).unwrap_or_default(),
            url: from.take("auth-url", auth_url),
            method: from.take("auth-method", method).unwrap_or(Method::GET),
            sign_in: from.take("auth-signin", template),
            return_parameter: from.take("auth-signin-redirect-param", string).map_or_else(|| "rd".into(), Arc::from),
            response_headers: from.take("auth-response-headers", names).unwrap_or_default(),
        }
    }
}

impl Translator<'_> {
    /// The filter for basic authentication, which is the same for all hosts of an Ingress.
    pub(super) fn password_filter(&mut self, source: &Source, options: &AuthOptions) -> Option<Filter> {
        let auth = (options.is_basic || options.secret.is_some()).then(|| self.basic_auth(source, options))?;
        Some(self.auth_filter(source, auth))
    }

    /// The filter for external authentication in the rule with this host.
    pub(super) fn auth_url_filter(&mut self, source: &Source, options: &AuthOptions, host: &str) -> Option<Filter> {
        let auth = self.external_auth(source, options.url.as_ref()?, options, host);
        Some(self.auth_filter(source, auth))
    }

    fn auth_filter(&mut self, source: &Source, auth: Result<Auth, String>) -> Filter {
        match auth {
            Ok(auth) => Filter::Auth(Arc::new(auth)),
            Err(why) => {
                self.warn(source, Problem("InvalidAuthentication", format!("{why}; all requests get status 503")));
                Filter::Respond(StatusCode::SERVICE_UNAVAILABLE)
            }
        }
    }

    fn basic_auth(&mut self, source: &Source, options: &AuthOptions) -> Result<Auth, String> {
        let name = options.secret.as_deref().ok_or("auth-type needs auth-secret")?;
        let (namespace, name) = name.split_once('/').unwrap_or((source.namespace(), name));
        if namespace != source.namespace() {
            return Err("auth-secret must be in the namespace of the Ingress".into());
        }

        self.password_file(source, name, options.secret_type, &options.realm).map(Auth::Basic)
    }

    pub(super) fn password_file(
        &mut self,
        source: &Source,
        name: &str,
        secret_type: SecretType,
        realm: &str,
    ) -> Result<BasicAuth, String> {
        let namespace = source.namespace();
        let invalid = |why| format!("Secret {namespace}/{name}: {why}");
        let secret = self.load(&SECRET, namespace, name).map_err(invalid)?;
        let id = (secret.key().clone(), secret.revision(), secret_type);
        let users = self.memo.users.get(id, || read_users(&secret, secret_type)).map_err(invalid)?;
        if users.has_unsupported {
            let message = invalid("some users cannot sign in: their hashes are not supported; use htpasswd -B");
            self.warn(source, Problem("InvalidAuthentication", message));
        }

        let challenge = format!("Basic realm=\"{}\"", realm.replace('\\', "\\\\").replace('"', "\\\""));
        let challenge = challenge.try_into().map_err(|_| "the realm must be a single line")?;
        Ok(BasicAuth { challenge, namespace: namespace.into(), users: users.hashes })
    }

    fn external_auth(
        &mut self,
        source: &Source,
        url: &AuthUrl,
        options: &AuthOptions,
        host: &str,
    ) -> Result<Auth, String> {
        // Clients must not choose the service that admits them.
        let name = if matches!(url.host.as_str(), "$host" | "$http_host") { host } else { &url.host };
        if name.is_empty() || name.contains(['$', '*']) {
            return Err("the host in auth-url must be fixed, or $host in a rule with an exact host".into());
        }

        let port = url.port.unwrap_or(if url.protocol == Protocol::Https { 443 } else { 80 });
        let upstream = self.host_upstream(source, name, port, Some(url.protocol), Authorities::System);
        let authority = url.port.map_or_else(|| name.to_owned(), |port| format!("{name}:{port}"));
        Ok(Auth::External(Box::new(ExternalAuth {
            upstream: upstream.map_err(|Problem(_, why)| format!("auth-url: {why}"))?,
            method: options.method.clone(),
            authority: authority.try_into().map_err(|_| format!("auth-url must be {URL}"))?,
            target: url.target.clone(),
            sign_in: options.sign_in.clone(),
            return_parameter: options.return_parameter.clone(),
            response_headers: options.response_headers.clone(),
        })))
    }
}

fn read_users(secret: &ObjectRef, secret_type: SecretType) -> Result<Users, &'static str> {
    let tree = secret.tree();
    let mut hashes: HashMap<String, String> = match secret_type {
        SecretType::File => {
            htpasswd::parse(&tree.at("data.auth").and_then(decode).ok_or("the key auth is missing")?).rev().collect()
        }
        SecretType::Traefik if tree.text("type") == "kubernetes.io/basic-auth" => {
            let [user, password] = ["data.username", "data.password"].map(|key| tree.at(key).and_then(decode));
            let (user, password) = user.zip(password).ok_or("username or password is missing")?;
            [(user, format!("{{PLAIN}}{password}"))].into()
        }
        SecretType::Traefik => {
            let only = tree.map("data").filter(|data| data.len() == 1).and_then(|data| data.values().next());
            htpasswd::parse(&only.and_then(decode).ok_or("it must have exactly one key")?).collect()
        }
        SecretType::Map => {
            let entries = tree.map("data").into_iter().flatten();
            entries.filter_map(|(user, hash)| Some((user.to_string(), decode(hash)?.trim().to_owned()))).collect()
        }
    };
    let listed = hashes.len();
    if listed == 0 {
        return Err("it has no users");
    }

    hashes.retain(|_, hash| htpasswd::is_supported(hash));
    hashes.shrink_to_fit();
    Ok(Users { has_unsupported: hashes.len() < listed, hashes: Arc::new(hashes) })
}

fn auth_url(text: &str) -> Parsed<AuthUrl> {
    let url: Uri = text.parse().map_err(|_| URL)?;
    let protocol = match url.scheme_str() {
        Some("http") => Protocol::Http,
        Some("https") => Protocol::Https,
        _ => return Err(URL),
    };

    let host = url.host().filter(|host| host.len() <= HOST_BYTES_MAX).ok_or(URL)?.to_owned();
    let target = url.query().map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path()));
    let target = template(&target)?;
    Ok(AuthUrl { protocol, host, port: url.port_u16(), target })
}

fn template(text: &str) -> Parsed<Arc<Template>> {
    Template::parse(text).filter(|template| !template.has_groups()).map(Arc::new).ok_or(URL)
}

fn secret_type(text: &str) -> Parsed<SecretType> {
    match text.to_ascii_lowercase().as_str() {
        "auth-file" => Ok(SecretType::File),
        "auth-map" => Ok(SecretType::Map),
        _ => Err("auth-file or auth-map"),
    }
}
