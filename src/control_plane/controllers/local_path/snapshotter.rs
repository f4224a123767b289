//! Executes the steps of [`super::snapshot`].

use super::snapshot::{self, SNAPSHOT_FINALIZER, Step};
use super::{Failure, INCOMPLETE_COPY, Provisioner};
use skiff_client::volumes::local::{self, SNAPSHOT_CONTENT, VOLUME_SNAPSHOT};
use skiff_client::{DeleteOptions, EventRecorder, EventType, ObjectEvent};
use skiff_object::local_volume::{Done, LocalVolume};
use skiff_object::tree::json;
use skiff_object::view::Reference;
use skiff_object::{Kind, ObjectRef, PatchKind, Status, Tree, TreePath};

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::Error(status.message)
    }
}

impl Provisioner {
    pub(super) async fn execute(&self, step: Step) -> Result<(), Failure> {
        match step {
            Step::Nothing => (),
            Step::Protect(snapshot) => {
                let finalizers = snapshot.meta().finalizers.iter().map(String::as_str).chain([SNAPSHOT_FINALIZER]);
                self.set_finalizers(&snapshot, finalizers.collect()).await?;
            }
            Step::Unprotect(snapshot) => self.unprotect(&snapshot).await?,
            Step::Warn { object, reason, message } => {
                self.record_event(kind_of(&object), &object, EventType::Warning, reason, message);
            }
            Step::CreateContent(content) => drop(self.client.create(&SNAPSHOT_CONTENT, content).await?),
            Step::UpdateContent(content) => drop(self.client.update(&SNAPSHOT_CONTENT, content).await?),
            Step::SetStatus(object, status) => self.set_status(&object, status).await?,
            Step::Fail(object, why) => return Err(self.fail(&object, why).await),
            Step::Copy { content, node, request, status } => {
                let done = self.ask(&content, &node, &request).await?;
                let flaw = self.flaw_of_copy(&node, &request.path).await?;
                self.set_status(&content, status).await?;
                report_taken(&self.recorder, &content.tree(), &snapshot::describe(&done), flaw);
            }
            Step::DeleteContent(content) => {
                let version = Some(content.revision().to_string());
                let options = DeleteOptions { resource_version: version, ..DeleteOptions::default() };
                self.client.delete(&SNAPSHOT_CONTENT, content.key(), &options).await?;
            }
            Step::Release { content, erase, released } => {
                self.confirm_no_snapshot(&content).await?;
                if let Some((node, request)) = erase {
                    self.ask(&content, &node, &request).await?;
                }
                self.client.update(&SNAPSHOT_CONTENT, released).await?;
            }
        }
        Ok(())
    }

    async fn unprotect(&self, snapshot: &ObjectRef) -> Result<(), Failure> {
        let content = self.client.find(&SNAPSHOT_CONTENT, "", &local::content_name(snapshot)).await?;
        if content.is_some_and(|content| snapshot::is_to_delete_with(&content, snapshot)) {
            return Err(Failure::Error("the cache is stale".into()));
        }
        let kept = snapshot.meta().finalizers.iter().map(String::as_str).filter(|name| *name != SNAPSHOT_FINALIZER);
        let kept = kept.collect();
        Ok(self.set_finalizers(snapshot, kept).await?)
    }

    /// Custom resources take no strategic patch, so the version guards the finalizers of others.
    async fn set_finalizers(&self, snapshot: &ObjectRef, finalizers: Vec<&str>) -> Result<(), Status> {
        let body = json!({"metadata": {"resourceVersion": snapshot.revision().to_string(), "finalizers": finalizers}});
        self.client.patch(&VOLUME_SNAPSHOT, snapshot.key(), "", PatchKind::Merge, &body).await.map(drop)
    }

    async fn ask(&self, content: &ObjectRef, node: &str, request: &LocalVolume) -> Result<Done, Failure> {
        match self.ask_node(node, request).await {
            Ok(done) if done.is_in_progress => Err(Failure::InProgress),
            Ok(done) => Ok(done),
            Err(status) => Err(self.fail(content, format!("node {node}: {}", status.message)).await),
        }
    }

    /// The cache may have a content before its snapshot, and may lack a change of the content to `Retain`.
    async fn confirm_no_snapshot(&self, content: &ObjectRef) -> Result<(), Failure> {
        let tree = content.tree();
        let key = snapshot::snapshot_key(&tree);
        let found = self.client.find(&VOLUME_SNAPSHOT, key.namespace(), key.name()).await?;
        let current = self.client.get(&SNAPSHOT_CONTENT, "", content.key().name()).await?;

        let is_stale = found.is_some_and(|it| snapshot::keeps(&it, &tree)) || current.revision() != content.revision();
        if is_stale { Err(Failure::Error("the cache is stale".into())) } else { Ok(()) }
    }

    async fn set_status(&self, object: &ObjectRef, status: Tree) -> Result<(), Status> {
        let body = json!({"metadata": {"uid": object.meta().uid()}, "status": status});
        self.client.patch(kind_of(object), object.key(), "status", PatchKind::Merge, &body).await.map(drop)
    }

    async fn fail(&self, object: &ObjectRef, why: String) -> Failure {
        if let Some(snapshot) = snapshot_of(&object.tree()).filter(|_| !object.meta().is_deleting()) {
            self.recorder.record(ObjectEvent::warning(snapshot, "SnapshotCreationFailed", why.as_str()));
        }
        if object.tree().text("status.error.message") != why {
            let status = json!({"readyToUse": false, "error": {"message": why, "time": self.cache.now()}});
            if let Err(status) = self.set_status(object, status).await {
                return status.into();
            }
        }
        Failure::Error(why)
    }
}

fn kind_of(object: &ObjectRef) -> &'static Kind {
    if VOLUME_SNAPSHOT.is(object.key().resource()) { &VOLUME_SNAPSHOT } else { &SNAPSHOT_CONTENT }
}

/// The VolumeSnapshot that a content refers to.
fn snapshot_of(content: &Tree) -> Option<Reference> {
    skiff_object::tree::from_tree(content.at("spec.volumeSnapshotRef")?).ok()
}

fn report_taken(recorder: &EventRecorder, content: &Tree, how: &str, flaw: Option<String>) {
    if let Some(snapshot) = snapshot_of(content) {
        if let Some(flaw) = flaw {
            recorder.record(ObjectEvent::warning(snapshot.clone(), INCOMPLETE_COPY, flaw));
        }
        recorder.record(ObjectEvent::normal(snapshot, "SnapshotCreated", format!("Took the snapshot {how}")));
    }
}
