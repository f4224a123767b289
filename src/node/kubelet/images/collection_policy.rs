//! When unused images are removed.

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// Disk usage that starts the collection. 100 disables it.
    pub high_percent: u64,
    /// Disk usage that ends it.
    pub low_percent: u64,
    /// Of removed images.
    pub age_min: Duration,
    /// An image that is unused for so long is removed, however much space there is.
    pub unused_max: Option<Duration>,
}
