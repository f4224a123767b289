//! Looks after the repositories, one at a time: brings the objects up to date, forgets, prunes, checks and
//! concludes repairs.
//!
//! Nothing here outlasts a leader but what it writes to objects. What a new one has missed, the next backup makes up.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use crate::activity::Exclusive;
use crate::catalog::{Correction, Entry, Listing};
use crate::record::{self, RECOVERED, Record, SCHEDULED};
use crate::repair::{self, Health, Stage};
use crate::repository::RepositoryError;
use crate::schedule::{self, CHECK_PARTS};
use crate::situation::{Situation, claim_of};
use crate::upkeep::{Leftovers, STALE_AFTER};
use crate::{Backups, Context, metrics, retention};
use skiff_base::backoff::Backoff;
use skiff_base::work_queue::WorkQueue;
use skiff_client::identity::Identity;
use skiff_client::{Change, ObjectEvent};
use skiff_object::kind::NAMESPACE;
use skiff_object::view::Reference;
use skiff_object::{Key, ObjectRef, Reason, Status, Timestamp};
use skiff_restic::Error as ResticError;
use skiff_volume_api::backups::{BackupPhase, BackupStatus, RepositoryId, VOLUME_BACKUP};
use skiff_volume_api::coverage::Exclusion;
use skiff_volume_api::newest::FOREIGN;

const DISCOVERY_PERIOD: Duration = Duration::from_secs(6 * 3600);
const PRUNE_PERIOD: Duration = Duration::from_secs(24 * 3600);
/// After `spec.forget`, whose data somebody wants to be gone, and after a backup that has left useless packs.
const REQUESTED_PRUNE_PERIOD: Duration = Duration::from_secs(600);
const KEYS_PERIOD: Duration = Duration::from_secs(600);
const LOCKED_PAUSE_MAX: Duration = Duration::from_secs(300);
/// Between the backups that are to replace damaged ones.
const RENEWAL: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(3600));
const BUSY_PAUSE: Duration = Duration::from_secs(10);
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(3600));

const SHARED: &str = "another copy of this cluster has made backups to this repository within a week, so retention is \
                      stopped. If that copy still runs, give it another destination";
const GONE: &str = "its snapshot is not in the repository";
const BROKEN: &str = "damage in the repository has destroyed a part of it, and a later backup is whole. Its snapshot stays \
                      in the repository's folder damaged for 14 days";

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
    #[error("cannot update a VolumeBackup or PersistentVolume: {0}")]
    Api(#[from] Status),
    #[error("the destination has none of its backups: it was emptied, or --volume-backups names another one")]
    Empty,
}

struct Maintenance<'a> {
    ctx: &'a Context,
    backups: &'a Backups,
    start_time: Timestamp,
}

/// What this leader knows of a repository. Durations are times of the monotonic clock.
#[derive(Default)]
struct Memory {
    listing: Listing,
    /// The snapshots that it had when this leader first saw it, and those that have had an object of this cluster since.
    known: Option<BTreeSet<String>>,
    wants_retention: bool,
    /// A backup was cancelled, and may have left packs.
    has_cancellation: bool,
    /// The UID of the last failed backup whose packs were seen to.
    failure: Option<String>,
    pruned: Option<Duration>,
    prune_due: Option<Duration>,
    /// When what an unfinished backup has stored is given up.
    leftovers_due: Option<Duration>,
    /// Since when locks of others have kept the maintenance out.
    locked: Option<Duration>,
    keys_checked: Option<Duration>,
    /// How many backups were requested for the present damage, and when the next one may be.
    renewals: u32,
    renewal_due: Duration,
}

/// When the work has to be repeated, unless something changes before.
type Turn = Result<Option<Duration>, MaintenanceError>;

pub async fn run(ctx: &Context) {
    let Some(backups) = &ctx.backups else { return };
    let start_time = Timestamp::from_secs(ctx.cache.now().as_secs());
    let maintenance = Maintenance { ctx, backups, start_time };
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
        }
        if let Some(record) = before.as_ref().filter(|record| record.needs_job() && after.is_none())
            && let Some(id) = record.repository(&snap)
        {
            memories.entry(id.clone()).or_default().has_cancellation = true;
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
        if result.is_err() {
            memory.keys_checked = None;
        }

        let now = self.ctx.cache.elapsed();
        let situation = Situation::of(&self.ctx.cache.snapshot(), id);
        let error = match &result {
            Err(MaintenanceError::Api(status)) if status.is(Reason::Conflict) || status.is(Reason::NotFound) => {
                return Ok(Some(BUSY_PAUSE));
            }
            // A power cut during a backup leaves a lock. It is an error only if it does not go stale.
            Err(MaintenanceError::Repository(RepositoryError::Restic(ResticError::Locked)))
                if now < *memory.locked.get_or_insert(now) + STALE_AFTER + LOCKED_PAUSE_MAX =>
            {
                let waited = now.saturating_sub(memory.locked.unwrap_or(now));
                return Ok(Some(waited.clamp(BUSY_PAUSE, LOCKED_PAUSE_MAX)));
            }
            _ if situation.is_damaged() => {
                let renewal = self.request_renewal(id, &situation, memory).await?;
                return result.map(|pause| pause.into_iter().chain(renewal).min());
            }
            Err(MaintenanceError::Repository(error)) if error.is_damage() => {
                repair::report(self.ctx, &situation, Health::Damaged(error)).await?;
                return result;
            }
            Err(error) => error.to_string(),
            // A drill expects its original to go on.
            Ok(_) if situation.is_shared && !self.backups.is_read_only() => SHARED.to_owned(),
            Ok(_) => String::new(),
        };
        memory.renewals = 0;
        repair::report(self.ctx, &situation, Health::Other(&error)).await?;
        result
    }

    async fn maintain(&self, id: &RepositoryId, memory: &mut Memory) -> Turn {
        if !self.backups.is_read_only() {
            self.mend_keys(id, memory).await?;
            self.find_leftovers(id, memory).await;
        }
        if !self.update_objects(id, memory).await? || self.backups.is_read_only() {
            return Ok(None);
        }

        let situation = Situation::of(&self.ctx.cache.snapshot(), id);
        let requested: Vec<&Record> =
            situation.records.iter().filter(|it| it.spec.forget && it.is_completed()).collect();
        let may_erase = !situation.is_shared && !situation.is_damaged();
        let has_garbage = memory.wants_retention || !memory.listing.drafts.is_empty();
        let next_check = self.next_check(&situation);
        let is_renewed = matches!(self.backups.repairs.stage(id), Stage::Renewed(_));
        let is_check_due = is_renewed || next_check.is_some_and(|time| time <= situation.now);

        let is_prune_due = memory.next_prune().is_some_and(|due| due <= self.ctx.cache.elapsed());
        if !requested.is_empty() || is_check_due || (may_erase && (has_garbage || is_prune_due)) {
            let exclusive = self.backups.activity.exclude_jobs(id, self.ctx.cache.elapsed());
            let Some(exclusive) = exclusive.filter(|_| !situation.is_busy) else { return Ok(Some(BUSY_PAUSE)) };

            self.forget_requested(id, &situation, &requested, memory).await?;
            let mut pruned = Ok(());
            if may_erase {
                self.apply_retention(id, &situation, memory).await?;
                pruned = self.prune(id, memory).await;
            }
            // Damage fails every prune, and only the check can tell.
            if is_check_due {
                self.check(id, &situation, &exclusive, memory).await?;
                return pruned.map(|()| Some(BUSY_PAUSE));
            }
            pruned?;
        }
        memory.locked = None;

        let now = self.ctx.cache.elapsed();
        let pauses = [
            next_check.map(|time| time.since(situation.now)),
            memory.next_prune().filter(|_| may_erase).map(|due| due.saturating_sub(now)),
            requested.iter().any(|record| situation.needed.contains(record.name())).then_some(BUSY_PAUSE * 6),
        ];
        Ok(pauses.into_iter().flatten().min())
    }

    /// Fails only for damage. A destination that can only be read still has backups to show.
    async fn mend_keys(&self, id: &RepositoryId, memory: &mut Memory) -> Result<(), RepositoryError> {
        let now = self.ctx.cache.elapsed();
        if memory.keys_checked.is_some_and(|time| now < time + KEYS_PERIOD) {
            return Ok(());
        }
        let Some(_reserved) = self.backups.activity.reserve(id) else { return Ok(()) };
        memory.keys_checked = Some(now);

        let mended = async {
            for upkeep in self.backups.upkeeps(id).await? {
                upkeep.mend_keys().await?;
            }
            Ok::<(), RepositoryError>(())
        };
        mended.await.or_else(|error| {
            tracing::debug!(repository = %id, %error, "cannot verify the keys of a repository");
            if error.is_damage() { Err(error) } else { Ok(()) }
        })
    }

    /// Plans the prune of what a failed or cancelled backup has stored. If that fails, the next turn tries again.
    async fn find_leftovers(&self, id: &RepositoryId, memory: &mut Memory) {
        let situation = Situation::of(&self.ctx.cache.snapshot(), id);
        let failure = situation.last_failure().map(|record| record.uid().to_owned());
        if situation.is_busy || !(memory.has_cancellation || (failure.is_some() && failure != memory.failure)) {
            return;
        }

        let found = async {
            for upkeep in self.backups.upkeeps(id).await? {
                let leftovers = upkeep.leftovers().await?;
                let has_little_room = upkeep.has_little_room().await?;
                memory.note_leftovers(leftovers, has_little_room, self.ctx.cache.elapsed());
            }
            Ok::<(), RepositoryError>(())
        };
        match found.await {
            Ok(()) => {
                memory.has_cancellation = false;
                memory.failure = failure;
            }
            Err(error) => tracing::debug!(repository = %id, %error, "cannot tell what a failed backup has left"),
        }
    }

    /// Has a claim with a schedule backed up ahead of its time, which mends its repository. Returns when to look again.
    async fn request_renewal(&self, id: &RepositoryId, situation: &Situation, memory: &mut Memory) -> Turn {
        let Some((claim, volume)) = situation.claim.as_ref().zip(situation.volume.as_ref()) else { return Ok(None) };
        let is_scheduled =
            self.backups.policy(claim).schedule.is_some() && Exclusion::of(claim, Some(volume)).is_none();
        if !is_scheduled || !matches!(self.backups.repairs.stage(id), Stage::Untouched | Stage::Mended) {
            return Ok(None);
        }

        let now = self.ctx.cache.elapsed();
        let records = Record::all_in(&self.ctx.cache.snapshot(), id.namespace());
        let is_under_way = records.iter().any(|record| record.spec.claim_name == claim.name() && record.needs_job());
        if !is_under_way && memory.renewal_due <= now {
            memory.renewals = memory.renewals.saturating_add(1);
            memory.renewal_due = now + RENEWAL.delay(memory.renewals);

            let name = schedule::backup_name(claim.name(), situation.now);
            let mut object = record::new_object(id.namespace(), &name, claim.name());
            object["metadata"]["labels"][SCHEDULED] = "true".into();
            record::create(self.ctx, object).await?;
        }
        Ok(Some(memory.renewal_due.saturating_sub(now).max(RENEWAL.delay(1))))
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
            if !shown.is_empty() || memory.next_prune().is_some() {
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
                Correction::MarkGone(record) => self.mark_lost(record, GONE).await?,
            }
        }
        Ok(true)
    }

    async fn mark_lost(&self, record: &Record, why: &str) -> Result<(), Status> {
        let status = BackupStatus { phase: BackupPhase::Failed, message: why.into(), ..record.status.clone() };
        record::write_status(self.ctx, &record.object, &status).await?;
        let regarding = Reference::to(&VOLUME_BACKUP, &record.object);
        self.ctx.recorder.record(ObjectEvent::warning(regarding, "BackupLost", why));
        Ok(())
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
        let now = self.ctx.cache.elapsed();
        if memory.next_prune().is_none_or(|due| due > now) {
            return Ok(());
        }
        for upkeep in self.backups.upkeeps(id).await? {
            upkeep.remove_stale_locks(now).await?;
            upkeep.prune(self.ctx.cache.now()).await?;
        }

        memory.pruned = Some(self.ctx.cache.elapsed());
        memory.prune_due = None;
        memory.leftovers_due = None;
        Ok(())
    }

    /// Only while there is a volume to record it.
    fn next_check(&self, situation: &Situation) -> Option<Timestamp> {
        let schedule = self.backups.config.check_schedule.as_ref().filter(|_| situation.volume.is_some())?;
        let first = situation.records.iter().filter(|record| record.is_completed()).map(Record::end_time).min()?;
        schedule::next_check(schedule, situation.state.last_check_time.unwrap_or(first), situation.now)
    }

    /// The scheduled check, or the one that concludes a repair.
    async fn check(
        &self,
        id: &RepositoryId,
        situation: &Situation,
        exclusive: &Exclusive<'_>,
        memory: &mut Memory,
    ) -> Result<(), MaintenanceError> {
        let repairs = &self.backups.repairs;
        match self.find_damage(id, situation, exclusive, memory).await {
            Ok(()) => {
                repair::report(self.ctx, situation, Health::Sound).await?;
                repairs.set_stage(id, Stage::Untouched);
            }
            Err(MaintenanceError::Repository(error)) if error.is_damage() => {
                metrics::FAILURES.with(&["check"]).add(1);
                repair::report(self.ctx, situation, Health::Damaged(&error)).await?;
                match repairs.stage(id) {
                    Stage::Renewed(_) => repairs.set_stage(id, Stage::Failed),
                    Stage::Failed => repairs.set_stage(id, Stage::Untouched),
                    Stage::Untouched | Stage::Mended => (),
                }
            }
            Err(error) => return Err(error),
        }

        let Some(volume) = &situation.volume else { return Ok(()) };
        let now = self.ctx.cache.now();
        Ok(record::update_state(self.ctx, volume, |state| state.last_check_time = Some(now)).await?)
    }

    async fn find_damage(
        &self,
        id: &RepositoryId,
        situation: &Situation,
        exclusive: &Exclusive<'_>,
        memory: &mut Memory,
    ) -> Result<(), MaintenanceError> {
        let upkeeps = self.backups.upkeeps(id).await?;
        for upkeep in &upkeeps {
            upkeep.mend_keys().await?;
            upkeep.remove_stale_locks(self.ctx.cache.elapsed()).await?;
        }

        if let Stage::Renewed(new_id) = self.backups.repairs.stage(id) {
            let broken = repair::sort_out(self.backups, id, &new_id).await?;
            memory.listing.remove(&broken);
            for record in situation.records.iter().filter(|record| broken.contains(&record.status.snapshot_id)) {
                self.mark_lost(record, BROKEN).await?;
            }
        }
        exclusive.admit_restores();

        // A sound part says nothing about the one that was damaged.
        let schedule = self.backups.config.check_schedule.as_ref().filter(|_| !situation.is_damaged());
        let part = schedule.map_or(1, |schedule| schedule::check_part(schedule, situation.now));
        let parts = if schedule.is_some() { CHECK_PARTS } else { 1 };
        for upkeep in &upkeeps {
            upkeep.check(part, parts).await?;
        }
        Ok(())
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

    fn next_prune(&self) -> Option<Duration> {
        self.prune_due.into_iter().chain(self.leftovers_due).min()
    }

    fn note_leftovers(&mut self, leftovers: Leftovers, has_little_room: bool, now: Duration) {
        match leftovers {
            Leftovers::None => (),
            // Each attempt postpones it, so that a first backup can take days on a slow link.
            Leftovers::Reusable => self.leftovers_due = Some(now + PRUNE_PERIOD),
            Leftovers::Useless => self.owe_prune(now, REQUESTED_PRUNE_PERIOD),
        }
        if has_little_room {
            self.prune_due = self.prune_due.map(|_| now);
        }
    }

    fn owe_prune(&mut self, now: Duration, period: Duration) {
        let due = self.pruned.map_or(now, |pruned| pruned + period);
        self.prune_due = Some(self.prune_due.map_or(due, |owed| owed.min(due)));
    }
}

#[cfg(test)]
mod tests;
