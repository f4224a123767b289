//! The problems of a claim's backups: failed, overdue, weaker than asked for, or not made at all. Pure.

use std::collections::HashMap;

use super::report::Problem;
use super::volumes::shortened;
use skiff_client::volumes::{Claim, Volume};
use skiff_object::{ObjectRef, Timestamp};
use skiff_volume_api::backups::{BackupPhase, BackupState, BackupStatus, FREEZE_TIMEOUT, SCHEDULE, VolumeBackup};
use skiff_volume_api::coverage::Exclusion;
use skiff_volume_api::newest::is_too_weak;

/// The completed backups, by the UID of their claim.
#[derive(Default)]
pub struct Completed(HashMap<String, Vec<BackupStatus>>);

pub fn problems(claim: &Claim, volume: &Volume, completed: &Completed, now: Timestamp) -> Vec<Problem> {
    let name = format!("{}/{}", claim.namespace(), claim.name());
    let annotate = format!("skiff kubectl -n {} annotate --overwrite pvc {}", claim.namespace(), claim.name());

    if let Some(exclusion) = Exclusion::of(claim, Some(volume)).filter(|exclusion| exclusion.is_surprising()) {
        let message = format!("the claim {name} is not backed up: {exclusion}");
        let remedy = format!("Back it up in another way, and end this warning with `{annotate} {SCHEDULE}=never`.");
        return vec![Problem::warning("VolumeNotBackedUp", message, remedy)];
    }
    let Some(state) = BackupState::of(volume.meta()) else { return Vec::new() };

    let mut found = of_state(&name, &state, now);
    let warning = completed.newest(claim, &state).map(|status| shortened(&status.message)).unwrap_or_default();
    if is_too_weak(state.consistency, claim.meta()) {
        let why = if warning.is_empty() { String::new() } else { format!(": {warning}") };
        let message = format!("the newest backup of claim {name} is Live, so its files are not of one moment{why}");
        let remedy = format!(
            "Correct that, or allow a longer pause with `{annotate} {FREEZE_TIMEOUT}=1m`. Then run \
             `skiff volume backup {name}`."
        );
        found.push(Problem::error("BackupInconsistent", message, remedy));
    } else if !warning.is_empty() {
        let message = format!("the newest backup of claim {name} has a warning: {warning}");
        found.push(Problem::warning(
            "BackupWarning",
            message,
            format!("Correct that, then run `skiff volume backup {name}`."),
        ));
    }
    found
}

impl Completed {
    pub fn of(backups: &[ObjectRef]) -> Self {
        let mut completed = Self::default();
        for status in backups.iter().filter_map(|object| Some(VolumeBackup::read(object).ok()?.status)) {
            if let Some(repository) = status.repository.as_ref().filter(|_| status.phase == BackupPhase::Completed) {
                completed.0.entry(repository.claim_uid().to_owned()).or_default().push(status);
            }
        }
        completed
    }

    /// The backup that `state` sums up.
    fn newest(&self, claim: &Claim, state: &BackupState) -> Option<&BackupStatus> {
        self.0.get(claim.uid())?.iter().find(|status| status.start_time == state.last_backup_time)
    }
}

fn of_state(claim: &str, state: &BackupState, now: Timestamp) -> Vec<Problem> {
    let mut found = Vec::new();
    let last =
        state.last_backup_time.map_or("it has none".to_owned(), |time| format!("the last good one is of {time}"));

    if !state.backup_error.is_empty() {
        let message = format!("the backup of claim {claim} failed ({last}): {}", shortened(&state.backup_error));
        found.push(Problem::error(
            "BackupFailed",
            message,
            format!("Correct that, then run `skiff volume backup {claim}`."),
        ));
    } else if state.overdue_time.is_some_and(|time| time < now) {
        let message = format!("the backup of claim {claim} is overdue: {last}");
        found.push(Problem::error("BackupOverdue", message, format!("See `skiff volume backups {claim}`.")));
    }

    if !state.repository_error.is_empty() {
        let message =
            format!("the backup repository of claim {claim} has an error: {}", shortened(&state.repository_error));
        let remedy = format!("Check the destination. The next backup repairs damage: `skiff volume backup {claim}`.");
        found.push(Problem::error("BackupRepositoryError", message, remedy));
    }
    found
}
