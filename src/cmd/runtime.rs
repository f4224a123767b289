//! Prepares the machine for a node, and chooses the programs of its container runtime.

use std::path::Path;

use anyhow::Result;

use skiff_base::service::Scope;
use skiff_config::NodeConfig;
use skiff_cri::paths::find_program;
use skiff_runtime::defaults::Defaults;
use skiff_runtime::embedded::{Programs, Usage, prepare_shim};

/// Must be called before anything looks for containerd, runc or nft.
pub async fn prepare(data_dir: &Path, node: &NodeConfig) -> Result<()> {
    let request = skiff_host::machine::runtime_request(data_dir, node);
    let shim = node.kubelet.containerd.shim.clone();
    let prepared = Scope::blocking(move || {
        skiff_host::machine::prepare();
        Defaults::record(&request.data_dir)?;
        let embedded = request.prepare()?;

        let uses_host_runtime = embedded.as_ref().is_none_or(|programs| programs.usage != Usage::All);
        if request.runs_containerd && uses_host_runtime {
            prepare_shim(&request.data_dir, shim.as_ref());
        }
        anyhow::Ok(embedded)
    });
    let embedded = prepared.await?;

    // Before the embedded programs hide those of the host.
    let embedded_nft = embedded.as_ref().map(|programs| programs.dir.join("nft"));
    skiff_network::nft::use_programs(find_program("nft"), embedded_nft).await;
    if let Some(Programs { dir, usage: Usage::All }) = embedded {
        skiff_cri::paths::prefer_programs_in(dir);
    }
    Ok(())
}
