//! One emulated machine, reached through the script that runs it.

use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

/// How long anything may take on an emulated processor.
const PATIENCE: Duration = Duration::from_secs(300);
/// For the storage steps. They go into the disk image when that is built.
const PACKAGES: &str = "nfs-kernel-server,tgt,open-iscsi,e2fsprogs";
/// The default has no USB.
const KERNEL: &str = "amd64";

pub struct Machine {
    script: PathBuf,
    number: String,
    /// Whether the machine was started here, and ends with the test.
    is_own: bool,
}

impl Machine {
    /// Boots a machine, or takes the running one with `SKIFF_VM_FROM`.
    pub fn start() -> Self {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tools/vm.sh");
        let machine = Self { script, is_own: std::env::var_os("SKIFF_VM_FROM").is_none(), number: "1".into() };
        if machine.is_own {
            machine.script(&["up", "1"]);
        }
        machine
    }

    /// Boots the machines up to this number that are not running, each with a new disk.
    pub fn boot_up_to(&self, number: u8) {
        self.script(&["up", &number.to_string()]);
    }

    /// Another machine in the same network.
    pub fn other(&self, number: u8) -> Self {
        Self { script: self.script.clone(), number: number.to_string(), is_own: false }
    }

    pub fn cut_power(&self) {
        self.switch_off_by(|| drop(self.script(&["cut", &self.number])));
    }

    /// Runs a command that shuts the machine down, and waits until it is off.
    pub fn power_off(&self, command: &str) {
        // The connection may end first.
        self.switch_off_by(|| drop(self.output(command)));
    }

    /// Returns when `action` has ended the emulator, which locks the disk against the next boot until then.
    fn switch_off_by(&self, action: impl FnOnce()) {
        let pid = std::fs::read_to_string(self.file("pid")).unwrap();
        action();

        let deadline = Instant::now() + PATIENCE;
        while is_running(pid.trim()) {
            assert!(Instant::now() < deadline, "machine {} is still on", self.number);
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Plugs in a USB serial adapter.
    pub fn plug(&self) -> Adapter {
        // The adapter is attached only while its other end is connected.
        let adapter = Adapter(UnixStream::connect(self.file("serial")).unwrap());
        self.script(&["plug", &self.number]);
        adapter
    }

    pub fn unplug(&self) {
        self.script(&["unplug", &self.number]);
    }

    /// One of the files that the script keeps for this machine.
    fn file(&self, name: &str) -> PathBuf {
        let dir = std::env::var_os("SKIFF_VM_DIR").map_or("/var/tmp/skiff-vm".into(), PathBuf::from);
        dir.join(format!("{name}{}", self.number))
    }

    pub fn boot(&self) {
        self.script(&["boot", &self.number]);
    }

    fn script(&self, args: &[&str]) -> Output {
        let image = [("SKIFF_VM_PACKAGES", PACKAGES), ("SKIFF_VM_KERNEL", KERNEL)];
        let output = Command::new(&self.script).args(args).envs(image).output().unwrap();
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

/// The other end of a serial line.
pub struct Adapter(UnixStream);

impl Adapter {
    /// Repeats `line` until `work` has returned.
    pub fn while_sending<T: Send>(&mut self, line: &str, work: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let working = scope.spawn(work);
            while !working.is_finished() {
                self.0.write_all(line.as_bytes()).unwrap();
                std::thread::sleep(Duration::from_millis(500));
            }
            working.join().unwrap()
        })
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if self.is_own {
            let _ = Command::new(&self.script).arg("down").status();
        }
    }
}

/// A process shows as a zombie as soon as its main thread has exited, but keeps its files until the last one has.
fn is_running(pid: &str) -> bool {
    let Ok(status) = std::fs::read_to_string(format!("/proc/{pid}/status")) else { return false };
    !(status.contains("\nState:\tZ") && status.contains("\nThreads:\t1\n"))
}

fn said(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}
