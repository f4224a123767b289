//! Whether a directory that has survived its machine has all that the newest backup of its volume has.
//!
//! The leader chooses the backup, and the directory's node compares. Whatever prevents the proof is a doubt.

use std::time::Duration;

use tokio::time::Instant;

use crate::Context;
use crate::catalog::{Entry, Listing};
use crate::generations::refuse_locked;
use crate::record::{self, Record};
use crate::source::{self, FindError, listing_of};
use skiff_client::identity::{Identity, Kinship};
use skiff_client::volumes::Claim;
use skiff_object::{Reason, Timestamp};
use skiff_volume_api::backups::RepositoryId;
use skiff_volume_api::jobs::{CompareJob, JobRequest, JobState};
use skiff_volume_api::relocation::Place;

/// The leader then reports that it waits, and looks whether the request still exists. The node's job goes on.
const TURN_MAX: Duration = Duration::from_secs(20);

/// Where a directory has been since the restore of the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Use {
    /// Its node is lost, so no pod has written to it.
    Idle,
    /// Its node has come back, so the backups of this incarnation may be of that very directory.
    Resumed,
}

pub enum Verdict {
    /// The volume has no backup, or the directory has all that the newest one has.
    Current,
    Pending(String),
    /// `backup` is the newest one, if that is known.
    Doubtful {
        backup: Option<String>,
        why: String,
    },
}

struct Newest {
    name: String,
    repository: RepositoryId,
    snapshot_id: String,
}

/// Repeating the call with the same `request_uid` continues the comparison.
pub async fn judge(ctx: &Context, claim: &Claim, place: &Place, usage: Use, request_uid: &str) -> Verdict {
    match find_newest(ctx, claim, usage).await {
        Ok(None) => Verdict::Current,
        Ok(Some(backup)) => compare(ctx, place, backup, request_uid).await,
        Err(error) if error.is_permanent() => Verdict::Doubtful { backup: None, why: error.to_string() },
        Err(error) => Verdict::Pending(error.to_string()),
    }
}

async fn find_newest(ctx: &Context, claim: &Claim, usage: Use) -> Result<Option<Newest>, FindError> {
    record::cached(ctx).await;
    let snap = ctx.cache.snapshot();
    let Some(repository) = record::repository_of(&snap, claim) else { return Ok(None) };
    let identity = Identity::of(&snap).ok_or_else(|| FindError::Unavailable("the cache is not ready".into()))?;
    let mut records = Record::all_in(&snap, claim.namespace());
    records.retain(|record| record.status.repository.as_ref() == Some(&repository));
    let has_backups = records.iter().any(Record::is_completed);

    let Some(backups) = &ctx.backups else {
        return if has_backups { Err(FindError::NotConfigured) } else { Ok(None) };
    };
    refuse_locked(ctx, backups, &repository).await?;
    let listing = listing_of(backups, &repository).await?;
    if listing.unreadable().next().is_some() {
        return Err(FindError::Unlisted("a backup is damaged".into()));
    }
    // An empty destination may be a share that is not mounted.
    if has_backups && listing.ids.is_empty() {
        return Err(FindError::Unlisted("the destination has none of the claim's backups".into()));
    }

    let Some(entry) = newest(&listing, &records, &identity, usage, snap.now()) else { return Ok(None) };
    let name = entry.record(&records).map_or(entry.name.as_str(), Record::name).to_owned();
    Ok(Some(Newest { name, repository, snapshot_id: entry.id.clone() }))
}

fn newest<'a>(
    listing: &'a Listing,
    records: &[Record],
    identity: &Identity,
    usage: Use,
    now: Timestamp,
) -> Option<&'a Entry> {
    let is_earlier_data = |entry: &&Entry| {
        let is_foreign = listing.is_foreign(entry, identity) || entry.record(records).is_some_and(Record::is_foreign);
        !is_foreign && (usage == Use::Idle || entry.kinship(identity) != Some(Kinship::Same))
    };
    listing.entries.iter().filter(is_earlier_data).max_by_key(|entry| entry.rank(now))
}

async fn compare(ctx: &Context, place: &Place, backup: Newest, request_uid: &str) -> Verdict {
    let Newest { name, repository, snapshot_id } = backup;
    let id = format!("compare-{request_uid}-{snapshot_id:.16}");
    let request = |access, limits| {
        let id = id.clone();
        let snapshot_id = snapshot_id.clone();
        JobRequest::Compare(CompareJob { id, path: place.path.clone(), snapshot_id, access, limits })
    };

    // A node answers a running job after a second, so this loop needs no pause.
    let deadline = Instant::now() + TURN_MAX;
    let why = loop {
        match source::advance_reader(ctx, &place.node, &id, &repository, &snapshot_id, request).await {
            Ok(JobState::Done) => return Verdict::Current,
            Ok(JobState::Running(_)) if Instant::now() < deadline => (),
            Ok(JobState::Running(_) | JobState::Waiting) => {
                return Verdict::Pending(format!("comparing {place} with the backup {name}"));
            }
            Ok(JobState::Differs { how }) => break how,
            Ok(JobState::Failed { message }) => break format!("the comparison has failed: {message}"),
            Ok(JobState::BackedUp(_)) => break "its node has given an unexpected answer".to_owned(),
            // A node of the previous release does not know this job.
            Err(status) if status.is(Reason::BadRequest) => break format!("its node cannot compare: {status}"),
            Err(status) => return Verdict::Pending(format!("cannot compare {place} with the backup {name}: {status}")),
        }
    };
    Verdict::Doubtful { backup: Some(name), why }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{hour, identity, snapshot_id};

    /// The position of the backup with which a directory of the incarnation r1 is compared.
    fn chosen(incarnations: &[&str], usage: Use) -> String {
        let mut listing = Listing::default();
        for (incarnation, digit) in incarnations.iter().zip('1'..) {
            let tags = ["skiff".to_owned(), format!("sequence={digit}"), format!("incarnation={incarnation}")];
            listing.add(&snapshot_id(digit), hour(1), &tags, 1);
        }
        newest(&listing, &[], &identity("r1"), usage, hour(2)).unwrap().id[..1].to_owned()
    }

    #[test]
    fn a_directory_is_compared_with_the_newest_backup_that_is_not_foreign() {
        assert_eq!(chosen(&["c1", "c1", "r2"], Use::Idle), "2");
        assert_eq!(chosen(&["c1", "r1"], Use::Idle), "2");
    }

    #[test]
    fn a_backup_of_the_old_image_does_not_vouch_for_it() {
        assert_eq!(chosen(&["c1", "r1"], Use::Resumed), "1");
    }
}
