//! Lays compact JSON out over lines, indented by two spaces, as `?pretty=true` asks for.

use super::cursor::string_len;
use crate::tree::Tree;

/// Indentation ends after this many bytes, if the lines are also deeper on average than [`MEAN_DEPTH_MAX`].
const INDENTATION_BYTES_MAX: usize = 4 << 20;
/// Long lists of ordinary objects stay below this, and keep their indentation.
const MEAN_DEPTH_MAX: usize = 16;

/// Indents a document that arrives in pieces. No piece may end inside a string.
pub struct Indenter {
    depth: usize,
    /// The last byte opened a list or a map, which stays on one line if it is empty.
    has_opened: bool,
    /// `None` if there is no limit.
    depths: Option<Depths>,
}

/// How deep the lines of a document are.
#[derive(Default)]
pub struct Depths {
    lines: usize,
    sum: usize,
}

/// Indents a whole document, however deep it is.
pub fn indent(compact: &[u8]) -> Vec<u8> {
    Indenter { depths: None, ..Indenter::limited() }.whole(compact)
}

impl Indenter {
    /// Leaves the rest of the document compact once its depths [are excessive](Depths::are_excessive).
    pub fn limited() -> Self {
        Self { depth: 0, has_opened: false, depths: Some(Depths::default()) }
    }

    pub fn whole(mut self, compact: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(compact.len() * 2);
        self.write(&mut out, compact);
        out
    }

    pub fn write(&mut self, out: &mut Vec<u8>, mut compact: &[u8]) {
        while let [byte, ..] = *compact {
            let closes = matches!(byte, b'}' | b']');
            if closes {
                self.depth = self.depth.saturating_sub(1);
            }
            if std::mem::take(&mut self.has_opened) != closes {
                self.new_line(out);
            }

            if byte == b'"' {
                let string;
                (string, compact) = compact.split_at(string_len(compact));
                out.extend_from_slice(string);
                continue;
            }
            out.push(byte);
            compact = &compact[1..];

            match byte {
                b'{' | b'[' => (self.depth, self.has_opened) = (self.depth + 1, true),
                b',' => self.new_line(out),
                b':' => out.push(b' '),
                _ => (),
            }
        }
    }

    fn new_line(&mut self, out: &mut Vec<u8>) {
        match &mut self.depths {
            Some(depths) if depths.are_excessive() => return,
            Some(depths) => depths.add_line(self.depth),
            None => (),
        }
        out.push(b'\n');
        out.resize(out.len() + 2 * self.depth, b' ');
    }
}

impl Depths {
    /// Whether indentation would multiply the size of the document: a deep list of digits grows a hundredfold.
    pub fn are_excessive(&self) -> bool {
        2 * self.sum > INDENTATION_BYTES_MAX && self.sum / self.lines > MEAN_DEPTH_MAX
    }

    /// Counts a line for each value of a tree.
    pub fn add(&mut self, tree: &Tree, depth: usize) {
        self.add_line(depth);
        match tree {
            Tree::Array(items) => items.iter().for_each(|item| self.add(item, depth + 1)),
            Tree::Object(map) => map.values().for_each(|value| self.add(value, depth + 1)),
            _ => (),
        }
    }

    fn add_line(&mut self, depth: usize) {
        self.lines += 1;
        self.sum += depth;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_in_pieces_is_indented_like_a_whole_one() {
        let pieces = [r#"{"a":["#, "1", ",", r#"{"b":"x,\"y"}"#, r#"],"c":{},"d":["#, "]}"];
        let (mut indenter, mut out) = (Indenter::limited(), Vec::new());
        pieces.iter().for_each(|piece| indenter.write(&mut out, piece.as_bytes()));

        let expected =
            "{\n  \"a\": [\n    1,\n    {\n      \"b\": \"x,\\\"y\"\n    }\n  ],\n  \"c\": {},\n  \"d\": []\n}";
        assert_eq!(out, expected.as_bytes());
        assert_eq!(indent(pieces.concat().as_bytes()), out);
    }

    #[test]
    fn only_a_limited_indenter_gives_up_on_a_deep_document() {
        let deep = ["[".repeat(100), "0,".repeat(50_000), "0".into(), "]".repeat(100)].concat();
        assert!(Indenter::limited().whole(deep.as_bytes()).len() < 5 << 20);
        assert!(indent(deep.as_bytes()).len() > 50_000 * 200);
    }
}
