//! Resource usage for the summary API and metrics.

use std::sync::Arc;

use super::group::{self, GroupUse};
use super::{Layers, Used, of_pods};
use crate::context::Context;
use crate::evict::limits::LocalUse;
use crate::evict::measure;
use crate::node::facts::meminfo;
use crate::pods::manager::Pods;
use crate::pods::seen::{Instance, Seen, State};
use skiff_cri::client::CriResult;
use skiff_object::Timestamp;
use skiff_pod::qos::QosClass;
use skiff_pod::spec::NodePod;

pub struct StatsSnapshot {
    pub at: Timestamp,
    pub node: GroupUse,
    pub available_bytes: u64,
    pub pods: Vec<PodStats>,
}

pub struct PodStats {
    pub pod: Arc<NodePod>,
    pub seen: Arc<Seen>,
    /// The pod's cgroup, including the sandbox.
    pub group: GroupUse,
    pub containers: Vec<Used>,
    /// Only if requested, since directories have to be walked.
    pub local: Option<LocalUse>,
}

impl PodStats {
    /// The container that `used` belongs to.
    pub fn instance(&self, used: &Used) -> Option<&Instance> {
        self.seen.instance(&used.id)
    }

    pub(crate) fn started_at(&self, used: &Used) -> Option<Timestamp> {
        match self.instance(used)?.state {
            State::Running { started_at } => Some(started_at),
            _ => None,
        }
    }

    /// The path of the pod's cgroup.
    pub(crate) fn group_path(&self, ctx: &Context) -> String {
        let class = QosClass::of_pod(&self.pod);
        ctx.cgroups.as_ref().map_or_else(String::new, |cgroups| cgroups.pod_path(self.pod.uid(), class))
    }
}

/// How much is measured besides CPU and memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Storage {
    Nothing,
    WritableLayers,
    /// Also logs and emptyDir volumes.
    All,
}

/// Collects the usage of the node and of running pods. The runtime has to be asked for the sizes of writable layers.
pub(crate) async fn take(ctx: &Context, pods: &Pods, storage: Storage) -> CriResult<StatsSnapshot> {
    let mut running = pods.all();
    running.retain(|(_, seen)| seen.running().next().is_some());
    let layers = if storage == Storage::Nothing { Layers::Skipped } else { Layers::Measured };
    let used = of_pods(ctx, &running, layers).await?;

    let read = |path: &str| ctx.cgroups.as_ref().map(|cgroups| group::read(cgroups, path)).unwrap_or_default();
    let available_bytes = meminfo("MemAvailable").unwrap_or_default() * 1024;
    let node = GroupUse { working_set_bytes: ctx.memory_bytes.saturating_sub(available_bytes), ..read("/") };
    let mut shots = Vec::new();
    for (pod, seen) in running {
        let runs = |one: &&Used| seen.instance(&one.id).is_some_and(Instance::is_running);
        let containers: Vec<Used> = used.iter().filter(runs).cloned().collect();
        let local = if storage == Storage::All { Some(measure(ctx, &pod, &used).await) } else { None };
        let mut shot = PodStats { pod, seen, group: GroupUse::default(), containers, local };
        shot.group = read(&shot.group_path(ctx));
        shots.push(shot);
    }
    let of_groups = shots.iter().map(|shot| (shot.pod.uid(), shot.group.cpu_nanos));
    let readings = used.iter().map(|one| (one.id.as_str(), one.cpu_nanos)).chain(of_groups);
    ctx.cpu_rates.update(readings.chain([(super::rates::NODE, node.cpu_nanos)]), ctx.clock.elapsed());
    Ok(StatsSnapshot { at: ctx.now(), node, available_bytes, pods: shots })
}
