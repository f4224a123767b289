//! The memory of skiff and of its runtime.
//!
//! They share a cgroup, which may be the root, so their processes are read one by one. That walks page tables: call it
//! only for a request, and on a thread that may block.

use std::fs;
use std::path::Path;

use skiff_base::process_stat::ProcessStat;

/// Of a set of processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Memory {
    /// The proportional set size, in which code that the processes share counts once.
    pub working_set_bytes: u64,
    /// Anonymous memory.
    pub rss_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SystemUse {
    /// skiff, with the children that run its binary.
    pub kubelet: Memory,
    /// containerd and its shims.
    pub runtime: Memory,
}

/// What tells this node's processes from those of another instance on the machine.
pub(crate) struct Owners<'a> {
    pub skiff_pid: u32,
    pub containerd_pid: Option<i32>,
    pub containerd_socket: &'a Path,
}

/// A process that ends meanwhile counts as nothing.
pub(crate) fn read(proc: &Path, owners: &Owners<'_>) -> SystemUse {
    let skiff = owners.skiff_pid.to_string();
    let containerd = owners.containerd_pid.map(|pid| pid.to_string());
    let binary = fs::read_link(proc.join(&skiff).join("exe")).ok();

    let mut used = SystemUse::default();
    for entry in fs::read_dir(proc).into_iter().flatten().flatten() {
        let process = entry.path();
        let Ok(stat) = ProcessStat::read(&process) else { continue };

        // By the folder's name, since `self` is a second way to the same process.
        let pid = entry.file_name().to_string_lossy().into_owned();
        let is_child = u32::try_from(stat.parent) == Ok(owners.skiff_pid);
        let is_shim = stat.name == "containerd-shim" && serves(&process, owners.containerd_socket);

        if is_shim || containerd.as_ref() == Some(&pid) {
            used.runtime.add_process(&process);
        } else if pid == skiff || (is_child && fs::read_link(process.join("exe")).ok() == binary) {
            used.kubelet.add_process(&process);
        }
    }
    used
}

fn serves(shim: &Path, socket: &Path) -> bool {
    let command = fs::read_to_string(shim.join("cmdline"));
    command.is_ok_and(|command| command.split('\0').any(|word| Path::new(word) == socket))
}

impl Memory {
    fn add_process(&mut self, process: &Path) {
        let Ok(table) = fs::read_to_string(process.join("smaps_rollup")) else { return };
        self.working_set_bytes += bytes_of(&table, "Pss:").unwrap_or(0);
        self.rss_bytes += bytes_of(&table, "Anonymous:").unwrap_or(0);
    }
}

fn bytes_of(table: &str, field: &str) -> Option<u64> {
    let amount = table.lines().find_map(|line| line.strip_prefix(field))?;
    Some(amount.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_processes_of_this_node_are_counted() {
        let proc = tempfile::tempdir().unwrap();
        let processes = [
            ("10", 1, "skiff", ""),
            ("self", 1, "skiff", ""),
            ("11", 10, "skiff", ""),
            ("12", 10, "nft", ""),
            ("13", 1, "skiff", ""),
            ("20", 10, "containerd", ""),
            ("21", 1, "containerd-shim", "/own.sock"),
            ("22", 1, "containerd-shim", "/own.sock"),
            ("23", 1, "containerd-shim", "/other.sock"),
        ];
        for (pid, parent, name, socket) in processes {
            let dir = proc.path().join(pid);
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join("stat"), format!("{pid} ({name}) S {parent} 0")).unwrap();
            fs::write(dir.join("cmdline"), [name, "-address", socket].join("\0")).unwrap();
            fs::write(dir.join("smaps_rollup"), "Rss:  9 kB\nPss:  3 kB\nAnonymous:  1 kB\n").unwrap();
            std::os::unix::fs::symlink(format!("/bin/{name}"), dir.join("exe")).unwrap();
        }

        let owners = Owners { skiff_pid: 10, containerd_pid: Some(20), containerd_socket: Path::new("/own.sock") };
        let of = |processes: u64| Memory { working_set_bytes: processes * 3072, rss_bytes: processes * 1024 };
        assert_eq!(read(proc.path(), &owners), SystemUse { kubelet: of(2), runtime: of(3) });
    }
}
