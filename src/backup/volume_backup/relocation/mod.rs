//! Relocation: gives a volume a new directory, for a move, a restore in place or a failover.
//!
//! At every moment one complete copy exists, and at most one is written. [`admit`], [`step`] and [`failover`] decide
//! from a snapshot and the records on the PersistentVolume; [`begin`] and [`execute`] do the IO.

mod admit;
mod begin;
mod execute;
mod failover;
mod handover;
mod pods;
mod replicated;
mod request;
mod step;
mod survivor;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};

use self::admit::{ARRIVAL_TIME, Obstacle};
use self::request::{HANDLED, Request};
use self::step::Term;
use crate::Context;
use crate::pump::MirrorError;
use crate::record::observe;
use skiff_base::backoff::Backoff;
use skiff_base::service::Scope;
use skiff_base::work_queue::WorkQueue;
use skiff_client::volumes::{Claim, Volume};
use skiff_client::{Change, EventType, ObjectEvent, Snapshot};
use skiff_controllers::local_path::placement::is_cached;
use skiff_object::kind::{NODE, PERSISTENT_VOLUME, STORAGE_CLASS};
use skiff_object::tree::{json, to_tree};
use skiff_object::view::{Node, PersistentVolume, Reference};
use skiff_object::{Key, ObjectRef, PatchKind, Reason, Status};
use skiff_volume_api::backups::{FAILOVER, RelocationPhase, RelocationStatus, VOLUME_MOVE, VOLUME_RESTORE};
use skiff_volume_api::relocation::{RECORDS, Record, records};

/// How often a request that waits is looked at.
const WAIT_PAUSE: Duration = Duration::from_secs(2);
/// The same for a held volume that its node still has in use, and for a cache that is behind.
const HELD_PAUSE: Duration = Duration::from_millis(100);
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// Keeps the timeouts of a held volume exact to this time.
const HELD_RETRY_MAX: Duration = Duration::from_secs(5);

struct Relocator {
    ctx: Arc<Context>,
    term: Mutex<Term>,
    /// Requests begin one at a time, so that each sees the targets of the others, and the limit holds.
    admission: tokio::sync::Mutex<()>,
    /// Companions switch or give up one at a time, so that each sees what the others have done.
    verdicts: tokio::sync::Mutex<()>,
}

/// When to look at a key again, if nothing changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Next {
    /// The snapshot is outdated by an own write.
    Now,
    After(Duration),
    Never,
}

#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("{0}")]
    Temporary(String),
    /// Ends a relocation that has not switched yet.
    #[error("{0}")]
    Permanent(String),
    #[error("the cache is behind the API server")]
    Stale,
}

impl From<Status> for StepError {
    fn from(status: Status) -> Self {
        if status.is(Reason::Conflict) { Self::Stale } else { Self::Temporary(status.message) }
    }
}

impl From<MirrorError> for StepError {
    fn from(error: MirrorError) -> Self {
        if error.is_permanent() { Self::Permanent(error.to_string()) } else { Self::Temporary(error.to_string()) }
    }
}

pub fn start(scope: &Scope, ctx: Arc<Context>) {
    let term = Mutex::new(Term { start_time: ctx.cache.now(), known: HashSet::new() });
    let relocator = Arc::new(Relocator { ctx, term, admission: Default::default(), verdicts: Default::default() });
    scope.supervise("volume relocation", move || relocator.clone().run());
}

impl Relocator {
    async fn run(self: Arc<Self>) -> Result<(), !> {
        let cache = &self.ctx.cache;
        cache.synced().await;
        let mut changes = cache.subscribe(&[&NODE, &STORAGE_CLASS, &PERSISTENT_VOLUME, &VOLUME_MOVE, &VOLUME_RESTORE]);
        let mut queue = WorkQueue::default();
        let mut failures: HashMap<Key, u32> = HashMap::new();
        let mut running = FuturesUnordered::new();
        loop {
            let now = cache.elapsed();
            while let Some(key) = queue.pop(now) {
                running.push(self.turn(key));
            }
            let timer = queue.next_timer().map(|at| at.saturating_sub(now));
            tokio::select! {
                changes = changes.next() => {
                    affected(&cache.snapshot(), &changes).into_iter().for_each(|key| queue.add(key));
                }
                Some((key, result)) = running.next() => {
                    queue.done(&key);
                    let count = failures.remove(&key).unwrap_or_default() + 1;
                    match result {
                        Ok(Next::Now) => queue.add(key),
                        Ok(Next::After(pause)) => queue.add_at(key, cache.elapsed() + pause),
                        Ok(Next::Never) => (),
                        Err(StepError::Stale) => queue.add_at(key, cache.elapsed() + HELD_PAUSE),
                        Err(error) => {
                            tracing::debug!(%key, %error, count, "cannot move or restore a volume; retrying");
                            failures.insert(key.clone(), count);
                            let pause = retry_pause(&cache.snapshot(), &key, count);
                            queue.add_at(key, cache.elapsed() + pause);
                        }
                    }
                }
                () = tokio::time::sleep(timer.unwrap_or(Duration::MAX)), if timer.is_some() => (),
            }
        }
    }

    async fn turn(&self, key: Key) -> (Key, Result<Next, StepError>) {
        let snap = self.ctx.cache.snapshot();
        let result = if !PERSISTENT_VOLUME.is(key.resource()) {
            self.sync_request(&snap, &key).await
        } else if let Some(volume) = snap.get::<PersistentVolume>(&key) {
            self.sync_volume(&snap, &volume).await
        } else {
            Ok(Next::Never)
        };
        (key, result)
    }

    /// Refuses a request whose claim has no volume. All others are served in the turns of their volumes.
    async fn sync_request(&self, snap: &Snapshot, key: &Key) -> Result<Next, StepError> {
        let Some(request) = snap.object(key).and_then(Request::read) else { return Ok(Next::Never) };
        let volumes = snap.volumes_naming(key.namespace(), &request.claim_name);
        let begun: Vec<Record> = volumes.iter().filter_map(|volume| records(volume.meta()).ok()).flatten().collect();
        if !request.is_open(&begun) {
            return Ok(Next::Never);
        }

        // The claim may yet be deleted while the request waits.
        let claim: Option<Claim> = snap.find(key.namespace(), &request.claim_name);
        if claim.is_some_and(|claim| claim.volume(snap).is_some())
            || snap.now().since(request.creation_time()) < ARRIVAL_TIME
        {
            return Ok(Next::After(WAIT_PAUSE));
        }
        let why = format!("claim {:?} does not exist or is not bound", request.claim_name);
        self.report_obstacle(&request, Obstacle::Refused(why)).await
    }

    async fn sync_volume(&self, snap: &Snapshot, volume: &Volume) -> Result<Next, StepError> {
        let all =
            records(volume.meta()).map_err(|error| StepError::Temporary(format!("annotation {RECORDS}: {error}")))?;
        // Until then, a request would seem to be deleted.
        let knows_requests = is_cached(snap, &VOLUME_MOVE) && is_cached(snap, &VOLUME_RESTORE);
        if !all.is_empty() && !knows_requests {
            return Ok(Next::After(WAIT_PAUSE));
        }
        if let Some(record) = all.iter().find(|record| record.stage.is_active()) {
            return self.advance(snap, volume, &all, record).await;
        }
        // The annotation was removed by hand.
        if all.is_empty() && volume.meta().has_finalizer(RECORDS) {
            return self.write_records(snap, volume, &[]).await;
        }

        // A clean-up that fails or waits for a node holds up neither another one nor a new request.
        let mut result = Ok(Next::Never);
        for record in &all {
            match self.advance(snap, volume, &all, record).await {
                Ok(Next::Now) => return Ok(Next::Now),
                Ok(next) => result = result.map(|earlier| next.min(earlier)),
                Err(error) => result = Err(error),
            }
        }

        if let Some(request) = Request::next_for(snap, volume, &all) {
            return self.begin(snap, volume, &request).await;
        }
        if let Some(tree) = failover::missing_move(snap, volume, &all) {
            match self.ctx.client.create(&VOLUME_MOVE, tree).await {
                Err(status) if !status.is(Reason::AlreadyExists) => return Err(status.into()),
                _ => (),
            }
        }
        result
    }

    /// Fails if the volume has changed since `snap`.
    async fn write_records(&self, snap: &Snapshot, volume: &Volume, all: &[Record]) -> Result<Next, StepError> {
        let written = self.ctx.client.update(&PERSISTENT_VOLUME, step::volume_with(snap, volume, all)).await?;
        observe(&self.ctx, &PERSISTENT_VOLUME, &written).await;
        Ok(Next::Now)
    }

    async fn report_obstacle(&self, request: &Request, obstacle: Obstacle) -> Result<Next, StepError> {
        let (phase, message) = match obstacle {
            Obstacle::Waiting(why) => (RelocationPhase::Pending, why),
            Obstacle::Refused(why) => (RelocationPhase::Failed, why),
            Obstacle::Needless(why) => (RelocationPhase::Completed, format!("nothing to do: {why}")),
        };
        let has_ended = phase != RelocationPhase::Pending;
        let completion_time = has_ended.then(|| self.ctx.cache.now());
        self.report(request, RelocationStatus { phase, message, completion_time, ..RelocationStatus::default() })
            .await?;

        if !has_ended {
            return Ok(Next::After(WAIT_PAUSE));
        }
        self.mark(request).await?;
        Ok(Next::Now)
    }

    /// Writes the status, and records an Event for a new phase.
    async fn report(&self, request: &Request, status: RelocationStatus) -> Result<(), StepError> {
        if !request::is_worth_writing(&request.status, &status) {
            return Ok(());
        }
        let kind = request.kind();
        let body = json!({"metadata": {"uid": request.uid()}, "status": to_tree(&status)});
        let written = self.ctx.client.patch(kind, request.object.key(), "status", PatchKind::Merge, &body).await?;
        observe(&self.ctx, kind, &written).await;
        if status.phase == request.status.phase {
            return Ok(());
        }

        let message = match status.message.as_str() {
            "" => format!(
                "claim {}: from node {} to node {}",
                request.claim_name, status.source_node_name, status.target_node_name
            ),
            message => format!("claim {}: {message}", request.claim_name),
        };
        let note = if status.phase == RelocationPhase::Failed { EventType::Warning } else { EventType::Normal };
        let reason = format!("{:?}", status.phase);
        self.ctx.recorder.record(ObjectEvent::new(Reference::to(kind, &request.object), note, &reason, message));
        Ok(())
    }

    async fn mark(&self, request: &Request) -> Result<(), StepError> {
        if !request.is_handled() {
            let body = json!({"metadata": {"uid": request.uid(), "annotations": {HANDLED: "true"}}});
            let written =
                self.ctx.client.patch(request.kind(), request.object.key(), "", PatchKind::Merge, &body).await?;
            observe(&self.ctx, request.kind(), &written).await;
        }
        Ok(())
    }

    fn term(&self) -> MutexGuard<'_, Term> {
        self.term.lock()
    }
}

fn retry_pause(snap: &Snapshot, key: &Key, failures: u32) -> Duration {
    let record = snap.object(key).and_then(Volume::new).and_then(|volume| step::active_record(&volume));
    let pause = RETRY.delay(failures);
    if record.is_some_and(|record| record.stage.holds_volume()) { pause.min(HELD_RETRY_MAX) } else { pause }
}

/// The volumes and requests that may have work after the changes.
fn affected(snap: &Snapshot, changes: &[(Key, Change)]) -> Vec<Key> {
    let has_work = |volume: &Volume| {
        let meta = volume.meta();
        meta.annotation(RECORDS).is_some()
            || meta.has_finalizer(RECORDS)
            || failover::missing_move(snap, volume, &[]).is_some()
    };
    let health = |node: &ObjectRef| {
        let node = node.view::<Node>();
        (node.is_ready(), node.is_out_of_service())
    };

    let mut keys = Vec::new();
    let mut concerns_all = false;
    for (key, change) in changes {
        if NODE.is(key.resource()) {
            concerns_all |= change.before.as_ref().map(health) != change.after.as_ref().map(health);
        } else if STORAGE_CLASS.is(key.resource()) {
            concerns_all |= change.after.as_ref().is_some_and(|class| class.meta().annotation(FAILOVER).is_some());
        } else if let Some(volume) = change.after.as_ref().and_then(Volume::new) {
            // A claim may be bound just after its request has arrived.
            if has_work(&volume) || Request::next_for(snap, &volume, &[]).is_some() {
                keys.push(key.clone());
            }
        } else if let Some(request) = change.latest().and_then(Request::read) {
            keys.push(key.clone());
            keys.extend(
                snap.volumes_naming(key.namespace(), &request.claim_name).iter().map(|volume| volume.key().clone()),
            );
        }
    }

    if concerns_all {
        keys.extend(snap.list::<PersistentVolume>("").into_iter().filter(has_work).map(|volume| volume.key().clone()));
    }
    keys
}
