//! `registries.yaml` in the format of k3s: mirrors, rewrites, TLS and credentials.
//!
//! The containerd of k3s is patched for rewrites. With a stock containerd, the kubelet pulls the rewritten name from an
//! alias registry that has only the mirror's endpoints, and renames the image.

mod copies;
mod file;
pub(crate) mod hosts;

use std::collections::BTreeMap;
use std::fmt;

use regex_automata::meta::Regex;

use super::images::reference::{DEFAULT_REGISTRY, Reference};

/// Stands for all registries without an entry of their own.
const WILDCARD: &str = "*";
/// Ends the names of alias registries.
pub const ALIAS_DOMAIN: &str = ".skiff.invalid";
/// The host that serves [`DEFAULT_REGISTRY`].
const DEFAULT_HOST: &str = "registry-1.docker.io";

#[derive(Clone, Default)]
pub struct Registries {
    mirrors: BTreeMap<String, Mirror>,
    /// By the host that is contacted.
    configs: BTreeMap<String, HostConfig>,
    /// Do not fall back to a registry that has mirrors.
    pub mirrors_only: bool,
    /// The content of the certificates and keys that `configs` names, by their paths.
    copies: BTreeMap<String, String>,
}

#[derive(Clone, Default)]
struct Mirror {
    endpoint: Vec<Endpoint>,
    /// Patterns and replacements, in the order of the file.
    rewrite: Vec<(Regex, String)>,
}

#[derive(Clone)]
struct Endpoint {
    is_tls: bool,
    host: String,
    path: String,
}

#[derive(Clone, Default)]
struct HostConfig {
    auth: Option<Auth>,
    tls: Option<Tls>,
}

#[derive(Clone, Default)]
struct Auth {
    username: Option<String>,
    password: Option<String>,
    auth: Option<String>,
    identity_token: Option<String>,
}

#[derive(Clone, Default)]
struct Tls {
    ca_file: String,
    cert_file: String,
    key_file: String,
    insecure_skip_verify: bool,
}

impl Registries {
    /// The name to pull `image` by, if a rewrite matches it.
    pub(crate) fn rewrite(&self, image: &Reference) -> Option<Reference> {
        let (index, mirror) = self.mirror(&image.registry).filter(|(_, mirror)| !mirror.endpoint.is_empty())?;
        let old = Some(image.repository.as_str()).filter(|name| name.is_ascii())?;
        let (pattern, replacement) = mirror.rewrite.iter().find(|(pattern, _)| pattern.is_match(old))?;
        let (mut repository, mut end) = (String::new(), 0);
        for captures in pattern.captures_iter(old) {
            let found = captures.get_match()?;
            repository.push_str(&old[end..found.start()]);
            captures.interpolate_string_into(old, replacement, &mut repository);
            end = found.end();
        }
        repository.push_str(&old[end..]);
        Some(Reference { registry: alias(index), repository, version: image.version.clone() })
    }

    /// Whether nodes share the images of `registry`: those under `mirrors`, or all if there are none.
    pub(crate) fn is_shared(&self, registry: &str) -> bool {
        !registry.ends_with(ALIAS_DOMAIN) && (self.mirrors.is_empty() || self.mirror(registry).is_some())
    }

    fn mirror(&self, registry: &str) -> Option<(usize, &Mirror)> {
        let find = |name: &str| Some((self.mirrors.keys().position(|key| key == name)?, self.mirrors.get(name)?));
        find(registry).or_else(|| find(WILDCARD))
    }

    fn config(&self, host: &str) -> Option<&HostConfig> {
        self.configs.get(contacted(host)).or_else(|| self.configs.get(WILDCARD))
    }
}

/// Omits the credentials.
impl fmt::Debug for Registries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registries").field("mirrors", &self.mirrors.keys()).finish_non_exhaustive()
    }
}

impl TryFrom<String> for Endpoint {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text.contains('@') {
            return Err("an address contains credentials: move them to `configs`".into());
        }
        let (scheme, rest) = text.trim().split_once("://").unwrap_or(("", text.trim()));
        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (scheme, host) = (scheme.to_ascii_lowercase(), host.to_ascii_lowercase());
        if !is_host(&host) || !["", "http", "https"].contains(&scheme.as_str()) {
            return Err(format!("invalid address {text:?}: expected HOST[:PORT] or https://HOST[:PORT][/PATH]"));
        }
        let is_local = ["localhost:", "127.0.0.1:", "[::1]:"].iter().any(|local| host.starts_with(local));
        let is_tls = if scheme.is_empty() { !is_local || host.ends_with(":443") } else { scheme == "https" };
        let path = Some(path.trim_end_matches('/')).filter(|path| !path.is_empty()).unwrap_or("/v2");
        Ok(Self { is_tls, host: contacted(&host).into(), path: path.into() })
    }
}

/// Whether `text` is `HOST[:PORT]`, and so also safe as the name of a directory.
pub fn is_host(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '[')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:[]".contains(c))
}

fn host_of(key: String) -> Result<String, String> {
    if key == WILDCARD { Ok(key) } else { Endpoint::try_from(key).map(|endpoint| endpoint.host) }
}

fn contacted(host: &str) -> &str {
    if host.trim_start_matches("index.") == DEFAULT_REGISTRY { DEFAULT_HOST } else { host }
}

/// The alias registry of a mirror. Its name is never resolved.
fn alias(index: usize) -> String {
    format!("mirror-{index}{ALIAS_DOMAIN}")
}

#[cfg(test)]
mod tests;
