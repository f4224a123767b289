//! Node features: addresses, ports, resource limits, and restarts without disrupting pods.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use skiff_harness::cluster::node::digest_of;
use skiff_harness::process::Process;

use super::cluster::{Cluster, IMAGE};
use super::steps::{get, web};

/// A connection that the pod resets does not end the port-forward.
pub fn reset_connection(c: &mut Cluster) {
    c.kubectl(&format!("run resets --image={IMAGE} --restart=Never -- nc -ll -p 8080 -e echo imok"));
    c.kubectl("wait --for=condition=Ready pod/resets --timeout=60s");
    let mut forward = Process::spawn(c.command(&["port-forward", "pod/resets", "18081:8080"]).stdout(Stdio::piped()));
    BufReader::new(forward.stdout()).read_line(&mut String::new()).unwrap();
    let mut stream = TcpStream::connect("127.0.0.1:18081").unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    // The pod closes the connection without reading this.
    let _ = stream.write_all(&[0; 300_000]);
    let _ = stream.read_to_end(&mut Vec::new());
    std::thread::sleep(Duration::from_secs(1));
    let ended = forward.exit_status();
    drop(forward);
    assert!(ended.is_none(), "the port-forward ended: {ended:?}");
}

/// The bridge's MAC address is stable while pods are added and removed.
pub fn bridge_address(c: &mut Cluster) {
    let bridge = PathBuf::from("/sys/class/net").join(format!("skiff{}", digest_of(&c.data_dir())));
    let read = |file: &str| fs::read_to_string(bridge.join(file)).unwrap().trim().to_owned();
    let before = read("address");
    assert_eq!(read("addr_assign_type"), "3", "the address was set, not taken from a port");
    c.apply("apply -f -", &web(4));
    c.kubectl("rollout status deployment/web --timeout=60s");
    assert_eq!(read("address"), before);
    c.kubectl("scale deployment/web --replicas=0");
    c.wait("the pods to be deleted", |c| c.kubectl("get pods -o name").is_empty());
    assert_eq!(read("address"), before);
}

/// A host port reaches its pod and does not capture other traffic, such as cluster DNS.
pub fn host_ports(c: &mut Cluster) {
    c.apply(
        "apply -f -",
        &format!(
            r#"
apiVersion: v1
kind: Pod
metadata: {{name: server}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: {IMAGE}
    command: [sh, -c, "hostname > /www/index.html; exec httpd -f -p 8080 -h /www"]
    ports: [{{containerPort: 8080, hostPort: 28080}}, {{containerPort: 53, hostPort: 53, protocol: UDP}}]
"#
        ),
    );
    c.kubectl(&format!("run client --image={IMAGE} --restart=Never -- sleep 3600"));
    c.kubectl("wait --for=condition=Ready pod/server pod/client --timeout=60s");
    let node_ip = c.kubectl("get node walker -o jsonpath={.status.addresses[0].address}");
    c.wait("the host port", |_| get(&format!("{node_ip}:28080")).is_some_and(|page| page.contains("server")));
    let api = c.kubectl("get service kubernetes -n default -o jsonpath={.spec.clusterIP}");
    let found = c.exec("client", "nslookup kubernetes.default.svc.cluster.local");
    assert!(found.contains(&api), "{found}");
}

/// The pod's cgroup enforces requests and limits, including init containers and overhead.
pub fn limits(c: &mut Cluster) {
    c.apply(
        "apply -f -",
        &format!(
            r#"
apiVersion: v1
kind: Pod
metadata: {{name: limited}}
spec:
  terminationGracePeriodSeconds: 0
  initContainers:
  - {{name: first, image: '{IMAGE}', command: ['true'], resources: {{limits: {{memory: 96Mi, cpu: 250m}}}}}}
  containers:
  - {{name: main, image: '{IMAGE}', command: [sleep, '3600'], resources: {{requests: {{cpu: 125m}}, limits: {{memory: 64Mi, cpu: 500m}}}}}}
"#
        ),
    );
    c.kubectl("wait --for=condition=Ready pod/limited --timeout=60s");
    let uid = c.kubectl("get pod limited -o jsonpath={.metadata.uid}");
    let pods = format!("kubepods-{}", digest_of(&c.data_dir()));
    let read = |controller: &str, path: &str| {
        let path = Path::new("/sys/fs/cgroup").join(controller).join(&pods).join(path);
        fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display())).trim().to_owned()
    };
    let pod = |file: &str| format!("burstable/pod{uid}/{file}");
    let memory_of_all = if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        // cgroup v2 has one tree for all controllers, and 256 shares are a weight of 10.
        assert_eq!(read("", &pod("memory.max")), (96 << 20).to_string());
        assert_eq!(read("", &pod("cpu.max")), "50000 100000");
        assert_eq!(read("", &pod("cpu.weight")), "10");
        c.wait("the weight of burstable pods", |_| read("", "burstable/cpu.weight") == "10");
        read("", "memory.max")
    } else {
        assert_eq!(read("memory", &pod("memory.limit_in_bytes")), (96 << 20).to_string());
        assert_eq!(read("cpu", &pod("cpu.cfs_quota_us")), "50000");
        assert_eq!(read("cpu", &pod("cpu.shares")), "256");
        c.wait("the share of burstable pods", |_| read("cpu", "burstable/cpu.shares") == "256");
        read("memory", "memory.limit_in_bytes")
    };
    assert!(memory_of_all.parse::<u64>().is_ok_and(|bytes| bytes < 1 << 60), "all pods together are limited");
    let resources = c.kubectl("get pod limited -o jsonpath={.status.resources}");
    assert!(resources.contains(r#""memory":"96Mi""#), "{resources}");
}

pub fn kill_and_carry_on(c: &mut Cluster) {
    c.apply("apply -f -", &web(2));
    c.kubectl("rollout status deployment/web --timeout=60s");
    let of_pods =
        |c: &Cluster, field: &str| c.kubectl(&format!("get pods -l app=web -o jsonpath={{.items[*].{field}}}"));
    let containers = |c: &Cluster| of_pods(c, "status.containerStatuses[*].containerID");
    let ready_since = |c: &Cluster| of_pods(c, "status.conditions[?(@.type=='Ready')].lastTransitionTime");
    let (before, since) = (containers(c), ready_since(c));
    c.kubectl("create configmap acknowledged");
    c.kill();
    let running = c.ctr(&["tasks", "list", "-q"]);
    for container in before.split(' ') {
        let id = container.trim_start_matches("containerd://");
        assert!(running.contains(id), "containers outlive skiff: {id} is not among\n{running}");
    }
    c.launch();
    c.wait("the server to come back", |c| c.try_kubectl("get configmap acknowledged").is_some());
    c.wait("the node to be Ready", |c| c.kubectl("get nodes").contains(" Ready"));
    assert_eq!(containers(c), before, "the same containers are running");
    assert_eq!(of_pods(c, "status.containerStatuses[*].restartCount"), "0 0");
    // Give controllers time to mark the pods as not ready.
    std::thread::sleep(Duration::from_secs(8));
    assert_eq!(ready_since(c), since, "the pods were ready all the time");
    assert_eq!(c.kubectl("get events -A --field-selector=reason=NodeNotReady,involvedObject.kind=Pod -o name"), "");
    c.kubectl("scale deployment/web --replicas=3");
    c.kubectl("rollout status deployment/web --timeout=60s");
}
