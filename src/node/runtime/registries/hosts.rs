//! Turns [`Registries`] into containerd's `hosts.toml` files and credentials.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{DEFAULT_HOST, DEFAULT_REGISTRY, Endpoint, Registries, WILDCARD, alias, contacted};
use crate::containerd::config::quoted;
use skiff_base::fs::{self, FileError};

const HEADER: &str = "# Written by skiff from registries.yaml; changes made here are lost.\n";

impl Registries {
    /// Updates containerd's `certs.d`. Files that skiff did not write are kept.
    pub(crate) fn write_hosts(&self, dir: &Path) -> Result<(), FileError> {
        let files = self.write_copies(dir)?.hosts_files();
        let is_ours = |file: &Path| std::fs::read(file).is_ok_and(|text| text.starts_with(HEADER.as_bytes()));
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            let file = entry.path().join("hosts.toml");
            if is_ours(&file) && !files.contains_key(&*entry.file_name().to_string_lossy()) {
                fs::remove_if_exists(&file)?;
                // An empty directory would hide `_default`.
                let _ = std::fs::remove_dir(entry.path());
            }
        }
        for (name, text) in files {
            let file = dir.join(&name).join("hosts.toml");
            if file.exists() && !is_ours(&file) {
                tracing::warn!("{} overrides registries.yaml; remove it to apply that", file.display());
                continue;
            }
            // A restart must work on a full disk.
            let text = format!("{HEADER}{text}");
            if fs::read_if_exists(&file)?.as_ref() != Some(&text) {
                fs::private_dir(&dir.join(name))?;
                fs::write_atomic(&file, text.as_bytes(), 0o600)?;
            }
        }
        Ok(())
    }

    /// Tables for containerd's `config.toml`. Credentials for `*` go only to hosts that the file names.
    pub fn credentials(&self) -> String {
        let endpoints = self.mirrors.values().flat_map(|mirror| &mirror.endpoint).map(|endpoint| &endpoint.host);
        let hosts = endpoints.chain(self.configs.keys()).chain(self.mirrors.keys()).map(|host| contacted(host));
        let mut text = String::new();
        for host in hosts.filter(|host| *host != WILDCARD).collect::<BTreeSet<_>>() {
            let Some(auth) = self.config(host).and_then(|config| config.auth.as_ref()) else { continue };
            text += &format!("\n[plugins.\"io.containerd.grpc.v1.cri\".registry.configs.{}.auth]\n", quoted(host));
            let values = [&auth.username, &auth.password, &auth.auth, &auth.identity_token];
            for (key, value) in ["username", "password", "auth", "identitytoken"].iter().zip(values) {
                text.extend(value.iter().map(|value| format!("  {key} = {}\n", quoted(value))));
            }
        }
        text
    }

    /// The content of `hosts.toml` by directory.
    pub(super) fn hosts_files(&self) -> BTreeMap<String, String> {
        let mut files = BTreeMap::new();
        for name in self.mirrors.keys().chain(self.configs.keys()) {
            let registry = if name == DEFAULT_HOST { DEFAULT_REGISTRY } else { name };
            let endpoints = self.mirror(registry).map_or(&[][..], |(_, mirror)| &mirror.endpoint);
            let dir = if registry == WILDCARD { "_default" } else { registry };
            files.insert(dir.to_owned(), self.hosts_file(registry, endpoints, self.mirrors_only));
        }
        for (index, (name, mirror)) in self.mirrors.iter().enumerate().filter(|(_, (_, one))| !one.rewrite.is_empty()) {
            files.insert(alias(index), self.hosts_file(name, &mirror.endpoint, true));
        }
        files
    }

    /// containerd tries each `host` in order and then `server`, which is the registry itself unless it is set.
    fn hosts_file(&self, registry: &str, endpoints: &[Endpoint], mirrors_only: bool) -> String {
        let (mut text, hosts) = match endpoints.split_last().filter(|_| mirrors_only) {
            Some((last, others)) => (format!("server = {}\n{}", url(last), self.options(last)), others),
            None => (self.tls(registry), endpoints),
        };
        // containerd 1.6 requires the table even if it is empty.
        text += "[host]\n";
        let mut seen = BTreeSet::new();
        for endpoint in hosts.iter().filter(|endpoint| seen.insert(url(endpoint))) {
            text += &format!("[host.{}]\n{}", url(endpoint), self.options(endpoint));
        }
        text
    }

    fn options(&self, endpoint: &Endpoint) -> String {
        let tls = if endpoint.is_tls { self.tls(&endpoint.host) } else { String::new() };
        format!("capabilities = [\"pull\", \"resolve\"]\noverride_path = true\n{tls}")
    }

    fn tls(&self, host: &str) -> String {
        let Some(tls) = self.config(host).and_then(|config| config.tls.as_ref()) else { return String::new() };
        let key = if tls.key_file.is_empty() { &tls.cert_file } else { &tls.key_file };
        let lines = [
            (!tls.ca_file.is_empty()).then(|| format!("ca = {}\n", quoted(&tls.ca_file))),
            (!tls.cert_file.is_empty()).then(|| format!("client = [[{}, {}]]\n", quoted(&tls.cert_file), quoted(key))),
            tls.insecure_skip_verify.then(|| "skip_verify = true\n".into()),
        ];
        lines.into_iter().flatten().collect()
    }
}

fn url(endpoint: &Endpoint) -> String {
    quoted(format!("{}://{}{}", if endpoint.is_tls { "https" } else { "http" }, endpoint.host, endpoint.path))
}
