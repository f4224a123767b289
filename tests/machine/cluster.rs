//! A cluster of three machines: the server of the previous steps and two agents.

use super::machine::Machine;
use super::steps::{IMAGE, http_get, install_with, uninstall};

/// The only address of the load balancer pool.
const POOL: &str = "10.77.0.200";

/// Installs one agent as the README says, and one with the server token, as the users of k3s do.
pub fn join(server: &Machine) {
    configure(server, "");
    server.boot_up_to(3);
    add_agent(server, 2);
    add_agent_with(server, 3, &server_token(server));
}

/// No file and no child process of the agent has the server token, and the agent returns from a power cut without it.
pub fn forgotten_token(server: &Machine) {
    let agent = server.other(3);
    let token = server_token(server);
    let secret = token.rsplit(':').next().unwrap();
    let search = |paths: &str| format!("! grep -rlsF -- '{secret}' {paths} | grep .");
    agent.wait(&search("/etc /var/lib/skiff/agent/*.json /run/skiff"));
    agent.run(&format!("pid=$(pgrep -xo containerd) && {}", search("/proc/$pid/environ /proc/$pid/cmdline")));

    // ctr does not flush the image that it has imported.
    agent.run("sync");
    agent.cut_power();
    agent.boot();
    let boot_id = agent.run("cat /proc/sys/kernel/random/boot_id");
    server.wait(&format!("kubectl get node vm3 -o yaml | grep {boot_id} && kubectl get node vm3 | grep ' Ready '"));
    agent.run(&search("/proc/[0-9]*/environ"));
}

/// Pods on all nodes answer, directly and through their Service.
pub fn spread(server: &Machine) {
    let web = format!(
        r#"{{"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {{"name": "all"}}, "spec": {{
        "selector": {{"matchLabels": {{"app": "all"}}}}, "template": {{"metadata": {{"labels": {{"app": "all"}}}}, "spec": {{
        "containers": [{{"name": "web", "image": "{IMAGE}",
        "command": ["sh", "-c", "hostname > /www/index.html; exec httpd -f -p 8080 -h /www"]}}]}}}}}}}}"#
    );
    server.run(&format!("echo '{web}' | kubectl apply -f -; kubectl create service loadbalancer all --tcp=8000:8080"));
    all_pods_answer(server, 3);
    server.wait(&request("all 8000"));
}

/// Every machine reaches the address from the pool and an Ingress.
pub fn from_outside(server: &Machine) {
    server.wait(&format!("kubectl get service all | grep -F {POOL}"));
    server.run("kubectl create ingress all --rule='all.test/*=all:8000'");
    for number in 1..=3 {
        let machine = server.other(number);
        machine.wait(&format!("curl -sf -m 10 http://{POOL}:8000/ | grep all-"));
        machine.wait("curl -sf -m 10 -H 'Host: all.test' http://10.77.0.2/ | grep all-");
    }
}

pub fn policy(server: &Machine) {
    let deny = r#"{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "deny"},
        "spec": {"podSelector": {"matchLabels": {"app": "all"}}}}"#;
    server.run(&format!("echo '{deny}' | kubectl apply -f -"));
    for ip in pod_ips(server) {
        server.wait(&format!("! {}", request(&format!("{ip} 8080"))));
    }
    server.run("kubectl delete networkpolicy deny");
    all_pods_answer(server, 3);
}

/// One machine loses power and is replaced by another.
pub fn replace(server: &Machine) {
    server.boot_up_to(4);
    server.other(3).cut_power();
    server.run("kubectl delete node vm3");
    server.other(2).wait(&format!("curl -sf -m 10 http://{POOL}:8000/ | grep all-"));
    add_agent(server, 4);
    server.wait("! kubectl get pods -o wide | grep vm3");
    all_pods_answer(server, 3);
}

/// The running cluster changes to plain routes.
pub fn host_gateway(server: &Machine) {
    change_backend(server, "host-gw", "via 10.77.0.1 ");
}

/// The running cluster changes to WireGuard.
pub fn wireguard(server: &Machine) {
    change_backend(server, "wireguard-native", "skiff-wg");
    assert_ne!(server.run("cat /sys/class/net/skiff-wg/statistics/rx_packets"), "0");
    server.other(2).run("! ip route | grep '^10.42.* via 10.77'");
}

/// Each agent then has a `route` to the pods of the server.
fn change_backend(server: &Machine, backend: &str, route: &str) {
    configure(server, &format!("flannel-backend: {backend}"));
    for number in [2, 4] {
        server.other(number).run("systemctl restart skiff-agent");
        server.other(number).wait(&format!("ip route | grep '^10.42.*{route}'"));
    }
    all_pods_answer(server, 3);
}

/// Uninstalls the agents and switches them off, so that later steps boot new machines.
pub fn leave(server: &Machine) {
    for agent in [2, 4].map(|number| server.other(number)) {
        uninstall(&agent);
        agent.cut_power();
    }
}

fn configure(server: &Machine, more: &str) {
    server.run(&format!(
        "echo 'servicelb-pool: {POOL}-{POOL}\n{more}' > /etc/skiff/config.yaml; systemctl restart skiff"
    ));
}

pub fn add_agent(server: &Machine, number: u8) {
    add_agent_with(server, number, &server.run("skiff token"));
}

fn server_token(server: &Machine) -> String {
    server.run("cat /var/lib/skiff/server/token")
}

fn add_agent_with(server: &Machine, number: u8, token: &str) {
    install_with(&server.other(number), &format!("SKIFF_URL=https://10.77.0.1:6443 SKIFF_TOKEN={token}"));
    server.wait(&format!("kubectl get node vm{number} | grep ' Ready '"));
}

fn pod_ips(server: &Machine) -> Vec<String> {
    let ips = server.run("kubectl get pods -l app=all -o 'jsonpath={.items[*].status.podIP}'");
    ips.split_whitespace().map(str::to_owned).collect()
}

fn all_pods_answer(server: &Machine, count: usize) {
    server.wait(&format!("kubectl get pods -l app=all | grep -c Running | grep -x {count}"));
    let ips = pod_ips(server);
    assert_eq!(ips.len(), count);
    for ip in ips {
        server.wait(&request(&format!("{ip} 8080")));
    }
}

/// A command that succeeds if the client pod gets an answer from `HOST PORT`.
fn request(target: &str) -> String {
    format!("kubectl exec client -- sh -c '{}' | grep all-", http_get(target, "/", 5))
}
