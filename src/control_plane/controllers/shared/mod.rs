//! Helpers shared by controllers.

pub mod burst;
pub mod conditions;
pub mod hash;
pub mod history;
pub mod ownership;
pub mod pods;
pub mod replacement;
pub mod status;
pub mod unlisted;

use std::time::Duration;

/// A negative count is zero.
pub fn seconds(count: i64) -> Duration {
    Duration::from_secs(u64::try_from(count).unwrap_or(0))
}
