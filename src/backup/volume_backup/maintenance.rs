//! Looks after the repositories, one at a time: brings the objects up to date, forgets, prunes and checks.
//!
//! Nothing here outlasts a leader but what it writes to objects. What a new one has missed, the next backup makes up.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use crate::activity::JOB_LEASE;
use crate::catalog::{Correction, Entry, Listing};
use crate::record::{self, MESSAGE_BYTES_MAX, RECOVERED, Record, SCHEDULED};
use crate::repository::RepositoryError;
use crate::schedule::{self, CHECK_PARTS};
use crate::situation::{DAMAGED, Situation, claim_of};
use crate::{Backups, Context, metrics, retention};
use skiff_base::backoff::Backoff;
use skiff_base::text::abbreviate;
use skiff_base::work_queue::WorkQueue;
use skiff_client::identity::Identity;
use skiff_client::{Change, ObjectEvent};
use skiff_object::kind::{NAMESPACE, PERSISTENT_VOLUME_CLAIM};
use skiff_object::view::Reference;
use skiff_object::{Key, ObjectRef, Reason, Status, Timestamp};
use skiff_restic::Error as ResticError;
use skiff_volume_api::backups::{BackupPhase, BackupStatus, RepositoryId, VOLUME_BACKUP};
use skiff_volume_api::newest::FOREIGN;

const DISCOVERY_PERIOD: Duration = Duration::from_secs(6 * 3600);
const PRUNE_PERIOD: Duration = Duration::from_secs(24 * 3600);
/// After `spec.forget`, whose data somebody wants to be gone.
const REQUESTED_PRUNE_PERIOD: Duration = Duration::from_secs(600);
/// A running restic writes a new lock every 5 minutes. After this time it takes one for stale itself.
const RELOCK_TIME: Duration = Duration::from_secs(1800);
const BUSY_PAUSE: Duration = Duration::from_secs(10);
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(3600));

const SHARED: &str = "another copy of this cluster has made backups to this repository within a week, so retention is \
                      stopped. If that copy still runs, give it another destination";
const GONE: &str = "its snapshot is not in the repository";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Work {
    /// Finds the repositories of a namespace, or with an empty name of all.
    Discover(String),
    Repository(RepositoryId),
}

#[derive(Debug, thiserror::Error)]
enum MaintenanceError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    Restic(#[from] ResticError),
    #[error("cannot update a VolumeBackup or PersistentVolume: {0}")]
    Api(#[from] Status),
    #[error("the destination has none of its backups: it was emptied, or --volume-backups names another one")]
    Empty,
}

struct Maintenance<'a> {
    ctx: &'a Context,
    backups: &'a Backups,
    start_time: Timestamp,
    /// From then on, no job of an earlier leader runs unknown to this one.
    settled: Duration,
}

/// What this leader knows of a repository. Durations are times of the monotonic clock.
#[derive(Default)]
struct Memory {
    listing: Listing,
    /// The snapshots that it had when this leader first saw it, and those that have had an object of this cluster since.
    known: Option<BTreeSet<String>>,
    wants_retention: bool,
    has_met_lock: bool,
    pruned: Option<Duration>,
    prune_due: Option<Duration>,
    locks_removed: Option<Duration>,
}

/// When the work has to be repeated, unless something changes before.
type Turn = Result<Option<Duration>, MaintenanceError>;

pub async fn run(ctx: &Context) {
    let Some(backups) = &ctx.backups else { return };
    let start_time = Timestamp::from_secs(ctx.cache.now().as_secs());
    let maintenance = Maintenance { ctx, backups, start_time, settled: ctx.cache.elapsed() + JOB_LEASE };
    record::cached(ctx).await;

    let mut changes = ctx.cache.subscribe(&[&VOLUME_BACKUP, &NAMESPACE]);
    let mut memories: HashMap<RepositoryId, Memory> = HashMap::new();
    let mut failures: HashMap<Work, u32> = HashMap::new();
    let mut queue: WorkQueue<Work> = WorkQueue::default();
    queue.add(Work::Discover(String::new()));

    // That covers the namespaces which exist.
    let mut pending = changes.take();
    pending.retain(|(key, _)| !NAMESPACE.is(key.resource()));
    loop {
        for (key, change) in pending.drain(..).chain(changes.take()) {
            for work in maintenance.woken_by(&key, &change, &mut memories) {
                queue.add(work);
            }
        }

        let Some(work) = queue.pop(ctx.cache.elapsed()) else {
            let pause = queue.next_timer().map_or(DISCOVERY_PERIOD, |at| at.saturating_sub(ctx.cache.elapsed()));
            // Without changes, a timer is due.
            pending = tokio::time::timeout(pause, changes.next()).await.unwrap_or_default();
            continue;
        };
        let result = match &work {
            Work::Discover(namespace) => maintenance.discover(namespace, &mut queue).await,
            Work::Repository(id) => {
                let result = maintenance.turn(id, memories.entry(id.clone()).or_default()).await;
                if matches!(result, Ok(None)) && memories.get(id).is_some_and(|it| it.known.is_none()) {
                    memories.remove(id);
                }
                result
            }
        };
        queue.done(&work);

        let count = failures.remove(&work).unwrap_or(0) + 1;
        match result {
            Ok(None) => (),
            Ok(Some(pause)) => queue.add_at(work, ctx.cache.elapsed() + pause),
            Err(error) => {
                tracing::warn!(?work, %error, "cannot maintain the backups of volumes; retrying");
                metrics::FAILURES.with(&["maintenance"]).add(1);
                failures.insert(work.clone(), count);
                queue.add_at(work, ctx.cache.elapsed() + RETRY.delay(count));
            }
        }
    }
}

impl Maintenance<'_> {
    fn woken_by(&self, key: &Key, change: &Change, memories: &mut HashMap<RepositoryId, Memory>) -> Vec<Work> {
        if NAMESPACE.is(key.resource()) {
            let uids = [&change.before, &change.after].map(|state| state.as_ref().map(|it| it.meta().uid()));
            let is_new = uids[1].is_some() && uids[0] != uids[1];
            return if is_new { vec![Work::Discover(key.name().into())] } else { Vec::new() };
        }

        let snap = self.ctx.cache.snapshot();
        let before = change.before.as_ref().and_then(Record::read);
        let after = change.after.as_ref().and_then(Record::read);
        if let Some(record) = &after
            && let Some(id) = record.repository(&snap)
            && record.recovered_snapshot().is_none()
            && record.end_time() >= self.start_time
            && before.as_ref().is_none_or(|before| before.status.phase != record.status.phase)
        {
            let memory = memories.entry(id.clone()).or_default();
            memory.wants_retention |= record.is_completed() && record.is_scheduled();
            memory.has_met_lock |=
                record.has_failed() && record.status.message.contains(&ResticError::Locked.to_string());
        }

        let is_running = after.as_ref().is_some_and(Record::needs_job);
        let ids = before.iter().chain(&after).filter_map(|record| record.repository(&snap)).filter(|_| !is_running);
        ids.cloned().map(Work::Repository).collect()
    }

    async fn discover(&self, namespace: &str, queue: &mut WorkQueue<Work>) -> Turn {
        let snap = self.ctx.cache.snapshot();
        let Some(cluster) = record::cluster_id(&snap) else { return Ok(Some(BUSY_PAUSE)) };
        // Otherwise each namespace that has come and gone would be retried while the destination fails.
        if !namespace.is_empty() && !record::is_active(&snap, namespace) {
            return Ok(None);
        }

        for id in self.backups.all(cluster, namespace).await? {
            queue.add(Work::Repository(id));
        }
        Ok(namespace.is_empty().then_some(DISCOVERY_PERIOD))
    }

    /// Maintains a repository, and tells its claim what is wrong.
    async fn turn(&self, id: &RepositoryId, memory: &mut Memory) -> Turn {
        if !record::is_active(&self.ctx.cache.snapshot(), id.namespace()) {
            return Ok(None);
        }
        let result = self.maintain(id, memory).await;
        memory.has_met_lock |= matches!(result, Err(MaintenanceError::Restic(ResticError::Locked)));

        let now = self.ctx.cache.elapsed();
        let has_removed_locks = memory.locks_removed.is_some_and(|time| now < time + RELOCK_TIME);
        let situation = Situation::of(&self.ctx.cache.snapshot(), id);
        let error = match &result {
            Err(MaintenanceError::Api(status)) if status.is(Reason::Conflict) || status.is(Reason::NotFound) => {
                return Ok(Some(BUSY_PAUSE));
            }
            _ if situation.is_damaged() => return result,
            // A power cut during a backup leaves a lock. It is an error only if its removal does not help.
            Err(MaintenanceError::Restic(ResticError::Locked)) if !situation.is_shared && !has_removed_locks => {
                return Ok(Some(self.settled.saturating_sub(now).max(BUSY_PAUSE)));
            }
            Err(MaintenanceError::Restic(error @ ResticError::Damaged(_))) => format!("{DAMAGED}{error}"),
            Err(error) => error.to_string(),
            // A drill expects its original to go on.
            Ok(_) if situation.is_shared && !self.backups.is_read_only() => SHARED.to_owned(),
            Ok(_) => String::new(),
        };
        self.set_error(&situation, &error).await?;
        result
    }

    async fn maintain(&self, id: &RepositoryId, memory: &mut Memory) -> Turn {
        if !self.update_objects(id, memory).await? || self.backups.is_read_only() {
            return Ok(None);
        }

        let situation = Situation::of(&self.ctx.cache.snapshot(), id);
        let requested: Vec<&Record> =
            situation.records.iter().filter(|it| it.spec.forget && it.is_completed()).collect();
        let may_erase = !situation.is_shared && !situation.is_damaged();
        let has_garbage = memory.wants_retention || !memory.listing.drafts.is_empty();
        let next_check = self.next_check(&situation);
        let is_check_due = next_check.is_some_and(|time| time <= situation.now);

        let is_prune_due = memory.prune_due.is_some_and(|due| due <= self.ctx.cache.elapsed());
        if !requested.is_empty() || is_check_due || memory.has_met_lock || (may_erase && (has_garbage || is_prune_due))
        {
            let exclusive = self.backups.activity.exclude_jobs(id, self.ctx.cache.elapsed());
            let Some(exclusive) = exclusive.filter(|_| !situation.is_busy) else { return Ok(Some(BUSY_PAUSE)) };

            self.remove_locks(id, &situation, memory).await?;
            self.forget_requested(id, &situation, &requested, memory).await?;
            let mut pruned = Ok(());
            if may_erase {
                self.apply_retention(id, &situation, memory).await?;
                pruned = self.prune(id, memory).await;
            }
            // Damage fails every prune, and only the check can tell.
            if is_check_due {
                exclusive.admit_restores();
                self.check(id, &situation).await?;
                return pruned.map(|()| Some(BUSY_PAUSE));
            }
            pruned?;
        }

        let now = self.ctx.cache.elapsed();
        let pauses = [
            next_check.map(|time| time.since(situation.now)),
            memory.prune_due.filter(|_| may_erase).map(|due| due.saturating_sub(now)),
            memory.has_met_lock.then(|| self.settled.saturating_sub(now)),
            requested.iter().any(|record| situation.needed.contains(record.name())).then_some(BUSY_PAUSE * 6),
        ];
        Ok(pauses.into_iter().flatten().min())
    }

    /// Makes the objects show the repository's backups. `false` if there is nothing to maintain.
    async fn update_objects(&self, id: &RepositoryId, memory: &mut Memory) -> Result<bool, MaintenanceError> {
        // Before the listing, or a backup that completes meanwhile would seem to be gone.
        let records = Record::all_in(&self.ctx.cache.snapshot(), id.namespace());
        let ids = self.backups.snapshot_ids(id).await?;

        let is_here = |record: &&Record| record.is_completed() && record.status.repository.as_ref() == Some(id);
        let shown: BTreeSet<String> = records.iter().filter(is_here).map(|it| it.status.snapshot_id.clone()).collect();
        if ids.is_empty() {
            // A prune would erase the data from which `restic recover` can bring them back.
            if records.iter().filter(is_here).any(|record| !record.spec.forget) {
                return Err(MaintenanceError::Empty);
            }
            // restic fails unless the repository is there, and so really has no snapshots.
            if !shown.is_empty() || memory.prune_due.is_some() || memory.has_met_lock {
                memory.listing = self.backups.list(id).await?;
                return Ok(true);
            }
            return Ok(false);
        }

        memory.note_snapshots(&ids, &records);
        if ids != memory.listing.ids {
            let is_attributed = !records.iter().filter(is_here).any(Record::lacks_provenance);
            if ids == shown && is_attributed && !memory.wants_retention {
                memory.listing = Listing::default();
                return Ok(true);
            }
            memory.listing = self.backups.list(id).await?;
        }

        let identity = Identity::of(&self.ctx.cache.snapshot());
        let is_foreign = |entry: &Entry| identity.as_ref().is_none_or(|it| memory.listing.is_foreign(entry, it));
        for correction in memory.listing.corrections(id, &records) {
            match correction {
                Correction::Create { name, entry } => {
                    let is_foreign = is_foreign(entry) || self.has_appeared(entry, memory);
                    let created = self.recover(id, &name, entry, is_foreign).await?;
                    self.complete(id, &created, entry).await?;
                }
                Correction::Complete { record, entry } | Correction::Attribute { record, entry } => {
                    // The label comes first, so that no restore finds the object complete without it.
                    let object = if is_foreign(entry) {
                        record::mark_foreign(self.ctx, &record.object).await?
                    } else {
                        record.object.clone()
                    };
                    self.complete(id, &object, entry).await?;
                }
                Correction::MarkGone(record) => {
                    let status =
                        BackupStatus { phase: BackupPhase::Failed, message: GONE.into(), ..record.status.clone() };
                    record::write_status(self.ctx, &record.object, &status).await?;
                    let regarding = Reference::to(&VOLUME_BACKUP, &record.object);
                    self.ctx.recorder.record(ObjectEvent::warning(regarding, "BackupLost", GONE));
                }
            }
        }
        Ok(true)
    }

    /// Whether somebody else has added the backup while this leader ran. A server on a cloned disk has the incarnation
    /// of its original, so the tags cannot tell the two apart.
    fn has_appeared(&self, entry: &Entry, memory: &Memory) -> bool {
        let is_known = memory.known.as_ref().is_some_and(|ids| ids.contains(&entry.id));
        !is_known && entry.time > self.start_time && !self.backups.activity.is_own(&entry.job)
    }

    async fn complete(&self, id: &RepositoryId, object: &ObjectRef, entry: &Entry) -> Result<(), Status> {
        record::write_status_and_provenance(self.ctx, object, &entry.status(id), Some(&entry.provenance)).await
    }

    /// Creates the object of a backup, without a status.
    async fn recover(
        &self,
        id: &RepositoryId,
        name: &str,
        entry: &Entry,
        is_foreign: bool,
    ) -> Result<ObjectRef, Status> {
        let claim = claim_of(&self.ctx.cache.snapshot(), id);
        let claim_name = claim.as_ref().map_or(id.claim(), |claim| claim.name());

        let mut object = record::new_object(id.namespace(), name, claim_name);
        object["metadata"]["annotations"][RECOVERED] = entry.id.as_str().into();
        if entry.is_scheduled {
            object["metadata"]["labels"][SCHEDULED] = "true".into();
        }
        if is_foreign {
            object["metadata"]["labels"][FOREIGN] = "true".into();
        }

        match record::create(self.ctx, object).await {
            // It was made during the listing. The next turn sees it.
            Err(status) if status.is(Reason::AlreadyExists) => Err(Status::new(Reason::Conflict, status.message)),
            created => created,
        }
    }

    /// restic takes a lock for stale only after 30 minutes. The caller has excluded the jobs of this leader.
    async fn remove_locks(
        &self,
        id: &RepositoryId,
        situation: &Situation,
        memory: &mut Memory,
    ) -> Result<(), MaintenanceError> {
        let now = self.ctx.cache.elapsed();
        if !memory.has_met_lock || now < self.settled {
            return Ok(());
        }
        if !situation.is_shared {
            memory.locks_removed = Some(now);
            self.backups.remove_locks(id).await?;
        }
        memory.has_met_lock = false;
        Ok(())
    }

    async fn forget_requested(
        &self,
        id: &RepositoryId,
        situation: &Situation,
        requested: &[&Record],
        memory: &mut Memory,
    ) -> Result<(), MaintenanceError> {
        let free: Vec<&Record> = requested.iter().copied().filter(|it| !situation.needed.contains(it.name())).collect();
        if free.is_empty() {
            return Ok(());
        }

        let existing = self.backups.snapshot_ids(id).await?;
        let mut ids: Vec<String> = free.iter().map(|record| record.status.snapshot_id.clone()).collect();
        ids.retain(|id| existing.contains(id));
        self.forget(id, &ids, memory).await?;
        if !ids.is_empty() {
            memory.owe_prune(self.ctx.cache.elapsed(), REQUESTED_PRUNE_PERIOD);
        }
        for record in free {
            record::delete(self.ctx, record).await?;
        }
        Ok(())
    }

    async fn apply_retention(
        &self,
        id: &RepositoryId,
        situation: &Situation,
        memory: &mut Memory,
    ) -> Result<(), MaintenanceError> {
        let now = self.ctx.cache.elapsed();
        let drafts = memory.listing.drafts.clone();
        if !drafts.is_empty() {
            self.forget(id, &drafts, memory).await?;
            memory.prune_due.get_or_insert(now + PRUNE_PERIOD);
        }

        let claim = situation.claim.as_ref().filter(|claim| memory.wants_retention && !claim.is_deleting());
        if let Some(retention) = claim.and_then(|claim| self.backups.policy(claim).retention) {
            let mut expired = retention::expired(situation.candidates(&memory.listing), &retention, situation.now);
            let records_of = |id: &str| -> Vec<&Record> {
                situation.records.iter().filter(|record| record.status.snapshot_id == id).collect()
            };
            expired.retain(|id| !records_of(id).iter().any(|record| situation.needed.contains(record.name())));
            let records: Vec<&Record> = expired.iter().flat_map(|id| records_of(id)).collect();

            self.forget(id, &expired, memory).await?;
            if !expired.is_empty() {
                memory.owe_prune(now, PRUNE_PERIOD);
            }
            for record in records {
                record::delete(self.ctx, record).await?;
            }
        }
        memory.wants_retention = false;
        Ok(())
    }

    async fn forget(
        &self,
        id: &RepositoryId,
        snapshots: &[String],
        memory: &mut Memory,
    ) -> Result<(), MaintenanceError> {
        if !snapshots.is_empty() {
            self.backups.forget(id, snapshots).await?;
            memory.listing.remove(snapshots);
        }
        Ok(())
    }

    async fn prune(&self, id: &RepositoryId, memory: &mut Memory) -> Result<(), MaintenanceError> {
        // A removed lock may have been that of another cluster's first backup, whose data no snapshot has yet.
        let earliest = memory.locks_removed.map_or(Duration::ZERO, |time| time + RELOCK_TIME);
        memory.prune_due = memory.prune_due.map(|due| due.max(earliest));

        if memory.prune_due.is_some_and(|due| due <= self.ctx.cache.elapsed()) {
            for repository in self.backups.open_all(id).await? {
                repository.prune().await?;
            }
            memory.pruned = Some(self.ctx.cache.elapsed());
            memory.prune_due = None;
        }
        Ok(())
    }

    /// Only while there is a volume to record it.
    fn next_check(&self, situation: &Situation) -> Option<Timestamp> {
        let schedule = self.backups.config.check_schedule.as_ref().filter(|_| situation.volume.is_some())?;
        let first = situation.records.iter().filter(|record| record.is_completed()).map(Record::end_time).min()?;
        schedule::next_check(schedule, situation.state.last_check_time.unwrap_or(first), situation.now)
    }

    async fn check(&self, id: &RepositoryId, situation: &Situation) -> Result<(), MaintenanceError> {
        let Some(volume) = &situation.volume else { return Ok(()) };
        let Some(schedule) = &self.backups.config.check_schedule else { return Ok(()) };

        // A sound part says nothing about the one that was damaged.
        let parts = if situation.is_damaged() { 1 } else { CHECK_PARTS };
        let part = schedule::check_part(schedule, situation.now).min(parts);
        let repository = self.backups.open(id).await?;
        let error = match repository.check(part, parts).await {
            Ok(()) => String::new(),
            Err(error @ (ResticError::Damaged(_) | ResticError::WrongPassword)) => format!("{DAMAGED}{error}"),
            Err(error) => return Err(error.into()),
        };
        if !error.is_empty() {
            metrics::FAILURES.with(&["check"]).add(1);
        }
        self.set_error(situation, &error).await?;

        let now = self.ctx.cache.now();
        Ok(record::update_state(self.ctx, volume, |state| state.last_check_time = Some(now)).await?)
    }

    async fn set_error(&self, situation: &Situation, error: &str) -> Result<(), Status> {
        let Some((claim, volume)) = situation.claim.as_ref().zip(situation.volume.as_ref()) else { return Ok(()) };
        let error = abbreviate(error, MESSAGE_BYTES_MAX).into_owned();

        if !error.is_empty() && error != situation.state.repository_error {
            let reason = if error.starts_with(DAMAGED) { "BackupRepositoryDamaged" } else { "BackupRepositoryError" };
            let regarding = Reference::to(&PERSISTENT_VOLUME_CLAIM, claim.object());
            self.ctx.recorder.record(ObjectEvent::warning(regarding, reason, error.as_str()));
        }
        record::update_state(self.ctx, volume, |state| state.repository_error.clone_from(&error)).await
    }
}

impl Memory {
    /// An object can be deleted long after its job is forgotten, and must not come back as another cluster's.
    fn note_snapshots(&mut self, ids: &BTreeSet<String>, records: &[Record]) {
        let known = self.known.get_or_insert_with(|| ids.clone());
        let own = records.iter().filter(|record| !record.is_foreign());
        known.extend(own.map(|record| record.status.snapshot_id.clone()));
        known.retain(|id| ids.contains(id));
    }

    fn owe_prune(&mut self, now: Duration, period: Duration) {
        let due = self.pruned.map_or(now, |pruned| pruned + period);
        self.prune_due = Some(self.prune_due.map_or(due, |owed| owed.min(due)));
    }
}

#[cfg(test)]
mod tests;
