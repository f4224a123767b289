//! Compacts etcd's history beyond what the servers keep. Done by the leader.
//!
//! Recent versions of etcd allow only users with the role `root` to compact.

use std::time::Duration;

use super::client::Etcd;
use super::error::{EtcdError, EtcdErrorKind};
use crate::{Health, Role};
use skiff_base::health::Fault;
use tokio::sync::watch;

/// Interval of compacting deleted keys while etcd is out of space.
const FULL_PERIOD: Duration = Duration::from_secs(10);
/// The oldest revision: compacting to it changes nothing but shows whether it is permitted.
const FIRST: u64 = 1;
/// Only one of this number of failures is logged.
const WARN_EVERY: u32 = 12;

static NOT_COMPACTED: Fault = Fault::warning(
    "EtcdNotCompacted",
    "skiff cannot compact etcd's history, which grows until etcd accepts no more writes",
    "Give the user of `--datastore-certfile` etcd's role `root`, or check etcd.",
);

/// Never returns. Compacts to the revision that was current `age` ago, or to the current one while etcd is out of
/// space.
pub(super) async fn run(etcd: Etcd, role: watch::Receiver<Role>, mut health: watch::Receiver<Health>, age: Duration) {
    let (mut before, mut compacted, mut failures) = (etcd.newest(), FIRST, 0);
    if let Err(error) = compact(&etcd, FIRST).await
        && error.kind == EtcdErrorKind::Denied
    {
        warn(&error);
        failures = 1;
    }
    loop {
        let is_full = *health.borrow() == Health::DiskFull;
        match is_full {
            true => tokio::time::sleep(FULL_PERIOD).await,
            false => drop(tokio::time::timeout(age, becomes_full(&mut health)).await),
        }

        // A restore has taken the revisions back.
        if etcd.newest() < before {
            (before, compacted) = (FIRST, FIRST);
        }
        let to = if is_full { etcd.newest() } else { before };
        if matches!(*role.borrow(), Role::Leader { .. }) && to > compacted {
            match compact(&etcd, to).await {
                Ok(()) => {
                    (compacted, failures) = (to, 0);
                    NOT_COMPACTED.clear("");
                }
                Err(error) => {
                    // One failure may be an outage of etcd, which has its own problem.
                    if failures > 0 {
                        NOT_COMPACTED.raise_for("", &error.to_string(), 2 * age);
                    }
                    if failures % WARN_EVERY == 0 {
                        warn(&error);
                    }
                    failures += 1;
                }
            }
        }
        before = etcd.newest();
    }
}

/// Also succeeds if the revision was compacted already, by another cluster or by etcd itself.
pub(super) async fn compact(etcd: &Etcd, to: u64) -> Result<(), EtcdError> {
    match etcd.compact(to).await {
        Err(error) if !etcd.is_compacted(to).await => Err(error),
        _ => Ok(()),
    }
}

async fn becomes_full(health: &mut watch::Receiver<Health>) {
    if health.wait_for(|health| *health == Health::DiskFull).await.is_err() {
        std::future::pending::<()>().await; // until the store stops
    }
}

fn warn(error: &EtcdError) {
    match error.kind {
        EtcdErrorKind::Denied => tracing::warn!(
            %error,
            "skiff may not compact etcd's history, and etcd accepts no more writes once that has used up its quota: give \
             the user of --datastore-certfile the role root (`etcdctl user grant-role USER root`), or start etcd with \
             --auto-compaction-mode=periodic --auto-compaction-retention=10m"
        ),
        _ => tracing::warn!(%error, "cannot compact etcd's history, which grows until this works; trying again"),
    }
}
