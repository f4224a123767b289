//! The process that ends the pods of a lease which has run out, even if skiff has died or hangs.
//!
//! It feeds the watchdog only while the lease is valid, and stops the watchdog only when nothing of the pods can write.
//! Its input is a listening socket. Each connection brings one `Order` and gets one `Answer`, as JSON.

use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::SigSet;
use serde::{Deserialize, Serialize};

use super::watchdog::Watchdog;
use super::{killed, remains, uptime};
use skiff_cri::paths::Paths;
use skiff_failover::fence::{Fence, Renewal};

/// The name by which the executable is called. Its argument is the data directory.
pub const PROGRAM: &str = "skiff-fence";
const TICK_MS: u16 = 500;
/// skiff may hang in the middle of an order.
const ORDER_TIMEOUT: Duration = Duration::from_secs(2);
const NICENESS: i32 = -20;

/// A guard outlives an upgrade, so the next version has to speak this format.
#[derive(Serialize, Deserialize)]
pub(super) struct Order {
    pub renewal: Renewal,
    pub device: Option<PathBuf>,
    pub kubelet_dir: PathBuf,
}

pub(super) type Answer = Result<(), String>;

struct Guard {
    paths: Paths,
    fence: Fence,
    watchdog: Option<Watchdog>,
    /// Each message is logged once for each end of the lease.
    logged: Vec<String>,
}

pub(super) fn socket(paths: &Paths) -> PathBuf {
    paths.run.join("fence.sock")
}

pub fn main() -> ExitCode {
    // A signal for all of skiff's processes must leave this one. The other settings only avoid needless resets.
    let _ = SigSet::all().thread_block();
    let _ = rustix::process::setpriority_process(None, NICENESS);
    let _ = crate::evict::memory::watchdog::lock_memory();
    let _ = std::fs::write("/proc/self/oom_score_adj", "-1000");

    let Some(data_dir) = std::env::args_os().nth(1) else { return ExitCode::FAILURE };
    let Ok(listener) = io::stdin().as_fd().try_clone_to_owned() else { return ExitCode::FAILURE };
    let paths = Paths::of(Path::new(&data_dir));
    Guard { paths, fence: Fence::default(), watchdog: None, logged: Vec::new() }.run(&listener.into());
    ExitCode::SUCCESS
}

impl Guard {
    fn run(mut self, listener: &UnixListener) {
        loop {
            let is_called = poll(&mut [PollFd::new(listener.as_fd(), PollFlags::POLLIN)], TICK_MS) == Ok(1);
            if is_called && let Ok((stream, _)) = listener.accept() {
                // skiff notices the missing answer.
                let _ = self.serve(stream);
            }

            if self.fence.pod_uids().is_empty() {
                break;
            } else if !self.fence.has_expired(uptime()) {
                // The next order tries again, and its answer has the error.
                let _ = self.feed();
                self.logged.clear();
            } else if self.end_pods() {
                break;
            }
        }
        self.watchdog.into_iter().for_each(Watchdog::stop);
    }

    fn serve(&mut self, mut stream: UnixStream) -> io::Result<()> {
        stream.set_read_timeout(Some(ORDER_TIMEOUT))?;
        let mut line = String::new();
        BufReader::new(&stream).read_line(&mut line)?;

        let answer: Answer = self.obey(&serde_json::from_str(&line)?).map_err(|error| error.to_string());
        stream.write_all(&serde_json::to_vec(&answer)?)
    }

    fn obey(&mut self, order: &Order) -> io::Result<()> {
        if order.renewal.is_late(uptime()) {
            return Err(io::Error::other("the machine has stalled for longer than the lease lasts"));
        }
        // An order without pods ends the guard, which must also work without a watchdog.
        let started = if self.watchdog.is_some() { Ok(()) } else { self.start_watchdog(order) };
        if !order.renewal.pod_uids.is_empty() {
            started.and_then(|()| self.feed())?;
        }
        self.paths.kubelet.clone_from(&order.kubelet_dir);
        self.fence.renew(&order.renewal);
        Ok(())
    }

    fn start_watchdog(&mut self, order: &Order) -> io::Result<()> {
        self.watchdog = Some(Watchdog::start(order.device.as_deref())?);
        Ok(())
    }

    fn feed(&mut self) -> io::Result<()> {
        let fed = self.watchdog.iter_mut().try_for_each(Watchdog::feed);
        fed.map_err(|error| io::Error::other(format!("cannot feed the watchdog: {error}")))
    }

    /// Returns whether the pods can write nothing any more. If a step hangs, the watchdog resets the machine.
    fn end_pods(&mut self) -> bool {
        if !remains::kill(self.fence.pod_uids()) {
            if self.log("the node has lost its lease, so the pods that may start elsewhere were killed".into()) {
                killed::record(&self.paths, self.fence.pod_uids());
            }
            return false;
        }
        // `skiff killall` has unmounted the volumes, and then removed the socket.
        if socket(&self.paths).try_exists().is_ok_and(|exists| !exists) {
            return true;
        }

        let Err(error) = self.fence.pod_uids().iter().try_for_each(|uid| remains::flush(&self.paths, uid)) else {
            return true;
        };
        if self.log(format!(
            "the watchdog will reset this machine, because a killed pod's volume may still be written: {error}"
        )) {
            // For the log, and for the pods with local volumes.
            nix::unistd::sync();
        }
        false
    }

    /// Returns whether the message is new.
    fn log(&mut self, message: String) -> bool {
        let is_new = !self.logged.contains(&message);
        if is_new {
            // `eprintln!` would panic if the reader has ended with skiff.
            let _ = writeln!(io::stderr(), "{PROGRAM}: {message}");
            self.logged.push(message);
        }
        is_new
    }
}
