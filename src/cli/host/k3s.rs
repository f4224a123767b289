//! The variables and files of k3s, which an installation accepts on a machine that has no skiff of its own making.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::environment::{EnvironmentFile, K3S_MARKER};
use super::layout::{ETC_DIR, entries, file_name};
use super::options::{Options, Switch};
use super::ownership::OLDER_LIST;
use super::say;
use skiff_base::fs::write_atomic;
use skiff_config::DATA_DIR;
use skiff_config::host::Locations;

pub(crate) const K3S_DIR: &str = "/etc/rancher/k3s";
/// `INSTALL_K3S_KEY` stands for `SKIFF_INSTALL_KEY`.
const OF_INSTALLER: [&str; 7] =
    ["EXEC", "BIN_DIR", "SYSTEMD_DIR", "SKIP_START", "SKIP_ENABLE", "SKIP_DOWNLOAD", "SYMLINK"];
/// `K3S_KEY` stands for `SKIFF_KEY`.
const OF_SERVICE: [&str; 13] = [
    "URL",
    "TOKEN",
    "TOKEN_FILE",
    "AGENT_TOKEN",
    "AGENT_TOKEN_FILE",
    "NODE_NAME",
    "CONFIG_FILE",
    "RESOLV_CONF",
    "SYSTEM_DEFAULT_REGISTRY",
    "DATASTORE_ENDPOINT",
    "DATASTORE_CAFILE",
    "DATASTORE_CERTFILE",
    "DATASTORE_KEYFILE",
];
const RENAMED: [(&str, &str); 2] =
    [("SKIFF_WRITE_KUBECONFIG", "K3S_KUBECONFIG_OUTPUT"), ("SKIFF_WRITE_KUBECONFIG_MODE", "K3S_KUBECONFIG_MODE")];

/// Copies of k3s's files. They are removed again unless the installation keeps them.
#[derive(Default)]
pub struct Copies(Vec<PathBuf>);

/// Sets variables that are not set from those of k3s, except over an installation that was made without them.
/// Returns whether it has set any.
pub fn adopt_variables(options: &mut Options) -> Result<bool> {
    if options.is_on(Switch::SkipK3s) {
        return Ok(false);
    }
    for file in entries(Path::new(ETC_DIR)).iter().filter(|file| file_name(file).ends_with(".env")) {
        if !EnvironmentFile::read(file)?.has_marker(K3S_MARKER) {
            return Ok(false);
        }
    }

    let of_installer = OF_INSTALLER.map(|key| (format!("SKIFF_INSTALL_{key}"), format!("INSTALL_K3S_{key}")));
    let of_service = OF_SERVICE.map(|key| (format!("SKIFF_{key}"), format!("K3S_{key}")));
    let renamed = RENAMED.map(|(ours, theirs)| (ours.to_owned(), theirs.to_owned()));

    let mut has_adopted = false;
    for (ours, theirs) in of_installer.into_iter().chain(of_service).chain(renamed) {
        let value = options.variables.get(&theirs).filter(|value| !value.is_empty()).cloned();
        if let Some(value) = value.filter(|_| !options.variables.contains_key(&ours)) {
            say(format!("using {theirs} as {ours}"));
            options.variables.insert(ours, value);
            has_adopted = true;
        }
    }
    Ok(has_adopted)
}

/// Whether to take over the configuration of k3s: only on a machine that has no trace of skiff.
pub fn adopts_files(options: &Options, locations: &Locations) -> bool {
    // Users fill the folder of images before they install.
    let is_unused = |dir: &Path| {
        let all = [entries(dir), entries(&dir.join("agent"))].concat();
        all.iter().all(|entry| ["agent", "images", OLDER_LIST].contains(&&*file_name(entry)))
    };
    let is_new = [Path::new(ETC_DIR), &locations.data_dir, Path::new(DATA_DIR)].into_iter().all(is_unused);
    is_new && !options.is_on(Switch::SkipK3s) && Path::new(K3S_DIR).is_dir() && locations.config_file.is_none()
}

impl Copies {
    /// Copies the files, since uninstalling k3s deletes them.
    pub fn make() -> Result<Self> {
        let dir = Path::new(K3S_DIR);
        let files =
            [vec![dir.join("config.yaml")], entries(&dir.join("config.yaml.d")), vec![dir.join("registries.yaml")]];

        let mut copies = Self::default();
        for file in files.concat().iter().filter(|file| file.is_file()) {
            let text = skiff_base::text::read(file).with_context(|| format!("cannot read {}", file.display()))?;
            let copy = Path::new(ETC_DIR).join(file.strip_prefix(dir)?);
            fs::create_dir_all(copy.with_file_name("")).with_context(|| format!("cannot create {ETC_DIR}"))?;
            write_atomic(&copy, without_data_dir(&text).as_bytes(), 0o600)?;
            say(format!("copied {} to {}", file.display(), copy.display()));
            copies.0.push(copy);
        }
        Ok(copies)
    }

    pub fn keep(mut self) {
        self.0.clear();
    }
}

impl Drop for Copies {
    fn drop(&mut self) {
        for copy in &self.0 {
            // The installation has failed, and reports that. A directory goes only if it is empty.
            let _ = fs::remove_file(copy);
            let _ = fs::remove_dir(copy.with_file_name(""));
            let _ = fs::remove_dir(ETC_DIR);
        }
    }
}

/// skiff cannot share the data directory of k3s.
fn without_data_dir(config: &str) -> String {
    let comment_out = |line: &str| {
        let key = line.split_once(':').map(|(key, _)| key.trim_end().trim_matches(['"', '\'']));
        if key == Some("data-dir") { format!("# {line}") } else { line.to_owned() }
    };
    config.split_inclusive('\n').map(comment_out).collect()
}
