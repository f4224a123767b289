//! Stops a migration that would read other files than the source's service uses. Those would be leftovers.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use skiff_config::migrate::SourceFlags;
use skiff_host::foreign::ForeignService;
use skiff_migrate::Distribution;
use skiff_migrate::source::Source;

/// No flag has this letter.
const NO_SHORT: char = '\0';

/// Fails if a service names another directory, and `--source-dir` is not set.
pub fn refuse_other_dir(source: &Source, flags: &SourceFlags) -> Result<()> {
    if flags.source_dir.is_some() {
        return Ok(());
    }
    let services = services(source, flags).context("cannot tell the source's directory: set --source-dir")?;
    for service in services {
        // The `-d` of k0s is for debugging.
        let (name, short) = if source.distribution == Distribution::K3s { ("k3s", 'd') } else { ("k0s", NO_SHORT) };
        if let Some(dir) = other_path(source, service.setting("data-dir", short, "K3S_DATA_DIR"), &source.dir) {
            let (file, default) = (service.file.display(), source.dir.display());
            bail!("{file} names another directory than {default}: set --from {name} --source-dir {}", dir.display());
        }
    }
    Ok(())
}

/// Fails if a service names another configuration file or a datastore, and no flag says what to read.
pub fn refuse_other_settings(source: &Source, flags: &SourceFlags) -> Result<()> {
    // With `--source-dir`, the user has answered a service that cannot be read.
    for service in services(source, flags).unwrap_or_default() {
        let file = service.file.display();
        let config = other_path(source, service.setting("config", 'c', "K3S_CONFIG_FILE"), &source.config);
        if let Some(config) = config.filter(|_| flags.source_config.is_none()) {
            bail!("{file} names another configuration file: set --source-config {}", config.display());
        }

        let names_datastore = service.setting("datastore-endpoint", NO_SHORT, "K3S_DATASTORE_ENDPOINT").is_some();
        if names_datastore && flags.datastore_endpoint.is_empty() && flags.datastore_file.is_none() {
            bail!(
                "{file} names a datastore, so a local one is a leftover: set --datastore-endpoint or --datastore-file"
            );
        }
    }
    Ok(())
}

fn services(source: &Source, flags: &SourceFlags) -> Result<Vec<ForeignService>> {
    match source.distribution {
        Distribution::K3s => ForeignService::all(&flags.root, "k3s"),
        Distribution::K0s => ForeignService::all(&flags.root, "k0s"),
        // Its static pods say where the data is.
        Distribution::Kubeadm => Ok(Vec::new()),
    }
}

fn other_path(source: &Source, named: Option<&str>, own: &Path) -> Option<PathBuf> {
    let path = source.path(named?);
    let is_same = path == own || path.canonicalize().is_ok_and(|path| own.canonicalize().is_ok_and(|own| own == path));
    (!is_same).then_some(path)
}
