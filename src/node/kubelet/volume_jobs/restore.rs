//! Restores a backup into a new directory, which has its name only when it is complete and verified.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::{HOLES_TAG, JobError, Run, blocking};
use crate::context::Context;
use skiff_restic::{Repository, Snapshot};
use skiff_volume_api::jobs::RestoreJob;
use skiff_volumes::backup::Draft;
use skiff_volumes::operations;

const SPACE_CHECK_PERIOD: Duration = Duration::from_secs(1);

pub(super) async fn is_complete(ctx: &Context, job: &RestoreJob) -> Result<bool, JobError> {
    let path = job.path.clone();
    let bytes = job.bytes;
    let state = ctx.paths.kubelet.clone();
    blocking("restore to", &job.path, move || Draft::is_committed(&path, bytes, &state)).await
}

pub(super) async fn run(run: &Run<'_>, job: &RestoreJob) -> Result<(), JobError> {
    // Another job for this path may have had its turn meanwhile.
    if is_complete(run.ctx, job).await? {
        return Ok(());
    }
    let repository = run.repository(&job.access, job.limits);
    let snapshot = run.unless_stopped(repository.snapshot(&job.snapshot_id)).await??;
    let version = run.unless_stopped(repository.version()).await??;
    let hole_bytes = if version.keeps_holes() { hole_bytes(&snapshot) } else { 0 };
    // The leader's figure may be unknown, or count a file once for each of its names.
    let file_bytes = run.unless_stopped(repository.restored_bytes(&snapshot)).await??;
    let draft = Arc::new(new_draft(run.ctx, job, file_bytes.saturating_sub(hole_bytes)).await?);

    let result = async {
        run.unless_stopped(fill(run, job, &repository, &snapshot, &draft)).await??;
        let draft = draft.clone();
        let bytes = job.bytes;
        blocking("restore to", &job.path, move || draft.commit(bytes)).await
    }
    .await;
    if result.is_err() {
        // After a failure, its record stays and the sweep tries again.
        let _ = blocking("erase the draft of", &job.path, move || draft.erase()).await;
    }
    result
}

fn hole_bytes(snapshot: &Snapshot) -> u64 {
    snapshot.tags.iter().find_map(|tag| tag.strip_prefix(HOLES_TAG)?.parse().ok()).unwrap_or(0)
}

async fn new_draft(ctx: &Context, job: &RestoreJob, bytes: u64) -> Result<Draft, JobError> {
    let path = job.path.clone();
    let state = ctx.paths.kubelet.clone();
    let copies = ctx.volumes.volume_copies.clone();

    let _alone = operations::lock(&ctx.volumes, Path::new(&job.path)).await;
    blocking("restore to", &job.path, move || Draft::for_restore(&path, bytes, &state, &copies)).await
}

async fn fill(
    run: &Run<'_>,
    job: &RestoreJob,
    repository: &Repository,
    snapshot: &Snapshot,
    draft: &Arc<Draft>,
) -> Result<(), JobError> {
    let report = |progress| run.report(progress);

    // Small files take more room than their sizes, and others write to the disk too.
    let disk_full = async {
        loop {
            tokio::time::sleep(SPACE_CHECK_PERIOD).await;
            let draft = draft.clone();
            if let Err(error) = blocking("restore to", &job.path, move || draft.check_space(0)).await {
                return error;
            }
        }
    };
    tokio::select! {
        restored = repository.restore(snapshot, draft.dir(), &report) => Ok(restored?),
        error = disk_full => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_tag_lowers_the_room_that_a_restore_needs() {
        let holes = |tags: &[&str]| {
            let tags = tags.iter().map(ToString::to_string).collect();
            hole_bytes(&Snapshot {
                id: String::new(),
                time: skiff_object::Timestamp::UNIX_EPOCH,
                tags,
                bytes: 0,
                is_of_volume: true,
                parent: None,
                is_rewritten: false,
            })
        };
        assert_eq!(holes(&["skiff", "hole-bytes=4096"]), 4096);
        assert_eq!(holes(&["skiff", "name=hole-bytes=1", "hole-bytes=-1"]), 0);
    }
}
