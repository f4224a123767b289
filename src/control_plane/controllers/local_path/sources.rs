//! The sources of copies: the pods that write to one, and the incomplete copies that keep a deleted one. Pure.
//!
//! The object that asks for a copy is the record, so the protection begins with its creation and outlasts any failure.

use skiff_client::volumes::local::{self, PROVISIONER, VOLUME_SNAPSHOT};
use skiff_client::volumes::{Claim, Volume};
use skiff_client::{Change, ObjectView, Snapshot};
use skiff_object::kind::PERSISTENT_VOLUME_CLAIM;
use skiff_object::local_volume::BusyClaim;
use skiff_object::view::{PersistentVolumeClaim, Pod};
use skiff_object::{Key, Kind, ObjectRef, TreePath};
use skiff_volume_api::backups::{FREEZE_TIMEOUT, freeze_timeout_seconds};

/// Longer than for a backup, which can do without a freeze. Most copies need a fraction of a second.
const FREEZE_TIMEOUT_DEFAULT_SECONDS: u32 = 60;

/// The pods that can write to a volume.
pub struct Writers {
    pub claim: BusyClaim,
    /// Sorted, and not empty.
    nodes: Vec<String>,
    is_shared: bool,
}

impl Writers {
    /// Returns `None` if there are none.
    pub fn of(snap: &Snapshot, volume: &Volume) -> Option<Self> {
        let reference = volume.spec.claim_ref.as_ref()?;
        let pods = snap.pods_with_claim(&reference.namespace, &reference.name);
        let writing = pods.iter().filter(|pod| can_write(pod, &reference.name));
        let mut nodes = Vec::from_iter(writing.map(|pod| pod.spec.node_name.clone()));
        nodes.sort();

        let claim = snap.find::<PersistentVolumeClaim>(&reference.namespace, &reference.name);
        let timeout = claim.and_then(|claim| claim.meta().annotation(FREEZE_TIMEOUT).and_then(freeze_timeout_seconds));
        let claim = BusyClaim {
            namespace: reference.namespace.clone(),
            name: reference.name.clone(),
            freeze_timeout_seconds: timeout.unwrap_or(FREEZE_TIMEOUT_DEFAULT_SECONDS),
        };
        (!nodes.is_empty()).then(|| Self { claim, nodes, is_shared: volume.required_nodes().is_none() })
    }

    /// Chooses the node that makes a copy, which has to freeze all writers. `target` is the node that has the copy's
    /// directory, unless all nodes share that.
    pub fn copying_node(&self, target: Option<&str>) -> Result<String, String> {
        let node = target.unwrap_or(&self.nodes[0]);
        match self.nodes.iter().find(|other| self.is_shared && *other != node) {
            None => Ok(node.to_owned()),
            Some(other) => Err(format!(
                "a pod on node {other} can write to it, and node {node} cannot freeze that pod for a copy of one \
                 moment: stop the pod, or mount the claim with readOnly"
            )),
        }
    }
}

fn can_write(pod: &ObjectView<Pod>, claim: &str) -> bool {
    let mut volumes = pod.spec.volumes.iter().filter(|it| it.claim_name(pod.name()).as_deref() == Some(claim));
    pod.is_scheduled()
        && !pod.is_terminal()
        && volumes.any(|it| it.persistent_volume_claim.as_ref().is_none_or(|source| !source.read_only))
}

/// The claim or snapshot of which a claim or snapshot is a copy.
pub fn source_of(object: &ObjectRef) -> Option<Key> {
    let namespace = object.key().namespace();
    if VOLUME_SNAPSHOT.is(object.key().resource()) {
        let tree = object.tree();
        let claim = tree.text("spec.source.persistentVolumeClaimName");
        return (!claim.is_empty()).then(|| PERSISTENT_VOLUME_CLAIM.key(namespace, claim));
    }

    let claim = Claim::new(object)?;
    let source = claim.data_source()?;
    let is_named = |kind: &&Kind| *kind.group == *source.api_group && *kind.kind == *source.kind;
    let kind = [&PERSISTENT_VOLUME_CLAIM, &VOLUME_SNAPSHOT].into_iter().find(is_named)?;
    Some(kind.key(namespace, &source.name))
}

/// The deleted claims that may be waiting for this change of a claim or snapshot.
pub fn deleted_source_claims(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let claims = change.states().filter_map(source_of).filter_map(|key| Claim::new(snap.object(&key)?));
    claims.filter(Claim::is_deleting).map(|claim| claim.key().clone()).collect()
}

/// A claim that is still to be filled from `source`.
pub fn pending_claim(snap: &Snapshot, source: &Key) -> Option<Claim> {
    snap.claims_naming("").into_iter().find(|claim| {
        source_of(claim.object()).as_ref() == Some(source)
            && !claim.is_deleting()
            && claim.class(snap).is_some_and(|class| class.provisioner == PROVISIONER)
    })
}

/// The name of a snapshot that is still to be taken of `claim`.
pub fn pending_snapshot(snap: &Snapshot, claim: &Key) -> Option<String> {
    let prefix = VOLUME_SNAPSHOT.resource().prefix();
    let mut near = snap.range(&prefix).filter(|snapshot| snapshot.key().namespace() == claim.namespace());
    let pending = near.find(|snapshot| source_of(snapshot).as_ref() == Some(claim) && is_pending(snap, snapshot));
    pending.map(|snapshot| snapshot.key().name().to_owned())
}

fn is_pending(snap: &Snapshot, snapshot: &ObjectRef) -> bool {
    let tree = snapshot.tree();
    let is_accepted =
        tree.has("status.boundVolumeSnapshotContentName") || local::bound_content(snap, snapshot).is_some();
    let is_refused = tree.has("status.error.message") && !is_accepted;
    !snapshot.meta().is_deleting() && !tree.has("status.creationTime") && !is_refused
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::snapshot;

    /// The writers of a shared volume with pods on these nodes, each with the value of `readOnly`.
    fn writers(pods: &[(&str, bool)]) -> Option<Writers> {
        let mut text = r#"pv a spec.claimRef={"namespace":"default","name":"data"}"#.to_owned();
        for (node, is_read_only) in pods {
            let source = format!(r#"{{"claimName":"data","readOnly":{is_read_only}}}"#);
            text += &format!(
                r#"
                pod on-{node} spec.nodeName={node} spec.volumes=[{{"name":"v","persistentVolumeClaim":{source}}}]"#
            );
        }
        let snap = snapshot(&text);
        Writers::of(&snap, &snap.find("", "a").unwrap())
    }

    #[test]
    fn a_shared_volume_is_copied_by_the_only_node_that_writes_to_it() {
        assert!(writers(&[("n1", true)]).is_none());

        let one = writers(&[("n1", true), ("n2", false)]).unwrap();
        assert_eq!(one.copying_node(None).as_deref(), Ok("n2"));
        assert!(one.copying_node(Some("n1")).is_err());
        assert!(writers(&[("n1", false), ("n2", false)]).unwrap().copying_node(None).is_err());
    }
}
