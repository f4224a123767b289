//! The signals that stop the process: SIGTERM, SIGINT, and SIGPWR, which stops the node's pods too.

use anyhow::{Context, Result, bail};
use tokio::signal::unix::{Signal, SignalKind, signal};

use skiff_host::notify;
use skiff_kubelet::shutdown::{self, Shutdown};

pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    power: Signal,
    is_losing_power: bool,
}

impl Signals {
    pub fn listen() -> Result<Self> {
        let on = |kind| signal(kind).context("cannot install a signal handler");
        Ok(Self {
            terminate: on(SignalKind::terminate())?,
            interrupt: on(SignalKind::interrupt())?,
            power: on(SignalKind::from_raw(nix::libc::SIGPWR))?,
            is_losing_power: false,
        })
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => (),
            _ = self.interrupt.recv() => (),
            _ = self.power.recv() => self.is_losing_power = true,
        }
    }

    /// After a signal. Pods keep running if only this process stops.
    pub async fn stop_pods_with_the_machine(&mut self, node: &Shutdown) -> Result<()> {
        if !self.is_losing_power && !shutdown::init::is_machine_stopping().await {
            return Ok(());
        }
        notify::extend_timeout(node.delay());
        let mut stopping = std::pin::pin!(node.stop_pods());
        loop {
            tokio::select! {
                () = &mut stopping => return Ok(()),
                // The init system sends it in the course of a shutdown that has begun with SIGPWR.
                _ = self.terminate.recv() => (),
                _ = self.interrupt.recv() => bail!("interrupted: stopped without waiting for the pods"),
            }
        }
    }
}
