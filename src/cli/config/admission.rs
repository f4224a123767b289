//! Flags for admission control.

use std::path::PathBuf;

use anyhow::{Result, anyhow, bail};
use clap::Args;

use skiff_apiserver::admission::Config;

#[derive(Debug, Args)]
#[command(next_help_heading = "Admission")]
pub struct AdmissionFlags {
    /// Admission plugins to add to the defaults: AlwaysPullImages, DenyServiceExternalIPs, ImagePolicyWebhook
    #[arg(long, value_name = "NAME", env = "SKIFF_ENABLE_ADMISSION_PLUGINS", value_delimiter = ',')]
    enable_admission_plugins: Vec<String>,
    /// Admission plugins to remove from the defaults
    #[arg(long, value_name = "NAME", env = "SKIFF_DISABLE_ADMISSION_PLUGINS", value_delimiter = ',')]
    disable_admission_plugins: Vec<String>,
    /// AdmissionConfiguration (apiserver.config.k8s.io/v1) for PodSecurity and ImagePolicyWebhook
    #[arg(long, value_name = "FILE", env = "SKIFF_ADMISSION_CONTROL_CONFIG_FILE")]
    admission_control_config_file: Option<PathBuf>,
}

impl AdmissionFlags {
    pub fn read(&self, warnings: &mut Vec<String>) -> Result<Config> {
        let (enabled, disabled) = (names(&self.enable_admission_plugins), names(&self.disable_admission_plugins));
        if let Some(name) = enabled.iter().find(|name| disabled.contains(name)) {
            bail!("{name} is in both --enable-admission-plugins and --disable-admission-plugins");
        }
        let mut config = Config::default();
        for (verb, names, is_enabled) in [("enable", enabled, true), ("disable", disabled, false)] {
            for name in names {
                let invalid = |why| anyhow!("invalid value '{name}' for '--{verb}-admission-plugins': {why}");
                warnings.extend(config.switch(name, is_enabled).map_err(invalid)?);
            }
        }
        if let Some(file) = &self.admission_control_config_file {
            let invalid = |why| anyhow!("--admission-control-config-file {}: {why}", file.display());
            warnings.extend(config.load(file).map_err(invalid)?);
        }
        config.check().map_err(|why| anyhow!(why))?;
        Ok(config)
    }
}

fn names(values: &[String]) -> Vec<&str> {
    values.iter().map(|name| name.trim()).filter(|name| !name.is_empty()).collect()
}
