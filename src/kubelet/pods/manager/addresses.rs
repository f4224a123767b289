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
use crate::cri::CriError;
use skiff_base::service::Scope;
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
    use super::*;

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
}
