//! Drops expired watch history while there are no writes.

use std::sync::Arc;
use std::time::Duration;

use super::metrics::Metrics;
use super::watch_cache::WatchCache;
use skiff_base::clock::ClockRef;

/// Minimum time between checks, so that an idle server sleeps.
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// Drops expired history for as long as the future is polled.
pub(super) async fn run(watch_cache: Arc<WatchCache>, metrics: Arc<Metrics>, clock: ClockRef) {
    let mut advanced = watch_cache.advanced();
    loop {
        let now = clock.elapsed();
        let kept = watch_cache.forget_old(now);
        metrics.keeps(kept);
        match kept.expires {
            Some(at) => tokio::time::sleep(at.saturating_sub(now).max(LOOK_EVERY)).await,
            None if advanced.changed().await.is_err() => return,
            None => (),
        }
    }
}
