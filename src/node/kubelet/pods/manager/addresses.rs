//! Releases the pod addresses whose sandbox the runtime does not have, because it died while creating it.
//!
//! That is a DEL call of skiff's CNI plugin, which removes the interface too. Other plugins are left alone.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::Pods;
use skiff_base::service::Scope;
use skiff_cri::client::CriError;
use skiff_object::{StringMap, Tree, TreePath};

const CONFLIST: &str = "10-skiff.conflist";
const CALLS_TIMEOUT: Duration = Duration::from_secs(10);
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub(super) enum AddressError {
    #[error("cannot list pod sandboxes: {0}")]
    Runtime(#[from] CriError),
    #[error("cannot release the address of a lost sandbox: {0}")]
    Plugin(#[from] io::Error),
}

/// The owner of an address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Attachment {
    sandbox_id: String,
    interface: String,
}

/// What had no sandbox at the last sweep. One sweep proves nothing: the runtime may be finishing a call of the last process.
pub(super) type Suspects = BTreeSet<Attachment>;

impl Pods {
    pub(super) async fn release_addresses(&self, suspects: &mut Suspects) -> Result<(), AddressError> {
        let ctx = &self.ctx;
        let Some(plugin) = plugin_config(&ctx.paths.cni_conf).filter(|_| !ctx.config.has_external_cni) else {
            return Ok(());
        };
        let state_dir = plugin.text("stateDir").to_owned();
        let mut lost = Scope::blocking(move || attachments(state_dir.as_ref())).await;

        // In this order: a sandbox may have its address long before the runtime lists it.
        let may_release = !suspects.is_empty() && tokio::time::timeout(CALLS_TIMEOUT, self.calls_ended()).await.is_ok();
        let sandboxes = ctx.cri.sandboxes(&StringMap::new()).await?;
        lost.retain(|attachment| sandboxes.iter().all(|sandbox| sandbox.id != attachment.sandbox_id));
        let earlier = std::mem::replace(suspects, lost);
        if !may_release {
            return Ok(());
        }

        for attachment in suspects.intersection(&earlier) {
            let deleted = tokio::time::timeout(PLUGIN_TIMEOUT, delete(&ctx.paths.cni_bin, &plugin, attachment)).await;
            deleted.map_err(io::Error::from)??;
            tracing::info!(sandbox = attachment.sandbox_id, "released the address of a lost sandbox");
        }
        Ok(())
    }

    /// Waits for the calls that have begun. With no address left, pods retry so often that there may always be one.
    async fn calls_ended(&self) {
        let workers: Vec<_> = self.lock().values().map(|worker| worker.handle.signals.clone()).collect();
        for signals in workers {
            drop(signals.calls.lock().await);
        }
    }
}

/// What the runtime passes to the plugin; `None` until the network is set up.
fn plugin_config(conf_dir: &Path) -> Option<Tree> {
    let list: Tree = serde_json::from_slice(&std::fs::read(conf_dir.join(CONFLIST)).ok()?).ok()?;
    let mut plugin = list.items("plugins").first()?.clone();
    plugin.set("cniVersion", list.text("cniVersion"));
    Some(plugin)
}

/// Each address is a file with its owner.
fn attachments(state_dir: &Path) -> BTreeSet<Attachment> {
    let read = |entry: std::fs::DirEntry| {
        entry.file_name().to_str()?.parse::<IpAddr>().ok()?;
        let owner = std::fs::read_to_string(entry.path()).ok()?;
        let (id, interface) = owner.split_once(' ')?;
        // The test of the firewall borrows addresses too.
        let is_sandbox = !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_sandbox.then(|| Attachment { sandbox_id: id.to_owned(), interface: interface.to_owned() })
    };
    std::fs::read_dir(state_dir).into_iter().flatten().flatten().filter_map(read).collect()
}

async fn delete(bin_dir: &Path, plugin: &Tree, attachment: &Attachment) -> io::Result<()> {
    let mut command = Command::new(bin_dir.join(plugin.text("type")));
    command.env_clear().env("CNI_COMMAND", "DEL");
    command.env("CNI_CONTAINERID", &attachment.sandbox_id).env("CNI_IFNAME", &attachment.interface);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    if let Some(mut input) = child.stdin.take() {
        input.write_all(plugin.to_string().as_bytes()).await?;
    }

    let output = child.wait_with_output().await?;
    if output.status.success() { Ok(()) } else { Err(io::Error::other(String::from_utf8_lossy(&output.stdout).trim())) }
}

#[cfg(test)]
mod tests {
    use k8s_cri::v1::{ListPodSandboxResponse, PodSandbox};
    use prost::Message;

    use super::*;
    use crate::testing::TestNode;
    use skiff_cri::paths::Paths;
    use skiff_object::tree::json;

    #[test]
    fn only_the_addresses_of_sandboxes_count() {
        let dir = tempfile::tempdir().unwrap();
        let files =
            [("10.0.0.2", "ab12 eth0"), ("fd00::2", "ab12 eth0"), ("10.0.0.3", "probe-1 eth0"), ("last", "cd e")];
        files.iter().for_each(|(name, owner)| std::fs::write(dir.path().join(name), owner).unwrap());
        assert_eq!(
            attachments(dir.path()),
            [Attachment { sandbox_id: "ab12".into(), interface: "eth0".into() }].into()
        );
    }

    /// Installs a CNI plugin that runs `script`, and gives an address to each of the sandboxes `aa` and `bb`.
    fn install_plugin(paths: &Paths, script: &str) {
        let state_dir = paths.kubelet.join("addresses");
        for dir in [&state_dir, &paths.cni_conf, &paths.cni_bin] {
            std::fs::create_dir_all(dir).unwrap();
        }
        std::fs::write(state_dir.join("10.0.0.2"), "aa eth0").unwrap();
        std::fs::write(state_dir.join("10.0.0.3"), "bb eth1").unwrap();
        let list =
            json!({"cniVersion": "1.0.0", "plugins": [{"type": "plugin", "stateDir": state_dir.to_str().unwrap()}]});
        std::fs::write(paths.cni_conf.join(CONFLIST), list.to_string()).unwrap();

        // A file that this process has written may still be open in the child of another test, and could not be run.
        std::fs::write(paths.cni_bin.join("text"), format!("#!/bin/sh\n{script}\n")).unwrap();
        let mut install = std::process::Command::new("install");
        assert!(install.args(["text", "plugin"]).current_dir(&paths.cni_bin).status().unwrap().success());
    }

    #[tokio::test]
    async fn the_address_of_a_lost_sandbox_is_released_at_the_second_sweep() {
        let node = TestNode::new(Vec::new(), |method, _| {
            let items = vec![PodSandbox { id: "aa".into(), ..PodSandbox::default() }];
            Ok(if method == "ListPodSandbox" { ListPodSandboxResponse { items }.encode_to_vec() } else { Vec::new() })
        });
        let node = node.await;
        let pods = Pods::new(&node.scope, node.ctx.clone());
        let calls = node.ctx.paths.cni_bin.join("plugin.log");
        install_plugin(&node.ctx.paths, r#"echo "$CNI_COMMAND $CNI_CONTAINERID $CNI_IFNAME $(cat)" >>"$0.log""#);

        let mut suspects = Suspects::default();
        pods.release_addresses(&mut suspects).await.unwrap();
        assert!(!calls.exists());

        pods.release_addresses(&mut suspects).await.unwrap();
        let config = plugin_config(&node.ctx.paths.cni_conf).unwrap();
        assert_eq!(config.text("cniVersion"), "1.0.0");
        assert_eq!(std::fs::read_to_string(calls).unwrap(), format!("DEL bb eth1 {config}\n"));

        install_plugin(&node.ctx.paths, "cat >/dev/null; echo no lock; exit 1");
        let error = pods.release_addresses(&mut suspects).await.unwrap_err();
        assert_eq!(error.to_string(), "cannot release the address of a lost sandbox: no lock");
    }
}
