//! The cgroup of one restic process, in each hierarchy that lets skiff make one. Without it, only restic's own settings
//! limit it.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::scratch;
use crate::sizing::Sizing;
use skiff_base::beneath::Dir;
use skiff_base::mounts;

const ROOT: &str = "/sys/fs/cgroup";
const PREFIX: &str = "skiff-restic-";
const CPU_PERIOD_MICROS: u64 = 100_000;

/// Nobody may sweep between the creation of a cgroup and its lock.
static CREATION: Mutex<()> = Mutex::new(());

/// Removed when it is dropped, which needs its process to have ended.
pub struct Cgroup(Vec<(PathBuf, File)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hierarchy {
    Unified,
    Memory,
    Cpu,
    Blkio,
}

impl Cgroup {
    pub fn create(name: &str, sizing: &Sizing, volume: Option<&Dir>) -> Self {
        let _turn = CREATION.lock();
        // A kernel without cgroups has no such file.
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let disk = volume.and_then(disk_of);

        let mut made = Vec::new();
        let mut failed = Vec::new();
        for (hierarchy, parent) in parents(&own).into_iter().filter(|(_, parent)| parent.join("cgroup.procs").exists())
        {
            for left in scratch::unlocked(&parent, PREFIX) {
                let _ = fs::remove_dir(left);
            }
            if hierarchy == Hierarchy::Unified {
                // One by one, since the kernel may lack any. A missing one shows below.
                for controller in ["+memory", "+cpu", "+io"] {
                    let _ = fs::write(parent.join("cgroup.subtree_control"), controller);
                }
            }

            let path = parent.join(format!("{PREFIX}{name}"));
            let lock = fs::create_dir(&path).and_then(|()| File::open(&path));
            let settings = settings(hierarchy, sizing, disk.as_deref());
            failed.extend(settings.into_iter().filter(|(file, value)| fs::write(path.join(file), value).is_err()));
            if let Ok(lock) = lock {
                let _ = lock.try_lock_shared();
                made.push((path, lock));
            }
        }

        let limits = sizing.limits;
        let is_wanted =
            limits.memory_bytes.is_some() || limits.cpu_millis.is_some() || limits.io_bytes_per_second.is_some();
        let lacks_disk = limits.io_bytes_per_second.is_some() && volume.is_some() && disk.is_none();
        if is_wanted && (made.is_empty() || !failed.is_empty() || lacks_disk) {
            tracing::warn!(?failed, lacks_disk, "cannot enforce all limits of restic with a cgroup");
        }
        Self(made)
    }

    pub fn paths(&self) -> Vec<PathBuf> {
        self.0.iter().map(|(path, _)| path.clone()).collect()
    }

    pub fn has_killed_for_memory(&self) -> bool {
        let files =
            self.0.iter().flat_map(|(path, _)| ["memory.events", "memory.oom_control"].map(|file| path.join(file)));
        let is_kill = |line: &str| line.strip_prefix("oom_kill ").is_some_and(|count| count != "0");
        files.filter_map(|file| fs::read_to_string(file).ok()).any(|events| events.lines().any(is_kill))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        for (path, _) in &self.0 {
            let _ = fs::remove_dir(path);
        }
    }
}

/// Where new cgroups go, given the text of `/proc/self/cgroup`.
fn parents(own: &str) -> Vec<(Hierarchy, PathBuf)> {
    let mut v1 = Vec::new();
    let mut v2 = Vec::new();
    for line in own.lines() {
        let [_, controllers, group] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        let group = Path::new(group.trim_start_matches('/'));
        // Outside of this cgroup namespace.
        if group.starts_with("..") {
            continue;
        }

        // A cgroup v2 with processes cannot limit children, so restic goes beside skiff: with `DelegateSubgroup`,
        // that is in the delegated unit.
        if controllers.is_empty() {
            v2.push((Hierarchy::Unified, Path::new(ROOT).join(group.parent().unwrap_or(group))));
        }
        for (hierarchy, name) in [(Hierarchy::Memory, "memory"), (Hierarchy::Cpu, "cpu"), (Hierarchy::Blkio, "blkio")] {
            if controllers.split(',').any(|controller| controller == name) {
                v1.push((hierarchy, Path::new(ROOT).join(name).join(group)));
            }
        }
    }
    if v1.is_empty() { v2 } else { v1 }
}

/// Files and their values. The weight of a quarter slows restic only when others want the CPU.
fn settings(hierarchy: Hierarchy, sizing: &Sizing, disk: Option<&str>) -> Vec<(&'static str, String)> {
    let memory = sizing.memory_bytes.to_string();
    // The kernel takes no quota below a millisecond.
    let quota = sizing.limits.cpu_millis.map(|millis| (u64::from(millis) * CPU_PERIOD_MICROS / 1000).max(1000));
    let io = disk.zip(sizing.limits.io_bytes_per_second);

    let mut files = Vec::new();
    match hierarchy {
        Hierarchy::Unified => {
            files.extend([("memory.max", memory), ("cpu.weight", "25".to_owned())]);
            files.extend(quota.map(|quota| ("cpu.max", format!("{quota} {CPU_PERIOD_MICROS}"))));
            files.extend(io.map(|(disk, bytes)| ("io.max", format!("{disk} rbps={bytes} wbps={bytes}"))));
        }
        Hierarchy::Memory => files.push(("memory.limit_in_bytes", memory)),
        Hierarchy::Cpu => {
            files.push(("cpu.shares", "256".to_owned()));
            files.extend(quota.map(|quota| ("cpu.cfs_quota_us", quota.to_string())));
        }
        Hierarchy::Blkio => {
            for file in ["blkio.throttle.read_bps_device", "blkio.throttle.write_bps_device"] {
                files.extend(io.map(|(disk, bytes)| (file, format!("{disk} {bytes}"))));
            }
        }
    }
    files
}

/// `MAJOR:MINOR` of the whole disk below a directory: partitions cannot be throttled.
fn disk_of(dir: &Dir) -> Option<String> {
    let mut device = dir.as_file().metadata().ok()?.dev();
    // btrfs makes up its device numbers.
    if rustix::fs::major(device) == 0 {
        let table = mounts::read().ok()?;
        let mount = mounts::containing(&table, &fs::read_link(dir.handle()).ok()?)?;
        device = fs::metadata(mount.source).ok()?.rdev();
    }

    let block = PathBuf::from(format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device)));
    let file = if block.join("partition").exists() { "../dev" } else { "dev" };
    Some(fs::read_to_string(block.join(file)).ok()?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_volume_api::jobs::Limits;

    #[test]
    fn restic_goes_beside_skiff_in_v2_and_below_it_in_v1() {
        let unit = PathBuf::from("/sys/fs/cgroup/system.slice/skiff.service");
        assert_eq!(parents("0::/system.slice/skiff.service/skiff\n"), [(Hierarchy::Unified, unit)]);
        assert_eq!(parents("0::/\n"), [(Hierarchy::Unified, PathBuf::from(ROOT))]);
        assert_eq!(
            parents("3:cpu,cpuacct:/a\n2:cpuset:/\n0::/a\n"),
            [(Hierarchy::Cpu, PathBuf::from("/sys/fs/cgroup/cpu/a"))]
        );
    }

    #[test]
    fn limits_become_the_files_of_v2() {
        let limits =
            Limits { memory_bytes: Some(9), cpu_millis: Some(500), io_bytes_per_second: Some(7), ..Limits::default() };
        let files = settings(Hierarchy::Unified, &Sizing::new(limits, 0, 1), Some("8:0"));
        assert_eq!(
            Vec::from_iter(files.iter().map(|(file, value)| format!("{file}={value}"))),
            ["memory.max=9", "cpu.weight=25", "cpu.max=50000 100000", "io.max=8:0 rbps=7 wbps=7"]
        );
    }
}
