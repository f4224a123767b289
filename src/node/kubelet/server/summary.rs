//! `/stats/summary`: the kubelet's Summary API.

use std::path::Path;

use crate::context::Context;
use crate::usage::group::{self, GroupUse};
use crate::usage::network::{self, Interface};
use crate::usage::rates;
use crate::usage::stats::{PodStats, StatsSnapshot};
use crate::usage::system::{self, Memory, Owners};
use skiff_object::tree::json;
use skiff_object::{Timestamp, Tree};
use skiff_runtime::containerd;
use skiff_volumes::disk::Disk;
use skiff_volumes::metrics::ClaimUse;

pub fn summary(ctx: &Context, shot: &StatsSnapshot, claims: &[ClaimUse], system: Vec<Tree>) -> Tree {
    let (node_disk, image_disk) = (Disk::of(&ctx.paths.kubelet), Disk::of(&ctx.image_dir));
    let mut memory = memory(&shot.node, shot.at);
    memory["availableBytes"] = shot.available_bytes.into();
    json!({
        "node": {
            "nodeName": ctx.config.node_name,
            "startTime": shot.at,
            "systemContainers": system,
            "cpu": cpu(ctx, rates::NODE, shot.node.cpu_nanos, shot.at),
            "network": traffic(&network::of_node(), shot.at),
            "memory": memory,
            "fs": fs(node_disk, shot.at),
            "runtime": { "imageFs": fs(image_disk, shot.at), "containerFs": fs(image_disk, shot.at) },
        },
        "pods": shot.pods.iter().map(|pod| of_pod(ctx, pod, shot.at, node_disk, claims)).collect::<Vec<_>>(),
    })
}

/// Blocks while it reads `/proc`.
pub fn system_containers(ctx: &Context, at: Timestamp) -> Vec<Tree> {
    let containerd_pid = containerd::pid(&ctx.paths).filter(|_| ctx.config.runtime_endpoint.is_none());
    let socket = ctx.paths.containerd_socket();
    let owners = Owners { skiff_pid: std::process::id(), containerd_pid, containerd_socket: &socket };
    let used = system::read(Path::new("/proc"), &owners);

    let mut all = vec![of_processes("kubelet", used.kubelet, at)];
    if containerd_pid.is_some() {
        all.push(of_processes("runtime", used.runtime, at));
    }
    if let Some(cgroups) = &ctx.cgroups {
        let pods = group::read(cgroups, &cgroups.root_path());
        let cpu = json!({ "time": at, "usageCoreNanoSeconds": pods.cpu_nanos });
        all.push(json!({ "name": "pods", "startTime": at, "cpu": cpu, "memory": memory(&pods, at) }));
    }
    all
}

/// Without CPU time, whose sum would fall whenever one of the processes ends.
fn of_processes(name: &str, used: Memory, at: Timestamp) -> Tree {
    let memory = json!({ "time": at, "workingSetBytes": used.working_set_bytes, "rssBytes": used.rss_bytes });
    json!({ "name": name, "startTime": at, "memory": memory })
}

fn of_pod(ctx: &Context, shot: &PodStats, at: Timestamp, disk: Option<Disk>, claims: &[ClaimUse]) -> Tree {
    let pod = &shot.pod;
    let local = shot.local.clone().unwrap_or_default();
    let used_fs = |bytes: u64| {
        let mut tree = fs(disk, at);
        tree["usedBytes"] = bytes.into();
        tree
    };
    let containers: Vec<Tree> = shot
        .containers
        .iter()
        .map(|one| {
            let whole = local.containers.get(&one.container).copied().unwrap_or(one.disk_bytes);
            let mut tree = json!({
                "name": one.container,
                "startTime": shot.started_at(one).unwrap_or(at),
                "cpu": cpu(ctx, &one.id, one.cpu_nanos, one.at()),
                "memory": { "time": one.at(), "workingSetBytes": one.memory_bytes },
            });
            if shot.local.is_some() {
                tree["rootfs"] = used_fs(one.disk_bytes);
                tree["logs"] = used_fs(whole.saturating_sub(one.disk_bytes));
            }
            tree
        })
        .collect();
    let claims = claims.iter().filter(|used| used.pod_uid == pod.uid()).map(|used| {
        let mut tree = fs(Some(used.disk), at);
        tree["name"] = used.volume.as_str().into();
        tree["pvcRef"] = json!({ "namespace": used.claim[0], "name": used.claim[1] });
        tree
    });
    let volumes: Vec<Tree> = local
        .empty_dirs
        .iter()
        .map(|(name, bytes)| {
            let mut tree = used_fs(*bytes);
            tree["name"] = name.as_str().into();
            tree
        })
        .chain(claims)
        .collect();
    let mut tree = json!({
        "podRef": { "name": pod.name(), "namespace": pod.namespace(), "uid": pod.uid() },
        "startTime": pod.start_time().unwrap_or(at),
        "containers": containers,
        "cpu": cpu(ctx, pod.uid(), shot.group.cpu_nanos, at),
        "network": traffic(&network::of_pod(ctx, shot), at),
        "memory": memory(&shot.group, at),
        "process_stats": { "process_count": shot.group.processes },
    });
    if shot.local.is_some() {
        tree["ephemeral-storage"] = used_fs(local.on_disk_bytes(pod));
        tree["ephemeral-storage"]["inodesUsed"] = local.inodes.into();
    }
    if !volumes.is_empty() {
        tree["volume"] = volumes.into();
    }
    tree
}

fn cpu(ctx: &Context, id: &str, cpu_nanos: u64, at: Timestamp) -> Tree {
    let mut tree = json!({ "time": at, "usageCoreNanoSeconds": cpu_nanos });
    if let Some(nano_cores) = ctx.cpu_rates.nano_cores(id) {
        tree["usageNanoCores"] = nano_cores.into();
    }
    tree
}

/// The first interface is the default one.
fn traffic(interfaces: &[Interface], at: Timestamp) -> Tree {
    let describe =
        |Interface { name, received: [rx, _, rx_errors, _], transmitted: [tx, _, tx_errors, _] }: &Interface| json!({ "name": name, "rxBytes": rx, "rxErrors": rx_errors, "txBytes": tx, "txErrors": tx_errors });
    let mut tree = interfaces.first().map_or_else(|| json!({}), describe);
    tree["time"] = json!(at);
    tree["interfaces"] = interfaces.iter().map(describe).collect::<Vec<Tree>>().into();
    tree
}

fn memory(used: &GroupUse, at: Timestamp) -> Tree {
    json!({
        "time": at,
        "usageBytes": used.memory_bytes,
        "workingSetBytes": used.working_set_bytes,
        "rssBytes": used.rss_bytes,
    })
}

fn fs(disk: Option<Disk>, at: Timestamp) -> Tree {
    let disk = disk.unwrap_or_default();
    json!({
        "time": at,
        "availableBytes": disk.available_bytes,
        "capacityBytes": disk.capacity_bytes,
        "usedBytes": disk.used_bytes,
        "inodesFree": disk.inodes_free,
        "inodes": disk.inodes,
        "inodesUsed": disk.inodes.saturating_sub(disk.inodes_free),
    })
}
