//! The network of running sandboxes, when the API takes away their pod or their node's range.

use std::fs;

use serde_json::json;

use super::csi::{field, wait_for_pod};
use super::site::{IMAGE, Site};

#[test]
fn sandboxes_follow_the_pod_cidr_and_keep_their_policies() {
    let mut site = Site::start(1, &[]);
    let target = site.run_pod("target", "n1", "echo open >/www/index.html; exec httpd -f -p 80 -h /www");
    pods_move_to_another_cidr(&mut site, &target);
    a_deleted_policy_holds_for_a_terminating_pod(&site, &target);
}

fn pods_move_to_another_cidr(site: &mut Site, target: &str) {
    site.run_pod("moved", "n2", "sleep 1000");
    let container =
        json!({"name": "c", "image": IMAGE, "command": ["sh", "-c", "trap 'exit 0' TERM; sleep 1000 & wait"]});
    let spec = json!({"nodeName": "n2", "restartPolicy": "OnFailure", "containers": [container]});
    site.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "job"}, "spec": spec}).to_string());
    wait_for_pod(site, "job");

    // Controllers would delete the pods if the Node were slow to return.
    site.kill(1);
    site.configure(1, "--disable-controller-manager");
    site.launch(1);
    site.wait("the API", |site| site.is_api_at("192.0.2.1"));

    let former = field(site, "node/n2", ".spec.podCIDR").replace("0/24", "");
    let node =
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2"}, "spec": {"podCIDR": "10.42.77.0/24"}});
    site.kubectl("delete node n2");
    site.apply(&node.to_string());

    site.wait("the new address", |site| field(site, "pod/moved", ".status.podIP").starts_with("10.42.77."));
    site.wait("interrupted work to go on", |site| field(site, "pod/job", ".status.podIP").starts_with("10.42.77."));
    site.wait("a connection", |site| site.exec("moved", &format!("fetch {target}")) == "open");
    site.wait("the end of the former addresses", |site| !site.output(2, "ip", "address").contains(&former));
}

fn a_deleted_policy_holds_for_a_terminating_pod(site: &Site, target: &str) {
    let dir = tempfile::tempdir().unwrap();
    // It ignores SIGTERM, as the first process of a container does.
    let script = format!("until [ -e /host/go ]; do sleep 0.1; done; echo answer=$(fetch {target}) >/host/result");
    let mounts = json!([{"name": "host", "mountPath": "/host"}]);
    let spec = json!({
        "nodeName": "n2", "terminationGracePeriodSeconds": 600, "volumes": [{"name": "host", "hostPath": {"path": dir.path()}}],
        "containers": [{"name": "c", "image": IMAGE, "command": ["sh", "-c", script], "volumeMounts": mounts}],
    });
    site.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "leaving"}, "spec": spec}).to_string());
    wait_for_pod(site, "leaving");

    let spec = json!({"podSelector": {}, "policyTypes": ["Egress"]});
    let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "jail"}, "spec": spec});
    site.apply(&policy.to_string());
    site.wait("the policy", |site| site.output(2, "nft", "list ruleset").contains("egress/pod/default/leaving"));

    site.kubectl("delete pod leaving --wait=false");
    site.kubectl("delete networkpolicy jail");
    site.wait("the release of the pod that stays", |site| site.exec("moved", &format!("fetch {target}")) == "open");

    fs::write(dir.path().join("go"), "").unwrap();
    let result = || fs::read_to_string(dir.path().join("result")).unwrap_or_default();
    site.wait("the attempt", |_| result().ends_with('\n'));
    assert_eq!(result(), "answer=\n");
}
