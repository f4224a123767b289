//! A node's own problems, which it publishes in an annotation of its Node.
//!
//! The condition `HostProblem` has room for only one reason, and servers see neither the disk nor the certificates of an agent.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::process::Process;
use super::report::{MachineRole, NODE_HEALTH, Published};
use super::{machine, problems};
use skiff_base::problems::Problems;
use skiff_base::service::Scope;
use skiff_client::{Cache, Client};
use skiff_ingress::node::FailedPorts;
use skiff_kubelet::missing_directories::MissingDirectories;
use skiff_object::kind::NODE;
use skiff_object::tree::json;
use skiff_object::{Status, Tree};

const LOOK_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The status shows fewer problems of volumes than this.
const DIRECTORIES_MAX: usize = 50;

pub struct NodeHealth {
    pub process: Process,
    pub cache: Arc<Cache>,
    pub client: Client,
    pub problems: Problems,
    pub missing_directories: MissingDirectories,
    /// This is `None` without the built-in ingress. A change comes with one of `problems`.
    pub failed_ports: Option<watch::Receiver<FailedPorts>>,
}

impl NodeHealth {
    pub fn start(self, scope: &Scope) {
        scope.supervise_with("node health", self, |health| Box::pin(health.run()));
    }

    async fn run(&self) {
        let mut changes = self.problems.subscribe();
        let mut directories = self.missing_directories.subscribe();
        loop {
            let published = self.publish().await;
            let pause = published.map_or(RETRY_PAUSE, |()| LOOK_INTERVAL);
            tokio::select! {
                () = tokio::time::sleep(pause) => (),
                _ = changes.changed() => (),
                _ = directories.changed() => (),
            }
        }
    }

    async fn publish(&self) -> Result<(), Status> {
        let name = &self.process.name;
        let key = NODE.key("", name);
        let node = self.cache.until(|snap| snap.object(&key).cloned()).await;

        let of_components = self.problems.all().into_iter();
        let mut problems =
            Vec::from_iter(of_components.map(|(reason, message)| problems::of_host(name, reason, &message)));
        if self.process.role == MachineRole::Agent {
            let process = self.process.clone();
            let now = self.cache.now();
            let of_files = Scope::blocking(move || machine::report(&process, true, now)).await.problems;
            // A server has these in its own report.
            let of_process = problems::of_components();
            problems.extend(of_files.into_iter().chain(of_process).map(|problem| problem.on("node", name)));
        }

        let closed_ports = self.failed_ports.iter().flat_map(|ports| ports.borrow().clone().into_keys()).collect();
        let missing = BTreeSet::from_iter(self.missing_directories.subscribe().borrow().clone());
        let is_healthy = problems.is_empty() && missing.is_empty();
        let missing_directories = missing.into_iter().take(DIRECTORIES_MAX).collect();
        let published =
            Published { version: self.process.version.clone(), problems, closed_ports, missing_directories };

        let text = serde_json::to_string(&published).ok().filter(|_| !is_healthy);
        if node.meta().annotation(NODE_HEALTH) == text.as_deref() {
            return Ok(());
        }
        let value = text.map_or(Tree::Null, Tree::from);
        let patch = json!({"metadata": {"annotations": {NODE_HEALTH: value}}});
        self.client.patch_quietly(&NODE, &key, "", &patch).await?;

        // The next look must not compare with the Node from before this write.
        let is_seen =
            self.cache.until(|snap| snap.object(&key).filter(|it| it.revision() != node.revision()).map(drop));
        let _ = tokio::time::timeout(RETRY_PAUSE, is_seen).await;
        Ok(())
    }
}
