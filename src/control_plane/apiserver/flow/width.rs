//! Work estimation: how many seats a request takes, and for how long.

use std::time::Duration;

/// Maximum seats for a list.
const LIST_SEATS_MAX: u32 = 100;
/// Maximum seats for a write.
const WRITE_SEATS_MAX: u32 = 10;
const BYTES_PER_SEAT: u64 = 100_000;
/// Lists are streamed, so at most this much of one is in memory.
const STREAMED_BYTES_MAX: u64 = 1_000_000;
/// This many watchers take one seat for [`EVENT_TIME`].
const WATCHES_PER_SEAT: u32 = 10;
const EVENT_TIME: Duration = Duration::from_millis(5);

/// The seats of an executing request, and the final seats that linger while watchers are notified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Width {
    pub initial: u32,
    pub last: u32,
    pub lasting: Duration,
}

impl Width {
    pub(crate) const ONE: Self = Self { initial: 1, last: 0, lasting: Duration::ZERO };

    pub(crate) fn seats(&self) -> u32 {
        self.initial.max(self.last)
    }
}

/// The storage statistics of a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StorageStats {
    pub count: u64,
    pub bytes_each: u64,
}

/// The list options that affect the estimate.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListRequest {
    pub limit: u64,
    /// Whether it reads an older revision, which must be reconstructed.
    pub is_old: bool,
    pub selects: bool,
    /// Whether it selects one object by name.
    pub of_one: bool,
}

/// The width of a list or of a watch's initial events. `level_max` is the level's limit per request, or 0 for none.
pub fn of_list(listing: ListRequest, stored: Option<StorageStats>, level_max: u32) -> Width {
    let max = if level_max == 0 { LIST_SEATS_MAX } else { level_max.min(LIST_SEATS_MAX) };
    // Another server does the work for resources that are not stored here.
    let Some(stored) = stored else { return Width::ONE };
    let limited = if listing.limit > 0 { stored.count.min(listing.limit) } else { stored.count };
    let objects = match listing {
        ListRequest { of_one: true, .. } => 1,
        ListRequest { is_old: true, selects: true, .. } => limited.max(stored.count / 2),
        _ => limited,
    };
    let mut bytes = objects.saturating_mul(stored.bytes_each);
    if !listing.is_old {
        bytes = bytes.min(STREAMED_BYTES_MAX);
    }
    let seats = u32::try_from(bytes.div_ceil(BYTES_PER_SEAT)).unwrap_or(u32::MAX);
    Width { initial: seats.clamp(1, max.max(1)), ..Width::ONE }
}

/// The width of a write that notifies `watchers` watches.
pub fn of_write(watchers: u32, level_max: u32) -> Width {
    if watchers < WATCHES_PER_SEAT {
        return Width::ONE;
    }
    let max = if level_max == 0 { WRITE_SEATS_MAX } else { level_max.min(WRITE_SEATS_MAX) };
    let wanted = watchers.div_ceil(WATCHES_PER_SEAT);
    let last = wanted.min(max.max(1));
    Width { initial: 1, last, lasting: EVENT_TIME * wanted / last }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_width_depends_on_response_size() {
        let stored = |count, bytes_each| Some(StorageStats { count, bytes_each });
        let all = ListRequest::default();
        assert_eq!(of_list(all, None, 0).seats(), 1);
        assert_eq!(of_list(all, stored(0, 0), 0).seats(), 1);
        assert_eq!(of_list(all, stored(100, 2_500), 0).seats(), 3);
        assert_eq!(of_list(all, stored(5_000, 6_000), 0).seats(), 10);
        assert_eq!(of_list(all, stored(5_000, 6_000), 4).seats(), 4);
        assert_eq!(of_list(ListRequest { limit: 50, ..all }, stored(5_000, 6_000), 0).seats(), 3);
        assert_eq!(of_list(ListRequest { of_one: true, ..all }, stored(5_000, 6_000), 0).seats(), 1);
        let old = ListRequest { is_old: true, limit: 500, ..all };
        assert_eq!(of_list(old, stored(5_000, 6_000), 0).seats(), 30);
        assert_eq!(of_list(ListRequest { selects: true, ..old }, stored(5_000, 6_000), 0).seats(), 100);
    }

    #[test]
    fn write_width_and_latency_grow_with_watchers() {
        assert_eq!(of_write(9, 0), Width::ONE);
        let narrow = of_write(25, 0);
        assert_eq!((narrow.last, narrow.lasting), (3, Duration::from_millis(5)));
        let wide = of_write(1_000, 0);
        assert_eq!((wide.last, wide.lasting), (10, Duration::from_millis(50)));
        assert_eq!((of_write(1_000, 1).seats(), of_write(1_000, 1).lasting), (1, Duration::from_millis(500)));
    }
}
