//! Which admission plugins run, and the `apiserver.config.k8s.io` AdmissionConfiguration.

use std::path::Path;

use super::{ClusterDns, image_policy, pod_security};
use crate::strict::Shape::{self, Any, Guard, List, Map, Text};
use crate::strict::{self, Document};
use skiff_base::text;
use skiff_object::tree::{Tree, TreePath};

const KIND: &str = "AdmissionConfiguration";
/// The first version of the file, which upstream still reads.
const LEGACY_VERSION: &str = "apiserver.k8s.io/v1alpha1";
const FILE: Shape = Map(&[("apiVersion", Text), ("kind", Text), ("plugins", Guard(&List(&PLUGIN)))]);
const PLUGIN: Shape = Map(&[("name", Guard(&Text)), ("path", Guard(&Text)), ("configuration", Any)]);

const OFF_BY_DEFAULT: &[&str] = &["AlwaysPullImages", "DenyServiceExternalIPs"];

/// Settings of admission control.
#[derive(Clone, Debug)]
pub struct Config {
    pub(super) disabled: Vec<&'static str>,
    pub(super) pod_security: pod_security::Config,
    pub(super) reviews_images: bool,
    pub(super) image_policy: Option<image_policy::Settings>,
    pub(super) cluster_dns: ClusterDns,
    pub(super) toleration_seconds: super::TolerationSeconds,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            disabled: OFF_BY_DEFAULT.to_vec(),
            pod_security: pod_security::Config::default(),
            reviews_images: false,
            image_policy: None,
            cluster_dns: ClusterDns::External,
            toleration_seconds: Default::default(),
        }
    }
}

impl Config {
    pub fn with_toleration_seconds(self, toleration_seconds: super::TolerationSeconds) -> Self {
        Self { toleration_seconds, ..self }
    }

    pub fn with_cluster_dns(self, cluster_dns: ClusterDns) -> Self {
        Self { cluster_dns, ..self }
    }

    /// Fails if an enabled plugin lacks its configuration: it would admit everything.
    pub fn check(&self) -> Result<(), String> {
        if self.reviews_images && self.image_policy.is_none() {
            let name = image_policy::NAME;
            return Err(format!(
                "{name} is enabled: name its webhook in --admission-control-config-file, or remove the plugin"
            ));
        }
        Ok(())
    }

    /// Reads an AdmissionConfiguration, after the plugins were switched. Returns a warning for each entry that has no effect.
    pub fn load(&mut self, file: &Path) -> Result<Vec<String>, String> {
        let mut document = Document::decode(&text::read(file).map_err(|error| error.to_string())?, &FILE)?;
        let version = document.tree.text("apiVersion").to_owned();
        if (version.as_str(), document.tree.text("kind")) != (LEGACY_VERSION, KIND) {
            document.check_kind(KIND)?;
        }

        let plugins = document.tree.items("plugins").to_vec();
        let has_effect = |name: &str| name == "PodSecurity" || (name == image_policy::NAME && self.reviews_images);
        for (index, _) in plugins.iter().enumerate().filter(|(_, plugin)| !has_effect(plugin.text("name"))) {
            document.tolerate(&format!("plugins[{index}].configuration"));
        }
        let (_, mut warnings) = document.accept()?;
        if version != LEGACY_VERSION && !version.ends_with("/v1") {
            warnings.push(format!("Kubernetes has no {KIND} of {version}: write {}/v1", strict::GROUP));
        }

        let mut is_configured = false;
        for plugin in &plugins {
            match plugin.text("name") {
                "PodSecurity" if is_configured => {
                    warnings.push("ignoring a further configuration of PodSecurity: the first one applies".into());
                }
                "PodSecurity" => {
                    let config = settings_of(plugin, file).and_then(|tree| pod_security::Config::parse(&tree));
                    self.pod_security = config.map_err(|why| format!("PodSecurity: {why}"))?;
                    warnings.extend(self.pod_security.warnings());
                    is_configured = true;
                }
                name @ image_policy::NAME if self.reviews_images && self.image_policy.is_none() => {
                    let settings = settings_of(plugin, file).and_then(|tree| image_policy::Settings::read(&tree));
                    self.image_policy = Some(settings.map_err(|why| format!("{name}: {why}"))?);
                }
                name @ image_policy::NAME => {
                    warnings.push(format!("ignoring a configuration of {name}: it is not enabled, or an earlier one applies"));
                }
                name => warnings.push(format!(
                    "ignoring the configuration of admission plugin {name:?}: only PodSecurity and ImagePolicyWebhook can be configured"
                )),
            }
        }
        Ok(warnings)
    }
}

/// The settings in a plugin's entry, or in the file that it names relative to `file`.
fn settings_of(plugin: &Tree, file: &Path) -> Result<Tree, String> {
    let inline = plugin.at("configuration");
    if inline.is_some() || plugin.text("path").is_empty() {
        return Ok(inline.cloned().unwrap_or_default());
    }
    let path = file.with_file_name(plugin.text("path"));
    let text = text::read(&path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let (tree, _repeated) =
        Document::decode(&text, &Any).and_then(Document::accept).map_err(|why| format!("{}: {why}", path.display()))?;
    Ok(tree)
}

#[cfg(test)]
#[path = "config_tests.rs"]
mod tests;
