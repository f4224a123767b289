//! Static pods on an agent, whose requests the Node authorizer restricts, and which may have no server.

use std::fs;
use std::path::Path;

use serde_json::json;

use super::csi::{field, wait_for_pod};
use super::site::{IMAGE, Site};

const MIRROR: &str = "pod/vip-n2";

/// The pod logs its start and its end in the file `events` of `dir`.
fn manifest(dir: &Path, version: u8) -> String {
    let script = format!(
        "trap 'sleep 1; echo -{version} >>/host/events; exit' TERM; echo +{version} >>/host/events; sleep 9999 & wait"
    );
    let container = json!({"name": "c", "image": IMAGE, "command": ["sh", "-c", script], "volumeMounts": [{"name": "host", "mountPath": "/host"}]});
    let spec = json!({"hostNetwork": true, "containers": [container], "volumes": [{"name": "host", "hostPath": {"path": dir}}]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "vip"}, "spec": spec}).to_string()
}

#[test]
fn a_static_pod_follows_its_file_and_nothing_else() {
    let mut site = Site::start(1, &[]);
    let dir = tempfile::tempdir().unwrap();
    let file = site.data_dir(2).join("agent/pod-manifests/vip.yaml");
    let events = || fs::read_to_string(dir.path().join("events")).unwrap_or_default().replace('\n', "");
    let is_ready = |site: &Site| field(site, MIRROR, ".status.conditions[?(@.type=='Ready')].status") == "True";

    site.wait("the folder", |_| file.parent().unwrap().exists());
    fs::write(&file, manifest(dir.path(), 1)).unwrap();
    site.wait("the mirror pod", is_ready);
    site.wait("exec", |site| site.exec("vip-n2", "cat /host/events") == "+1");

    let uid = field(&site, MIRROR, ".metadata.uid");
    site.kubectl("delete pod vip-n2 --wait=false");
    site.wait("another mirror pod", |site| field(site, MIRROR, ".metadata.uid") != uid && is_ready(site));
    // As the node controller does for an unreachable node.
    site.kubectl(
        r#"patch pod vip-n2 --subresource=status -p {"status":{"conditions":[{"type":"Ready","status":"False"}]}}"#,
    );
    site.wait("the kubelet's correction", is_ready);

    site.kill(2);
    fs::write(&file, "kind: [").unwrap();
    site.launch(2);
    site.wait("the report", |site| fs::read_to_string(site.log(2)).unwrap().contains("vip.yaml: "));
    // An ordinary pod shows that the kubelet has its server, and so has looked for orphans.
    site.run_pod("ordinary", "n2", "sleep 9999");
    assert_eq!(events(), "+1");

    site.kill(1);
    site.kill(2);
    fs::write(&file, manifest(dir.path(), 2)).unwrap();
    site.launch(2);
    site.wait("the replacement, without a server", |_| events() == "+1-1+2");

    site.launch(1);
    site.wait("its mirror pod", |site| field(site, MIRROR, ".spec.containers[0].command").contains("+2"));
    wait_for_pod(&site, "vip-n2");
    fs::remove_file(&file).unwrap();
    site.wait("the end", |site| site.try_kubectl("get pod vip-n2").is_err_and(|error| error.contains("not found")));
    assert_eq!(events(), "+1-1+2-2");
}
