//! The life of one restic process: start, supervision, verdict and cleanup.
//!
//! A task of its own supervises it, so that it is stopped and its locks are removed after the caller has gone. A thread
//! of its own starts it and waits, because the kernel kills it when that thread ends.

use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::pin::pin;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior};

use crate::cgroup::Cgroup;
use crate::jail::{self, Access, Plan};
use crate::locks;
use crate::output::{Lines, Output};
use crate::relay::{self, Relay, Traffic};
use crate::scratch::Scratch;
use crate::sizing::Sizing;
use crate::{Error, Repository, Shared};
use skiff_base::beneath::Dir;
use skiff_base::clock::SystemClock;
use skiff_base::hex::hex;
use skiff_base::room::{Chore, Shortage, spare_memory_bytes};
use skiff_base::service::Scope;
use skiff_security::random_bytes;
use skiff_volume_api::backups::Progress;

const TICK: Duration = Duration::from_millis(500);
/// From SIGINT to SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// restic's exit code for a snapshot that lacks files.
const INCOMPLETE: i32 = 3;
/// With less free space than this, restic may have failed to cache a pack.
const CACHE_ROOM_BYTES_MIN: u64 = 32 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Backup,
    Restore,
    List,
    Check,
    Manage,
}

pub struct Invocation {
    pub operation: Operation,
    pub arguments: Vec<String>,
    pub dir: Option<Arc<Dir>>,
    pub shared: Option<Arc<Shared>>,
    /// Gets the standard output, which is then not read as messages.
    pub output: Option<io::PipeWriter>,
}

pub struct Finished {
    pub output: Output,
    pub saved_snapshot: Option<String>,
    pub uploaded_bytes: u64,
}

/// Signals the process only while its ID is its own, and kills it when dropped.
struct Control(Arc<Mutex<State>>);

enum State {
    Starting,
    Running(Pid),
    /// Or never to be started.
    Ended,
}

struct Launch {
    command: Command,
    program: std::path::PathBuf,
    name: String,
    repository: Repository,
    invocation: Invocation,
    sizing: Sizing,
    state: Arc<Mutex<State>>,
}

struct Exit {
    status: ExitStatus,
    /// The limit for which the kernel has killed it.
    exceeded_bytes: Option<u64>,
    is_cache_full: bool,
}

struct Stream {
    pipe: pipe::Receiver,
    buffer: Vec<u8>,
    lines: Lines,
    is_open: bool,
}

impl Invocation {
    pub fn new(operation: Operation, arguments: Vec<String>) -> Self {
        Self { operation, arguments, dir: None, shared: None, output: None }
    }

    pub fn on(dir: &Dir, operation: Operation, arguments: Vec<String>) -> Result<Self, Error> {
        let dir = dir.enter("").map_err(Error::io("open the volume"))?;
        Ok(Self { dir: Some(Arc::new(dir)), ..Self::new(operation, arguments) })
    }
}

pub async fn run(
    repository: &Repository,
    invocation: Invocation,
    progress: &(dyn Fn(Progress) + Sync),
) -> Result<Finished, Error> {
    crate::room::wait_for_memory().await?;
    let (reporter, mut reports) = watch::channel(Progress::default());
    let (sender, result) = oneshot::channel();
    let repository = repository.clone();
    #[expect(clippy::disallowed_methods, reason = "ends with the process, which it stops when the caller has gone")]
    Scope::root("restic").spawn("process", async move {
        let _ = sender.send(supervise(repository, invocation, reporter).await);
    });

    while reports.changed().await.is_ok() {
        let report = *reports.borrow_and_update();
        progress(report);
    }
    result.await.unwrap_or_else(|_| Err(Error::Failed("its supervisor has ended".into())))
}

async fn supervise(
    repository: Repository,
    mut invocation: Invocation,
    reporter: watch::Sender<Progress>,
) -> Result<Finished, Error> {
    let program = Scope::blocking(crate::installed).await?.path;
    let secret = hex(&random_bytes::<16>());
    let name = hex(&random_bytes::<16>());
    let (listener, url) = relay::listen(&secret).await.map_err(Error::io("listen on loopback for restic"))?;
    let lock_record = locks::Record::new(&repository.cache_folder(), &repository.id, &name);
    let relay = Relay::new(repository.backend.clone(), &secret, lock_record);

    // If that fails, restic has the same trouble with the destination, and its error is the one to show.
    let orphans = locks::release_orphans(&*repository.backend, repository.cache_folder(), repository.id.clone());
    let _ = tokio::time::timeout(relay::RELEASE_TIMEOUT, orphans).await;

    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let sizing =
        Sizing::new(repository.limits, skiff_base::memory::available_bytes(), cores).within(spare_memory_bytes());
    let (mut stdout, stdout_writer) = Stream::open().map_err(Error::io("make a pipe"))?;
    let (mut stderr, stderr_writer) = Stream::open().map_err(Error::io("make a pipe"))?;
    let mut command = Command::new("/proc/self/exe");
    command.arg0(jail::PROGRAM).args(&invocation.arguments).args(sizing.arguments(invocation.operation));
    command.env_clear().envs(sizing.environment()).env("TZ", "UTC").env("RESTIC_PROGRESS_FPS", "1");
    command.env("RESTIC_REPOSITORY", url).env("RESTIC_PASSWORD", &repository.password);
    // A ^C in skiff's terminal is for skiff.
    command.stdout(invocation.output.take().unwrap_or(stdout_writer)).stderr(stderr_writer).process_group(0);

    let operation = invocation.operation;
    let dir = invocation.dir.clone();
    let since_epoch = Duration::from_nanos(u64::try_from(SystemClock::shared().wall_nanos()).unwrap_or(u64::MAX));
    let started_at = SystemTime::UNIX_EPOCH + since_epoch;
    let password = repository.password.clone();
    let control = Control(Arc::new(Mutex::new(State::Starting)));
    let launch = Launch { command, program, name, repository, invocation, sizing, state: control.0.clone() };
    let exit = Scope::blocking(move || launch.run_to_end());

    let mut output = Output::default();
    let mut interrupted_at: Option<Instant> = None;
    {
        let take = |output: &mut Output, line: &str| {
            let line = hide(&hide(line, &secret), &password);
            output.read(&line, &|path| dir.as_deref().is_some_and(|dir| is_gone(dir, Path::new(path), started_at)));
        };
        let mut served = pin!(relay.clone().serve(listener));
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        while stdout.is_open || stderr.is_open {
            // Errors are read before requests are served, so that no snapshot overtakes them.
            let is_abandoned = tokio::select! {
                biased;
                () = reporter.closed(), if interrupted_at.is_none() => true,
                _ = ticks.tick() => {
                    if let Some(progress) = progress_of(operation, output.progress, &mut relay.traffic()) {
                        reporter.send_replace(progress);
                    }
                    false
                }
                length = stderr.fill(), if stderr.is_open => {
                    stderr.split(length, |line| take(&mut output, line));
                    false
                }
                length = stdout.fill(), if stdout.is_open => {
                    stdout.split(length, |line| take(&mut output, line));
                    false
                }
                never = &mut served => match never {},
            };

            let lacks_files = output.file_error.is_some() && dir.is_some();
            match interrupted_at {
                None if is_abandoned || lacks_files || relay.has_given_up() => {
                    // An interrupted restic may still save what it has read.
                    relay.traffic().refuses_snapshots = true;
                    control.signal(Signal::INT);
                    interrupted_at = Some(Instant::now());
                }
                Some(at) if at.elapsed() >= STOP_TIMEOUT => control.signal(Signal::KILL),
                _ => (),
            }
        }
    }

    let exit = exit.await;
    relay.release_locks().await;
    let exit = exit?;
    let traffic = relay.traffic();
    // A restic that the watchdog or the kernel kills breaks off its upload, which is no failure of the destination.
    let backend_cause = traffic.cause().filter(|_| !exit.is_killed() || interrupted_at.is_some());
    verdict(operation, &exit, &output, backend_cause).map_err(|error| match &traffic.missing_pack {
        Some(pack) => Error::Damaged(format!("the pack {pack} is missing")),
        None => error,
    })?;
    Ok(Finished { output, saved_snapshot: traffic.saved_snapshot.clone(), uploaded_bytes: traffic.uploaded_bytes })
}

fn progress_of(operation: Operation, reported: Option<Progress>, traffic: &mut Traffic) -> Option<Progress> {
    match operation {
        Operation::Backup => reported.map(|read| Progress { bytes_done: traffic.stored_of(read.bytes_done), ..read }),
        // restic 0.14 tells nothing during a restore.
        Operation::Restore => reported.or(Some(Progress { bytes_done: traffic.downloaded_bytes, bytes_total: 0 })),
        Operation::List | Operation::Check | Operation::Manage => reported,
    }
}

fn verdict(operation: Operation, exit: &Exit, output: &Output, backend_cause: Option<String>) -> Result<(), Error> {
    let code = exit.status.code();
    let only_lacks_vanished = operation == Operation::Backup && code == Some(INCOMPLETE) && output.has_vanished_files;
    // The summary follows the last file.
    let only_lacks_labels = code == Some(1) && output.has_refused_labels && output.totals.is_some();
    // restic leaves a snapshot that it cannot load out of a list, and such a pack out of a new index, and succeeds.
    let is_short_list = matches!(operation, Operation::List | Operation::Check) && backend_cause.is_some();
    if (code == Some(0) || only_lacks_vanished || only_lacks_labels) && output.file_error.is_none() && !is_short_list {
        return Ok(());
    }

    if let Some(limit_bytes) = exit.exceeded_bytes {
        return Err(Error::OutOfMemory { limit_bytes });
    }
    if output.is_locked() {
        return Err(Error::Locked);
    }
    if let Some(cause) = backend_cause {
        return Err(Error::Backend(cause));
    }
    Err(match (operation, output.file_error.clone()) {
        (Operation::Backup, Some(error)) => Error::Unreadable(error),
        (Operation::Restore, Some(error)) => Error::Unwritable(error),
        _ if code == Some(jail::FAILED.into()) => Error::Jail(output.text()),
        _ if exit.is_killed() => Error::Killed,
        _ if output.text().is_empty() => Error::Failed(exit.status.to_string()),
        _ => match output.error() {
            // restic reports a tree that it cannot cache as an error of the repository.
            Error::Damaged(_) if exit.is_cache_full => Error::NoRoom(Shortage::Disk),
            error => error,
        },
    })
}

impl Exit {
    fn is_killed(&self) -> bool {
        self.status.signal() == Some(Signal::KILL.as_raw())
    }
}

impl Launch {
    fn run_to_end(self) -> Result<Exit, Error> {
        let Self { mut command, program, name, repository, invocation, sizing, state } = self;
        let chore = crate::room::chore(invocation.operation, &repository.cache_dir);
        let scratch = Scratch::create(&repository.cache_dir, &repository.id, &name);
        let scratch = scratch.map_err(Error::io("prepare the cache of restic"))?;
        let cgroup = Cgroup::create(&name, &sizing, invocation.dir.as_deref());

        let shared = invocation.shared.as_ref().map(|shared| shared.save(&scratch.temporary)).transpose();
        let plan = Plan {
            shared: shared.map_err(Error::io("list the shared files"))?,
            parent_pid: std::process::id(),
            program,
            host_name: format!("skiff-{name}"),
            cgroups: cgroup.paths(),
            cache: match invocation.operation {
                // A check makes a cache of its own, which would stay after a kill.
                Operation::Check => None,
                // restic leaves out a snapshot whose cached file a power cut has damaged, and still succeeds.
                Operation::List => None,
                Operation::Backup | Operation::Restore | Operation::Manage => Some(scratch.cache.clone()),
            },
            temporary: scratch.temporary.clone(),
            volume: match invocation.operation {
                Operation::Backup => Some(Access::Read),
                Operation::Restore => Some(Access::Write),
                Operation::List | Operation::Check | Operation::Manage => None,
            },
        };
        if plan.cache.is_some() {
            scratch.verify_cache();
        }
        let plan = serde_json::to_string(&plan).map_err(io::Error::from).map_err(Error::io("start restic"))?;
        let volume = invocation.dir.map(|dir| dir.as_file().try_clone()).transpose();
        let volume = volume.map_err(Error::io("open the volume"))?;
        command.env(jail::PLAN, plan).stdin(volume.map_or_else(Stdio::null, Stdio::from));

        let status = spawn_and_wait(command, &state, &chore).map_err(Error::io("run restic"))?;
        if let Some(shortage) = chore.shortage().filter(|_| !status.success()) {
            return Err(Error::NoRoom(shortage));
        }
        let exceeded_bytes = cgroup.has_killed_for_memory().then_some(sizing.memory_bytes);
        let is_cache_full = is_full(&scratch.cache);
        // 1 is restic's code for an error without a code of its own; a restore is stopped at its first error.
        // The cache costs only a download.
        if status.code() == Some(1) || (invocation.operation == Operation::Restore && !status.success()) {
            scratch.discard_cache();
        }
        Ok(Exit { status, exceeded_bytes, is_cache_full })
    }
}

fn is_full(cache: &Path) -> bool {
    rustix::fs::statvfs(cache).is_ok_and(|disk| {
        // Btrfs counts no inodes.
        disk.f_bavail.saturating_mul(disk.f_frsize) < CACHE_ROOM_BYTES_MIN || (disk.f_files > 0 && disk.f_favail == 0)
    })
}

fn spawn_and_wait(mut command: Command, state: &Mutex<State>, chore: &Chore) -> io::Result<ExitStatus> {
    let mut starting = state.lock();
    if !matches!(*starting, State::Starting) {
        return Err(io::ErrorKind::Interrupted.into());
    }
    let mut child = command.spawn()?;
    let pid = Pid::from_child(&child);
    *starting = State::Running(pid);
    drop(starting);
    chore.set_process(Some(pid.as_raw_nonzero().get()));
    // It has the pipes' other ends, whose closing tells the supervisor of the exit.
    drop(command);

    // The ID stays taken until nobody signals it any more.
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    while matches!(waitid(WaitId::Pid(pid), options), Err(rustix::io::Errno::INTR)) {}
    *state.lock() = State::Ended;
    chore.set_process(None);
    child.wait()
}

impl Control {
    fn signal(&self, signal: Signal) {
        let mut state = self.0.lock();
        match *state {
            State::Running(pid) => {
                let _ = kill_process(pid, signal);
            }
            State::Starting | State::Ended => *state = State::Ended,
        }
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

impl Stream {
    fn open() -> io::Result<(Self, io::PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        let pipe = pipe::Receiver::from_owned_fd(reader.into())?;
        Ok((Self { pipe, buffer: vec![0; 16 << 10], lines: Lines::default(), is_open: true }, writer))
    }

    /// The number of bytes read, which is 0 at the end. Cancel-safe.
    async fn fill(&mut self) -> usize {
        // Nothing more comes from a broken pipe either.
        self.pipe.read(&mut self.buffer).await.unwrap_or(0)
    }

    fn split(&mut self, length: usize, take: impl FnMut(&str)) {
        self.is_open = length > 0;
        let bytes: &[u8] = if self.is_open { &self.buffer[..length] } else { b"\n" };
        self.lines.push(bytes, take);
    }
}

/// Whether what was at `path` at that time is gone. SQLite has made its next journal before skiff can look.
fn is_gone(dir: &Dir, path: &Path, since: SystemTime) -> bool {
    let Some((parent, name)) = path.parent().zip(path.file_name()) else { return false };
    match dir.enter(parent).and_then(|parent| parent.pin(name)?.metadata()) {
        Ok(found) => found.created().is_ok_and(|created| created >= since),
        Err(error) => matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
    }
}

fn hide(line: &str, secret: &str) -> String {
    if secret.is_empty() { line.to_owned() } else { line.replace(secret, "***") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exit(code: i32) -> Exit {
        Exit { status: ExitStatus::from_raw(code << 8), exceeded_bytes: None, is_cache_full: false }
    }

    fn printed(line: &str) -> Output {
        let mut output = Output::default();
        output.read(line, &|_| true);
        output
    }

    #[test]
    fn a_backup_may_lack_only_files_that_have_vanished() {
        let vanished = printed(r#"{"message_type":"error","error":{},"during":"archival","item":"/data/a"}"#);
        assert!(verdict(Operation::Backup, &exit(INCOMPLETE), &vanished, None).is_ok());
        assert!(verdict(Operation::Backup, &exit(INCOMPLETE), &printed(""), None).is_err());
    }

    #[test]
    fn a_file_is_gone_also_if_a_new_one_has_its_name() {
        let volume = tempfile::tempdir().unwrap();
        let dir = Dir::open(volume.path()).unwrap();
        let journal = Path::new("journal");
        let far_future = SystemTime::UNIX_EPOCH + Duration::from_secs(1 << 40);
        assert!(is_gone(&dir, journal, far_future));

        let has_birth_time = dir.create_file(journal).unwrap().metadata().unwrap().created().is_ok();
        assert_eq!(is_gone(&dir, journal, SystemTime::UNIX_EPOCH), has_birth_time);
        assert!(!is_gone(&dir, journal, far_future));
    }

    #[test]
    fn the_exit_code_0_does_not_hide_errors() {
        let restored = verdict(Operation::Restore, &exit(0), &printed("ignoring error for /data/a: full"), None);
        assert!(matches!(restored, Err(Error::Unwritable(_))));
        assert!(verdict(Operation::List, &exit(0), &printed("[]"), Some("unreachable".into())).is_err());
    }

    #[test]
    fn an_outage_or_a_full_cache_is_not_taken_for_lost_data() {
        let reindexed = verdict(Operation::Check, &exit(0), &printed("done"), Some("unreachable".into()));
        assert!(matches!(reindexed, Err(Error::Backend(_))));

        let complaint = printed("Fatal: repository contains errors");
        let checked = |is_cache_full| verdict(Operation::Manage, &Exit { is_cache_full, ..exit(1) }, &complaint, None);
        assert!(matches!(checked(false), Err(Error::Damaged(_))));
        assert!(matches!(checked(true), Err(Error::NoRoom(Shortage::Disk))));
    }

    #[test]
    fn the_real_cause_is_named() {
        let full = verdict(Operation::Backup, &exit(1), &printed("Fatal: 507"), Some("the disk is full".into()));
        assert!(full.unwrap_err().to_string().ends_with("the disk is full"));

        let killed = Exit { status: ExitStatus::from_raw(9), exceeded_bytes: Some(64 << 20), is_cache_full: false };
        let message = verdict(Operation::Backup, &killed, &printed(""), None).unwrap_err().to_string();
        assert!(message.ends_with("64 MiB: raise --volume-backup-memory-limit"));
    }
}
