//! The flags that say where a node gets images.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use clap::Args;

use crate::file::{Settings, read_limited};
use crate::shared::{Content, Machine, Values};
use skiff_runtime::images::auth;
use skiff_runtime::images::context::ImageSettings;
use skiff_runtime::registries::{self, Registries};

const REGISTRIES_FLAG: &str = "private-registry";
const REGISTRIES_FILE: &str = "/etc/skiff/registries.yaml";

#[derive(Debug, Args)]
#[command(next_help_heading = "Images")]
pub struct ImageFlags {
    /// Mirrors, rewrites, TLS settings and credentials of registries [default: /etc/skiff/registries.yaml]
    #[arg(long, value_name = "FILE", env = "SKIFF_PRIVATE_REGISTRY")]
    pub private_registry: Option<Content>,
    /// Do not fall back to a registry when its mirrors fail
    #[arg(long, env = "SKIFF_DISABLE_DEFAULT_REGISTRY_ENDPOINT")]
    pub disable_default_registry_endpoint: bool,
    /// Registry of a --pause-image that names none. Imported images also get a name in it
    #[arg(long, value_name = "HOST[:PORT]", env = "SKIFF_SYSTEM_DEFAULT_REGISTRY", value_parser = registry)]
    pub system_default_registry: Option<String>,
    /// Let nodes copy images from each other before they ask a registry
    #[arg(long, env = "SKIFF_EMBEDDED_REGISTRY")]
    pub embedded_registry: bool,
}

impl ImageFlags {
    /// Decides which `registries.yaml` this machine has, if any, and names it in the flags and in `written`.
    ///
    /// A named file that is missing has not been removed from the settings, so it keeps the value that it had `before`.
    pub(crate) fn find_file(
        &mut self,
        runs_containerd: bool,
        before: Option<&Values>,
        written: &mut Settings,
        warnings: &mut Vec<String>,
    ) {
        let is_named = written.remove(REGISTRIES_FLAG).is_some();
        let file = self.private_registry.take().unwrap_or_else(|| Content::File(REGISTRIES_FILE.into()));
        let Some(path) = file.path().filter(|_| runs_containerd) else { return };

        match std::fs::File::open(path).map_err(|error| error.kind()) {
            // A user who may not read the default file cannot run a node either.
            Err(ErrorKind::NotFound | ErrorKind::PermissionDenied) if !is_named => (),
            Err(ErrorKind::NotFound) if !self.disable_default_registry_endpoint => {
                warnings.push(format!("ignoring --private-registry {}: it does not exist", path.display()));
                written.extend(before.map(|before| (REGISTRIES_FLAG.into(), before.get(REGISTRIES_FLAG).to_vec())));
            }
            Ok(_) | Err(_) => {
                written.insert(REGISTRIES_FLAG.into(), vec![path.to_string_lossy().into_owned()]);
                self.private_registry = Some(file);
            }
        }
    }

    pub(crate) fn read(&self, machine: &Machine, warnings: &mut Vec<String>) -> Result<ImageSettings> {
        let file = self.private_registry.as_ref().filter(|_| machine.runs_containerd);
        let mut registries = file.map(|file| self.registries(file, machine, warnings)).transpose()?.unwrap_or_default();
        registries.mirrors_only = self.disable_default_registry_endpoint;
        let default_registry = self.system_default_registry.clone();
        Ok(ImageSettings { registries, default_registry, has_peers: self.embedded_registry })
    }

    fn registries(&self, file: &Content, machine: &Machine, warnings: &mut Vec<String>) -> Result<Registries> {
        let mut content =
            file.open().with_context(|| format!("cannot read {}", file.describe("--private-registry")))?;
        let place = file.path().map_or_else(|| REGISTRIES_FLAG.to_owned(), |path| path.display().to_string());

        content.attached.retain(|path, _| !machine.own_tls_files.contains(path));

        let mut problems = Vec::new();
        let parsed = Registries::parse(&content.text, self.disable_default_registry_endpoint, &mut problems);
        warnings.extend(problems.iter().map(|problem| format!("{place}: {problem}")));
        Ok(parsed.map_err(|problem| anyhow!("{place}: {problem}"))?.with_copies(content.attached))
    }
}

/// Lists the certificates and keys that a machine with the values `own` has itself.
pub(crate) fn own_tls_files(own: &Values) -> Vec<String> {
    let contents = own.get(REGISTRIES_FLAG).iter().filter_map(|value| value.parse::<Content>().ok()?.open().ok());
    contents.flat_map(|content| content.attached.into_keys()).filter(|path| Path::new(path).exists()).collect()
}

/// Reads the certificates and keys that the file of `flag` names, for the nodes that lack them.
pub(crate) fn files_named_in(flag: &str, text: &str) -> BTreeMap<String, String> {
    let parsed = (flag == REGISTRIES_FLAG).then(|| Registries::parse(text, false, &mut Vec::new()));
    // Whoever uses the value reports its mistakes, and a file may exist only on the nodes.
    let registries = parsed.and_then(Result::ok).unwrap_or_default();
    registries.tls_files().filter_map(|path| Some((path.to_owned(), read_limited(Path::new(path)).ok()?))).collect()
}

/// Adds `--system-default-registry` to an image that names no registry.
pub fn in_registry(settings: &ImageSettings, image: String) -> String {
    match &settings.default_registry {
        Some(registry) if auth::split(&image).1 == image => format!("{registry}/{image}"),
        _ => image,
    }
}

fn registry(text: &str) -> Result<String, String> {
    let host = text.trim_end_matches('/').to_ascii_lowercase();
    let is_valid = registries::is_host(&host) && (host.contains(['.', ':']) || host == "localhost");
    is_valid.then_some(host).ok_or_else(|| "expected a host with a dot or a port, such as registry.example:5000".into())
}

#[cfg(test)]
mod tests {
    use super::super::tests::server_of;

    #[test]
    fn the_default_registry_completes_the_pause_image() {
        let pause = |args| {
            let config = server_of(&format!("--system-default-registry r.example {args}")).unwrap();
            config.node.pause_image.map(|image| super::in_registry(&config.shared.images, image))
        };
        assert_eq!(pause("--pause-image team/pause:1").unwrap(), "r.example/team/pause:1");
        assert_eq!(pause("--pause-image other.example/pause").unwrap(), "other.example/pause");
        assert_eq!(pause(""), None);
        assert!(server_of("--system-default-registry https://r.example").is_err());
    }
}
