//! Counters of a cgroup that only `/metrics/cadvisor` has: throttling, kinds of memory and block I/O.

use std::collections::BTreeMap;

use super::group::field;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Detail {
    pub periods: u64,
    pub throttled_periods: u64,
    pub throttled_nanos: u64,
    pub cache_bytes: u64,
    pub swap_bytes: u64,
    pub oom_kills: u64,
    /// By `MAJOR:MINOR`: bytes read, bytes written, reads, writes.
    pub io: BTreeMap<String, [u64; 4]>,
}

/// `file` returns the content of one of the cgroup's files, or nothing.
pub fn read(is_unified: bool, file: &dyn Fn(&str) -> String) -> Detail {
    let (cpu, memory) = (file("cpu.stat"), file("memory.stat"));
    let mut detail = Detail {
        periods: field(&cpu, "nr_periods"),
        throttled_periods: field(&cpu, "nr_throttled"),
        ..Detail::default()
    };
    if is_unified {
        detail.throttled_nanos = field(&cpu, "throttled_usec") * 1000;
        detail.cache_bytes = field(&memory, "file");
        detail.swap_bytes = file("memory.swap.current").trim().parse().unwrap_or_default();
        detail.oom_kills = field(&file("memory.events"), "oom_kill");
        for (device, counters) in file("io.stat").lines().filter_map(|line| line.split_once(' ')) {
            let counter =
                |name| counters.split(' ').find_map(|pair| pair.strip_prefix(name)?.parse().ok()).unwrap_or(0);
            detail.io.insert(device.into(), ["rbytes=", "wbytes=", "rios=", "wios="].map(counter));
        }
        return detail;
    }
    detail.throttled_nanos = field(&cpu, "throttled_time");
    detail.cache_bytes = field(&memory, "total_cache");
    detail.swap_bytes = field(&memory, "total_swap");
    detail.oom_kills = field(&file("memory.oom_control"), "oom_kill");
    for (at, name) in [(0, "blkio.throttle.io_service_bytes_recursive"), (2, "blkio.throttle.io_serviced_recursive")] {
        for (device, counter) in file(name).lines().filter_map(|line| line.split_once(' ')).filter(|it| it.0 != "Total")
        {
            let counters = detail.io.entry(device.into()).or_default();
            counters[at] += field(counter, "Read");
            counters[at + 1] += field(counter, "Write");
        }
    }
    detail
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_cgroup_versions_give_the_same_counters() {
        let v1 = [
            ("cpu.stat", "nr_periods 9\nnr_throttled 8\nthrottled_time 7000\n"),
            ("memory.stat", "cache 1\ntotal_cache 6\ntotal_swap 5\n"),
            ("memory.oom_control", "oom_kill_disable 0\noom_kill 2\n"),
            ("blkio.throttle.io_service_bytes_recursive", "8:0 Read 10\n8:0 Write 20\n8:0 Total 30\nTotal 30\n"),
            ("blkio.throttle.io_serviced_recursive", "8:0 Read 3\n8:0 Write 4\n"),
        ];
        let v2 = [
            ("cpu.stat", "nr_periods 9\nnr_throttled 8\nthrottled_usec 7\n"),
            ("memory.stat", "anon 1\nfile 6\n"),
            ("memory.swap.current", "5\n"),
            ("memory.events", "oom 3\noom_kill 2\n"),
            ("io.stat", "8:0 rbytes=10 wbytes=20 rios=3 wios=4 dbytes=0 dios=0\n"),
        ];
        let [v1, v2] = [(false, v1), (true, v2)]
            .map(|(is_unified, files)| read(is_unified, &|name| BTreeMap::from(files)[name].to_owned()));
        assert_eq!(v1, v2);
        assert_eq!((v1.throttled_periods, v1.swap_bytes, v1.oom_kills, v1.io["8:0"]), (8, 5, 2, [10, 20, 3, 4]));
    }
}
