//! Applies the objects of valid files, and remembers the result for as long as the file's content stays the same.

use std::collections::BTreeMap;
use std::time::Duration;

use skiff_base::backoff::Backoff;
use skiff_base::service::Scope;
use skiff_object::kind::{NAMESPACE, STORAGE_CLASS};
use skiff_object::{Kind, Reason, Status, Tree, TreePath};

use super::declarations::Action;
use super::files::Manifest;
use super::ledger::Applied;
use super::object_id::ObjectId;
use super::record::Outcome;
use super::records::Records;
use super::{Context, Controller, manifest, summarize, write};

const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// How far one version of a file is applied.
#[derive(Default)]
pub(super) struct Progress {
    pub checksum: String,
    done: BTreeMap<ObjectId, Action>,
    errors: BTreeMap<ObjectId, String>,
    failures: u32,
    /// When the failed objects are tried again.
    pub retry_at: Option<Duration>,
}

impl Progress {
    pub(crate) fn outcome(&self) -> (Outcome, String) {
        let conflicts = self.done.iter().filter_map(|(id, action)| match action {
            Action::Conflict(other) => {
                Some(format!("conflict: {id} is declared differently in {other}, and stays as it is"))
            }
            _ => None,
        });
        let errors = self.errors.iter().map(|(id, error)| format!("{id}: {error}"));
        let message = summarize(errors.chain(conflicts));

        let outcome = if !self.errors.is_empty() {
            Outcome::Failed
        } else if !message.is_empty() {
            Outcome::Conflict
        } else {
            Outcome::Applied
        };
        (outcome, message)
    }

    pub fn failed(&self) -> impl Iterator<Item = &ObjectId> {
        self.errors.keys()
    }

    fn is_due(&self, id: &ObjectId, action: &Action, now: Duration) -> bool {
        match self.errors.contains_key(id) {
            true => self.retry_at.is_none_or(|at| now >= at),
            false => self.done.get(id) != Some(action),
        }
    }
}

impl Controller {
    /// Applies the objects that are new, have changed, have left a conflict, or are due for a retry.
    pub(super) async fn apply(&mut self, cx: &Context, records: &Records) {
        let declarations = records.declarations();
        let unstarted = Progress::default();

        for (source, manifest) in cx.files.valid() {
            // Objects are declared before they are applied. Of two servers with a conflict, at least one thus sees it.
            let record = records.own.get(source).map(|stored| &stored.record);
            let Some(record) = record.filter(|record| record.checksum == manifest.checksum) else { continue };

            let progress = self.progress.get(source);
            let actions = manifest.digests.keys().map(|id| (id, declarations.action(record, id, cx.membership.role)));
            let due: BTreeMap<&ObjectId, Action> =
                actions.filter(|(id, action)| progress.unwrap_or(&unstarted).is_due(id, action, cx.now)).collect();
            if progress.is_none() || !due.is_empty() {
                self.apply_file(source, manifest, &due).await;
            }
        }
    }

    async fn apply_file(&mut self, source: &str, manifest: &Manifest, due: &BTreeMap<&ObjectId, Action>) {
        // The next scan notices a file that has changed or vanished since this one.
        let packaged = self.addons.packaged.iter().find(|it| manifest.is_packaged && it.file == source);
        let objects = match packaged {
            Some(packaged) => manifest::parse(packaged.text.as_bytes()).ok(),
            None => load(manifest).await,
        };
        let Some(objects) = objects else { return };

        let mut progress = self.progress.remove(source).unwrap_or_default();
        progress.checksum = manifest.checksum.clone();
        // An identity changes when its kind begins to be served.
        progress.errors.retain(|id, _| manifest.digests.contains_key(id) && !due.contains_key(id));

        for ((id, kind), object) in manifest.objects.iter().zip(objects) {
            let Some(action) = due.get(id) else { continue };
            progress.done.remove(id);
            let Some(kind) = kind else {
                let advice = skiff_object::gvk::advice_for_unknown(&id.api_version);
                let error = format!("no matches for kind \"{}\" in version \"{}\"{advice}", id.kind, id.api_version);
                progress.errors.insert(id.clone(), error);
                continue;
            };

            // A cluster may have a class of its own with the name of a packaged one.
            let live = self.addons.cache.snapshot().object(&STORAGE_CLASS.key("", &id.name)).map(|class| class.tree());
            let is_foreign = |live: Tree| live.text("provisioner") != object.text("provisioner");
            if manifest.is_packaged && *kind == STORAGE_CLASS && live.is_some_and(is_foreign) {
                progress.done.insert(id.clone(), action.clone());
                continue;
            }

            match self.apply_object(kind, id, object, action).await {
                Ok(uid) => {
                    let applied = |uid| Applied { source: source.to_owned(), uid, is_packaged: manifest.is_packaged };
                    self.ledger.objects.extend(uid.map(|uid| (id.clone(), applied(uid))));
                    progress.done.insert(id.clone(), action.clone());
                }
                Err(status) => drop(progress.errors.insert(id.clone(), status.to_string())),
            }
        }

        progress.failures = if progress.errors.is_empty() { 0 } else { progress.failures + 1 };
        let retry_at = self.addons.cache.elapsed() + RETRY.delay(progress.failures);
        progress.retry_at = (progress.failures > 0).then_some(retry_at);
        self.progress.insert(source.to_owned(), progress);
    }

    /// Returns the object's UID, unless it was left alone.
    async fn apply_object(
        &self,
        kind: &Kind,
        id: &ObjectId,
        mut object: Tree,
        action: &Action,
    ) -> Result<Option<String>, Status> {
        let client = &self.addons.client;
        let only_creates = matches!(action, Action::Conflict(_) | Action::LeaveToLeader);
        if only_creates && client.find(kind, &id.namespace, &id.name).await?.is_some() {
            return Ok(None);
        }

        if kind.namespaced {
            object.set("metadata.namespace", id.namespace.as_str());
        }
        let applied = write::write(client, kind, object).await?;

        // A Namespace that is being deleted keeps its other objects until its pods are gone.
        let snapshot = self.addons.cache.snapshot();
        let namespace = snapshot.object(&NAMESPACE.key("", &id.namespace));
        if applied.meta().is_deleting() || namespace.is_some_and(|namespace| namespace.meta().is_deleting()) {
            return Err(Status::new(
                Reason::Conflict,
                "it is being deleted, and will be created again once it is gone",
            ));
        }
        Ok(Some(applied.meta().uid().to_owned()))
    }
}

/// The objects of the file, if it still has the scanned content.
async fn load(manifest: &Manifest) -> Option<Vec<Tree>> {
    let path = manifest.path.clone();
    let checksum = manifest.checksum.clone();
    Scope::blocking(move || {
        let bytes = manifest::read(&path).ok().filter(|bytes| manifest::checksum(bytes) == checksum)?;
        manifest::parse(&bytes).ok()
    })
    .await
}
