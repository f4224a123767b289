//! The processes of this machine, as `/proc` shows them.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::unistd::Pid;

use super::layout::{entries, file_name};
use skiff_base::process_stat::ProcessStat;
use skiff_config::host::PROCESS_LOCK;

const POLL_PERIOD: Duration = Duration::from_millis(50);

pub fn all() -> Vec<Pid> {
    entries(Path::new("/proc")).iter().filter_map(|dir| file_name(dir).parse().ok()).map(Pid::from_raw).collect()
}

/// Empty for a process that has ended, also if nobody has reaped it.
pub fn arguments(pid: Pid) -> Vec<String> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&line).split_terminator('\0').map(str::to_owned).collect()
}

/// One line for each hierarchy. Empty for a process that has ended.
pub fn cgroups(pid: Pid) -> String {
    fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default()
}

/// The directory whose lock the process has open, if this process sees the same file there.
pub fn data_dir_of(pid: Pid) -> Option<PathBuf> {
    let identity = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    entries(Path::new(&format!("/proc/{pid}/fd"))).iter().find_map(|descriptor| {
        let file = fs::read_link(descriptor).ok().filter(|file| file.ends_with(PROCESS_LOCK))?;
        (identity(&file) == identity(descriptor)).then(|| file.parent().map(PathBuf::from))?
    })
}

/// The value with which the process was started.
pub fn variable(pid: Pid, name: &str) -> Option<String> {
    let all = fs::read(format!("/proc/{pid}/environ")).ok()?;
    String::from_utf8_lossy(&all).split('\0').find_map(|it| Some(it.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
}

/// `roots` and all their descendants.
pub fn with_descendants(roots: impl IntoIterator<Item = Pid>) -> BTreeSet<Pid> {
    let parents: Vec<(Pid, Pid)> = all().into_iter().filter_map(|pid| Some((pid, parent_of(pid)?))).collect();
    let mut found: BTreeSet<Pid> = roots.into_iter().collect();
    loop {
        let children = parents.iter().filter(|(pid, parent)| found.contains(parent) && !found.contains(pid));
        let children: Vec<Pid> = children.map(|(pid, _)| *pid).collect();
        if children.is_empty() {
            return found;
        }
        found.extend(children);
    }
}

fn parent_of(pid: Pid) -> Option<Pid> {
    let stat = ProcessStat::read(Path::new(&format!("/proc/{pid}"))).ok()?;
    Some(Pid::from_raw(stat.parent))
}

/// Returns whether the condition became true in time.
pub fn wait_until(deadline: Instant, mut is_done: impl FnMut() -> bool) -> bool {
    while !is_done() {
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(POLL_PERIOD);
    }
    true
}
