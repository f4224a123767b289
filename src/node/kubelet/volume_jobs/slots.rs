//! The node's one slot for restic. Restores get it before backups.

use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};

/// A usual hook ends sooner, and what it holds in its pod should not have to wait for another job.
const KEPT_FOR: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Slots {
    turn: Mutex<()>,
    /// A backup takes this before it waits for its turn, so that no restore waits behind a second one.
    backup_lane: Mutex<()>,
}

pub(super) struct Slot<'a> {
    _turn: MutexGuard<'a, ()>,
    _lane: Option<MutexGuard<'a, ()>>,
}

impl Slots {
    /// For a restore, or a backup whose pre hooks have run.
    pub async fn take_next(&self) -> Slot<'_> {
        Slot { _turn: self.turn.lock().await, _lane: None }
    }

    pub async fn take_for_backup(&self) -> Slot<'_> {
        let lane = self.backup_lane.lock().await;
        Slot { _lane: Some(lane), ..self.take_next().await }
    }
}

impl Slot<'_> {
    /// Waits for something whose length a tenant decides, and gives up the slot if that is long.
    pub async fn keep_briefly<T>(self, work: impl Future<Output = T>) -> (T, Option<Self>) {
        let mut work = Box::pin(work);
        if let Ok(done) = tokio::time::timeout(KEPT_FOR, &mut work).await {
            return (done, Some(self));
        }
        drop(self);
        (work.await, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_short_hook_keeps_the_slot() {
        let slots = Slots::default();
        let slot = slots.take_for_backup().await;
        let ((), slot) = slot.keep_briefly(tokio::time::sleep(KEPT_FOR / 2)).await;

        let ends_after_another_backup = async { drop(slots.take_for_backup().await) };
        assert!(slot.unwrap().keep_briefly(ends_after_another_backup).await.1.is_none());
    }
}
