//! Makes the backups of each claim, one at a time: creates the scheduled ones, and drives their jobs.
//!
//! A job's ID follows from the object's status, so a new leader continues it. Objects have no finalizer: a job that
//! cannot be cancelled stops by itself.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};

use crate::record::{self, FAILURES, MESSAGE_BYTES_MAX, Record, SCHEDULED};
use crate::repair::{self, Preparation, Readiness, Stage};
use crate::repository::RepositoryError;
use crate::schedule::{self, FIRST_DELAY, Policy};
use crate::source::{self, FindError};
use crate::target::{self, Obstacle};
use crate::{Backups, Context, catalog, metrics};
use skiff_backup::repositories::Rights;
use skiff_backup::timetable::History;
use skiff_base::backoff::Backoff;
use skiff_base::error::ErrorChain;
use skiff_base::text::abbreviate;
use skiff_base::work_queue::WorkQueue;
use skiff_client::identity::Identity;
use skiff_client::volumes::{Claim, Volume, local};
use skiff_client::{Change, ObjectEvent, Snapshot};
use skiff_controllers::local_path::placement::Placement;
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
use skiff_object::view::{PersistentVolumeClaim, Reference};
use skiff_object::{Key, Status, Timestamp};
use skiff_volume_api::backups::{BackupPhase, BackupStatus, RepositoryId, VOLUME_BACKUP};
use skiff_volume_api::coverage::Exclusion;
use skiff_volume_api::jobs::{BackupJob, BackupResult, JobRequest, JobState};
use skiff_volume_api::newest::{Provenance, Rank};
use skiff_volume_api::relocation::Place;

const PARALLEL_CLAIMS_MAX: usize = 16;
const UNFINISHED_PER_CLAIM_MAX: usize = 10;
const JOB_POLL: Duration = Duration::from_millis(500);
const SLOT_POLL: Duration = Duration::from_secs(2);
const OBSTACLE_POLL: Duration = Duration::from_secs(15);
const PROGRESS_PERIOD: Duration = Duration::from_secs(10);
/// Timers are monotonic. This limits how late a step of the wall clock is noticed.
const SLEEP_MAX: Duration = Duration::from_secs(900);
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));

struct Runner<'a> {
    ctx: &'a Context,
    memory: Mutex<Memory>,
}

/// By the key of a claim.
#[derive(Default)]
struct Memory {
    jobs: HashMap<Key, Job>,
    /// Until a deleted object has come back, this keeps its backup from being repeated.
    successes: HashMap<Key, (RepositoryId, Timestamp)>,
    /// The invalid annotations that have been reported.
    problems: HashMap<Key, Vec<String>>,
}

/// A backup that has the turn of its namespace on its node.
#[derive(Clone)]
struct Job {
    backup_uid: String,
    node: String,
    /// Empty until it is sent.
    id: String,
    /// When the progress was written.
    reported: Duration,
}

/// A claim whose volume can be backed up.
struct Subject<'a> {
    backups: &'a Backups,
    claim: &'a Claim,
    identity: Identity,
    repository: RepositoryId,
    place: Place,
}

/// When a claim needs its next turn, unless something changes before.
type Turn = Result<Option<Duration>, Status>;

pub async fn run(ctx: &Context) {
    record::cached(ctx).await;
    let _published = metrics::Published;
    let runner = Runner { ctx, memory: Mutex::default() };
    let mut changes = match ctx.backups {
        Some(_) => ctx.cache.subscribe(&[&VOLUME_BACKUP, &PERSISTENT_VOLUME_CLAIM, &PERSISTENT_VOLUME]),
        None => ctx.cache.subscribe(&[&VOLUME_BACKUP]),
    };

    // Without this index, each claim would parse all objects of its namespace.
    let mut objects: HashMap<Key, BTreeSet<Key>> = HashMap::new();
    let mut failures: HashMap<Key, u32> = HashMap::new();
    let mut queue: WorkQueue<Key> = WorkQueue::default();
    let mut running = FuturesUnordered::new();
    loop {
        let now = ctx.cache.elapsed();
        while running.len() < PARALLEL_CLAIMS_MAX {
            let Some(claim) = queue.pop(now) else { break };
            let keys = objects.get(&claim).cloned().unwrap_or_default();
            running.push(runner.turn(claim, keys));
        }

        let timer = queue.next_timer().filter(|_| running.len() < PARALLEL_CLAIMS_MAX);
        let pause = timer.map_or(SLEEP_MAX, |at| at.saturating_sub(now));
        tokio::select! {
            changes = changes.next() => {
                for (key, change) in &changes {
                    index(&mut objects, key, change).into_iter().for_each(|claim| queue.add(claim));
                }
            }
            Some((claim, result)) = running.next() => {
                queue.done(&claim);
                let count = failures.remove(&claim).unwrap_or(0) + 1;
                match result {
                    Ok(None) => queue.cancel_timer(&claim),
                    Ok(Some(pause)) => queue.add_at(claim, ctx.cache.elapsed() + pause),
                    Err(status) => {
                        tracing::debug!(%claim, %status, count, "cannot sync the backups of a claim; retrying");
                        failures.insert(claim.clone(), count);
                        queue.add_at(claim, ctx.cache.elapsed() + RETRY.delay(count));
                    }
                }
            }
            () = tokio::time::sleep(pause), if timer.is_some() => (),
        }
    }
}

/// Updates the backups of each claim, and returns the claims that the change concerns.
fn index(objects: &mut HashMap<Key, BTreeSet<Key>>, key: &Key, change: &Change) -> Vec<Key> {
    if PERSISTENT_VOLUME_CLAIM.is(key.resource()) {
        return vec![key.clone()];
    }
    if PERSISTENT_VOLUME.is(key.resource()) {
        let claim_of = |volume: Volume| {
            volume.spec.claim_ref.as_ref().map(|claim| PERSISTENT_VOLUME_CLAIM.key(&claim.namespace, &claim.name))
        };
        return change.states().filter_map(Volume::new).filter_map(claim_of).collect();
    }

    let claim_of = |record: Record| PERSISTENT_VOLUME_CLAIM.key(key.namespace(), &record.spec.claim_name);
    let before = change.before.as_ref().and_then(Record::read).map(claim_of);
    let after = change.after.as_ref().and_then(Record::read).map(claim_of);
    if let Some(claim) = &before
        && let Some(keys) = objects.get_mut(claim)
    {
        keys.remove(key);
        if keys.is_empty() {
            objects.remove(claim);
        }
    }
    if let Some(claim) = &after {
        objects.entry(claim.clone()).or_default().insert(key.clone());
    }
    before.into_iter().chain(after).collect()
}

impl Runner<'_> {
    async fn turn(&self, claim: Key, objects: BTreeSet<Key>) -> (Key, Turn) {
        let result = self.sync(&claim, objects).await;
        (claim, result)
    }

    async fn sync(&self, key: &Key, objects: BTreeSet<Key>) -> Turn {
        let snap = self.ctx.cache.snapshot();
        let claim = snap.get::<PersistentVolumeClaim>(key);
        let mut records: Vec<Record> = objects.iter().filter_map(|key| Record::read(snap.object(key)?)).collect();
        records.sort_by_key(|record| {
            (record.status.phase != BackupPhase::Running, record.object.meta().creation_timestamp)
        });

        let unfinished: Vec<&Record> =
            records.iter().filter(|record| record.needs_job() && !record.spec.forget).collect();
        let first = unfinished.first().copied();
        let place =
            claim.as_ref().map_or(Err(Obstacle::NoClaim), |claim| target::place(&snap, claim, &self.ctx.default_path));

        let job = self.memory().jobs.get(key).cloned();
        if let Some(job) = job {
            let is_wanted = first.is_some_and(|record| record.uid() == job.backup_uid)
                && place.as_ref().is_ok_and(|place| place.node == job.node);
            if !is_wanted && !self.cancel(key, &job).await {
                return Ok(Some(JOB_POLL));
            }
        }

        // One write for a turn, so that a flood of objects keeps no other claim waiting.
        if let Some(record) = superfluous(&records) {
            record::delete(self.ctx, record).await?;
            return Ok(Some(JOB_POLL));
        }
        if let Some(record) = unfinished.get(UNFINISHED_PER_CLAIM_MAX) {
            return self.fail(record, &format!("the claim has {UNFINISHED_PER_CLAIM_MAX} unfinished backups")).await;
        }
        let Some(backups) = &self.ctx.backups else {
            let Some(record) = first else { return Ok(None) };
            return self.fail(record, &FindError::NotConfigured.to_string()).await;
        };

        let repository = claim.as_ref().and_then(|claim| record::repository_of(&snap, claim));
        let pause = match &claim {
            Some(claim) => self.follow_schedule(&snap, backups, claim, &records, place.as_ref().err()).await?,
            None => {
                self.forget_claim(key);
                None
            }
        };

        let Some(record) = first else { return Ok(pause) };
        match (place, claim.as_ref().zip(repository).zip(Identity::of(&snap))) {
            (Ok(place), Some(((claim, repository), identity))) => {
                let subject = Subject { backups, claim, identity, repository, place };
                self.advance(&subject, record, &records).await
            }
            (Err(obstacle), _) if obstacle.is_permanent() => self.fail(record, &obstacle.to_string()).await,
            (Err(obstacle), _) => self.wait(record, &obstacle.to_string(), OBSTACLE_POLL).await,
            (Ok(_), None) => self.fail(record, "the UID of the claim cannot be a part of a repository's name").await,
        }
    }

    /// Publishes the summary of the claim's backups, and creates the next one if it is due.
    async fn follow_schedule(
        &self,
        snap: &Snapshot,
        backups: &Backups,
        claim: &Claim,
        records: &[Record],
        obstacle: Option<&Obstacle>,
    ) -> Turn {
        let Some(volume) = claim.volume(snap).filter(local::is_provisioned) else { return Ok(None) };
        let Some(repository) = record::repository_of(snap, claim) else { return Ok(None) };
        let now = snap.now();
        let policy = backups.policy(claim);
        self.report_problems(claim, &policy);
        let schedule = policy.schedule.as_ref().filter(|_| Exclusion::of(claim, Some(&volume)).is_none());

        // An earlier claim of this name has left its objects too.
        let own: Vec<&Record> = records.iter().filter(|record| is_of(record, claim, &repository)).collect();
        let newest = newest_completed(&own, now);
        let failed = own.iter().copied().filter(|record| record.has_failed()).max_by_key(|record| record.end_time());
        let failed = failed.filter(|failed| newest.is_none_or(|newest| newest.end_time() < failed.end_time()));
        metrics::publish(claim.key(), newest);

        let remembered = self.memory().successes.get(claim.key()).filter(|(id, _)| *id == repository).map(|it| it.1);
        let history = history(&volume, &own, remembered);
        let next = schedule.and_then(|schedule| history.next_time(schedule, now));
        let is_due = next.is_some_and(|next| next <= now);

        let error = match obstacle {
            Some(obstacle @ (Obstacle::NodeDown(_) | Obstacle::InvalidConfig(_))) if is_due => obstacle.to_string(),
            _ => failed.map_or_else(|| policy.problems.join(". "), |failed| failed.status.message.clone()),
        };
        let overdue_time = schedule.and_then(|schedule| history.overdue_time(schedule, now));
        record::update_state(self.ctx, &volume, |state| {
            state.last_backup_time = newest.and_then(|record| record.status.start_time);
            state.consistency = newest.and_then(|record| record.status.consistency);
            state.overdue_time = overdue_time.map(|time| Timestamp::from_secs(time.as_secs()));
            state.backup_error = abbreviate(&error, MESSAGE_BYTES_MAX).into_owned();
        })
        .await?;

        let Some(next) = next else { return Ok(None) };
        if !is_due {
            return Ok(Some(next.since(now).min(SLEEP_MAX)));
        }
        if obstacle.is_some_and(Obstacle::is_permanent) || !record::is_active(snap, claim.namespace()) {
            return Ok(None);
        }
        if obstacle.is_some() || records.iter().any(Record::needs_job) {
            return Ok(Some(OBSTACLE_POLL));
        }
        self.create_scheduled(claim, &history, now).await
    }

    async fn create_scheduled(&self, claim: &Claim, history: &History, now: Timestamp) -> Turn {
        // The index may not have the object yet that the last turn has created.
        let known = Record::all_in(&self.ctx.cache.snapshot(), claim.namespace());
        if known.iter().any(|record| record.spec.claim_name == claim.name() && record.needs_job()) {
            return Ok(Some(SLOT_POLL));
        }

        let mut object = record::new_object(claim.namespace(), &schedule::backup_name(claim.name(), now), claim.name());
        object["metadata"]["labels"][SCHEDULED] = "true".into();
        if let Some((_, count)) = history.failure {
            object["metadata"]["annotations"][FAILURES] = count.to_string().into();
        }

        let created = record::create(self.ctx, object).await;
        if let Err(status) = &created {
            self.warn_claim(claim, "BackupFailed", format!("cannot create a VolumeBackup: {}", status.message));
        }
        created.map(|_| Some(SLOT_POLL))
    }

    /// One step of the claim's first unfinished backup.
    async fn advance(&self, subject: &Subject<'_>, record: &Record, records: &[Record]) -> Turn {
        let Subject { backups, claim, identity, repository, place } = subject;
        if !self.take_slot(claim.key(), record, &place.node) {
            let message = format!("waiting for another backup of this namespace on node {}", place.node);
            return self.wait(record, &message, SLOT_POLL).await;
        }

        let status = &record.status;
        let is_started = status.phase == BackupPhase::Running
            && status.node_name == place.node
            && status.repository.as_ref() == Some(repository);
        // A backup that has come with a restored snapshot begins anew, as one of this incarnation.
        let is_inherited = record.provenance.as_ref().is_some_and(|it| it.incarnation != identity.incarnation());
        let Some(start_time) = status.start_time.filter(|_| is_started && !is_inherited) else {
            return self.begin(subject, record, records).await;
        };

        let id = format!("{}-{}", record.uid(), start_time.as_secs());
        let access = match backups.access(&place.node, repository, Rights::Append).await {
            Ok(access) => access,
            Err(error) => return self.fail(record, &error.to_string()).await,
        };
        if !backups.activity.admit(&id, repository, Rights::Append, self.ctx.cache.elapsed()) {
            return self.note(record, repair::MAINTAINED, JOB_POLL).await;
        }
        if let Some(job) = self.memory().jobs.get_mut(claim.key()) {
            job.id.clone_from(&id);
        }

        let own: Vec<&Record> = records.iter().filter(|record| is_of(record, claim, repository)).collect();
        let parent = newest_completed(&own, self.ctx.cache.now()).map(|parent| parent.status.snapshot_id.clone());
        // The last backup may lack data that this one has to store again.
        let parent = parent.filter(|_| backups.repairs.stage(repository) != Stage::Mended);
        // A stored backup that was begun before version 0.4 has none.
        let provenance = record.provenance.clone().unwrap_or_else(|| {
            Provenance::next(identity.incarnation(), own.iter().map(|it| it.rank(start_time)), start_time)
        });
        let snap = self.ctx.cache.snapshot();
        let job = BackupJob {
            id: id.clone(),
            path: place.path.clone(),
            staging_path: claim.volume(&snap).and_then(|volume| Placement::staging_path(&snap, &volume)),
            namespace: claim.namespace().into(),
            claim_name: claim.name().into(),
            tags: catalog::tags(record, &id, &provenance),
            parent: parent.filter(|parent| skiff_restic::is_id(parent)),
            freeze_timeout_seconds: backups.policy(claim).freeze_timeout_seconds,
            access,
            limits: backups.config.limits,
        };
        match source::send(self.ctx, &place.node, &id, &JobRequest::Backup(job)).await {
            Ok(state) => self.report(subject, record, state).await,
            Err(status) if matches!(status.code(), 400 | 422) => self.fail(record, &status.message).await,
            Err(status) => {
                tracing::debug!(node = place.node.as_str(), %status, "cannot ask a node for a backup; retrying");
                self.note(record, &format!("waiting for an answer of node {}", place.node), SLOT_POLL).await
            }
        }
    }

    async fn begin(&self, subject: &Subject<'_>, record: &Record, records: &[Record]) -> Turn {
        let Subject { backups, repository: id, place, .. } = subject;
        match (Preparation { ctx: self.ctx, backups, id, place, record }).run().await {
            Readiness::Ready => (),
            Readiness::Wait(why) => return self.wait(record, why, SLOT_POLL).await,
            Readiness::Refused(why) => return self.fail(record, &why).await,
        }

        let now = self.ctx.cache.now();
        let earlier = match prepare(subject, records, now).await {
            Ok(earlier) => earlier,
            Err(error @ RepositoryError::Restic(skiff_restic::Error::NoRoom(_))) => {
                return self.wait(record, &error.to_string(), OBSTACLE_POLL).await;
            }
            Err(error) => return self.fail(record, &error.to_string()).await,
        };
        match subject.backups.repositories.record_incarnation().await {
            // A new one has just begun, and the cache does not show it yet.
            Ok(Some(recorded)) if recorded != subject.identity.incarnation() => return Ok(Some(JOB_POLL)),
            Ok(_) => (),
            Err(error) => {
                let why =
                    format!("a restored cluster needs a snapshot before its first backup: {}", ErrorChain(&error));
                return self.fail(record, &why).await;
            }
        }
        let provenance = Provenance::next(subject.identity.incarnation(), earlier, now);

        let status = BackupStatus {
            phase: BackupPhase::Running,
            node_name: subject.place.node.clone(),
            repository: Some(subject.repository.clone()),
            start_time: Some(self.ctx.cache.now()),
            ..BackupStatus::default()
        };
        record::write_status_and_provenance(self.ctx, &record.object, &status, Some(&provenance)).await?;
        Ok(Some(JOB_POLL))
    }

    async fn report(&self, subject: &Subject<'_>, record: &Record, state: JobState) -> Turn {
        match state {
            JobState::Waiting => self.note(record, "waiting for other jobs or for memory on its node", JOB_POLL).await,
            JobState::Running(progress) => {
                let status = BackupStatus { progress: Some(progress), message: String::new(), ..record.status.clone() };
                if status != record.status && self.is_progress_due(subject.claim.key()) {
                    record::write_status(self.ctx, &record.object, &status).await?;
                }
                Ok(Some(JOB_POLL))
            }
            JobState::BackedUp(result) if skiff_restic::is_id(&result.snapshot_id) => {
                self.complete(subject, record, result).await
            }
            JobState::BackedUp(_) | JobState::Differs { .. } => {
                self.fail(record, "the node has answered with an invalid snapshot ID").await
            }
            JobState::Done => self.fail(record, "the job was cancelled").await,
            JobState::Failed { message } => self.fail(record, &message).await,
        }
    }

    async fn complete(&self, subject: &Subject<'_>, record: &Record, result: BackupResult) -> Turn {
        repair::note_backup(subject.backups, &subject.repository, &result.snapshot_id).await;
        let now = Timestamp::from_secs(self.ctx.cache.now().as_secs());
        let status = BackupStatus {
            phase: BackupPhase::Completed,
            message: abbreviate(&result.warning, MESSAGE_BYTES_MAX).into_owned(),
            snapshot_id: result.snapshot_id,
            consistency: Some(result.consistency),
            start_time: Some(result.start_time),
            completion_time: Some(now),
            bytes: result.bytes,
            added_bytes: result.added_bytes,
            progress: None,
            ..record.status.clone()
        };
        record::write_status(self.ctx, &record.object, &status).await?;
        self.memory().jobs.remove(subject.claim.key());
        self.memory().successes.insert(subject.claim.key().clone(), (subject.repository.clone(), now));

        let regarding = Reference::to(&VOLUME_BACKUP, &record.object);
        let message = format!("Backed up {} bytes with consistency {:?}", result.bytes, result.consistency);
        self.ctx.recorder.record(ObjectEvent::normal(regarding, "BackupCompleted", message));
        if !status.message.is_empty() {
            self.warn_claim(subject.claim, "BackupWarning", format!("backup {}: {}", record.name(), status.message));
        }
        Ok(Some(JOB_POLL))
    }

    /// The next turn cancels the job, in case it runs.
    async fn fail(&self, record: &Record, why: &str) -> Turn {
        let status = BackupStatus {
            phase: BackupPhase::Failed,
            message: abbreviate(why, MESSAGE_BYTES_MAX).into_owned(),
            completion_time: Some(self.ctx.cache.now()),
            progress: None,
            ..record.status.clone()
        };
        record::write_status(self.ctx, &record.object, &status).await?;
        metrics::FAILURES.with(&["backup"]).add(1);

        let regarding = Reference::to(&VOLUME_BACKUP, &record.object);
        self.ctx.recorder.record(ObjectEvent::warning(regarding, "BackupFailed", status.message.as_str()));
        let claim = self
            .ctx
            .cache
            .snapshot()
            .find::<PersistentVolumeClaim>(record.object.key().namespace(), &record.spec.claim_name);
        if let Some(claim) = claim {
            self.warn_claim(&claim, "BackupFailed", status.message);
        }
        Ok(Some(JOB_POLL))
    }

    /// Makes the backup pending. It will get a new job.
    async fn wait(&self, record: &Record, why: &str, pause: Duration) -> Turn {
        let status = BackupStatus { message: why.into(), ..BackupStatus::default() };
        if status != record.status {
            record::write_status(self.ctx, &record.object, &status).await?;
        }
        Ok(Some(pause))
    }

    async fn note(&self, record: &Record, message: &str, pause: Duration) -> Turn {
        if record.status.message != message {
            let status = BackupStatus { message: message.into(), ..record.status.clone() };
            record::write_status(self.ctx, &record.object, &status).await?;
        }
        Ok(Some(pause))
    }

    /// `false` while the job is still stopping. Nothing waits for a node that does not answer.
    async fn cancel(&self, claim: &Key, job: &Job) -> bool {
        if !job.id.is_empty()
            && matches!(source::cancel_job(self.ctx, &job.node, &job.id).await, Ok(JobState::Running(_)))
        {
            return false;
        }
        self.memory().jobs.remove(claim);
        true
    }

    /// A namespace has one backup at a time on a node, so that it cannot take all the node's turns.
    fn take_slot(&self, claim: &Key, record: &Record, node: &str) -> bool {
        let mut memory = self.memory();
        let is_rival =
            |(other, job): (&Key, &Job)| other != claim && other.namespace() == claim.namespace() && job.node == node;
        // After a change of leader, a running job keeps its turn.
        if record.status.phase != BackupPhase::Running && memory.jobs.iter().any(is_rival) {
            return false;
        }

        let reported = self.ctx.cache.elapsed();
        let job = Job { backup_uid: record.uid().into(), node: node.into(), id: String::new(), reported };
        memory.jobs.entry(claim.clone()).or_insert(job);
        true
    }

    fn is_progress_due(&self, claim: &Key) -> bool {
        let now = self.ctx.cache.elapsed();
        let mut memory = self.memory();
        let Some(job) = memory.jobs.get_mut(claim).filter(|job| job.reported + PROGRESS_PERIOD <= now) else {
            return false;
        };
        job.reported = now;
        true
    }

    fn report_problems(&self, claim: &Claim, policy: &Policy) {
        let reported = self.memory().problems.insert(claim.key().clone(), policy.problems.clone());
        if reported.as_ref() != Some(&policy.problems) {
            for problem in &policy.problems {
                self.warn_claim(claim, "InvalidAnnotation", problem.clone());
            }
        }
    }

    fn forget_claim(&self, claim: &Key) {
        let mut memory = self.memory();
        memory.successes.remove(claim);
        if memory.problems.remove(claim).is_some() {
            metrics::withdraw(claim);
        }
    }

    fn warn_claim(&self, claim: &Claim, reason: &str, message: String) {
        let regarding = Reference::to(&PERSISTENT_VOLUME_CLAIM, claim.object());
        self.ctx.recorder.record(ObjectEvent::warning(regarding, reason, message));
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock()
    }
}

/// Creates the repository if it is missing, and returns the ranks of its backups.
async fn prepare(subject: &Subject<'_>, records: &[Record], now: Timestamp) -> Result<Vec<Rank>, RepositoryError> {
    let Subject { backups, repository, .. } = subject;
    backups.init(repository).await?;

    // The objects spare a run of restic, unless they lag behind the repository.
    let here: Vec<&Record> = records.iter().filter(|it| it.status.repository.as_ref() == Some(repository)).collect();
    let ids = backups.snapshot_ids(repository).await?;
    if ids.iter().all(|id| here.iter().any(|record| record.status.snapshot_id == *id)) {
        return Ok(here.iter().map(|record| record.rank(now)).collect());
    }
    Ok(backups.list(repository).await?.entries.iter().map(|entry| entry.rank(now)).collect())
}

fn is_of(record: &Record, claim: &Claim, repository: &RepositoryId) -> bool {
    match &record.status.repository {
        Some(own) => own == repository && !record.is_foreign(),
        None => record.object.meta().creation_timestamp >= claim.meta().creation_timestamp,
    }
}

fn newest_completed<'a>(records: &[&'a Record], now: Timestamp) -> Option<&'a Record> {
    let completed = records.iter().copied().filter(|record| record.is_completed());
    completed.max_by_key(|record| (record.rank(now), record.end_time()))
}

fn history(volume: &Volume, records: &[&Record], remembered: Option<Timestamp>) -> History {
    let completed = records.iter().filter(|record| record.is_completed());
    let successes: Vec<Timestamp> = completed.map(|record| record.end_time()).chain(remembered).collect();

    let failed = records.iter().filter(|record| record.is_scheduled() && record.has_failed());
    let failure = failed.max_by_key(|record| record.end_time()).map(|record| {
        let earlier = record.object.meta().annotation(FAILURES).and_then(|text| text.parse::<u32>().ok());
        (record.end_time(), earlier.unwrap_or(0).saturating_add(1))
    });
    let begin = volume.meta().creation_timestamp.unwrap_or(Timestamp::UNIX_EPOCH);
    History { begin, first_delay: Some(FIRST_DELAY), successes, failure }
}

/// An object without data that is to be forgotten, or a failed scheduled one after which another has ended.
fn superfluous(records: &[Record]) -> Option<&Record> {
    let ended = records.iter().filter(|record| record.is_completed() || (record.has_failed() && record.is_scheduled()));
    let last_end = ended.map(Record::end_time).max();

    records.iter().find(|record| {
        let is_forgotten = record.spec.forget && (record.needs_job() || record.status.phase == BackupPhase::Failed);
        let is_superseded = record.is_scheduled() && record.has_failed() && Some(record.end_time()) < last_end;
        (is_forgotten || is_superseded) && !record.object.meta().is_deleting()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{hour, object};
    use skiff_object::tree::json;

    fn ended(name: &str, phase: &str, hours: i64) -> Record {
        let labels = if name == "manual" { json!({}) } else { json!({SCHEDULED: "true"}) };
        let tree = json!({"metadata": {"labels": labels}, "status": {"phase": phase, "completionTime": hour(hours)}});
        Record::read(&object(VOLUME_BACKUP.key("shop", name), tree)).unwrap()
    }

    #[test]
    fn only_the_last_failure_of_a_schedule_stays() {
        let first = |records: &[Record]| superfluous(records).map(|record| record.name().to_owned());
        assert_eq!(first(&[ended("a", "Failed", 1), ended("b", "Failed", 2)]).as_deref(), Some("a"));
        assert_eq!(first(&[ended("a", "Failed", 1), ended("b", "Completed", 2)]).as_deref(), Some("a"));
        assert_eq!(first(&[ended("manual", "Failed", 1), ended("a", "Completed", 2), ended("b", "Failed", 3)]), None);
    }

    #[test]
    fn a_backup_that_is_forgotten_before_it_has_data_is_deleted() {
        let mut records = [ended("manual", "Completed", 1)];
        records[0].spec.forget = true;
        assert!(superfluous(&records).is_none());

        records[0].status.phase = BackupPhase::Running;
        assert!(superfluous(&records).is_some());
    }
}
