//! Looks after the repositories, one at a time: brings the objects up to date, forgets, prunes, checks and
//! concludes repairs.
//!
//! Nothing here outlasts a leader but what it writes to objects. What a new one has missed, the next backup makes up.

mod health;
mod objects;

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use crate::catalog::Listing;
use crate::record::{self, Record};
use crate::repair::{self, Health, Stage};
use crate::repository::RepositoryError;
use crate::situation::Situation;
use crate::upkeep::{Leftovers, Pruning, STALE_AFTER};
use crate::{Backups, Context, metrics, retention};
use skiff_base::backoff::Backoff;
use skiff_base::health::Fault;
use skiff_base::work_queue::WorkQueue;
use skiff_client::Change;
use skiff_object::kind::NAMESPACE;
use skiff_object::{Key, Reason, Status, Timestamp};
use skiff_restic::Error as ResticError;
use skiff_volume_api::backups::{RepositoryId, VOLUME_BACKUP};

const DISCOVERY_PERIOD: Duration = Duration::from_secs(6 * 3600);
const PRUNE_PERIOD: Duration = Duration::from_secs(24 * 3600);
/// Prunes are this far apart if somebody has set `spec.forget`, or a backup has left useless packs.
const REQUESTED_PRUNE_PERIOD: Duration = Duration::from_secs(600);
const LOCKED_PAUSE_MAX: Duration = Duration::from_secs(300);
const BUSY_PAUSE: Duration = Duration::from_secs(10);
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(3600));

static MAINTENANCE_FAILS: Fault = Fault::warning(
    "BackupMaintenanceFails",
    "the backups of volumes are neither checked nor pruned",
    "Check the destination. The server's log has the error.",
)
.after_secs(900);

const SHARED: &str = "another copy of this cluster has made backups to this repository within a week, so retention is \
                      stopped. If that copy still runs, give it another destination";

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
    #[error(
        "nothing is pruned, so that the rest of the damaged backup {backup} stays: run `skiff volume forget` for it, or \
         delete the repository's file {file}"
    )]
    Kept { backup: String, file: String },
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
    /// The UID of the last failed backup whose packs have been looked for.
    failure: Option<String>,
    pruned: Option<Duration>,
    prune_due: Option<Duration>,
    /// The packs of an unfinished backup are pruned at this time.
    leftovers_due: Option<Duration>,
    /// The locks of others have kept the maintenance out since this time.
    locked: Option<Duration>,
    keys_checked: Option<Duration>,
    /// The number of backups that were requested to repair the present damage.
    renewals: u32,
    /// No further backup is requested before this time.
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
    let _fault = MAINTENANCE_FAILS.clear_on_drop();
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
        MAINTENANCE_FAILS.set("", (!failures.is_empty()).then_some(""));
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
                pruned = self.prune(id, &situation, memory).await;
            }
            // Damage fails every prune, and only the check can tell.
            if is_check_due {
                let checked = self.check(id, &situation, &exclusive, memory).await;
                self.record_check(id, &situation, checked).await?;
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

    async fn prune(
        &self,
        id: &RepositoryId,
        situation: &Situation,
        memory: &mut Memory,
    ) -> Result<(), MaintenanceError> {
        if memory.next_prune().is_none_or(|due| due > self.ctx.cache.elapsed()) {
            return Ok(());
        }

        let wanted = situation.records.iter().filter(|record| outlasts_damage(record));
        let wanted: Vec<&str> = wanted.map(|record| record.status.snapshot_id.as_str()).collect();
        let mut is_postponed = false;
        for upkeep in self.backups.upkeeps(id).await? {
            // The prune before may have taken hours, and a lock that is noted with an old time would seem stale.
            upkeep.remove_stale_locks(self.ctx.cache.elapsed()).await?;
            match upkeep.prune(&wanted, self.ctx.cache.now()).await? {
                Pruning::Allowed => (),
                Pruning::Postponed => is_postponed = true,
                Pruning::Blocked(snapshot) => {
                    let record = situation.records.iter().find(|record| record.status.snapshot_id == snapshot.id);
                    let backup = record.map_or(snapshot.id.as_str(), Record::name).to_owned();
                    return Err(MaintenanceError::Kept { backup, file: snapshot.path() });
                }
            }
        }

        memory.pruned = Some(self.ctx.cache.elapsed());
        memory.prune_due = is_postponed.then(|| self.ctx.cache.elapsed() + PRUNE_PERIOD);
        memory.leftovers_due = None;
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

/// Whether only a person may erase what damage has left of the backup. Retention would never erase it either.
fn outlasts_damage(record: &Record) -> bool {
    let is_retained = !record.is_scheduled() || record.is_foreign();
    is_retained && !record.spec.forget
}

#[cfg(test)]
mod tests;
