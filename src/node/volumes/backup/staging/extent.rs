//! Decides how much of a volume is copied.
//!
//! A copy costs room and time, and restic reads all of it again. A shared file spoils the attempt if it changes. So the
//! first attempt copies what is likely to change, and the second everything.

use std::io;
use std::os::unix::fs::MetadataExt;

use super::pass::ENTRIES_MAX;
use crate::backup::source::visit_of;
use crate::backup::{Room, Source};
use crate::disk::Size;
use skiff_object::Timestamp;

/// What the first attempt copies in case it changes, besides the changes of the last minute.
const SPARE: Size = Size { bytes: 256 << 20, inodes: 5000 };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// Entries with this ctime or a later one are copied. In seconds.
    pub(super) copied_from: i64,
}

/// All entries, and those that have changed in the last hour, minute and moment.
struct Census([Changes; 4]);

#[derive(Clone, Copy)]
struct Changes {
    /// A ctime, in seconds.
    since: i64,
    size: Size,
}

impl Census {
    fn empty(now_seconds: i64) -> Self {
        let times = [i64::MIN, now_seconds - 3600, now_seconds - 60, now_seconds - 3];
        Self(times.map(|since| Changes { since, size: Size::default() }))
    }

    fn of(source: &Source, now: Timestamp) -> io::Result<Self> {
        let mut census = Self::empty(now.as_secs());
        source.dir().walk(&mut |dir, entry| {
            let meta = entry.metadata()?;
            for changes in census.0.iter_mut().filter(|changes| meta.ctime() >= changes.since) {
                changes.size.inodes += 1;
                changes.size.bytes = changes.size.bytes.saturating_add(meta.blocks() * 512);
            }
            visit_of(dir, entry, &meta)
        })?;
        Ok(census)
    }
}

impl Extent {
    pub(super) const WHOLE: Self = Self { copied_from: i64::MIN };

    /// The attempts that have room, in their order.
    pub fn attempts(source: &Source, now: Timestamp, room: &Room, has_reflinks: bool) -> io::Result<Vec<Self>> {
        let room = Size { bytes: if has_reflinks { u64::MAX } else { room.size.bytes }, ..room.size };
        Ok(Self::within(&Census::of(source, now)?, room))
    }

    fn within(census: &Census, room: Size) -> Vec<Self> {
        let [ever, hour, minute, moment] = census.0;
        let fits = |size: Size| size.bytes <= room.bytes && size.inodes <= room.inodes.min(ENTRIES_MAX);
        let is_cheap = |size: Size| {
            size.bytes - minute.size.bytes <= SPARE.bytes
                && size.inodes.saturating_sub(minute.size.inodes) <= SPARE.inodes
        };

        let cheap = [ever, hour].into_iter().filter(|changes| is_cheap(changes.size));
        let first = cheap.chain([minute, moment]).find(|changes| fits(changes.size));
        let mut attempts = Vec::from_iter(first.map(|changes| Self { copied_from: changes.since }));
        if fits(ever.size) && attempts != [Self::WHOLE] {
            attempts.push(Self::WHOLE);
        }
        attempts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes are those of all files, and of the ones changed in the last hour, minute and moment.
    fn attempts(sizes_mib: [u64; 4], room_mib: u64) -> Vec<i64> {
        let mut census = Census::empty(0);
        for (changes, mib) in census.0.iter_mut().zip(sizes_mib) {
            changes.size = Size { bytes: mib << 20, inodes: 10 };
        }
        let room = Size { bytes: room_mib << 20, inodes: 1000 };
        Extent::within(&census, room).iter().map(|extent| extent.copied_from).collect()
    }

    #[test]
    fn a_small_volume_is_copied_whole_and_of_a_large_one_what_is_likely_to_change() {
        assert_eq!(attempts([200, 50, 50, 50], 1000), [i64::MIN]);
        assert_eq!(attempts([9000, 200, 50, 50], 10_000), [-3600, i64::MIN]);
        assert_eq!(attempts([9000, 5000, 50, 50], 10_000), [-60, i64::MIN]);
    }

    #[test]
    fn no_attempt_needs_more_room_than_there_is() {
        assert_eq!(attempts([200, 200, 200, 5], 100), [-3]);
        assert!(attempts([200, 200, 200, 200], 100).is_empty());
    }
}
