//! `/metrics/cadvisor`: the cgroups of pods and containers, and the machine, with cAdvisor's names.

use std::fs;

use crate::cgroups::amounts::{self, PERIOD_US, ResourceConfig};
use crate::context::Context;
use crate::node::facts::meminfo;
use crate::usage::Used;
use crate::usage::detail::{self, Detail};
use crate::usage::group::{self, GroupUse};
use crate::usage::network;
use crate::usage::stats::{PodStats, StatsSnapshot};
use skiff_base::metrics::{Samples, encode};
use skiff_object::Timestamp;
use skiff_pod::spec::NodePod;
use skiff_runtime::containerd::image::PAUSE_IMAGE;

const NANOS: f64 = 1e9;

/// The cgroup of a pod or container.
#[derive(Default)]
struct Group {
    labels: String,
    used: GroupUse,
    detail: Detail,
    disk_bytes: u64,
    /// `None` for the whole machine.
    limits: Option<ResourceConfig>,
    started_at: Option<Timestamp>,
}

/// Name, help and value. Names that end in `_total` are counters.
type GroupMetric = (&'static str, &'static str, fn(&Group) -> f64);

const GROUP_METRICS: &[GroupMetric] = &[
    ("container_cpu_usage_seconds_total", "CPU time, in seconds.", |it| it.used.cpu_nanos as f64 / NANOS),
    ("container_cpu_cfs_periods_total", "Number of periods under a CPU limit.", |it| it.detail.periods as f64),
    ("container_cpu_cfs_throttled_periods_total", "Throttled periods.", |it| it.detail.throttled_periods as f64),
    ("container_cpu_cfs_throttled_seconds_total", "Throttled time.", |it| it.detail.throttled_nanos as f64 / NANOS),
    ("container_memory_working_set_bytes", "Memory without inactive cache.", |it| it.used.working_set_bytes as f64),
    ("container_memory_usage_bytes", "Memory including all cache.", |it| it.used.memory_bytes as f64),
    ("container_memory_rss", "Anonymous memory, in bytes.", |it| it.used.rss_bytes as f64),
    ("container_memory_cache", "Page cache, in bytes.", |it| it.detail.cache_bytes as f64),
    ("container_memory_swap", "Swapped memory, in bytes.", |it| it.detail.swap_bytes as f64),
    ("container_oom_events_total", "Number of processes killed for lack of memory.", |it| it.detail.oom_kills as f64),
    ("container_threads", "Number of threads.", |it| it.used.processes as f64),
    ("container_fs_usage_bytes", "Size of the writable layer.", |it| it.disk_bytes as f64),
];

/// As [`GroupMetric`], for values that not every cgroup has.
type OptionalMetric = (&'static str, &'static str, fn(&Group) -> Option<i64>);

const OPTIONAL_METRICS: &[OptionalMetric] = &[
    ("container_spec_cpu_period", "CPU period, in microseconds.", |it| it.limits.as_ref().map(|_| PERIOD_US)),
    ("container_spec_cpu_quota", "CPU time in each period, in microseconds.", |it| it.limits.as_ref()?.cpu_quota_us),
    ("container_spec_cpu_shares", "CPU shares.", |it| it.limits.as_ref()?.cpu_shares),
    ("container_spec_memory_limit_bytes", "Memory limit; 0 is none.", |it| {
        it.limits.as_ref()?.memory_bytes.or(Some(0))
    }),
    ("container_start_time_seconds", "Start, in seconds since 1970.", |it| it.started_at.map(|at| at.as_secs())),
];

/// Blocks.
pub fn page(ctx: &Context, shot: &StatsSnapshot) -> String {
    let mut text = String::new();
    let machine = Group { labels: labels(None, "", "/", "", ""), used: shot.node, ..Group::default() };
    let mut networks = vec![(machine.labels.clone(), network::of_node())];
    let mut groups = vec![machine];
    for pod in &shot.pods {
        groups.push(read(ctx, pod, None));
        groups.extend(pod.containers.iter().map(|container| read(ctx, pod, Some(container))));
        networks.push((sandbox_labels(ctx, pod), network::of_pod(ctx, pod)));
    }

    for (name, help, value) in GROUP_METRICS {
        let mut samples =
            Samples::new(&mut text, name, if name.ends_with("_total") { "counter" } else { "gauge" }, help);
        groups.iter().for_each(|group| samples.add_encoded(&group.labels, value(group)));
    }
    for (name, help, value) in OPTIONAL_METRICS {
        let mut samples = Samples::new(&mut text, name, "gauge", help);
        for group in &groups {
            value(group).into_iter().for_each(|value| samples.add_encoded(&group.labels, value));
        }
    }
    let mut samples = Samples::new(&mut text, "container_last_seen", "gauge", "Now, in seconds since 1970.");
    groups.iter().for_each(|group| samples.add_encoded(&group.labels, shot.at.as_secs()));

    let with = |labels: &str, name: &str, value: &str| format!("{labels},{}", encode(&[(name, value)]));
    let (mut io, mut received, mut transmitted) = (Vec::new(), Vec::new(), Vec::new());
    for Group { labels, detail, .. } in &groups {
        io.extend(detail.io.iter().map(|(number, counters)| (with(labels, "device", &device(number)), *counters)));
    }
    for (labels, interfaces) in &networks {
        received.extend(interfaces.iter().map(|it| (with(labels, "interface", &it.name), it.received)));
        transmitted.extend(interfaces.iter().map(|it| (with(labels, "interface", &it.name), it.transmitted)));
    }
    let traffic = ["bytes", "packets", "errors", "packets_dropped"];
    counters(&mut text, "fs", ["reads_bytes", "writes_bytes", "reads", "writes"], "Block I/O.", &io);
    counters(&mut text, "network_receive", traffic, "Incoming traffic.", &received);
    counters(&mut text, "network_transmit", traffic, "Outgoing traffic.", &transmitted);
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let machine = [
        ("machine_cpu_cores", "Number of logical CPU cores.", cpus as u64),
        ("machine_memory_bytes", "Amount of memory installed on the machine.", ctx.memory_bytes),
        (
            "machine_swap_bytes",
            "Amount of swap memory available on the machine.",
            meminfo("SwapTotal").unwrap_or_default() * 1024,
        ),
    ];
    for (name, help, value) in machine {
        Samples::new(&mut text, name, "gauge", help).add(&[], value);
    }
    text
}

fn read(ctx: &Context, pod: &PodStats, container: Option<&Used>) -> Group {
    let (mut found, mut path) = (Group::default(), pod.group_path(ctx));
    if let Some(cgroups) = &ctx.cgroups {
        if let Some(container) = container {
            path = cgroups.container_path(&ctx.runtime_name, &path, &container.id);
        }
        let hierarchy = cgroups.hierarchy();
        let inner = group::innermost(hierarchy, &path);
        let file = |name: &str| fs::read_to_string(hierarchy.dir(name.split('.').next()?, &inner)?.join(name)).ok();
        found.used = group::read(cgroups, &path);
        found.detail = detail::read(hierarchy.is_unified(), &|name| file(name).unwrap_or_default());
    }
    // The runtime knows these also for containers in virtual machines.
    if let Some(container) = container {
        found.used.cpu_nanos = container.cpu_nanos;
        found.used.working_set_bytes = container.memory_bytes;
        found.disk_bytes = container.disk_bytes;
    }
    found.limits = limits(ctx, pod, container);
    found.started_at = container.map_or_else(|| pod.pod.start_time(), |container| pod.started_at(container));

    let image = container.and_then(|it| pod.instance(it)).map_or("", |it| &it.image);
    let (name, id) = container.map_or(("", ""), |it| (&it.container, &it.id));
    found.labels = labels(Some(&pod.pod), name, &path, image, id);
    found
}

fn limits(ctx: &Context, stats: &PodStats, container: Option<&Used>) -> Option<ResourceConfig> {
    let pod = &stats.pod;
    let Some(used) = container else { return Some(amounts::of_pod(&pod.spec, ctx.config.settings.limits)) };
    let given = amounts::of_container(pod, pod.container(&used.container)?.1, 0, &ctx.cgroup_features);
    Some(ResourceConfig {
        cpu_shares: Some(given.cpu_shares),
        cpu_quota_us: Some(given.cpu_quota).filter(|quota| *quota > 0),
        memory_bytes: Some(given.memory_limit_in_bytes),
        ..ResourceConfig::default()
    })
}

/// Upstream counts a pod's traffic for its pause container, so dashboards select it with `image!=""`.
fn sandbox_labels(ctx: &Context, pod: &PodStats) -> String {
    let id = pod.seen.sandboxes.first().map_or("", |sandbox| &sandbox.id);
    let path = ctx.cgroups.as_ref().map(|it| it.container_path(&ctx.runtime_name, &pod.group_path(ctx), id));
    let image = ctx.config.pause_image.as_deref().unwrap_or(PAUSE_IMAGE);
    labels(Some(&pod.pod), "", &path.unwrap_or_default(), image, id)
}

fn labels(pod: Option<&NodePod>, container: &str, cgroup: &str, image: &str, id: &str) -> String {
    encode(&[
        ("container", container),
        ("id", cgroup),
        ("image", image),
        ("name", id),
        ("namespace", pod.map_or("", NodePod::namespace)),
        ("pod", pod.map_or("", NodePod::name)),
    ])
}

/// Writes four metrics that have the same series.
fn counters(text: &mut String, subsystem: &str, names: [&str; 4], help: &str, series: &[(String, [u64; 4])]) {
    for (at, name) in names.iter().enumerate() {
        let name = format!("container_{subsystem}_{name}_total");
        let mut samples = Samples::new(text, &name, "counter", help);
        series.iter().for_each(|(labels, values)| samples.add_encoded(labels, values[at]));
    }
}

/// The path of the block device `MAJOR:MINOR`.
fn device(number: &str) -> String {
    let link = fs::read_link(format!("/sys/dev/block/{number}")).unwrap_or_default();
    link.file_name().map_or_else(|| number.into(), |name| format!("/dev/{}", name.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_device_has_the_kernels_name_or_else_its_number() {
        assert_eq!(device("4095:1"), "4095:1");

        let partitions = fs::read_to_string("/proc/partitions").unwrap();
        if let Some(line) = partitions.lines().nth(2) {
            let [major, minor, _, name] = Vec::from_iter(line.split_whitespace())[..] else { panic!("{line}") };
            assert_eq!(device(&format!("{major}:{minor}")), format!("/dev/{name}"));
        }
    }
}
