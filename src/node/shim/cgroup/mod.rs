//! Finds the cgroup of a container below `/sys/fs/cgroup`, where the OCI runtimes expect the hierarchies too.

mod oom;
mod stats;

use std::fs;
use std::path::{Path, PathBuf};

use containerd_shim_protos::protobuf::MessageField;
use containerd_shim_protos::protobuf::well_known_types::any::Any;

use crate::error::{Doing, Error, Result};
use crate::wire;
pub use oom::OomKills;

const ROOT: &str = "/sys/fs/cgroup";
const CONTROLLERS_V1: [&str; 5] = ["memory", "cpu", "cpuacct", "pids", "blkio"];

#[derive(Debug, PartialEq)]
pub enum Cgroup {
    /// The directory of each controller. Hybrid machines count as this.
    V1(Vec<(&'static str, PathBuf)>),
    V2(PathBuf),
}

impl Cgroup {
    pub fn of(pid: u32) -> Result<Cgroup> {
        let membership = fs::read_to_string(format!("/proc/{pid}/cgroup")).doing("read the container's cgroup")?;
        let cgroup =
            if is_unified() { locate_v2(&membership, Path::exists) } else { locate_v1(&membership, Path::exists) };
        cgroup.ok_or_else(|| Error::NotFound("the container has no cgroup of its own".into()))
    }

    /// `None` if the cgroup is gone.
    pub fn stats(&self) -> Option<MessageField<Any>> {
        let read = |name: &str| self.file(name).and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default();
        let stats = match self {
            Cgroup::V1(_) => wire::pack("io.containerd.cgroups.v1", &stats::v1(&read)),
            Cgroup::V2(_) => wire::pack("io.containerd.cgroups.v2", &stats::v2(&read)),
        };
        // Afterwards, so that a removal in between does not pass for a usage of zero.
        let exists = match self {
            Cgroup::V1(directories) => directories.iter().all(|(_, directory)| directory.exists()),
            Cgroup::V2(directory) => directory.exists(),
        };
        exists.then_some(stats)
    }

    /// The name of a file begins with its controller.
    fn file(&self, name: &str) -> Option<PathBuf> {
        match self {
            Cgroup::V1(directories) => {
                let controller = name.split('.').next()?;
                directories.iter().find(|(known, _)| *known == controller).map(|(_, directory)| directory.join(name))
            }
            Cgroup::V2(directory) => Some(directory.join(name)),
        }
    }
}

/// Moves this process into an existing cgroup, in each hierarchy that has it.
pub fn enter(cgroup: &str) -> Result<()> {
    let hierarchies = match is_unified() {
        true => vec![PathBuf::from(ROOT)],
        false => fs::read_dir(ROOT).doing("list the cgroup hierarchies")?.flatten().map(|entry| entry.path()).collect(),
    };
    let files = hierarchies.iter().map(|root| root.join(cgroup.trim_start_matches('/')).join("cgroup.procs"));
    let files: Vec<_> = files.filter(|file| file.exists()).collect();
    if files.is_empty() {
        return Err(Error::NotFound(format!("the shim's cgroup {cgroup} does not exist")));
    }
    files.iter().try_for_each(|file| fs::write(file, "0").doing(format_args!("join {}", file.display())))
}

fn is_unified() -> bool {
    Path::new(ROOT).join("cgroup.controllers").exists()
}

/// The controllers and the path of each line of `/proc/PID/cgroup`. A process that has died shows the root.
fn memberships(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = text.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
    lines.filter(|(_, path)| !path.is_empty())
}

fn locate_v2(membership: &str, exists: impl Fn(&Path) -> bool) -> Option<Cgroup> {
    let (_, path) = memberships(membership).find(|(controllers, _)| controllers.is_empty())?;
    let mut directory = Path::new(ROOT).join(path);
    // With systemd, crun puts the processes one level below the scope, where the controllers may not be enabled.
    if path.ends_with(".scope/container") && !exists(&directory.join("memory.events")) {
        directory.pop();
    }
    Some(Cgroup::V2(directory))
}

fn locate_v1(membership: &str, exists: impl Fn(&Path) -> bool) -> Option<Cgroup> {
    let mut directories = Vec::new();
    for (controllers, path) in memberships(membership) {
        for controller in CONTROLLERS_V1.into_iter().filter(|known| controllers.split(',').any(|one| one == *known)) {
            // Inside a container, only a subtree of the hierarchy may be mounted.
            let tails = std::iter::successors(Some(path), |path| Some(path.split_once('/')?.1));
            let mut candidates =
                tails.flat_map(|tail| [controller, controllers].map(|name| Path::new(ROOT).join(name).join(tail)));
            directories.extend(candidates.find(|directory| exists(directory)).map(|directory| (controller, directory)));
        }
    }
    (!directories.is_empty()).then_some(Cgroup::V1(directories))
}

/// The number after `key` in a file with one such pair on each line.
fn value_of(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_controller_of_v1_is_found_in_its_hierarchy() {
        let existing = ["/sys/fs/cgroup/memory/pods/a:b", "/sys/fs/cgroup/cpu,cpuacct/a:b"].map(Path::new);
        let membership = "5:cpuset:/x\n4:memory:/pods/a:b\n3:cpu,cpuacct:/outer/a:b\n2:pids:/\n0::/pods/a:b\n";
        let cgroup = locate_v1(membership, |path| existing.contains(&path)).unwrap();
        assert_eq!(cgroup.file("memory.stat"), Some(existing[0].join("memory.stat")));
        assert_eq!(cgroup.file("cpuacct.usage"), Some(existing[1].join("cpuacct.usage")));
        assert_eq!(cgroup.file("pids.max"), None);
    }

    #[test]
    fn the_root_is_no_containers_cgroup() {
        assert_eq!(locate_v1("4:memory:/\n", |_| true), None);
        assert_eq!(locate_v2("0::/\n", |_| true), None);
    }

    #[test]
    fn the_scope_stands_in_for_a_subgroup_without_controllers() {
        let membership = "1:name=systemd:/x\n0::/a.scope/container\n";
        assert_eq!(locate_v2(membership, |_| true), Some(Cgroup::V2("/sys/fs/cgroup/a.scope/container".into())));
        assert_eq!(locate_v2(membership, |_| false), Some(Cgroup::V2("/sys/fs/cgroup/a.scope".into())));
    }

    #[test]
    fn a_key_matches_only_as_a_whole() {
        assert_eq!(value_of("oom_kill_disable 1\nunder_oom 0\noom_kill 3\n", "oom_kill"), Some(3));
    }
}
