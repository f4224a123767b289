//! Processes that run beside a test. None outlives it, whether it passes or not.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Dropping it kills the process with SIGKILL, and waits until it has exited.
pub struct Process(Child);

impl Process {
    pub fn spawn(command: &mut Command) -> Self {
        Self(command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}")))
    }

    /// Starts a process whose output is appended to `log`.
    pub fn logged(command: &mut Command, log: &Path) -> Self {
        let log = File::options().create(true).append(true).open(log).expect("a log");
        Self::spawn(command.stdin(Stdio::null()).stdout(log.try_clone().expect("a log")).stderr(log))
    }

    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.0.id().cast_signed())
    }

    pub fn stdout(&mut self) -> &mut ChildStdout {
        self.0.stdout.as_mut().expect("a piped output")
    }

    pub fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).expect("a running process");
    }

    /// Sends a signal, and waits until the process has exited.
    pub fn stop(mut self, signal: Signal) -> ExitStatus {
        if self.exit_status().is_none() {
            self.signal(signal);
        }
        self.0.wait().expect("a child process")
    }

    /// `None` while the process runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().expect("a child process")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill(); // it may have exited
        let _ = self.0.wait();
    }
}

/// The last lines of a log, for the report of a failure.
pub fn tail(log: &Path, lines_max: usize) -> String {
    let log = fs::read_to_string(log).unwrap_or_else(|error| format!("cannot read {}: {error}", log.display()));
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(lines_max)..].join("\n")
}
