//! How much memory this process may use.

use std::path::Path;

/// The memory of the machine, or the limit of this process's cgroup if that is lower. `u64::MAX` if neither is known.
pub fn available_bytes() -> u64 {
    // What cannot be read sets no limit.
    available_in(|path| std::fs::read_to_string(path).unwrap_or_default())
}

fn available_in(read: impl Fn(&Path) -> String) -> u64 {
    let total_kib = |line: &str| line.strip_prefix("MemTotal:")?.split_whitespace().next()?.parse::<u64>().ok();
    let mut limits = Vec::from_iter(read(Path::new("/proc/meminfo")).lines().find_map(total_kib).map(|kib| kib << 10));

    for line in read(Path::new("/proc/self/cgroup")).lines() {
        let (mount, file, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("/sys/fs/cgroup", "memory.max", group),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", group),
            _ => continue,
        };
        // The limit of a unit is on a parent of the subgroup that systemd starts it in.
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        limits.extend(
            groups.filter_map(|group| read(&Path::new(mount).join(group).join(file)).trim().parse::<u64>().ok()),
        );
    }
    limits.into_iter().min().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_above_the_process_counts() {
        let available = |of_unit: &'static str| {
            available_in(|path| match path.to_str().unwrap() {
                "/proc/meminfo" => "MemTotal:  1024 kB\nMemFree: 1 kB\n".into(),
                "/proc/self/cgroup" => "0::/system.slice/skiff.service/skiff\n".into(),
                "/sys/fs/cgroup/system.slice/skiff.service/memory.max" => of_unit.into(),
                _ => "max\n".into(),
            })
        };
        assert_eq!([available("4096\n"), available("max\n"), available("9999999\n")], [4096, 1 << 20, 1 << 20]);
    }
}
