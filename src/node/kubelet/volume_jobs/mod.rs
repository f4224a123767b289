//! Backups and restores of local volumes, which the leader asks for at `/volumeJobs` until they have ended.
//!
//! One restic runs at a time, and restores go first. Clones and snapshots, which the leader asks for at `/localVolumes`,
//! run beside them and share their freeze. Without a job, nothing here runs.

mod backup;
mod compare;
mod comparison;
mod copy;
mod freeze;
mod hooks;
mod moment;
mod relay;
mod restore;
mod room;
mod slots;
mod spool;
mod table;
mod writers;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use self::hooks::HookError;
use self::relay::{Gate, Relay};
use self::slots::Slots;
use self::table::{Job, Table};
use crate::context::ContextRef;
use crate::pods::manager::Pods;
use skiff_base::error::ErrorChain;
use skiff_base::room::{Chore, Kind};
use skiff_base::service::Scope;
use skiff_restic::{Backend, Gateway, Repository};
use skiff_volume_api::backups::Progress;
use skiff_volume_api::jobs::{Access, JobRequest, JobState, Limits};

/// A request waits this long, so that a short job needs only one.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// In the kubelet's directory.
const CACHE_DIR: &str = "restic-cache";
/// With a number: how much less room the files of a snapshot took than their sizes add up to.
const HOLES_TAG: &str = "hole-bytes=";

pub(crate) struct Jobs {
    ctx: ContextRef,
    pods: Arc<Pods>,
    gateway: Arc<dyn Gateway>,
    scope: Scope,
    table: Table,
    slots: Slots,
}

#[derive(Debug, thiserror::Error)]
enum JobError {
    #[error("the job was stopped")]
    Stopped,
    #[error("{}", skiff_restic::MISSING_HINT)]
    NoRestic,
    #[error("cannot {what} {path}")]
    Io { what: &'static str, path: String, source: io::Error },
    #[error(transparent)]
    Hook(#[from] HookError),
    #[error(transparent)]
    Restic(#[from] skiff_restic::Error),
}

/// What the work of one job has.
struct Run<'a> {
    ctx: &'a ContextRef,
    pods: &'a Pods,
    gateway: &'a Arc<dyn Gateway>,
    job: &'a Arc<Job>,
    state: &'a watch::Sender<JobState>,
}

impl Jobs {
    pub fn start(scope: &Scope, ctx: ContextRef, pods: Arc<Pods>, gateway: Arc<dyn Gateway>) -> Arc<Self> {
        let jobs = Arc::new(Self {
            ctx,
            pods,
            gateway,
            scope: scope.child("volume jobs"),
            table: Table::default(),
            slots: Slots::default(),
        });
        skiff_restic::offer_caches(&jobs.ctx.paths.kubelet.join(CACHE_DIR));
        scope.supervise_with("volume copies", jobs.clone(), |jobs| Box::pin(copy::run_all(jobs)));
        if hooks::are_owed(&jobs.ctx) {
            scope.supervise_with("backup hooks", jobs.clone(), |jobs| Box::pin(hooks::recover(&jobs.ctx)));
        }
        jobs
    }

    /// Starts, continues or stops a job, and returns its state.
    pub async fn advance(self: &Arc<Self>, request: JobRequest) -> JobState {
        let (id, ticket) = match &request {
            JobRequest::Backup(job) => (job.id.clone(), job.access.ticket.clone()),
            JobRequest::Restore(job) => (job.id.clone(), job.access.ticket.clone()),
            JobRequest::Compare(job) => (job.id.clone(), job.access.ticket.clone()),
            JobRequest::Cancel { id } => return self.table.cancel(id, ANSWER_WITHIN).await,
        };

        let (job, state) = self.table.ask(&id, ticket);
        if let Some(state) = state {
            #[expect(clippy::disallowed_methods, reason = "one job; the table reports its panic")]
            self.scope.spawn("volume job", self.clone().run(id.clone(), request, job.clone(), state));
        }
        self.table.answer(&id, &job, ANSWER_WITHIN).await
    }

    async fn run(self: Arc<Self>, id: String, request: JobRequest, job: Arc<Job>, state: watch::Sender<JobState>) {
        let path = match &request {
            JobRequest::Backup(job) => job.path.as_str(),
            JobRequest::Restore(job) => &job.path,
            JobRequest::Compare(job) => &job.path,
            JobRequest::Cancel { .. } => "",
        };
        // The work is told to stop but never dropped, since it has to clean up.
        let watch_over = async {
            tokio::select! {
                () = job.abandoned() => (),
                () = self.scope.stopping() => (),
                () = self.ctx.volumes.replicated.until_shut(path.as_ref()) => (),
            }
            job.stop.cancel();
            std::future::pending::<Result<JobState, JobError>>().await
        };
        let result = tokio::select! {
            result = Box::pin(self.work(&request, &job, &state)) => result,
            result = watch_over => result,
        };

        let last = match result {
            Ok(last) => last,
            // The next request starts it again.
            Err(JobError::Stopped) => {
                self.table.forget(&id, &job);
                JobState::Waiting
            }
            Err(error) => JobState::Failed { message: ErrorChain(&error).to_string() },
        };
        state.send_replace(last);
    }

    async fn work(
        &self,
        request: &JobRequest,
        job: &Arc<Job>,
        state: &watch::Sender<JobState>,
    ) -> Result<JobState, JobError> {
        if let JobRequest::Restore(restore) = request
            && restore::is_complete(&self.ctx, restore).await?
        {
            return Ok(JobState::Done);
        }
        Scope::blocking(skiff_restic::find).await.ok_or(JobError::NoRestic)?;
        let run = Run { ctx: &self.ctx, pods: &self.pods, gateway: &self.gateway, job, state };
        room::with_memory(&run, || self.attempt(&run, request)).await
    }

    async fn attempt(&self, run: &Run<'_>, request: &JobRequest) -> Result<JobState, JobError> {
        match request {
            JobRequest::Backup(backup) => backup::run(run, backup, &self.slots).await.map(JobState::BackedUp),
            JobRequest::Restore(restore) => {
                let _slot = run.unless_stopped(self.slots.take_next()).await?;
                run.report(Progress::default());
                // A restore watches its disk itself. With this, an eviction waits until it has removed its draft.
                let _chore = Chore::begin(Kind::Copy, Path::new(&restore.path));
                restore::run(run, restore).await.map(|()| JobState::Done)
            }
            JobRequest::Compare(job) => {
                let _slot = run.unless_stopped(self.slots.take_next()).await?;
                run.report(Progress::default());
                run.unless_stopped(compare::run(run, job)).await?
            }
            JobRequest::Cancel { .. } => Ok(JobState::Done),
        }
    }
}

impl Run<'_> {
    async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Result<T, JobError> {
        tokio::select! {
            biased;
            () = self.job.stop.cancelled() => Err(JobError::Stopped),
            done = work => Ok(done),
        }
    }

    fn report(&self, progress: Progress) {
        self.state.send_replace(JobState::Running(progress));
    }

    fn backend(&self, access: &Access) -> Arc<dyn Backend> {
        Arc::new(Relay { gateway: self.gateway.clone(), id: access.repository.clone(), job: self.job.clone() })
    }

    fn repository(&self, access: &Access, limits: Limits) -> Repository {
        Repository {
            id: access.repository.clone(),
            password: access.password.clone(),
            backend: self.backend(access),
            limits,
            cache_dir: self.ctx.paths.kubelet.join(CACHE_DIR),
        }
    }
}

/// Runs file operations on a thread.
async fn blocking<T: Send + 'static>(
    what: &'static str,
    path: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, JobError> {
    Scope::blocking(work).await.map_err(|source| JobError::Io { what, path: path.to_owned(), source })
}
