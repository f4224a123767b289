//! The settings that a snapshot brings to a new machine: those that its objects and clients depend on.
//!
//! A restore writes them to `server/restored.yaml` in the data directory, and a first start the [ranges](super::ranges)
//! that it has chosen. Flags, variables and configuration files override them.

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::CommandFactory;

use super::commands::Cli;
use super::file::{self, Settings};
use super::merge::find_flag;
use super::{ServerConfig, nth_address};
use skiff_base::fs;

const HEADER: &str = "# Written by skiff from a snapshot or at its first start. Flags, variables and config.yaml override these settings.\n";

pub fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("server/restored.yaml")
}

/// The networks and certificate names of a server, where they are not the defaults.
pub fn settings_of(config: &ServerConfig) -> Settings {
    let network = &config.network;
    let mut settings = Settings::from([
        ("cluster-cidr".into(), texts(&network.cluster_cidrs)),
        ("service-cidr".into(), texts(&network.service_cidrs)),
        (
            "service-node-port-range".into(),
            vec![format!("{}-{}", network.node_ports.start(), network.node_ports.end())],
        ),
        ("cluster-domain".into(), vec![network.cluster_domain.clone()]),
        ("tls-san".into(), config.tls_sans.clone()),
    ]);

    let cli = Cli::command();
    settings.retain(|name, values| {
        let flag = cli.find_subcommand("server").and_then(|server| find_flag(server, name));
        flag.is_some_and(|flag| {
            !flag.get_default_values().iter().map(|value| value.to_string_lossy()).eq(values.clone())
        })
    });

    // These defaults are computed.
    if !network.service_cidrs.iter().map(|cidr| nth_address(cidr, 10)).eq(network.cluster_dns.iter().copied()) {
        settings.insert("cluster-dns".into(), texts(&network.cluster_dns));
    }
    if !network.needs_private_addresses {
        settings.insert("flannel-backend".into(), vec![network.backend.to_string()]);
    }
    settings
}

pub fn read(data_dir: &Path) -> Result<Settings> {
    let path = path(data_dir);
    // Also false for users without access to the directory, who may still run `skiff check`.
    if !path.exists() {
        return Ok(Settings::new());
    }
    file::read(&path, true)
}

pub fn write(data_dir: &Path, settings: &Settings) -> Result<()> {
    if settings.is_empty() {
        return Ok(fs::remove_if_exists(&path(data_dir))?);
    }
    let text = format!("{HEADER}{}", serde_yaml::to_string(settings)?);
    Ok(fs::write_atomic(&path(data_dir), text.as_bytes(), 0o600)?)
}

fn texts(values: &[impl ToString]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::server_of;

    #[test]
    fn restored_settings_apply_unless_they_are_set() {
        assert_eq!(settings_of(&server_of("").unwrap()), Settings::new());

        let lost = "--cluster-cidr 10.1.0.0/16,fd00::/56 --service-cidr 10.2.0.0/16 --cluster-dns 10.2.0.53 \
            --cluster-domain k.test --flannel-backend host-gw --service-node-port-range 80-90 --tls-san k.example";
        let lost = server_of(lost).unwrap();
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("server")).unwrap();
        write(dir.path(), &settings_of(&lost)).unwrap();

        let restored = |args: &str| server_of(&format!("--data-dir {} {args}", dir.path().display())).unwrap();
        assert_eq!(restored("").network, lost.network);
        assert_eq!(restored("").tls_sans, ["k.example"]);
        assert_eq!(restored("--cluster-domain cluster.local").network.cluster_domain, "cluster.local");
    }
}
