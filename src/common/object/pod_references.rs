//! The objects that a pod or a PersistentVolume refers to.
//!
//! These decide what a node may read, and what it keeps for an outage. Each field is listed by its path, so that a free-form map such as `nodeSelector`
//! cannot pass for a reference.

use crate::tree::{Tree, TreePath};

const CONTAINER_LISTS: [&str; 3] = ["spec.initContainers", "spec.containers", "spec.ephemeralContainers"];

/// Where the parts of a pod name an object of one kind.
pub struct ReferencePaths {
    /// Lists of the pod whose items have a `name`.
    lists: &'static [&'static str],
    env: &'static str,
    env_from: &'static str,
    volume: &'static [&'static str],
    projection: &'static str,
}

pub const SECRETS: ReferencePaths = ReferencePaths {
    lists: &["spec.imagePullSecrets"],
    env: "valueFrom.secretKeyRef.name",
    env_from: "secretRef.name",
    volume: &[
        "secret.secretName",
        "csi.nodePublishSecretRef.name",
        "azureFile.secretName",
        "cephfs.secretRef.name",
        "cinder.secretRef.name",
        "flexVolume.secretRef.name",
        "iscsi.secretRef.name",
        "rbd.secretRef.name",
        "scaleIO.secretRef.name",
        "storageos.secretRef.name",
    ],
    projection: "secret.name",
};

pub const CONFIG_MAPS: ReferencePaths = ReferencePaths {
    lists: &[],
    env: "valueFrom.configMapKeyRef.name",
    env_from: "configMapRef.name",
    volume: &["configMap.name"],
    projection: "configMap.name",
};

/// The Secrets of a PersistentVolume that a kubelet needs. Those of a CSI driver's controller are left out: they
/// usually administer the whole storage system.
const VOLUME_SECRETS: &[&str] = &[
    "spec.csi.nodePublishSecretRef",
    "spec.csi.nodeStageSecretRef",
    "spec.csi.nodeExpandSecretRef",
    "spec.cephfs.secretRef",
    "spec.cinder.secretRef",
    "spec.flexVolume.secretRef",
    "spec.iscsi.secretRef",
    "spec.rbd.secretRef",
    "spec.scaleIO.secretRef",
    "spec.storageos.secretRef",
];

impl ReferencePaths {
    /// The names of the objects that `pod` refers to. They are in the pod's namespace.
    pub fn names_in<'a>(&self, pod: &'a Tree) -> Vec<&'a str> {
        let mut names = Vec::new();
        names.extend(self.lists.iter().flat_map(|list| pod.items(list)).map(|item| item.text("name")));

        for container in CONTAINER_LISTS.iter().flat_map(|list| pod.items(list)) {
            names.extend(container.items("env").iter().map(|variable| variable.text(self.env)));
            names.extend(container.items("envFrom").iter().map(|source| source.text(self.env_from)));
        }
        for volume in pod.items("spec.volumes") {
            names.extend(self.volume.iter().map(|path| volume.text(path)));
            names.extend(volume.items("projected.sources").iter().map(|source| source.text(self.projection)));
        }

        names.retain(|name| !name.is_empty());
        names
    }
}

/// The names of the pod's PersistentVolumeClaims.
pub fn claims(pod: &Tree) -> impl Iterator<Item = String> {
    let claim = |volume: &Tree| match volume.has("ephemeral") {
        true => format!("{}-{}", pod.text("metadata.name"), volume.text("name")),
        false => volume.text("persistentVolumeClaim.claimName").to_owned(),
    };
    pod.items("spec.volumes").iter().map(claim).filter(|name| !name.is_empty())
}

/// The names of the pod's ResourceClaims.
pub fn resource_claims(pod: &Tree) -> impl Iterator<Item = &str> {
    let named = pod.items("spec.resourceClaims").iter();
    let generated = pod.items("status.resourceClaimStatuses");
    let extended = pod.at("status.extendedResourceClaimStatus");
    named.chain(generated).chain(extended).map(|used| used.text("resourceClaimName")).filter(|name| !name.is_empty())
}

/// Whether a kubelet needs this Secret to mount the PersistentVolume.
pub fn volume_needs_secret(volume: &Tree, namespace: &str, name: &str) -> bool {
    let references = VOLUME_SECRETS.iter().filter_map(|path| volume.at(path));
    let references = references.map(|secret| (secret.text("namespace"), secret.text("name")));
    let azure = (volume.text("spec.azureFile.secretNamespace"), volume.text("spec.azureFile.secretName"));

    references.chain([azure]).any(|reference| match reference {
        ("", secret) => secret == name && volume.text("spec.claimRef.namespace") == namespace,
        reference => reference == (namespace, name),
    })
}

/// Whether the pod stands for a static pod, which its kubelet defines.
pub fn is_mirror(pod: &Tree) -> bool {
    pod.map("metadata.annotations").is_some_and(|annotations| annotations.contains_key("kubernetes.io/config.mirror"))
}
