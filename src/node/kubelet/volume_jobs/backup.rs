//! Backs up a volume with the best guarantee that its pods allow.
//!
//! Each pass has a guard, which sees to the guarantee in the snapshot's tag. If that does not hold until restic has read
//! everything, the snapshot is never stored, and the next way is tried. The last one is `Live`.

use std::sync::Arc;
use std::time::Duration;

use super::freeze::Claim;
use super::hooks::Preparation;
use super::moment::Workspace;
use super::slots::{Slot, Slots};
use super::spool::Spool;
use super::writers::Writers;
use super::{Gate, HOLES_TAG, JobError, Run, blocking, hooks};
use crate::cgroups::freezer::FreezeError;
use skiff_base::service::Scope;
use skiff_object::Timestamp;
use skiff_restic::{BackupOptions, Summary};
use skiff_volume_api::backups::{Consistency, Progress};
use skiff_volume_api::jobs::{BackupJob, BackupResult, JobState, LINKS_TAG};
use skiff_volumes::backup::{Abilities, Omissions, Source, Staging};

/// Shorter than the life of any pod.
const PODS_CHECK_PERIOD: Duration = Duration::from_millis(100);
/// The times of files come from a coarse clock, and some file systems round them.
const CLOCK_MARGIN_SECONDS: i64 = 2;

/// Why a guarantee cannot be given.
#[derive(Debug, thiserror::Error)]
pub(super) enum Spoiled {
    #[error("a pod or container has started or stopped")]
    PodsChanged,
    #[error("files have changed that there was no room to copy")]
    FilesChanged,
    #[error("the volume's disk has no room for a copy of the files that are being written")]
    NoRoomForCopy,
    #[error("it takes longer than the freeze timeout of {0}s")]
    Timeout(u32),
    #[error("{0}")]
    Freeze(#[from] FreezeError),
    #[error("{0}")]
    Io(#[from] std::io::Error),
    #[error("{0}; and without a copy, {1}")]
    Both(Box<Spoiled>, Box<Spoiled>),
}

/// A stored snapshot, or why there is none.
pub(super) type Attempt = Result<Summary, Spoiled>;

pub(super) struct Backup<'a> {
    pub run: &'a Run<'a>,
    pub job: &'a BackupJob,
    pub source: Arc<Source>,
    pub start_time: Timestamp,
    hole_bytes: u64,
    link_bytes: u64,
    preparation: Preparation,
}

/// What a backup has done, also if it is stopped.
#[derive(Default)]
pub(super) struct Notes {
    warnings: Vec<String>,
    pub workspace: Option<Workspace>,
    /// Of a first pass.
    pub draft: Option<Summary>,
    /// Whether restic has read the volume while only hooks kept pods from writing.
    has_relied_on_hooks: bool,
}

/// What a pass reads.
#[derive(Clone, Copy)]
pub(super) enum Input<'a> {
    /// The volume, while its guard rules out writes or hooks deal with them.
    Still,
    /// The volume, which pods write to during the pass.
    Changing,
    /// The volume, whose pods are frozen until restic has read it.
    Spooled(&'a Arc<Spool>),
    Staged(&'a Staging),
}

pub(super) async fn run(run: &Run<'_>, job: &BackupJob, slots: &Slots) -> Result<BackupResult, JobError> {
    let _namespace = hooks::take_turn(run.ctx, &job.namespace, &run.job.stop).await.ok_or(JobError::Stopped)?;
    let slot = run.unless_stopped(slots.take_for_backup()).await?;
    run.report(Progress::default());

    let mut notes = Notes::default();
    let mut backup = run.unless_stopped(Backup::open(run, job, &mut notes)).await??;
    // It gives up the slot at its end, so that the post hooks delay no other job.
    let result = backup.after_pre_hooks(slots, slot, &mut notes).await;

    for error in hooks::run_post(run.ctx, &job.namespace).await {
        // A failed backup has no place for warnings.
        tracing::warn!(%error, namespace = job.namespace, claim = job.claim_name, "a post-backup hook has failed");
        notes.warnings.push(error.to_string());
    }

    let (summary, consistency) = result?;
    // Only after the post hooks, since a pre hook may have frozen the file system.
    if notes.has_relied_on_hooks
        && let Err(error) = backup.mark_changed().await
    {
        notes.warnings.push(format!("the next backup may miss changes that were made during this one: {error}"));
    }
    Ok(BackupResult {
        snapshot_id: summary.snapshot_id,
        consistency,
        warning: notes.warnings.join("; "),
        start_time: backup.start_time,
        bytes: summary.bytes.saturating_sub(backup.link_bytes),
        added_bytes: summary.added_bytes + notes.draft.map_or(0, |draft| draft.added_bytes),
    })
}

impl Notes {
    pub async fn erase_workspace(&mut self) {
        if let Some(workspace) = self.workspace.take() {
            workspace.erase().await;
        }
    }
}

impl<'a> Backup<'a> {
    /// Does all that can be done before the hooks, so that it does not prolong what they hold.
    async fn open(run: &'a Run<'a>, job: &'a BackupJob, notes: &mut Notes) -> Result<Self, JobError> {
        let path = job.path.clone();
        let copies = run.ctx.volumes.volume_copies.clone();
        let data_dir = run.ctx.paths.data_dir().to_owned();
        let open = move || {
            skiff_volumes::uncompared::check(&data_dir, path.as_ref())?;
            Source::open(&path, &copies)
        };
        let source = Arc::new(blocking("open the volume", &job.path, open).await?);

        let repository = run.repository(&job.access, job.limits);
        repository.init().await?;
        let version = repository.version().await?;
        let abilities = Abilities {
            keeps_holes: version.keeps_holes(),
            keeps_raw_links: version.keeps_raw_links(),
            skips_labels: version.skips_labels(),
        };

        let inspected = source.clone();
        let mut hole_bytes = 0;
        let mut link_bytes = 0;
        match Scope::blocking(move || Omissions::of(&inspected)).await {
            Ok(omissions) => {
                notes.warnings.extend(omissions.warnings(abilities));
                hole_bytes = omissions.hole_bytes();
                link_bytes = omissions.link_bytes();
            }
            Err(error) => notes.warnings.push(format!("cannot tell whether the backup lacks something: {error}")),
        }

        let start_time = run.ctx.now();
        let synced = source.clone();
        blocking("sync", &job.path, move || synced.sync()).await?;
        let preparation = Preparation::Incomplete;
        Ok(Self { run, job, source, start_time, hole_bytes, link_bytes, preparation })
    }

    async fn after_pre_hooks(
        &mut self,
        slots: &Slots,
        slot: Slot<'_>,
        notes: &mut Notes,
    ) -> Result<(Summary, Consistency), JobError> {
        // A hook is not interrupted: it would go on in its container, and might end after the post hook.
        let writers = self.claim().writers();
        let hooks = hooks::run_pre(self.run.ctx, &writers, &self.run.job.stop, &mut notes.warnings);
        let (preparation, slot) = slot.keep_briefly(hooks).await;
        self.preparation = preparation?;
        let prepared = (self.preparation == Preparation::ReplacesFreeze).then_some(writers);

        let _slot = match slot {
            Some(slot) => slot,
            None => {
                self.run.state.send_replace(JobState::Waiting);
                self.run.unless_stopped(slots.take_next()).await?
            }
        };
        self.run.report(Progress::default());

        let result = self.run.unless_stopped(Box::pin(self.best(prepared, notes))).await;
        notes.erase_workspace().await;
        result?
    }

    /// `prepared` are the writers if none of them needs a freeze, which is so if there are none.
    async fn best(&self, prepared: Option<Writers>, notes: &mut Notes) -> Result<(Summary, Consistency), JobError> {
        if let Some(writers) = prepared {
            let consistency = if writers.is_empty() { Consistency::Unused } else { Consistency::Hooks };
            match self.while_unchanged(&writers, consistency).await? {
                Ok(summary) => {
                    notes.has_relied_on_hooks = !writers.is_empty();
                    return Ok((summary, consistency));
                }
                Err(_) if writers.is_empty() => (),
                Err(why) => notes.warnings.push(format!("the hooks give no guarantee: {why}")),
            }
        }

        if self.job.freeze_timeout_seconds > 0 {
            match self.of_one_moment(notes).await? {
                Ok(summary) => return Ok((summary, self.moment_consistency())),
                // First, since a long warning is cut off.
                Err(why) => notes.warnings.insert(0, format!("cannot back up with frozen pods: {why}")),
            }
            notes.erase_workspace().await;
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
                let current = self.claim().writers();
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

    pub(crate) async fn unguarded_pass(&self, input: Input<'_>, options: &BackupOptions) -> Result<Summary, JobError> {
        let gate = Gate::default();
        gate.opened.cancel();
        self.restic(input, options, &gate).await
    }

    /// Runs restic. Its snapshot is stored once `gate` is opened, if the volume is still there.
    pub(crate) async fn restic(
        &self,
        input: Input<'_>,
        options: &BackupOptions,
        gate: &Gate,
    ) -> Result<Summary, JobError> {
        let dir = match input {
            Input::Still | Input::Changing | Input::Spooled(_) => self.source.dir(),
            Input::Staged(staging) => staging.dir(),
        };
        let mut repository = self.run.repository(&self.job.access, self.job.limits);
        if let Input::Spooled(spool) = input {
            // The spool applies this limit after the thaw.
            repository.limits.network_bytes_per_second = None;
            repository.backend = Arc::<Spool>::clone(spool);
        }
        let inner = Gate { reached: gate.reached.clone(), ..Gate::default() };
        repository.backend = inner.before(repository.backend);

        let report = |progress: Progress| {
            let held_bytes = if let Input::Spooled(spool) = input { spool.held_bytes() } else { 0 };
            self.run.report(Progress { bytes_done: progress.bytes_done.saturating_sub(held_bytes), ..progress });
        };

        let still_there = async {
            gate.reached.cancelled().await;
            gate.opened.cancelled().await;

            // Before the snapshot exists: from then on it can be the parent of a pass, also after a crash.
            if matches!(input, Input::Changing | Input::Spooled(_)) {
                self.mark_changed().await.map_err(|source| self.io_error("sync", source))?;
            }
            let source = self.source.clone();
            blocking("find the volume at", &self.job.path, move || source.confirm()).await
        };
        let summary = async { repository.backup(dir, options, &report).await.map_err(JobError::from) };
        guarded(summary, &inner, still_there).await?
    }

    /// The parent is the last backup, unless there is a draft.
    pub fn options(&self, consistency: Consistency, draft_id: Option<&str>) -> BackupOptions {
        let mut tags = self.job.tags.clone();
        tags.push(format!("consistency={consistency:?}"));
        if self.hole_bytes > 0 {
            tags.push(format!("{HOLES_TAG}{}", self.hole_bytes));
        }
        if self.link_bytes > 0 {
            tags.push(format!("{LINKS_TAG}{}", self.link_bytes));
        }
        BackupOptions {
            tags,
            shared: None,
            parent: draft_id.or(self.job.parent.as_deref()).map(str::to_owned),
            time: Some(self.start_time),
        }
    }

    /// The guarantee of a backup whose files are of one moment.
    pub(crate) fn moment_consistency(&self) -> Consistency {
        if self.preparation == Preparation::Done { Consistency::Hooks } else { Consistency::Frozen }
    }

    pub(crate) fn claim(&self) -> Claim<'_> {
        Claim {
            ctx: self.run.ctx,
            pods: self.run.pods,
            namespace: &self.job.namespace,
            name: &self.job.claim_name,
            freeze_timeout_seconds: self.job.freeze_timeout_seconds,
        }
    }

    pub(crate) fn io_error(&self, what: &'static str, source: std::io::Error) -> JobError {
        JobError::Io { what, path: self.job.path.clone(), source }
    }

    async fn mark_changed(&self) -> std::io::Result<()> {
        let source = self.source.clone();
        let since = Timestamp::from_secs(self.start_time.as_secs() - CLOCK_MARGIN_SECONDS);
        Scope::blocking(move || source.mark_changed_since(since)).await
    }
}

/// Runs `work`, and opens the gate when `guard` succeeds. Drops `work` if `guard` fails.
pub(super) async fn guarded<T, E>(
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
}
