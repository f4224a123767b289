//! Evicts pods for a lack of memory, on the machine or in the cgroup of all pods.
//!
//! This loop applies the configured thresholds, and reads only the kernel's files. Between its looks, the [`watchdog`]
//! kills a greedy pod as soon as the kernel announces pressure.

mod choice;
pub(crate) mod keeper;
pub(crate) mod reaper;
mod release;
mod triggers;
mod victim;
pub mod watchdog;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use self::choice::{Judge, Measured, Resident, Shortage, Suspects, Verdict};
use self::victim::Victim;
use super::rank::{self, Candidate, Storage};
use super::signals::{MEMORY, Observed, Shared, Threshold, ThresholdValue};
use super::thresholds::{Met, Reading, Tracker};
use super::{LOOK_PERIOD, announce, empty_dir_of, evict_candidate, own_work, worst};
use crate::context::Context;
use crate::node::facts::meminfo;
use crate::pods::manager::Pods;
use crate::pods::pace;
use crate::usage::Used;
use crate::usage::group::GroupUse;
use skiff_pod::qos::QosClass;
use skiff_pod::spec::NodePod;

pub(super) async fn run(ctx: &Context, pods: &Pods) {
    let mut tracker = Tracker::new(&ctx.config.reserved.eviction_hard, &ctx.config.settings.eviction);
    let mut observe = || {
        let met = tracker.observe(reading(ctx, pods).as_slice(), ctx.clock.elapsed());
        ctx.pressures.note_of(&[Shared::Memory], met.iter().map(|one| one.observed.shared()), ctx.clock.elapsed());
        met
    };
    // Admission and the node's conditions do not wait for the first eviction, which needs the pods.
    observe();

    let mut judge = Judge::default();
    // Until then, the last evicted pod may be in its grace period. Only a hard threshold does not wait for it.
    let mut settled_at = Duration::ZERO;
    loop {
        tokio::time::sleep(LOOK_PERIOD).await;
        own_work::clear_memory(ctx, pods).await;
        let is_settled = ctx.clock.elapsed() >= settled_at;
        let met = observe();
        ctx.config.problems.set(pace::REASON, ctx.pace.has_refused_pods().then(|| pace::PROBLEM.to_owned()));
        if worst(&met, is_settled).is_none() {
            continue;
        }
        announce(ctx, Shared::Memory);

        // Such work may have taken the memory just now.
        own_work::clear_memory(ctx, pods).await;
        let mut all = pods.residents();
        all.retain(|(pod, _)| !ctx.pace.holds_back(pod));
        let residents = residents(ctx, pods, &all);
        let measured = victim::measure(&residents);

        // The watchdog or the kernel may have killed the greedy pod while the others were measured.
        let met = observe();
        if let Some(grace) = worst(&met, is_settled).and_then(|met| relieve(ctx, pods, &mut judge, met, &measured)) {
            settled_at = ctx.clock.elapsed().saturating_add(grace);
        }
    }
}

/// What is left until the machine is full, or until the pods have all that is not reserved.
fn reading(ctx: &Context, pods: &Pods) -> Option<Reading> {
    let of_machine = meminfo("MemAvailable").map(|kib| kib * 1024 + ctx.pace.transient_bytes());
    let room = pods_dir(ctx).and_then(|dir| victim::room_of(&dir, &residents(ctx, pods, &pods.residents())));
    let of_pods = room.map(|room| room.available_bytes.saturating_add(ctx.config.reserved.code_bytes));

    let available = of_machine.into_iter().chain(of_pods).min()?;
    Some(Reading { signal: &MEMORY, available, capacity: ctx.memory_bytes })
}

/// Returns the grace period of the pod that it has evicted.
fn relieve(ctx: &Context, pods: &Pods, judge: &mut Judge, met: &Met, measured: &[Measured]) -> Option<Duration> {
    // A pod that has to go anyway spares another one.
    if !met.is_soft && pods.hurry_eviction().is_some() {
        return Some(Duration::ZERO);
    }

    let Observed { threshold, available, capacity } = met.observed;
    let shortage = Shortage { available_bytes: available, threshold_bytes: threshold.least.of(capacity) };
    match judge.decide(shortage, Suspects::All, measured, ctx.clock.elapsed()) {
        Verdict::Evict(index) => evict(ctx, pods, &Victim::of(&measured[index], shortage), Some(met)),
        Verdict::Finish(_) | Verdict::Wait => None,
        Verdict::NoSuspect => {
            tracing::warn!(available, "memory is short, but no pod can be evicted");
            None
        }
    }
}

/// Returns the grace period, unless the pod has left or was evicted meanwhile. The watchdog's victims have no `met`.
fn evict(ctx: &Context, pods: &Pods, victim: &Victim, met: Option<&Met>) -> Option<Duration> {
    let (pod, _) = pods.residents().into_iter().find(|(pod, is_evicted)| pod.uid() == victim.uid && !is_evicted)?;
    let Shortage { available_bytes, threshold_bytes } = victim.shortage;
    tracing::warn!(pod = %pod.display(), available = available_bytes, "evicting a pod for a lack of memory");

    let seen = pods.find(pod.namespace(), pod.name()).map(|(_, seen)| seen).unwrap_or_default();
    let mut used = Vec::new();
    for instance in seen.running() {
        if let Some(&(_, memory_bytes)) = victim.containers.iter().find(|(cgroup, _)| cgroup.contains(&instance.id)) {
            used.push(Used { container: instance.name.clone(), memory_bytes, ..Used::default() });
        }
    }
    let candidate = Candidate {
        pod: &pod,
        used: used.iter().collect(),
        local: Default::default(),
        storage: Storage::All,
        group: GroupUse { working_set_bytes: victim.working_set_bytes, ..GroupUse::default() },
    };

    let threshold = Threshold { signal: &MEMORY, least: ThresholdValue::Amount(threshold_bytes) };
    let observed = Observed { threshold, available: available_bytes, capacity: ctx.memory_bytes };
    Some(evict_candidate(ctx, pods, &candidate, met.unwrap_or(&Met { observed, is_soft: false, is_due: true })))
}

fn pods_dir(ctx: &Context) -> Option<PathBuf> {
    ctx.cgroups.as_ref()?.root_memory_dir()
}

/// The directory of the pod's memory cgroup.
fn dir_of(ctx: &Context, pod: &NodePod) -> Option<PathBuf> {
    let cgroups = ctx.cgroups.as_ref()?;
    cgroups.hierarchy().dir("memory", &cgroups.pod_path(pod.uid(), QosClass::of_pod(pod)))
}

fn volumes_in_memory(ctx: &Context, pod: &NodePod) -> Vec<PathBuf> {
    let in_memory = pod.spec.volumes.iter().filter(|it| it.empty_dir.as_ref().is_some_and(|it| it.medium == "Memory"));
    in_memory.map(|volume| empty_dir_of(ctx, pod, &volume.name)).collect()
}

/// Where skiff's containerd mounts the `/dev/shm` of the pod's sandbox.
fn shared_memory(ctx: &Context, pods: &Pods, pod: &NodePod) -> Option<PathBuf> {
    let (_, seen) = pods.find(pod.namespace(), pod.name()).filter(|(found, _)| found.uid() == pod.uid())?;
    let sandboxes = ctx.paths.run.join("containerd/io.containerd.grpc.v1.cri/sandboxes");
    // A pod with the host's IPC has no such directory.
    Some(sandboxes.join(&seen.sandboxes.first().filter(|sandbox| sandbox.is_ready)?.id).join("shm"))
}

fn residents(ctx: &Context, pods: &Pods, chosen: &[(Arc<NodePod>, bool)]) -> Vec<Resident> {
    let mut residents = Vec::with_capacity(chosen.len());
    for (pod, is_evicted) in chosen {
        residents.push(Resident {
            uid: pod.uid().to_owned(),
            dir: dir_of(ctx, pod),
            volumes: volumes_in_memory(ctx, pod).into_iter().chain(shared_memory(ctx, pods, pod)).collect(),
            priority: pod.priority(),
            requested_bytes: rank::requested(pod, Shared::Memory),
            is_evicted: *is_evicted,
        });
    }
    residents
}
