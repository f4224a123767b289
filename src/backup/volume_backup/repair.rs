//! Leads a claim from damage in its repository to a whole backup. See `docs/development/design/repositories.md`.
//!
//! The volume's summary says that the repository is damaged, from before the first change until a check has read all
//! data. The steps between are only remembered: a new leader repeats them.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::activity::Exclusive;
use crate::catalog::Listing;
use crate::record::{self, MESSAGE_BYTES_MAX, Record};
use crate::repository::RepositoryError;
use crate::situation::{DAMAGED, Situation};
use crate::upkeep::{Doubt, Examination, Leftovers, Upkeep};
use crate::{Backups, Context, pump};
use skiff_base::text::abbreviate;
use skiff_client::ObjectEvent;
use skiff_object::Status;
use skiff_object::kind::PERSISTENT_VOLUME_CLAIM;
use skiff_object::view::Reference;
use skiff_restic::Error as ResticError;
use skiff_volume_api::backups::RepositoryId;
use skiff_volume_api::relocation::Place;

/// While backups keep failing, for whatever reason, the repository is examined this often.
const DOUBT_PERIOD: Duration = Duration::from_secs(24 * 3600);
/// After a failed backup, the next one waits this long for the prune of its packs.
const ROOM_TIMEOUT: Duration = Duration::from_secs(60);
const RESTORE_POLL: Duration = Duration::from_secs(2);

const EXAMINING: &str = "waiting for the examination or repair of the repository";
pub const MAINTAINED: &str = "waiting for the maintenance of the repository";

/// Remembers what this leader has done about the damage of each claim's repository.
#[derive(Default)]
pub struct Repairs {
    stages: Mutex<HashMap<RepositoryId, Stage>>,
    /// The time of the last examination that a failed job has caused. A completed backup removes the entry.
    dispelled: Mutex<HashMap<RepositoryId, Duration>>,
    /// One repository at a time is examined or mended.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// If the repository is damaged, the next backup mends it first.
    #[default]
    Untouched,
    /// The index lists only sound data. The next backup reads all files, and so stores what is missing.
    Mended,
    /// This snapshot should be whole. The maintenance sorts out those that are not, and checks all data.
    Renewed(String),
    /// That check has failed. Each attempt reads the whole repository, so only the next scheduled check or a manual backup
    /// begins another one.
    Failed,
}

pub enum Readiness {
    Ready,
    Wait(&'static str),
    Refused(String),
}

/// A backup that is about to begin.
pub struct Preparation<'a> {
    pub ctx: &'a Context,
    pub backups: &'a Backups,
    pub id: &'a RepositoryId,
    pub place: &'a Place,
    pub record: &'a Record,
}

/// The IDs of the snapshots that are not whole after a repair.
#[derive(Default)]
pub struct Broken {
    pub set_aside: Vec<String>,
    /// These stay in the repository, because their maker may still have the data, or may want the rest.
    pub of_others: Vec<String>,
}

impl Repairs {
    pub fn stage(&self, id: &RepositoryId) -> Stage {
        self.stages.lock().get(id).cloned().unwrap_or_default()
    }

    pub fn set_stage(&self, id: &RepositoryId, stage: Stage) {
        let mut stages = self.stages.lock();
        if stage == Stage::Untouched {
            stages.remove(id);
        } else {
            stages.insert(id.clone(), stage);
        }
    }

    fn is_dispelled(&self, id: &RepositoryId, now: Duration) -> bool {
        let mut dispelled = self.dispelled.lock();
        dispelled.retain(|_, time| now < *time + DOUBT_PERIOD);
        dispelled.contains_key(id)
    }
}

impl Preparation<'_> {
    /// Makes sure that the backup refers to no damage that is known, or that a listing shows. That can take long.
    pub async fn run(&self) -> Readiness {
        if self.backups.is_read_only() {
            return Readiness::Ready;
        }
        // Each attempt lists the whole repository, and the examination of another one can take hours.
        if self.is_announced() && self.backups.repairs.turn.try_lock().is_err() {
            return Readiness::Wait(EXAMINING);
        }
        let Some(exclusive) = self.backups.activity.reserve(self.id) else { return Readiness::Wait(MAINTAINED) };
        self.prepare(&exclusive).await.unwrap_or_else(|error| Readiness::Refused(error.to_string()))
    }

    async fn prepare(&self, exclusive: &Exclusive<'_>) -> Result<Readiness, RepositoryError> {
        let Self { ctx, backups, id, .. } = *self;
        let now = ctx.cache.elapsed();
        let upkeeps = backups.upkeeps(id).await?;
        if self.awaits_room(&upkeeps, now).await? {
            return Ok(Readiness::Wait(MAINTAINED));
        }

        let is_damaged = Situation::of(&ctx.cache.snapshot(), id).is_damaged();
        let awaits_repair = match backups.repairs.stage(id) {
            Stage::Untouched => is_damaged,
            Stage::Failed => is_damaged && !self.record.is_scheduled(),
            Stage::Mended | Stage::Renewed(_) => false,
        };
        let doubt = backups.activity.failure(id).map(|failure| failure.doubt).filter(|_| !is_damaged);
        let doubt = doubt.filter(|doubt| *doubt == Doubt::Data || !backups.repairs.is_dispelled(id, now));

        let mut damage = None;
        let mut examinations = Vec::new();
        for upkeep in &upkeeps {
            match upkeep.mend_keys().await {
                Err(error) if error.is_damage() => {
                    upkeep.remove_locks_without_restic(ctx.cache.elapsed()).await?;
                    damage = Some(error);
                }
                mended => {
                    mended?;
                    upkeep.remove_stale_locks(ctx.cache.elapsed()).await?;
                    examinations.extend(upkeep.examination(doubt).await?.map(|examination| (upkeep, examination)));
                }
            }
        }
        if damage.is_none() && !awaits_repair && examinations.is_empty() {
            return Ok(Readiness::Ready);
        }

        let Some(_turn) = backups.repairs.turn.try_lock().ok().filter(|_| self.is_announced()) else {
            return Ok(Readiness::Wait(EXAMINING));
        };
        if damage.is_none() && !awaits_repair {
            damage = examine(&examinations).await?;
            if doubt.is_some() {
                backups.activity.dismiss_failure(id);
                backups.repairs.dispelled.lock().insert(id.clone(), now);
            }
            if damage.is_none() {
                return Ok(Readiness::Ready);
            }
        }

        if let Some(damage) = damage {
            backups.repairs.set_stage(id, Stage::Untouched);
            let situation = Situation::of(&ctx.cache.snapshot(), id);
            if let Err(status) = report(ctx, &situation, Health::Damaged(&damage)).await {
                return Ok(Readiness::Refused(format!("{damage}; cannot record that: {}", status.message)));
            }
        }
        self.mend(&upkeeps, exclusive).await
    }

    /// Whether the object says why its backup does not start, which it has to before any long work.
    fn is_announced(&self) -> bool {
        self.record.status.message == EXAMINING
    }

    async fn awaits_room(&self, upkeeps: &[Upkeep<'_>], now: Duration) -> Result<bool, RepositoryError> {
        if self.backups.activity.failure(self.id).is_some_and(|failure| now < failure.time + ROOM_TIMEOUT) {
            for upkeep in upkeeps {
                if upkeep.has_little_room().await? && upkeep.leftovers().await? != Leftovers::None {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    async fn mend(&self, upkeeps: &[Upkeep<'_>], exclusive: &Exclusive<'_>) -> Result<Readiness, RepositoryError> {
        // Without the volume, a damaged pack may have the only copy of its other data.
        match pump::identify(&*self.ctx.kubelets, &self.place.node, &self.place.path).await {
            Ok(None) => return Ok(Readiness::Refused("the repository is damaged, and the volume is missing".into())),
            Err(error) if error.is_permanent() => return Ok(Readiness::Refused(error.to_string())),
            Err(_) => return Ok(Readiness::Wait(EXAMINING)),
            Ok(Some(_)) => (),
        }

        for upkeep in upkeeps {
            exclusive.admit_restores();
            let findings = upkeep.find_damage().await?;
            // A restore takes no lock.
            while !exclusive.exclude_jobs(self.ctx.cache.elapsed()) {
                tokio::time::sleep(RESTORE_POLL).await;
            }
            upkeep.mend(findings).await?;
        }
        self.backups.repairs.set_stage(self.id, Stage::Mended);
        Ok(Readiness::Ready)
    }
}

/// Runs the examinations, and returns the first damage that they find.
async fn examine(examinations: &[(&Upkeep<'_>, Examination)]) -> Result<Option<RepositoryError>, RepositoryError> {
    for (upkeep, examination) in examinations {
        match upkeep.examine(examination).await {
            Ok(()) => (),
            Err(error) if error.is_damage() => return Ok(Some(error)),
            // restic needs the lock only to confirm damage that it has seen.
            Err(error @ RepositoryError::Restic(ResticError::Locked)) => return Err(error),
            Err(error) if examination.is_required() => return Err(error),
            // Nothing speaks against the repository, and a node may have the memory that the leader lacks.
            Err(error) => tracing::warn!(repository = %upkeep.repository.id, %error, "cannot examine a repository"),
        }
    }
    Ok(None)
}

/// Notes the files of a new backup. Call it before the object says `Completed`, so that no later loss goes unnoticed.
pub async fn note_backup(backups: &Backups, id: &RepositoryId, snapshot_id: &str) {
    if backups.repairs.stage(id) == Stage::Mended {
        backups.repairs.set_stage(id, Stage::Renewed(snapshot_id.to_owned()));
    }
    backups.repairs.dispelled.lock().remove(id);

    let noted = async {
        for upkeep in backups.upkeeps(id).await? {
            upkeep.note_backup().await?;
        }
        Ok::<(), RepositoryError>(())
    };
    if let Err(error) = noted.await {
        tracing::warn!(repository = %id, %error, "cannot list the files of a repository after a backup");
    }
}

/// Takes this cluster's snapshots out that are not whole. Fails unless the snapshot `new_id` is whole.
pub async fn sort_out(
    backups: &Backups,
    id: &RepositoryId,
    situation: &Situation,
    new_id: &str,
) -> Result<Broken, RepositoryError> {
    let upkeeps = backups.upkeeps(id).await?;
    let mut broken = Vec::new();
    for upkeep in &upkeeps {
        broken.extend(upkeep.broken_snapshots().await?.into_iter().map(|file| (upkeep, file)));
    }
    if broken.iter().any(|(_, file)| file.name == new_id) || !backups.snapshot_ids(id).await?.contains(new_id) {
        return Err(ResticError::Damaged("the backup that has followed its repair is not whole".into()).into());
    }

    let mut sorted = Broken::default();
    if broken.is_empty() {
        return Ok(sorted);
    }

    let listing = backups.list(id).await?;
    for (upkeep, file) in broken {
        if is_of_another(&file.name, &listing, situation) {
            sorted.of_others.push(file.name);
        } else {
            upkeep.set_aside(&file).await?;
            sorted.set_aside.push(file.name);
        }
    }
    Ok(sorted)
}

/// Whether somebody has made the snapshot by hand, or another cluster that still makes backups has made it.
fn is_of_another(snapshot_id: &str, listing: &Listing, situation: &Situation) -> bool {
    let is_backup = listing.entries.iter().any(|entry| entry.id == snapshot_id);
    let is_draft = listing.drafts.iter().any(|draft| draft == snapshot_id);
    let is_readable = !listing.unreadable().any(|unreadable| unreadable == snapshot_id);
    let is_foreign = situation.records.iter().any(|it| it.is_foreign() && it.status.snapshot_id == snapshot_id);
    (is_readable && !is_backup && !is_draft) || (is_foreign && situation.is_shared)
}

/// The state of a repository, as its claim learns it.
#[derive(Clone, Copy)]
pub enum Health<'a> {
    /// The text is an error other than damage, or is empty. It does not replace a report of damage.
    Other(&'a str),
    Damaged(&'a RepositoryError),
    /// A check has found no damage. If some was reported, it has read all data.
    Sound,
}

/// Records the health in the volume's summary, and a new error also as an Event of the claim.
pub async fn report(ctx: &Context, situation: &Situation, health: Health<'_>) -> Result<(), Status> {
    let Some((claim, volume)) = situation.claim.as_ref().zip(situation.volume.as_ref()) else { return Ok(()) };
    let (reason, error) = match health {
        Health::Other(error) => ("BackupRepositoryError", error.to_owned()),
        Health::Damaged(error) => ("BackupRepositoryDamaged", format!("{DAMAGED}{error}")),
        Health::Sound => ("", String::new()),
    };
    let error = abbreviate(&error, MESSAGE_BYTES_MAX).into_owned();

    if !error.is_empty() && error != situation.state.repository_error {
        let regarding = Reference::to(&PERSISTENT_VOLUME_CLAIM, claim.object());
        ctx.recorder.record(ObjectEvent::warning(regarding, reason, error.as_str()));
    }
    record::update_state(ctx, volume, |state| {
        if !(matches!(health, Health::Other(_)) && state.repository_error.starts_with(DAMAGED)) {
            state.repository_error.clone_from(&error);
        }
    })
    .await
}
