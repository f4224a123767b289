//! The child process that kills a greedy pod while the rest of the node may be stalled. See
//! `docs/development/design/pressure.md`.
//!
//! Its code and data are locked in memory, and it needs only the kernel's files. It reads [`Orders`] from its standard
//! input and writes [`Report`]s to its standard output, each as a line of JSON. It ends with its input.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getppid};
use serde::{Deserialize, Serialize};

use super::choice::{Alarm, Judge, Resident, Shortage, Stall, StallMeter, Suspects, Thresholds, Verdict};
use super::release::release_memory;
use super::triggers::{CGROUP_PRESSURE, MACHINE_PRESSURE, Trigger, total_stall};
use super::victim::{Victim, measure, room_of};
use crate::cgroups::tree::{kill_all_in, processes_in};
use crate::evict::own_work::SETTLE;
use crate::node::facts::meminfo;
use skiff_base::process_stat::ProcessStat;

/// The name by which the executable is called.
pub const PROGRAM: &str = "skiff-watchdog";
const LOOK_PERIOD: Duration = Duration::from_millis(200);
/// For so long after a trigger, the watchdog goes on looking. A trigger for stalls fires only every 2 s.
const ALERT_TIME: Duration = Duration::from_secs(5);
/// A runaway is less urgent, and the stall in which the watchdog looks for one may last.
const RUNAWAY_LOOK_PERIOD: Duration = Duration::from_secs(1);
const NICENESS: i32 = -20;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Orders {
    pub thresholds: Thresholds,
    /// The memory cgroup of all pods.
    pub pods_dir: Option<PathBuf>,
    pub residents: Vec<Resident>,
    /// skiff's own work, each with its process if it has one.
    pub chores: Vec<Option<i32>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    Killed(Victim),
    /// skiff's own work has to stop, or a pod is killed next.
    Crowded,
    /// The watchdog works, but lacks something.
    Hindered(String),
    Failed(String),
}

struct Watchdog {
    orders: Orders,
    judge: Judge,
    stalls: Stalls,
    next_runaway_look: Duration,
    /// When skiff's own work was last told to stop.
    crowded_at: Option<Duration>,
}

#[derive(Default)]
struct Stalls {
    machine: StallMeter,
    pods: StallMeter,
}

/// The watchdog's process.
pub fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    send(&mut io::stdout(), &Report::Failed(error.to_string()));
    ExitCode::FAILURE
}

fn run() -> io::Result<()> {
    let mut input = BufReader::new(File::from(io::stdin().as_fd().try_clone_to_owned()?));
    let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let Some(orders) = receive(&mut input)? else { return Ok(()) };

    let triggers = Trigger::open_all(orders.pods_dir.as_deref());
    if triggers.is_empty() {
        send(&mut output, &Report::Hindered("the kernel does not announce memory pressure".into()));
    }

    // It works without its name and its priority, and with the code of its start.
    let _ = nix::sys::prctl::set_name(c"skiff-watchdog");
    let unmapped = skiff_runtime::startup_code::unmap_own();
    let _ = rustix::process::setpriority_process(None, NICENESS);
    if let Err(error) = lock_memory() {
        send(&mut output, &Report::Hindered(format!("its memory cannot be locked: {error}")));
    }
    let mut watchdog = Watchdog {
        orders,
        judge: Judge::default(),
        stalls: Stalls::default(),
        next_runaway_look: Duration::ZERO,
        crowded_at: None,
    };
    watchdog.rehearse(input.get_ref())?;
    drop(unmapped);

    let started = Instant::now();
    let mut alert_until = ALERT_TIME;
    loop {
        let is_alert = started.elapsed() < alert_until;
        if is_alert {
            watchdog.look(&mut output, started.elapsed());
            // A flood of events must not keep it busy.
            std::thread::sleep(LOOK_PERIOD);
        }

        let timeout = if is_alert { PollTimeout::ZERO } else { PollTimeout::NONE };
        let (mut has_input, has_fired) = wait(input.get_ref(), &triggers, timeout)?;
        if has_fired {
            alert_until = started.elapsed() + ALERT_TIME;
        }
        while has_input {
            let Some(orders) = receive(&mut input)? else { return Ok(()) };
            watchdog.orders = orders;
            has_input = !input.buffer().is_empty();
        }
    }
}

impl Watchdog {
    fn look(&mut self, output: &mut File, now: Duration) {
        match self.orders.alarm(&mut self.stalls, now) {
            None => return,
            Some(Alarm::Early | Alarm::Short(_, Suspects::Runaway)) if now < self.next_runaway_look => return,
            Some(_) => self.next_runaway_look = now + RUNAWAY_LOOK_PERIOD,
        }
        let pods = measure(&self.orders.residents);
        // The kernel may have killed the greedy pod while the others were measured.
        let Some(Alarm::Short(shortage, suspects)) = self.orders.alarm(&mut self.stalls, now) else {
            return self.judge.note_sizes(&pods, now);
        };

        let index = match self.judge.decide(shortage, suspects, &pods, now) {
            Verdict::Evict(_) if self.orders.stop_chores(&mut self.crowded_at, output, now) => {
                self.stalls = Stalls::default();
                return;
            }
            // Before the kill, so that the pod's worker knows the reason when it sees the exits.
            Verdict::Evict(index) => {
                send(output, &Report::Killed(Victim::of(&pods[index], shortage)));
                index
            }
            Verdict::Finish(index) => index,
            Verdict::Wait | Verdict::NoSuspect => return,
        };
        let resident = &mut self.orders.residents[index];
        resident.is_evicted = true;
        if let Some(dir) = &resident.dir {
            kill_all_in(dir);
            processes_in([dir.clone()]).into_iter().for_each(release_memory);
        }

        // The stall that is on record was this pod's doing.
        self.stalls = Stalls::default();
    }

    /// Runs the code of an eviction without its effects, since a page is locked only once it is used.
    fn rehearse(&self, input: &File) -> io::Result<()> {
        std::thread::sleep(Instant::now().elapsed());
        wait(input, &[], PollTimeout::ZERO)?;

        let pods_dir = self.orders.pods_dir.clone();
        let all_pods = Resident {
            uid: String::new(),
            dir: pods_dir.clone(),
            volumes: vec!["/dev".into()],
            priority: 0,
            requested_bytes: 0,
            is_evicted: true,
        };
        let residents = vec![Resident { is_evicted: false, ..all_pods.clone() }, all_pods];
        // skiff is not its own child, and so is not killed.
        let chores = vec![Some(getppid().as_raw())];
        let line =
            serde_json::to_string(&Orders { thresholds: self.orders.thresholds, pods_dir, residents, chores })? + "\n";
        let orders = receive(&mut line.as_bytes())?.ok_or(io::ErrorKind::InvalidData)?;

        std::hint::black_box(orders.alarm(&mut Stalls::default(), Duration::ZERO));
        let pods = measure(&orders.residents);
        let shortage = Shortage { available_bytes: 0, threshold_bytes: u64::MAX };
        for pods in [&pods[..1], &pods] {
            std::hint::black_box(Judge::default().decide(shortage, Suspects::Runaway, pods, Duration::ZERO));
        }

        let mut nowhere = OpenOptions::new().write(true).open("/dev/null")?;
        send(&mut nowhere, &Report::Killed(Victim::of(&pods[0], shortage)));
        orders.kill_chores(&mut nowhere);
        kill_all_in(Path::new("/dev/null"));
        release_memory(std::process::id().cast_signed());
        Ok(())
    }
}

impl Orders {
    /// Returns whether pods are spared for now, because skiff's own work is giving back its memory.
    fn stop_chores(&self, crowded_at: &mut Option<Duration>, output: &mut File, now: Duration) -> bool {
        let since = crowded_at.map(|at| now.saturating_sub(at));
        // A killed process gives back its memory at once, the runtime does not.
        let pause = if self.chores.contains(&None) { SETTLE } else { 2 * LOOK_PERIOD };
        if since.is_some_and(|since| since < pause) {
            return true;
        }

        // That work is outside of the pods' cgroup.
        let Thresholds { hard_bytes, code_bytes, .. } = self.thresholds;
        let helps = meminfo("MemAvailable").is_some_and(|kib| kib * 1024 < hard_bytes.saturating_add(code_bytes));
        if self.chores.is_empty() || !helps {
            return false;
        }
        self.kill_chores(output);

        // A stalled skiff cannot stop an image, and must not hold up a kill again and again.
        let is_first = since.is_none_or(|since| since >= ALERT_TIME);
        if is_first {
            *crowded_at = Some(now);
        }
        is_first
    }

    fn kill_chores(&self, output: &mut File) {
        send(output, &Report::Crowded);
        for &pid in self.chores.iter().flatten() {
            // The orders may be older than the end of the process, and its ID be that of another one.
            let stat = ProcessStat::read(&Path::new("/proc").join(pid.to_string()));
            if stat.is_ok_and(|stat| stat.parent == getppid().as_raw())
                && kill(Pid::from_raw(pid), Signal::SIGKILL).is_ok()
            {
                release_memory(pid);
            }
        }
    }

    fn alarm(&self, stalls: &mut Stalls, now: Duration) -> Option<Alarm> {
        let available_bytes = meminfo("MemAvailable").map(|kib| kib * 1024);
        let stall = read_stall(Path::new(MACHINE_PRESSURE), &mut stalls.machine, now);
        let of_machine = available_bytes.and_then(|bytes| self.thresholds.of_machine(bytes, stall));
        let of_pods = self.pods_dir.as_ref().and_then(|dir| {
            let room = room_of(dir, &self.residents)?;
            self.thresholds.of_pods(room, read_stall(&dir.join(CGROUP_PRESSURE), &mut stalls.pods, now))
        });

        match of_machine.or(of_pods) {
            Some(shortage) => Some(Alarm::Short(shortage, Suspects::Greedy)),
            None => self.thresholds.for_runaways(available_bytes?, stall),
        }
    }
}

/// A kernel without pressure stall information never shows a stall.
fn read_stall(path: &Path, meter: &mut StallMeter, now: Duration) -> Stall {
    total_stall(path).map_or(Stall::None, |total| meter.observe(total, now))
}

pub(crate) fn lock_memory() -> nix::Result<()> {
    // Without `MCL_ONFAULT`, the whole executable would be read and locked.
    let on_fault = MlockAllFlags::from_bits_retain(nix::libc::MCL_ONFAULT);
    mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE | on_fault)
}

/// Returns whether the input is readable, and whether a trigger has fired.
fn wait(input: &File, triggers: &[Trigger], timeout: PollTimeout) -> io::Result<(bool, bool)> {
    let mut files = vec![PollFd::new(input.as_fd(), PollFlags::POLLIN)];
    files.extend(triggers.iter().map(Trigger::poll_fd));
    match poll(&mut files, timeout) {
        Err(Errno::EINTR) => return Ok((false, false)),
        polled => polled?,
    };

    let is_ready = |file: &PollFd| file.any().unwrap_or(true);
    let mut has_fired = false;
    for (trigger, _) in triggers.iter().zip(&files[1..]).filter(|(_, file)| is_ready(file)) {
        trigger.rearm()?;
        has_fired = true;
    }
    Ok((is_ready(&files[0]), has_fired))
}

/// `None` when skiff has ended.
fn receive(input: &mut impl BufRead) -> io::Result<Option<Orders>> {
    let mut line = String::new();
    input.read_line(&mut line)?;
    Ok(line.ends_with('\n').then(|| serde_json::from_str(&line)).transpose()?)
}

/// A report that cannot be sent must not prevent a kill.
fn send(output: &mut impl Write, report: &Report) {
    if let Ok(mut line) = serde_json::to_vec(report) {
        line.push(b'\n');
        let _ = output.write_all(&line);
    }
}
