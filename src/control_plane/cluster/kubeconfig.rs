//! The administrator's kubeconfig.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use skiff_base::fs;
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
    /// Writes the kubeconfig with the current certificate of the administrator.
    pub fn write(&self, pki: &Pki) -> Result<()> {
        let text = kubeconfig::render(&self.url, pki.server_ca.pem(), &pki.admin.current().identity());
        if let Some(folder) = self.path.parent() {
            std::fs::create_dir_all(folder).with_context(|| {
                format!("cannot create the directory of --write-kubeconfig {}", self.path.display())
            })?;
        }
        keep_other_clusters(&self.path, &text)?;
        fs::write_atomic(&self.path, text.as_bytes(), self.mode).context("--write-kubeconfig")?;
        let Some(group) = self.group else { return Ok(()) };
        std::os::unix::fs::chown(&self.path, None, Some(group))
            .with_context(|| format!("cannot set --write-kubeconfig-group on {}", self.path.display()))
    }
}

/// `--write-kubeconfig` may name a file with the only credentials for other clusters, such as `~/.kube/config`.
fn keep_other_clusters(path: &Path, own: &str) -> Result<()> {
    let Ok(present) = std::fs::read_to_string(path) else { return Ok(()) };
    if !has_other_cluster(&present, own) {
        return Ok(());
    }

    let mut names = (1..).map(|number| path.with_added_extension(format!("replaced-{number}")));
    let copy = names.find(|name| !name.exists()).context("no name is free")?;
    fs::write_atomic(&copy, present.as_bytes(), 0o600).context("cannot keep a copy of --write-kubeconfig")?;
    tracing::warn!(copy = %copy.display(), "the file of --write-kubeconfig had another cluster; kept a copy");
    Ok(())
}

/// A file with one cluster is skiff's if it has this CA, or differs from `own` only in its address and certificates.
fn has_other_cluster(present: &str, own: &str) -> bool {
    fn form(text: &str) -> impl Iterator<Item = &str> {
        text.lines().filter(|line| !line.contains("server:") && !line.contains("-data:"))
    }

    let authority = own.lines().map(str::trim).find(|line| line.starts_with("certificate-authority-data:"));
    match present.lines().filter(|line| line.contains("server:") || line.contains("\"server\":")).count() {
        0 => false,
        1 => !authority.is_some_and(|line| present.contains(line)) && !form(present).eq(form(own)),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kubeconfig_with_another_cluster_is_copied_before_it_is_replaced() {
        let own = "name: default\n  server: a\n  certificate-authority-data: QQ\n";
        for (present, is_kept) in [
            ("name: default\n  server: b\n  certificate-authority-data: Qg\n".to_owned(), false),
            (format!("{own}namespace: shop\n"), false),
            ("name: work\n  server: b\n".to_owned(), true),
            (format!("{own}name: work\n  server: b\n"), true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join("config"), &present).unwrap();
            keep_other_clusters(&dir.path().join("config"), own).unwrap();
            let copy = std::fs::read_to_string(dir.path().join("config.replaced-1")).ok();
            assert_eq!(copy, is_kept.then_some(present));
        }
    }
}
