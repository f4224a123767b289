//! Keeps [`Sandboxes`] up to date, and in a file for the next process.
//!
//! The file is beside the gate's socket: a reboot ends both it and the sandboxes.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::time::{sleep, timeout};

use super::gate::StartingPod;
use super::sandboxes::Sandboxes;
use super::{Config, RETRY, Sources};
use crate::cni;
use skiff_base::error::ErrorChain;
use skiff_base::fs::write_atomic;
use skiff_client::Snapshot;
use skiff_client::outage::log_failure;
use skiff_object::kind::{NAMESPACE, NETWORK_POLICY, POD};
use skiff_object::{Options, Status};

const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
/// For each question, so that a slow link makes progress.
const CONFIRMED_NAMESPACES_MAX: usize = 4;

pub struct Tracker {
    pub sandboxes: Sandboxes,
    /// The pods that have come to the gate since the last read.
    pub starting: Vec<StartingPod>,
    state_dir: PathBuf,
    file: PathBuf,
}

impl Tracker {
    pub fn open(config: &Config) -> Self {
        let file = config.socket.with_extension("json");
        // Without a record, a sandbox is recognized by its address, or else closed.
        let saved = std::fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self { sandboxes: saved.unwrap_or_default(), starting: Vec::new(), state_dir: config.state_dir.clone(), file }
    }

    pub fn read_allocations(&mut self) -> io::Result<()> {
        let allocations = cni::allocations(&self.state_dir)?;
        self.sandboxes.set_allocations(allocations, &std::mem::take(&mut self.starting));
        Ok(())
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

/// What a server says of the policies in `namespaces` and of the node's pods, again and again.
pub fn answers(sources: &Sources, node: &str, namespaces: &BTreeSet<String>) -> BoxStream<'static, Snapshot> {
    if namespaces.is_empty() {
        return stream::empty().boxed();
    }

    let questions = stream::repeat((sources.clone(), node.to_owned(), namespaces.clone())).enumerate();
    Box::pin(questions.filter_map(|(round, (sources, node, namespaces))| async move {
        if round > 0 {
            sleep(RETRY).await;
        }
        match timeout(CONFIRM_TIMEOUT, ask_server(&sources, &node, &namespaces)).await {
            Ok(Ok(snap)) => return Some(snap),
            Ok(Err(status)) => log_failure(&status, format_args!("cannot confirm the end of a network policy")),
            Err(_) => tracing::debug!("timed out confirming the end of a network policy"),
        }
        None
    }))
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::future::BoxFuture;
    use tokio::time::Instant;

    use super::*;
    use skiff_base::clock::ManualClock;
    use skiff_base::service::Scope;
    use skiff_client::{Backend, Cache, Client, WatchStream};
    use skiff_object::{Answer, Call, List, Reply, User};

    struct SilentUntil(Instant);

    impl Backend for SilentUntil {
        fn call(&self, _: Call) -> BoxFuture<'_, Result<Answer, Status>> {
            Box::pin(async {
                sleep(if Instant::now() < self.0 { Duration::MAX } else { Duration::from_secs(2) }).await;
                Ok(Answer { reply: Reply::List(List::default()), warnings: Vec::new() })
            })
        }

        fn watch(&self, _: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_question_outlasts_silence_and_interruptions() {
        let scope = Scope::root("test");
        let back_at = Instant::now() + 2 * CONFIRM_TIMEOUT;
        let client = Client::new(Arc::new(SilentUntil(back_at)), User::named("u", &[]), "test");
        let cache = Cache::start(&scope, client, ManualClock::starting_at(0), Vec::new());
        let sources = Sources { own: cache.clone(), cluster: cache, follows_pods_on_demand: false };
        assert!(answers(&sources, "n", &BTreeSet::new()).next().await.is_none());

        let mut answers = answers(&sources, "n", &["shop".to_owned()].into());
        while timeout(Duration::from_secs(1), answers.next()).await.map(Option::unwrap).is_err() {
            assert!(Instant::now() < back_at + 2 * CONFIRM_TIMEOUT, "no answer");
        }
        assert!(Instant::now() > back_at);
    }
}
