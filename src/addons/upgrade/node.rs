//! Answers the upgrade requests in this machine's Node object.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::command::{self, UpgradeCommand};
use super::request::{Annotation, DOWNLOAD_TIMED_OUT, Phase, Request, Response};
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
            let result = tokio::select! {
                result = self.execute(step, &request) => result,
                why = self.until_unwanted(&request), if request.phase == Phase::Download => {
                    // Otherwise it would use the link, and keep every later request waiting.
                    command::end(&self.dir, &request.id()).await;
                    let Some(why) = why else { continue };
                    Err(why.to_owned())
                }
            };
            let error = result.err();
            if let Some(error) = &error {
                tracing::warn!(version = %request.version, error, "cannot {step} the release");
            }
            let patch = Response { id: request.id(), error }.patch();
            let written = self.client.patch(&NODE, node.key(), "", PatchKind::Merge, &patch).await?;
            self.cache.reached(&NODE.resource(), written.revision()).await;
        }
    }

    /// Waits until the request is overdue, and returns the error, or until it is withdrawn.
    async fn until_unwanted(&self, request: &Request) -> Option<&'static str> {
        let id = request.id();
        let key = NODE.key("", &self.node);
        let withdrawn = self.cache.until(|snap| {
            let current = snap.object(&key).and_then(|node| Request::of(node.meta()));
            current.is_none_or(|current| current.id() != id).then_some(())
        });

        // The times are of the leader's clock.
        let limit = request.deadline.map_or(Duration::MAX, |deadline| deadline.since(request.since));
        tokio::time::timeout(limit, withdrawn).await.err().map(|_| DOWNLOAD_TIMED_OUT)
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
