//! Decides which directories may be erased. Pure.
//!
//! With a `pathPattern`, and with volumes that users write themselves, several volumes can have the same directory.

use std::path::Path;

use super::snapshot::handle_of;
use skiff_client::volumes::local::{SNAPSHOT_CONTENT, SnapshotHandle, is_provisioned, path_of};
use skiff_client::{ObjectView, Snapshot};
use skiff_object::kind::NAMESPACE;
use skiff_object::view::{Node, PersistentVolume, PersistentVolumeClaim};

/// The annotation with the [`cluster_id`] under which a volume was provisioned.
pub const CLUSTER: &str = "local.path.provisioner/cluster";

/// A restore keeps it, and a new installation does not.
pub fn cluster_id(snap: &Snapshot) -> Option<&str> {
    snap.object(&NAMESPACE.key("", "kube-system")).map(|namespace| namespace.meta().uid())
}

/// Whether the volume still names the claim for which another cluster made it. Nobody has deleted that claim here.
pub fn is_imported(snap: &Snapshot, volume: &ObjectView<PersistentVolume>) -> bool {
    let is_foreign = volume.meta().annotation(CLUSTER).is_some_and(|id| Some(id) != cluster_id(snap));
    is_foreign && volume.name().strip_prefix("pvc-") == Some(volume.claim_uid())
}

/// The ID for a volume of an older release. Its claim proves that it belongs to this cluster.
pub fn missing_cluster_id<'a>(snap: &'a Snapshot, volume: &ObjectView<PersistentVolume>) -> Option<&'a str> {
    let reference = volume.spec.claim_ref.as_ref()?;
    let claim = snap.find::<PersistentVolumeClaim>(&reference.namespace, &reference.name)?;
    let lacks_it = is_provisioned(volume) && volume.meta().annotation(CLUSTER).is_none();
    cluster_id(snap).filter(|_| lacks_it && claim.uid() == reference.uid)
}

/// Whether a deleted volume has to stay as the record of its erasure. The annotation tells it from a volume of k3s's
/// provisioner, which has the same name and would never let it go.
pub fn awaits_erasure(snap: &Snapshot, volume: &ObjectView<PersistentVolume>) -> bool {
    volume.meta().annotation(CLUSTER).is_some() && is_unwanted(snap, volume)
}

/// Where the snapshots are whose contents are not being deleted.
pub fn kept_snapshots(snap: &Snapshot) -> Vec<SnapshotHandle> {
    let prefix = SNAPSHOT_CONTENT.resource().prefix();
    snap.range(&prefix).filter(|content| !content.meta().is_deleting()).filter_map(handle_of).collect()
}

/// Whether the volume is to be deleted: its policy says so, and the claim that it was bound to is gone.
///
/// The phase cannot tell. It stays `Released` for a moment after an administrator has given the volume to a new claim.
pub fn is_unwanted(snap: &Snapshot, volume: &ObjectView<PersistentVolume>) -> bool {
    let Some(reference) = volume.spec.claim_ref.as_ref().filter(|reference| !reference.uid.is_empty()) else {
        return false;
    };
    let claim = snap.find::<PersistentVolumeClaim>(&reference.namespace, &reference.name);
    let has_claim = claim.is_some_and(|claim| claim.uid() == reference.uid);

    is_provisioned(volume)
        && volume.spec.persistent_volume_reclaim_policy == "Delete"
        && !has_claim
        && !is_imported(snap, volume)
}

/// A volume whose data would be lost if `path` were erased on `node`.
pub fn kept_in(snap: &Snapshot, node: &str, path: &str) -> Option<ObjectView<PersistentVolume>> {
    on_node(snap, node).find(|volume| {
        path_of(volume).is_some_and(|other| Path::new(&other).starts_with(path)) && !is_unwanted(snap, volume)
    })
}

/// A volume whose deletion will erase `path` on `node`, or a part of it.
pub fn about_to_erase(snap: &Snapshot, node: &str, path: &str) -> Option<ObjectView<PersistentVolume>> {
    let overlaps = |other: String| Path::new(&other).starts_with(path) || Path::new(path).starts_with(&other);
    on_node(snap, node).find(|volume| is_unwanted(snap, volume) && path_of(volume).is_some_and(overlaps))
}

pub fn on_node(snap: &Snapshot, node: &str) -> impl Iterator<Item = ObjectView<PersistentVolume>> {
    let node = snap.find::<Node>("", node);
    snap.list::<PersistentVolume>("").into_iter().filter(move |volume| {
        let required = volume.spec.node_affinity.as_ref().and_then(|affinity| affinity.required.as_ref());
        required.zip(node.as_ref()).is_none_or(|(required, node)| required.matches(&node.meta().labels, node.name()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::snapshot;

    /// A volume on the node n1 whose claim is gone.
    const OLD: &str = concat!(
        "pv old phase=Released annotations=pv.kubernetes.io/provisioned-by:rancher.io/local-path ",
        "spec.persistentVolumeReclaimPolicy=Delete spec.local.path=/srv/shop/data ",
        r#"spec.claimRef={"namespace":"default","name":"data","uid":"gone"} "#,
        r#"spec.nodeAffinity.required.nodeSelectorTerms=[{"matchExpressions":[{"key":"one","operator":"Exists"}]}]"#,
    );
    const OTHERS: &str = "node n1 labels=one\n node n2\n pvc data";

    #[test]
    fn a_released_volume_that_was_given_away_is_not_erased() {
        for (change, is_erased) in [
            ("", true),
            ("spec.persistentVolumeReclaimPolicy=Retain", false),
            ("spec.claimRef=null", false),
            ("spec.claimRef.uid=", false),
            ("spec.claimRef.uid=pvc-data", false),
        ] {
            let snap = snapshot(&format!("{OTHERS}\n {OLD} {change}"));
            assert_eq!(is_unwanted(&snap, &snap.find("", "old").unwrap()), is_erased, "{change}");
        }
    }

    #[test]
    fn a_directory_stays_while_another_volume_has_data_in_it() {
        for (other, stays) in [
            ("spec.hostPath.path=/srv/shop/data/", true),
            ("spec.local.path=/srv/shop/data/part", true),
            ("spec.local.path=/srv/shop/data-2", false),
            ("spec.hostPath.path=/srv", false),
        ] {
            let snap = snapshot(&format!("{OTHERS}\n {OLD}\n pv other {other}"));
            assert_eq!(kept_in(&snap, "n1", "/srv/shop/data").is_some(), stays, "{other}");
        }
    }

    #[test]
    fn a_new_volume_waits_until_its_directory_has_been_erased() {
        let snap = snapshot(&format!("{OTHERS}\n {OLD} phase=Bound"));
        assert!(about_to_erase(&snap, "n1", "/srv/shop/data").is_some());
        assert!(about_to_erase(&snap, "n1", "/srv/shop/data/part").is_some());
        assert!(about_to_erase(&snap, "n1", "/srv/shop/other").is_none());
        assert!(about_to_erase(&snap, "n2", "/srv/shop/data").is_none());
    }

    #[test]
    fn an_old_volume_is_marked_as_of_this_cluster_if_its_claim_is_here() {
        for (claim, id) in [("pvc-data", Some("here")), ("gone", None)] {
            let snap = snapshot(&format!(
                "namespace kube-system metadata.uid=here\n {OTHERS}\n {OLD} spec.claimRef.uid={claim}"
            ));
            assert_eq!(missing_cluster_id(&snap, &snap.find("", "old").unwrap()), id);
        }
    }

    #[test]
    fn an_exported_volume_is_not_erased_until_it_has_had_a_claim_here() {
        for (is_own, claim, is_erased) in [(true, "gone", true), (false, "gone", false), (false, "later", true)] {
            let cluster = if is_own { "here" } else { "other" };
            let annotations =
                format!(r#"{{"pv.kubernetes.io/provisioned-by":"rancher.io/local-path","{CLUSTER}":"{cluster}"}}"#);
            let volume = format!(
                "{} metadata.annotations={annotations} spec.claimRef.uid={claim}",
                OLD.replace("pv old", "pv pvc-gone")
            );
            let snap = snapshot(&format!("namespace kube-system metadata.uid=here\n {volume}"));
            assert_eq!(awaits_erasure(&snap, &snap.find("", "pvc-gone").unwrap()), is_erased, "{volume}");
        }
    }

    #[test]
    fn a_volume_of_another_provisioner_or_release_is_left_to_it() {
        let of = |marks: &str| {
            let snap = snapshot(&format!("namespace kube-system metadata.uid=here\n {OTHERS}\n {OLD} {marks}"));
            let volume = snap.find("", "old").unwrap();
            (is_unwanted(&snap, &volume), awaits_erasure(&snap, &volume), missing_cluster_id(&snap, &volume).is_some())
        };
        assert_eq!(of(""), (true, false, false));
        assert_eq!(of("annotations=other"), (false, false, false));
        assert_eq!(of("annotations=other spec.claimRef.uid=pvc-data"), (false, false, false));
    }

    #[test]
    fn the_snapshot_of_a_content_that_is_being_deleted_is_not_kept() {
        use skiff_object::tree::json;
        use skiff_object::{Object, Revision, Timestamp};

        let contents = [("kept", None), ("going", Some(Timestamp::UNIX_EPOCH))].map(|(name, deleted_at)| {
            let source = json!({"snapshotHandle": format!("n1:/srv/.snapshots/{name}")});
            let tree = json!({"metadata": {"name": name, "deletionTimestamp": deleted_at}, "spec": {"source": source}});
            Object::new(SNAPSHOT_CONTENT.key("", name), Revision(1), tree.to_string().into())
        });
        let kept = kept_snapshots(&Snapshot::of(contents, Timestamp::UNIX_EPOCH));
        assert_eq!(kept, [SnapshotHandle::parse("n1:/srv/.snapshots/kept").unwrap()]);
    }
}
