//! Validation of volumes: exactly one source each, and the fields of that source.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::Field;
use crate::claims;
use crate::quantities::amount;
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::tree::Tree;

use super::paths::{check_descending, check_file, check_mode, check_no_backsteps};
use super::sources::{self, check_driver_name, need};
use super::{env, projected};

/// Valid volumes by name.
pub type Sources<'t> = BTreeMap<&'t str, &'t Tree>;

/// Properties of the volume that the validation of its source needs.
struct Volume<'v> {
    name: &'v str,
    /// Whether it belongs to a pod rather than a template.
    is_pod: bool,
}

type Check = fn(&Field, &Volume, &mut FieldErrors);

/// All sources in upstream's order of validation: field, its name in the error about a
/// second source, and the function that validates it.
const SOURCES: &[(&str, &str, Check)] = &[
    ("emptyDir", "emptyDir", |s, _, e| check_empty_dir(s, e)),
    ("hostPath", "hostPath", |s, _, e| check_host_path(s, e)),
    ("gitRepo", "gitRepo", |s, _, e| check_git_repo(s, e)),
    ("gcePersistentDisk", "gcePersistentDisk", |s, _, e| sources::check_disk(&named_disk(s), "pdName", e)),
    ("awsElasticBlockStore", "awsElasticBlockStore", |s, _, e| sources::check_disk(s, "volumeID", e)),
    ("secret", "secret", |s, _, e| check_keys(s, "secretName", e)),
    ("nfs", "nfs", |s, _, e| check_nfs(s, e)),
    ("iscsi", "iscsi", |s, v, e| sources::check_iscsi(s, v.name, true, e)),
    ("glusterfs", "glusterfs", |s, _, e| need(s, &["endpoints", "path"], e)),
    ("flocker", "flocker", |s, _, e| sources::check_flocker(s, e)),
    ("persistentVolumeClaim", "persistentVolumeClaim", |s, _, e| need(s, &["claimName"], e)),
    ("rbd", "rbd", |s, _, e| need(s, &["monitors", "image"], e)),
    ("cinder", "cinder", |s, _, e| sources::check_cinder(s, &["name"], e)),
    ("cephfs", "cephFS", |s, _, e| need(s, &["monitors"], e)),
    ("quobyte", "quobyte", |s, _, e| sources::check_quobyte(s, e)),
    ("downwardAPI", "downwarAPI", |s, _, e| check_downward(s, e)),
    ("fc", "fc", |s, _, e| sources::check_fc(s, e)),
    ("flexVolume", "flexVolume", |s, _, e| sources::check_flex(s, e)),
    ("configMap", "configMap", |s, _, e| check_keys(s, "name", e)),
    ("azureFile", "azureFile", |s, _, e| need(s, &["secretName", "shareName"], e)),
    ("vsphereVolume", "vsphereVolume", |s, _, e| need(s, &["volumePath"], e)),
    ("photonPersistentDisk", "photonPersistentDisk", |s, _, e| need(s, &["pdID"], e)),
    ("portworxVolume", "portworxVolume", |s, _, e| need(s, &["volumeID"], e)),
    ("azureDisk", "azureDisk", |s, _, e| sources::check_azure_disk(s, e)),
    ("storageos", "storageos", |s, _, e| sources::check_storage_os(s, &["name"], e)),
    ("projected", "projected", |s, _, e| projected::check(s, e)),
    ("scaleIO", "scaleIO", |s, _, e| need(s, &["gateway", "system", "volumeName"], e)),
    ("csi", "csi", |s, _, e| check_csi(s, e)),
    ("ephemeral", "ephemeral", |s, _, e| check_ephemeral(s, e)),
    ("image", "image", check_image),
];

/// Errors about a GCE disk call the field `persistentDisk`.
pub(crate) fn named_disk<'t>(source: &Field<'t>) -> Field<'t> {
    Field::new(source.value, source.path.replace("gcePersistentDisk", "persistentDisk"))
}

/// `pod` is the pod's name, if known: the claims of ephemeral volumes are named after it.
pub(crate) fn check_volumes<'t>(volumes: &Field<'t>, pod: &str, is_pod: bool, errors: &mut FieldErrors) -> Sources<'t> {
    let mut valid = Sources::new();
    let ephemeral: BTreeSet<String> = volumes
        .items()
        .filter(|volume| !pod.is_empty() && volume.has("ephemeral"))
        .map(|volume| format!("{pod}-{}", volume.text("name")))
        .collect();
    for volume in volumes.items() {
        let before = errors.count();
        check_source(&volume, pod, is_pod, errors);
        let name = volume.child("name");
        name.required_format(errors, names::is_dns1123_label);
        if valid.contains_key(name.str()) {
            name.duplicate(errors);
        }
        if errors.count() == before {
            valid.insert(name.str(), volume.value);
        }
        let claim = volume.child("persistentVolumeClaim.claimName");
        if claim.exists() && ephemeral.contains(claim.str()) {
            claim.invalid(errors, "must not reference a PVC that gets created for an ephemeral volume");
        }
    }
    valid
}

fn check_source(volume: &Field, pod: &str, is_pod: bool, errors: &mut FieldErrors) {
    let (mut found, around) = (false, Volume { name: volume.text("name"), is_pod });
    for (field, shown, check) in SOURCES.iter().filter(|(field, ..)| volume.value.get(*field).is_some()) {
        let source = volume.child(field);
        if !source.exists() {
            continue;
        }
        let is_first = !std::mem::replace(&mut found, true);
        if !is_first {
            errors.forbidden(volume.path_to(shown), "may not specify more than 1 volume type");
        } else {
            check(&source, &around, errors);
        }
        if *field == "iscsi" && source.has("initiatorName") {
            check_iscsi_length(volume, source.text("targetPortal"), errors);
        }
        let name = volume.text("name");
        if *field == "ephemeral" && is_first && !pod.is_empty() && !name.is_empty() {
            let claim = format!("{pod}-{name}");
            for message in names::is_dns1123_subdomain(&claim) {
                volume.child("name").invalid_text(errors, format!("PVC name {claim:?}: {message}"));
            }
        }
    }
    if !found {
        volume.required(errors, "must specify a volume type");
    }
}

/// Validates the total length of volume name and portal, from which the device name on the node derives.
fn check_iscsi_length(volume: &Field, portal: &str, errors: &mut FieldErrors) {
    let name = volume.child("name");
    if name.len() + 1 + portal.len() > 64 {
        name.invalid_text(
            errors,
            "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName is \
             specified.",
        );
    }
}

fn check_empty_dir(source: &Field, errors: &mut FieldErrors) {
    let limit = source.child("sizeLimit");
    if limit.exists() && amount(limit.value).is_negative() {
        limit.forbidden(errors, "SizeLimit field must be a valid resource quantity");
    }
}

pub(crate) fn check_host_path(source: &Field, errors: &mut FieldErrors) {
    const TYPES: &[&str] =
        &["", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket"];
    let (path, kind) = (source.child("path"), source.child("type"));
    if path.is_empty() {
        return path.required(errors, "");
    }
    check_no_backsteps(&path, errors);
    kind.optional_one_of(errors, TYPES);
}

fn check_git_repo(source: &Field, errors: &mut FieldErrors) {
    need(source, &["repository"], errors);
    check_descending(&source.child("directory"), errors);
}

/// Validates a secret or config map source; `name` is the field with its name.
fn check_keys(source: &Field, name: &str, errors: &mut FieldErrors) {
    need(source, &[name], errors);
    check_mode(&source.child("defaultMode"), errors);
    source.child("items").items().for_each(|item| check_key_to_path(&item, errors));
}

pub(crate) fn check_key_to_path(item: &Field, errors: &mut FieldErrors) {
    need(item, &["key", "path"], errors);
    check_file(&item.child("path"), errors);
    check_mode(&item.child("mode"), errors);
}

pub(crate) fn check_nfs(source: &Field, errors: &mut FieldErrors) {
    need(source, &["server", "path"], errors);
    if !source.text("path").starts_with('/') {
        source.child("path").invalid_text(errors, "must be an absolute path");
    }
}

fn check_downward(source: &Field, errors: &mut FieldErrors) {
    check_mode(&source.child("defaultMode"), errors);
    source.child("items").items().for_each(|file| check_downward_file(&file, source, errors));
}

/// Upstream reports errors under the source, without the item's index.
pub(crate) fn check_downward_file(file: &Field, source: &Field, errors: &mut FieldErrors) {
    const FIELDS: &[&str] =
        &["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];
    let moved = |field: &str| Field::new(file.child(field).value, source.path_to(field));
    let path = moved("path");
    path.nonempty(errors, "");
    check_file(&path, errors);
    match (file.has("fieldRef"), file.has("resourceFieldRef")) {
        (true, both) => {
            env::check_field(&moved("fieldRef"), FIELDS, errors);
            if both {
                let detail = "fieldRef and resourceFieldRef can not be specified simultaneously";
                errors.invalid(&*source.path, "resource", detail);
            }
        }
        (false, true) => env::check_resource_field(&moved("resourceFieldRef"), true, errors),
        (false, false) => source.required(errors, "one of fieldRef and resourceFieldRef is required"),
    }
    check_mode(&moved("mode"), errors);
}

fn check_csi(source: &Field, errors: &mut FieldErrors) {
    check_driver_name(&source.child("driver"), errors);
    let reference = source.child("nodePublishSecretRef");
    if reference.exists() {
        let name = reference.child("name");
        if name.is_empty() {
            name.required(errors, "");
        } else {
            let named = Field::new(name.value, source.path_to("name"));
            named.format(errors, names::is_dns1123_subdomain(name.str()));
        }
    }
}

fn check_ephemeral(source: &Field, errors: &mut FieldErrors) {
    let template = source.child("volumeClaimTemplate");
    if !template.exists() {
        return template.required(errors, "");
    }
    claims::check_template(&template, errors);
}

fn check_image(source: &Field, around: &Volume, errors: &mut FieldErrors) {
    if around.is_pod {
        need(source, &["reference"], errors);
    }
    super::containers::check_pull_policy(&source.child("pullPolicy"), errors);
}
