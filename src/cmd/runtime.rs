//! Prepares the machine for a node, and chooses the programs of its container runtime.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Result;

use skiff_base::service::Scope;
use skiff_config::NodeConfig;
use skiff_cri::paths::find_program;
use skiff_kubelet::defaults::Defaults;
use skiff_kubelet::embedded::{Programs, Request, Usage};

/// What upstream's kube-proxy requires too.
const NFT_VERSION_MIN: [u32; 3] = [1, 0, 1];

pub fn request(data_dir: &Path, node: &NodeConfig) -> Request {
    Request {
        data_dir: data_dir.to_owned(),
        source: node.runtime_source,
        runs_containerd: node.runtime_endpoint.is_none(),
    }
}

/// Must be called before anything looks for containerd, runc or nft.
pub async fn prepare(data_dir: &Path, node: &NodeConfig) -> Result<()> {
    let request = request(data_dir, node);
    let prepared = Scope::blocking(move || {
        skiff_host::machine::prepare();
        Defaults::record(&request.data_dir)?;
        anyhow::Ok(request.prepare()?)
    });

    if let Some(Programs { dir, usage }) = prepared.await? {
        skiff_network::nft::use_programs(Scope::blocking(nft_of_host).await, dir.join("nft"));
        if usage == Usage::All {
            skiff_cri::paths::prefer_programs_in(dir);
        }
    }
    Ok(())
}

/// The host's nft, if it is fit for skiff's rules.
fn nft_of_host() -> Option<PathBuf> {
    let program = find_program("nft")?;
    let output_of = |args: &[&str]| {
        let output = Command::new(&program).args(args).stdin(Stdio::null()).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    };

    // The listing fails in a build without JSON, and if a later version has made a set already.
    let is_fit = output_of(&["--version"]).is_some_and(|text| is_recent_nft(&text))
        && output_of(&["--json", "--terse", "list", "sets"]).is_some();
    if !is_fit {
        tracing::warn!(
            program = %program.display(),
            "the host's nft is too old, lacks JSON or cannot read the rules: using the embedded one, whose rules may crash it; \
             upgrade nftables, or reboot if those are of an earlier start"
        );
    }
    is_fit.then_some(program)
}

/// `text` is what `nft --version` prints.
fn is_recent_nft(text: &str) -> bool {
    let version = text.strip_prefix("nftables v").and_then(|rest| rest.split_whitespace().next()).unwrap_or_default();
    version.split('.').map_while(|number| number.parse::<u32>().ok()).ge(NFT_VERSION_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_nft_is_taken_from_the_host() {
        for version in ["1.0.1", "1.0.6 (Lester Gooch #5)\n", "1.0.6.1", "1.0.10", "1.1.3", "2.0"] {
            assert!(is_recent_nft(&format!("nftables v{version}")), "{version}");
        }
        for text in ["nftables v0.9.8 (E.D.S.)", "nftables v1.0.0", "nftables v", "BusyBox v1.37.0", ""] {
            assert!(!is_recent_nft(text), "{text}");
        }
    }
}
