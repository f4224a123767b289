//! Handles a write of the log that does not end. Nothing can cancel it, so the server reports it and lets the others go on.

use super::Driver;
use crate::Health;
use crate::raft::node::TICK;

/// A longer gap is a pause of the process, after which the write gets its chance.
const SKIPPED_TICKS_MAX: usize = 20;

impl Driver {
    pub(super) fn notice_hung_disk(&mut self) {
        let now = self.clock.elapsed();
        let gap = now.saturating_sub(std::mem::replace(&mut self.ticked_at, now));
        let skipped = (gap.div_duration_f64(TICK).round() as usize).saturating_sub(1);
        self.node.age_write(skipped.min(SKIPPED_TICKS_MAX));
        if self.failed || !self.node.is_disk_hung() {
            return;
        }
        if self.shared.health.send_if_modified(|health| std::mem::replace(health, Health::DiskHung) != Health::DiskHung)
        {
            tracing::error!("the disk has not completed a write of the log for ten seconds");
        }

        // Without a successor, a leader at least keeps consistent reads going, by which nodes renew their leases.
        if self.node.is_leader() && !self.node.is_transferring() && self.others_have_quorum() {
            self.transfer_leadership();
        }
    }

    pub(super) fn notice_answering_disk(&mut self) {
        if *self.shared.health.borrow() == Health::DiskHung {
            tracing::info!("the disk completes writes again");
            self.shared.health.send_replace(Health::Good);
        }
    }
}
