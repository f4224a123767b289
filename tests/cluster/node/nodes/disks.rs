//! Read-only claims of `local` volumes: a directory, and a loop device.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::csi::{claimed, pod, wait_for_event, wait_for_pod};
use super::site::Site;

const DISK_BYTES: usize = 8 << 20;

struct LoopDevice(String);

impl LoopDevice {
    fn empty(image: &Path) -> Self {
        fs::write(image, vec![0; DISK_BYTES]).unwrap();
        let output = Command::new("losetup").args(["--find", "--show"]).arg(image).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        Self(String::from_utf8(output.stdout).unwrap().trim().to_owned())
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let _ = Command::new("losetup").args(["--detach", &self.0]).status();
    }
}

fn add_claim(site: &Site, name: &str, path: &str) {
    site.apply(&format!(
        "
apiVersion: v1
kind: PersistentVolume
metadata: {{name: {name}}}
spec:
  capacity: {{storage: 1Mi}}
  accessModes: [ReadWriteOnce]
  local: {{path: {path}}}
  nodeAffinity:
    required:
      nodeSelectorTerms:
      - matchExpressions: [{{key: kubernetes.io/hostname, operator: In, values: [n1]}}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}}}
spec: {{accessModes: [ReadWriteOnce], storageClassName: '', volumeName: {name}, resources: {{requests: {{storage: 1Mi}}}}}}
"
    ));
}

fn reader(name: &str, claim: &str) -> Value {
    pod(name, None, json!({"persistentVolumeClaim": {"claimName": claim, "readOnly": true}}))
}

fn run(site: &Site, pod: &Value) {
    site.apply(&pod.to_string());
    wait_for_pod(site, pod["metadata"]["name"].as_str().unwrap());
}

#[test]
fn readers_change_no_volume_and_hinder_no_writer() {
    let dir = tempfile::tempdir().unwrap();
    let disk = LoopDevice::empty(&dir.path().join("image"));
    let site = Site::start(0, &[]);
    add_claim(&site, "disk", &disk.0);
    add_claim(&site, "dir", dir.path().to_str().unwrap());

    let mut part = reader("part", "dir");
    part["spec"]["containers"][0]["volumeMounts"][0]["subPath"] = "new".into();
    site.apply(&part.to_string());
    site.apply(&reader("early", "disk").to_string());
    wait_for_event(&site, "part", "failed to prepare subPath");
    wait_for_event(&site, "early", "a read-only volume is not formatted");
    assert!(!dir.path().join("new").exists() && fs::read(&disk.0).unwrap() == vec![0; DISK_BYTES]);
    site.kubectl("delete pod part early");

    // One claim twice, and read-only first.
    let mut both = reader("both", "disk");
    let volume = json!({"name": "w", "persistentVolumeClaim": {"claimName": "disk"}});
    let mount = json!({"name": "w", "mountPath": "/w"});
    both["spec"]["volumes"].as_array_mut().unwrap().push(volume);
    both["spec"]["containers"][0]["volumeMounts"].as_array_mut().unwrap().push(mount);
    run(&site, &both);
    assert_eq!(site.exec("both", "echo first >/w/file; echo wrong >/v/file; cat /v/file"), "first");
    site.kubectl("delete pod both");

    let before = fs::read(&disk.0).unwrap();
    run(&site, &reader("reader", "disk"));
    assert_eq!(site.exec("reader", "cat /v/file"), "first");
    assert!(fs::read(&disk.0).unwrap() == before, "the disk was written");

    let mut writer = pod("writer", None, claimed("disk"));
    writer["spec"]["securityContext"] = json!({"runAsUser": 1000, "fsGroup": 1001});
    run(&site, &writer);
    site.exec("writer", "echo second >/v/file");
    assert_eq!(site.exec("reader", "echo wrong >/v/file; cat /v/file"), "second");

    // The disk stays writable, as after an interrupted set-up. The next writer is still the first.
    site.kubectl("delete pod writer");
    writer["spec"]["securityContext"]["fsGroup"] = 1002.into();
    run(&site, &writer);
    assert_eq!(site.exec("writer", "echo third >/v/file; cat /v/file"), "third");
}
