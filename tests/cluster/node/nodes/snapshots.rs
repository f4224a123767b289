//! Clones and snapshots of local volumes.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};
use skiff_volumes::mounts;

use super::csi::{claimed, field, pod, wait_for_event, wait_for_pod};
use super::site::Site;

const GROUP: &str = "snapshot.storage.k8s.io";

fn define(site: &Site, kind: &str, plural: &str, scope: &str) {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": schema, "subresources": {"status": {}}});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{GROUP}"), "annotations": {"api-approved.kubernetes.io": "unapproved, a test"}},
        "spec": {"group": GROUP, "scope": scope, "names": {"kind": kind, "plural": plural}, "versions": [version]},
    });
    site.apply(&definition.to_string());
    site.wait("the definition", |site| site.try_kubectl(&format!("get {plural}")).is_ok());
}

/// A claim, and a pod of the same name.
fn add(site: &Site, name: &str, node: Option<&str>, source: Value) {
    let spec =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}, "dataSource": source});
    site.apply(
        &json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec})
            .to_string(),
    );
    site.apply(&pod(name, node, claimed(name)).to_string());
}

#[test]
fn a_local_volume_is_cloned_and_restored_on_its_node() {
    let storage = tempfile::tempdir().unwrap();
    let orphan = storage.path().join("pvc-lost_default_db");
    fs::create_dir(&orphan).unwrap();
    let site = Site::start(1, &["--default-local-storage-path", storage.path().to_str().unwrap()]);
    define(&site, "VolumeSnapshot", "volumesnapshots", "Namespaced");
    define(&site, "VolumeSnapshotContent", "volumesnapshotcontents", "Cluster");
    site.wait("the storage class", |site| site.try_kubectl("get storageclass local-path").is_ok());

    // Before its snapshot exists, so that the scheduler has to guess the node.
    add(&site, "restored", None, json!({"apiGroup": GROUP, "kind": "VolumeSnapshot", "name": "monday"}));
    wait_for_event(&site, "restored", "it does not exist");
    let guessed = || field(&site, "pvc/restored", r".metadata.annotations.volume\.kubernetes\.io/selected-node");
    site.wait("a node for the claim", |_| !guessed().is_empty());
    let node = if guessed() == "n1" { "n2" } else { "n1" };

    add(&site, "data", Some(node), Value::Null);
    wait_for_pod(&site, "data");
    site.exec("data", "echo monday >/v/file");
    let source = json!({"source": {"persistentVolumeClaimName": "data"}});
    let snapshot = json!({"apiVersion": format!("{GROUP}/v1"), "kind": "VolumeSnapshot", "metadata": {"name": "monday"}, "spec": source});
    site.apply(&snapshot.to_string());
    site.wait("the snapshot", |site| field(site, "volumesnapshot/monday", ".status.readyToUse") == "true");
    wait_for_event(&site, "monday", "with a freeze of the pods");

    site.exec("data", "echo tuesday >/v/file");
    add(&site, "clone", None, json!({"kind": "PersistentVolumeClaim", "name": "data"}));
    for (name, day) in [("restored", "monday"), ("clone", "tuesday")] {
        wait_for_pod(&site, name);
        assert_eq!(site.exec(name, "cat /v/file; echo changed >/v/file"), day);
        assert_eq!(field(&site, &format!("pod/{name}"), ".spec.nodeName"), node);
    }
    assert_eq!(site.exec("data", "cat /v/file"), "tuesday");

    wait_for_event(&site, "n2", "pvc-lost_default_db");
    fs::remove_dir(orphan).unwrap();

    // A volume stays, even if it is deleted, until its erasure has succeeded.
    let volume = field(&site, "pvc/clone", ".spec.volumeName");
    let obstacle = PathBuf::from(field(&site, &format!("pv/{volume}"), ".spec.local.path")).join("mounted");
    site.kubectl("delete pods --all");
    fs::create_dir(&obstacle).unwrap();
    mounts::tmpfs(&obstacle, 1 << 20, None).unwrap();
    site.kubectl("delete pv,pvc --all --wait=false");
    wait_for_event(&site, &volume, "cannot remove");
    mounts::unmount_all(storage.path()).unwrap();
    site.wait("the volumes to be deleted", |site| site.kubectl("get pv -o name").is_empty());

    // The snapshot outlives its volume.
    let names = |dir: &str| fs::read_dir(storage.path().join(dir)).unwrap().map(|entry| entry.unwrap().file_name());
    // The data of deleted claims stays for a day.
    let count = |dir: &str| names(dir).filter(|name| !name.to_string_lossy().starts_with(".deleted-")).count();
    assert_eq!(count(""), 1);
    assert_eq!(count(".snapshots"), 1);
    site.kubectl("delete volumesnapshot monday");
    site.wait("its content to be deleted", |site| site.kubectl("get volumesnapshotcontents -o name").is_empty());
    assert_eq!(count(".snapshots"), 0);
}
