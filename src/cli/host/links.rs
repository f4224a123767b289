//! The links `kubectl`, `crictl` and `ctr` beside the binary. No file of somebody else is ever replaced or removed.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use super::init::is_in_path;
use super::layout::Layout;
use super::options::Linking;
use skiff_runtime::embedded::Payload;

const TOOLS: [&str; 3] = ["kubectl", "crictl", "ctr"];
/// Linked by the installer of an older bundle.
const BUNDLED: [&str; 4] = ["containerd", "containerd-shim-runc-v2", "runc", "nft"];

/// Links the tools that the machine lacks and the installed version has, and unlinks those that it does not have.
pub fn update(layout: &Layout, linking: Linking) -> Result<()> {
    for tool in TOOLS {
        let link = layout.bin_dir.join(tool);
        let is_wanted = match linking {
            Linking::IfMissing => !is_in_path(tool),
            Linking::Skip => false,
            Linking::Force => true,
        };

        let changed = match provides(&layout.binary(), tool) {
            true if is_wanted && link.symlink_metadata().is_err() => symlink("skiff", &link),
            false if is_own(&link) => fs::remove_file(&link),
            _ => Ok(()),
        };
        changed.with_context(|| format!("cannot change the link {}", link.display()))?;
    }
    Ok(())
}

pub fn remove(layout: &Layout) -> Result<()> {
    for link in TOOLS.iter().chain(&BUNDLED).map(|name| layout.bin_dir.join(name)).filter(|link| is_own(link)) {
        skiff_base::fs::remove_if_exists(&link)?;
    }
    Ok(())
}

fn provides(binary: &Path, tool: &str) -> bool {
    // That `ctr` runs only once a node has unpacked it.
    if tool == "ctr" && matches!(Payload::find(binary), Ok(Some(_))) {
        return true;
    }
    let mut help = Command::new(binary);
    help.args([tool, "--help"]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    help.status().is_ok_and(|status| status.success())
}

fn is_own(link: &Path) -> bool {
    fs::read_link(link).is_ok_and(|target| target == Path::new("skiff") || target.starts_with(".skiff"))
}
