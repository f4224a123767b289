//! Recognizes a file that an interrupted copy has cut off. Pure.
//!
//! YAML has no end mark, so most of a file is a valid manifest too. But programs copy whole blocks, and a cut seldom
//! falls on the end of a line.

use serde::{Deserialize, Serialize};
use skiff_base::text;

/// Buffers of scp, cp and NFS are multiples of a page, and a power cut leaves whole pages.
const PAGE_BYTES: usize = 4096;
/// The block of tar and dd.
const SECTOR_BYTES: usize = 512;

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

    /// Why the file is not applied, if it looks cut off. `before` is of its last version that did not.
    pub fn suspicion(self, before: Option<Self>) -> Option<&'static str> {
        let has_lost_end = before.is_some_and(|before| before.last == Last::LineBreak && self.bytes < before.bytes);
        match self.last {
            _ if before == Some(self) => None,
            Last::LineBreak if self.bytes.is_multiple_of(PAGE_BYTES) => Some(
                "the file ends with a whole block, as an interrupted copy does: copy it again, or add an empty line",
            ),
            Last::Other if has_lost_end || self.bytes.is_multiple_of(SECTOR_BYTES) => Some(
                "the file ends within a line, as an interrupted copy does: copy it again, or end it with a line break",
            ),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_cut(text: &str, before: Option<&str>) -> bool {
        Ending::of(text.as_bytes()).suspicion(before.map(|before| Ending::of(before.as_bytes()))).is_some()
    }

    #[test]
    fn a_file_that_has_lost_its_end_within_a_line_is_cut_off() {
        let whole = Some("a: 1\nb: 22\n");
        assert!(is_cut("a: 1\nb: 2", whole));
        assert!(!is_cut("a: 1\n", whole) && !is_cut("a: 1\nb: 22\nc: 3", whole));
        assert!(!is_cut("a: 1", None) && !is_cut("a: 1", Some("a: 1\nb: 22")));
    }

    #[test]
    fn a_file_of_whole_blocks_is_cut_off_unless_it_is_json_or_was_so_before() {
        let page = "#\n".repeat(PAGE_BYTES / 2);
        assert!(is_cut(&page, None) && is_cut(&"#".repeat(SECTOR_BYTES), None));
        assert!(!is_cut(&page, Some(&page)) && !is_cut(&format!("{page}\n"), None));
        assert!(!is_cut(&format!("{{{}}}", " ".repeat(PAGE_BYTES - 2)), None));
    }
}
