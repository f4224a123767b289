//! Current resource usage of containers, pods and the node.
//!
//! CPU and memory come from cgroup files. The runtime, which has to call the shim of each container, is asked only for
//! writable layers, and for containers that run outside of their cgroup.

pub mod detail;
pub mod group;
pub(crate) mod memory;
pub mod network;
pub mod rates;
pub mod stats;
pub(crate) mod system;
mod used;

use std::sync::Arc;

use k8s_cri::v1::ContainerStats;

use super::context::Context;
use super::pods::make::names;
use super::pods::seen::{Instance, Seen};
use skiff_cri::client::CriResult;
use skiff_pod::qos::QosClass;
use skiff_pod::spec::NodePod;
pub use used::Used;

/// For more pods, one call for all containers takes less time than a call for each pod.
const SINGLE_CALLS_MAX: usize = 8;

/// Whether the sizes of writable layers are needed. Only the runtime knows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layers {
    Measured,
    Skipped,
}

/// Usage of all containers, from the runtime.
pub async fn of_containers(ctx: &Context) -> CriResult<Vec<Used>> {
    Ok(ctx.cri.stats().await?.into_iter().filter_map(read).collect())
}

/// Usage of at least the running containers of `pods`.
pub(crate) async fn of_pods(ctx: &Context, pods: &[(Arc<NodePod>, Arc<Seen>)], layers: Layers) -> CriResult<Vec<Used>> {
    if layers == Layers::Measured {
        return of_containers(ctx).await;
    }

    let mut used = Vec::new();
    let mut unknown = Vec::new();
    for (pod, seen) in pods {
        match from_cgroups(ctx, pod, seen) {
            Some(containers) => used.extend(containers),
            None => unknown.push(pod.uid()),
        }
    }
    used.extend(from_runtime(ctx, &unknown).await?);
    Ok(used)
}

/// Usage of the containers of the pods with these UIDs, with their writable layers.
pub(crate) async fn from_runtime(ctx: &Context, uids: &[&str]) -> CriResult<Vec<Used>> {
    if uids.len() > SINGLE_CALLS_MAX {
        let mut used = of_containers(ctx).await?;
        used.retain(|one| uids.contains(&one.uid.as_str()));
        return Ok(used);
    }

    let mut used = Vec::new();
    for &uid in uids {
        let labels = names::of_pod(uid);
        let stats = ctx.cri.stats_with(&labels).await?;
        used.extend(stats.into_iter().filter_map(read).filter(|one| one.uid == uid));
    }
    Ok(used)
}

/// `None` unless each running container of the pod is accounted for in its cgroup.
fn from_cgroups(ctx: &Context, pod: &NodePod, seen: &Seen) -> Option<Vec<Used>> {
    let cgroups = ctx.cgroups.as_ref()?;
    let pod_path = cgroups.pod_path(pod.uid(), QosClass::of_pod(pod));
    let of_instance = |instance: &Instance| {
        let path = cgroups.container_path(&ctx.runtime_name, &pod_path, &instance.id);
        let group = group::of_container(cgroups.hierarchy(), &path)?;
        Some(Used {
            namespace: pod.namespace().to_owned(),
            pod: pod.name().to_owned(),
            uid: pod.uid().to_owned(),
            container: instance.name.clone(),
            id: instance.id.clone(),
            cpu_nanos: group.cpu_nanos,
            memory_bytes: group.working_set_bytes,
            at_nanos: ctx.now().as_nanos() as i64,
            ..Used::default()
        })
    };
    seen.running().map(of_instance).collect()
}

fn read(stats: ContainerStats) -> Option<Used> {
    let attributes = stats.attributes?;
    let label = |name: &str| attributes.labels.get(name).cloned().unwrap_or_default();
    let number = |value: Option<k8s_cri::v1::UInt64Value>| value.map_or(0, |value| value.value);
    let (cpu, layer) = (stats.cpu.unwrap_or_default(), stats.writable_layer.unwrap_or_default());
    Some(Used {
        namespace: label(names::POD_NAMESPACE),
        pod: label(names::POD_NAME),
        uid: label(names::POD_UID),
        container: label(names::CONTAINER_NAME),
        id: attributes.id.clone(),
        cpu_nanos: number(cpu.usage_core_nano_seconds),
        memory_bytes: number(stats.memory.unwrap_or_default().working_set_bytes),
        disk_bytes: number(layer.used_bytes),
        disk_inodes: number(layer.inodes_used),
        at_nanos: cpu.timestamp,
    })
}
