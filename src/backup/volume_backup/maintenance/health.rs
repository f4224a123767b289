//! Looks for damage in a repository, requests the backup that repairs it, and concludes that repair.

use std::time::Duration;

use super::{Maintenance, MaintenanceError, Memory, Turn};
use crate::activity::Exclusive;
use crate::metrics;
use crate::record::{self, Record, SCHEDULED};
use crate::repair::{self, Health, Stage};
use crate::repository::RepositoryError;
use crate::schedule::{self, CHECK_PARTS};
use crate::situation::Situation;
use skiff_base::backoff::Backoff;
use skiff_object::Timestamp;
use skiff_restic::Error as ResticError;
use skiff_volume_api::backups::RepositoryId;
use skiff_volume_api::coverage::Exclusion;

const KEYS_PERIOD: Duration = Duration::from_secs(600);
/// The pause between the backups that are requested to repair damage.
const RENEWAL: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(3600));

const BROKEN: &str = "damage in the repository has destroyed a part of it, and a later backup is whole. Its snapshot is \
                      in the repository's folder damaged";

impl Maintenance<'_> {
    /// Restores damaged keys. It fails only for damage, since a destination that is read-only still has backups to show.
    pub(super) async fn mend_keys(&self, id: &RepositoryId, memory: &mut Memory) -> Result<(), RepositoryError> {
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

    /// Requests an early backup of a claim with a schedule, which mends its repository. Returns when to look again.
    pub(super) async fn request_renewal(&self, id: &RepositoryId, situation: &Situation, memory: &mut Memory) -> Turn {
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

    /// Only while there is a volume to record it.
    pub(super) fn next_check(&self, situation: &Situation) -> Option<Timestamp> {
        let schedule = self.backups.config.check_schedule.as_ref().filter(|_| situation.volume.is_some())?;
        let first = situation.records.iter().filter(|record| record.is_completed()).map(Record::end_time).min()?;
        schedule::next_check(schedule, situation.state.last_check_time.unwrap_or(first), situation.now)
    }

    /// Runs the scheduled check, or the check that concludes a repair.
    pub(super) async fn check(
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
            let broken = repair::sort_out(self.backups, id, situation, &new_id).await?;
            memory.listing.remove(&broken.set_aside);
            for record in situation.records.iter().filter(|it| broken.set_aside.contains(&it.status.snapshot_id)) {
                self.mark_lost(record, BROKEN).await?;
            }
            if let Some(snapshot) = broken.of_others.first() {
                let why = format!(
                    "the snapshot {snapshot} of another cluster or program lacks data: repair or forget it there, and \
                     then run `skiff volume backup`"
                );
                return Err(RepositoryError::from(ResticError::Damaged(why)).into());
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

    /// Publishes the result of a check. A check that has failed for another reason than damage stays due.
    pub(super) async fn record_check(
        &self,
        id: &RepositoryId,
        situation: &Situation,
        checked: Result<(), MaintenanceError>,
    ) -> Result<(), MaintenanceError> {
        let repairs = &self.backups.repairs;
        match checked {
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
}
