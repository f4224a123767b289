//! Traffic counters of the network interfaces of the node and its pods.

use std::fs;

use super::stats::PodStats;
use crate::context::Context;
use crate::pods::seen::Seen;
use skiff_pod::qos::QosClass;
use skiff_pod::spec::NodePod;

/// Name prefixes of interfaces whose traffic is local, or counted at another interface too.
const INTERNAL: [&str; 6] = ["lo", "veth", "skiff", "tunl", "sit", "ip6tnl"];

#[derive(Debug, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    /// Bytes, packets, errors and dropped packets.
    pub received: [u64; 4],
    pub transmitted: [u64; 4],
}

/// The node's interfaces, that of the default route first.
pub fn of_node() -> Vec<Interface> {
    let routes = fs::read_to_string("/proc/self/net/route").unwrap_or_default();
    let default = routes.lines().filter_map(|line| line.split_once('\t')).find(|(_, to)| to.starts_with("00000000"));
    let mut interfaces = of_process("self").unwrap_or_default();
    interfaces.sort_by_key(|interface| default.is_none_or(|(name, _)| name != interface.name));
    interfaces
}

/// The pod's interfaces; none on the host's network.
pub fn of_pod(ctx: &Context, stats: &PodStats) -> Vec<Interface> {
    let mut interfaces = processes(ctx, &stats.pod, &stats.seen).find_map(|pid| of_process(&pid)).unwrap_or_default();
    interfaces.sort_by_key(|interface| interface.name != "eth0");
    interfaces
}

/// The ID of one process of each container in the pod's network; none on the host's network.
pub(crate) fn processes(ctx: &Context, pod: &NodePod, seen: &Seen) -> impl Iterator<Item = String> {
    seen.live_ids().filter_map(|id| {
        let cgroups = ctx.cgroups.as_ref().filter(|_| !pod.spec.host_network)?;
        let pod_path = cgroups.pod_path(pod.uid(), QosClass::of_pod(pod));
        let path = cgroups.container_path(&ctx.runtime_name, &pod_path, id);
        let dir = cgroups.hierarchy().dir("cpu", &super::group::innermost(cgroups.hierarchy(), &path))?;
        Some(fs::read_to_string(dir.join("cgroup.procs")).ok()?.lines().next()?.to_owned())
    })
}

fn of_process(pid: &str) -> Option<Vec<Interface>> {
    Some(fs::read_to_string(format!("/proc/{pid}/net/dev")).ok()?.lines().filter_map(parse).collect())
}

fn parse(line: &str) -> Option<Interface> {
    let (name, numbers) = line.trim_start().split_once(':')?;
    let numbers: Vec<u64> = numbers.split_whitespace().map_while(|number| number.parse().ok()).collect();
    let (received, transmitted) = (*numbers.first_chunk()?, *numbers.get(8..)?.first_chunk()?);
    let is_internal = INTERNAL.iter().any(|prefix| name.starts_with(prefix));
    (!is_internal).then(|| Interface { name: name.into(), received, transmitted })
}
