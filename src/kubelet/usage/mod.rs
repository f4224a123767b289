//! Current resource usage of containers, pods and the node.

pub mod detail;
pub mod group;
pub mod network;
pub mod rates;
pub mod stats;

pub use skiff_volumes::disk;

use k8s_cri::v1::ContainerStats;

use super::context::Context;
use super::cri::CriResult;
use super::pods::make::names;
use skiff_object::Timestamp;

/// Resource usage of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Used {
    pub namespace: String,
    pub pod: String,
    pub uid: String,
    pub container: String,
    pub id: String,
    pub cpu_nanos: u64,
    /// Working set.
    pub memory_bytes: u64,
    /// Writable layer.
    pub disk_bytes: u64,
    pub disk_inodes: u64,
    pub at_nanos: i64,
}

impl Used {
    pub fn at(&self) -> Timestamp {
        Timestamp::from_nanos(i128::from(self.at_nanos))
    }
}

/// Usage of all running containers.
pub async fn of_containers(ctx: &Context) -> CriResult<Vec<Used>> {
    Ok(ctx.cri.stats().await?.into_iter().filter_map(read).collect())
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
