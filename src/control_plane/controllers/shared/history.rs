//! ControllerRevisions: the template history of DaemonSets and StatefulSets.

use crate::runtime::Plan;
use skiff_client::{ObjectView, Snapshot};
use skiff_object::kind::CONTROLLER_REVISION;
use skiff_object::schema::{builtin, fill};
use skiff_object::tree::json;
use skiff_object::view::ControllerRevision;
use skiff_object::{PatchKind, Tree, TreePath, View};
use skiff_resources::podspec;

use super::ownership::controller_ref;

/// A revision's data: a patch that restores the template.
pub fn data_of(template: &Tree) -> Tree {
    let mut template = template.clone();
    template.set("$patch", "replace");
    json!({"spec": {"template": template}})
}

/// The template inside a revision.
pub fn template_of(revision: &ControllerRevision) -> Tree {
    let mut template = revision.data.tree().at("spec.template").cloned().unwrap_or_default();
    template.unset("$patch");
    template
}

/// One owner's revisions, oldest first.
pub struct History {
    revisions: Vec<ObjectView<ControllerRevision>>,
    /// The index of the current template's revision, unless this plan creates it.
    present: Option<usize>,
    data: Tree,
}

/// Whether `revision` holds the template in `data`.
fn holds(revision: &ControllerRevision, data: &Tree) -> bool {
    // Kubernetes wrote null creation times up to 1.33. Counting those as a change would restart imported workloads.
    without_nulls(revision.data.tree()) == without_nulls(data.clone())
}

/// The data of a revision with the defaults that the API gives to a template.
fn with_defaults(mut data: Tree) -> Tree {
    if let Some(schema) = builtin().kind("apps/v1", "StatefulSet") {
        fill(&mut data, schema);
    }
    podspec::template::default(&mut data, "spec.template");
    without_nulls(data)
}

fn without_nulls(tree: Tree) -> Tree {
    match tree {
        Tree::Object(fields) => {
            let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
            Tree::Object(fields.map(|(name, value)| (name, without_nulls(value))).collect())
        }
        Tree::Array(items) => Tree::Array(items.into_iter().map(without_nulls).collect()),
        other => other,
    }
}

impl History {
    pub fn new(mut revisions: Vec<ObjectView<ControllerRevision>>, template: &Tree) -> Self {
        revisions.sort_by(|a, b| (a.revision, a.name()).cmp(&(b.revision, b.name())));
        let data = data_of(template);
        let present = revisions.iter().rposition(|revision| holds(revision, &data));

        // The API adds new defaults to the template, but not to its revision. They must not restart the pods.
        let present = present.or_else(|| {
            let newest = revisions.last()?;
            (with_defaults(newest.data.tree()) == with_defaults(data.clone())).then_some(revisions.len() - 1)
        });
        Self { revisions, present, data }
    }

    /// The current template's revision data, which is the input of its hash.
    pub fn data(&self) -> &Tree {
        &self.data
    }

    pub fn find(&self, name: &str) -> Option<&ObjectView<ControllerRevision>> {
        self.revisions.iter().find(|revision| revision.name() == name)
    }

    pub(crate) fn present(&self) -> Option<&ObjectView<ControllerRevision>> {
        self.present.map(|index| &self.revisions[index])
    }

    /// The further revisions with the current template that are `in_use`.
    pub(crate) fn duplicates(
        &self,
        in_use: impl Fn(&ObjectView<ControllerRevision>) -> bool,
    ) -> Vec<&ObjectView<ControllerRevision>> {
        self.old().filter(|revision| in_use(revision) && holds(revision, &self.data)).collect()
    }

    /// The hash for the current template's name: `hash_of` the collision count. A name collides if a revision with
    /// another template has it, whoever owns that.
    pub(crate) fn free_hash<V: View>(
        &self,
        snap: &Snapshot,
        owner: &ObjectView<V>,
        taken: i64,
        hash_of: impl Fn(i64) -> String,
    ) -> (String, i64) {
        let mut taken = taken;
        let mut hash = hash_of(taken);
        while self.present.is_none() && named(snap, owner, &hash).is_some_and(|other| !holds(&other, &self.data)) {
            taken += 1;
            hash = hash_of(taken);
        }
        (hash, taken)
    }

    fn next_number(&self) -> i64 {
        self.revisions.last().map_or(1, |last| last.revision + 1)
    }

    /// Creates the current template's revision, or makes an existing one the newest.
    pub fn record<V: View>(
        &self,
        snap: &Snapshot,
        owner: &ObjectView<V>,
        template: &Tree,
        hash_label: &str,
        hash: &str,
        plan: &mut Plan,
    ) {
        let Some(present) = self.present() else {
            // An earlier workload of this name has left the same revision. Its deletion wakes this one.
            if named(snap, owner, hash).is_some() {
                return;
            }

            let mut labels = template.at("metadata.labels").cloned().unwrap_or(json!({}));
            labels[hash_label] = hash.into();
            let mut revision = json!({
                "metadata": {
                    "name": format!("{}-{hash}", owner.name()), "namespace": owner.namespace(), "labels": labels,
                    "ownerReferences": [controller_ref(owner)],
                },
                "data": self.data,
                "revision": self.next_number(),
            });
            if !owner.meta().annotations.is_empty() {
                revision.set("metadata.annotations", json!(owner.meta().annotations));
            }
            return plan.create(&CONTROLLER_REVISION, revision);
        };
        if self.present != Some(self.revisions.len() - 1) {
            let body = json!({"revision": self.next_number()});
            plan.patch(&CONTROLLER_REVISION, present.key(), PatchKind::Merge, body);
        }
    }

    /// The number of revisions that are not the current template's, and are `in_use`.
    pub(crate) fn count_old(&self, in_use: impl Fn(&ObjectView<ControllerRevision>) -> bool) -> i64 {
        self.old().filter(|revision| in_use(revision)).count() as i64
    }

    fn old(&self) -> impl Iterator<Item = &ObjectView<ControllerRevision>> {
        self.revisions.iter().enumerate().filter(|(index, _)| self.present != Some(*index)).map(|(_, old)| old)
    }

    /// Deletes the oldest revisions beyond `limit` that are not `in_use`. A negative limit keeps all.
    pub fn truncate(&self, limit: i64, in_use: impl Fn(&ObjectView<ControllerRevision>) -> bool, plan: &mut Plan) {
        let Ok(limit) = usize::try_from(limit) else { return };
        let idle: Vec<_> = self.old().filter(|revision| !in_use(revision)).collect();
        let excess = idle.len().saturating_sub(limit);
        idle.into_iter().take(excess).for_each(|revision| plan.delete(revision, None));
    }
}

fn named<V: View>(snap: &Snapshot, owner: &ObjectView<V>, hash: &str) -> Option<ObjectView<ControllerRevision>> {
    snap.find(owner.namespace(), &format!("{}-{hash}", owner.name()))
}
