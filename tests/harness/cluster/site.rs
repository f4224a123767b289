//! Machines of one cluster: network namespaces on a bridge, each with a skiff and a containerd of its own.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Instant;

use nix::sys::signal::Signal;
use serde_json::json;

use super::node;
use crate::command::{outcome, output, printed};
pub use crate::image::IMAGE;
use crate::network::{self, add_address, ip};
use crate::process::{Process, tail};
use crate::wait;

pub struct Site {
    dir: tempfile::TempDir,
    name: String,
    machines: Vec<Machine>,
}

struct Machine {
    arguments: Vec<String>,
    process: Option<Process>,
}

/// The hardware address of a machine.
pub fn mac(number: usize) -> String {
    format!("02:00:00:00:00:{number:02x}")
}

impl Site {
    /// A server and `agents` agents, all ready to run pods. The server gets `flags` besides those that every one needs.
    pub fn start(agents: usize, flags: &[&str]) -> Self {
        let site = Self::start_without_image(agents, flags);
        for number in 1..=site.machines.len() {
            node::import_busybox(&site.data_dir(number), &[IMAGE]);
        }
        site
    }

    pub fn start_without_image(agents: usize, flags: &[&str]) -> Self {
        let mut site = Self::with_server(flags);
        for _ in 0..agents {
            site.join("agent", &[]);
        }
        site.wait("all nodes to be Ready", |site| site.ready_nodes() == agents + 1);
        site
    }

    /// One server whose API is ready.
    pub fn with_server(flags: &[&str]) -> Self {
        crate::require_root();
        static MADE: AtomicU32 = AtomicU32::new(0);
        let name = format!("skn{}-{}", std::process::id() % 100_000, MADE.fetch_add(1, Relaxed));
        let dir = tempfile::Builder::new().prefix("skiff-nodes-").tempdir().unwrap();
        fs::write(dir.path().join("config.yaml"), "").unwrap();
        let mut site = Self { dir, name, machines: Vec::new() };
        let lan = site.space("lan");
        network::add_namespace(&lan);
        ip(&["-n", &lan, "link", "add", "br0", "address", "02:00:00:00:00:fe", "type", "bridge"]);
        for address in ["192.0.2.254/24", "2001:db8::254/64"] {
            add_address(&lan, address, "br0");
        }
        ip(&["-n", &lan, "link", "set", "br0", "up"]);
        let kubeconfig = site.kubeconfig();
        let server = [&["server", "--write-kubeconfig", kubeconfig.to_str().unwrap()], flags].concat();
        site.add(&server);
        site.wait("the API", |site| site.is_api_at("192.0.2.1") && kubeconfig.exists());
        site
    }

    /// Adds an `agent` or a `server`.
    pub fn join(&mut self, role: &str, flags: &[&str]) -> usize {
        let token = self.dir.path().join("1/server/token");
        self.add(
            &[&[role, "--server", "https://192.0.2.1:6443", "--token-file", token.to_str().unwrap()], flags].concat(),
        )
    }

    /// Whether a client in the LAN finds a ready API server with a valid certificate at `host`.
    pub fn is_api_at(&self, host: &str) -> bool {
        let tls = self.dir.path().join("1/server/tls");
        let identity =
            format!("--cacert {0}/server-ca.crt --cert {0}/client-admin.crt --key {0}/client-admin.key", tls.display());
        self.curl(&format!("{identity} https://{host}:6443/readyz")) == "ok"
    }

    /// The response that a client in the LAN receives.
    pub fn curl(&self, line: &str) -> String {
        self.output("lan", "curl", &format!("-s --noproxy * --connect-timeout 2 -m 10 {line}"))
    }

    /// Runs a program in the network namespace of a machine, or of the `lan`, and returns its output. Arguments are the
    /// words of `line`.
    pub fn output(&self, place: impl ToString, program: &str, line: &str) -> String {
        let output = self.command(place, program).args(line.split(' ')).output().unwrap();
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Connects a machine to the LAN, or cuts it off without a loss of carrier.
    pub fn set_connected(&self, number: usize, is_connected: bool) {
        let master: &[&str] = if is_connected { &["master", "br0"] } else { &["nomaster"] };
        ip(&[&["-n", &self.space("lan"), "link", "set", &format!("port{number}")], master].concat());
    }

    /// The machines that have `ip` on their interface.
    pub fn holders(&self, ip: &str) -> Vec<usize> {
        self.machines()
            .filter(|number| !self.output(number, "ip", &format!("address show to {ip}")).is_empty())
            .collect()
    }

    /// Waits until exactly one machine has `ip`.
    pub fn holder(&self, ip: &str) -> usize {
        let mut holders = Vec::new();
        self.wait(&format!("one holder of {ip}"), |site| {
            holders = site.holders(ip);
            holders.len() == 1
        });
        holders[0]
    }

    fn add(&mut self, command: &[&str]) -> usize {
        let number = self.machines.len() + 1;
        let (lan, space, port) = (self.space("lan"), self.space(&number.to_string()), format!("port{number}"));
        network::add_host(&space);
        ip(&["-n", &space, "link", "add", "eth0", "type", "veth", "peer", "name", &port, "netns", &lan]);
        ip(&["-n", &lan, "link", "set", &port, "master", "br0", "up"]);
        ip(&["-n", &space, "link", "set", "eth0", "address", &mac(number), "up"]);
        self.set_address(number, number);
        let mut arguments: Vec<String> = command.iter().map(|&word| word.to_owned()).collect();
        arguments.extend([
            format!("--node-name=n{number}"),
            format!("--data-dir={}", self.data_dir(number).display()),
            format!("--config={}", self.dir.path().join("config.yaml").display()),
        ]);
        self.machines.push(Machine { arguments, process: None });
        self.launch(number);
        number
    }

    /// Replaces a machine's addresses with 192.0.2.`last` and its IPv6 equivalent.
    pub fn set_address(&self, number: usize, last: usize) {
        let space = self.space(&number.to_string());
        ip(&["-n", &space, "address", "flush", "dev", "eth0", "scope", "global"]);
        for (address, gateway) in
            [(format!("192.0.2.{last}/24"), "192.0.2.254"), (format!("2001:db8::{last}/64"), "2001:db8::254")]
        {
            add_address(&space, &address, "eth0");
            ip(&["-n", &space, "route", "replace", "default", "via", gateway]);
        }
    }

    /// Starts the skiff of a machine.
    pub fn launch(&mut self, number: usize) {
        let mut command = self.command(number, crate::binary());
        command
            .args(&self.machines[number - 1].arguments)
            .env_remove("KUBECONFIG")
            .env("SKIFF_LOG_LEVEL", "info,skiff::network=debug");
        if self.faults(number).exists() {
            command.env("SKIFF_TEST_FAULTS", self.faults(number));
        }
        let process = Process::logged(&mut command, &self.log(number));
        self.machines[number - 1].process = Some(process);
    }

    pub fn pid(&self, number: usize) -> i32 {
        self.machines[number - 1].process.as_ref().expect("a running skiff").pid().as_raw()
    }

    /// If this directory exists at its launch, an unoptimized skiff takes requests for faults from it.
    pub fn faults(&self, number: usize) -> PathBuf {
        self.dir.path().join(format!("faults{number}"))
    }

    /// Kills the skiff of a machine. Its pods keep running.
    pub fn kill(&mut self, number: usize) {
        drop(self.machines[number - 1].process.take().expect("a running skiff"));
    }

    /// Ends the skiff, containers and network of a machine, and keeps its data.
    pub fn cut_power(&mut self, number: usize) {
        self.machines[number - 1].process = None;
        node::kill_all(&self.data_dir(number), self.command(number, "sh"));
    }

    /// Sends a signal to the skiff of a machine, and waits until it has exited.
    pub fn stop(&mut self, number: usize, signal: Signal) {
        let process = self.machines[number - 1].process.take().expect("a running skiff");
        assert!(process.stop(signal).success());
    }

    /// Adds an argument to those that a machine is started with.
    pub fn configure(&mut self, number: usize, argument: &str) {
        self.machines[number - 1].arguments.push(argument.to_owned());
    }

    pub fn machines(&self) -> std::ops::RangeInclusive<usize> {
        1..=self.machines.len()
    }

    /// A command in the network of a machine, or of the `lan`.
    pub fn command(&self, place: impl ToString, program: &str) -> Command {
        network::command(&self.space(&place.to_string()), program)
    }

    pub fn space(&self, place: &str) -> String {
        format!("{}-{place}", self.name)
    }

    pub fn data_dir(&self, number: usize) -> PathBuf {
        self.dir.path().join(number.to_string())
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.path().join("kubeconfig")
    }

    pub fn log(&self, number: usize) -> PathBuf {
        self.dir.path().join(format!("log{number}"))
    }

    pub fn containerd_socket(&self, number: usize) -> String {
        node::containerd_socket(&self.data_dir(number))
    }

    pub fn run_dir(&self, number: usize) -> PathBuf {
        node::run_dir(&self.data_dir(number))
    }

    /// kubectl's output, if it succeeds. Arguments are the words of `line`.
    pub fn try_kubectl(&self, line: &str) -> Result<String, String> {
        self.kubectl_with(&line.split(' ').collect::<Vec<_>>(), None)
    }

    pub fn kubectl(&self, line: &str) -> String {
        self.try_kubectl(line).unwrap_or_else(|error| panic!("kubectl {line}: {error}"))
    }

    pub fn apply(&self, manifest: &str) {
        self.kubectl_with(&["apply", "-f", "-"], Some(manifest)).unwrap_or_else(|error| panic!("{error}\n{manifest}"));
    }

    /// Runs a script in a new pod with the label `role=NAME`, and returns the pod's address.
    pub fn run_pod(&self, name: &str, node: &str, script: &str) -> String {
        let container = json!({"name": name, "image": IMAGE, "command": ["sh", "-c", script]});
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"role": name}},
            "spec": {"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]},
        });
        self.apply(&pod.to_string());
        let status = |field| self.kubectl(&format!("get pod {name} -o jsonpath={{.status.{field}}}"));
        self.wait(&format!("pod {name}"), |_| status("phase") == "Running");
        status("podIP")
    }

    /// The output of a shell command in a pod; empty if it fails.
    pub fn exec(&self, pod: &str, script: &str) -> String {
        self.kubectl_with(&["exec", pod, "--", "sh", "-c", script], None).unwrap_or_default()
    }

    pub fn kubectl_with(&self, args: &[&str], input: Option<&str>) -> Result<String, String> {
        let mut command = self.command(1, "kubectl");
        command.arg("--kubeconfig").arg(self.kubeconfig()).args(args).env("HOME", self.dir.path());
        outcome(&output(&mut command, input))
    }

    pub fn ready_nodes(&self) -> usize {
        let states = "get nodes -o jsonpath={.items[*].status.conditions[?(@.type=='Ready')].status}";
        self.try_kubectl(states).map_or(0, |states| states.split(' ').filter(|state| *state == "True").count())
    }

    /// Waits until `holds`.
    #[track_caller]
    pub fn wait(&self, what: &str, mut holds: impl FnMut(&Self) -> bool) {
        let started = Instant::now();
        wait::DEFAULT.every_ms(100).block_until(what, || holds(self));
        println!("{:.1?} for {what}", started.elapsed());
    }

    /// Diagnostics for a failed run.
    pub fn describe(&self) -> String {
        let mut text = String::new();
        for line in ["get nodes,pods -A -o wide", "get events -A"] {
            text += &format!("--- kubectl {line}\n{}\n", self.try_kubectl(line).unwrap_or_else(|error| error));
        }
        for number in self.machines() {
            text += &format!("--- log of n{number}\n{}\n", tail(&self.log(number), 15));
            for args in [["-d", "address"], ["route", "show"], ["-6", "route"]] {
                text += &printed(&self.command(number, "ip").args(args).output().unwrap());
            }
        }
        text
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.describe());
        }
        for number in self.machines() {
            self.cut_power(number);
        }
        for place in self.machines().map(|number| number.to_string()).chain(["lan".to_owned()]) {
            network::remove_namespace(&self.space(&place));
        }
    }
}
