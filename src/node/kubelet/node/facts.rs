//! Capacity and system information of this machine.

use std::fs;
use std::path::Path;

use skiff_base::platform::boot_id;
use skiff_object::StringMap;
use skiff_object::Tree;
use skiff_object::tree::json;
use skiff_pod::huge_pages::HugePages;

const PID_MAX: &str = "/proc/sys/kernel/pid_max";
const THREADS_MAX: &str = "/proc/sys/kernel/threads-max";

#[derive(Clone, Debug)]
pub struct Facts {
    pub cpus: u64,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    /// Maximum number of PIDs.
    pub pids: u64,
    pub pods_max: u32,
    pub huge_pages: Vec<HugePages>,
}

fn pids_max() -> Option<u64> {
    [PID_MAX, THREADS_MAX].iter().filter_map(|path| fs::read_to_string(path).ok()?.trim().parse().ok()).min()
}

/// Returns a limit of processes that databases stay below, and with which one pod leaves half of a small machine's.
pub fn default_pod_pids_max() -> i64 {
    const LIMIT: u64 = 16_384;
    pids_max().map_or(LIMIT, |all| LIMIT.min(all / 2)) as i64
}

impl Facts {
    /// Reads the capacity; unreadable values are 0.
    pub fn read(data_dir: &Path, pods_max: u32) -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
        let memory_bytes = meminfo("MemTotal").unwrap_or_default() * 1024;
        let disk = rustix::fs::statvfs(data_dir).ok();
        let disk_bytes = disk.map_or(0, |disk| disk.f_blocks * disk.f_frsize);
        let pids = pids_max().unwrap_or_default();
        Self { cpus, memory_bytes, disk_bytes, pids, pods_max, huge_pages: HugePages::read() }
    }

    pub fn capacity(&self) -> StringMap {
        let mut amounts = StringMap::from([
            ("cpu", self.cpus.to_string()),
            ("memory", format!("{}Ki", self.memory_bytes / 1024)),
            ("ephemeral-storage", format!("{}Ki", self.disk_bytes / 1024)),
            ("pods", self.pods_max.to_string()),
        ]);
        for pages in &self.huge_pages {
            amounts.insert(pages.resource(), pages.amount());
        }
        amounts
    }
}

/// Whether the kernel enforces AppArmor profiles.
pub fn has_apparmor() -> bool {
    fs::read_to_string("/sys/module/apparmor/parameters/enabled").is_ok_and(|text| text.starts_with('Y'))
}

/// Reads a field of `/proc/meminfo`, in KiB.
pub fn meminfo(field: &str) -> Option<u64> {
    let table = fs::read_to_string("/proc/meminfo").ok()?;
    let line = table.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    line.split_whitespace().next()?.parse().ok()
}

/// The number of threads on this machine.
pub fn threads() -> Option<u64> {
    fs::read_to_string("/proc/loadavg").ok()?.split_whitespace().nth(3)?.split_once('/')?.1.parse().ok()
}

/// `nodeInfo` in the node's status.
pub fn node_info(runtime: &str, version: &str) -> Tree {
    let machine_id = first_line(&["/etc/machine-id", "/var/lib/dbus/machine-id"]);
    let uuid = first_line(&["/sys/class/dmi/id/product_uuid", "/etc/machine-id"]);
    let mut info = json!({
        "machineID": machine_id,
        "systemUUID": uuid,
        "bootID": boot_id(),
        "kernelVersion": first_line(&["/proc/sys/kernel/osrelease"]),
        "osImage": os_name(),
        "containerRuntimeVersion": runtime,
        "kubeletVersion": version,
        "kubeProxyVersion": "",
        "operatingSystem": "linux",
        "architecture": skiff_base::platform::arch(),
    });
    if let Some(swap) = meminfo("SwapTotal").filter(|kib| *kib > 0) {
        info["swap"] = json!({ "capacity": swap * 1024 });
    }
    info
}

/// The content of the first readable file.
fn first_line(paths: &[&str]) -> String {
    let found = paths.iter().find_map(|path| fs::read_to_string(path).ok());
    found.map(|text| text.trim().to_owned()).unwrap_or_default()
}

fn os_name() -> String {
    let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
    let pretty = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    pretty.map_or("Linux".into(), |name| name.trim_matches('"').to_owned())
}
