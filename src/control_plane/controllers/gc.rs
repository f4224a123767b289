//! The garbage collector: deletes objects whose owners are all gone, and implements deletion propagation.
//!
//! The owner graph is the snapshot's index by owner UID; there is no other state. An owner counts as gone only after
//! the API server confirms it. Foreground deletion keeps an owner until its blocking dependents are gone. Orphaning
//! removes the references first.

use std::time::Duration;

use crate::runtime::plan::Step;
use crate::runtime::{Controller, Plan, Wake};
use crate::shared::unlisted;
use skiff_client::{Change, ObjectEvent, Propagation, Snapshot};
use skiff_object::kind::{CUSTOM_RESOURCE_DEFINITION, NAMESPACE, POD};
use skiff_object::tree::{json, to_tree};
use skiff_object::view::Reference;
use skiff_object::{Key, Kind, ObjectRef, OwnerReference, PatchKind, TreePath};

/// How long after the start foreground deletions wait for custom resources that are not listed yet.
const LIST_WAIT: Duration = Duration::from_secs(30);

pub static CONTROLLER: Controller = Controller {
    name: "generic-garbage-collector",
    component: "garbage-collector-controller",
    kind: None,
    woken_by: &[Wake::Any(concerned)],
    reconcile,
};

pub(crate) const FOREGROUND: &str = "foregroundDeletion";
pub(crate) const ORPHAN: &str = "orphan";

/// Keys `DELETED_OWNERS/RESOURCE/UID` stand for custom resources that went together with their definition. Their
/// dependents name a kind that is not served, which alone is no reason to delete them.
const DELETED_OWNERS: &str = "deleted-owners";
/// How often such a key looks whether the definition is gone.
const DEFINITION_WAIT: Duration = Duration::from_secs(1);

/// The keys affected by a change: the object if it has owners or is terminating, its dependents if it is being deleted,
/// and owners that wait for it.
fn concerned(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let Some(object) = change.latest().filter(|_| !change.keeps_metadata()) else { return Vec::new() };
    let meta = object.meta();
    let mut keys = Vec::new();
    let present = change.after.is_some();
    if present && (!meta.owner_references.is_empty() || meta.has_finalizer(FOREGROUND) || meta.has_finalizer(ORPHAN)) {
        keys.push(object.key().clone());
    }
    if !present || meta.is_deleting() {
        keys.extend(snap.dependents(meta.uid()).map(|dependent| dependent.key().clone()));
    }
    if !present && snap.dependents(meta.uid()).next().is_some() && went_with_definition(snap, object) {
        keys.push(Key::of(DELETED_OWNERS, object.key().resource(), meta.uid()));
    }
    let owners = change.states().flat_map(|state| &state.meta().owner_references);
    let waiting = owners.filter_map(|owner| owner_object(snap, object, owner)).filter(|owner| waits(owner));
    keys.extend(waiting.map(|owner| owner.key().clone()));
    keys
}

/// The cache also drops the objects of a kind that is not served. They may still be stored, as when the finalizer of
/// their definition is removed by hand, and return with the next definition.
fn went_with_definition(snap: &Snapshot, object: &ObjectRef) -> bool {
    snap.is_served(&object.key().group_resource()) && loses_definition(snap, object.key().resource())
}

fn loses_definition(snap: &Snapshot, resource: &str) -> bool {
    let definition = snap.object(&CUSTOM_RESOURCE_DEFINITION.key("", resource));
    Kind::built_in(resource).is_none() && definition.is_none_or(|definition| definition.meta().is_deleting())
}

/// Whether an owner is in foreground deletion.
fn waits(owner: &ObjectRef) -> bool {
    owner.meta().is_deleting() && owner.meta().has_finalizer(FOREGROUND)
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    if key.resource() == DELETED_OWNERS {
        return collect_after_definition(snap, key.namespace(), key.name(), plan);
    }
    let Some(object) = snap.object(key) else { return };
    let Some(kind) = snap.kind_of(key) else { return };
    if !object.meta().is_deleting() {
        collect(snap, kind, object, None, plan);
    } else if object.meta().has_finalizer(ORPHAN) {
        orphan_dependents(snap, kind, object, plan);
    } else if object.meta().has_finalizer(FOREGROUND) {
        let blocked = snap.dependents(object.meta().uid()).any(|dependent| blocks(snap, dependent, object));
        if !blocked {
            remove_finalizer(snap, kind, object, FOREGROUND, plan);
        }
    }
}

/// A reference with the right UID but a wrong name or namespace blocks nothing.
fn blocks(snap: &Snapshot, dependent: &ObjectRef, owner: &ObjectRef) -> bool {
    let references = dependent.meta().owner_references.iter();
    let mut blocking = references.filter(|reference| reference.block_owner_deletion == Some(true));
    blocking.any(|reference| owner_object(snap, dependent, reference).is_some_and(|it| it.key() == owner.key()))
}

/// Collects the dependents of the owner `uid`, which was seen to be deleted.
fn collect_after_definition(snap: &Snapshot, resource: &str, uid: &str, plan: &mut Plan) {
    let dependents: Vec<&ObjectRef> = snap.dependents(uid).filter(|object| !object.meta().is_deleting()).collect();
    if dependents.is_empty() || !loses_definition(snap, resource) {
        return;
    }

    // While the kind is served, each dependent is collected under its own key.
    let definition = CUSTOM_RESOURCE_DEFINITION.key("", resource);
    if snap.object(&definition).is_some() {
        return plan.again_after(DEFINITION_WAIT);
    }
    plan.steps.push(Step::EndIfAny(vec![(CUSTOM_RESOURCE_DEFINITION.clone(), definition, String::new())]));
    for dependent in dependents {
        let Some(kind) = snap.kind_of(dependent.key()) else { continue };
        collect(snap, kind, dependent, Some(uid), plan);
    }
}

/// The state of a referenced owner.
enum Owner {
    Solid,
    Waiting,
    /// Not in the snapshot. Holds the key to confirm with the API server.
    Gone(Kind, Key),
    /// Seen to be deleted, and the definition of its kind is gone too.
    Undefined,
}

fn collect(snap: &Snapshot, kind: &Kind, object: &ObjectRef, undefined_uid: Option<&str>, plan: &mut Plan) {
    let references = &object.meta().owner_references;
    let state = |reference: &OwnerReference| {
        if undefined_uid == Some(reference.uid.as_str()) { Owner::Undefined } else { look_up(snap, object, reference) }
    };
    let owners: Vec<(&OwnerReference, Owner)> =
        references.iter().map(|reference| (reference, state(reference))).collect();
    for reference in references.iter().filter(|reference| is_out_of_reach(snap, object, reference)) {
        let message = format!(
            "The owner {} {} does not exist in the namespace {:?}",
            reference.kind,
            reference.name,
            object.key().namespace()
        );
        plan.note(ObjectEvent::warning(Reference::to(kind, object), "OwnerRefInvalidNamespace", message));
    }

    let has_solid = owners.iter().any(|(_, owner)| matches!(owner, Owner::Solid));
    let has_waiting = owners.iter().any(|(_, owner)| matches!(owner, Owner::Waiting));
    let gone: Vec<(Kind, Key, String)> = owners
        .iter()
        .filter_map(|(reference, owner)| match owner {
            Owner::Gone(kind, key) => Some((kind.clone(), key.clone(), reference.uid.clone())),
            _ => None,
        })
        .collect();
    if owners.iter().all(|(_, owner)| matches!(owner, Owner::Solid)) {
        return;
    }
    if !gone.is_empty() {
        plan.steps.push(Step::EndIfAny(gone));
    }
    if has_solid {
        let kept = owners.iter().filter(|(_, owner)| matches!(owner, Owner::Solid)).map(|(reference, _)| *reference);
        return keep_owners(kind, object, kept.collect(), plan);
    }
    let uid = object.meta().uid();
    let has_dependents = snap.dependents(uid).next().is_some();
    if has_waiting && has_dependents && snap.dependents(uid).any(waits) {
        unblock_owners(kind, object, plan);
    }
    let propagation = match () {
        () if has_waiting && has_dependents => Propagation::Foreground,
        () if object.meta().has_finalizer(ORPHAN) => Propagation::Orphan,
        () if object.meta().has_finalizer(FOREGROUND) => Propagation::Foreground,
        () => Propagation::Background,
    };

    // The cache may show that the owner is gone before it shows that the object was orphaned or has another owner.
    plan.steps.push(Step::Collect { kind: kind.clone(), seen: object.clone(), propagation });
}

fn look_up(snap: &Snapshot, object: &ObjectRef, reference: &OwnerReference) -> Owner {
    let Some(kind) = snap.kind_named(&reference.api_version, &reference.kind) else {
        // The kind is not served now. Keeping the dependent is the safe choice.
        return Owner::Solid;
    };
    if kind.namespaced && object.key().namespace().is_empty() {
        return Owner::Solid; // such a reference is invalid, and no reason to delete anything
    }
    match owner_object(snap, object, reference) {
        Some(owner) if waits(owner) => Owner::Waiting,
        Some(_) => Owner::Solid,
        None => Owner::Gone(kind.clone(), kind.key(object.key().namespace(), &reference.name)),
    }
}

/// Whether the owner exists, but in a namespace that is not the object's.
fn is_out_of_reach(snap: &Snapshot, object: &ObjectRef, reference: &OwnerReference) -> bool {
    // The search visits every namespace, which is too slow for the many pods of a deleted workload.
    if POD.is(object.key().resource()) || owner_object(snap, object, reference).is_some() {
        return false;
    }
    let Some(kind) = snap.kind_named(&reference.api_version, &reference.kind).filter(|kind| kind.namespaced) else {
        return false;
    };
    let prefix = NAMESPACE.resource().prefix();
    let mut namesakes = snap.range(&prefix).filter_map(|it| snap.object(&kind.key(it.key().name(), &reference.name)));
    namesakes.any(|owner| owner.meta().uid() == reference.uid)
}

fn owner_object<'s>(snap: &'s Snapshot, object: &ObjectRef, reference: &OwnerReference) -> Option<&'s ObjectRef> {
    let kind = snap.kind_named(&reference.api_version, &reference.kind)?;
    let owner = snap.object(&kind.key(object.key().namespace(), &reference.name))?;
    (owner.meta().uid() == reference.uid).then_some(owner)
}

fn keep_owners(kind: &Kind, object: &ObjectRef, kept: Vec<&OwnerReference>, plan: &mut Plan) {
    patch_meta(kind, object, "ownerReferences", to_tree(&kept), plan);
}

/// Breaks a cycle of objects that wait for each other.
fn unblock_owners(kind: &Kind, object: &ObjectRef, plan: &mut Plan) {
    let owners = object.meta().owner_references.iter().cloned();
    let unblocked: Vec<OwnerReference> =
        owners.map(|owner| OwnerReference { block_owner_deletion: Some(false), ..owner }).collect();
    patch_meta(kind, object, "ownerReferences", to_tree(&unblocked), plan);
}

fn orphan_dependents(snap: &Snapshot, kind: &Kind, object: &ObjectRef, plan: &mut Plan) {
    let uid = object.meta().uid();
    for dependent in snap.dependents(uid) {
        let Some(kind) = snap.kind_of(dependent.key()) else { continue };
        let kept = dependent.meta().owner_references.iter().filter(|owner| owner.uid != *uid).collect();
        keep_owners(kind, dependent, kept, plan);
    }
    remove_finalizer(snap, kind, object, ORPHAN, plan);
}

fn remove_finalizer(snap: &Snapshot, kind: &Kind, object: &ObjectRef, name: &str, plan: &mut Plan) {
    // A dependent that is missed now is collected as soon as it is listed. That loses an orphan, but only upsets the
    // order of a foreground deletion, which a broken conversion webhook must not block for good.
    if name == ORPHAN || plan.observing_since.is_none_or(|start| snap.now() < start + LIST_WAIT) {
        let namespace = object.key().namespace();
        unlisted::kinds(snap, namespace).for_each(|kind| plan.confirm_none(kind, namespace));
    }

    let kept: Vec<&String> = object.meta().finalizers.iter().filter(|finalizer| *finalizer != name).collect();
    patch_meta(kind, object, "finalizers", to_tree(&kept), plan);
}

/// Replaces a metadata list, if the object has not changed.
fn patch_meta(kind: &Kind, object: &ObjectRef, field: &str, list: skiff_object::Tree, plan: &mut Plan) {
    let mut body = json!({"metadata": {
        "uid": object.meta().uid(), "resourceVersion": object.revision().to_string(),
    }});
    body.set(&format!("metadata.{field}"), list);
    plan.patch(kind, object.key(), PatchKind::Merge, body);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{check_key, plan_of, situation};
    use expect_test::{Expect, expect};
    use skiff_client::snapshot::State;
    use skiff_object::{Object, Revision, Timestamp};

    #[track_caller]
    fn check(key: &str, situation: &str, expect: Expect) {
        check_key(&CONTROLLER, &Key::parse(key).unwrap(), situation, expect);
    }

    #[test]
    fn dependents_of_a_deleted_owner_are_deleted() {
        let orphaned = r#"metadata.ownerReferences=[{"apiVersion":"v1","kind":"ConfigMap","name":"ghost","uid":"u"}]"#;
        check(
            "pods/default/web",
            &format!("pod web {orphaned}"),
            expect![[r#"
            abort if exists: configmap/ghost
            delete pod/web propagation=Background
        "#]],
        );
        check("pods/default/web", "configmap owner\n pod web owner=owner", expect![[""]]);
    }

    #[test]
    fn a_dangling_reference_is_removed_if_another_owner_exists() {
        let two = r#"metadata.ownerReferences=[{"apiVersion":"v1","kind":"ConfigMap","name":"ghost","uid":"u"},{"apiVersion":"v1","kind":"ConfigMap","name":"owner","uid":"configmap-owner"}]"#;
        check(
            "pods/default/web",
            &format!("configmap owner\n pod web {two}"),
            expect![[r#"
            abort if exists: configmap/ghost
            patch pod/web {"metadata":{"ownerReferences":[{"apiVersion":"v1","kind":"ConfigMap","name":"owner","uid":"configmap-owner"}],"resourceVersion":"2","uid":"pod-web"}}
        "#]],
        );
    }

    #[test]
    fn foreground_deletion_waits_for_blocking_dependents() {
        let owner = "rs web deleting finalizer=foregroundDeletion";
        check("replicasets.apps/default/web", &format!("{owner}\n pod a owner=web"), expect![[""]]);
        check(
            "pods/default/a",
            &format!("{owner}\n pod a owner=web"),
            expect![[r#"
            delete pod/a propagation=Background
        "#]],
        );
        check(
            "replicasets.apps/default/web",
            owner,
            expect![[r#"
            patch replicaset/web {"metadata":{"finalizers":[],"resourceVersion":"1","uid":"rs-web"}}
        "#]],
        );
    }

    #[test]
    fn orphaning_removes_owner_references_first() {
        check(
            "replicasets.apps/default/web",
            "rs web deleting finalizer=orphan\n pod a owner=web",
            expect![[r#"
            patch pod/a {"metadata":{"ownerReferences":[],"resourceVersion":"2","uid":"pod-a"}}
            patch replicaset/web {"metadata":{"finalizers":[],"resourceVersion":"1","uid":"rs-web"}}
        "#]],
        );
    }

    #[test]
    fn owners_of_unknown_kinds_count_as_alive() {
        let strange = r#"metadata.ownerReferences=[{"apiVersion":"x.y/v1","kind":"Thing","name":"t","uid":"u"}]"#;
        check("pods/default/web", &format!("pod web {strange}"), expect![[""]]);
    }

    const DEPENDENT: &str =
        r#"pod web metadata.ownerReferences=[{"apiVersion":"x.y/v1","kind":"Thing","name":"t","uid":"u"}]"#;

    /// The plans after the owner of [`DEPENDENT`] has left the cache, once its kind is not served. `lists` has the
    /// revisions at which the kind was listed until then; 0 stands for a 404.
    fn plans_without_owner(lists: &[u64], finalizers: &[&str], definition: &str) -> String {
        let mut state = State::default();
        state.replace(situation(DEPENDENT).remove(0), Timestamp::UNIX_EPOCH);
        for revision in lists {
            state.listed_at(&Kind::fixed("x.y", "v1", "Thing", "things", true), Revision(*revision));
        }

        let text = json!({"metadata": {"uid": "u", "finalizers": finalizers}}).to_string();
        let owner = Object::new(Key::of("things.x.y", "default", "t"), Revision(1), text.into());
        let change = Change { before: Some(owner), after: None };
        let keys = concerned(&Snapshot::new(state.into(), Timestamp::UNIX_EPOCH), &change);
        keys.iter().map(|key| plan_of(&CONTROLLER, key, &format!("{DEPENDENT}\n {definition}"))).collect()
    }

    #[test]
    fn dependents_stay_if_their_owner_only_left_the_cache_with_its_kind() {
        assert_eq!(plans_without_owner(&[], &[], ""), "");
        assert_eq!(plans_without_owner(&[1, 0], &[], ""), "");
        assert_eq!(plans_without_owner(&[1, 0], &["x.y/hold"], ""), "");
    }

    #[test]
    fn dependents_follow_an_owner_that_was_deleted_with_its_definition() {
        let plan = |definition: &str| plans_without_owner(&[1], &[], definition);
        assert_eq!(plan("customresourcedefinition things.x.y deleting"), "again after 1s\n");
        assert_eq!(
            plan(""),
            "abort if exists: customresourcedefinition/things.x.y\ndelete pod/web propagation=Background\n"
        );
        assert_eq!(plan("customresourcedefinition things.x.y"), "", "it is only not served");
        assert!(plans_without_owner(&[1], &["x.y/released"], "").contains("delete pod/web"));
    }

    #[test]
    fn an_owner_in_another_namespace_is_reported_and_not_blocked() {
        let situation = "ns a\n configmap a/owner deleting finalizer=foregroundDeletion\n secret b/s owner=owner";
        let plan = |key: &str| plan_of(&CONTROLLER, &Key::parse(key).unwrap(), situation);
        assert!(plan("secrets/b/s").starts_with("event secret/s Warning OwnerRefInvalidNamespace"));
        assert!(plan("configmaps/a/owner").contains(r#""finalizers":[]"#));
    }
}
