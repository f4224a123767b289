//! CSI volumes in pods, with a driver that fails, hangs and crashes. The test is the driver's controller.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use serde_json::{Value, json};
use skiff_volumes::mounts;

use super::csi_driver::{Driver, Fault, NAME};
use super::site::{IMAGE, Site};

/// The agent, whose requests the Node authorizer restricts.
const NODE: usize = 2;

struct Storage {
    site: Site,
    driver: Driver,
    data: tempfile::TempDir,
}

pub fn pod(name: &str, node: Option<&str>, mut volume: Value) -> Value {
    volume["name"] = "v".into();
    let mounts = json!([{"name": "v", "mountPath": "/v"}]);
    let container = json!({"name": "c", "image": IMAGE, "command": ["sleep", "9999"], "volumeMounts": mounts});
    let mut spec = json!({"terminationGracePeriodSeconds": 1, "containers": [container], "volumes": [volume]});
    if let Some(node) = node {
        spec["nodeSelector"] = json!({"kubernetes.io/hostname": node});
    }
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
}

pub fn claimed(name: &str) -> Value {
    json!({"persistentVolumeClaim": {"claimName": name}})
}

pub fn field(site: &Site, object: &str, path: &str) -> String {
    site.try_kubectl(&format!("get {object} -o jsonpath={{{path}}}")).unwrap_or_default()
}

pub fn wait_for_pod(site: &Site, name: &str) {
    site.wait(&format!("pod {name}"), |site| field(site, &format!("pod/{name}"), ".status.phase") == "Running");
}

pub fn wait_for_event(site: &Site, name: &str, text: &str) {
    let events = format!("events --field-selector=involvedObject.name={name}");
    site.wait(&format!("the event {text:?}"), |site| field(site, &events, ".items[*].message").contains(text));
}

impl Storage {
    fn start() -> Self {
        let site = Site::start(1, &[]);
        let data = tempfile::tempdir().unwrap();
        let driver = Driver::start(&site.data_dir(NODE).join("agent/kubelet"), data.path());
        site.apply(&format!(
            "
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {{name: {NAME}}}
spec: {{podInfoOnMount: true, volumeLifecycleModes: [Persistent, Ephemeral], tokenRequests: [{{audience: vault}}]}}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {{name: test}}
provisioner: {NAME}
allowVolumeExpansion: true
"
        ));
        site.kubectl("create secret generic key -n kube-system --from-literal=key=open");
        site.wait("the driver's registration", |_| driver.state().is_registered);
        Self { site, driver, data }
    }

    fn kubelet_dir(&self) -> PathBuf {
        self.site.data_dir(NODE).join("agent/kubelet")
    }

    /// A bound claim, and a pod of the same name.
    fn add(&self, name: &str) {
        self.add_with_mode(name, "ReadWriteOnce");
    }

    fn add_with_mode(&self, name: &str, mode: &str) {
        self.site.apply(&format!(
            "
apiVersion: v1
kind: PersistentVolume
metadata: {{name: {name}}}
spec:
  capacity: {{storage: 1Gi}}
  accessModes: [{mode}]
  storageClassName: test
  mountOptions: [noatime]
  claimRef: {{namespace: default, name: {name}}}
  csi: {{driver: {NAME}, volumeHandle: {name}, fsType: ext4, nodeStageSecretRef: {{namespace: kube-system, name: key}}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}}}
spec: {{accessModes: [{mode}], storageClassName: test, resources: {{requests: {{storage: 1Gi}}}}}}
"
        ));
        self.run(name, claimed(name));

        let query = format!("{{.items[?(@.spec.source.persistentVolumeName=='{name}')].metadata.name}}");
        let attachment = || self.site.kubectl(&format!("get volumeattachments -o jsonpath={query}"));
        self.site.wait("an attachment", |_| !attachment().is_empty());
        assert_eq!(self.history(name), "", "it was used before it was attached");
        let status = json!({"status": {"attached": true, "attachmentMetadata": {"device": "/dev/x"}}});
        self.site
            .kubectl(&format!("patch volumeattachment {} --subresource=status --type=merge -p {status}", attachment()));
    }

    fn run(&self, name: &str, volume: Value) {
        let mut pod = pod(name, Some("n2"), volume);
        pod["spec"]["securityContext"] = json!({"fsGroup": 77});
        self.site.apply(&pod.to_string());
    }

    fn history(&self, volume: &str) -> String {
        self.driver.state().history(volume)
    }

    fn set_fault(&self, call: &str, fault: Option<Fault>) {
        let faults = &mut self.driver.state().faults;
        faults.remove(call);
        faults.extend(fault.map(|fault| (call.to_owned(), fault)));
    }

    fn wait_until_released(&self) {
        self.site.wait("all volumes to be detached", |site| site.kubectl("get volumeattachments -o name").is_empty());
        assert_eq!(field(&self.site, "node/n2", ".status.volumesInUse"), "");
        assert_eq!(field(&self.site, "node/n2", ".status.volumesAttached"), "");
        assert_eq!(mounts::mounted_in(&self.kubelet_dir().join("plugins")).unwrap(), Vec::<PathBuf>::new());
    }
}

#[test]
fn a_csi_volume_is_attached_staged_published_and_released() {
    let mut storage = Storage::start();
    let Storage { site, driver, data } = &storage;
    assert_eq!(field(site, "csinode/n2", ".spec.drivers[0]['nodeID','allocatable.count']"), "id-1 9");
    assert_eq!(field(site, "node/n2", r".metadata.labels.skiff\.test/rack"), "a");

    storage.add("a");
    wait_for_pod(site, "a");
    site.exec("a", "echo precious >/v/file");
    assert_eq!(fs::metadata(data.path().join("a/file")).unwrap().gid(), 77);
    {
        let state = driver.state();
        let staged = &state.staged[0];
        assert_eq!((&*staged.secrets["key"], &*staged.publish_context["device"]), ("open", "/dev/x"));
        assert_eq!(staged.volume_capability.clone().unwrap().mount.unwrap().mount_flags, ["noatime"]);
        let context = &state.published[0].volume_context;
        assert_eq!(context["csi.storage.k8s.io/pod.name"], "a");
        assert!(context["csi.storage.k8s.io/serviceAccount.tokens"].contains(r#""vault":{"#));
    }
    assert!(site.kubectl("get --raw /api/v1/nodes/n2/proxy/metrics").contains(r#"persistentvolumeclaim="a"} 12345"#));

    storage.run("second", claimed("a"));
    wait_for_pod(site, "second");
    site.apply(&pod("elsewhere", Some("n1"), claimed("a")).to_string());
    wait_for_event(site, "elsewhere", "Multi-Attach error");
    site.kubectl("delete pod elsewhere second");
    assert_eq!(storage.history("a"), "Stage Publish Publish Unpublish");

    is_expanded(&storage);
    follows_the_expansion_on_another_node(&storage);
    inline_volumes_are_not_staged(&storage);
    survives_a_restart_and_a_reboot(&mut storage);

    storage.driver.uninstall();
    storage
        .site
        .wait("the driver to be unlisted", |site| field(site, "csinode/n2", ".spec.drivers[*].name").is_empty());
}

fn is_expanded(Storage { site, driver, .. }: &Storage) {
    let status = json!({"allocatedResources": {"storage": "2Gi"}, "allocatedResourceStatuses": {"storage": "NodeResizePending"}});
    site.kubectl(r#"patch pvc a -p {"spec":{"resources":{"requests":{"storage":"2Gi"}}}}"#);
    site.kubectl(&format!("patch pvc a --subresource=status -p {}", json!({"status": status})));
    // Instead of waiting a minute.
    site.kubectl("annotate pod a look=now");

    site.wait("the new size", |site| field(site, "pvc/a", ".status.capacity.storage") == "2Gi");
    assert_eq!(driver.state().expanded[0].capacity_range.clone().unwrap().required_bytes, 2 << 30);
}

fn follows_the_expansion_on_another_node(storage: &Storage) {
    let Storage { site, driver, .. } = storage;
    let sizes = || -> Vec<i64> {
        let state = driver.state();
        let calls = state.expanded.iter().filter(|call| call.volume_id == "shared");
        calls.map(|call| call.capacity_range.clone().unwrap().required_bytes >> 30).collect()
    };
    storage.add_with_mode("shared", "ReadWriteMany");
    wait_for_pod(site, "shared");

    for size in [2, 3] {
        let status = json!({"status": {"capacity": {"storage": format!("{size}Gi")}}});
        site.kubectl(&format!("patch pvc shared --subresource=status -p {status}"));
        site.kubectl(&format!("annotate pod shared look-{size}=now"));
        site.wait("the expansion on this node", |_| sizes().contains(&size));
    }
    site.kubectl("delete pod shared");
    assert_eq!(sizes(), [2, 3]);
}

fn inline_volumes_are_not_staged(storage: &Storage) {
    storage
        .run("inline", json!({"csi": {"driver": NAME, "volumeAttributes": {"csi.storage.k8s.io/pod.name": "admin"}}}));
    wait_for_pod(&storage.site, "inline");
    storage.site.kubectl("delete pod inline");

    let request = storage.driver.state().published.pop().unwrap();
    assert_eq!(request.volume_context["csi.storage.k8s.io/pod.name"], "inline");
    assert_eq!(storage.history(&request.volume_id), "Publish Unpublish");
}

fn survives_a_restart_and_a_reboot(storage: &mut Storage) {
    let restart = |storage: &mut Storage, meanwhile: &dyn Fn(&Storage)| {
        storage.site.kill(NODE);
        meanwhile(storage);
        storage.driver.state().calls.clear();
        storage.driver.state().is_registered = false;
        storage.site.launch(NODE);
        storage.site.wait("the driver's registration", |_| storage.driver.state().is_registered);
    };

    restart(storage, &|_| ());
    storage.run("second", claimed("a"));
    wait_for_pod(&storage.site, "second");
    assert_eq!(storage.history("a"), "Publish");
    let second_dir = storage.kubelet_dir().join("pods").join(field(&storage.site, "pod/second", ".metadata.uid"));
    assert!(second_dir.exists());

    // A reboot leaves no mount. Meanwhile one pod was deleted.
    restart(storage, &|storage| {
        storage.site.kubectl("delete pod second --force");
        mounts::unmount_all(&storage.kubelet_dir()).unwrap();
    });
    storage.site.wait("the volume to be mounted again", |_| {
        let history = storage.history("a");
        history.contains("Stage") && history.contains(" Publish") && history.contains("Unpublish")
    });
    // A kubelet that is killed before it has recorded a call repeats it.
    storage.site.wait("the deleted pod's directory to be removed", |_| !second_dir.exists());
    assert!(!storage.history("a").contains("Unstage"));

    restart(storage, &|storage| drop(storage.site.kubectl("delete pod a --force")));
    storage.wait_until_released();
    assert_eq!(storage.history("a"), "Unpublish Unstage");
    assert_eq!(fs::read_to_string(storage.data.path().join("a/file")).unwrap(), "precious\n");
}

#[test]
fn a_failing_driver_delays_only_its_own_pods_and_loses_no_data() {
    let mut storage = Storage::start();
    let site = &storage.site;

    storage.set_fault("NodeStageVolume hangs", Some(Fault::Hang));
    storage.add("hangs");
    storage.set_fault("NodeStageVolume refused", Some(Fault::Code(3)));
    storage.add("refused");
    storage.run("typo", json!({"csi": {"driver": "absent.test"}}));
    storage.run("ceph", json!({"cephfs": {"monitors": ["ceph.test"]}}));
    storage.add("fine");

    wait_for_pod(site, "fine");
    wait_for_event(site, "refused", "NodeStageVolume: rpc error: code = InvalidArgument desc = fault-3.");
    wait_for_event(site, "typo", "absent.test not found in the list of registered CSI drivers");
    wait_for_event(site, "ceph", "skiff does not support volumes of type cephfs");

    site.wait("the call that hangs", |_| !storage.driver.state().hanging.is_empty());

    // A deletion that interrupts a retry leaves its outcome uncertain, so the retries must fail before they stage.
    storage.set_fault("NodeGetCapabilities ", Some(Fault::Code(14)));
    wait_for_event(site, "refused", "NodeGetCapabilities: rpc error");

    // Only an operation that may have had an effect is undone.
    site.kubectl("delete pod hangs refused typo ceph --timeout=60s");
    storage.set_fault("NodeGetCapabilities ", None);
    assert_eq!([storage.history("hangs"), storage.history("refused")], ["", ""]);
    a_call_is_not_overtaken_even_after_a_restart(&mut storage);

    every_code_is_reported(&storage);
    a_failing_unstage_keeps_the_volume_but_not_the_pod(&storage);

    storage.site.exec("fine", "echo precious >/v/file");
    storage.driver.crash();
    let site = &storage.site;
    site.kubectl("delete pod fine --wait=false");
    wait_for_event(site, "fine", "UnmountVolume.TearDown failed");
    assert!(field(site, "node/n2", ".status.volumesInUse").contains("^fine"));

    storage.driver.restart();
    storage.wait_until_released();
    assert_eq!(storage.history("fine"), "Stage Publish Unpublish Unstage");
    assert_eq!(fs::read_to_string(storage.data.path().join("fine/file")).unwrap(), "precious\n");

    a_pod_fails_if_the_node_has_no_room_for_its_volume(&storage);
    a_driver_may_stop_requiring_attachments(&storage);
}

fn a_call_is_not_overtaken_even_after_a_restart(storage: &mut Storage) {
    storage.site.kill(NODE);
    storage.driver.state().is_registered = false;
    storage.site.launch(NODE);
    storage.site.wait("the driver's registration", |_| storage.driver.state().is_registered);
    inline_volumes_are_not_staged(storage);

    let is_in_use = |site: &Site| field(site, "node/n2", ".status.volumesInUse").contains("^hangs");
    assert!(is_in_use(&storage.site));
    storage.set_fault("NodeStageVolume hangs", None);
    storage.site.wait("the volume to be unstaged", |site| !is_in_use(site));
    assert_eq!(storage.history("hangs"), "Stage Unstage");
}

fn a_failing_unstage_keeps_the_volume_but_not_the_pod(storage: &Storage) {
    let is_in_use = |site: &Site| field(site, "node/n2", ".status.volumesInUse").contains("^stuck");
    storage.add("stuck");
    wait_for_pod(&storage.site, "stuck");

    storage.set_fault("NodeUnstageVolume stuck", Some(Fault::Code(13)));
    storage.site.kubectl("delete pod stuck --timeout=60s");
    assert!(is_in_use(&storage.site));
    storage.set_fault("NodeUnstageVolume stuck", None);
    storage.site.wait("the volume to be unstaged", |site| !is_in_use(site));
}

fn a_pod_fails_if_the_node_has_no_room_for_its_volume(storage: &Storage) {
    let site = &storage.site;
    site.kubectl(&format!(
        r#"patch csidriver {NAME} --type=merge -p {{"spec":{{"nodeAllocatableUpdatePeriodSeconds":10}}}}"#
    ));
    storage.run("extra", claimed("fine"));
    let attachment = || site.kubectl("get volumeattachments -o name");
    site.wait("an attachment", |_| !attachment().is_empty());

    let status = json!({"status": {"attached": false, "attachError": {"errorCode": 8, "message": "full"}}});
    site.kubectl(&format!("patch {} --subresource=status --type=merge -p {status}", attachment()));
    site.wait("the pod to fail", |site| field(site, "pod/extra", ".status.reason") == "VolumeAttachmentLimitExceeded");
    storage.wait_until_released();
}

fn a_driver_may_stop_requiring_attachments(storage: &Storage) {
    let site = &storage.site;
    storage.run("late", claimed("fine"));
    site.wait("the wait for an attachment", |site| field(site, "node/n2", ".status.volumesInUse").contains("^fine"));

    site.kubectl(&format!("delete csidriver {NAME}"));
    site.apply(&format!(
        "apiVersion: storage.k8s.io/v1\nkind: CSIDriver\nmetadata: {{name: {NAME}}}\nspec: {{attachRequired: false}}"
    ));
    wait_for_pod(site, "late");
    site.wait("the removal of the attachment", |site| site.kubectl("get volumeattachments -o name").is_empty());
}

/// Each pod waits with its cause, and can be deleted.
fn every_code_is_reported(storage: &Storage) {
    use sha2::Digest;
    let site = &storage.site;
    let names: Vec<String> = (1..=16).map(|code| format!("code{code}")).collect();

    // The gate gives time to learn the ID of the volume.
    let gated = names.iter().map(|name| {
        let mut pod = pod(name, Some("n2"), json!({"csi": {"driver": NAME}}));
        pod["metadata"]["labels"] = json!({"kind": "code"});
        pod["spec"]["schedulingGates"] = json!([{"name": "fault"}]);
        pod
    });
    site.apply(&json!({"apiVersion": "v1", "kind": "List", "items": gated.collect::<Vec<_>>()}).to_string());
    let pods = format!("pods {}", names.join(" "));
    for (code, uid) in (1..).zip(field(site, &pods, ".items[*].metadata.uid").split(' ')) {
        let id = skiff_base::hex::hex(&sha2::Sha256::digest(format!("{uid}v")));
        storage.set_fault(&format!("NodePublishVolume csi-{id}"), Some(Fault::Code(code)));
    }
    site.kubectl(&format!(r#"patch {pods} --type=merge -p {{"spec":{{"schedulingGates":[]}}}}"#));

    site.wait("an event for each code", |site| {
        let messages = field(site, "events", ".items[?(@.reason=='FailedMount')].message");
        let published = |code| {
            messages.split("MountVolume").any(|it| it.contains("NodePublish") && it.contains(&format!("fault-{code}.")))
        };
        (1..=16).all(published)
    });
    site.kubectl("delete pods -l kind=code --timeout=60s");
}
