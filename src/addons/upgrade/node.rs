//! Answers the upgrade requests in this machine's Node object.

use std::path::PathBuf;
use std::sync::Arc;

use super::UpgradeCommand;
use super::request::{Annotation, Phase, Request, Response};
use super::version::Version;
use skiff_base::service::Scope;
use skiff_client::{Cache, Client};
use skiff_object::kind::NODE;
use skiff_object::{PatchKind, Status};

#[derive(Clone)]
pub struct NodeUpgrader {
    pub node: String,
    pub command: UpgradeCommand,
    /// Holds the output and result of the command.
    pub dir: PathBuf,
    pub cache: Arc<Cache>,
    pub client: Client,
}

impl NodeUpgrader {
    pub fn start(self, scope: &Scope) {
        scope.supervise("node upgrades", move || self.clone().run());
    }

    async fn run(self) -> Result<(), Status> {
        let mut changes = self.cache.subscribe(&[&NODE]);
        loop {
            let own = changes.next().await.into_iter().find(|(key, _)| key.name() == self.node);
            let Some(node) = own.and_then(|(_, change)| change.after) else { continue };
            let Some(request) = Request::of(node.meta()).filter(|it| it.response(node.meta()).is_none()) else {
                continue;
            };
            let step = match request.phase {
                Phase::Download => "download",
                Phase::Install => "install",
                Phase::Drain | Phase::Delay => continue,
            };
            let error = self.execute(step, &request).await.err();
            if let Some(error) = &error {
                tracing::warn!(version = %request.version, error, "cannot {step} the release");
            }
            let patch = Response { id: request.id(), error }.patch();
            let written = self.client.patch(&NODE, node.key(), "", PatchKind::Merge, &patch).await?;
            self.cache.reached(&NODE.resource(), written.revision()).await;
        }
    }

    async fn execute(&self, step: &str, request: &Request) -> Result<(), String> {
        // Old releases with known flaws have valid signatures too, and others than the controller may write to a Node.
        if Version::parse(skiff_base::version::VERSION).is_some_and(|running| request.version < running) {
            return Err(format!(
                "refusing to downgrade from {}: use install.sh on the machine",
                skiff_base::version::VERSION
            ));
        }
        self.command.run_once(&self.dir, &request.id(), [step, &request.version.to_string()]).await
    }
}
