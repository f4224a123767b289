//! What goes wrong on a server and an agent of their own: a careless upgrade, a full disk, the loss of the server.

use super::machine::Machine;
use super::steps::{IMAGE, RELEASE, install_with};

const CONTAINER: &str = "kubectl get pod kept -o 'jsonpath={.status.containerStatuses[0].containerID}'";
const INSTALL: &str = "SKIFF_INSTALL_SKIP_PACKAGES=true SKIFF_INSTALL_WAIT_SECS=300 sh";

/// A server with encryption at rest, and an agent that runs the pod `kept`.
pub fn cluster(server: &Machine) {
    server.boot_up_to(2);
    install_with(server, "SKIFF_SECRETS_ENCRYPTION=true");
    let token = server.run("skiff token");
    install_with(&server.other(2), &format!("SKIFF_URL=https://10.77.0.1:6443 SKIFF_TOKEN={token}"));

    let on_agent = r#"--overrides='{"spec": {"nodeName": "vm2"}}'"#;
    server.run(&format!("kubectl run kept --image={IMAGE} {on_agent} -- sleep 1000000"));
    server.run("kubectl create secret generic kept --from-literal=key=value");
    server.wait("kubectl exec kept -- true");
}

/// The upgrade of the README, without the variables of the installation.
pub fn upgrade_agent(server: &Machine) {
    let before = server.run(CONTAINER);
    let agent = server.other(2);

    let said = agent.run(&format!("{INSTALL} {RELEASE}/install.sh"));
    assert!(said.contains("agent started"), "{said}");
    let refusal = agent.run(&format!("! {INSTALL} {RELEASE}/install.sh server 2>&1"));
    assert!(refusal.contains("SKIFF_INSTALL_CHANGE_ROLE"), "{refusal}");

    agent.run("systemctl is-active skiff-agent && ! systemctl cat skiff && test ! -e /var/lib/skiff/server");
    server.wait("kubectl exec kept -- true");
    assert_eq!(server.run(CONTAINER), before);
}

/// The server starts without a free block, serves reads, and writes again once there is space.
pub fn full_disk(server: &Machine) {
    server.run("systemctl stop skiff");
    // The last blocks are only given to small writes.
    server.run("fallocate -l 100G /ballast; cat /dev/zero >/ballast2; dd if=/dev/zero of=/ballast3 bs=1k; sync");
    server.run("! head -c 65536 /dev/zero >/probe");

    server.run("systemctl start --no-block skiff");
    server.wait("kubectl --cache-dir /run/cache get secret kept");
    assert_eq!(server.run("systemctl show --value -p NRestarts skiff"), "0");

    server.run("rm /ballast* /probe");
    server.wait("kubectl create configmap written || kubectl get configmap written");
}

/// The procedure of `docs/tasks/backup.md` on a new machine. The agent and the old kubeconfig keep working, untouched.
pub fn lost_server(server: &Machine) {
    let before = server.run(CONTAINER);
    let token = server.run("skiff token");
    let dir = tempfile::tempdir().unwrap();
    let saved = dir.path().join("saved");
    server.run("cp $(skiff snapshot save | cut -d ' ' -f 2) /root/cluster.snapshot.gz");
    let archive =
        server.run("cd /root && cp /etc/skiff/skiff.yaml . && tar -c cluster.snapshot.gz skiff.yaml | base64");
    std::fs::write(&saved, archive).unwrap();

    server.cut_power();
    server.boot_up_to(1);
    server.run("test ! -e /var/lib/skiff");
    server.put(&[&saved], "/root");
    server.run("cd /root && base64 -d saved | tar -x");

    install_with(server, "");
    server.run(&format!("systemctl stop skiff && skiff snapshot restore /root/cluster.snapshot.gz --token {token}"));
    server.run("systemctl start skiff");

    let kubectl = "kubectl --kubeconfig /root/skiff.yaml";
    assert_eq!(server.wait(&format!("{kubectl} get secret kept -o 'jsonpath={{.data.key}}' | base64 -d")), "value");
    server.wait(&format!("{kubectl} exec kept -- true"));
    assert_eq!(server.run(CONTAINER), before);
    server.wait("kubectl get node vm1 | grep ' Ready '");

    // The next steps need one machine, and an emulated agent would take a core from them.
    server.other(2).cut_power();
}
