//! Validation of PersistentVolumes.

use crate::check::{Field, at};
use crate::claims::{VOLUME_MODES, check_access_modes, check_class};
use crate::podspec::sources::{self, check_driver_name, need};
use crate::podspec::{affinity, paths, volumes};
use crate::{internal_types, node_labels, quantities};
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::tree::{Tree, TreePath};

pub fn check(volume: &Tree, errors: &mut FieldErrors) {
    check_spec(volume, errors);
    check_mount_options(volume, errors);
}

fn check_spec(volume: &Tree, errors: &mut FieldErrors) {
    let spec = Field::root(volume).child("spec");
    let (modes, capacity) = (spec.child("accessModes"), spec.child("capacity"));
    modes.nonempty(errors, "");
    check_access_modes(&modes, errors);
    capacity.nonempty(errors, "");
    if !capacity.key("storage").exists() || capacity.len() > 1 {
        errors.not_supported(&*capacity.path, capacity.value.clone(), &["storage"]);
    }
    for (_, amount) in capacity.entries() {
        quantities::check_basic(&amount, errors);
        quantities::check_positive(&amount, errors);
    }
    let policy = spec.child("persistentVolumeReclaimPolicy");
    if !policy.is_empty() && !matches!(policy.str(), "Delete" | "Recycle" | "Retain") {
        policy.not_supported(errors, &["Delete", "Recycle", "Retain"]);
    }
    let nodes = spec.child("nodeAffinity");
    if nodes.exists() {
        let required = nodes.child("required");
        if required.exists() {
            affinity::check_node_selector(&required, errors);
        } else {
            required.required(errors, "must specify required node constraints");
        }
    }
    check_source(&spec, volume.text("metadata.name"), errors);
    let is_root = spec.has("hostPath") && is_root(spec.text("hostPath.path"));
    if is_root && policy.str() == "Recycle" {
        policy.forbidden(errors, "may not be 'recycle' for a hostPath mount of '/'");
    }
    check_class(&spec.child("storageClassName"), errors);
    spec.child("volumeMode").optional_one_of(errors, VOLUME_MODES);
    let class = spec.child("volumeAttributesClassName");
    if class.exists() {
        class.nonempty(errors, "an empty string is disallowed");
        check_class(&class, errors);
        if !spec.has("csi") {
            spec.child("csi").required(errors, "has to be specified when using volumeAttributesClassName");
        }
    }
}

/// Whether a path resolves to `/`.
fn is_root(path: &str) -> bool {
    let mut depth = 0_usize;
    for part in path.split('/') {
        match part {
            "" | "." => (),
            ".." => depth = depth.saturating_sub(1),
            _ => depth += 1,
        }
    }
    path.starts_with('/') && depth == 0
}

type Check = fn(&Field, &str, &mut FieldErrors);

/// All sources in upstream's order of validation, with their functions, which get the volume's name.
const SOURCES: &[(&str, Check)] = &[
    ("hostPath", |source, _, errors| volumes::check_host_path(source, errors)),
    ("gcePersistentDisk", |source, _, errors| {
        sources::check_disk(&volumes::named_disk(source), "pdName", errors);
    }),
    ("awsElasticBlockStore", |source, _, errors| sources::check_disk(source, "volumeID", errors)),
    ("glusterfs", |source, _, errors| check_glusterfs(source, errors)),
    ("flocker", |source, _, errors| sources::check_flocker(source, errors)),
    ("nfs", |source, _, errors| volumes::check_nfs(source, errors)),
    ("rbd", |source, _, errors| need(source, &["monitors", "image"], errors)),
    ("quobyte", |source, _, errors| sources::check_quobyte(source, errors)),
    ("cephfs", |source, _, errors| need(source, &["monitors"], errors)),
    ("iscsi", |source, name, errors| sources::check_iscsi(source, name, false, errors)),
    ("cinder", |source, _, errors| sources::check_cinder(source, SECRET, errors)),
    ("fc", |source, _, errors| sources::check_fc(source, errors)),
    ("flexVolume", |source, _, errors| sources::check_flex(source, errors)),
    ("azureFile", |source, _, errors| {
        need(source, &["secretName", "shareName"], errors);
        if source.has("secretNamespace") {
            need(source, &["secretNamespace"], errors);
        }
    }),
    ("vsphereVolume", |source, _, errors| need(source, &["volumePath"], errors)),
    ("photonPersistentDisk", |source, _, errors| need(source, &["pdID"], errors)),
    ("portworxVolume", |source, _, errors| need(source, &["volumeID"], errors)),
    ("azureDisk", |source, _, errors| sources::check_azure_disk(source, errors)),
    ("scaleIO", |source, _, errors| need(source, &["gateway", "system", "volumeName"], errors)),
    ("local", |source, _, errors| {
        let path = source.child("path");
        if path.is_empty() { path.required(errors, "") } else { paths::check_no_backsteps(&path, errors) }
    }),
    ("storageos", |source, _, errors| sources::check_storage_os(source, SECRET, errors)),
    ("csi", |source, _, errors| check_csi(source, errors)),
];

const SECRET: &[&str] = &["name", "namespace"];

fn check_source(spec: &Field, name: &str, errors: &mut FieldErrors) {
    let mut found = false;
    for (field, check) in SOURCES {
        let source = spec.child(field);
        if !source.exists() {
            continue;
        }
        // Upstream does not report a flexVolume as a second source.
        if std::mem::replace(&mut found, true) && *field != "flexVolume" {
            let shown = if *field == "cephfs" { "cephFS" } else { field };
            errors.forbidden(spec.path_to(shown), "may not specify more than 1 volume type");
            continue;
        }
        check(&source, name, errors);
        if *field == "local" && !spec.has("nodeAffinity") {
            spec.child("nodeAffinity").required(errors, "Local volume requires node affinity");
        }
    }
    if !found {
        spec.required(errors, "must specify a volume type");
    }
}

fn check_glusterfs(source: &Field, errors: &mut FieldErrors) {
    need(source, &["endpoints", "path"], errors);
    let namespace = source.child("endpointsNamespace");
    if namespace.exists() && namespace.is_empty() {
        namespace.invalid(errors, "if the endpointnamespace is set, it must be a valid namespace name");
    } else if namespace.exists() {
        namespace.format(errors, names::is_dns1123_label(namespace.str()));
    }
}

fn check_csi(source: &Field, errors: &mut FieldErrors) {
    check_driver_name(&source.child("driver"), errors);
    need(source, &["volumeHandle"], errors);
    for secret in
        ["controllerPublishSecretRef", "controllerExpandSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"]
    {
        let reference = source.child(secret);
        for (field, format) in
            [("name", names::is_dns1123_subdomain as fn(&str) -> Vec<String>), ("namespace", names::is_dns1123_label)]
        {
            let place = reference.child(field);
            if reference.exists() && place.is_empty() {
                place.required(errors, "");
            } else if !place.is_empty() {
                place.format(errors, format(place.str()));
            }
        }
    }
}

const MOUNT_OPTIONS: &str = "volume.beta.kubernetes.io/mount-options";

/// Sources that support the annotation for mount options.
fn check_mount_options(volume: &Tree, errors: &mut FieldErrors) {
    const MOUNTED: &[&str] = &[
        "gcePersistentDisk",
        "awsElasticBlockStore",
        "glusterfs",
        "nfs",
        "rbd",
        "quobyte",
        "iscsi",
        "cinder",
        "cephfs",
        "azureFile",
        "vsphereVolume",
        "azureDisk",
        "photonPersistentDisk",
    ];
    let has_options = at(volume, "metadata.annotations").get(MOUNT_OPTIONS).is_some();
    if has_options && !MOUNTED.iter().any(|source| at(volume, "spec").has(source)) {
        let path = format!("metadata.annotations.{MOUNT_OPTIONS}");
        errors.forbidden(path, "may not specify mount options for this volume type");
    }
}

pub fn check_update(new: &Tree, old: &Tree, errors: &mut FieldErrors) {
    check_spec(new, errors); // upstream validates it twice
    let mut spec = at(new, "spec").clone();
    if old.has("spec.csi") && !old.has("spec.csi.controllerExpandSecretRef") {
        spec.unset("csi.controllerExpandSecretRef");
    }
    if SOURCES.iter().any(|(field, _)| at(&spec, field) != at(old, "spec").at(field).unwrap_or(&Tree::Null)) {
        let changed = internal_types::difference("PersistentVolumeSource", at(old, "spec"), &spec);
        let why = format!("spec.persistentvolumesource is immutable after creation\n{changed}");
        errors.forbidden("spec.persistentvolumesource", why);
    }
    Field::new(at(new, "spec.volumeMode"), "volumeMode").immutable(errors, at(old, "spec.volumeMode"));
    let (nodes, before) = (Field::new(at(new, "spec.nodeAffinity"), "nodeAffinity"), at(old, "spec.nodeAffinity"));
    if !before.is_null() && !is_same_place(nodes.value, before) {
        let detail = "field is immutable, except for updating from beta label to GA";
        nodes.invalid_as("?VolumeNodeAffinity", errors, detail);
    }
    if old.has("spec.volumeAttributesClassName") && !new.has("spec.volumeAttributesClassName") {
        errors.forbidden("spec.volumeAttributesClassName", "update from non-nil value to nil is forbidden");
    }
}

/// Whether two node affinities differ only in deprecated topology labels that were replaced.
fn is_same_place(new: &Tree, old: &Tree) -> bool {
    const RENAMED: &[(&str, &str)] = &[
        ("beta.kubernetes.io/os", "kubernetes.io/os"),
        ("beta.kubernetes.io/arch", "kubernetes.io/arch"),
        ("beta.kubernetes.io/instance-type", "node.kubernetes.io/instance-type"),
        ("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
        ("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
    ];
    const TERMS: &str = "required.nodeSelectorTerms";
    let mut old = old.clone();
    if let Some(terms) = old.at_mut(TERMS).and_then(Tree::as_array_mut) {
        for (at, term) in terms.iter_mut().enumerate() {
            let Some(expressions) = term.get_mut("matchExpressions").and_then(Tree::as_array_mut) else { continue };
            for (place, before) in expressions.iter_mut().enumerate() {
                let now = new.items(TERMS).get(at).and_then(|term| term.items("matchExpressions").get(place));
                let renamed = RENAMED.iter().find(|(name, _)| *name == before.text("key"));
                // Upstream also accepts an empty key for any other label; validation rejects that.
                let name = renamed.map_or("", |(_, name)| *name);
                if let Some(now) = now.filter(|now| now.text("key") == name) {
                    match now.get("key") {
                        Some(key) => drop(before.set("key", key.clone())),
                        None => drop(before.unset("key")),
                    }
                }
            }
        }
    }
    new == &old
}

pub fn warnings(volume: &Tree) -> Vec<String> {
    const ANNOTATIONS: &[(&str, &str)] = &[
        (
            "volume.beta.kubernetes.io/storage-class",
            "deprecated since v1.8; use \"storageClassName\" attribute instead",
        ),
        (MOUNT_OPTIONS, "deprecated since v1.31; use \"mountOptions\" attribute instead"),
    ];
    const REMOVED: &[(&str, &str, &str)] = &[
        ("cephfs", "cephfs", "deprecated in v1.28, non-functional in v1.31+"),
        ("photonPersistentDisk", "photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
        ("scaleIO", "scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
        ("storageos", "storageOS", "deprecated in v1.22, non-functional in v1.25+"),
        ("glusterfs", "glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
        ("rbd", "rbd", "deprecated in v1.28, non-functional in v1.31+"),
    ];
    const RECYCLES: &str = "The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use \
                            dynamic provisioning.";
    let (root, mut warnings) = (Field::root(volume), Vec::new());
    let annotations = root.child("metadata.annotations");
    for (key, advice) in ANNOTATIONS.iter().filter(|(key, _)| annotations.key(key).exists()) {
        warnings.push(format!("{}: {advice}", annotations.key(key).path));
    }
    let spec = root.child("spec");
    if spec.text("persistentVolumeReclaimPolicy") == "Recycle" {
        warnings.push(format!("{}: {RECYCLES}", spec.path_to("persistentVolumeReclaimPolicy")));
    }
    for term in spec.child("nodeAffinity.required.nodeSelectorTerms").items() {
        node_labels::warn_of_term(&term, false, &mut warnings);
    }
    for (_, shown, advice) in REMOVED.iter().filter(|(field, _, _)| spec.has(field)) {
        warnings.push(format!("{}: {advice}", spec.path_to(shown)));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn node_affinity_may_change_from_beta_to_stable_labels() {
        let on = |key: &str| json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": key, "operator": "Exists"}]}]}});
        let old = on("failure-domain.beta.kubernetes.io/zone");
        assert!(is_same_place(&on("topology.kubernetes.io/zone"), &old));
        assert!(is_same_place(&old, &old));
        assert!(!is_same_place(&on("topology.kubernetes.io/region"), &old));
        assert!(!is_same_place(&old, &on("topology.kubernetes.io/zone")));
    }
}
