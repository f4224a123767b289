//! Sets of completion indexes, and their text form: `1,3-5,7`.
//!
//! They are kept as ranges, because a success policy of a few bytes can name two billion indexes.

use std::collections::BTreeMap;
use std::fmt;

/// The last index of each range by its first. Ranges neither overlap nor touch.
#[derive(Default)]
pub struct Indexes(BTreeMap<i64, i64>);

impl Indexes {
    /// Parses indexes and ranges, skipping invalid ones and those at or above `limit`.
    pub fn parse(text: &str, limit: i64) -> Self {
        let mut indexes = Self::default();
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            if let (Ok(first), Ok(last)) = (first.parse::<i64>(), last.parse::<i64>()) {
                indexes.insert_range(first.max(0), last.min(limit - 1));
            }
        }
        indexes
    }

    pub fn count(&self) -> i64 {
        self.0.iter().map(|(first, last)| last - first + 1).sum()
    }

    pub fn contains(&self, index: i64) -> bool {
        self.next_absent(index) != index
    }

    /// The lowest index from `from` on that is not in the set.
    pub fn next_absent(&self, from: i64) -> i64 {
        self.0.range(..=from).next_back().map_or(from, |(_, last)| from.max(last + 1))
    }

    /// The number of indexes that are in both sets.
    pub fn count_common(&self, other: &Self) -> i64 {
        let in_range = |(&first, &last): (&i64, &i64)| -> i64 {
            let overlapping = other.0.range(..=last).rev().take_while(|(_, end)| **end >= first);
            overlapping.map(|(&start, &end)| end.min(last) - start.max(first) + 1).sum()
        };
        self.0.iter().map(in_range).sum()
    }

    fn insert_range(&mut self, mut first: i64, mut last: i64) {
        if first > last {
            return;
        }

        while let Some((&start, &end)) = self.0.range(..=last + 1).next_back().filter(|(_, end)| **end + 1 >= first) {
            self.0.remove(&start);
            first = first.min(start);
            last = last.max(end);
        }
        self.0.insert(first, last);
    }
}

impl Extend<i64> for Indexes {
    fn extend<I: IntoIterator<Item = i64>>(&mut self, indexes: I) {
        indexes.into_iter().for_each(|index| self.insert_range(index, index));
    }
}

/// Runs of three and more become ranges.
impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |(first, last): (&i64, &i64)| match last - first {
            0 => first.to_string(),
            1 => format!("{first},{last}"),
            _ => format!("{first}-{last}"),
        };
        f.write_str(&self.0.iter().map(text).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_read_and_written() {
        let mut indexes = Indexes::parse("0,2-4,6,7,90", 10);
        assert_eq!((indexes.to_string().as_str(), indexes.count()), ("0,2-4,6,7", 6));

        indexes.extend([5, 3]);
        assert_eq!(indexes.to_string(), "0,2-7");
        assert_eq!([1, 2, 8].map(|from| indexes.next_absent(from)), [1, 8, 8]);
    }

    #[test]
    fn a_range_of_billions_takes_no_memory() {
        let wanted = Indexes::parse("3-2000000000", i32::MAX.into());
        assert_eq!(wanted.count(), 1_999_999_998);
        assert_eq!(wanted.count_common(&Indexes::parse("0,2-4,9", 10)), 3);
    }
}
