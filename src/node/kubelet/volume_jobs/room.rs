//! Lets a job wait for memory before it runs hooks or takes the node's slot, and begin again after it has given way.

use std::time::Duration;

use super::{JobError, Run};
use skiff_base::room::{self, Shortage};
use skiff_restic::Error;
use skiff_volume_api::jobs::JobState;

/// What restic takes to derive its key. A small machine may never have that much, and gets an attempt with less.
const AMPLE_BYTES: u64 = 64 << 20;
const AMPLE_WAIT_MAX: Duration = Duration::from_secs(60);
const WAIT_MAX: Duration = Duration::from_secs(300);
const ATTEMPTS_MAX: u32 = 3;

/// Repeats `attempt` if it was stopped for memory. A disk that was too full for it would be so again.
pub(super) async fn with_memory<F: Future<Output = Result<JobState, JobError>>>(
    run: &Run<'_>,
    attempt: impl Fn() -> F,
) -> Result<JobState, JobError> {
    for _ in 1..ATTEMPTS_MAX {
        wait(run).await?;
        match attempt().await {
            // restic may have ended before skiff reads why the watchdog has killed it. The kernel tells nothing.
            Err(JobError::Restic(Error::NoRoom(Shortage::Memory) | Error::Killed)) => {
                run.state.send_replace(JobState::Waiting)
            }
            ended => return ended,
        };
    }
    wait(run).await?;
    attempt().await
}

async fn wait(run: &Run<'_>) -> Result<(), JobError> {
    let has_room = async {
        room::wait_for_memory(AMPLE_BYTES, AMPLE_WAIT_MAX).await
            || room::wait_for_memory(skiff_restic::MEMORY_BYTES_MIN, WAIT_MAX).await
    };
    if run.unless_stopped(has_room).await? { Ok(()) } else { Err(Error::NoRoom(Shortage::Memory).into()) }
}
