//! What a new user does on a fresh machine.

use std::path::{Path, PathBuf};

pub use skiff_harness::image::IMAGE;

use super::image;
use super::machine::Machine;

/// Where the release's files lie on the machine.
pub const RELEASE: &str = "/root/release";

pub fn install(m: &Machine) {
    let said = install_with(m, "");
    assert!(said.contains("ready. Next:"), "{said}");
    let nodes = m.run("kubectl get nodes");
    assert!(nodes.contains(" Ready "), "{nodes}");
}

/// The program under test.
pub fn binary() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let binary = std::env::var_os("SKIFF_BINARY").map_or_else(|| root.join("target/release/skiff"), PathBuf::from);
    assert!(binary.exists(), "{} is not built: cargo build --release", binary.display());
    binary
}

/// Runs the installer with `variables` and imports the test image. Returns the output of the installer.
pub fn install_with(m: &Machine, variables: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let dir = tempfile::tempdir().unwrap();
    let archive = dir.path().join("busybox.tar");
    image::write_busybox(&archive, &[IMAGE]);

    // A walk that failed may have left its installation.
    m.run(&format!("if [ -x /usr/local/bin/skiff-uninstall.sh ]; then skiff-uninstall.sh --yes; fi; rm -rf {RELEASE}"));
    m.put(&[&root.join("install.sh"), &archive], RELEASE);
    let there = dir.path().join("skiff");
    std::fs::copy(binary(), &there).unwrap();
    m.put(&[&there], RELEASE);
    // The machine has no network to install packages from, and all that are needed.
    let said = m.run(&format!(
        "{variables} SKIFF_INSTALL_SKIP_PACKAGES=true SKIFF_INSTALL_WAIT_SECS=300 sh {RELEASE}/install.sh"
    ));
    m.wait(&format!("ctr -a /run/skiff/containerd/containerd.sock -n k8s.io images import {RELEASE}/busybox.tar"));
    said
}

/// A command for the test image that prints the last line of the response from `HOST PORT`.
/// The image's `fetch` is too impatient for an emulated machine.
pub fn http_get(target: &str, path: &str, timeout_secs: u32) -> String {
    format!(r#"printf "GET {path} HTTP/1.0\r\n\r\n" | nc -w {timeout_secs} {target} | tail -n 1"#)
}

/// Two web servers and a client on one node: each request must be answered, whoever it goes to.
pub fn service(m: &Machine) {
    m.run(&format!(
        "kubectl create deployment web --image={IMAGE} --replicas=2 -- \
         sh -c 'hostname > /www/index.html; exec httpd -f -p 8080 -h /www' && \
         kubectl expose deployment web --port=80 --target-port=8080 && \
         kubectl run client --image={IMAGE} --restart=Never -- sleep 1000000"
    ));
    m.run("kubectl rollout status deployment/web --timeout=200s");
    m.run("kubectl wait --for=condition=Ready pod/client --timeout=200s");
    let request = http_get("web 80", "/", 20);
    m.wait(&format!("kubectl exec client -- sh -c '{request}' | grep web-"));
    let requests = format!("i=0; while [ $i -lt 12 ]; do i=$((i+1)); {request}; done");
    let answers = m.run(&format!("kubectl exec client -- sh -c '{requests}'"));
    assert_eq!(answers.lines().filter(|line| line.starts_with("web-")).count(), 12, "{answers}");
}

/// A pod with port 53 of the node gets none of the cluster's DNS queries.
pub fn host_port(m: &Machine) {
    let port = r#"{"spec": {"containers": [{"name": "dns", "image": "IMAGE", "command": ["sleep", "1000000"],
        "ports": [{"containerPort": 53, "hostPort": 53, "protocol": "UDP"}]}]}}"#;
    m.run(&format!("kubectl run dns --image={IMAGE} --overrides='{}'", port.replace("IMAGE", IMAGE)));
    m.run("kubectl wait --for=condition=Ready pod/dns --timeout=200s");
    m.wait("kubectl exec client -- nslookup kubernetes.default.svc.cluster.local | grep -F 10.43.0.1");
    m.run("kubectl delete pod dns --grace-period=1");
    let bridge = m.run("cat /sys/class/net/skiff0/addr_assign_type");
    assert_eq!(bridge, "3", "the bridge has an address of its own");
}

/// systemd makes the groups of pods, with the limits that the kubelet sets.
pub fn limits(m: &Machine) {
    let resources = r#"{"spec": {"containers": [{"name": "limited", "image": "IMAGE", "command": ["sleep", "1000000"],
        "resources": {"requests": {"cpu": "125m"}, "limits": {"cpu": "500m", "memory": "64Mi"}}}]}}"#;
    m.run(&format!("kubectl run limited --image={IMAGE} --overrides='{}'", resources.replace("IMAGE", IMAGE)));
    m.run("kubectl wait --for=condition=Ready pod/limited --timeout=200s");
    let slices = "/sys/fs/cgroup/kubepods.slice";
    let pod = "pod$(kubectl get pod limited -o jsonpath={.metadata.uid} | tr - _)";
    let group = format!("{slices}/kubepods-burstable.slice/kubepods-burstable-{pod}.slice");
    assert_eq!(m.run(&format!("cat {group}/memory.max {group}/cpu.max")), "67108864\n50000 100000");
    assert_eq!(m.run(&format!("cat {group}/cri-containerd-*.scope/memory.oom.group | sort -u | tail -n 1")), "1");
    // The request of 125m is 128 shares of version 1, and these are a weight of 5.
    m.wait(&format!("grep -x 5 {slices}/kubepods-burstable.slice/cpu.weight"));
    assert_ne!(m.run(&format!("cat {slices}/memory.max")), "max");
    // systemd keeps what it is told, and resets the rest.
    m.run("systemctl daemon-reload");
    assert_eq!(m.run(&format!("cat {group}/memory.max")), "67108864");
    m.run("kubectl delete pod limited --grace-period=1");
    m.wait(&format!("! ls -d {slices}/kubepods-burstable.slice/*pod*"));
}

/// One process out of memory ends its whole container, which starts anew.
pub fn out_of_memory(m: &Machine) {
    let hungry = r#"{"spec": {"containers": [{"name": "hungry", "image": "IMAGE",
        "command": ["sh", "-c", "sleep 5; tail /dev/zero; echo survived; sleep 1000000"],
        "resources": {"limits": {"memory": "32Mi"}}}]}}"#;
    m.run(&format!("kubectl run hungry --image={IMAGE} --overrides='{}'", hungry.replace("IMAGE", IMAGE)));
    let last = "jsonpath={.status.containerStatuses[0].lastState.terminated.reason}";
    m.wait(&format!("kubectl get pod hungry -o {last} | grep -x OOMKilled"));
    assert_eq!(m.run("kubectl logs hungry --previous"), "");
    m.run("kubectl delete pod hungry --grace-period=1");
}

/// Nobody notices that the service was restarted: containers run on, and their pods stay ready.
pub fn restart(m: &Machine) {
    let pods = "kubectl get pods -l app=web -o jsonpath='{.items[*].status.conditions[?(@.type==\"Ready\")].lastTransitionTime}'";
    let before = m.run(pods);
    m.run("systemctl restart skiff");
    m.wait("kubectl get nodes | grep ' Ready '");
    m.run("sleep 30");
    assert_eq!(m.run(pods), before);
    assert_eq!(m.run("kubectl get events -A --field-selector=reason=NodeNotReady,involvedObject.kind=Pod -o name"), "");
}

/// Without systemd's help, the groups of pods are in the one that it has delegated.
pub fn cgroupfs(m: &Machine) {
    m.run("echo 'cgroup-driver: cgroupfs' > /etc/skiff/config.yaml; systemctl restart skiff");
    m.wait("kubectl get nodes | grep ' Ready '");
    m.run(&format!("kubectl run plain --image={IMAGE} -- sleep 1000000"));
    m.run("kubectl wait --for=condition=Ready pod/plain --timeout=200s");
    // Before version 254, systemd cannot delegate a group in a way that survives a restart of the service.
    let delegates = m.run("systemctl show -p DelegateSubgroup skiff").contains('=');
    let parent = if delegates { "/system.slice/skiff.service" } else { "" };
    let uid = m.run("kubectl get pod plain -o jsonpath={.metadata.uid}");
    m.run(&format!("ls /sys/fs/cgroup{parent}/kubepods/besteffort/pod{uid}"));
    // Pods from before are still there, where they were.
    m.run("kubectl exec client -- true");
    m.run("rm /etc/skiff/config.yaml; systemctl restart skiff");
    m.wait("kubectl get nodes | grep ' Ready '");
    m.wait("kubectl exec plain -- true");
}

/// A runtime that is installed later serves a RuntimeClass, or all pods. Like NVIDIA's, this one wraps runc.
pub fn runtimes(m: &Machine) {
    const WRAPPER: &str = "/usr/bin/nvidia-container-runtime";
    m.run("skiff check server --default-runtime nvidia | grep 'nvidia-container-runtime is not installed'");
    m.run(&format!(r#"printf '#!/bin/sh\necho "$@" >>/tmp/calls\nexec runc "$@"' >{WRAPPER}; chmod +x {WRAPPER}"#));
    let class =
        r#"{"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "gpu"}, "handler": "nvidia"}"#;
    m.run(&format!("echo '{class}' | kubectl apply -f -"));
    let with_class = r#"{"spec": {"runtimeClassName": "gpu"}}"#;
    for (config, overrides, is_wrapped) in
        [("", with_class, true), ("", "{}", false), ("default-runtime: nvidia", "{}", true)]
    {
        m.run(&format!("echo '{config}' >/etc/skiff/config.yaml; systemctl restart skiff"));
        m.run(&format!("kubectl run gpu --image={IMAGE} --overrides='{overrides}' -- sleep 1000000"));
        m.run("kubectl wait --for=condition=Ready pod/gpu --timeout=200s");
        let id = m.run("kubectl get pod gpu -o jsonpath={.status.containerStatuses[0].containerID}");
        assert_eq!(
            m.run("cat /tmp/calls").contains(id.trim_start_matches("containerd://")),
            is_wrapped,
            "{config} {overrides}"
        );
        m.run("kubectl delete pod gpu --grace-period=1");
    }
    m.run(&format!("rm /etc/skiff/config.yaml {WRAPPER}; systemctl restart skiff"));
    m.wait("kubectl exec client -- true");
}

pub fn uninstall(m: &Machine) {
    m.run("skiff-uninstall.sh --yes");
    nothing_is_left(m);
}

pub fn nothing_is_left(m: &Machine) {
    let left =
        m.run("ls -d /var/lib/skiff /etc/skiff /run/skiff 2>/dev/null; ip -o link show skiff0 2>/dev/null; true");
    assert_eq!(left, "");
    assert_eq!(m.run("ls -A /usr/local/bin; nft list tables"), "");
    assert_eq!(m.run("find /sys/fs/cgroup -name '*kubepods*'"), "");
}
