//! Maps a document's anchors to the JSON of their nodes.
//!
//! An anchor is normally a range of the append-only output, so nothing is copied. Two cases are stored separately:
//! merge sources (`<<`), which are removed from the output, and keys, which are always written as strings.

use std::collections::HashMap;
use std::ops::Range;

#[derive(Default)]
pub struct Anchors {
    places: HashMap<String, AnchorLocation>,
    /// Anchor names in order of definition. A name can be redefined.
    named: Vec<String>,
    aside: Vec<u8>,
}

/// Where the JSON of an anchored node is.
enum AnchorLocation {
    Written(Range<usize>),
    Aside(Range<usize>),
}

impl Anchors {
    /// Defines an anchor as a range of the output.
    pub fn insert(&mut self, name: String, stretch: Range<usize>) {
        self.named.push(name.clone());
        self.places.insert(name, AnchorLocation::Written(stretch));
    }

    /// Defines an anchor as JSON that is not in the output.
    pub fn insert_aside(&mut self, name: String, json: &[u8]) {
        let start = self.aside.len();
        self.aside.extend_from_slice(json);
        self.places.insert(name, AnchorLocation::Aside(start..self.aside.len()));
    }

    /// The JSON of an anchor.
    pub fn json<'a>(&'a self, name: &str, written: &'a [u8]) -> Option<&'a [u8]> {
        Some(match self.places.get(name)? {
            AnchorLocation::Written(stretch) => &written[stretch.clone()],
            AnchorLocation::Aside(stretch) => &self.aside[stretch.clone()],
        })
    }

    /// The number of definitions so far. Those added after a node starts are inside it.
    pub fn count(&self) -> usize {
        self.named.len()
    }

    /// Saves the output from `start` if it contains an anchor defined after the first `count`.
    pub fn put_aside(&mut self, count: usize, written: &[u8], start: usize) {
        let end = self.aside.len();
        let mut is_needed = false;
        for name in self.named.drain(count..) {
            if let Some(place) = self.places.get_mut(&name)
                && let AnchorLocation::Written(stretch) = place
                && stretch.start >= start
            {
                *place = AnchorLocation::Aside(stretch.start - start + end..stretch.end - start + end);
                is_needed = true;
            }
        }
        if is_needed {
            self.aside.extend_from_slice(&written[start..]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_definition_of_an_anchor_wins() {
        let mut anchors = Anchors::default();
        anchors.insert("a".into(), 0..1);
        anchors.insert("a".into(), 2..3);
        assert_eq!(anchors.json("a", b"1,2"), Some(&b"2"[..]));
        assert_eq!(anchors.json("b", b"1,2"), None);
    }

    #[test]
    fn saved_anchors_survive_truncation_of_the_output() {
        let mut anchors = Anchors::default();
        anchors.insert("before".into(), 0..1);
        let count = anchors.count();
        anchors.insert("inner".into(), 3..4);
        anchors.put_aside(count, b"1,[2]", 2);
        assert_eq!(anchors.json("before", b"1"), Some(&b"1"[..]));
        assert_eq!(anchors.json("inner", b"1"), Some(&b"2"[..]));
        anchors.put_aside(anchors.count(), b"1,[2]", 2);
        assert_eq!(anchors.aside.len(), 3);
    }

    #[test]
    fn anchors_survive_nested_merges() {
        let mut anchors = Anchors::default();
        anchors.insert("inner".into(), 5..6);
        anchors.put_aside(0, b"xxxxx7", 5);
        anchors.insert("outer".into(), 4..5);
        anchors.put_aside(0, b"xxxx8", 4);
        assert_eq!(anchors.json("inner", b""), Some(&b"7"[..]));
        assert_eq!(anchors.json("outer", b""), Some(&b"8"[..]));
    }
}
