//! Pods on several nodes: real skiffs, real containers, real kernel.

mod containment;
mod csi;
mod csi_driver;
mod device_plugin;
mod devices;
mod disks;
mod dra;
mod dra_driver;
mod grpc;
mod hosts;
mod images;
mod ingress;
mod load_balancer;
mod logs;
mod monitoring;
mod offline;
mod resize;
mod sandboxes;
mod servers;
mod services;
mod settings;
mod shutdown;
mod snapshots;
mod static_pods;

use skiff_harness::cluster::site::{self, IMAGE, Site};

/// A pod on every node that answers with the node's name, and a Service for all of them.
fn web() -> String {
    format!(
        "
apiVersion: apps/v1
kind: DaemonSet
metadata: {{name: web}}
spec:
  selector: {{matchLabels: {{app: web}}}}
  template:
    metadata: {{labels: {{app: web}}}}
    spec:
      terminationGracePeriodSeconds: 0
      tolerations: [{{operator: Exists}}]
      containers:
      - name: web
        image: {IMAGE}
        env: [{{name: NODE, valueFrom: {{fieldRef: {{fieldPath: spec.nodeName}}}}}}]
        command: [sh, -c, 'echo $NODE > /www/index.html; exec httpd -f -p 80 -h /www']
---
apiVersion: v1
kind: Service
metadata: {{name: web}}
spec:
  type: NodePort
  selector: {{app: web}}
  ports: [{{port: 80, nodePort: 30080}}]
"
    )
}

/// Name, node and address of each pod.
fn pods(site: &Site) -> Vec<(String, String, String)> {
    let line =
        "get pods -l app=web -o jsonpath={range.items[*]}{.metadata.name},{.spec.nodeName},{.status.podIP};{end}";
    let text = site.kubectl(line);
    let pod = |text: &str| {
        let mut fields = text.split(',').map(str::to_owned);
        (fields.next().unwrap(), fields.next().unwrap(), fields.next().unwrap_or_default())
    };
    text.split(';').filter(|text| !text.is_empty()).map(pod).collect()
}

fn start_web(site: &Site) {
    site.apply(&web());
    let count = site.machines().count().to_string();
    site.wait("a pod on every node", |site| {
        site.kubectl("get daemonset web -o jsonpath={.status.numberReady}") == count
    });
}

/// Which pods reach which: `n1→n2` for each pair that does not.
fn unreachable(site: &Site) -> Vec<String> {
    let pods = pods(site);
    let mut failed = Vec::new();
    for (name, node, _) in &pods {
        let script: String = pods.iter().map(|(_, _, ip)| format!("fetch {ip} & ")).collect();
        let answers = site.exec(name, &format!("{script} wait"));
        let missing = pods.iter().filter(|(_, to, _)| !answers.lines().any(|line| line == to));
        failed.extend(missing.map(|(_, to, _)| format!("{node}→{to}")));
    }
    failed
}

/// Nodes that answer for the Service, from a pod's point of view.
fn served(site: &Site, pod: &str) -> usize {
    let answers = site.exec(pod, "for i in $(seq 24); do fetch web; done");
    let mut nodes: Vec<&str> = answers.lines().filter(|line| line.starts_with('n')).collect();
    nodes.sort_unstable();
    nodes.dedup();
    nodes.len()
}

#[test]
fn pods_on_three_nodes_reach_each_other() {
    let mut site = Site::start(2, &[]);
    start_web(&site);
    site.wait("9 of 9 connections over vxlan", |site| unreachable(site).is_empty());
    let first = pods(&site).remove(0).0;
    site.wait("all nodes to serve the Service", |site| served(site, &first) == 3);
    assert_eq!(site.exec(&first, "cat /sys/class/net/eth0/mtu"), "1450");
    let reason = "get node n2 -o jsonpath={.status.conditions[?(@.type=='NetworkUnavailable')].reason}";
    site.wait("the node's condition", |site| site.kubectl(reason) == "PodNetworkIsUp");
    site.kubectl(r#"patch service web -p {"spec":{"trafficDistribution":"PreferSameNode"}}"#);
    site.wait("traffic to stay on the node", |site| served(site, &first) == 1);

    assert_eq!(site.output(2, "cat", "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait").trim(), "3600");
    assert!(site.kubectl("get --raw /api/v1/nodes/n2/proxy/logs/pods/").contains("default_web-"));

    services::an_added_range_is_served(&site, &first);
    policies_are_enforced(&site);
    connections_outlast_a_restart(&mut site);
    a_node_may_move(&site);
    another_backend_takes_over(&mut site);
    the_server_may_move(&site);
}

/// Only pods labelled `friend` may connect to the web pods.
fn policies_are_enforced(site: &Site) {
    site.apply(
        "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec:
  podSelector: {matchLabels: {app: web}}
  policyTypes: [Ingress]
  ingress: [{from: [{podSelector: {matchLabels: {role: friend}}}], ports: [{port: 80}]}]
",
    );
    site.wait("each pod to reach only itself", |site| unreachable(site).len() == 6);
    let (_, node, target) = pods(site).remove(1);
    site.run_pod("friend", "n3", "sleep 1000");
    site.wait("a friend to be let in", |site| site.exec("friend", &format!("fetch {target}")) == node);
    isolates_from_the_first_packet(site);
    site.kubectl("delete networkpolicy --all");
    site.wait("9 of 9 connections without policies", |site| unreachable(site).is_empty());
}

/// A pod whose egress is denied sends from its start, and no packet gets through.
fn isolates_from_the_first_packet(site: &Site) {
    site.apply(
        "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed}
spec: {podSelector: {matchLabels: {role: closed}}, policyTypes: [Egress]}
",
    );
    let ip = site.run_pod("open", "n1", "echo open >/www/index.html; exec httpd -f -p 80 -h /www");
    site.wait("a pod without a policy", |site| site.exec("friend", &format!("fetch {ip}")) == "open");
    site.run_pod("closed", "n1", &format!("echo answer=$(fetch {ip} 2>/dev/null); sleep 1000"));
    site.wait("its first attempt", |site| site.try_kubectl("logs closed").is_ok_and(|log| !log.is_empty()));
    assert_eq!(site.kubectl("logs closed"), "answer=", "a packet got out before the policy was enforced");
}

/// A client sends requests continuously while every skiff restarts.
fn connections_outlast_a_restart(site: &mut Site) {
    let (_, node, ip) = pods(site).into_iter().find(|(_, node, _)| node == "n2").unwrap();
    site.run_pod("client", "n1", &format!("while sleep 0.1; do echo answer=$(fetch {ip}); done"));
    for number in site.machines() {
        site.kill(number);
        site.launch(number);
    }
    site.wait("the API", |site| site.try_kubectl("logs client").is_ok());
    site.wait("all nodes", |site| unreachable(site).is_empty());
    let before = site.kubectl("logs client").lines().count();
    site.wait("more requests", |site| site.kubectl("logs client").lines().count() > before + 10);
    let answers = site.kubectl("logs client");
    assert!(answers.lines().all(|line| line == format!("answer={node}")), "{answers}");
    site.kubectl("delete pod -l role --wait=false");
}

fn wait_for_address(site: &Site, node: &str, address: &str) {
    let line = format!("get node {node} -o jsonpath={{.status.addresses[0].address}}");
    site.wait(&format!("the new address of {node}"), |site| site.kubectl(&line) == address);
}

fn a_node_may_move(site: &Site) {
    site.set_address(3, 33);
    wait_for_address(site, "n3", "192.0.2.33");
    site.wait("9 of 9 connections after a node has moved", |site| unreachable(site).is_empty());
}

fn the_server_may_move(site: &Site) {
    site.set_address(1, 11);
    wait_for_address(site, "n1", "192.0.2.11");
    servers::wait_for_endpoints(site, &["192.0.2.11"]);
    site.wait("a certificate for the new address", |site| site.is_api_at("192.0.2.11"));
    let (pod, ..) = pods(site).into_iter().find(|(_, node, _)| node == "n1").unwrap();
    site.wait("exec on the server's node", |site| site.exec(&pod, "echo hello") == "hello");
}

fn another_backend_takes_over(site: &mut Site) {
    site.machines().for_each(|number| site.kill(number));
    site.configure(1, "--flannel-backend=host-gw");
    site.launch(1);
    site.wait("the API", |site| site.try_kubectl("get nodes").is_ok());
    (2..=3).for_each(|number| site.launch(number));
    site.wait("the VXLAN links to be removed", |site| {
        site.machines().all(|it| site.output(it, "ip", "link show type vxlan").is_empty())
    });
    site.wait("9 of 9 connections over host-gw", |site| unreachable(site).is_empty());
}

#[test]
fn pods_and_load_balancers_have_addresses_of_both_families() {
    let site = Site::start(
        1,
        &["--cluster-cidr=10.42.0.0/16,fd00:42::/56", "--service-cidr=10.43.0.0/16,fd00:43::/112", load_balancer::POOL],
    );
    start_web(&site);
    let ips = |index: usize| {
        let line = format!("get pods -l app=web -o jsonpath={{.items[*].status.podIPs[{index}].ip}}");
        site.kubectl(&line).split(' ').map(str::to_owned).collect::<Vec<_>>()
    };
    let (v4, v6) = (ips(0), ips(1));
    assert!(v4.iter().all(|ip| ip.contains('.')) && v6.iter().all(|ip| ip.starts_with("fd00:42:")), "{v4:?} {v6:?}");
    site.kubectl(r#"patch service web --type=merge -p {"spec":{"ipFamilyPolicy":"RequireDualStack"}}"#);
    let service = site.kubectl("get service web -o jsonpath={.spec.clusterIPs[1]}");
    for (name, node, _) in pods(&site) {
        site.wait("pods over IPv6", |site| v6.iter().all(|ip| !site.exec(&name, &format!("fetch {ip}")).is_empty()));
        site.wait("the Service over IPv6", |site| site.exec(&name, &format!("fetch {service}")).starts_with('n'));
        println!("{node} reaches pods and Services over IPv6");
    }
    for url in ["http://192.0.2.2:30080", "http://[2001:db8::2]:30080"] {
        site.wait("a node port", |site| site.curl(url).starts_with('n'));
    }
    load_balancer::nodes_lend_their_addresses(&site);
    load_balancer::pool_addresses_fail_over(&site);
}
