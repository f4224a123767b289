//! Agents behind a firewall that lets nothing in: three servers reach them through the connections that the agents
//! made, whatever befalls these. Real containers in network namespaces: needs root, containerd and kubectl.

use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::json;
use skiff_harness::binary;
use skiff_harness::cluster::node;
use skiff_harness::command::{output, run};
use skiff_harness::image::IMAGE;
use skiff_harness::process::{Process, tail};

use crate::three::found;
use crate::three::lan::Lan;
use crate::three::machine::{Machine, PORT, until};

const SERVERS: usize = 3;
/// As far away as a satellite, both ways.
const DELAY: Duration = Duration::from_millis(250);
const LOSS_PERCENT: u64 = 5;

/// A machine that nobody can connect to.
struct Agent {
    number: usize,
    lan: Lan,
    dir: PathBuf,
    child: Option<Process>,
}

impl Agent {
    fn new(root: &Path, lan: &Lan, number: usize) -> Self {
        let dir = root.join(number.to_string());
        std::fs::create_dir_all(&dir).expect("a directory");
        std::fs::write(dir.join("config.yaml"), "").expect("a configuration of its own");
        let rules = "add table inet wall; add chain inet wall in { type filter hook input priority 0; policy drop; }; \
                     add rule inet wall in iif lo accept; add rule inet wall in iifname \"skiff*\" accept; \
                     add rule inet wall in ct state established,related accept";
        run(lan.command(number, "nft").arg(rules));
        Self { number, lan: lan.clone(), dir, child: None }
    }

    fn name(&self) -> String {
        format!("agent-{}", self.number)
    }

    fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    fn start(&mut self, server: &str, token: Option<&str>) {
        let mut command = self.lan.command(self.number, binary());
        command.args(["agent", "--node-name", &self.name(), "--node-ip", &self.lan.address(self.number)]);
        command.arg(format!("--server=https://{server}:{PORT}")).args(token.map(|token| format!("--token={token}")));
        command.arg(format!("--data-dir={}", self.data_dir().display()));
        command.arg(format!("--config={}", self.dir.join("config.yaml").display()));
        self.child = Some(Process::logged(&mut command, &self.dir.join("log")));
    }

    fn kill(&mut self) {
        drop(self.child.take().expect("a running agent"));
    }

    fn import_image(&self) {
        node::import_busybox(&self.data_dir(), &[IMAGE]);
    }

    fn log(&self) -> String {
        tail(&self.dir.join("log"), 40)
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("--- {}\n{}", self.name(), self.log());
        }
        if let Some(child) = self.child.take() {
            child.stop(Signal::SIGTERM);
        }
        node::kill_all(&self.data_dir(), self.lan.command(self.number, "sh"));
    }
}

/// What kubectl prints when it asks a server; none if it fails.
fn kubectl(server: &Machine, args: &[&str], input: &str) -> Option<String> {
    let mut command = Command::new("kubectl");
    command.arg("--kubeconfig").arg(server.kubeconfig()).arg("--request-timeout=20s").args(args);
    command.env("HOME", server.kubeconfig().with_file_name("home"));
    let output = output(&mut command, Some(input));
    if !output.status.success() {
        println!("kubectl {args:?} at {}: {}", server.name(), String::from_utf8_lossy(&output.stderr).trim());
    }
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

async fn ready(server: &Machine, agent: &Agent) {
    let path = "jsonpath={.status.conditions[?(@.type=='Ready')].status}";
    let is_ready = async || kubectl(server, &["get", "node", &agent.name(), "-o", path], "").as_deref() == Some("True");
    until(&format!("{} is Ready", agent.name()), is_ready).await;
}

/// Uses every way into a pod on the agent, through one server.
async fn reaches(server: &Machine, agent: &Agent) {
    let pod = format!("web-{}", agent.number);
    let proxy = format!("/api/v1/namespaces/default/pods/{pod}:80/proxy/hello");
    let kubelet = format!("/api/v1/nodes/{}/proxy/healthz", agent.name());
    let ways: [(&[&str], &str); 4] = [
        (&["exec", &pod, "--", "echo", "hello"], "hello"),
        (&["logs", &pod], "serving"),
        (&["get", "--raw", &proxy], "hello"),
        (&["get", "--raw", &kubelet], "ok"),
    ];
    for (args, wanted) in ways {
        let what = format!("{args:?} through {}", server.name());
        until(&what, async || kubectl(server, args, "").as_deref() == Some(wanted)).await;
    }
}

/// As [`kubectl`], with retries until it prints something: the servers may be electing a leader.
async fn read(server: &Machine, args: &[&str]) -> String {
    let mut text = String::new();
    until(&format!("{args:?}"), async || {
        text = kubectl(server, args, "").unwrap_or_default();
        !text.is_empty()
    })
    .await;
    text
}

async fn is_heard_again(server: &Machine, agent: &Agent) {
    let heartbeat = ["get", "lease", "-n", "kube-node-lease", &agent.name(), "-o", "jsonpath={.spec.renewTime}"];
    let before = read(server, &heartbeat).await;
    until("it is heard of again", async || read(server, &heartbeat).await > before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_reach_agents_that_let_nobody_in() {
    let root = tempfile::tempdir().expect("a directory");
    let lan = Lan::new(SERVERS + 2, 1);
    let mut servers = found(root.path(), &lan).await;
    let first = lan.address(servers[0].number);
    let token = servers[0].administer(&["token", "create", "--ttl=1h"]);
    let server_token = std::fs::read_to_string(root.path().join("1/disk/data/server/token")).expect("a token");

    let mut agents = [SERVERS + 1, SERVERS + 2].map(|number| Agent::new(root.path(), &lan, number));
    agents[0].start(&first, Some(token.trim()));
    agents[1].start(&first, Some(server_token.trim()));
    for agent in &agents {
        ready(&servers[0], agent).await;
        let kubelet: SocketAddr = format!("{}:10250", lan.address(agent.number)).parse().expect("an address");
        assert!(TcpStream::connect_timeout(&kubelet, Duration::from_secs(1)).is_err(), "the firewall is open");
        agent.import_image();
        let script = "echo serving; mkdir -p /tmp/w; echo hello > /tmp/w/hello; exec httpd -f -p 80 -h /tmp/w";
        let container = json!({"name": "web", "image": IMAGE, "command": ["sh", "-c", script]});
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": format!("web-{}", agent.number)},
            "spec": {"nodeName": agent.name(), "containers": [container], "terminationGracePeriodSeconds": 1},
        });
        let create = async || kubectl(&servers[0], &["apply", "-f", "-"], &pod.to_string()).is_some();
        until("a pod is accepted", create).await;
    }
    for server in &servers {
        for agent in &agents {
            reaches(server, agent).await;
        }
    }

    println!("one agent and one server do not meet");
    lan.isolate(servers[1].number, &[agents[0].number]);
    reaches(&servers[1], &agents[0]).await;
    lan.heal();

    println!("a satellite link");
    lan.worsen_link(agents[1].number, DELAY, LOSS_PERCENT);
    reaches(&servers[0], &agents[1]).await;
    lan.heal();

    println!("the server that the agents joined through is lost for good");
    let lost = servers.remove(0);
    drop(lost);
    for agent in &agents {
        is_heard_again(&servers[0], agent).await;
        reaches(&servers[1], agent).await;
    }

    println!("an agent starts again without it, and without its token");
    let container = "jsonpath={.status.containerStatuses[0].containerID}";
    let of_pod = ["get", "pod", &format!("web-{}", agents[0].number), "-o", container];
    let before = read(&servers[0], &of_pod).await;
    agents[0].kill();
    agents[0].start(&first, None);
    is_heard_again(&servers[0], &agents[0]).await;
    ready(&servers[0], &agents[0]).await;
    reaches(&servers[0], &agents[0]).await;
    assert_eq!(read(&servers[0], &of_pod).await, before, "its containers went on");
}
