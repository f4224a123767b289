//! One emulated machine, reached through the script that runs it.

use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use skiff_harness::command::{outcome, output, printed, run};
use skiff_harness::wait::Wait;

/// How long anything may take on an emulated processor.
const WAIT: Wait = Wait::secs(300).every_ms(1000);

pub struct Machine {
    script: PathBuf,
    number: String,
    /// Whether the machine was started here, and ends with the test.
    pub is_own: bool,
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

    /// Ends all machines and removes their disks.
    pub fn remove_all(&self) {
        self.script(&["down"]);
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

        WAIT.every_ms(200).block_until(&format!("machine {} to be off", self.number), || !is_running(pid.trim()));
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

    fn script(&self, args: &[&str]) -> String {
        run(Command::new(&self.script).args(args))
    }

    /// Copies files into a folder of the machine.
    pub fn put(&self, files: &[&Path], folder: &str) {
        let files: Vec<&str> = files.iter().map(|path| path.to_str().unwrap()).collect();
        self.run(&format!("mkdir -p {folder}"));
        self.script(&[&["put", &self.number], &files[..], &[folder]].concat());
    }

    /// Adds the files of Debian's packages, without running their scripts.
    pub fn unpack(&self, packages: &[&str]) {
        self.script(&[&["unpack", &self.number], packages].concat());
    }

    /// What a shell command prints; a failure fails the step.
    pub fn run(&self, command: &str) -> String {
        outcome(&self.output(command)).unwrap_or_else(|printed| panic!("{command}\n{printed}"))
    }

    fn output(&self, command: &str) -> Output {
        let command = format!("export KUBECONFIG=/etc/skiff/skiff.yaml; {command}");
        WAIT.block_until_ok("ssh", || {
            let output = output(Command::new(&self.script).args(["sh", &self.number, &command]), None);
            // A busy machine misses the timeout of ssh. The command has not started then.
            let text = printed(&output);
            if text.starts_with("Connection timed out during banner exchange") { Err(text) } else { Ok(output) }
        })
    }

    /// Repeats a shell command until it succeeds.
    pub fn wait(&self, command: &str) -> String {
        WAIT.block_until_ok(command, || outcome(&self.output(command)))
    }

    /// What somebody who reads a failed run needs.
    pub fn describe_failure(&self) {
        for command in ["kubectl get pods,events -A -o wide", "journalctl -u skiff -n 50 --no-pager"] {
            println!("--- {command}\n{}", printed(&self.output(command)));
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
