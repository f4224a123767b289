//! Backs up a volume with the best guarantee that its pods allow.
//!
//! Each pass has a guard, which sees to the guarantee in the snapshot's tag. If that does not hold until restic has read
//! everything, the snapshot is never stored, and the next way is tried. The last one is `Live`.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::writers::Writers;
use super::{Gate, JobError, Run, blocking, hooks};
use crate::cgroups::freezer::{self, FreezeError, Frozen};
use crate::cgroups::qos::QosClass;
use crate::volumes::backup::{Draft, Source, Survey};
use skiff_base::service::Scope;
use skiff_client::volumes::backups::Consistency;
use skiff_client::volumes::jobs::{BackupJob, BackupResult};
use skiff_object::Timestamp;
use skiff_restic::{BackupOptions, DRAFT_TAG, Summary};

/// Shorter than the life of any pod.
const PODS_CHECK_PERIOD: Duration = Duration::from_millis(100);
/// A volume without a change for this long probably has none during a pass.
const QUIET_SECONDS: i64 = 60;
/// The times of files come from a coarse clock, and some file systems round them.
const CLOCK_MARGIN_SECONDS: i64 = 2;
/// restic reads all of a reflink copy, whose inodes are new. So one is made only of a small volume,
const REFLINK_BYTES_MAX: u64 = 256 << 20;
/// or if a last pass would keep the pods frozen while it reads this much.
const LAST_PASS_BYTES_MAX: u64 = 64 << 20;

/// Why a guarantee cannot be given.
#[derive(Debug, thiserror::Error)]
enum Spoiled {
    #[error("a pod or container has started or stopped")]
    PodsChanged,
    #[error("a file has changed")]
    FilesChanged,
    #[error("it takes longer than the freeze timeout of {0}s")]
    Timeout(u32),
    #[error("{0}")]
    Freeze(#[from] FreezeError),
    #[error("{0}")]
    Io(#[from] std::io::Error),
}

/// A stored snapshot, or why there is none.
type Attempt = Result<Summary, Spoiled>;

struct Backup<'a> {
    run: &'a Run<'a>,
    job: &'a BackupJob,
    source: Arc<Source>,
    start_time: Timestamp,
}

/// What a backup has done, also if it is stopped.
#[derive(Default)]
struct Notes {
    warnings: Vec<String>,
    reflinks: Option<Arc<Draft>>,
    /// Of a first pass.
    draft: Option<Summary>,
}

/// What a pass reads.
#[derive(Clone, Copy)]
enum Input<'a> {
    /// The volume, while its guard rules out writes or hooks deal with them.
    Still,
    /// The volume, which pods write to during the pass or right after it.
    Changing,
    Reflinks(&'a Draft),
}

/// Frozen writers.
struct Freeze {
    writers: Writers,
    /// `None` if none of them has a cgroup yet.
    frozen: Option<Frozen>,
    /// The freezers of those without one.
    missing: Vec<std::path::PathBuf>,
}

pub(super) async fn run(run: &Run<'_>, job: &BackupJob) -> Result<BackupResult, JobError> {
    let path = job.path.clone();
    let copies = run.ctx.volumes.volume_copies.clone();
    let source = blocking("open the volume", &job.path, move || Source::open(&path, &copies)).await?;
    let repository = run.repository(&job.access, job.limits, Gate::default());
    run.unless_stopped(repository.init()).await??;

    let backup = Backup { run, job, source: Arc::new(source), start_time: run.ctx.now() };
    let mut notes = Notes::default();
    let result = backup.after_pre_hooks(&mut notes).await;

    for error in hooks::run_post(run.ctx).await {
        // A failed backup has no place for warnings.
        tracing::warn!(%error, namespace = job.namespace, claim = job.claim_name, "a post-backup hook has failed");
        notes.warnings.push(error.to_string());
    }
    if let Some(reflinks) = notes.reflinks.take() {
        // After a failure, its record stays and the sweep tries again.
        let _ = Scope::blocking(move || reflinks.erase()).await;
    }

    let (summary, consistency) = result?;
    // Only after the post hooks, since a pre hook may have frozen the file system.
    if consistency == Consistency::Hooks
        && let Err(error) = backup.mark_changed().await
    {
        notes.warnings.push(format!("the next backup may miss changes that were made during this one: {error}"));
    }
    Ok(BackupResult {
        snapshot_id: summary.snapshot_id,
        consistency,
        warning: notes.warnings.join("; "),
        start_time: backup.start_time,
        bytes: summary.bytes,
        added_bytes: summary.added_bytes + notes.draft.map_or(0, |draft| draft.added_bytes),
    })
}

impl Backup<'_> {
    async fn after_pre_hooks(&self, notes: &mut Notes) -> Result<(Summary, Consistency), JobError> {
        // Before the hooks, so that it does not prolong what they hold.
        let source = self.source.clone();
        blocking("sync", &self.job.path, move || source.sync()).await?;

        // A hook is not interrupted: it would go on in its container, and might end after the post hook.
        let writers = self.writers();
        let are_prepared = hooks::run_pre(self.run.ctx, &writers, &self.run.job.stop, &mut notes.warnings).await?;
        let prepared = are_prepared.then_some(writers);
        self.run.unless_stopped(Box::pin(self.best(prepared, notes))).await?
    }

    /// `prepared` are the writers if all have run a pre hook, which is so if there are none.
    async fn best(&self, prepared: Option<Writers>, notes: &mut Notes) -> Result<(Summary, Consistency), JobError> {
        if let Some(writers) = prepared {
            let consistency = if writers.is_empty() { Consistency::Unused } else { Consistency::Hooks };
            match self.while_unchanged(&writers, consistency).await? {
                Ok(summary) => return Ok((summary, consistency)),
                Err(_) if writers.is_empty() => (),
                Err(why) => notes.warnings.push(format!("the hooks give no guarantee: {why}")),
            }
        }

        if self.job.freeze_timeout_seconds > 0 {
            match self.of_one_moment(notes).await? {
                Ok(summary) => return Ok((summary, Consistency::Frozen)),
                Err(why) => notes.warnings.push(format!("cannot back up with frozen pods: {why}")),
            }
        }

        let options = self.options(Consistency::Live, notes.draft.as_ref().map(|draft| draft.snapshot_id.as_str()));
        Ok((self.unguarded_pass(Input::Changing, &options).await?, Consistency::Live))
    }

    /// One pass, during which no writer may come or go.
    async fn while_unchanged(&self, writers: &Writers, consistency: Consistency) -> Result<Attempt, JobError> {
        let gate = Gate::default();
        let guard = async {
            loop {
                let is_read = tokio::time::timeout(PODS_CHECK_PERIOD, gate.reached.cancelled()).await.is_ok();
                let current = self.writers();
                if current.has_other_pods_than(writers) || current.containers() != writers.containers() {
                    return Err(Spoiled::PodsChanged);
                }
                if is_read {
                    return Ok(());
                }
            }
        };
        let options = self.options(consistency, None);
        guarded(self.restic(Input::Still, &options, &gate), &gate, guard).await
    }

    async fn of_one_moment(&self, notes: &mut Notes) -> Result<Attempt, JobError> {
        let survey = match self.survey().await {
            Ok(survey) => survey,
            Err(error) => return Ok(Err(error.into())),
        };
        if survey.recent_entries == 0
            && let Ok(summary) = self.while_quiet(survey).await?
        {
            return Ok(Ok(summary));
        }

        if prefers_reflinks(&survey) {
            match self.reflink_copy(notes).await {
                Ok(Some(copy)) => {
                    let options = self.options(Consistency::Frozen, None);
                    return self.unguarded_pass(Input::Reflinks(&copy), &options).await.map(Ok);
                }
                Ok(None) => (),
                Err(error) => {
                    tracing::info!(%error, "no reflink copy for a backup: making two passes")
                }
            }
        }

        let options = BackupOptions { tags: vec![DRAFT_TAG.to_owned()], ..self.options(Consistency::Live, None) };
        let draft = self.unguarded_pass(Input::Changing, &options).await?;
        self.last_pass(&notes.draft.insert(draft).snapshot_id).await
    }

    /// One pass without a freeze: files that do not change are of one moment.
    async fn while_quiet(&self, before: Survey) -> Result<Attempt, JobError> {
        let gate = Gate::default();
        let guard = async {
            gate.reached.cancelled().await;
            if self.survey().await?.digest == before.digest { Ok(()) } else { Err(Spoiled::FilesChanged) }
        };
        let options = self.options(Consistency::Frozen, None);
        guarded(self.restic(Input::Still, &options, &gate), &gate, guard).await
    }

    /// `None` if the file system has no reflinks.
    async fn reflink_copy(&self, notes: &mut Notes) -> Result<Option<Arc<Draft>>, Spoiled> {
        let path = self.job.path.clone();
        let state = self.run.ctx.paths.kubelet.clone();
        let copies = self.run.ctx.volumes.volume_copies.clone();
        let Some(draft) = Scope::blocking(move || Draft::for_reflinks(&path, &state, &copies)).await? else {
            return Ok(None);
        };
        let draft = Arc::new(draft);
        notes.reflinks = Some(draft.clone());

        let cancel = CancellationToken::new();
        let _stop_thread = cancel.clone().drop_guard();
        let source = self.source.clone();
        let copy = draft.clone();
        let frozen_copy = async {
            let freeze = self.freeze().await?;
            Scope::blocking(move || copy.reflink(&source, &|| cancel.is_cancelled())).await?;
            self.confirm(&freeze)
        };
        self.within_freeze_timeout(frozen_copy).await?;
        Ok(Some(draft))
    }

    /// Reads what has changed since the first pass began. The pods are thawed as soon as it is read.
    async fn last_pass(&self, draft_id: &str) -> Result<Attempt, JobError> {
        let is_frozen = CancellationToken::new();
        let gate = Gate { may_read: Some(is_frozen.clone()), ..Gate::default() };
        let frozen_read = async {
            let freeze = self.freeze().await?;
            is_frozen.cancel();

            gate.reached.cancelled().await;
            self.confirm(&freeze)
        };
        // The pods run while restic starts and derives its key, which is slow on purpose.
        let guard = async {
            gate.locking.cancelled().await;
            self.within_freeze_timeout(frozen_read).await
        };

        let options = self.options(Consistency::Frozen, Some(draft_id));
        guarded(self.restic(Input::Changing, &options, &gate), &gate, guard).await
    }

    async fn within_freeze_timeout(&self, work: impl Future<Output = Result<(), Spoiled>>) -> Result<(), Spoiled> {
        let seconds = self.job.freeze_timeout_seconds;
        tokio::time::timeout(Duration::from_secs(seconds.into()), work).await.unwrap_or(Err(Spoiled::Timeout(seconds)))
    }

    async fn freeze(&self) -> Result<Freeze, Spoiled> {
        let ctx = self.run.ctx;
        let cgroups = ctx.cgroups.as_ref().ok_or(FreezeError::Unsupported)?;
        let writers = self.writers();

        let mut pods = Vec::new();
        let mut missing = Vec::new();
        for (pod, seen) in &writers.0 {
            let path = cgroups.pod_path(pod.uid(), QosClass::of_pod(pod));
            let file = freezer::file_of(cgroups.hierarchy(), &path).ok_or(FreezeError::Unsupported)?;
            if file.exists() {
                pods.push((pod.uid().to_owned(), file));
            } else if seen.is_quiet() {
                missing.push(file);
            } else {
                return Err(FreezeError::Unsupported.into());
            }
        }

        let limit = Duration::from_secs(self.job.freeze_timeout_seconds.into());
        let frozen = match pods.is_empty() {
            true => None,
            false => Some(cgroups.freezer().freeze(pods, &ctx.paths.kubelet, limit).await?),
        };
        Ok(Freeze { writers, frozen, missing })
    }

    /// Fails if a writer may have run since the freeze began.
    fn confirm(&self, freeze: &Freeze) -> Result<(), Spoiled> {
        if self.writers().has_other_pods_than(&freeze.writers) || freeze.missing.iter().any(|file| file.exists()) {
            return Err(Spoiled::PodsChanged);
        }
        Ok(freeze.frozen.as_ref().map_or(Ok(()), Frozen::confirm)?)
    }

    async fn unguarded_pass(&self, input: Input<'_>, options: &BackupOptions) -> Result<Summary, JobError> {
        let gate = Gate::default();
        gate.opened.cancel();
        self.restic(input, options, &gate).await
    }

    /// Runs restic. Its snapshot is stored once `gate` is opened, if the volume is still there.
    async fn restic(&self, input: Input<'_>, options: &BackupOptions, gate: &Gate) -> Result<Summary, JobError> {
        let dir = match input {
            Input::Still | Input::Changing => self.source.dir(),
            Input::Reflinks(copy) => copy.dir(),
        };
        let inner = Gate { opened: CancellationToken::new(), ..gate.clone() };
        let repository = self.run.repository(&self.job.access, self.job.limits, inner.clone());
        let report = |progress| self.run.report(progress);

        let still_there = async {
            gate.reached.cancelled().await;
            gate.opened.cancelled().await;

            // Before the snapshot exists: from then on it can be the parent of a pass, also after a crash.
            if matches!(input, Input::Changing) {
                let marked = self.mark_changed().await;
                marked.map_err(|source| JobError::Io { what: "sync", path: self.job.path.clone(), source })?;
            }
            let source = self.source.clone();
            blocking("find the volume at", &self.job.path, move || source.confirm()).await
        };
        let summary = async { repository.backup(dir, options, &report).await.map_err(JobError::from) };
        guarded(summary, &inner, still_there).await?
    }

    /// The parent is the last backup, unless there is a draft.
    fn options(&self, consistency: Consistency, draft_id: Option<&str>) -> BackupOptions {
        let mut tags = self.job.tags.clone();
        tags.push(format!("consistency={consistency:?}"));
        BackupOptions {
            tags,
            parent: draft_id.or(self.job.parent.as_deref()).map(str::to_owned),
            time: Some(self.start_time),
        }
    }

    fn writers(&self) -> Writers {
        Writers::among(self.run.pods.all(), &self.job.namespace, &self.job.claim_name)
    }

    async fn survey(&self) -> std::io::Result<Survey> {
        let source = self.source.clone();
        let recent_from = Timestamp::from_secs(self.start_time.as_secs() - QUIET_SECONDS);
        Scope::blocking(move || source.survey(recent_from)).await
    }

    async fn mark_changed(&self) -> std::io::Result<()> {
        let source = self.source.clone();
        let since = Timestamp::from_secs(self.start_time.as_secs() - CLOCK_MARGIN_SECONDS);
        Scope::blocking(move || source.mark_changed_since(since)).await
    }
}

/// Runs `work`, and opens the gate when `guard` succeeds. Drops `work` if `guard` fails.
async fn guarded<T, E>(
    work: impl Future<Output = Result<T, JobError>>,
    gate: &Gate,
    guard: impl Future<Output = Result<(), E>>,
) -> Result<Result<T, E>, JobError> {
    let mut work = Box::pin(work);
    tokio::select! {
        verdict = guard => {
            if let Err(why) = verdict {
                return Ok(Err(why));
            }
        }
        done = &mut work => return done.map(Ok),
    }
    gate.opened.cancel();
    work.await.map(Ok)
}

fn prefers_reflinks(survey: &Survey) -> bool {
    survey.bytes <= REFLINK_BYTES_MAX || survey.recent_bytes > LAST_PASS_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_snapshot_is_stored_only_if_its_guard_agrees() {
        for verdict in [Ok(()), Err("spoiled")] {
            let gate = Gate::default();
            let restic = async {
                gate.reached.cancel();
                gate.opened.cancelled().await;
                Ok(())
            };
            let guard = async {
                gate.reached.cancelled().await;
                verdict
            };

            assert_eq!(guarded(restic, &gate, guard).await.unwrap(), verdict);
            assert_eq!(gate.opened.is_cancelled(), verdict.is_ok());
        }
    }

    #[test]
    fn a_large_volume_with_few_changes_is_not_read_again_from_reflinks() {
        let survey = |bytes, recent_bytes| Survey { bytes, recent_bytes, ..Survey::default() };
        assert!(!prefers_reflinks(&survey(10 << 30, 1 << 20)));
        assert!(prefers_reflinks(&survey(10 << 30, 1 << 30)) && prefers_reflinks(&survey(1 << 20, 1 << 10)));
    }
}
