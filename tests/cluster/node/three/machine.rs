//! A server in a network namespace, with its own small disk.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::signal::Signal;
use skiff_client::remote::RemoteBackend;
use skiff_harness::binary;
use skiff_harness::command::run;
use skiff_harness::process::tail;
use skiff_harness::server::Instance;
use skiff_harness::wait::Wait;
use skiff_object::Timestamp;

use super::clock;
use super::lan::Lan;
use crate::admin;

pub const PORT: u16 = 6443;
/// Allows for a debug build on a busy machine.
pub const READY_MAX: Duration = Duration::from_secs(90);
const DISK: &str = "size=300m,mode=0700";
const BALLAST: &str = "ballast";
/// A failing test prints this much of each server's log.
const REPORTED_LINES: usize = 30;

pub struct Machine {
    pub number: usize,
    lan: Lan,
    joins: Vec<String>,
    server: Instance,
}

impl Machine {
    pub fn new(root: &Path, lan: &Lan, number: usize) -> Self {
        let dir = root.join(number.to_string());
        std::fs::create_dir_all(dir.join("disk")).expect("a place to mount at");
        mount(Some("tmpfs"), &dir.join("disk"), Some("tmpfs"), MsFlags::empty(), Some(DISK)).expect("a disk");

        let mut server = Instance::new(&dir, &format!("server-{number}"), PORT);
        server.data_dir = dir.join("disk/data");
        server.host = lan.address(number);
        Self { number, lan: lan.clone(), joins: Vec::new(), server }
    }

    /// Configures the server to join the cluster of `other`.
    pub fn joining(mut self, other: &Self) -> Self {
        self.joins = other.server.join_flags();
        self
    }

    pub fn name(&self) -> String {
        self.server.name.clone()
    }

    pub fn start(&mut self) {
        self.start_with("config.yaml");
    }

    /// Starts the server with a clock offset of `secs`. It blocks on reading its configuration until the offset is set.
    pub async fn start_off(&mut self, secs: i32) {
        let pipe = self.server.dir.join("pipe.yaml");
        let _ = nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU); // it may already exist
        self.start_with("pipe.yaml");
        let open = || File::options().write(true).custom_flags(nix::libc::O_NONBLOCK).open(&pipe).ok();
        let mut other_end = None;
        until("it reads its configuration", async || {
            other_end = open();
            other_end.is_some()
        })
        .await;
        self.set_clock_off(secs);
        drop(other_end);
    }

    fn start_with(&mut self, config: &str) {
        self.server.config = self.server.dir.join(config);
        let mut command = self.server.command(self.lan.command(self.number, binary()), &self.server.isolating_flags());
        command.args(["--advertise-address", &self.server.host, "--bind-address", &self.server.host]).args(&self.joins);
        self.server.spawn(command);
    }

    pub fn signal(&self, signal: Signal) {
        self.server.running().signal(signal);
    }

    /// Offsets the wall clock by `secs`, until the process exits or the offset is set again.
    pub fn set_clock_off(&self, secs: i32) {
        clock::set_off(self.server.running().pid(), secs);
    }

    pub fn kill(&mut self) {
        self.server.kill();
    }

    /// Stops the server gracefully and waits for it to exit.
    pub async fn stop(&mut self) {
        self.signal(Signal::SIGTERM);
        until("it stops", async || !self.server.is_running()).await;
        self.server.process = None;
    }

    pub async fn ready(&self) {
        until("a server is ready", async || self.server.is_ready().await).await;
    }

    /// Leaves no space on its disk.
    pub fn fill_disk(&self) {
        use std::io::Write as _;
        let mut ballast = File::create(self.server.dir.join("disk").join(BALLAST)).expect("a file");
        let zeros = vec![0; 1 << 20];
        while ballast.write_all(&zeros).is_ok() {}
        while ballast.write_all(&zeros[..512]).is_ok() {}
    }

    pub fn free_disk(&self) {
        std::fs::remove_file(self.server.dir.join("disk").join(BALLAST)).expect("a file");
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.server.log()).unwrap_or_default()
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.server.kubeconfig()
    }

    /// A client with the administrator's certificate, and connections of its own.
    pub fn remote(&self) -> Option<RemoteBackend> {
        self.server.remote()
    }

    /// The server's time as reported to joining nodes.
    pub async fn wall_clock(&self) -> Option<Timestamp> {
        let fetching = async {
            let request = http::Request::builder().uri("/v1-skiff/cacerts").body(Default::default()).ok()?;
            let response = self.remote()?.send(admin::ADMIN, request).await.ok()?;
            Timestamp::parse_rfc1123(response.headers().get("date")?.to_str().ok()?)
        };
        tokio::time::timeout(Duration::from_secs(2), fetching).await.ok()?
    }

    /// The leader's number and the voters' names, according to this server.
    pub async fn members(&self) -> Option<(usize, Vec<String>)> {
        let (leader, voters) = self.server.members().await?;
        Some((leader.trim_start_matches("server-").parse().ok()?, voters))
    }

    /// `skiff` with these arguments, as the administrator.
    pub fn administer(&self, args: &[&str]) -> String {
        run(Command::new(binary()).args(args).arg("--kubeconfig").arg(self.kubeconfig()))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("--- {}\n{}", self.name(), tail(&self.server.log(), REPORTED_LINES));
        }

        self.server.process = None;
        let _ = umount2(&self.server.dir.join("disk"), MntFlags::MNT_DETACH); // best-effort cleanup
    }
}

pub async fn until(what: &str, condition: impl AsyncFnMut() -> bool) {
    Wait::secs(READY_MAX.as_secs()).until(what, condition).await;
}
