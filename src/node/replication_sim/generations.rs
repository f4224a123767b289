//! DRBD's generation identifiers, and how two copies compare them when they meet.

use std::cmp::Ordering;

/// The generation of a resynchronization is that of the bitmap plus this number.
const RESYNC_OFFSET: u64 = 1 << 48;

/// Zero stands for none. A blank copy has no current generation.
#[derive(Clone, Copy, Debug, Default)]
pub struct Generations {
    pub current: u64,
    /// The generation from which this copy's bitmap counts changes.
    pub bitmap: u64,
    history: [u64; 2],
}

/// What the generations say of the first of two copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kinship {
    Equal,
    /// It is the newer (`Greater`) or the older one, and the bitmaps have all differences.
    Near(Ordering),
    /// As `Near`, but every block has to be sent.
    Far(Ordering),
    Split,
    Unrelated,
}

impl Generations {
    pub fn of(current: u64) -> Self {
        Self { current, ..Self::default() }
    }

    /// Begins a generation, unless the bitmap already counts from an earlier one.
    pub fn fork(&mut self, next: u64) {
        if self.bitmap == 0 {
            self.bitmap = std::mem::replace(&mut self.current, next);
        }
    }

    /// `self` is the source. An interrupted resynchronization leaves the target at a generation of its own.
    pub fn begin_resync(&mut self, target: &mut Self, next: u64) {
        // The target has missed the last attempt, which is undone.
        if target.current == self.history[0] && self.bitmap == target.current.wrapping_add(RESYNC_OFFSET) {
            self.bitmap = self.history[0];
            self.history[0] = self.history[1];
        }

        let next = if self.bitmap == 0 { next } else { self.bitmap.wrapping_add(RESYNC_OFFSET) };
        self.retire_bitmap();
        self.bitmap = next;
        target.current = next;
        target.bitmap = 0;
    }

    pub fn retire_bitmap(&mut self) {
        if self.bitmap != 0 {
            self.history = [std::mem::take(&mut self.bitmap), self.history[0]];
        }
    }

    pub fn compare(&self, other: &Self) -> Kinship {
        if self.current == other.current {
            // A source has missed the end of its resynchronization.
            return match (self.bitmap != 0).cmp(&(other.bitmap != 0)) {
                Ordering::Equal => Kinship::Equal,
                order => Kinship::Near(order),
            };
        }

        for (older, newer, order) in [(self, other, Ordering::Less), (other, self, Ordering::Greater)] {
            if older.current != 0 && older.current == newer.bitmap {
                return Kinship::Near(order);
            }
            if older.current == 0 || newer.history.contains(&older.current) {
                return Kinship::Far(order);
            }
        }

        let has_common_base = self.bitmap != 0 && self.bitmap == other.bitmap;
        let has_common_past = self.history.iter().any(|past| other.history.contains(past));
        if has_common_base || has_common_past { Kinship::Split } else { Kinship::Unrelated }
    }
}
