//! Resource usage of a cgroup (v1 and v2).

use std::fs;

use crate::cgroups::hierarchy::Hierarchy;
use crate::cgroups::tree::Cgroups;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupUse {
    pub cpu_nanos: u64,
    pub memory_bytes: u64,
    /// Without inactive file cache.
    pub working_set_bytes: u64,
    pub rss_bytes: u64,
    pub processes: u64,
}

/// Reads the usage of a cgroup; unreadable values are 0.
pub fn read(cgroups: &Cgroups, path: &str) -> GroupUse {
    read_in(cgroups.hierarchy(), path)
}

/// The usage of a container, including cgroups below its own; `None` if it does not run there.
///
/// A container in a virtual machine has no cgroup on the host. gVisor makes one, but no process ever enters it.
pub(super) fn of_container(hierarchy: &Hierarchy, path: &str) -> Option<GroupUse> {
    Some(read_in(hierarchy, path)).filter(|used| used.cpu_nanos > 0)
}

/// The cgroup that has a container's processes and throttles them. crun makes it inside of the systemd scope.
pub(crate) fn innermost(hierarchy: &Hierarchy, path: &str) -> String {
    let inner = format!("{path}/container");
    let exists = path.ends_with(".scope") && hierarchy.dir("cpu", &inner).is_some_and(|dir| dir.exists());
    if exists { inner } else { path.to_owned() }
}

fn read_in(hierarchy: &Hierarchy, path: &str) -> GroupUse {
    let file = |controller: &str, name: &str| fs::read_to_string(hierarchy.dir(controller, path)?.join(name)).ok();
    let number = |text: Option<String>| text.and_then(|text| text.trim().parse().ok()).unwrap_or_default();
    let memory_stat = file("memory", "memory.stat").unwrap_or_default();
    let (cpu_nanos, memory_bytes, names) = if hierarchy.is_unified() {
        let stat = file("cpu", "cpu.stat").unwrap_or_default();
        let names = ["inactive_file", "anon"];
        (field(&stat, "usage_usec") * 1000, number(file("memory", "memory.current")), names)
    } else {
        let names = ["total_inactive_file", "total_rss"];
        (number(file("cpuacct", "cpuacct.usage")), number(file("memory", "memory.usage_in_bytes")), names)
    };
    let [inactive, rss] = names.map(|name| field(&memory_stat, name));
    GroupUse {
        cpu_nanos,
        memory_bytes,
        working_set_bytes: memory_bytes.saturating_sub(inactive),
        rss_bytes: rss,
        processes: number(file("pids", "pids.current")),
    }
}

/// The value of `name` in a flat keyed file.
pub(crate) fn field(table: &str, name: &str) -> u64 {
    let mut fields = table.lines().filter_map(|line| line.split_once(' '));
    fields.find(|(key, _)| *key == name).and_then(|(_, value)| value.trim().parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(dir: &std::path::Path, files: &[(&str, &str)]) {
        fs::create_dir_all(dir).unwrap();
        for (name, content) in files {
            fs::write(dir.join(name), content).unwrap();
        }
    }

    #[test]
    fn a_container_has_the_same_usage_with_both_cgroup_versions() {
        let mount = tempfile::tempdir().unwrap();
        let split = ["cpuacct", "memory"].map(|name| (name.to_owned(), mount.path().to_owned()));
        let v1 = [
            ("cpuacct.usage", "7000\n"),
            ("memory.usage_in_bytes", "90\n"),
            ("memory.stat", "inactive_file 1\ntotal_inactive_file 30\n"),
        ];
        let v2 = [("cpu.stat", "usage_usec 7\n"), ("memory.current", "90\n"), ("memory.stat", "inactive_file 30\n")];
        write(&mount.path().join("v1"), &v1);
        write(&mount.path().join("v2"), &v2);

        let expected = GroupUse { cpu_nanos: 7000, memory_bytes: 90, working_set_bytes: 60, ..GroupUse::default() };
        assert_eq!(of_container(&Hierarchy::Split(split.into()), "/v1"), Some(expected));
        assert_eq!(of_container(&Hierarchy::Unified(mount.path().into()), "/v2"), Some(expected));
    }

    #[test]
    fn a_missing_or_unused_cgroup_says_nothing_about_its_container() {
        let mount = tempfile::tempdir().unwrap();
        let hierarchy = Hierarchy::Unified(mount.path().into());
        write(&mount.path().join("unused"), &[("cpu.stat", "usage_usec 0\n"), ("memory.current", "0\n")]);
        assert_eq!(["/missing", "/unused"].map(|path| of_container(&hierarchy, path)), [None, None]);
    }

    #[test]
    fn the_processes_of_crun_are_found_inside_of_the_scope() {
        let mount = tempfile::tempdir().unwrap();
        let hierarchy = Hierarchy::Unified(mount.path().into());
        for dir in ["crun.scope/container", "runc.scope", "plain/container"] {
            write(&mount.path().join(dir), &[]);
        }
        let found = ["/crun.scope", "/runc.scope", "/plain"].map(|path| innermost(&hierarchy, path));
        assert_eq!(found, ["/crun.scope/container", "/runc.scope", "/plain"]);
    }

    #[test]
    fn tables_are_read_by_whole_names() {
        let table = "inactive_file 3\ntotal_inactive_file 9\n";
        assert_eq!((field(table, "total_inactive_file"), field(table, "file")), (9, 0));
    }
}
