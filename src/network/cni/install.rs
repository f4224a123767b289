//! Installs the CNI configuration and the plugin's symbolic links.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;

use super::config::{self, Network};

const CONFLIST: &str = "10-skiff.conflist";

/// The MTU in the network list, which may be from before a reboot.
pub fn installed_mtu(conf_dir: &Path) -> Option<u32> {
    let list: serde_json::Value = serde_json::from_slice(&fs::read(conf_dir.join(CONFLIST)).ok()?).ok()?;
    list["plugins"][0]["mtu"].as_u64()?.try_into().ok()
}

/// Links `binary` into `bin_dir` under the plugins' names and writes the network list into `conf_dir`.
///
/// Idempotent. Unchanged files are not rewritten, because containerd reloads on every change in the directory.
pub fn install(binary: &Path, bin_dir: &Path, conf_dir: &Path, network: &Network) -> io::Result<()> {
    fs::create_dir_all(bin_dir)?;
    fs::create_dir_all(conf_dir)?;
    for name in [super::PLUGIN, super::LOOPBACK] {
        let link = bin_dir.join(name);
        if fs::read_link(&link).ok().as_deref() != Some(binary) {
            let fresh = bin_dir.join(format!(".{name}"));
            let _ = fs::remove_file(&fresh);
            symlink(binary, &fresh)?;
            fs::rename(&fresh, &link)?;
        }
    }
    let wanted = config::conflist(network).to_string();
    let path = conf_dir.join(CONFLIST);
    if fs::read_to_string(&path).ok().as_deref() != Some(&wanted) {
        let fresh = conf_dir.join(".10-skiff.conflist");
        fs::write(&fresh, wanted)?;
        fs::rename(&fresh, &path)?;
    }
    Ok(())
}
