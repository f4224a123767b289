//! The cgroup file systems, v1 and v2.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::amounts::{PERIOD_US, ResourceConfig};
use skiff_base::mounts;
use skiff_pod::huge_pages;

/// Controllers of cgroup v1.
const CONTROLLERS: &[&str] = &[
    "cpu",
    "cpuacct",
    "memory",
    "pids",
    "cpuset",
    "blkio",
    "devices",
    "freezer",
    "hugetlb",
    "net_cls",
    "net_prio",
    "perf_event",
    "name=systemd",
    "misc",
    "rdma",
];

/// Runtimes create a container's cgroup also in the v2 hierarchy of a hybrid machine, and in named ones such as OpenRC's.
const OTHER: &str = "other";

/// The mounted cgroup hierarchies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hierarchy {
    /// Cgroup v1: mount points by controller. A hierarchy without a known one has the name `other`.
    Split(Vec<(String, PathBuf)>),
    /// Cgroup v2.
    Unified(PathBuf),
}

impl Hierarchy {
    /// Reads the mount table; `None` if no cgroup file system is mounted.
    pub fn detect() -> Option<Self> {
        Self::from_mounts(&mounts::read().ok()?)
    }

    /// A hybrid hierarchy counts as v1.
    fn from_mounts(table: &str) -> Option<Self> {
        let mut split = Vec::new();
        let mut others = Vec::new();
        let mut unified = None;
        for mount in mounts::parse(table) {
            match mount.fs_type {
                "cgroup" if !mount.fs_options.split(',').any(|option| CONTROLLERS.contains(&option)) => {
                    others.push(mount.point);
                }
                "cgroup" => {
                    let controllers = mount.fs_options.split(',').filter(|option| CONTROLLERS.contains(option));
                    split.extend(controllers.map(|controller| (controller.to_owned(), mount.point.clone())));
                }
                "cgroup2" => unified = Some(mount.point),
                _ => (),
            }
        }
        if split.is_empty() {
            return unified.map(Self::Unified);
        }
        split.extend(others.into_iter().chain(unified).map(|point| (OTHER.to_owned(), point)));
        Some(Self::Split(split))
    }

    pub(crate) fn is_unified(&self) -> bool {
        matches!(self, Self::Unified(_))
    }

    /// The directory of a cgroup; `None` if the controller is not mounted.
    pub fn dir(&self, controller: &str, path: &str) -> Option<PathBuf> {
        let mount = match self {
            Self::Split(mounts) => &mounts.iter().find(|(name, _)| name == controller)?.1,
            Self::Unified(mount) => mount,
        };
        Some(mount.join(path.trim_start_matches('/')))
    }

    pub(crate) fn has_controller(&self, controller: &str) -> bool {
        match self {
            Self::Split(mounts) => mounts.iter().any(|(name, _)| name == controller),
            Self::Unified(mount) => fs::read_to_string(mount.join("cgroup.controllers"))
                .is_ok_and(|names| names.split_whitespace().any(|name| name == controller)),
        }
    }

    /// Whether swap accounting is enabled. `own` is the cgroup of this process, since the root has no limit files.
    pub(crate) fn limits_swap(&self, own: &str) -> bool {
        let file = if self.is_unified() { "memory.swap.max" } else { "memory.memsw.limit_in_bytes" };
        self.dir("memory", if self.is_unified() { own } else { "" }).is_some_and(|dir| dir.join(file).exists())
    }

    /// Creates or updates the cgroup at `path`.
    pub fn apply(&self, path: &str, config: &ResourceConfig, page_sizes: &[u64]) -> io::Result<()> {
        if let Self::Unified(mount) = self {
            make(mount, path)?;
        }
        for (controller, file, value) in settings(config, self.is_unified(), page_sizes) {
            let Some(dir) = self.dir(controller, path) else { continue };
            if !self.is_unified() {
                fs::create_dir_all(&dir)?;
            }
            // Other controllers are optional.
            if matches!(controller, "cpu" | "memory") || dir.join(&file).exists() {
                fs::write(dir.join(&file), value)
                    .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", dir.join(&file).display())))?;
            }
        }
        Ok(())
    }

    /// Removes the cgroup at `path` and its children, except those with processes.
    pub fn remove(&self, path: &str) {
        self.all_dirs(path).iter().for_each(|dir| remove_tree(dir));
    }

    /// The directories of a cgroup in every hierarchy.
    pub(super) fn all_dirs(&self, path: &str) -> Vec<PathBuf> {
        let relative = path.trim_start_matches('/');
        match self {
            Self::Unified(mount) => vec![mount.join(relative)],
            Self::Split(mounts) => mounts.iter().map(|(_, mount)| mount.join(relative)).collect(),
        }
    }
}

/// Creates a cgroup v2 directory and its parents, with all controllers enabled for their children.
fn make(mount: &Path, path: &str) -> io::Result<()> {
    let mut dir = mount.to_owned();
    for step in Path::new(path.trim_start_matches('/')) {
        pass_controllers_on(&dir);
        dir.push(step);
        match fs::create_dir(&dir) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => (),
        }
    }
    pass_controllers_on(&dir);
    Ok(())
}

/// Enables all available controllers in `cgroup.subtree_control`. Some may be refused.
fn pass_controllers_on(dir: &Path) {
    let Ok(available) = fs::read_to_string(dir.join("cgroup.controllers")) else { return };
    for controller in available.split_whitespace() {
        let _ = fs::write(dir.join("cgroup.subtree_control"), format!("+{controller}"));
    }
}

/// Removes a cgroup after its children.
fn remove_tree(dir: &Path) {
    let Ok(entries) = fs::read_dir(dir) else { return };
    for entry in entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        remove_tree(&entry.path());
    }
    if let Err(error) = fs::remove_dir(dir) {
        tracing::debug!(dir = %dir.display(), %error, "cannot remove a cgroup");
    }
}

/// Converts `cpu.shares` (2 to 262144) to `cpu.weight` (1 to 10000).
pub fn cpu_weight(shares: i64) -> i64 {
    1 + (shares - 2) * 9999 / 262_142
}

/// Controller, file name and content of each limit.
fn settings(config: &ResourceConfig, is_unified: bool, page_sizes: &[u64]) -> Vec<(&'static str, String, String)> {
    let or = |amount: Option<i64>, unlimited: &str| amount.map_or(unlimited.to_owned(), |amount| amount.to_string());
    let quota = config.cpu_quota_us;
    let mut settings = if is_unified {
        vec![
            ("cpu", "cpu.max".to_owned(), format!("{} {PERIOD_US}", or(quota, "max"))),
            ("memory", "memory.max".into(), or(config.memory_bytes, "max")),
        ]
    } else {
        vec![
            ("cpu", "cpu.cfs_period_us".to_owned(), PERIOD_US.to_string()),
            ("cpu", "cpu.cfs_quota_us".into(), or(quota, "-1")),
            ("memory", "memory.limit_in_bytes".into(), or(config.memory_bytes, "-1")),
        ]
    };
    settings.extend(config.cpu_shares.map(|shares| match is_unified {
        true => ("cpu", "cpu.weight".into(), cpu_weight(shares).to_string()),
        false => ("cpu", "cpu.shares".into(), shares.to_string()),
    }));
    settings.push(("pids", "pids.max".into(), or(config.pids, "max")));
    let (file, unlimited) = if is_unified { ("max", "max") } else { ("limit_in_bytes", "-1") };
    settings.extend(page_sizes.iter().map(|size| {
        let limit = config.huge_pages.as_ref().map(|limits| limits.get(size).copied().unwrap_or_default() as i64);
        ("hugetlb", format!("hugetlb.{}.{file}", huge_pages::kernel_size(*size)), or(limit, unlimited))
    }));
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hybrid_machine_counts_as_version_one_and_has_pods_in_all_its_trees() {
        let hybrid = "1 0 0:1 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,relatime,cpu\n\
                      1 0 0:1 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,relatime,name=systemd\n\
                      1 0 0:1 / /sys/fs/cgroup/openrc rw - cgroup openrc rw,relatime,name=openrc\n\
                      1 0 0:1 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw,relatime\n";
        let found = Hierarchy::from_mounts(hybrid).unwrap();
        let dirs =
            ["cpu", "systemd", "openrc", "unified"].map(|name| PathBuf::from(format!("/sys/fs/cgroup/{name}/pod")));
        assert!(!found.is_unified());
        assert_eq!(found.all_dirs("/pod"), dirs);
        let pure = "1 0 0:1 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw,nosuid\n";
        assert_eq!(Hierarchy::from_mounts(pure), Some(Hierarchy::Unified("/sys/fs/cgroup".into())));
    }

    #[test]
    fn limits_are_written_as_each_version_reads_them() {
        let config = ResourceConfig {
            cpu_shares: Some(1024),
            cpu_quota_us: Some(50_000),
            huge_pages: Some([(2 << 20, 4 << 20)].into()),
            ..ResourceConfig::default()
        };
        let of = |config: &ResourceConfig, is_unified| {
            let settings = settings(config, is_unified, &[2 << 20, 1 << 30]).into_iter();
            settings.map(|(_, file, value)| format!("{file}={value}")).collect::<Vec<_>>()
        };
        assert_eq!(
            of(&config, true),
            [
                "cpu.max=50000 100000",
                "memory.max=max",
                "cpu.weight=39",
                "pids.max=max",
                "hugetlb.2MB.max=4194304",
                "hugetlb.1GB.max=0"
            ]
        );
        assert_eq!(of(&config, false)[1..4], ["cpu.cfs_quota_us=50000", "memory.limit_in_bytes=-1", "cpu.shares=1024"]);
        let unlimited = of(&ResourceConfig::default(), false);
        assert!(unlimited.contains(&"hugetlb.2MB.limit_in_bytes=-1".into()), "{unlimited:?}");
        assert!(!unlimited.iter().any(|line| line.starts_with("cpu.shares")), "{unlimited:?}");
    }

    #[test]
    fn missing_controllers_are_detected() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("cgroup.controllers"), "cpu memory\n").unwrap();
        let split = Hierarchy::from_mounts("1 0 0:1 / /m rw - cgroup cgroup rw,memory").unwrap();
        for hierarchy in [Hierarchy::Unified(dir.path().into()), split] {
            assert!(hierarchy.has_controller("memory") && !hierarchy.has_controller("hugetlb"));
        }
    }
}
