//! A child process as its parent sees it: started, found again, retired, ended.
//!
//! Each child listens on a control socket named `PROGRAM.PID.BUILD`. Only root can rename it, so the name is what the next
//! parent believes, not what the child says.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use ring::digest::{SHA256, digest};
use rustix::net::{self, AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use super::Kind;
use super::channel::{self, Frame, Message, Receiver, Sender};
use super::runtime::QUIET;
use skiff_base::hex::hex;

/// The running executable, also after an upgrade has replaced its file.
const EXECUTABLE: &str = "/proc/self/exe";
/// In place of the build, for a child that has been told to drain.
const RETIRED: &str = "retired";
/// For a child to read what it is sent, or to answer. It may be translating a large table on a slow machine.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Process {
    dir: PathBuf,
    name: Name,
    sender: Sender,
    pub receiver: Receiver,
    /// If this process has started it.
    child: Option<Child>,
}

#[derive(Clone)]
struct Name {
    program: String,
    /// Zero until it is known.
    pid: i32,
    build: String,
}

/// Identifies this executable together with the argument of its children.
pub fn build_id(argument: &str) -> io::Result<String> {
    let file = fs::metadata(EXECUTABLE)?;
    let identity = format!("{:?} {argument}", (file.dev(), file.ino(), file.size(), file.mtime(), file.mtime_nsec()));
    Ok(hex(&digest(&SHA256, identity.as_bytes()).as_ref()[..8]))
}

impl Name {
    fn parse(text: &str) -> Option<Self> {
        let [program, pid, build] = text.split('.').collect::<Vec<_>>()[..] else { return None };
        Some(Self { program: program.into(), pid: pid.parse().ok().filter(|pid| *pid >= 0)?, build: build.into() })
    }

    fn path_in(&self, dir: &Path) -> PathBuf {
        dir.join(format!("{}.{}.{}", self.program, self.pid, self.build))
    }
}

impl Process {
    /// Connects to the children in `dir` whose program starts with `program`, and removes the sockets of dead ones.
    pub fn find_all(dir: &Path, program: &str) -> Vec<Self> {
        // The directory is missing before the first child.
        let files = fs::read_dir(dir).into_iter().flatten().flatten();
        let names = files.filter_map(|file| Name::parse(file.file_name().to_str()?));

        let mut found = Vec::new();
        for name in names.filter(|name| name.program.starts_with(program)) {
            let path = name.path_in(dir);
            match Self::connect(dir, name) {
                Ok(process) => found.push(process),
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => _ = fs::remove_file(path),
                Err(error) => tracing::warn!(%error, path = %path.display(), "cannot reach a child process"),
            }
        }
        found
    }

    pub fn start(dir: &Path, kind: &Kind, argument: &str, build: &str, is_quiet: bool) -> io::Result<Self> {
        skiff_base::fs::private_dir(dir).map_err(|error| error.into_parts().2)?;
        let name = Name { program: kind.program.into(), pid: 0, build: build.into() };
        let _ = fs::remove_file(name.path_in(dir)); // left by a start that failed
        let control = UnixListener::bind(name.path_in(dir))?;
        let mut process = Self::connect(dir, name)?;

        let mut command = Command::new(EXECUTABLE);
        command.arg0(kind.program).arg(argument).args(is_quiet.then_some(QUIET));
        // The environment has tokens. The variable is for the training of profile-guided builds.
        command.env_clear().envs(std::env::vars_os().filter(|(name, _)| name == "LLVM_PROFILE_FILE"));
        // In a group of its own, it does not get the Ctrl-C of its parent.
        command.stdin(OwnedFd::from(control)).stdout(Stdio::null()).process_group(0);
        let child = command.spawn()?;

        let pid = child.id().and_then(|pid| pid.try_into().ok()).unwrap_or(0);
        process.child = Some(child);
        process.rename(Name { pid, ..process.name.clone() })?;
        Ok(process)
    }

    fn connect(dir: &Path, name: Name) -> io::Result<Self> {
        // Without blocking, which a stopped child with a full backlog would cause.
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
        net::connect(&socket, &SocketAddrUnix::new(name.path_in(dir))?)?;
        let (sender, receiver) = channel::split(UnixStream::from(socket).try_into()?);
        Ok(Self { dir: dir.into(), name, sender, receiver, child: None })
    }

    pub fn pid(&self) -> i32 {
        self.name.pid
    }

    pub fn is_of(&self, kind: &Kind) -> bool {
        self.name.program == kind.program
    }

    pub(crate) fn has_build(&self, build: &str) -> bool {
        self.name.build == build && self.name.pid != 0
    }

    pub fn is_retired(&self) -> bool {
        self.name.build == RETIRED
    }

    pub async fn send(&mut self, frame: impl Into<Frame>) -> io::Result<()> {
        tokio::time::timeout(RESPONSE_TIMEOUT, self.sender.send(frame.into())).await?
    }

    /// Tells the child to drain, and waits until it has ended.
    pub async fn retire(&mut self) -> io::Error {
        let told = async {
            // In this order, no later parent adopts a child that drains.
            self.rename(Name { build: RETIRED.into(), ..self.name.clone() })?;
            self.send(Message::Drain).await
        };
        if let Err(error) = told.await {
            return error;
        }
        loop {
            if let Err(error) = self.receiver.receive().await {
                return error;
            }
        }
    }

    /// Asks the child to end within seconds.
    pub fn terminate(self) {
        tracing::info!(program = self.name.program, pid = self.pid(), "ending a child process that is disabled");
        self.signal(Signal::TERM);
    }

    /// Cleans up after the connection has failed with `error`. Returns what has happened to the child.
    pub(crate) async fn bury(&mut self, error: &io::Error) -> String {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        let has_hung_up = matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof);
        let _ = fs::remove_file(self.name.path_in(&self.dir)); // otherwise the next parent removes it

        let status = match &mut self.child {
            Some(child) if has_hung_up => tokio::time::timeout(EXIT_TIMEOUT, child.wait()).await.ok(),
            // Somebody else reaps an adopted child, so its process ID may already be in use again.
            None if has_hung_up => return "it has ended".into(),
            _ => None,
        };
        if let Some(Ok(status)) = status {
            return status.to_string();
        }
        self.signal(Signal::KILL);
        format!("it was killed: {error}")
    }

    fn signal(&self, signal: Signal) {
        // Fails only if it has ended.
        let _ = Pid::from_raw(self.name.pid).map(|pid| kill_process(pid, signal));
    }

    fn rename(&mut self, name: Name) -> io::Result<()> {
        fs::rename(self.name.path_in(&self.dir), name.path_in(&self.dir))?;
        self.name = name;
        Ok(())
    }
}
