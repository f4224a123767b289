//! The folders in which restores keep the states that they have replaced, and their expiry.
//!
//! No restore erases such a folder, and each restore starts the count of days again. So however often a mistaken restore
//! is repeated, the state that the first one has replaced is still there.

use std::path::{Path, PathBuf};

use crate::entries;
use crate::journal::Journal;

const PREFIX: &str = "replaced-";

/// The folder for a restore at this time.
pub fn folder(server_dir: &Path, now_secs: i64) -> PathBuf {
    server_dir.join(format!("{PREFIX}{now_secs}"))
}

/// Erases the folders since which the server has saved snapshots on [`crate::journal::QUIET_DAYS`] days.
pub(crate) fn prune(server_dir: &Path, journal: &Journal) {
    // A sequence number is at least the time in seconds.
    let Some(quiet_before) = journal.quiet_before() else { return };
    let times = entries(server_dir).filter_map(|name| name.strip_prefix(PREFIX)?.parse::<i64>().ok());

    for path in times.filter(|secs| *secs < quiet_before).map(|secs| folder(server_dir, secs)) {
        match std::fs::remove_dir_all(&path) {
            Ok(()) => tracing::info!(path = %path.display(), "deleted a state that a restore had replaced"),
            Err(error) => tracing::warn!(path = %path.display(), %error, "cannot delete a replaced state"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lineage::{Lineage, Stamp};
    use skiff_object::Timestamp;

    const DAY_SECS: i64 = 86_400;

    fn save_on(journal: &mut Journal, days: std::ops::Range<i64>) {
        for secs in days.map(|day| day * DAY_SECS) {
            let stamp = Stamp { sequence: secs, is_scheduled: true, ..Stamp::default() };
            journal.count_delivery("r1", &stamp, Some(crate::journal::Distance::Away), Timestamp::from_secs(secs));
        }
    }

    #[test]
    fn a_replaced_state_stays_until_seven_days_have_followed_the_last_restore() {
        let server = tempfile::tempdir().unwrap();
        let left = |journal: &Journal| {
            prune(server.path(), journal);
            Vec::from_iter(entries(server.path()).collect::<std::collections::BTreeSet<_>>()).join(" ")
        };
        for name in ["replaced-1", "replaced-2", "replaced-2.mine", "replaced-999999999"] {
            std::fs::create_dir(server.path().join(name)).unwrap();
        }
        let all = "replaced-1 replaced-2 replaced-2.mine replaced-999999999";

        let mut journal = Journal::default();
        save_on(&mut journal, 1..7);
        assert_eq!(left(&journal), all);
        journal = journal.restarted(Lineage::default());
        save_on(&mut journal, 7..13);
        assert_eq!(left(&journal), all);

        save_on(&mut journal, 13..14);
        assert_eq!(left(&journal), "replaced-2.mine replaced-999999999");
    }
}
