//! Resource usage of this process, from `/proc`.

use std::path::Path;

use super::Samples;
use crate::process_stat::ProcessStat;

/// Clock ticks of `/proc`, which Linux has at 100 a second everywhere.
const TICKS_PER_SEC: f64 = 100.0;
const PAGE_BYTES: f64 = 4_096.0;

pub fn render(page: &mut String) {
    // Without `/proc`, the page still has all its series.
    let stat = ProcessStat::read(Path::new("/proc/self")).unwrap_or_default();
    let files = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let limit =
        limits.lines().find_map(|line| line.strip_prefix("Max open files")?.split_whitespace().next()?.parse().ok());
    let numbers: [(&str, &str, &str, f64); 6] = [
        (
            "process_cpu_seconds_total",
            "counter",
            "Total user and system CPU time, in seconds.",
            stat.cpu_ticks as f64 / TICKS_PER_SEC,
        ),
        (
            "process_resident_memory_bytes",
            "gauge",
            "Resident memory size, in bytes.",
            stat.resident_pages as f64 * PAGE_BYTES,
        ),
        ("process_virtual_memory_bytes", "gauge", "Virtual memory size, in bytes.", stat.virtual_bytes as f64),
        ("process_open_fds", "gauge", "Number of open file descriptors.", files as f64),
        ("process_max_fds", "gauge", "Maximum number of open file descriptors.", limit.unwrap_or_default()),
        ("process_threads", "gauge", "Number of threads.", stat.threads as f64),
    ];
    for (name, kind, help, value) in numbers {
        Samples::new(page, name, kind, help).add(&[], value);
    }
}
