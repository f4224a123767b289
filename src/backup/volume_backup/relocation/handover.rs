//! Moves a replicated volume that stays one. DRBD copies the data, so the move has no record and holds no volume.
//!
//! The phase of the request is the [`Wish`](skiff_volume_api::handover::Wish) that the leader's controllers follow: the
//! target gets the second copy, the pods are evicted, and the old owner hands the volume over.

use std::time::Duration;

use super::admit::{Admission, Directory, Obstacle, pending_move};
use super::execute::request_eviction;
use super::pods::{self, is_ready};
use super::step::active_record;
use super::{Next, Relocator, StepError, WAIT_PAUSE};
use skiff_client::volumes::Volume;
use skiff_client::{ObjectView, Snapshot};
use skiff_controllers::local_path::placement;
use skiff_object::view::{Node, Pod};
use skiff_volume_api::backups::{Progress, RelocationPhase, RelocationStatus};
use skiff_volume_api::relocation::Stage;
use skiff_volume_api::replicated::{ReplicatedVolume, Seat};

/// Until then, the volume's message may be from before the request.
const ANSWER_TIME: Duration = Duration::from_secs(15);

/// The status that the request should have, and the pods to evict.
pub(super) struct Plan {
    pub status: RelocationStatus,
    pub evicted: Vec<ObjectView<Pod>>,
}

impl Relocator {
    pub(super) async fn hand_over(
        &self,
        admission: &Admission<'_>,
        volume: &ReplicatedVolume,
    ) -> Result<Next, Obstacle> {
        let request = admission.request;
        let Plan { mut status, evicted } = plan(admission, volume)?;
        for pod in &evicted {
            // A disruption budget may allow it later.
            if let Err(refusal) = request_eviction(&self.ctx.client, pod).await {
                status.message = format!("cannot evict pod {}: {}", pod.name(), refusal.message);
            }
        }

        // An obstacle would set the phase back, and so take the wish away.
        let phase = status.phase;
        let written = async {
            self.report(request, status).await?;
            if phase == RelocationPhase::Completed { self.mark(request).await } else { Ok::<_, StepError>(()) }
        };
        let is_new = written.await.is_ok() && phase != request.status.phase;
        Ok(if is_new { Next::Now } else { Next::After(WAIT_PAUSE / 4) })
    }
}

/// Pure.
pub(super) fn plan(admission: &Admission<'_>, volume: &ReplicatedVolume) -> Result<Plan, Obstacle> {
    let Admission { snap, request, .. } = *admission;
    if request.status.phase == RelocationPhase::Pending {
        return admit(admission, volume);
    }

    let target = &request.status.target_node_name;
    let in_phase = |phase, message: String| {
        let standby = volume.status.at(Seat::Standby).filter(|_| !volume.status.is_paired());
        let progress = standby.and_then(|it| it.report.resync_percent).map(|percent| Progress {
            bytes_done: volume.status.bytes / 100 * u64::from(percent),
            bytes_total: volume.status.bytes,
        });
        let completion_time = (phase == RelocationPhase::Completed).then(|| snap.now());
        let status = RelocationStatus { phase, message, progress, completion_time, ..request.status.clone() };
        Ok(Plan { status, evicted: Vec::new() })
    };
    let copying = || volume.status.obstacle().unwrap_or_default();
    let is_answered = request.status.start_time.is_none_or(|start| snap.now().since(start) > ANSWER_TIME);
    let finds_no_node = is_answered && !volume.status.message.is_empty();

    // The pods may go on failing over while the second copy moves.
    if volume.status.owner_node == *target || request.status.phase == RelocationPhase::Finishing {
        let away = &request.away_from;
        return match volume.status.seat_on(away) {
            Some(Seat::Owner) => Err(Obstacle::Refused(format!("the volume has gone back to node {away}"))),
            Some(Seat::Standby) if finds_no_node => {
                Err(Obstacle::Refused(format!("its second copy stays on node {away}: {}", volume.status.message)))
            }
            None if volume.status.is_served() && (away.is_empty() || volume.status.is_paired()) => {
                let (owner, standby) = (&volume.status.owner_node, &volume.status.standby_node);
                in_phase(
                    RelocationPhase::Completed,
                    format!("the volume is on node {owner}, with a copy on node {standby}"),
                )
            }
            Some(Seat::Standby) | None => in_phase(RelocationPhase::Finishing, copying()),
        };
    }

    if !is_ready(snap, target) {
        return Err(Obstacle::Refused(format!("node {target} is not ready")));
    }
    if volume.status.seat_on(target).is_none() && finds_no_node {
        return Err(Obstacle::Refused(volume.status.message.clone()));
    }
    if !is_ready_on(volume, target) {
        return in_phase(RelocationPhase::Copying, copying());
    }
    if let Some(other) =
        pods::group(snap, admission.volume).iter().skip(1).find(|other| !may_follow(snap, other, target))
    {
        if pending_move(snap, other).is_none() && active_record(other).is_none() {
            return Err(Obstacle::Refused(format!(
                "pods also need volume {}, which does not move to node {target}",
                other.name()
            )));
        }
        return in_phase(RelocationPhase::Copying, format!("waiting for volume {}", other.name()));
    }

    // A successor could not start before the last pod has ended, so the budget would never allow that.
    let budget = pods::blocking_budget(snap, &pods_to_stop(admission, target)?);
    if let Some(budget) = budget.filter(|_| request.status.phase == RelocationPhase::Copying) {
        return in_phase(
            RelocationPhase::Copying,
            format!("PodDisruptionBudget {budget} does not allow to stop the pods"),
        );
    }

    // The successors can go only to the target once the phase is stored.
    let mut plan = in_phase(RelocationPhase::Stopping, "waiting for the pods to end".into())?;
    if request.status.phase == RelocationPhase::Stopping {
        plan.evicted = pods_to_stop(admission, target)?;
    }
    Ok(plan)
}

fn admit(admission: &Admission<'_>, volume: &ReplicatedVolume) -> Result<Plan, Obstacle> {
    let Admission { snap, request, .. } = *admission;
    admission.source()?;
    if !request.node_path.is_empty() {
        return Err(Obstacle::Refused("the copies of a replicated volume cannot be given a path".into()));
    }
    if !volume.status.is_served() {
        return Err(Obstacle::Waiting("no node serves the volume: see `skiff status`".into()));
    }

    let (owner, away) = (&volume.status.owner_node, &request.away_from);
    let target = match request.node_name.as_str() {
        "" if !away.is_empty() && away != owner => owner,
        "" => &volume.status.standby_node,
        node => node,
    };
    if target == away.as_str() {
        return Err(Obstacle::Refused("the volume has no other node to go to".into()));
    }
    if target == owner && volume.status.seat_on(away).is_none() {
        return Err(Obstacle::Needless(format!("the volume is on node {owner}")));
    }

    if target != owner {
        let node =
            snap.find::<Node>("", target).ok_or_else(|| Obstacle::Refused(format!("node {target} does not exist")))?;
        let checked = admission.check_node(&node, &pods::group(snap, admission.volume), Directory::Present);
        checked.map_err(|why| admission.refusal(format!("node {target}: {why}"), Directory::Present))?;
        pods_to_stop(admission, target)?;
    }
    let status = RelocationStatus {
        phase: RelocationPhase::Copying,
        source_node_name: owner.clone(),
        target_node_name: target.to_owned(),
        start_time: Some(snap.now()),
        ..RelocationStatus::default()
    };
    Ok(Plan { status, evicted: Vec::new() })
}

fn pods_to_stop(admission: &Admission<'_>, target: &str) -> Result<Vec<ObjectView<Pod>>, Obstacle> {
    let mut pods = pods::users(admission.snap, admission.volume);
    pods.retain(|pod| pod.is_scheduled() && !pod.is_deleting() && pod.spec.node_name != target);
    pods::without_controller(&pods).map_or(Ok(pods), |why| Err(Obstacle::Refused(why)))
}

fn is_ready_on(volume: &ReplicatedVolume, node: &str) -> bool {
    volume.status.owner_node == node || (volume.status.is_paired() && volume.status.standby_node == node)
}

/// Whether another volume of the same pods is on `node`, or only has to stop them to get there.
fn may_follow(snap: &Snapshot, other: &Volume, node: &str) -> bool {
    match (ReplicatedVolume::of(snap, other), active_record(other)) {
        (_, Some(record)) => record.target.node == node && record.stage >= Stage::Copied,
        (Some(replicated), None) => is_ready_on(&replicated, node),
        (None, None) => placement::node_of(snap, other) == node,
    }
}
