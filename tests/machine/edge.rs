//! A site that loses its uplink and then its power, and has a poor link when it is back.

use super::cluster::add_agent;
use super::machine::Machine;
use super::steps::{IMAGE, install_with};

const PAGE: &str = "curl -sf -m 5 -H 'Host: shop.test' http://10.77.0.2/ | grep -x open";
const CONTAINERS: &str = "crictl ps -q";
/// Drops the server's packets on the agent, as a dead uplink does.
const OUTAGE: &str =
    "nft 'table ip outage { chain out { type filter hook output priority 0; ip daddr 10.77.0.2 drop; }; }'";

pub fn install(server: &Machine) {
    install_with(server, "");
    server.boot_up_to(2);
    add_agent(server, 2);
    let spec = r#"{"spec": {"nodeName": "vm2", "containers": [{"name": "shop", "image": "IMAGE", "envFrom": [{"secretRef": {"name": "shop"}}],
        "command": ["sh", "-c", "echo $SIGN >/www/index.html; exec httpd -f -h /www"]}]}}"#;
    server.run(&format!(
        "kubectl label node vm2 node-restriction.kubernetes.io/autonomous=true && \
         kubectl create secret generic shop --from-literal=SIGN=open && \
         kubectl run shop --image={IMAGE} --port=80 --expose --overrides='{}' && \
         kubectl create ingress shop --rule='shop.test/*=shop:80'",
        spec.replace("IMAGE", IMAGE)
    ));
    server.other(2).wait(PAGE);
    // What containerd has just unpacked may not be on the disk yet.
    server.other(2).run("sync");
}

/// Prints how long after the start of the kernel the page is back.
pub fn outage(server: &Machine) {
    let agent = server.other(2);
    let power_cycle = |when: &str| {
        agent.cut_power();
        agent.boot();
        let uptime = agent.wait(&format!("{PAGE} >/dev/null && cut -d. -f1 /proc/uptime"));
        println!("      {when}: the page is back after {uptime} s");
    };
    power_cycle("with the server");
    server.run(OUTAGE);
    for _ in 0..3 {
        power_cycle("without it");
    }

    let running = agent.run(CONTAINERS);
    server.run("nft delete table ip outage");
    server.wait("kubectl get pod shop -o 'jsonpath={.status.containerStatuses[0].restartCount}' | grep -x 4");
    server.wait("kubectl get node vm2 | grep ' Ready '");
    agent.wait(PAGE);
    assert_eq!(agent.run(CONTAINERS), running);
}

pub fn poor_link(server: &Machine) {
    let agent = server.other(2);
    // Only between the two, so that ssh is not affected. The round trip takes 600 ms.
    let shape = |peer: &str| {
        format!(
            "link=$(ip -o route get {peer} | cut -d' ' -f3) && tc qdisc add dev $link root handle 1: prio bands 4 && \
             tc qdisc add dev $link parent 1:4 netem rate 64kbit delay 300ms loss 5% && \
             tc filter add dev $link parent 1: u32 match ip dst {peer} flowid 1:4"
        )
    };
    server.run(&shape("10.77.0.2"));
    agent.run(&shape("10.77.0.1"));
    let ready_since =
        "kubectl get node vm2 -o 'jsonpath={.status.conditions[?(@.type==\"Ready\")].lastTransitionTime}'";
    let before = server.run(ready_since);

    agent.run("systemctl restart skiff-agent");
    server.run(&format!(
        r#"kubectl run late --image={IMAGE} --overrides='{{"spec": {{"nodeName": "vm2"}}}}' -- sleep 1d"#
    ));
    server.wait("kubectl exec late -- echo here | grep here");
    assert_eq!(server.run(ready_since), before, "the node has stayed Ready");
}

pub fn uninstall(server: &Machine) {
    for machine in [&server.other(2), server] {
        machine
            .run("for link in /sys/class/net/e*; do tc qdisc del dev ${link##*/} root; done; skiff-uninstall.sh --yes");
    }
    server.other(2).cut_power();
}
