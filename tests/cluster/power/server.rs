//! A simulated machine: a disk and a server process.

use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fuser::BackgroundSession;
use skiff_client::Client;
use skiff_harness::process::tail;
use skiff_harness::server::Instance;
use skiff_harness::{binary, wait};

use super::disk::Disk;
use super::fuse::Mounted;

/// The result of starting the server.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Began {
    Ready,
    /// The power failed before the server was ready.
    Cut,
}

pub struct Machine {
    pub server: Instance,
    /// Flags for joining a cluster.
    pub joins: Vec<String>,
    pub disk: Mounted,
    session: Option<BackgroundSession>,
}

impl Machine {
    pub fn new(root: &Path, number: u16, seed: u64) -> Self {
        let dir = root.join(number.to_string());
        std::fs::create_dir_all(dir.join("disk")).expect("a mount point");
        let disk = Mounted(Arc::new(Mutex::new(Disk::new(seed))));
        let mut server = Instance::new(&dir, &format!("power-{number}"), skiff_base::test_port::reserve());
        server.data_dir = dir.join("disk/data");
        Self { server, joins: Vec::new(), disk, session: None }
    }

    /// Mounts the disk and starts the server.
    pub fn start(&mut self) {
        self.session = Some(self.disk.mount(&self.server.dir.join("disk")).expect("a mount"));
        let mut command = self.server.command(Command::new(binary()), &self.server.isolating_flags());
        command.args(&self.joins).env_clear();
        self.server.spawn(command);
    }

    /// Waits until the server is ready or the power fails. Panics if the server exits or times out.
    pub async fn begun(&mut self) -> Began {
        let what = format!("{} to be ready", self.server.name);
        let look = async || {
            if self.server.is_ready().await || self.is_dead() {
                return Ok(());
            }
            let needs_human = !self.server.is_running() && !self.is_dead();
            let log = tail(&self.server.log(), 40);
            assert!(!needs_human, "{} failed to recover: {log}", self.server.name);
            Err(log)
        };
        wait::DEFAULT.every_ms(20).until_ok(&what, look).await;
        if self.is_dead() { Began::Cut } else { Began::Ready }
    }

    /// Cuts the power and kills the server. Only durable data remains for the next start.
    pub fn stop(&mut self) {
        let Some(session) = self.session.take() else { return };
        self.disk.lock().cut_now();
        self.server.process = None;
        unmount(session);
        self.disk.lock().restart();
    }

    pub fn is_dead(&self) -> bool {
        self.disk.lock().is_dead()
    }

    pub fn client(&self) -> Client {
        self.server.client().expect("a kubeconfig")
    }

    /// The number of voters, according to this server.
    pub async fn voters(&self) -> usize {
        self.server.members().await.map_or(0, |(_, voters)| voters.len())
    }
}

impl Drop for Machine {
    /// After a failure, copies the disk to `SKIFF_POWER_KEEP`, if set.
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Ok(keep) = std::env::var("SKIFF_POWER_KEEP")
        {
            let _ = Command::new("cp").arg("-r").arg(&self.server.dir).arg(keep).status(); // best effort
        }
        if let Some(session) = self.session.take() {
            self.server.process = None;
            let _ = session.umount_and_join(); // the test is over, so errors do not matter
        }
    }
}

pub fn unmount(session: BackgroundSession) {
    // The kernel closes files of a killed process a moment later, and a busy file system is not unmounted.
    std::thread::sleep(Duration::from_millis(100));
    match session.umount_and_join() {
        // The kernel had already closed the connection.
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionAborted => (),
        done => done.expect("unmount the disk"),
    }
}
