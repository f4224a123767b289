//! Writes this server's Addons, and records an Event for each change that users should know of.

use std::collections::BTreeMap;

use skiff_client::{DeleteOptions, ObjectEvent};
use skiff_object::tree::json;
use skiff_object::view::Reference;
use skiff_object::{ObjectRef, Reason, Status, TreePath};

use super::draft::{self, Inputs};
use super::files::FileState;
use super::object_id::{ObjectId, Resolver};
use super::record::{self, KIND, NAMESPACE, Outcome, Record};
use super::records::{Records, Stored};
use super::{Context, Controller, summarize};

impl Controller {
    /// Updates all Addons of this server. A failure does not stop the others; the last one is returned.
    pub(super) async fn publish(
        &self,
        cx: &Context,
        records: &Records,
        kept: &BTreeMap<ObjectId, String>,
    ) -> Result<(), Status> {
        let drafts = draft::drafts(&Inputs {
            server: &self.addons.server,
            files: &cx.files,
            ledger: &self.ledger,
            progress: &self.progress,
            records,
            withdrawn: self.departures.iter().filter(|(_, end)| cx.now >= **end).map(|(source, _)| &**source).collect(),
            kept,
        });

        let mut result = Ok(());
        for record in drafts {
            let stored = records.own.get(&record.source);
            if let Err(status) = self.publish_one(cx, stored, record).await {
                result = Err(status);
            }
        }
        result
    }

    async fn publish_one(&self, cx: &Context, stored: Option<&Stored>, mut record: Record) -> Result<(), Status> {
        let unrecorded = Record::default();
        let previous = stored.map_or(&unrecorded, |stored| &stored.record);
        let duplicates = stored.map_or(&[][..], |stored| &stored.duplicates);

        for (id, reason) in std::mem::take(&mut record.kept) {
            // A newly listed object may have been deleted in this sync, which the cache does not show yet.
            let is_known = previous.kept.contains_key(&id) && is_cached(&cx.resolver, &id);
            if is_known || self.may_exist(&cx.resolver, &id).await {
                record.kept.insert(id, reason);
            }
        }

        if record.is_obsolete() {
            if let Some(stored) = stored {
                self.delete_addon(&stored.addon).await?;
            }
        } else if record != *previous || !duplicates.is_empty() {
            let addon = match self.write_addon(stored, &record).await {
                Err(status) if status.is(Reason::RequestEntityTooLarge) => {
                    self.report_too_large(stored, record).await?;
                    return Err(status);
                }
                written => written?,
            };
            let regarding = Reference::to(&KIND, &addon);
            for event in events(&regarding, previous, &record, &cx.files.state(&record.source)) {
                self.addons.recorder.record(event);
            }

            // The API server drops the fields that the definition of an older server lacks.
            if Record::read(&addon.tree(), |id| id) != record {
                return Err(Status::internal("the definition of Addons is outdated"));
            }
        }

        for duplicate in duplicates {
            self.delete_addon(duplicate).await?;
        }
        Ok(())
    }

    /// Keeps what the Addon has declared, so the file is not applied.
    async fn report_too_large(&self, stored: Option<&Stored>, refused: Record) -> Result<(), Status> {
        let previous = stored.map(|stored| stored.record.clone()).unwrap_or_default();
        let record = Record {
            source: refused.source,
            server: refused.server,
            outcome: Outcome::Failed,
            message: "the names of the file's objects do not fit into an Addon: split the file".to_owned(),
            ..previous.clone()
        };
        if record != previous {
            let addon = self.write_addon(stored, &record).await?;
            let event = ObjectEvent::warning(Reference::to(&KIND, &addon), "ApplyManifestFailed", record.message);
            self.addons.recorder.record(event);
        }
        Ok(())
    }

    pub(super) async fn may_exist(&self, resolver: &Resolver, id: &ObjectId) -> bool {
        let Some(kind) = resolver.any_version(id) else { return false };
        match self.addons.client.find(&kind, &id.namespace, &id.name).await {
            Ok(found) => found.is_some_and(|object| !object.meta().is_deleting()),
            Err(_) => true,
        }
    }

    async fn write_addon(&self, stored: Option<&Stored>, record: &Record) -> Result<ObjectRef, Status> {
        let client = &self.addons.client;
        if let Some(stored) = stored {
            let mut addon = stored.addon.tree();
            record.write_to(&mut addon);
            return client.update(&KIND, addon).await;
        }

        let name = record::addon_name(&record.source);
        let mut addon = json!({"metadata": {"name": name, "namespace": NAMESPACE}});
        record.write_to(&mut addon);
        match client.create(&KIND, addon.clone()).await {
            // Another server has a file with this path.
            Err(status) if status.is(Reason::AlreadyExists) => {
                addon.set("metadata.name", format!("{name}.{}", self.ledger.id));
                client.create(&KIND, addon).await
            }
            created => created,
        }
    }

    async fn delete_addon(&self, addon: &ObjectRef) -> Result<(), Status> {
        let unchanged = DeleteOptions { resource_version: Some(addon.revision().to_string()), ..Default::default() };
        match self.addons.client.delete(&KIND, addon.key(), &unchanged).await {
            Err(status) if !status.is(Reason::NotFound) => Err(status),
            _ => Ok(()),
        }
    }
}

pub(super) fn is_cached(resolver: &Resolver, id: &ObjectId) -> bool {
    let key = resolver.any_version(id).map(|kind| kind.key(&id.namespace, &id.name));
    key.is_some_and(|key| resolver.snapshot.object(&key).is_some())
}

/// The Events for a change of a record.
fn events(addon: &Reference, previous: &Record, record: &Record, state: &FileState<'_>) -> Vec<ObjectEvent> {
    let source = &record.source;
    let normal = |reason, message: String| ObjectEvent::normal(addon.clone(), reason, message);
    let warning = |reason, message: String| {
        tracing::warn!(file = source, "{message}");
        ObjectEvent::warning(addon.clone(), reason, message)
    };
    let mut events = Vec::new();

    let is_news = record.outcome != previous.outcome
        || record.message != previous.message
        || record.checksum != previous.checksum;
    if is_news {
        let message = record.message.clone();
        events.push(match (record.outcome, state) {
            (Outcome::Applying, _) => normal("ApplyingManifest", format!("Applying manifest at \"{source}\"")),
            (Outcome::Applied, _) => normal("AppliedManifest", format!("Applied manifest at \"{source}\"")),
            (Outcome::Skipped, _) => normal("SkippedManifest", message),
            (Outcome::Removed, _) => normal("RemovedManifest", message),
            (Outcome::Unconfirmed, _) => warning("ManifestUnconfirmed", message),
            (Outcome::Conflict, _) => warning("ManifestConflict", message),
            (Outcome::Failed, FileState::Invalid { .. }) => refused(addon, source, "ParseManifestFailed", message),
            (Outcome::Failed, FileState::Unreadable(_)) => warning("ReadManifestFailed", message),
            (Outcome::Failed, _) => refused(addon, source, "ApplyManifestFailed", message),
        });
    }

    let newly_kept = record.kept.iter().filter(|(id, _)| !previous.kept.contains_key(*id));
    let kept = summarize(newly_kept.map(|(id, reason)| kept_message(id, reason)));
    if !kept.is_empty() {
        events.push(warning("ObjectsKept", format!("No longer declared in {}: {kept}", record.location())));
    }
    events
}

/// The Event for an error that may quote the file, and so the values of its Secrets. More people read logs than may
/// read `kube-system`, so the log only says where the error is.
fn refused(addon: &Reference, source: &str, reason: &'static str, error: String) -> ObjectEvent {
    let name = &addon.name;
    tracing::warn!(
        file = source,
        reason,
        "cannot apply a manifest: `kubectl -n {NAMESPACE} describe addon {name}` says why"
    );
    ObjectEvent::warning(addon.clone(), reason, error)
}

pub(super) fn kept_message(id: &ObjectId, reason: &str) -> String {
    format!("{id} was kept because {reason} (to delete it: {})", id.delete_command())
}
