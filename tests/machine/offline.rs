//! Three machines without containerd install a signed bundle, the server over a configuration of k3s.

use std::fs;
use std::path::Path;

use super::machine::Machine;
use super::steps::{IMAGE, binary, nothing_is_left};
use super::{cluster, image, release};

/// Makes a bundle with the container runtime of this machine, and keeps the files that an offline installation needs.
const PACKAGE: &str = r#"
release=$("$SOURCES/release.sh" --binary x86_64="$BINARY" --runtime x86_64=/ --images x86_64=images --key key --out site)
mkdir offline
cp "$release/install.sh" "$release"/skiff-bundle-* "$release"/sha256sum.txt* offline
"#;

/// Settings of k3s's hardening guide.
const K3S_CONFIG: &str = r#"mkdir -p /etc/rancher/k3s && cd /etc/rancher/k3s
echo 'cluster-init: true
protect-kernel-defaults: true
secrets-encryption: true
node-label: [from=k3s]
kube-apiserver-arg:
- enable-admission-plugins=NodeRestriction
- admission-control-config-file=/etc/rancher/k3s/admission.yaml' >config.yaml
echo 'apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
- name: PodSecurity
  configuration:
    apiVersion: pod-security.admission.config.k8s.io/v1
    kind: PodSecurityConfiguration
    defaults: {enforce: baseline}' >admission.yaml
"#;

/// The guide asks for these, because `protect-kernel-defaults` keeps the kubelet from setting them.
const K3S_KERNEL_PARAMETERS: &str = "sysctl -w vm.overcommit_memory=1 kernel.panic=10 kernel.panic_on_oops=1";

pub fn install(server: &Machine) {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("images")).unwrap();
    image::write_busybox(&dir.path().join("images/busybox.tar"), &[IMAGE]);
    release::publish(dir.path(), PACKAGE);
    let files = dir.path().join("offline");

    server.boot_up_to(3);
    server.run(K3S_CONFIG);
    server.run("sysctl -w vm.overcommit_memory=0");
    server.put(&[&binary()], "/root/check");
    server.run("/root/check/* check server --protect-kernel-defaults | grep '^warning.*vm.overcommit_memory=1'");
    server.run(K3S_KERNEL_PARAMETERS);
    install_bundle(server, &files, "");
    server.run("kubectl get nodes -l from=k3s | grep ' Ready '");
    server.run(&format!("kubectl run root --image={IMAGE} --privileged 2>&1 | grep 'violates PodSecurity'"));
    let token = server.run("skiff token");
    for number in [2, 3] {
        install_bundle(&server.other(number), &files, &format!("K3S_URL=https://10.77.0.1:6443 K3S_TOKEN={token}"));
    }
    server.run(&format!("kubectl run client --image={IMAGE} -- sleep 1000000"));
    cluster::spread(server);
}

/// The embedded programs are removed too, so the check takes the nft that the machine had.
pub fn uninstall(server: &Machine) {
    let agent = server.other(2);
    agent.run("skiff-uninstall.sh --yes");
    agent.run("ln -s /root/nft /usr/sbin");
    nothing_is_left(&agent);

    // These machines lack packages that later steps need. `boot_up_to` gives them new disks.
    for number in 1..=3 {
        server.other(number).cut_power();
    }
}

fn install_bundle(m: &Machine, files: &Path, variables: &str) {
    m.run("cp /usr/sbin/nft /root && dpkg --purge containerd runc nftables");
    m.put(&[files], "/root");
    m.run(&format!("{variables} SKIFF_INSTALL_WAIT_SECS=300 /root/offline/install.sh"));
}
