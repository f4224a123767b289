//! What a KubeletConfiguration and containerd's drop-ins do to real pods, and what a node does when it is full.

use std::fs;

use serde_json::{Value, json};

use super::csi::{field, wait_for_pod};
use super::site::{IMAGE, Site};

fn add_pod(site: &Site, name: &str, mut spec: Value) {
    spec["nodeName"] = "n1".into();
    spec["terminationGracePeriodSeconds"] = 0.into();
    spec["containers"] = json!([{"name": "c", "image": IMAGE, "command": ["sleep", "9999"]}]);
    site.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string());
}

fn wait_for_reason(site: &Site, pod: &str, reason: &str) {
    site.wait(reason, |site| field(site, &format!("pod/{pod}"), ".status.reason") == reason);
}

#[test]
fn settings_reach_the_containers() {
    let dir = tempfile::tempdir().unwrap();
    let config = "maxPods: 1\npodPidsLimit: 20\nseccompDefault: true\nallowedUnsafeSysctls: [net.core.*]";
    fs::write(dir.path().join("kubelet.yaml"), config).unwrap();
    fs::write(
        dir.path().join("ports.toml"),
        "[plugins.'io.containerd.grpc.v1.cri']\nenable_unprivileged_ports = false",
    )
    .unwrap();
    let kubelet = format!("--kubelet-arg=config={}/kubelet.yaml", dir.path().display());
    let site = Site::start(0, &[&kubelet, &format!("--containerd-config-dir={}", dir.path().display())]);

    let sysctl = |name: &str| json!({"securityContext": {"sysctls": [{"name": name, "value": "999"}]}});
    add_pod(&site, "forbidden", sysctl("kernel.msgmax"));
    wait_for_reason(&site, "forbidden", "SysctlForbidden");
    add_pod(&site, "tuned", sysctl("net.core.somaxconn"));
    wait_for_pod(&site, "tuned");

    let read = "cd /proc/sys/net; cat core/somaxconn ipv4/ip_unprivileged_port_start; grep Seccomp: /proc/1/status";
    assert_eq!(site.exec("tuned", read), "999\n1024\nSeccomp:\t2");
    assert_eq!(site.exec("tuned", "for i in $(seq 30); do sleep 9 >/dev/null 2>&1 & done; echo unlimited"), "");
    assert!(site.kubectl("get pod forbidden").contains("SysctlForbidden"), "the reason is what kubectl shows");

    add_pod(&site, "critical", json!({"priorityClassName": "system-node-critical"}));
    wait_for_pod(&site, "critical");
    wait_for_reason(&site, "tuned", "Preempting");
}
