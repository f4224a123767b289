//! Resolves PersistentVolumeClaims to PersistentVolumes.

use super::VolumeError;
use super::mirror::fence;
use super::wanted::{Source, Wanted};
use crate::context::Context;
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
use skiff_object::tree::from_tree;
use skiff_object::view::{Node, NodeSelector};
use skiff_object::{StringMap, Tree, TreePath};
use skiff_pod::spec::{NodePod, Volume};
use skiff_volume_api::replicated;

/// Finalizer of claims in use, which may be used while they are being deleted.
const PROTECTION: &str = "kubernetes.io/pvc-protection";
/// Annotation with a supplemental group for access to the volume.
const GROUP: &str = "pv.beta.kubernetes.io/gid";
/// Takes precedence over `mountOptions`.
const BETA_MOUNT_OPTIONS: &str = "volume.beta.kubernetes.io/mount-options";

/// The fields of a PersistentVolume's spec that are objects, but not its source.
const NOT_SOURCES: [&str; 3] = ["capacity", "claimRef", "nodeAffinity"];

/// The claim of a `persistentVolumeClaim` or `ephemeral` volume.
pub fn claim_name(pod: &NodePod, volume: &Volume) -> Option<String> {
    if let Some(claim) = &volume.persistent_volume_claim {
        return Some(claim.claim_name.clone());
    }
    volume.ephemeral.as_ref().map(|_| format!("{}-{}", pod.name(), volume.name))
}

/// Finds the PersistentVolume of a claim, and records that the pod uses it.
pub async fn find(ctx: &Context, pod: &NodePod, volume: &Volume, claim: &str) -> Result<Wanted, VolumeError> {
    let refuse = |why: String| VolumeError::Claim { claim: format!("{}/{claim}", pod.namespace()), why };
    let failed = |status: skiff_object::Status| refuse(status.message);
    let found = ctx.client.get(&PERSISTENT_VOLUME_CLAIM, pod.namespace(), claim).await.map_err(failed)?.tree();
    let name = bound_to(&found, pod, volume).map_err(refuse)?;
    let persistent = ctx.client.get(&PERSISTENT_VOLUME, "", name).await.map_err(failed)?.tree();
    let snap = ctx.cache.snapshot();
    let node = snap.find::<Node>("", &ctx.node_name).map(|node| node.meta().labels.clone());
    let mut wanted = claimed(&persistent, &found, pod, volume, node.as_ref(), &ctx.node_name).map_err(refuse)?;

    // Boxed, so that the workers of all other pods stay small.
    Box::pin(fence::admit(ctx, pod, &persistent, &mut wanted)).await?;
    Ok(wanted)
}

/// The name of the bound PersistentVolume. `Err` if the pod may not use the claim.
fn bound_to<'c>(claim: &'c Tree, pod: &NodePod, volume: &Volume) -> Result<&'c str, String> {
    let is_protected = claim.items("metadata.finalizers").iter().any(|one| one.as_str() == Some(PROTECTION));
    if claim.has("metadata.deletionTimestamp") && !is_protected {
        return Err("PVC is being deleted".into());
    }
    let owners = claim.items("metadata.ownerReferences").iter();
    let is_own = owners.filter(|owner| owner.flag("controller") == Some(true)).any(|one| one.text("uid") == pod.uid());
    if volume.ephemeral.is_some() && !is_own {
        return Err(format!("PVC was not created for pod {}/{} (pod is not owner)", pod.namespace(), pod.name()));
    }
    match claim.text("spec.volumeName") {
        name if !name.is_empty() && claim.text("status.phase") == "Bound" => Ok(name),
        _ => Err("PVC is not bound".into()),
    }
}

fn claimed(
    persistent: &Tree,
    claim: &Tree,
    pod: &NodePod,
    volume: &Volume,
    node_labels: Option<&StringMap>,
    node_name: &str,
) -> Result<Wanted, String> {
    let name = persistent.text("metadata.name");
    if persistent.text("spec.claimRef.uid") != claim.text("metadata.uid") {
        return Err(format!("PV {name} is bound to another claim"));
    }
    let required = persistent.at("spec.nodeAffinity.required").and_then(|tree| from_tree::<NodeSelector>(tree).ok());
    // The affinity of a replicated volume follows its owner, so it may be behind.
    if let Some(required) = required.filter(|_| !is_replicated(persistent)) {
        let labels =
            node_labels.ok_or_else(|| format!("PV {name} has a node affinity, and this node is not registered"))?;
        if !required.matches(labels, node_name) {
            return Err(format!("PV {name} is not reachable from this node: its node affinity does not match"));
        }
    }

    let is_block = persistent.text("spec.volumeMode") == "Block";
    let uses = |in_list: fn(&skiff_pod::spec::Container, &str) -> bool| {
        pod.all_containers().any(|(_, container)| in_list(container, &volume.name))
    };
    let is_mounted = uses(|container, name| container.volume_mounts.iter().any(|mount| mount.name == name));
    let is_device = uses(|container, name| container.volume_devices.iter().any(|device| device.name == name));
    if is_block && is_mounted {
        return Err(format!("volume {} has volumeMode Block, but is specified in volumeMounts", volume.name));
    }
    if !is_block && is_device {
        return Err(format!("volume {} has volumeMode Filesystem, but is specified in volumeDevices", volume.name));
    }
    let source = source_of(persistent)?;
    if is_block && matches!(source, Source::HostPath { .. } | Source::Nfs(_)) {
        return Err(format!("PV {name}: hostPath and NFS volumes cannot be block devices"));
    }

    let mount_options = mount_options(persistent);
    let by_claim = volume.persistent_volume_claim.as_ref().is_some_and(|claim| claim.read_only);
    let group = persistent.map("metadata.annotations").and_then(|all| all.get(GROUP)).and_then(Tree::as_str);
    let mut modes = claim.items("spec.accessModes").iter().chain(persistent.items("spec.accessModes"));
    Ok(Wanted {
        name: name.to_owned(),
        is_exclusive: modes.any(|mode| mode.as_str() == Some("ReadWriteOncePod")),
        claim: Some(claim.text("metadata.name").to_owned()),
        access_modes: persistent.items("spec.accessModes").iter().filter_map(Tree::as_str).map(str::to_owned).collect(),
        is_block,
        read_only: by_claim || source.is_read_only() || super::mounts::is_read_only(&mount_options),
        source,
        mount_options,
        group: group.and_then(|text| text.parse().ok()),
    })
}

/// The options with which a PersistentVolume is mounted.
pub fn mount_options(persistent: &Tree) -> Vec<String> {
    let annotated = persistent.map("metadata.annotations").and_then(|all| all.get(BETA_MOUNT_OPTIONS));
    // CSI drivers get only the field.
    match annotated.and_then(Tree::as_str).filter(|_| !persistent.has("spec.csi")) {
        Some(list) => list.split(',').map(str::trim).filter(|option| !option.is_empty()).map(str::to_owned).collect(),
        None => persistent.items("spec.mountOptions").iter().filter_map(Tree::as_str).map(str::to_owned).collect(),
    }
}

fn is_replicated(persistent: &Tree) -> bool {
    let mut paths = ["spec.local.path", "spec.hostPath.path"].into_iter();
    paths.any(|field| replicated::name_in(persistent.text(field).as_ref()).is_some())
}

fn source_of(persistent: &Tree) -> Result<Source, String> {
    let name = persistent.text("metadata.name");
    let mut fields = persistent.map("spec").into_iter().flatten();
    let (kind, source) = fields
        .find(|(field, value)| value.is_object() && !NOT_SOURCES.contains(&field.as_str()))
        .ok_or_else(|| format!("PV {name} has no source"))?;

    let path = source.text("path").into();
    let parsed = match kind.as_str() {
        // A converted volume keeps its type. Only a `local` one has a mount for each pod, by which its users are known.
        "hostPath" if is_replicated(persistent) => Ok(Source::Local { path, fs_type: String::new() }),
        "hostPath" => Ok(Source::HostPath { path, kind: source.text("type").to_owned() }),
        "local" => Ok(Source::Local { path, fs_type: source.text("fsType").to_owned() }),
        "nfs" => from_tree(source).map(Source::Nfs),
        "iscsi" => from_tree(source).map(Source::Iscsi),
        "csi" => from_tree(source).map(Source::Csi),
        other => return Err(format!("PV {name}: {}", VolumeError::Unsupported(other.to_owned()))),
    };
    parsed.map_err(|error| format!("PV {name}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    fn pod(volume: Tree, container: Tree) -> NodePod {
        let pod = json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u1"},
                         "spec": {"volumes": [volume], "containers": [container]}});
        NodePod::parse(pod.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn a_claim_must_be_bound_and_belong_to_the_pod_that_it_was_made_for() {
        let named = pod(json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}}), json!({}));
        let own = pod(json!({"name": "v", "ephemeral": {}}), json!({}));
        let check = |pod: &NodePod, claim: Tree| bound_to(&claim, pod, &pod.spec.volumes[0]).map(str::to_owned);
        let bound = json!({"spec": {"volumeName": "pv"}, "status": {"phase": "Bound"}});
        assert_eq!(check(&named, bound.clone()), Ok("pv".into()));
        assert_eq!(check(&named, json!({"spec": {"volumeName": "pv"}})), Err("PVC is not bound".into()));
        assert!(check(&own, bound.clone()).unwrap_err().contains("was not created for pod ns/p"));
        let mut mine = bound.clone();
        mine["metadata"] = json!({"ownerReferences": [{"uid": "u1", "controller": true}]});
        assert_eq!(check(&own, mine), Ok("pv".into()));
        let mut going = bound;
        going["metadata"] = json!({"deletionTimestamp": "2026-01-01T00:00:00Z"});
        assert_eq!(check(&named, going.clone()), Err("PVC is being deleted".into()));
        going["metadata"]["finalizers"] = json!([PROTECTION]);
        assert_eq!(check(&named, going), Ok("pv".into()));
    }

    fn found(spec: Tree, container: Tree) -> Result<Wanted, String> {
        let pod = pod(json!({"name": "v", "persistentVolumeClaim": {"claimName": "c", "readOnly": true}}), container);
        let mut persistent = json!({"metadata": {"name": "pv", "annotations": {GROUP: "77"}}, "spec": spec});
        persistent["spec"]["claimRef"] = json!({"uid": "c1"});
        let claim = json!({"metadata": {"uid": "c1"}});
        let labels = StringMap::from([("zone", "a")]);
        claimed(&persistent, &claim, &pod, &pod.spec.volumes[0], Some(&labels), "n1")
    }

    #[test]
    fn volume_mode_and_node_affinity_are_enforced() {
        let (mount, device) = (json!({"volumeMounts": [{"name": "v"}]}), json!({"volumeDevices": [{"name": "v"}]}));
        let local = |mode: &str| json!({"local": {"path": "/disk"}, "volumeMode": mode});
        let volume = found(local("Filesystem"), mount.clone()).unwrap();
        assert_eq!(
            (volume.source, volume.group),
            (Source::Local { path: "/disk".into(), fs_type: "".into() }, Some(77))
        );
        assert!(volume.read_only && !volume.is_block);
        assert!(found(local("Block"), device.clone()).unwrap().is_block);
        assert!(found(local("Block"), mount.clone()).unwrap_err().contains("has volumeMode Block"));
        assert!(found(local("Filesystem"), device).unwrap_err().contains("has volumeMode Filesystem"));
        assert!(
            found(json!({"fc": {}}), mount.clone()).unwrap_err().contains("skiff does not support volumes of type fc")
        );
        let mut elsewhere = local("Filesystem");
        let zone = json!({"key": "zone", "operator": "In", "values": ["b"]});
        elsewhere["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [zone]}]}});
        assert!(found(elsewhere, mount).unwrap_err().contains("node affinity"));
    }

    #[test]
    fn the_beta_annotation_replaces_the_mount_options() {
        let mut persistent = json!({"spec": {"mountOptions": ["hard"]}});
        assert_eq!(mount_options(&persistent), ["hard"]);

        persistent["metadata"] = json!({"annotations": {BETA_MOUNT_OPTIONS: "ro,nosuid"}});
        assert_eq!(mount_options(&persistent), ["ro", "nosuid"]);

        persistent["spec"]["csi"] = json!({"driver": "d"});
        assert_eq!(mount_options(&persistent), ["hard"]);
    }

    #[test]
    fn a_node_without_its_object_takes_no_volume_that_has_an_affinity() {
        let pod = pod(json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}}), json!({}));
        let check = |persistent: &Tree| claimed(persistent, &json!({}), &pod, &pod.spec.volumes[0], None, "n1");
        let mut persistent = json!({"spec": {"local": {"path": "/disk"}}});
        check(&persistent).unwrap();

        let zone = json!({"key": "zone", "operator": "Exists"});
        persistent["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [zone]}]}});
        assert!(check(&persistent).unwrap_err().contains("not registered"));
    }
}
