//! Builds the kubelet request and the PersistentVolume for a claim. Pure.

use super::config::Config;
use super::pattern::PatternData;
use super::sources::Writers;
use super::{reclaim, restore};
use skiff_client::volumes::local::{PROVISIONER, Source, path_of};
use skiff_client::volumes::{Claim, PROVISIONED_BY};
use skiff_client::{ObjectView, Snapshot};
use skiff_object::local_volume::{Action, LocalVolume};
use skiff_object::tree::json;
use skiff_object::view::{Amounts, Node, PersistentVolume, PersistentVolumeClaim, StorageClass, storage_bytes};
use skiff_object::{Tree, TreePath};
use skiff_volume_api::replicated;

const HOST_NAME: &str = "kubernetes.io/hostname";
/// The annotation in which k3s's provisioner also records the node.
pub const NODE: &str = "local.path.provisioner/selected-node";

/// With this annotation of a class or a volume, the data of a deleted claim is not kept for a day.
pub const ERASE_IMMEDIATELY: &str = "volume.skiff.io/erase-immediately";

/// A volume to provision for a claim.
#[derive(Debug, PartialEq)]
pub struct NewVolume {
    pub node: String,
    pub request: LocalVolume,
    pub volume: Tree,
}

/// The claim's storage class, if its volumes are local or replicated ones.
pub fn class_of(snap: &Snapshot, claim: &Claim) -> Option<ObjectView<StorageClass>> {
    claim.class(snap).filter(|class| matches!(&*class.provisioner, PROVISIONER | replicated::PROVISIONER))
}

/// The name of the volume that is made for a claim, as external provisioners choose it.
pub fn name_for(claim: &ObjectView<PersistentVolumeClaim>) -> String {
    format!("pvc-{}", claim.uid())
}

/// Bytes of a `storage` amount.
pub fn bytes(amounts: &Amounts) -> u64 {
    u64::try_from(storage_bytes(amounts)).unwrap_or_default()
}

/// The volume for an unbound claim, or `None` until a node is selected. Fails if it cannot be provisioned.
pub fn new(
    snap: &Snapshot,
    claim: &ObjectView<PersistentVolumeClaim>,
    class: &ObjectView<StorageClass>,
    config: &Config,
) -> Result<Option<NewVolume>, String> {
    // Before a node is selected, so that a claim without a pod gets the event too.
    let source = source_path(snap, claim)?;
    let Some(mut new) = filled_from(source, snap, claim, class, config)? else { return Ok(None) };

    if let Some(wanted) = claim.data_source()
        && let Ok(Source::Volume(original)) = Source::find(snap, claim.namespace(), wanted)
        && let Some(writers) = Writers::of(snap, &original)
    {
        let is_anywhere = config.is_shared(class.name()) && original.required_nodes().is_none();
        let node = writers.copying_node((!is_anywhere).then_some(new.node.as_str()));
        new.node = node.map_err(|why| format!("cannot copy claim {:?}: {why}", wanted.name))?;
        new.request.busy_claim = Some(writers.claim);
    }
    Ok(Some(new))
}

/// The volume for a claim that was deleted while it was provisioned. It is released at once, and then reclaimed like any
/// other. `None` if files at its path could be those of an earlier claim.
pub fn abandoned(snap: &Snapshot, claim: &Claim, config: &Config) -> Option<Tree> {
    // A replicated volume has an object of its own, which ends with its claim.
    let class = class_of(snap, claim).filter(|class| class.provisioner == PROVISIONER)?;
    let new = filled_from(None, snap, claim, &class, config).ok()??;
    new.request.path.contains(claim.uid()).then_some(new.volume)
}

fn filled_from(
    source: Option<String>,
    snap: &Snapshot,
    claim: &Claim,
    class: &ObjectView<StorageClass>,
    config: &Config,
) -> Result<Option<NewVolume>, String> {
    let is_shared = config.is_shared(class.name());
    let node = match claim.selected_node() {
        Some(node) => node.to_owned(),
        None if class.binds_late() => return Ok(None),
        None if is_shared => ready_node(snap).ok_or("no node is ready")?,
        None => {
            return Err(format!(
                "storage class {} binds volumes before a node is chosen: it needs volumeBindingMode \
                 WaitForFirstConsumer",
                class.name()
            ));
        }
    };
    refuse_unsupported(claim, is_shared)?;
    let class_tree = class.object().tree();
    let claim_tree = claim.object().tree();
    let parameter = |name: &str| {
        let maps = [class_tree.map("parameters"), class_tree.map("metadata.annotations")];
        maps.into_iter().flatten().find_map(|map| map.get(name)).and_then(Tree::as_str).unwrap_or_default()
    };
    let name = name_for(claim);
    let metadata = claim_tree.get("metadata").cloned().unwrap_or_default();
    let about = PatternData { volume: &name, claim: &metadata };
    let number = claim.uid().bytes().fold(0_u64, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
    let base = config.base(class.name(), &node, parameter("nodePath"), number)?;
    let folder = match parameter("pathPattern") {
        "" => [name.as_str(), claim.namespace(), claim.name()].join("_"),
        pattern => {
            let is_free = parameter("allowUnsafePathPattern").eq_ignore_ascii_case("true");
            folder(&about.render(pattern)?, claim, is_free)?
        }
    };
    let path = format!("{}/{folder}", base.path);
    if let Some(earlier) = reclaim::about_to_erase(snap, &node, &path) {
        return Err(format!("{path} belongs to volume {} until that has been deleted", earlier.name()));
    }
    // Otherwise, files that are there could be those of an earlier claim as well as a finished copy.
    if source.is_some() && !folder.contains(&name) {
        return Err("a claim with a data source needs a pathPattern that contains {{ .PVName }}".into());
    }
    let request = LocalVolume {
        action: if source.is_some() { Action::Copy } else { Action::Create },
        source: source.unwrap_or_default(),
        path: path.clone(),
        base: base.path,
        bytes: bytes(&claim.spec.resources.requests),
        user: about.render(parameter("userPattern"))?,
        group: about.render(parameter("groupPattern"))?,
        mode: about.render(parameter("permPattern"))?,
        keep_as: None,
        busy_claim: None,
    };
    let kind = claim.meta().annotation("volumeType").unwrap_or_else(|| parameter("defaultVolumeType"));
    let (field, source) = match kind {
        kind if kind.eq_ignore_ascii_case("local") => ("local", json!({"path": path})),
        kind if kind.is_empty() || kind.eq_ignore_ascii_case("hostPath") => {
            ("hostPath", json!({"path": path, "type": "DirectoryOrCreate"}))
        }
        other => return Err(format!("volume type {other:?} is neither local nor hostPath")),
    };
    let mut spec = json!({
        "capacity": {"storage": claim.spec.resources.requests.get("storage")},
        "accessModes": claim.spec.access_modes,
        "volumeMode": "Filesystem",
        "persistentVolumeReclaimPolicy": class.reclaim_policy.as_deref().unwrap_or("Delete"),
        "storageClassName": class.name(),
        "claimRef": {
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": claim.namespace(), "name": claim.name(),
            "uid": claim.uid(), "resourceVersion": claim.object().revision().to_string(),
        },
    });
    spec.set(field, source);
    let options = class_tree.items("mountOptions");
    if field == "local" && !options.is_empty() {
        spec.set("mountOptions", options.to_vec());
    }
    if !base.is_shared {
        spec.set("nodeAffinity", affinity(snap, &node, parameter("nodeAffinityKey")));
    }
    let mut annotations = json!({PROVISIONED_BY: PROVISIONER, NODE: node});
    if let Some(id) = reclaim::cluster_id(snap) {
        annotations[reclaim::CLUSTER] = id.into();
    }
    // The claim of an ephemeral volume is meant to go with its pod.
    if claim.meta().controller().is_some_and(|owner| owner.kind == "Pod") {
        annotations[ERASE_IMMEDIATELY] = "true".into();
    }
    let volume = json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec});
    Ok(Some(NewVolume { node, request, volume }))
}

/// Whether the data source is on another node than the one selected for the claim, which was done before it existed.
pub fn is_apart_from_source(snap: &Snapshot, claim: &Claim) -> bool {
    let source = claim.data_source().and_then(|source| Source::find(snap, claim.namespace(), source).ok());
    let node = claim.selected_node().and_then(|name| snap.find::<Node>("", name));
    source.zip(node).is_some_and(|(source, node)| !source.is_on(&node))
}

/// The directory whose files the claim's volume must have. Empty for a backup, which has none.
fn source_path(snap: &Snapshot, claim: &Claim) -> Result<Option<String>, String> {
    let Some(wanted) = claim.data_source() else { return Ok(None) };
    let refusal = |why: &str| format!("cannot fill a local volume from {} {:?}: {why}", wanted.kind, wanted.name);

    if let Some(backup) = restore::backup_of(claim) {
        return restore::refusal(snap, claim, backup).map_or(Ok(Some(String::new())), |why| Err(refusal(&why)));
    }

    let source = Source::find(snap, claim.namespace(), wanted).map_err(|error| refusal(&error.to_string()))?;
    if source.bytes() > claim.requested_bytes() {
        return Err(refusal("it is larger than the claim"));
    }
    if is_apart_from_source(snap, claim) {
        return Err(refusal("it is on another node"));
    }
    source.path().map(Some).ok_or_else(|| refusal("it is not a directory"))
}

fn refuse_unsupported(claim: &PersistentVolumeClaim, is_shared: bool) -> Result<(), String> {
    if claim.spec.volume_mode.as_deref() == Some("Block") {
        return Err("volumeMode Block is not supported: local volumes are directories".into());
    }
    if claim.spec.volume_attributes_class_name.as_ref().is_some_and(|name| !name.is_empty()) {
        return Err("volumeAttributesClassName is not supported".into());
    }
    if !is_shared && claim.spec.selector.is_some() {
        return Err("spec.selector is not supported".into());
    }
    // Every access mode is possible, because the volume's node affinity brings all its pods to one node.
    Ok(())
}

/// Checks that a rendered path is specific to the claim, unless the class allows any path.
fn folder(rendered: &str, claim: &ObjectView<PersistentVolumeClaim>, is_free: bool) -> Result<String, String> {
    let folder = rendered.trim_matches('/');
    let own = format!("{}/{}", claim.namespace(), claim.name());
    let is_own = folder == own || folder.strip_prefix(&own).is_some_and(|rest| rest.starts_with('/'));
    if !is_free && !is_own {
        return Err(format!(
            "pathPattern yields {rendered:?}, but must begin with {{{{ .PVC.Namespace }}}}/{{{{ .PVC.Name }}}}/"
        ));
    }
    if folder.is_empty() || folder.split('/').any(|step| matches!(step, "" | "." | "..")) {
        return Err(format!("pathPattern yields {rendered:?}, which is not below the base directory"));
    }
    Ok(folder.to_owned())
}

/// Pins the volume to the node with a stable label.
pub fn affinity(snap: &Snapshot, node: &str, key: &str) -> Tree {
    let key = if key.is_empty() { HOST_NAME } else { key };
    let found = snap.find::<Node>("", node);
    let value = found.as_ref().and_then(|node| node.meta().label(key)).unwrap_or(node);
    let expression = json!({"key": key, "operator": "In", "values": [value]});
    json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}})
}

/// The node and request that delete a volume, or `None` if its node is gone.
pub fn removal(
    snap: &Snapshot,
    volume: &ObjectView<PersistentVolume>,
) -> Result<Option<(String, LocalVolume)>, String> {
    let path = path_of(volume).ok_or("the volume has neither a local nor a hostPath source")?;
    let required = volume.spec.node_affinity.as_ref().and_then(|affinity| affinity.required.as_ref());
    let mut nodes = snap.list::<Node>("");
    // With a nodeAffinityKey such as the zone, other nodes match too, and may have other data at this path.
    nodes.sort_by_key(|node| volume.meta().annotation(NODE) != Some(node.name()));
    let node = match required {
        Some(required) => nodes.iter().find(|node| required.matches(&node.meta().labels, node.name())),
        None => nodes.iter().find(|node| node.is_ready()),
    };
    let request = LocalVolume::new(Action::Delete, path);
    match node {
        Some(node) => Ok(Some((node.name().to_owned(), request))),
        None if required.is_some() => Ok(None),
        None => Err("no node is ready".into()),
    }
}

/// Whether the volume or its class forbids keeping its data after a deletion.
pub fn is_erased_immediately(snap: &Snapshot, volume: &ObjectView<PersistentVolume>) -> bool {
    let class = snap.find::<StorageClass>("", volume.class_name());
    let mut wishes = class.iter().map(|class| class.meta()).chain([volume.meta()]);
    wishes.any(|meta| meta.annotation(ERASE_IMMEDIATELY) == Some("true"))
}

/// Returns the PersistentVolume that would bring a deleted one back, unless its data is to be erased at once.
pub fn successor(snap: &Snapshot, volume: &ObjectView<PersistentVolume>) -> Option<Tree> {
    if is_erased_immediately(snap, volume) {
        return None;
    }

    let tree = volume.object().tree();
    let claim = volume.spec.claim_ref.as_ref()?;
    let mut spec = tree.get("spec")?.clone();
    spec.set("claimRef", json!({"namespace": claim.namespace, "name": claim.name}));
    let own = [PROVISIONED_BY, NODE, reclaim::CLUSTER].into_iter();
    let annotations: Tree = own.filter_map(|key| Some((key, volume.meta().annotation(key)?))).collect();
    Some(json!({"metadata": {"name": volume.name(), "annotations": annotations}, "spec": spec}))
}

/// The node and request that expand a volume.
pub fn expansion(snap: &Snapshot, volume: &ObjectView<PersistentVolume>, bytes: u64) -> Option<(String, LocalVolume)> {
    let (node, request) = removal(snap, volume).ok()??;
    Some((node, LocalVolume { action: Action::Expand, bytes, ..request }))
}

pub fn ready_node(snap: &Snapshot) -> Option<String> {
    snap.list::<Node>("").iter().find(|node| node.is_ready()).map(|node| node.name().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_client::volumes::SELECTED_NODE;
    use skiff_object::{Key, Object, Revision, Timestamp};

    fn object(resource: &str, namespace: &str, name: &str, mut tree: Tree) -> skiff_object::ObjectRef {
        tree.set("metadata.name", name);
        tree.set("metadata.namespace", namespace);
        Object::new(Key::of(resource, namespace, name), Revision(7), tree.to_string().into())
    }

    /// The volume for the default claim and class, with the overrides `claim` and `class`.
    fn made(claim: Tree, class: Tree) -> Result<Option<NewVolume>, String> {
        let mut wanted = json!({
            "metadata": {"uid": "u1", "annotations": {SELECTED_NODE: "n1"}},
            "spec": {
                "storageClassName": "local-path", "accessModes": ["ReadWriteOnce"],
                "resources": {"requests": {"storage": "2Gi"}},
            },
        });
        for (path, value) in claim.as_object().into_iter().flatten() {
            wanted.set(path, value.clone());
        }
        let mut kind = class;
        kind.set("provisioner", PROVISIONER);
        kind.set_default("volumeBindingMode", "WaitForFirstConsumer");
        let node = json!({"metadata": {"labels": {HOST_NAME: "host-1"}}});
        let snap = Snapshot::of(
            [
                object("persistentvolumeclaims", "shop", "data", wanted),
                object("storageclasses.storage.k8s.io", "", "local-path", kind),
                object("nodes", "", "n1", node),
            ],
            Timestamp::UNIX_EPOCH,
        );
        let claim = snap.find::<PersistentVolumeClaim>("shop", "data").unwrap();
        let class = class_of(&snap, &claim).unwrap();
        new(&snap, &claim, &class, &Config::usual("/srv"))
    }

    #[test]
    fn a_claim_gets_a_directory_on_the_node_of_its_first_pod() {
        let NewVolume { node, request, volume } =
            made(json!({}), json!({"metadata": {"annotations": {"defaultVolumeType": "local"}}})).unwrap().unwrap();
        assert_eq!((node.as_str(), request.path.as_str()), ("n1", "/srv/pvc-u1_shop_data"));
        assert_eq!((request.base.as_str(), request.bytes), ("/srv", 2 << 30));
        assert_eq!(volume.text("spec.local.path"), request.path);
        assert_eq!(volume.text("spec.capacity.storage"), "2Gi");
        assert_eq!(volume.text("spec.claimRef.uid"), "u1");
        let term = &volume.items("spec.nodeAffinity.required.nodeSelectorTerms")[0].items("matchExpressions")[0];
        assert_eq!(*term, json!({"key": HOST_NAME, "operator": "In", "values": ["host-1"]}));
        let waits = json!({"metadata.annotations": {}});
        assert_eq!(made(waits.clone(), json!({})), Ok(None));
        assert!(made(waits, json!({"volumeBindingMode": "Immediate"})).unwrap_err().contains("WaitForFirstConsumer"));
    }

    #[test]
    fn unsupported_claims_are_rejected() {
        let refused = |path: &str, value: Tree| {
            let mut claim = json!({});
            claim[path] = value;
            made(claim, json!({})).unwrap_err()
        };
        assert!(refused("spec.volumeMode", json!("Block")).contains("Block"));
        assert!(refused("spec.selector", json!({})).contains("selector"));
        for field in ["spec.dataSource", "spec.dataSourceRef"] {
            let message = refused(field, json!({"kind": "VolumeSnapshot", "name": "monday"}));
            assert!(message.contains("from VolumeSnapshot \"monday\""), "{message}");
        }
    }

    #[test]
    fn patterns_stay_in_the_directory_of_the_claim() {
        let path = |pattern: &str, is_free: &str| {
            let parameters = json!({"pathPattern": pattern, "allowUnsafePathPattern": is_free});
            made(json!({}), json!({"parameters": parameters})).map(|new| new.unwrap().request.path)
        };
        assert_eq!(path("{{ .PVC.Namespace }}/{{ .PVC.Name }}/x/", ""), Ok("/srv/shop/data/x".into()));
        assert_eq!(path("{{ .PVC.Name }}", "true"), Ok("/srv/data".into()));
        assert!(path("{{ .PVC.Name }}", "").unwrap_err().contains("must begin with {{ .PVC.Namespace }}"));
        assert!(path("shop/data/../../..", "").unwrap_err().contains("not below the base directory"));
    }
}
