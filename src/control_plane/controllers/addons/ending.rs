//! Recognizes a file that an interrupted copy has cut off. Pure.
//!
//! YAML has no end mark, so most of a file is a valid manifest too, and a whole file may end in any way. Only a change
//! is evidence: a cut seldom falls on the end of a line, and programs copy whole blocks.

use serde::{Deserialize, Serialize};
use skiff_base::text;

/// Buffers of scp, cp and NFS are multiples of a page, and a power cut leaves whole pages.
const PAGE_BYTES: usize = 4096;

/// Where and how a file ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Ending {
    bytes: usize,
    last: Last,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Last {
    /// That of a file in JSON, which does not parse if an object is cut.
    ClosingBrace,
    LineBreak,
    Other,
}

/// What the ending of a file says, compared to that of its last whole version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wholeness {
    Whole,
    /// It is shorter, and has lost its final line break. An edit may do that too, so only deletions wait.
    Doubtful,
    /// It also ends with a whole block.
    CutOff,
}

impl Ending {
    pub fn of(bytes: &[u8]) -> Self {
        let text = text::to_utf8(bytes);
        let last = match text.trim_ascii() {
            [b'{', .., b'}'] => Last::ClosingBrace,
            _ if text.ends_with(b"\n") => Last::LineBreak,
            _ => Last::Other,
        };
        Self { bytes: bytes.len(), last }
    }

    pub fn compare(self, before: Option<Self>) -> Wholeness {
        let was_longer = before.is_some_and(|before| before.last == Last::LineBreak && self.bytes < before.bytes);
        if self.last != Last::Other || !was_longer {
            Wholeness::Whole
        } else if self.bytes.is_multiple_of(PAGE_BYTES) {
            Wholeness::CutOff
        } else {
            Wholeness::Doubtful
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(text: &str, before: Option<&str>) -> Wholeness {
        Ending::of(text.as_bytes()).compare(before.map(|before| Ending::of(before.as_bytes())))
    }

    #[test]
    fn only_a_file_that_has_lost_its_end_within_a_line_is_in_doubt() {
        let whole = Some("a: 1\nb: 22\n");
        assert_eq!(compare("a: 1\nb: 2", whole), Wholeness::Doubtful);
        for (text, before) in [("a: 1\n", whole), ("a: 1\nb: 22\nc: 3", whole), ("{}", whole), ("a", Some("a: 1"))] {
            assert_eq!(compare(text, before), Wholeness::Whole, "{text}");
        }
    }

    #[test]
    fn the_length_of_a_block_alone_proves_nothing() {
        let (page, longer) = ("#".repeat(PAGE_BYTES), "#\n".repeat(PAGE_BYTES));
        assert_eq!(compare(&page, Some(&longer)), Wholeness::CutOff);
        assert_eq!(compare(&page, None), Wholeness::Whole);
        assert_eq!(compare(&longer[..PAGE_BYTES], Some(&longer)), Wholeness::Whole);
    }
}
