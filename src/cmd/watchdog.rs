//! Feeds systemd's watchdog for as long as the runtime, the supervised tasks and the store make progress.
//!
//! The process asks for the watchdog itself. `WatchdogSec` in the unit would also apply after a downgrade, and systemd
//! would then kill a version that never feeds it.

use std::time::Duration;

use futures_util::FutureExt;

use skiff_base::service::Scope;
use skiff_base::service::status::StallDetector;
use skiff_host::notify;
use skiff_store::Store;

/// Unless the unit sets `WatchdogSec`. Long enough for an overloaded board with a slow disk.
const TIMEOUT: Duration = Duration::from_secs(180);
const CHECKS_PER_TIMEOUT: u32 = 4;

/// Has no effect without systemd.
pub fn start(scope: &Scope, store: Option<Store>) {
    if notify::has_manager() {
        scope.supervise_with("watchdog", store, |store| feed(store.as_ref()).boxed());
    }
}

async fn feed(store: Option<&Store>) {
    let configured = std::env::var("WATCHDOG_USEC").ok().and_then(|micros| micros.parse().ok());
    let timeout = configured.filter(|micros| *micros > 0).map_or(TIMEOUT, Duration::from_micros);
    notify::set_watchdog(timeout);

    let interval = timeout / CHECKS_PER_TIMEOUT;
    let mut detector = StallDetector::default();
    loop {
        tokio::time::sleep(interval).await;
        let mut stalled = detector.stalled();
        // The status comes from the store's own loop. It needs neither a quorum nor the disk.
        if let Some(store) = store
            && tokio::time::timeout(interval, store.status()).await.is_err()
        {
            stalled.push("store");
        }

        if stalled.is_empty() {
            notify::feed_watchdog();
        } else {
            tracing::error!(?stalled, ?timeout, "tasks make no progress; if that lasts, systemd restarts skiff");
        }
    }
}
