//! One running skiff, and kubectl pointed at it.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};

use nix::sys::signal::Signal;
use skiff_harness::cluster::node;
use skiff_harness::command::{outcome, output, printed, run};
pub use skiff_harness::image::IMAGE;
use skiff_harness::process::tail;
use skiff_harness::server::Instance;
use skiff_harness::wait::Wait;
use skiff_harness::{binary, require_root};

pub const IMAGE_TWO: &str = "skiff.test/busybox:2";

/// Returns the factor for time limits, as in the acceptance checks.
pub fn slowdown() -> u64 {
    std::env::var("CHECK_SLOWDOWN").map_or(1, |factor| factor.parse().expect("CHECK_SLOWDOWN is a whole number"))
}

/// Multiplies the time limit in an argument of kubectl.
pub fn with_slowdown(argument: &str) -> String {
    let secs = argument.strip_prefix("--timeout=").and_then(|limit| limit.strip_suffix('s')?.parse::<u64>().ok());
    secs.map_or_else(|| argument.to_owned(), |secs| format!("--timeout={}s", secs * slowdown()))
}

pub struct Cluster {
    dir: tempfile::TempDir,
    server: Instance,
    kubectl: String,
    namespace: String,
}

impl Cluster {
    pub fn start() -> Self {
        require_root();
        let dir = tempfile::tempdir().unwrap();
        let mut server = Instance::new(dir.path(), "walker", 26443);
        server.has_node = true;

        let kubectl = std::env::var("KUBECTL").unwrap_or_else(|_| "kubectl".into());
        let mut cluster = Self { dir, server, kubectl, namespace: "default".into() };
        cluster.launch();
        cluster.wait("the node to be Ready", |cluster| {
            cluster.try_kubectl("get nodes -o jsonpath={.items[*].status.conditions[?(@.type=='Ready')].status}")
                == Some("True".into())
        });
        node::import_busybox(&cluster.data_dir(), &[IMAGE, IMAGE_TWO]);
        cluster
    }

    /// Starts the server with the existing data directory.
    pub fn launch(&mut self) {
        let command = self.server.command(Command::new(binary()), &["--kubelet-port=21250".to_owned()]);
        self.server.spawn(command);
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) {
        self.server.kill();
    }

    pub fn data_dir(&self) -> PathBuf {
        self.server.data_dir.clone()
    }

    pub fn scratch(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn ctr(&self, args: &[&str]) -> String {
        node::ctr(&self.data_dir(), args)
    }

    /// Creates a namespace for a step and makes it the current one.
    pub fn enter(&mut self, step: &str) -> String {
        let namespace = format!("walk-{}", step.replace('_', "-"));
        self.namespace = namespace.clone();
        let _ = self.try_kubectl(&format!("create namespace {namespace}"));
        namespace
    }

    pub fn leave(&mut self, namespace: &str) {
        let _ = self.try_kubectl(&format!("delete namespace {namespace} --wait=false --ignore-not-found"));
    }

    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.kubectl);
        command.arg("--kubeconfig").arg(self.server.kubeconfig()).args(["--namespace", &self.namespace]);
        command.args(args.iter().copied().map(with_slowdown));
        command.env("HOME", self.dir.path());
        command
    }

    /// Runs kubectl with `input` on its standard input.
    pub fn output(&self, line: &str, input: Option<&str>) -> Output {
        let args: Vec<&str> = line.split(' ').filter(|word| !word.is_empty()).collect();
        // Without `---`, kubectl parses YAML that starts with a brace as JSON.
        let input = input.map(|input| format!("---\n{input}"));
        output(&mut self.command(&args), input.as_deref())
    }

    /// Runs kubectl with the words of `line` and returns its output. Panics if it fails.
    pub fn kubectl(&self, line: &str) -> String {
        self.kubectl_with(line, None)
    }

    /// As [`Cluster::kubectl`], with `manifest` on standard input (`-f -`).
    pub fn apply(&self, line: &str, manifest: &str) -> String {
        self.kubectl_with(line, Some(manifest))
    }

    fn kubectl_with(&self, line: &str, input: Option<&str>) -> String {
        outcome(&self.output(line, input)).unwrap_or_else(|printed| panic!("kubectl {line}\n{printed}"))
    }

    /// kubectl's output, if it succeeds.
    pub fn try_kubectl(&self, line: &str) -> Option<String> {
        outcome(&self.output(line, None)).ok()
    }

    /// kubectl's error output. Panics if it succeeds.
    pub fn kubectl_error(&self, line: &str, input: Option<&str>) -> String {
        let output = self.output(line, input);
        assert!(!output.status.success(), "kubectl {line} succeeded: {}", String::from_utf8_lossy(&output.stdout));
        String::from_utf8_lossy(&output.stderr).trim_end().to_owned()
    }

    /// Runs a shell command inside a pod.
    pub fn exec(&self, pod: &str, script: &str) -> String {
        run(&mut self.command(&["exec", pod, "--", "sh", "-c", script]))
    }

    /// Waits until `holds` returns true. Panics on timeout.
    pub fn wait(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        Wait::secs(60 * slowdown()).every_ms(100).block_until(what, || holds(self));
    }

    /// Prints pods, events and the end of the server's log.
    pub fn describe_failure(&self) {
        for line in ["get pods -o wide", "get events"] {
            println!("--- kubectl {line}\n{}", printed(&self.output(line, None)));
        }
        println!("--- the server's log\n{}", tail(&self.server.log(), 30));
    }

    /// Stops the server, then cleans up its containers with `skiff-killall.sh`.
    pub fn stop(mut self) {
        if let Some(server) = self.server.process.take() {
            server.stop(Signal::SIGTERM);
        }
        if let Ok(keep) = std::env::var("E2E_KEEP_LOG") {
            let _ = fs::copy(self.server.log(), keep);
        }
        assert!(node::kill_all(&self.data_dir(), Command::new("sh")), "killall failed");
    }
}
