//! containerd's metrics from the files of a cgroup. What the kernel does not have is zero.
//!
//! Huge pages and RDMA are left out: CRI reports neither.

use containerd_shim_protos::cgroups::metrics as v1;
use containerd_shim_protos::cgroups_v2::metrics as v2;
use containerd_shim_protos::protobuf::MessageField;

use super::value_of;

/// The unit of `cpuacct.stat` on all architectures that skiff runs on.
const TICK_NS: u64 = 10_000_000;

/// The content of a file by its name; empty if there is none.
type Read<'a> = &'a dyn Fn(&str) -> String;

/// Sets fields from the lines of a file. The key is the name of the field unless it is given.
macro_rules! fill {
    ($message:ident, $text:expr; $($field:ident $(= $key:literal)?),+) => {{
        let text = $text;
        $($message.$field = value_of(&text, [$($key,)? stringify!($field)][0]).unwrap_or(0);)+
    }};
}

pub fn v2(read: Read) -> v2::Metrics {
    let mut cpu = v2::CPUStat { psi: pressure(&read("cpu.pressure")), ..Default::default() };
    fill!(cpu, read("cpu.stat");
        usage_usec, user_usec, system_usec, nr_periods, nr_throttled, throttled_usec, nr_bursts, burst_usec);

    let mut memory = v2::MemoryStat {
        usage: number(&read("memory.current")),
        usage_limit: number(&read("memory.max")),
        max_usage: number(&read("memory.peak")),
        swap_usage: number(&read("memory.swap.current")),
        swap_limit: number(&read("memory.swap.max")),
        swap_max_usage: number(&read("memory.swap.peak")),
        psi: pressure(&read("memory.pressure")),
        ..Default::default()
    };
    fill!(memory, read("memory.stat");
        anon, file, kernel_stack, slab, sock, shmem, file_mapped, file_dirty, file_writeback, anon_thp, inactive_anon,
        active_anon, inactive_file, active_file, unevictable, slab_reclaimable, slab_unreclaimable, pgfault, pgmajfault,
        workingset_refault, workingset_activate, workingset_nodereclaim, pgrefill, pgscan, pgsteal, pgactivate,
        pgdeactivate, pglazyfree, pglazyfreed, thp_fault_alloc, thp_collapse_alloc);
    let mut events = v2::MemoryEvents::new();
    fill!(events, read("memory.events"); low, high, max, oom, oom_kill, oom_group_kill);

    let pids =
        v2::PidsStat { current: number(&read("pids.current")), limit: number(&read("pids.max")), ..Default::default() };
    let usage = read("io.stat").lines().filter_map(device_v2).collect();
    let io = v2::IOStat { usage, psi: pressure(&read("io.pressure")), ..Default::default() };
    v2::Metrics {
        pids: MessageField::some(pids),
        cpu: MessageField::some(cpu),
        memory: MessageField::some(memory),
        memory_events: MessageField::some(events),
        io: MessageField::some(io),
        ..Default::default()
    }
}

pub fn v1(read: Read) -> v1::Metrics {
    let mut usage = v1::CPUUsage { total: number(&read("cpuacct.usage")), ..Default::default() };
    usage.per_cpu = read("cpuacct.usage_percpu").split_whitespace().map(number).collect();
    fill!(usage, read("cpuacct.stat"); user, kernel = "system");
    usage.user = usage.user.saturating_mul(TICK_NS);
    usage.kernel = usage.kernel.saturating_mul(TICK_NS);
    let mut throttling = v1::Throttle::new();
    fill!(throttling, read("cpu.stat"); periods = "nr_periods", throttled_periods = "nr_throttled", throttled_time);
    let cpu = v1::CPUStat { usage: Some(usage).into(), throttling: Some(throttling).into(), ..Default::default() };

    let mut memory = v1::MemoryStat {
        usage: memory_entry(read, "memory"),
        swap: memory_entry(read, "memory.memsw"),
        kernel: memory_entry(read, "memory.kmem"),
        kernel_tcp: memory_entry(read, "memory.kmem.tcp"),
        ..Default::default()
    };
    fill!(memory, read("memory.stat");
        cache, rss, rss_huge, mapped_file, dirty, writeback, pg_pg_in = "pgpgin", pg_pg_out = "pgpgout",
        pg_fault = "pgfault", pg_maj_fault = "pgmajfault", inactive_anon, active_anon, inactive_file, active_file,
        unevictable, hierarchical_memory_limit, hierarchical_swap_limit = "hierarchical_memsw_limit", total_cache,
        total_rss, total_rss_huge, total_mapped_file, total_dirty, total_writeback, total_pg_pg_in = "total_pgpgin",
        total_pg_pg_out = "total_pgpgout", total_pg_fault = "total_pgfault", total_pg_maj_fault = "total_pgmajfault",
        total_inactive_anon, total_active_anon, total_inactive_file, total_active_file, total_unevictable);
    let mut oom = v1::MemoryOomControl::new();
    fill!(oom, read("memory.oom_control"); oom_kill_disable, under_oom, oom_kill);

    // Here, no limit is 0.
    let limit = read("pids.max").trim().parse().unwrap_or(0);
    let pids = v1::PidsStat { current: number(&read("pids.current")), limit, ..Default::default() };
    let blkio = v1::BlkIOStat {
        io_service_bytes_recursive: read("blkio.throttle.io_service_bytes").lines().filter_map(device_v1).collect(),
        io_serviced_recursive: read("blkio.throttle.io_serviced").lines().filter_map(device_v1).collect(),
        ..Default::default()
    };
    v1::Metrics {
        pids: MessageField::some(pids),
        cpu: MessageField::some(cpu),
        memory: MessageField::some(memory),
        memory_oom_control: MessageField::some(oom),
        blkio: MessageField::some(blkio),
        ..Default::default()
    }
}

fn number(text: &str) -> u64 {
    match text.trim() {
        "max" => u64::MAX,
        digits => digits.parse().unwrap_or(0),
    }
}

/// The value of `key=value` among the words of a line.
fn field<'a>(line: &'a str, key: &str) -> &'a str {
    line.split(' ').find_map(|word| word.strip_prefix(key)?.strip_prefix('=')).unwrap_or("")
}

fn pressure(text: &str) -> MessageField<v2::PSIStats> {
    let data = |kind: &str| {
        let line = text.lines().find(|line| line.starts_with(kind))?;
        let average = |key| field(line, key).parse().unwrap_or(0.0);
        Some(v2::PSIData {
            avg10: average("avg10"),
            avg60: average("avg60"),
            avg300: average("avg300"),
            total: number(field(line, "total")),
            ..Default::default()
        })
    };
    let stats = v2::PSIStats { some: data("some").into(), full: data("full").into(), ..Default::default() };
    (!text.is_empty()).then_some(stats).into()
}

fn device_v2(line: &str) -> Option<v2::IOEntry> {
    let (major, minor) = line.split(' ').next()?.split_once(':')?;
    Some(v2::IOEntry {
        major: number(major),
        minor: number(minor),
        rbytes: number(field(line, "rbytes")),
        wbytes: number(field(line, "wbytes")),
        rios: number(field(line, "rios")),
        wios: number(field(line, "wios")),
        ..Default::default()
    })
}

fn device_v1(line: &str) -> Option<v1::BlkIOEntry> {
    let (major, rest) = line.split_once(':')?;
    let (minor, rest) = rest.split_once(' ')?;
    let (op, value) = rest.split_once(' ')?;
    Some(v1::BlkIOEntry {
        major: number(major),
        minor: number(minor),
        op: op.into(),
        value: number(value),
        ..Default::default()
    })
}

fn memory_entry(read: Read, prefix: &str) -> MessageField<v1::MemoryEntry> {
    let value = |name: &str| number(&read(&format!("{prefix}.{name}")));
    MessageField::some(v1::MemoryEntry {
        limit: value("limit_in_bytes"),
        usage: value("usage_in_bytes"),
        max: value("max_usage_in_bytes"),
        failcnt: value("failcnt"),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(files: &'static [(&str, &str)]) -> impl Fn(&str) -> String {
        |name| files.iter().find(|(known, _)| *known == name).map_or("", |(_, text)| text).to_owned()
    }

    #[test]
    fn the_files_of_v2_become_metrics() {
        let metrics = v2(&files(&[
            ("cpu.stat", "usage_usec 70\nuser_usec 40\n"),
            ("cpu.pressure", "some avg10=1.50 avg60=0.00 avg300=0.25 total=9\n"),
            ("memory.current", "4096\n"),
            ("memory.max", "max\n"),
            ("memory.stat", "file_mapped 1\nfile 2\ninactive_file 3\n"),
            ("io.stat", "8:16 rbytes=1 wbytes=2 rios=3 wios=4 dbytes=0\n"),
        ]));
        let memory = &metrics.memory;
        assert_eq!((memory.usage, memory.usage_limit, memory.file, memory.inactive_file), (4096, u64::MAX, 2, 3));
        assert_eq!((metrics.cpu.usage_usec, metrics.cpu.psi.some.avg10, metrics.cpu.psi.some.total), (70, 1.5, 9));
        assert_eq!((metrics.io.usage[0].minor, metrics.io.usage[0].wios), (16, 4));
        assert!(memory.psi.is_none());
    }

    #[test]
    fn the_files_of_v1_become_metrics() {
        let metrics = v1(&files(&[
            ("cpuacct.usage", "70\n"),
            ("cpuacct.stat", "user 1\nsystem 2\n"),
            ("memory.usage_in_bytes", "4096\n"),
            ("memory.stat", "pgfault 1\ntotal_pgfault 2\ntotal_inactive_file 3\n"),
            ("pids.max", "max\n"),
            ("blkio.throttle.io_serviced", "8:0 Read 5\nTotal 5\n"),
        ]));
        let memory = &metrics.memory;
        assert_eq!((memory.usage.usage, memory.total_pg_fault, memory.total_inactive_file), (4096, 2, 3));
        assert_eq!((metrics.cpu.usage.total, metrics.cpu.usage.kernel, metrics.pids.limit), (70, 20_000_000, 0));
        assert_eq!(metrics.blkio.io_serviced_recursive.len(), 1);
    }
}
