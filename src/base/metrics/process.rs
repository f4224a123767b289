//! Resource usage of this process, from `/proc`.

use super::Samples;

/// Clock ticks of `/proc`, which Linux has at 100 a second everywhere.
const TICKS_PER_SEC: f64 = 100.0;
const PAGE_BYTES: f64 = 4_096.0;

pub fn render(page: &mut String) {
    let read = |name: &str| std::fs::read_to_string(format!("/proc/self/{name}")).unwrap_or_default();
    // Skip the name in parentheses, which may contain anything. The next field is the state.
    let stat = read("stat");
    let fields: Vec<f64> = stat
        .rsplit_once(')')
        .map(|(_, rest)| rest.split_whitespace().map(|field| field.parse().unwrap_or_default()).collect())
        .unwrap_or_default();
    let field = |at: usize| fields.get(at).copied().unwrap_or_default();
    let files = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let limits = read("limits");
    let limit =
        limits.lines().find_map(|line| line.strip_prefix("Max open files")?.split_whitespace().next()?.parse().ok());
    let numbers: [(&str, &str, &str, f64); 6] = [
        (
            "process_cpu_seconds_total",
            "counter",
            "Total user and system CPU time, in seconds.",
            (field(11) + field(12)) / TICKS_PER_SEC,
        ),
        ("process_resident_memory_bytes", "gauge", "Resident memory size, in bytes.", field(21) * PAGE_BYTES),
        ("process_virtual_memory_bytes", "gauge", "Virtual memory size, in bytes.", field(20)),
        ("process_open_fds", "gauge", "Number of open file descriptors.", files as f64),
        ("process_max_fds", "gauge", "Maximum number of open file descriptors.", limit.unwrap_or_default()),
        ("process_threads", "gauge", "Number of threads.", field(17)),
    ];
    for (name, kind, help, value) in numbers {
        Samples::new(page, name, kind, help).add(&[], value);
    }
}
