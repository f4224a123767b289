//! The administrator's kubeconfig.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Context, Result};

use skiff_base::fs;
use skiff_config::ServerConfig;
use skiff_security::kubeconfig;
use skiff_security::pki::Pki;

/// Path and contents of the kubeconfig.
#[derive(Clone)]
pub struct Kubeconfig {
    pub path: PathBuf,
    pub mode: u32,
    pub group: Option<u32>,
    /// URL of the server.
    pub url: String,
}

impl Kubeconfig {
    pub fn of(config: &ServerConfig) -> Self {
        let ip = if config.bind_address.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { config.bind_address };
        let url = format!("https://{}", SocketAddr::new(ip, config.port));
        Self { path: config.kubeconfig.clone(), mode: config.kubeconfig_mode, group: config.kubeconfig_group, url }
    }

    /// Writes the kubeconfig with the current certificate of the administrator.
    pub fn write(&self, pki: &Pki) -> Result<()> {
        let text = kubeconfig::render(&self.url, pki.server_ca.pem(), &pki.admin.current().identity());
        if let Some(folder) = self.path.parent() {
            std::fs::create_dir_all(folder).with_context(|| {
                format!("cannot create the directory of --write-kubeconfig {}", self.path.display())
            })?;
        }
        fs::write_atomic(&self.path, text.as_bytes(), self.mode).context("--write-kubeconfig")?;
        let Some(group) = self.group else { return Ok(()) };
        std::os::unix::fs::chown(&self.path, None, Some(group))
            .with_context(|| format!("cannot set --write-kubeconfig-group on {}", self.path.display()))
    }
}
