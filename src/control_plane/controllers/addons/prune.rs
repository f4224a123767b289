//! Deletes the objects that this server has applied and that no file declares any more, unless they may hold data.

use std::collections::BTreeMap;
use std::time::Duration;

use skiff_client::{DeleteOptions, ObjectEvent, Propagation};
use skiff_object::kind::{
    CUSTOM_RESOURCE_DEFINITION, NAMESPACE, NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, SECRET, STATEFUL_SET,
};
use skiff_object::view::Reference;
use skiff_object::{Kind, ObjectRef, Reason, Status, TreePath};

use super::declarations::{Claim, Declarations};
use super::files::FileState;
use super::ledger::Applied;
use super::manifest::Content;
use super::object_id::ObjectId;
use super::publish::{is_cached, kept_message};
use super::records::{Records, Stored};
use super::{Context, Controller};

/// How long an object must be undeclared. Covers a file that is being replaced, or moved to another server.
pub(super) const DELAY: Duration = Duration::from_secs(30);
const PRUNE: &str = "skiff.io/prune";
/// Built-in kinds whose deletion erases data. A manifest only adds labels to a Node, and its pods would go with it.
static PROTECTED: [&Kind; 7] = [
    &NAMESPACE,
    &SECRET,
    &PERSISTENT_VOLUME_CLAIM,
    &PERSISTENT_VOLUME,
    &CUSTOM_RESOURCE_DEFINITION,
    &STATEFUL_SET,
    &NODE,
];

/// Runs for a removed object, and starts again whenever its claim changes.
pub(super) struct Timer {
    claim: Claim,
    /// `None` for a held object, once that has been reported.
    pub due: Option<Duration>,
}

/// What became of an unclaimed object.
enum Verdict {
    Gone,
    Kept(Reference, String),
    /// It contains objects whose own fate is open.
    Postponed,
}

/// The state of one round of deletions.
struct Round<'a> {
    cx: &'a Context,
    records: &'a Records,
    declarations: Declarations<'a>,
    kept: BTreeMap<ObjectId, String>,
}

impl Controller {
    /// Enters the objects of disabled components into the ledger. `--disable` is an explicit request, so it also
    /// removes what an earlier release or installation has applied.
    pub(super) fn adopt_disabled(&mut self, cx: &Context, records: &Records) {
        for packaged in &self.addons.packaged {
            let is_disabled = matches!(cx.files.state(packaged.file), FileState::Disabled);
            let Some(stored) = records.own.get(packaged.file).filter(|_| is_disabled) else { continue };
            let Content::Valid { objects, .. } = Content::of(packaged.text.as_bytes()) else { continue };

            let ids = objects.into_iter().map(|(id, _)| cx.resolver.normalize(id));
            for id in ids.filter(|id| stored.record.objects.contains_key(id)) {
                let applied = Applied { source: packaged.file.to_owned(), uid: String::new(), is_packaged: true };
                self.ledger.objects.entry(id).or_insert(applied);
            }
        }
    }

    /// Forgets the objects that a doubtful file has lost, once somebody has deleted them. That confirms the file's end.
    pub(super) async fn forget_deleted(&mut self, cx: &Context, records: &Records) {
        let doubtful = records.own.values().filter(|stored| cx.files.is_doubtful(&stored.record.source));
        for id in doubtful.flat_map(|stored| &stored.record.removed) {
            if !is_cached(&cx.resolver, id) && !self.may_exist(&cx.resolver, id).await {
                self.forget(id);
            }
        }
    }

    /// Settles the removed objects whose timers have expired. Returns those that are kept, with the reason.
    pub(super) async fn prune(&mut self, cx: &Context, records: &Records) -> BTreeMap<ObjectId, String> {
        let mut round = Round { cx, records, declarations: records.declarations(), kept: BTreeMap::new() };
        let mut due = self.update_timers(&round);

        // Whether a Namespace or a definition may go depends on what becomes of its contents.
        due.sort_by_key(|(id, _)| id.is_a(&NAMESPACE) || id.is_a(&CUSTOM_RESOURCE_DEFINITION));

        for (id, stored) in due {
            let addon = stored.reference();
            match round.declarations.claim(id) {
                // The other file takes over. If its server leaves the cluster later, that deletes nothing.
                Claim::Declared(other) => {
                    let message = format!("{id} stays because {other} declares it");
                    self.addons.recorder.record(ObjectEvent::normal(addon, "StillDeclared", message));
                    self.forget(id);
                }
                Claim::Held(other) => {
                    let message = format!("{id} is not deleted until {other} is repaired or confirmed");
                    self.addons.recorder.record(ObjectEvent::warning(addon, "DeletionPostponed", message));
                    self.timers.entry(id.clone()).and_modify(|timer| timer.due = None);
                }
                Claim::Unclaimed => self.settle(&mut round, id, stored).await,
            }
        }
        round.kept
    }

    /// Starts and stops timers. Returns the objects whose timer has expired, each with its Addon.
    fn update_timers<'a>(&mut self, round: &Round<'a>) -> Vec<(&'a ObjectId, &'a Stored)> {
        let now = round.cx.now;
        let mut previous = std::mem::take(&mut self.timers);
        let mut due = Vec::new();

        for (source, stored) in &round.records.own {
            let is_disabled = matches!(round.cx.files.state(source), FileState::Disabled);
            // Anybody with access to Addons can write this list. Only the ledger entitles to a deletion.
            let is_applied = |id: &&ObjectId| self.ledger.objects.get(*id).is_some_and(|it| it.source == *source);

            for id in stored.record.removed.iter().filter(is_applied) {
                let claim = round.declarations.claim(id);
                let delay = if is_disabled && claim == Claim::Unclaimed { Duration::ZERO } else { DELAY };
                let running = previous.remove(id).filter(|timer| timer.claim == claim);
                let timer = running.unwrap_or(Timer { claim, due: Some(now + delay) });

                if timer.due.is_some_and(|due| now >= due) {
                    due.push((id, stored));
                }
                self.timers.insert(id.clone(), timer);
            }
        }
        due
    }

    async fn settle(&mut self, round: &mut Round<'_>, id: &ObjectId, stored: &Stored) {
        let location = stored.record.location();
        match self.delete_unless_kept(round, id, &stored.record.source).await {
            Ok(Verdict::Postponed) => (),
            Ok(Verdict::Gone) => self.forget(id),
            Ok(Verdict::Kept(object, reason)) => {
                let message = format!("No longer declared in {location}: {}", kept_message(id, &reason));
                self.addons.recorder.record(ObjectEvent::warning(object, "ObjectKept", message));
                round.kept.insert(id.clone(), reason);
                self.forget(id);
            }
            Err(status) => {
                let message = format!("cannot delete {id}: {status}");
                tracing::warn!(file = stored.record.source, "{message}; retrying");
                self.addons.recorder.record(ObjectEvent::warning(stored.reference(), "DeleteFailed", message));
                self.timers.entry(id.clone()).and_modify(|timer| timer.due = Some(round.cx.now + DELAY));
            }
        }
    }

    async fn delete_unless_kept(&self, round: &Round<'_>, id: &ObjectId, source: &str) -> Result<Verdict, Status> {
        let client = &self.addons.client;

        // Objects of a kind that is no longer served were deleted with their definition.
        let Some(kind) = round.cx.resolver.any_version(id) else { return Ok(Verdict::Gone) };
        let found = client.find(&kind, &id.namespace, &id.name).await?;
        let Some(object) = found.filter(|object| !object.meta().is_deleting()) else { return Ok(Verdict::Gone) };
        let keep = |reason: String| Ok(Verdict::Kept(Reference::to(&kind, &object), reason));

        let uid = object.meta().uid();
        let is_disabled = matches!(round.cx.files.state(source), FileState::Disabled);
        if !is_disabled && self.ledger.objects.get(id).is_none_or(|applied| applied.uid != uid) {
            return keep("it is not the object that the file created or changed, but a later one".to_owned());
        }

        let is_protected = kind.is_custom() || PROTECTED.iter().any(|protected| id.is_a(protected));
        if is_protected && object.meta().annotation(PRUNE) != Some("true") {
            return keep(format!("it may hold data and lacks the annotation {PRUNE}: \"true\""));
        }

        if let Some(contains) = contents_of(id, &object) {
            let kept = round.records.all().flat_map(|record| record.kept.keys()).chain(round.kept.keys());
            if let Some(inner) = round.declarations.declared().chain(kept).find(|inner| contains(inner)) {
                return keep(format!("{inner} would be deleted with it"));
            }
            let removed_elsewhere = round.records.others.iter().flat_map(|record| &record.removed);
            if self.timers.keys().chain(removed_elsewhere).any(contains) {
                return Ok(Verdict::Postponed);
            }
        }

        tracing::info!(file = source, "deleting {id}, which no manifest declares any more");
        let options = DeleteOptions { propagation: Some(Propagation::Background), ..DeleteOptions::of_uid(uid) };
        match client.delete(&kind, object.key(), &options).await {
            Err(status) if !status.is(Reason::NotFound) => Err(status),
            _ => Ok(Verdict::Gone),
        }
    }

    fn forget(&mut self, id: &ObjectId) {
        self.ledger.objects.remove(id);
        self.timers.remove(id);
    }
}

/// For a Namespace or a definition, a test for the objects that would be deleted with it.
fn contents_of(id: &ObjectId, object: &ObjectRef) -> Option<impl Fn(&ObjectId) -> bool + use<>> {
    let is_namespace = id.is_a(&NAMESPACE);
    if !is_namespace && !id.is_a(&CUSTOM_RESOURCE_DEFINITION) {
        return None;
    }

    let tree = object.tree();
    Some(move |inner: &ObjectId| match is_namespace {
        true => inner.namespace == tree.text("metadata.name"),
        false => inner.group() == tree.text("spec.group") && inner.kind == tree.text("spec.names.kind"),
    })
}
