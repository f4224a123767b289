//! Keeps [`Sandboxes`] up to date, and in a file for the next process.
//!
//! The file is beside the gate's socket: a reboot ends both it and the sandboxes.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::timeout;

use super::gate::StartingPod;
use super::sandboxes::{Declared, Sandboxes};
use super::{Config, Sources};
use crate::cni;
use skiff_base::error::ErrorChain;
use skiff_base::fs::write_atomic;
use skiff_client::Snapshot;
use skiff_client::outage::log_failure;
use skiff_object::kind::{NAMESPACE, NETWORK_POLICY, POD};
use skiff_object::{Options, Status};

/// New pods wait meanwhile.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
/// For each pass, so that a slow link makes progress.
const CONFIRMED_NAMESPACES_MAX: usize = 4;

pub struct Tracker {
    pub sandboxes: Sandboxes,
    /// The pods that have come to the gate since the last read.
    pub starting: Vec<StartingPod>,
    node: String,
    state_dir: PathBuf,
    file: PathBuf,
}

impl Tracker {
    pub fn open(config: &Config) -> Self {
        let file = config.socket.with_extension("json");
        // Without a record, a sandbox is recognized by its address, or else closed.
        let saved = std::fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self {
            sandboxes: saved.unwrap_or_default(),
            starting: Vec::new(),
            node: config.node.clone(),
            state_dir: config.state_dir.clone(),
            file,
        }
    }

    pub fn read_allocations(&mut self) -> io::Result<()> {
        let allocations = cni::allocations(&self.state_dir)?;
        self.sandboxes.set_allocations(allocations, &std::mem::take(&mut self.starting));
        Ok(())
    }

    /// Ends the isolation of the sandboxes in `namespaces`, as far as a server confirms that.
    pub async fn release(&mut self, sources: &Sources, namespaces: &BTreeSet<String>) {
        let answer = timeout(CONFIRM_TIMEOUT, ask_server(sources, &self.node, namespaces)).await;
        match answer {
            Ok(Ok(snap)) => self.sandboxes.release(&Declared { pods: snap.pods_on_node(&self.node), cluster: &snap }),
            Ok(Err(status)) => log_failure(&status, format_args!("cannot confirm the end of a network policy")),
            Err(_) => tracing::debug!("timed out confirming the end of a network policy"),
        }
    }

    /// After a failure, the next call tries again.
    pub fn save(&mut self) {
        if !self.sandboxes.is_unsaved {
            return;
        }
        let bytes = serde_json::to_vec(&self.sandboxes).expect("all keys are strings");
        match write_atomic(&self.file, &bytes, 0o600) {
            Ok(()) => self.sandboxes.is_unsaved = false,
            Err(error) => tracing::warn!(error = %ErrorChain(&error), "cannot save the network policies of pods"),
        }
    }
}

/// Reads the policies first: whatever has removed one together with its pods then shows in the later answers.
async fn ask_server(sources: &Sources, node: &str, namespaces: &BTreeSet<String>) -> Result<Snapshot, Status> {
    let cluster = sources.cluster.client();
    let mut objects = Vec::new();
    for name in namespaces.iter().take(CONFIRMED_NAMESPACES_MAX) {
        objects.extend(cluster.list(&NETWORK_POLICY, name, from_server(String::new())).await?.items);
        objects.extend(cluster.list(&NAMESPACE, "", from_server(format!("metadata.name={name}"))).await?.items);
    }
    objects.extend(sources.own.client().list(&POD, "", from_server(format!("spec.nodeName={node}"))).await?.items);
    Ok(Snapshot::of(objects, sources.own.now()))
}

/// A list with a limit never comes from the offline copy.
fn from_server(field_selector: String) -> Options {
    Options { field_selector, limit: Some(i64::from(i32::MAX)), ..Options::default() }
}
