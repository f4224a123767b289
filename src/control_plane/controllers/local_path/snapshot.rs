//! VolumeSnapshots of local volumes: the next step for a snapshot or its content. Pure.
//!
//! A snapshot is a copy in the directory `.snapshots` beside its volume. The content is created first and says where, so
//! that no copy exists without an object. The names, and the finalizer of the content, are those of upstream's snapshot
//! controller, which may run too.
//!
//! A content is deleted only for a snapshot that is seen being deleted. One whose snapshot is merely absent may have been
//! exported from another cluster.

use std::path::Path;

use super::volume::ERASE_IMMEDIATELY;
use super::{reclaim, sources, volume};
use crate::shared::unlisted;
use skiff_client::Snapshot;
use skiff_client::volumes::local::{
    self, PROVISIONER, SNAPSHOT_CLASS, SNAPSHOT_CONTENT, SnapshotHandle, SourceError, VOLUME_SNAPSHOT,
};
use skiff_client::volumes::{PROVISIONED_BY, Volume};
use skiff_object::local_volume::{Action, Done, LocalVolume};
use skiff_object::tree::json;
use skiff_object::view::{Node, PersistentVolume};
use skiff_object::{Key, ObjectRef, Quantity, Timestamp, Tree, TreePath};
use skiff_volume_api::replicated;

const FINALIZER: &str = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";
/// Keeps a deleted snapshot until its restores are complete and its content is being deleted.
pub const SNAPSHOT_FINALIZER: &str = "local.path.provisioner/snapshot-protection";
const DEFAULT_CLASS: &str = "snapshot.storage.kubernetes.io/is-default-class";
/// The handle that the content will have.
const LOCATION: &str = "local.path.provisioner/snapshot-handle";
pub const DIR: &str = ".snapshots";

#[derive(Debug)]
pub enum Step {
    Nothing,
    /// Adds [`SNAPSHOT_FINALIZER`].
    Protect(ObjectRef),
    /// Removes it, if the API server confirms that no content is left to delete.
    Unprotect(ObjectRef),
    /// Waits, with an Event.
    Warn {
        object: ObjectRef,
        reason: &'static str,
        message: String,
    },
    CreateContent(Tree),
    UpdateContent(Tree),
    /// Merges this into the status of a snapshot or content.
    SetStatus(ObjectRef, Tree),
    /// Reports an error in the status, and tries again.
    Fail(ObjectRef, String),
    /// Sets the status afterwards.
    Copy {
        content: ObjectRef,
        node: String,
        request: LocalVolume,
        status: Tree,
    },
    DeleteContent(ObjectRef),
    /// Erases the copy, if any, and then updates the content, if the API server confirms that its snapshot is gone.
    Release {
        content: ObjectRef,
        erase: Option<(String, LocalVolume)>,
        released: Tree,
    },
}

/// The keys to sync after a change of a snapshot, a content or a class.
pub fn affected(snap: &Snapshot, key: &Key, object: Option<&ObjectRef>) -> Vec<Key> {
    match object {
        Some(snapshot) if VOLUME_SNAPSHOT.is(key.resource()) => {
            vec![key.clone(), SNAPSHOT_CONTENT.key("", &local::content_name(snapshot))]
        }
        Some(content) if SNAPSHOT_CONTENT.is(key.resource()) => vec![key.clone(), snapshot_key(&content.tree())],
        _ => snap.range(&VOLUME_SNAPSHOT.resource().prefix()).map(|snapshot| snapshot.key().clone()).collect(),
    }
}

pub fn snapshot_key(content: &Tree) -> Key {
    VOLUME_SNAPSHOT.key(content.text("spec.volumeSnapshotRef.namespace"), content.text("spec.volumeSnapshotRef.name"))
}

/// How a copy was made.
pub fn describe(done: &Done) -> String {
    let method = if done.has_reflinks { "with reflinks" } else { "by copying" };
    if done.was_frozen { format!("{method}, with a freeze of the pods") } else { method.to_owned() }
}

pub fn next_for_snapshot(snap: &Snapshot, key: &Key) -> Step {
    let Some(snapshot) = snap.object(key) else { return Step::Nothing };
    let is_protected = snapshot.meta().has_finalizer(SNAPSHOT_FINALIZER);
    if snapshot.meta().is_deleting() {
        return finalize(snap, snapshot);
    }
    let tree = snapshot.tree();
    let name = local::content_name(snapshot);

    let Some(mut content) = snap.object(&SNAPSHOT_CONTENT.key("", &name)).map(|content| content.tree()) else {
        // A snapshot that had a content is of that moment. It must not be taken again.
        let is_new = tree.has("spec.source.persistentVolumeClaimName") && !tree.has("status.creationTime");
        return if is_new { take(snap, snapshot, &tree) } else { Step::Nothing };
    };
    if content.text("spec.driver") != PROVISIONER || snapshot_key(&content) != *key {
        return Step::Nothing;
    }

    match content.text("spec.volumeSnapshotRef.uid") {
        uid if !is_protected && (uid.is_empty() || uid == snapshot.meta().uid()) => Step::Protect(snapshot.clone()),
        "" => {
            content.set("spec.volumeSnapshotRef.uid", snapshot.meta().uid());
            Step::UpdateContent(content)
        }
        uid if uid == snapshot.meta().uid() => report(snapshot, &tree, &content),
        _ => Step::Nothing,
    }
}

fn finalize(snap: &Snapshot, snapshot: &ObjectRef) -> Step {
    if !snapshot.meta().has_finalizer(SNAPSHOT_FINALIZER) {
        return Step::Nothing;
    }
    let is_ready = snapshot.tree().flag("status.readyToUse") == Some(true);
    if let Some(claim) = sources::pending_claim(snap, snapshot.key()).filter(|_| is_ready) {
        let message =
            format!("the snapshot stays until claim {:?} has been filled from it, or is deleted", claim.name());
        return Step::Warn { object: snapshot.clone(), reason: "SnapshotDeletePending", message };
    }

    match snap.object(&SNAPSHOT_CONTENT.key("", &local::content_name(snapshot))) {
        Some(content) if is_to_delete_with(content, snapshot) => Step::DeleteContent(content.clone()),
        _ => Step::Unprotect(snapshot.clone()),
    }
}

pub fn is_to_delete_with(content: &ObjectRef, snapshot: &ObjectRef) -> bool {
    let tree = content.tree();
    tree.text("spec.driver") == PROVISIONER
        && tree.text("spec.volumeSnapshotRef.uid") == snapshot.meta().uid()
        && tree.text("spec.deletionPolicy") == "Delete"
        && !content.meta().is_deleting()
}

fn take(snap: &Snapshot, snapshot: &ObjectRef, tree: &Tree) -> Step {
    let fail = |why: String| Step::Fail(snapshot.clone(), why);
    let claim = tree.text("spec.source.persistentVolumeClaimName");
    let source = local::volume_of(snap, snapshot.key().namespace(), claim);

    let class = match tree.text("spec.volumeSnapshotClassName") {
        "" => default_class(snap),
        name => match snap.object(&SNAPSHOT_CLASS.key("", name)).map(|class| class.tree()) {
            Some(class) if class.text("driver") == PROVISIONER => Some(class),
            _ if source.is_ok() => {
                return fail(format!("no VolumeSnapshotClass {name:?} has the driver {PROVISIONER}"));
            }
            _ => return Step::Nothing,
        },
    };
    let volume = match source {
        Ok(volume) => volume,
        // Without a class, the snapshot may be meant for another driver.
        Err(SourceError::Foreign) if !tree.has("spec.volumeSnapshotClassName") => return Step::Nothing,
        Err(error) => return fail(format!("cannot take a snapshot of claim {claim:?}: {error}")),
    };
    if replicated::name_of(&volume).is_some() {
        return fail(format!(
            "claim {claim:?} has a replicated volume, which has no snapshots: use `skiff volume backup`"
        ));
    }
    let name = local::content_name(snapshot);
    let Some(handle) = location(snap, &volume, &name) else {
        return fail(format!("the node of volume {} is gone", volume.name()));
    };
    if !snapshot.meta().has_finalizer(SNAPSHOT_FINALIZER) {
        return Step::Protect(snapshot.clone());
    }

    let mut spec = json!({
        "driver": PROVISIONER,
        "deletionPolicy": class.as_ref().map_or("Delete", |class| class.text("deletionPolicy")),
        "source": {"volumeHandle": volume.name()},
        "sourceVolumeMode": "Filesystem",
        "volumeSnapshotRef": {
            "apiVersion": VOLUME_SNAPSHOT.api_version(), "kind": "VolumeSnapshot", "uid": snapshot.meta().uid(),
            "namespace": snapshot.key().namespace(), "name": snapshot.key().name(),
        },
    });
    if let Some(class) = &class {
        spec.set("volumeSnapshotClassName", class.text("metadata.name"));
    }
    let mut metadata = json!({"name": name, "finalizers": [FINALIZER], "annotations": {LOCATION: handle.to_string()}});
    // The snapshot may outlive the volume and its class.
    if volume::is_erased_immediately(snap, &volume) {
        metadata["annotations"][ERASE_IMMEDIATELY] = "true".into();
    }
    Step::CreateContent(json!({"metadata": metadata, "spec": spec}))
}

fn default_class(snap: &Snapshot) -> Option<Tree> {
    let prefix = SNAPSHOT_CLASS.resource().prefix();
    let defaults = snap.range(&prefix).filter(|class| class.meta().annotation(DEFAULT_CLASS) == Some("true"));
    defaults.map(|class| class.tree()).find(|class| class.text("driver") == PROVISIONER)
}

fn location(snap: &Snapshot, volume: &Volume, name: &str) -> Option<SnapshotHandle> {
    let (node, request) = volume::removal(snap, volume).ok()??;
    let path = Path::new(&request.path).parent()?.join(DIR).join(name).display().to_string();
    Some(SnapshotHandle { node: if volume.required_nodes().is_some() { node } else { String::new() }, path })
}

/// Copies the status of the content to its snapshot.
fn report(snapshot: &ObjectRef, tree: &Tree, content: &Tree) -> Step {
    let mut status = json!({
        "boundVolumeSnapshotContentName": content.text("metadata.name"),
        "readyToUse": content.flag("status.readyToUse") == Some(true),
        "error": content.at("status.error"),
    });
    if let Some(nanos) = content.int("status.creationTime") {
        status.set("creationTime", Timestamp::from_nanos(nanos.into()).to_string());
    }
    if let Some(bytes) = content.int("status.restoreSize") {
        status.set("restoreSize", Quantity::from_bytes(bytes).to_string());
    }

    // Only these, since upstream's controller may spell the others differently.
    let fields = ["boundVolumeSnapshotContentName", "readyToUse", "error.message"];
    let is_same = |field: &&str| tree.at(&format!("status.{field}")) == status.at(field);
    if fields.iter().all(is_same) { Step::Nothing } else { Step::SetStatus(snapshot.clone(), status) }
}

pub fn next_for_content(snap: &Snapshot, key: &Key) -> Step {
    let Some(content) = snap.object(key) else { return Step::Nothing };
    let mut tree = content.tree();
    if tree.text("spec.driver") != PROVISIONER {
        return Step::Nothing;
    }
    let handle = handle_of(content);

    let uid = tree.text("spec.volumeSnapshotRef.uid");
    let has_snapshot = snap.object(&snapshot_key(&tree)).is_some_and(|it| it.meta().uid() == uid);
    let is_protected = content.meta().has_finalizer(FINALIZER);
    if content.meta().is_deleting() {
        return if is_protected && !is_wanted(snap, &tree) { release(snap, content, handle) } else { Step::Nothing };
    }
    if !uid.is_empty() && !has_snapshot {
        let is_unexpected = tree.text("spec.deletionPolicy") == "Delete" && unlisted::is_cached(snap, &VOLUME_SNAPSHOT);
        let Some(handle) = handle.filter(|_| is_unexpected) else { return Step::Nothing };
        let message = format!(
            "its VolumeSnapshot does not exist or has another UID, and the files are kept. To use them, create a content \
             with the snapshotHandle {handle}. To erase them, delete this one"
        );
        return Step::Warn { object: content.clone(), reason: "SnapshotMissing", message };
    }
    if !is_protected {
        tree.push_at("metadata.finalizers", Tree::from(FINALIZER));
        return Step::UpdateContent(tree);
    }
    if tree.flag("status.readyToUse") == Some(true) {
        return Step::Nothing;
    }

    let Some(handle) = handle else {
        return Step::Fail(content.clone(), format!("a snapshotHandle has the form NODE:/DIRECTORY/{DIR}/NAME"));
    };
    let status = json!({
        "snapshotHandle": handle.to_string(), "readyToUse": true, "error": null,
        "creationTime": i64::try_from(snap.now().as_nanos()).unwrap_or_default(),
    });
    let is_given = !tree.text("spec.source.snapshotHandle").is_empty();
    if is_given { Step::SetStatus(content.clone(), status) } else { copy(snap, content, &handle, status) }
}

/// Where the copy of a content is or will be.
pub fn handle_of(content: &ObjectRef) -> Option<SnapshotHandle> {
    let tree = content.tree();
    let given = Some(tree.text("spec.source.snapshotHandle")).filter(|handle| !handle.is_empty());
    let handle = given.or(content.meta().annotation(LOCATION)).and_then(SnapshotHandle::parse);
    // Nothing else is ever erased, whatever a handle says.
    handle.filter(|handle| Path::new(&handle.path).parent().is_some_and(|dir| dir.ends_with(DIR)))
}

/// Whether the content's snapshot exists and stays.
fn is_wanted(snap: &Snapshot, content: &Tree) -> bool {
    snap.object(&snapshot_key(content)).is_some_and(|snapshot| keeps(snapshot, content))
}

/// Upstream's controller holds a deleted snapshot until its content is gone.
pub fn keeps(snapshot: &ObjectRef, content: &Tree) -> bool {
    let is_needed = !snapshot.meta().is_deleting() || snapshot.meta().has_finalizer(SNAPSHOT_FINALIZER);
    snapshot.meta().uid() == content.text("spec.volumeSnapshotRef.uid") && is_needed
}

fn node_for(snap: &Snapshot, handle: &SnapshotHandle) -> Option<String> {
    match handle.node.as_str() {
        "" => volume::ready_node(snap),
        name => snap.find::<Node>("", name).map(|_| name.to_owned()),
    }
}

fn copy(snap: &Snapshot, content: &ObjectRef, handle: &SnapshotHandle, mut status: Tree) -> Step {
    let volume = snap.find::<PersistentVolume>("", content.tree().text("spec.source.volumeHandle"));
    let source = volume.as_deref().and_then(local::path_of);
    let (Some(volume), Some(source), Some(mut node)) = (volume, source, node_for(snap, handle)) else {
        return Step::Fail(content.clone(), "the volume or its node is gone".into());
    };

    let base = Path::new(&handle.path).parent().map(|dir| dir.display().to_string()).unwrap_or_default();
    let mut request = LocalVolume { base, source, ..LocalVolume::new(Action::Copy, handle.path.clone()) };
    if let Some(writers) = sources::Writers::of(snap, &volume) {
        node = match writers.copying_node((!handle.node.is_empty()).then_some(node.as_str())) {
            Ok(node) => node,
            Err(why) => {
                return Step::Fail(content.clone(), format!("cannot copy claim {:?}: {why}", writers.claim.name));
            }
        };
        request.busy_claim = Some(writers.claim);
    }
    status.set("restoreSize", volume.bytes());
    Step::Copy { content: content.clone(), node, request, status }
}

fn release(snap: &Snapshot, content: &ObjectRef, handle: Option<SnapshotHandle>) -> Step {
    let mut released = content.tree();
    let erase = match handle.filter(|_| released.text("spec.deletionPolicy") == "Delete") {
        None => None,
        // An administrator has given the files to another content, or to a volume.
        Some(handle) if reclaim::kept_snapshots(snap).iter().any(|other| other.path == handle.path) => None,
        Some(handle) if reclaim::kept_in(snap, &handle.node, &handle.path).is_some() => None,
        Some(handle) => match node_for(snap, &handle) {
            Some(node) => {
                let keep_as = successor(snap, content, &handle);
                Some((node, LocalVolume { keep_as, ..LocalVolume::new(Action::Delete, handle.path) }))
            }
            None if handle.node.is_empty() => return Step::Fail(content.clone(), "no node is ready".into()),
            None => None,
        },
    };

    let kept: Vec<_> = content.meta().finalizers.iter().filter(|name| *name != FINALIZER).collect();
    released.set("metadata.finalizers", json!(kept));
    Step::Release { content: content.clone(), erase, released }
}

/// Returns the PersistentVolume that would give a deleted snapshot's files to a claim of the snapshot's name, unless they
/// are to be erased at once. They may be the last copy of a volume.
fn successor(snap: &Snapshot, content: &ObjectRef, handle: &SnapshotHandle) -> Option<Tree> {
    let tree = content.tree();
    let source = snap.find::<PersistentVolume>("", tree.text("spec.source.volumeHandle"));
    if content.meta().annotation(ERASE_IMMEDIATELY) == Some("true")
        || source.is_some_and(|source| volume::is_erased_immediately(snap, &source))
    {
        return None;
    }

    let snapshot = snapshot_key(&tree);
    // An imported snapshot has no size, and a volume needs one.
    let size = Quantity::from_bytes(tree.int("status.restoreSize").unwrap_or_default().max(1 << 20));
    let mut spec = json!({
        "capacity": {"storage": size.to_string()},
        "accessModes": ["ReadWriteOnce"],
        "persistentVolumeReclaimPolicy": "Delete",
        "storageClassName": "",
        "claimRef": {"namespace": snapshot.namespace(), "name": snapshot.name()},
    });
    let mut annotations = json!({PROVISIONED_BY: PROVISIONER});
    if handle.node.is_empty() {
        spec.set("hostPath", json!({"path": handle.path, "type": "Directory"}));
    } else {
        spec.set("local", json!({"path": handle.path}));
        spec.set("nodeAffinity", volume::affinity(snap, &handle.node, ""));
        annotations[volume::NODE] = handle.node.as_str().into();
    }
    Some(json!({"metadata": {"name": content.key().name(), "annotations": annotations}, "spec": spec}))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::situation;
    use skiff_object::{Object, Revision};

    const VOLUME: &str = concat!(
        "node n1\n pvc data spec.volumeName=a\n pv a spec.local.path=/srv/a spec.claimRef.uid=pvc-data ",
        "spec.storageClassName=secret ",
        "annotations=pv.kubernetes.io/provisioned-by:rancher.io/local-path ",
        r#"spec.nodeAffinity.required.nodeSelectorTerms=[{"matchExpressions":[{"key":"x","operator":"DoesNotExist"}]}]"#,
    );

    fn snapshot_key() -> Key {
        VOLUME_SNAPSHOT.key("default", "monday")
    }

    fn snapshot() -> Tree {
        json!({"metadata": {"uid": "s1", "finalizers": [SNAPSHOT_FINALIZER]}, "spec": {"source": {"persistentVolumeClaimName": "data"}}})
    }

    fn cluster(snapshot: Option<&Tree>, content: Option<&Tree>) -> Snapshot {
        cluster_with("", snapshot, content)
    }

    fn cluster_with(more: &str, snapshot: Option<&Tree>, content: Option<&Tree>) -> Snapshot {
        let custom = [(snapshot_key(), snapshot), (SNAPSHOT_CONTENT.key("", "snapcontent-s1"), content)];
        let custom =
            custom.into_iter().filter_map(|(key, tree)| Some(Object::new(key, Revision(9), tree?.to_string().into())));
        Snapshot::of(situation(&format!("{VOLUME}\n {more}")).into_iter().chain(custom), Timestamp::UNIX_EPOCH)
    }

    fn content() -> Tree {
        match next_for_snapshot(&cluster(Some(&snapshot()), None), &snapshot_key()) {
            Step::CreateContent(content) => content,
            other => panic!("{other:?}"),
        }
    }

    fn next(snapshot: Option<&Tree>, content: &Tree) -> Step {
        next_for_content(&cluster(snapshot, Some(content)), &SNAPSHOT_CONTENT.key("", "snapcontent-s1"))
    }

    #[test]
    fn a_snapshot_is_a_copy_beside_its_volume() {
        let Step::Copy { node, request, status, .. } = next(Some(&snapshot()), &content()) else { panic!() };
        assert_eq!((node.as_str(), request.source.as_str()), ("n1", "/srv/a"));
        assert_eq!(status.text("snapshotHandle"), "n1:/srv/.snapshots/snapcontent-s1");
    }

    #[test]
    fn a_snapshot_that_has_lost_its_content_is_not_taken_again() {
        let mut restored = snapshot();
        restored.set("status.creationTime", "2026-01-01T00:00:00Z");
        assert!(matches!(next_for_snapshot(&cluster(Some(&restored), None), &snapshot_key()), Step::Nothing));
    }

    #[test]
    fn a_copy_is_erased_only_without_its_snapshot_and_by_its_policy() {
        let mut content = content();
        assert!(matches!(next(None, &content), Step::Warn { reason: "SnapshotMissing", .. }));

        content.set("metadata.deletionTimestamp", "2026-01-01T00:00:00Z");
        assert!(matches!(next(Some(&snapshot()), &content), Step::Nothing));
        assert!(matches!(next(None, &content), Step::Release { erase: Some(_), .. }));

        for (field, value) in [("spec.deletionPolicy", "Retain"), ("spec.source.snapshotHandle", "n1:/home/user")] {
            let mut other = content.clone();
            other.set(field, value);
            assert!(matches!(next(None, &other), Step::Release { erase: None, .. }), "{field}");
        }
    }

    #[test]
    fn a_deleted_snapshot_is_kept_for_a_claim_of_its_name_unless_its_volume_forbade_that() {
        let kept_for = |more: &str| {
            let Step::CreateContent(mut content) =
                next_for_snapshot(&cluster_with(more, Some(&snapshot()), None), &snapshot_key())
            else {
                panic!()
            };
            content.set("metadata.deletionTimestamp", "2026-01-01T00:00:00Z");
            let Step::Release { erase: Some((_, request)), .. } = next(None, &content) else { panic!() };
            request.keep_as.map(|volume| volume.text("spec.claimRef.name").to_owned())
        };
        assert_eq!(kept_for("").as_deref(), Some("monday"));
        assert_eq!(kept_for(&format!("storageclass secret annotations={ERASE_IMMEDIATELY}:true")), None);
    }

    #[test]
    fn a_snapshot_is_protected_before_it_is_taken_and_after_an_upgrade() {
        let mut bare = snapshot();
        bare.unset("metadata.finalizers");
        for content in [None, Some(&content())] {
            assert!(matches!(next_for_snapshot(&cluster(Some(&bare), content), &snapshot_key()), Step::Protect(_)));
        }
    }

    #[test]
    fn a_deleted_snapshot_waits_for_its_restores_and_takes_only_its_own_content_along() {
        const RESTORE: &str = concat!(
            "storageclass c .provisioner=rancher.io/local-path\n pvc new spec.storageClassName=c ",
            r#"spec.dataSource={"apiGroup":"snapshot.storage.k8s.io","kind":"VolumeSnapshot","name":"monday"}"#,
        );
        let mut deleted = snapshot();
        deleted.set("metadata.deletionTimestamp", "2026-01-01T00:00:00Z");
        deleted.set("status.readyToUse", true);
        let step = |more: &str, content: &Tree| {
            next_for_snapshot(&cluster_with(more, Some(&deleted), Some(content)), &snapshot_key())
        };

        assert!(matches!(step(RESTORE, &content()), Step::Warn { .. }));
        assert!(matches!(step(&format!("{RESTORE} spec.volumeName=b"), &content()), Step::DeleteContent(_)));
        assert!(keeps(&Object::new(snapshot_key(), Revision(9), deleted.to_string().into()), &content()));

        for (field, value) in [("spec.deletionPolicy", "Retain"), ("spec.volumeSnapshotRef.uid", "exported")] {
            let mut other = content();
            other.set(field, value);
            assert!(matches!(step("", &other), Step::Unprotect(_)), "{field}");
        }
    }

    #[test]
    fn a_claim_is_needed_until_its_snapshot_is_taken_or_refused() {
        let claim = skiff_object::kind::PERSISTENT_VOLUME_CLAIM.key("default", "data");
        for (status, content, is_needed) in [
            (json!({}), None, true),
            (json!({"error": {"message": "disk full"}}), Some(content()), true),
            (json!({"error": {"message": "no such class"}}), None, false),
            (json!({"creationTime": "2026-01-01T00:00:00Z"}), Some(content()), false),
        ] {
            let mut snapshot = snapshot();
            snapshot.set("status", status);
            let snap = cluster(Some(&snapshot), content.as_ref());
            assert_eq!(sources::pending_snapshot(&snap, &claim).is_some(), is_needed, "{snapshot}");
        }
    }

    #[test]
    fn the_sweep_finds_work_and_repeats_no_warning() {
        let swept = |snap| super::super::to_sweep(&snap).iter().map(|key| key.name().to_owned()).collect::<Vec<_>>();
        assert_eq!(swept(cluster(Some(&snapshot()), None)), ["data", "monday"]);
        assert_eq!(swept(cluster(None, Some(&content()))), ["data"]);
    }
}
