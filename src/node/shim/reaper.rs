//! Reaps all children, also the orphans that the shim inherits as a subreaper. Nothing else in the server may wait.
//!
//! Reaping and signalling happen on one thread, so a signal never reaches a process that has only inherited the PID.

use std::cell::RefCell;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::SystemTime;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, WaitOptions};
use tokio::sync::watch;

use crate::context::Context;
use crate::error::{Doing, Result};
use crate::exits::{Claim, Exit, Exits, Presence};
use crate::syscalls;

/// What containerd reports when it does not know better.
const UNKNOWN_STATUS: u32 = 255;

pub struct Reaper {
    exits: RefCell<Exits<watch::Sender<Option<Exit>>>>,
}

/// Keeps exits while the OCI runtime makes a process whose PID is not known yet.
pub struct Launch<'a>(&'a Reaper);

#[derive(Clone)]
pub struct Child {
    pid: Pid,
    exit: watch::Receiver<Option<Exit>>,
}

impl Reaper {
    pub fn new() -> Reaper {
        Reaper { exits: RefCell::new(Exits::new()) }
    }

    pub fn reap(&self) {
        while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
            let status = status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal));
            let Some(status) = status else { continue };
            let exit = Exit { status: status.unsigned_abs(), at: SystemTime::now() };
            if let Some(watcher) = self.exits.borrow_mut().reaped(pid.as_raw_pid(), exit) {
                watcher.send_replace(Some(exit));
            }
        }
    }

    /// Starts `command` in a process group of its own, and closes the files that it was given.
    pub fn spawn(&self, mut command: Command) -> Result<Child> {
        let child = command.process_group(0).spawn().doing(format_args!("run {:?}", command.get_program()))?;
        let pid = Pid::from_child(&child);
        let (watcher, exit) = watch::channel(None);
        self.exits.borrow_mut().watch(pid.as_raw_pid(), watcher);
        Ok(Child { pid, exit })
    }

    pub fn launch(&self) -> Launch<'_> {
        self.exits.borrow_mut().begin_launch();
        Launch(self)
    }
}

impl Launch<'_> {
    pub fn claim(self, pid: Pid) -> Child {
        let (watcher, exit) = watch::channel(None);
        let mut exits = self.0.exits.borrow_mut();
        match exits.claim(pid.as_raw_pid(), presence(pid)) {
            Claim::Running => exits.watch(pid.as_raw_pid(), watcher),
            Claim::Exited(exit) => _ = watcher.send_replace(Some(exit)),
            Claim::Lost => _ = watcher.send_replace(Some(unknown_exit())),
        }
        Child { pid, exit }
    }
}

impl Drop for Launch<'_> {
    fn drop(&mut self) {
        self.0.exits.borrow_mut().end_launch();
    }
}

impl Child {
    pub fn pid(&self) -> u32 {
        self.pid.as_raw_pid().unsigned_abs()
    }

    pub fn has_exited(&self) -> bool {
        self.exit.borrow().is_some()
    }

    pub async fn exited(&self) -> Exit {
        let mut exit = self.exit.clone();
        exit.wait_for(Option::is_some).await.ok().and_then(|exit| *exit).unwrap_or_else(unknown_exit)
    }

    /// Waits for a child of [`Reaper::spawn`], and kills it if the caller gives up.
    pub async fn finish(&self, context: &Context) -> Result<Exit> {
        context.wait(self.exited()).await.inspect_err(|_| self.kill_group())
    }

    pub fn signal(&self, signal: i32) -> io::Result<()> {
        if self.has_exited() { Err(Errno::SRCH.into()) } else { syscalls::kill(self.pid, signal) }
    }

    pub fn kill(&self) {
        let _ = self.signal(libc::SIGKILL);
    }

    /// Also ends what a child of [`Reaper::spawn`] waits for, such as a hook.
    pub fn kill_group(&self) {
        if !self.has_exited() {
            let _ = rustix::process::kill_process_group(self.pid, Signal::KILL);
            self.kill();
        }
    }
}

pub fn unknown_exit() -> Exit {
    Exit { status: UNKNOWN_STATUS, at: SystemTime::now() }
}

fn presence(pid: Pid) -> Presence {
    let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    if rustix::process::waitid(WaitId::Pid(pid), peek).is_ok() {
        Presence::Child
    } else if rustix::process::test_kill_process(pid) == Err(Errno::SRCH) {
        Presence::Gone
    } else {
        Presence::Stranger
    }
}
