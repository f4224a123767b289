//! Writes the note of each new incarnation to the [`Inheritance`] of every local volume, once.

use std::time::Duration;

use crate::catalog::Listing;
use crate::inheritance::{INHERITED, Inheritance};
use crate::record::{self, Record};
use crate::source::listing_of;
use crate::{Backups, Context};
use skiff_base::backoff::Backoff;
use skiff_client::Snapshot;
use skiff_client::identity::Identity;
use skiff_client::volumes::{Claim, local};
use skiff_object::kind::PERSISTENT_VOLUME;
use skiff_object::tree::json;
use skiff_object::view::PersistentVolumeClaim;
use skiff_object::{PatchKind, Reason, Status};

/// A destination that fails is asked again for as long as this server leads.
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(3600));

pub async fn run(ctx: &Context) {
    // A drill saves no snapshot that could pass a note on, and expects its original to go on.
    let Some(backups) = ctx.backups.as_ref().filter(|backups| !backups.is_read_only()) else {
        return std::future::pending().await;
    };
    record::cached(ctx).await;

    let key = Identity::record_key();
    let revision = |snap: &Snapshot| snap.object(&key).map(|record| record.revision());
    loop {
        let (identity, seen) = ctx.cache.until(|snap| Some((Identity::of(snap)?, revision(snap)))).await;
        let mut failures = 0_u32;
        while !settle_all(ctx, backups, &identity).await {
            failures = failures.saturating_add(1);
            tokio::time::sleep(RETRY.delay(failures)).await;
        }
        ctx.cache.until(|snap| (revision(snap) != seen).then_some(())).await;
    }
}

/// Returns the inheritance of the claim's volume with the note of this incarnation, even if that is not written yet.
pub fn settled(
    snap: &Snapshot,
    claim: &Claim,
    identity: &Identity,
    records: &[Record],
    listing: &Listing,
) -> Inheritance {
    let mut inheritance = claim.volume(snap).map(|volume| Inheritance::of(volume.meta())).unwrap_or_default();
    let restored = records.iter().filter(|record| Some(record.object.revision()) <= identity.restored_revision());
    inheritance.settle(identity, restored, listing);
    inheritance
}

/// Returns whether every volume has its note.
async fn settle_all(ctx: &Context, backups: &Backups, identity: &Identity) -> bool {
    let mut is_done = true;
    let claims = ctx.cache.snapshot().list::<PersistentVolumeClaim>("");
    for claim in claims {
        if let Err(status) = settle(ctx, backups, identity, &claim).await {
            tracing::debug!(claim = %claim.key(), %status, "cannot note the inherited backups of a claim; retrying");
            is_done = false;
        }
    }
    is_done
}

async fn settle(ctx: &Context, backups: &Backups, identity: &Identity, claim: &Claim) -> Result<(), Status> {
    let snap = ctx.cache.snapshot();
    let volume = claim.volume(&snap).filter(local::is_provisioned);
    let volume = volume.filter(|volume| !Inheritance::of(volume.meta()).is_settled(identity));
    let Some((volume, repository)) = volume.zip(record::repository_of(&snap, claim)) else { return Ok(()) };

    let mut records = Record::all_in(&snap, claim.namespace());
    records.retain(|record| record.status.repository.as_ref() == Some(&repository));
    let listing = listing_of(backups, &repository).await.map_err(Status::internal)?;
    if listing.ids.is_empty() && records.iter().any(Record::is_completed) {
        return Err(Status::new(Reason::ServiceUnavailable, "the destination may be a share that is not mounted"));
    }

    let notes = settled(&snap, claim, identity, &records, &listing).to_string();
    let body = json!({"metadata": {"uid": volume.uid(), "annotations": {INHERITED: notes}}});
    ctx.client.patch(&PERSISTENT_VOLUME, volume.key(), "", PatchKind::Merge, &body).await.map(drop)
}
