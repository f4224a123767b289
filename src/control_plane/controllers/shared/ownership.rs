//! Controller references: adopts matching objects and releases those that no longer match.

use crate::runtime::Plan;
use crate::runtime::plan::{Step, kind_of};
use skiff_client::{Change, ObjectView, Snapshot};
use skiff_object::kind::POD;
use skiff_object::tree::json;
use skiff_object::view::LabelSelector;
use skiff_object::{Key, ObjectRef, PatchKind, Tree, TreePath, View};

const ORPHANS_SCANNED_MAX: usize = 64;

/// A controller reference to `owner`.
pub fn controller_ref<V: View>(owner: &ObjectView<V>) -> Tree {
    let kind = kind_of::<V>();
    json!({
        "apiVersion": kind.api_version(), "kind": kind.kind, "name": owner.name(), "uid": owner.uid(),
        "controller": true, "blockOwnerDeletion": true,
    })
}

/// The pod that controls `object`, such as a claim that was made for it.
pub fn controlling_pod(object: &ObjectRef) -> Option<Key> {
    let owner = object.meta().controller().filter(|owner| owner.kind == POD.kind)?;
    Some(POD.key(object.key().namespace(), &owner.name))
}

/// Returns the objects that `owner` controls after this plan: its own that still match, and matching orphans in its
/// namespace. `counts` filters the candidates. A terminating owner neither adopts nor releases.
pub fn claim<O: View, V: View>(
    snap: &Snapshot,
    owner: &ObjectView<O>,
    selector: &LabelSelector,
    counts: impl Fn(&ObjectView<V>) -> bool,
    plan: &mut Plan,
) -> Vec<ObjectView<V>> {
    claim_with_finalizer(snap, owner, selector, counts, None, plan)
}

/// As [`claim`], and an adopted object gets `finalizer` in the same write.
pub(crate) fn claim_with_finalizer<O: View, V: View>(
    snap: &Snapshot,
    owner: &ObjectView<O>,
    selector: &LabelSelector,
    counts: impl Fn(&ObjectView<V>) -> bool,
    finalizer: Option<&str>,
    plan: &mut Plan,
) -> Vec<ObjectView<V>> {
    let kind = kind_of::<V>();
    let mut claimed = Vec::new();
    for object in snap.owned_by::<V>(owner.uid()) {
        if object.namespace() != owner.namespace() || !counts(&object) {
            continue;
        }
        if selector.matches(&object.meta().labels) {
            claimed.push(object);
        } else if !owner.is_deleting() {
            plan.patch(kind, object.key(), PatchKind::Strategic, release(&object, owner.uid()));
        }
    }
    if owner.is_deleting() || selector.is_empty() {
        return claimed;
    }

    let mut adopted = orphans::<V>(snap, owner.namespace(), selector);
    adopted.retain(|object| selector.matches(&object.meta().labels) && !object.is_deleting() && counts(object));
    if !adopted.is_empty() {
        // The cache may show the objects that a deletion has orphaned before it shows that deletion. Adopting them
        // again would have them deleted with their owner.
        let kind = kind_of::<O>().clone();
        plan.steps.push(Step::EndUnlessAlive { kind, key: owner.key().clone(), uid: owner.uid().into() });
    }
    for object in adopted {
        let mut patch = adopt(&object, owner);
        if let Some(finalizer) = finalizer {
            patch.set("metadata.finalizers", json!([finalizer]));
        }
        plan.patch(kind, object.key(), PatchKind::Strategic, patch);
        claimed.push(object);
    }
    claimed
}

/// Releases the objects of `owner` that are `foreign`, so that they are not deleted with it.
pub(crate) fn release_if<O: View, V: View>(
    snap: &Snapshot,
    owner: &ObjectView<O>,
    foreign: impl Fn(&ObjectView<V>) -> bool,
    plan: &mut Plan,
) {
    for object in snap.owned_by::<V>(owner.uid()) {
        if object.namespace() == owner.namespace() && foreign(&object) {
            plan.patch(kind_of::<V>(), object.key(), PatchKind::Strategic, release(&object, owner.uid()));
        }
    }
}

/// Orphans that `selector` may match. Bare pods can be many, and are then found by their labels.
fn orphans<V: View>(snap: &Snapshot, namespace: &str, selector: &LabelSelector) -> Vec<ObjectView<V>> {
    let few: Vec<_> = snap.orphans::<V>(namespace).take(ORPHANS_SCANNED_MAX + 1).collect();
    if few.len() <= ORPHANS_SCANNED_MAX {
        return few;
    }
    let mut selected = snap.select::<V>(namespace, selector);
    selected.retain(|object| is_orphan(object.object()));
    selected
}

fn adopt<O: View, V: View>(object: &ObjectView<V>, owner: &ObjectView<O>) -> Tree {
    json!({"metadata": {"ownerReferences": [controller_ref(owner)], "uid": object.uid()}})
}

fn release<V: View>(object: &ObjectView<V>, owner_uid: &str) -> Tree {
    json!({"metadata": {"ownerReferences": [{"$patch": "delete", "uid": owner_uid}], "uid": object.uid()}})
}

/// The owners that could adopt the changed orphan.
pub fn would_adopt<O: View>(snap: &Snapshot, change: &Change, selector: impl Fn(&O) -> LabelSelector) -> Vec<Key> {
    let Some(object) = change.after.as_ref().filter(|object| is_orphan(object)) else { return Vec::new() };
    let owners = snap.maybe_selecting::<O>(object.key().namespace(), &object.meta().labels).into_iter();
    owners
        .filter(|owner| {
            let selector = selector(owner);
            !selector.is_empty() && selector.matches(&object.meta().labels)
        })
        .map(|owner| owner.key().clone())
        .collect()
}

fn is_orphan(object: &ObjectRef) -> bool {
    object.meta().controller().is_none() && !object.meta().is_deleting()
}
