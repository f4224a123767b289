//! One emulated machine, reached through the script that runs it.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

/// How long anything may take on an emulated processor.
const PATIENCE: Duration = Duration::from_secs(300);
/// For the storage steps. They go into the disk image when that is built.
const PACKAGES: &str = "nfs-kernel-server,tgt,open-iscsi,e2fsprogs";

pub struct Machine {
    script: PathBuf,
    number: String,
    /// Whether the machine was started here, and ends with the test.
    is_own: bool,
}

impl Machine {
    /// Boots a machine, or takes the running one with `SKIFF_VM_FROM`; none without a script that runs machines.
    pub fn start() -> Option<Self> {
        let default = Path::new(env!("CARGO_MANIFEST_DIR")).join("../shared/vm/vm.sh");
        let script = std::env::var_os("SKIFF_VM").map_or(default, PathBuf::from);
        if !script.exists() {
            return None;
        }
        let machine = Self { script, is_own: std::env::var_os("SKIFF_VM_FROM").is_none(), number: "1".into() };
        if machine.is_own {
            machine.script(&["up", "1"]);
        }
        Some(machine)
    }

    /// Boots the machines up to this number that are not running.
    pub fn boot_up_to(&self, number: u8) {
        self.script(&["up", &number.to_string()]);
    }

    /// Another machine in the same network.
    pub fn other(&self, number: u8) -> Self {
        Self { script: self.script.clone(), number: number.to_string(), is_own: false }
    }

    pub fn cut_power(&self) {
        self.script(&["cut", &self.number]);
    }

    pub fn boot(&self) {
        self.script(&["boot", &self.number]);
    }

    fn script(&self, args: &[&str]) -> Output {
        let output = Command::new(&self.script).args(args).env("SKIFF_VM_PACKAGES", PACKAGES).output().unwrap();
        assert!(output.status.success(), "{} {args:?}: {}", self.script.display(), said(&output));
        output
    }

    /// Copies files into a folder of the machine.
    pub fn put(&self, files: &[&Path], folder: &str) {
        let files: Vec<&str> = files.iter().map(|path| path.to_str().unwrap()).collect();
        self.run(&format!("mkdir -p {folder}"));
        self.script(&[&["put", &self.number], &files[..], &[folder]].concat());
    }

    /// What a shell command prints; a failure fails the step.
    pub fn run(&self, command: &str) -> String {
        let output = self.output(command);
        assert!(output.status.success(), "{command}\n{}", said(&output));
        String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
    }

    fn output(&self, command: &str) -> Output {
        let command = format!("export KUBECONFIG=/etc/skiff/skiff.yaml; {command}");
        let deadline = Instant::now() + PATIENCE;
        loop {
            let output = Command::new(&self.script).args(["sh", &self.number, &command]).output().unwrap();
            // A busy machine misses the timeout of ssh. The command has not started then.
            if !said(&output).starts_with("Connection timed out during banner exchange") || Instant::now() > deadline {
                return output;
            }
        }
    }

    /// Repeats a shell command until it succeeds.
    pub fn wait(&self, command: &str) -> String {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let output = self.output(command);
            if output.status.success() {
                return String::from_utf8_lossy(&output.stdout).trim_end().to_owned();
            }
            assert!(Instant::now() < deadline, "waited too long for: {command}\n{}", said(&output));
            std::thread::sleep(Duration::from_secs(1));
        }
    }

    /// What somebody who reads a failed run needs.
    pub fn describe_failure(&self) {
        for command in ["kubectl get pods,events -A -o wide", "journalctl -u skiff -n 50 --no-pager"] {
            println!("--- {command}\n{}", said(&self.output(command)));
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if self.is_own {
            let _ = Command::new(&self.script).arg("down").status();
        }
    }
}

fn said(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}
