//! The ways to a backup of one moment while pods write. None of them uses the network while the pods are frozen.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::backup::{Attempt, Backup, Input, Notes, Spoiled, guarded};
use super::spool::Spool;
use super::{Gate, JobError};
use crate::cgroups::freezer::FreezeError;
use skiff_base::room::{Chore, Kind};
use skiff_base::service::Scope;
use skiff_object::Timestamp;
use skiff_restic::{BackupOptions, DRAFT_TAG, Shared};
use skiff_volume_api::backups::Consistency;
use skiff_volumes::backup::{Draft, Extent, Room, Source, Staging, Survey};

/// A volume without a change for this long probably has none during a pass.
const QUIET_SECONDS: i64 = 60;
/// Before each further attempt while pods come or go. Together, they outlast the default grace period of a pod.
const RETRY_PAUSES: [Duration; 3] = [Duration::from_secs(2), Duration::from_secs(10), Duration::from_secs(30)];
const SPACE_CHECK_PERIOD: Duration = Duration::from_secs(1);
/// An abandoned restic has been killed by then. Until it ends, the erased files that it has open keep their space.
const RELEASE_TIME: Duration = Duration::from_secs(5);

/// The temporary files of an attempt, beside the volume.
#[derive(Clone)]
pub(super) struct Workspace {
    draft: Arc<Draft>,
    room: Room,
    /// A thread that works in it has this, also after its attempt was dropped.
    turn: Arc<Mutex<()>>,
    chore: Arc<Chore>,
}

type StagingPass = fn(&mut Staging, &Source, &dyn Fn() -> bool) -> io::Result<()>;

impl Workspace {
    pub async fn erase(self) {
        let Self { draft, room, turn, chore } = self;
        let _turn = turn.lock().await;
        let was_crowded = Scope::blocking(move || {
            let was_crowded = room.check_unneeded(draft.dir()).is_err();
            // After a failure, its record stays and the sweep tries again.
            let _ = draft.erase();
            was_crowded
        });

        // Whoever needs the space waits for the end of the chore.
        if was_crowded.await || chore.shortage().is_some() {
            tokio::time::sleep(RELEASE_TIME).await;
        }
    }

    /// Returns when pods or others need the space that it takes.
    async fn crowded(&self) -> Spoiled {
        loop {
            if let Ok(shortage) = tokio::time::timeout(SPACE_CHECK_PERIOD, self.chore.stopped()).await {
                return io::Error::other(shortage).into();
            }
            let workspace = self.clone();
            if let Err(error) = Scope::blocking(move || workspace.room.check_unneeded(workspace.draft.dir())).await {
                return error.into();
            }
        }
    }
}

impl Backup<'_> {
    /// A rollout or a restart of a container spoils only the attempt that it meets, so that one is repeated.
    pub(super) async fn of_one_moment(&self, notes: &mut Notes) -> Result<Attempt, JobError> {
        for pause in RETRY_PAUSES {
            match self.attempt_one_moment(notes).await? {
                Err(why @ (Spoiled::PodsChanged | Spoiled::Freeze(FreezeError::Stopping))) => {
                    tracing::info!(%why, claim = self.job.claim_name, "cannot freeze the pods for a backup; retrying");
                }
                ended => return Ok(ended),
            }
            notes.erase_workspace().await;
            tokio::time::sleep(pause).await;
        }
        self.attempt_one_moment(notes).await
    }

    async fn attempt_one_moment(&self, notes: &mut Notes) -> Result<Attempt, JobError> {
        let survey = match self.survey().await {
            Ok(survey) => survey,
            Err(error) => return Ok(Err(error.into())),
        };
        if survey.recent_entries == 0
            && let Ok(summary) = self.while_quiet(survey).await?
        {
            return Ok(Ok(summary));
        }

        let copy_failure = match self.by_staging(notes).await? {
            Err(why @ (Spoiled::FilesChanged | Spoiled::NoRoomForCopy | Spoiled::Io(_))) => why,
            // restic would need a longer freeze than the copy, and of the same pods.
            ended => return Ok(ended),
        };
        tracing::info!(%copy_failure, claim = self.job.claim_name, "no staging copy for a backup: making two passes");
        let attempt = self.by_two_passes(notes).await?;
        Ok(attempt.map_err(|why| Spoiled::Both(Box::new(copy_failure), Box::new(why))))
    }

    /// One pass without a freeze: files that do not change are of one moment.
    async fn while_quiet(&self, before: Survey) -> Result<Attempt, JobError> {
        let gate = Gate::default();
        let guard = async {
            gate.reached.cancelled().await;
            if self.survey().await?.digest == before.digest { Ok(()) } else { Err(Spoiled::FilesChanged) }
        };
        let options = self.options(self.moment_consistency(), None);
        guarded(self.restic(Input::Still, &options, &gate), &gate, guard).await
    }

    async fn by_staging(&self, notes: &mut Notes) -> Result<Attempt, JobError> {
        let extents = match self.extents(notes).await {
            Ok(extents) => extents,
            Err(error) => return Ok(Err(error.into())),
        };

        let mut attempt = Err(Spoiled::NoRoomForCopy);
        for extent in extents {
            attempt = match self.stage(extent, notes).await {
                Ok((workspace, staging)) => self.read_staged(&workspace, staging).await?,
                Err(why) => Err(why),
            };
            if !matches!(attempt, Err(Spoiled::FilesChanged)) {
                break;
            }
            tracing::info!(claim = self.job.claim_name, "a file that a backup has not copied has changed");
        }
        Ok(attempt)
    }

    async fn extents(&self, notes: &mut Notes) -> io::Result<Vec<Extent>> {
        let Workspace { draft, room, .. } = self.new_workspace(notes).await?;
        let source = self.source.clone();
        let now = self.run.ctx.now();
        let is_beside = self.job.staging_path.is_none();
        Scope::blocking(move || Extent::attempts(&source, now, &room, is_beside && draft.has_reflinks()?)).await
    }

    /// Makes a copy of one moment.
    async fn stage(&self, extent: Extent, notes: &mut Notes) -> Result<(Workspace, Staging), Spoiled> {
        let workspace = self.new_workspace(notes).await?;
        let (draft, room) = (workspace.draft.clone(), workspace.room);
        let staging = Scope::blocking(move || Staging::new(&draft, room, extent)).await?;
        let staging = self.staging_pass(&workspace, staging, Staging::prepare).await?;

        let frozen_copy = async { Ok(self.staging_pass(&workspace, staging, Staging::finish).await?) };
        let staging = self.claim().while_frozen(frozen_copy).await?;
        Ok((workspace, staging))
    }

    async fn staging_pass(
        &self,
        workspace: &Workspace,
        mut staging: Staging,
        pass: StagingPass,
    ) -> io::Result<Staging> {
        let cancel = CancellationToken::new();
        let _stop_thread = cancel.clone().drop_guard();
        let turn = workspace.turn.clone().lock_owned().await;
        let source = self.source.clone();
        let chore = workspace.chore.clone();
        Scope::blocking(move || {
            let _turn = turn;
            pass(&mut staging, &source, &|| cancel.is_cancelled() || chore.shortage().is_some()).map(|()| staging)
        })
        .await
    }

    async fn read_staged(&self, workspace: &Workspace, staging: Staging) -> Result<Attempt, JobError> {
        let staging = Arc::new(staging);
        let mut options = self.options(self.moment_consistency(), None);
        let entries = staging.shared();
        if !entries.is_empty() {
            let volume = self.source.dir().enter("").map_err(|source| self.io_error("open the volume", source))?;
            options.shared = Some(Arc::new(Shared { volume, entries }));
        }

        let gate = Gate::default();
        let guard = async {
            tokio::select! {
                () = gate.reached.cancelled() => self.confirm_intact(&staging).await,
                why = workspace.crowded() => Err(why),
            }
        };
        match guarded(self.restic(Input::Staged(&staging), &options, &gate), &gate, guard).await {
            // A shared file that has been removed or replaced cannot be mounted or read.
            Err(error @ JobError::Restic(skiff_restic::Error::Jail(_) | skiff_restic::Error::Unreadable(_))) => {
                self.confirm_intact(&staging).await.map_or_else(|why| Ok(Err(why)), |()| Err(error))
            }
            ended => ended,
        }
    }

    async fn confirm_intact(&self, staging: &Arc<Staging>) -> Result<(), Spoiled> {
        let (staging, source) = (staging.clone(), self.source.clone());
        if Scope::blocking(move || staging.is_intact(&source)).await? { Ok(()) } else { Err(Spoiled::FilesChanged) }
    }

    /// A live pass, and a frozen one whose uploads wait on the disk. That needs room only for the changed chunks, but
    /// the pods wait for restic, which is slow to look at many files.
    async fn by_two_passes(&self, notes: &mut Notes) -> Result<Attempt, JobError> {
        notes.erase_workspace().await;
        let options = BackupOptions { tags: vec![DRAFT_TAG.to_owned()], ..self.options(Consistency::Live, None) };
        let draft = self.unguarded_pass(Input::Changing, &options).await?;
        let options = self.options(self.moment_consistency(), Some(&notes.draft.insert(draft).snapshot_id));

        let workspace = match self.new_workspace(notes).await {
            Ok(workspace) => workspace,
            Err(error) => return Ok(Err(error.into())),
        };
        let spool = Arc::new(Spool::new(self.run.backend(&self.job.access), workspace.draft.clone(), workspace.room));
        // However this ends, restic must be able to remove its lock.
        let _thawed = spool.is_thawed.clone().drop_guard();

        let gate = Gate::default();
        let frozen_read = async {
            spool.is_frozen.cancel();
            tokio::select! {
                () = gate.reached.cancelled() => Ok(()),
                error = spool.failure() => Err(error.into()),
                why = workspace.crowded() => Err(why),
            }
        };
        // The pods run while restic starts, derives its key and talks to the repository.
        let guard = async {
            tokio::select! {
                () = spool.is_ready.cancelled() => (),
                () = gate.reached.cancelled() => return Err(Ok(io::Error::other("restic has read without waiting").into())),
            }
            self.claim().while_frozen(frozen_read).await.map_err(Ok)?;
            spool.is_thawed.cancel();
            tokio::select! {
                sent = spool.send_held(self.job.limits.network_bytes_per_second) => sent.map_err(Err),
                why = workspace.crowded() => Err(Ok(why)),
            }
        };
        match guarded(self.restic(Input::Spooled(&spool), &options, &gate), &gate, guard).await? {
            Ok(summary) => Ok(Ok(summary)),
            // A failed upload fails the backup, as in any other pass.
            Err(spoiled_or_failed) => Ok(Err(spoiled_or_failed?)),
        }
    }

    /// Replaces that of the attempt before.
    async fn new_workspace(&self, notes: &mut Notes) -> io::Result<Workspace> {
        notes.erase_workspace().await;
        let path = self.job.staging_path.as_ref().unwrap_or(&self.job.path).clone();
        let state = self.run.ctx.paths.kubelet.clone();
        let copies = self.run.ctx.volumes.volume_copies.clone();
        let workspace = Scope::blocking(move || {
            let draft = Draft::for_backup(&path, &state, &copies)?;
            let room = Room::of(draft.dir(), &state)?;
            let chore = Arc::new(Chore::begin(Kind::Staging, Path::new(&path).parent().unwrap_or(Path::new(&path))));
            Ok::<_, io::Error>(Workspace { room, draft: Arc::new(draft), turn: Arc::default(), chore })
        });
        Ok(notes.workspace.insert(workspace.await?).clone())
    }

    async fn survey(&self) -> io::Result<Survey> {
        let source = self.source.clone();
        let recent_from = Timestamp::from_secs(self.start_time.as_secs() - QUIET_SECONDS);
        Scope::blocking(move || source.survey(recent_from)).await
    }
}
