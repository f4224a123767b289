//! Moves through JSON that is known to be valid, such as a stored object.
//!
//! Checking the grammar would be most of the work, so this only finds where values begin and end. Other text gives
//! meaningless results, but never a panic or an endless loop. Input from users goes through [`super::reader`].

use std::borrow::Cow;

pub struct Cursor<'a> {
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    pub fn new(json: &'a [u8]) -> Self {
        Self { rest: json }
    }

    /// The text from the next value to the end.
    pub fn rest(&mut self) -> &'a [u8] {
        while let [b',' | b':' | b' ' | b'\n' | b'\r' | b'\t', rest @ ..] = self.rest {
            self.rest = rest;
        }
        self.rest
    }

    /// The first byte of the next value, or a closing bracket. The end of the text closes everything.
    pub fn peek(&mut self) -> u8 {
        self.rest().first().copied().unwrap_or(b'}')
    }

    /// Enters the next value if it opens with `bracket`. Any other value is skipped.
    pub fn enter(&mut self, bracket: u8) -> bool {
        let is_open = self.peek() == bracket;
        if is_open {
            self.take(1);
        } else {
            self.value();
        }
        is_open
    }

    /// Whether the entered list or map has another member. If not, the cursor leaves it.
    pub fn has_next(&mut self) -> bool {
        let is_closed = matches!(self.peek(), b'}' | b']');
        if is_closed {
            self.take(1);
        }
        !is_closed
    }

    /// The next key of the entered map. After the last one, the cursor leaves the map.
    pub fn key(&mut self) -> Option<Cow<'a, [u8]>> {
        self.has_next().then(|| self.text())
    }

    /// Consumes the next value, and returns its characters if it is a string.
    pub fn text(&mut self) -> Cow<'a, [u8]> {
        if let [b'"', inner @ ..] = self.rest()
            && let Some(len) = memchr::memchr2(b'"', b'\\', inner)
            && inner[len] == b'"'
        {
            self.rest = &inner[len + 1..];
            return Cow::Borrowed(&inner[..len]);
        }
        serde_json::from_slice(self.value()).map(String::into_bytes).unwrap_or_default().into()
    }

    /// Consumes the next value, and returns its JSON.
    pub fn value(&mut self) -> &'a [u8] {
        let rest = self.rest();
        let len = match rest {
            [b'"', ..] => string_len(rest),
            [b'{' | b'[', ..] => container_len(rest),
            _ => rest.iter().take_while(|byte| !matches!(byte, b',' | b'}' | b']' | b' ' | b'\n')).count(),
        };
        self.take(len)
    }

    fn take(&mut self, len: usize) -> &'a [u8] {
        let taken;
        (taken, self.rest) = self.rest.split_at(len.min(self.rest.len()));
        taken
    }
}

/// The length of the string with which `json` begins, including its quotes.
pub(super) fn string_len(json: &[u8]) -> usize {
    let mut at = 1;
    while let Some(found) = json.get(at..).and_then(|rest| memchr::memchr(b'"', rest)) {
        let escapes = json[at..at + found].iter().rev().take_while(|byte| **byte == b'\\').count();
        at += found + 1;
        if escapes % 2 == 0 {
            return at;
        }
    }
    json.len()
}

fn container_len(json: &[u8]) -> usize {
    let (mut at, mut depth) = (0, 0usize);
    while let Some(byte) = json.get(at) {
        match byte {
            b'"' => at += string_len(&json[at..]) - 1,
            b'{' | b'[' => depth += 1,
            b'}' | b']' if depth == 1 => return at + 1,
            b'}' | b']' => depth -= 1,
            _ => (),
        }
        at += 1;
    }
    json.len()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec::json::to_json;
    use crate::tree::{Map, Tree};

    fn read(json: &mut Cursor<'_>) -> Tree {
        match json.peek() {
            b'{' if json.enter(b'{') => {
                let mut map = Map::new();
                while let Some(key) = json.key() {
                    map.insert(String::from_utf8_lossy(&key).into_owned().into(), read(json));
                }
                Tree::Object(map)
            }
            b'[' if json.enter(b'[') => std::iter::from_fn(|| json.has_next().then(|| read(json))).collect(),
            b'"' => String::from_utf8_lossy(&json.text()).into_owned().into(),
            _ => serde_json::from_slice(json.value()).unwrap_or_default(),
        }
    }

    fn trees() -> impl Strategy<Value = Tree> {
        const TEXT: &str = r#"[a"\\{}\[\],: <é\n]{0,6}"#;
        let leaves = prop_oneof![Just(Tree::Null), any::<i64>().prop_map(Tree::from), TEXT.prop_map(Tree::from)];
        leaves.prop_recursive(4, 40, 5, |inner| {
            let maps = prop::collection::vec((TEXT, inner.clone()), 0..5);
            prop_oneof![
                prop::collection::vec(inner, 0..5).prop_map(Tree::Array),
                maps.prop_map(|entries| Tree::Object(entries.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn valid_json_is_read_and_skipped_whole(tree in trees()) {
            for json in [to_json(&tree, None), serde_json::to_vec_pretty(&tree).unwrap()] {
                prop_assert_eq!(&read(&mut Cursor::new(&json)), &tree);
                let followed = [&json[..], b",1]"].concat();
                prop_assert_eq!(Cursor::new(&followed).value(), &json[..]);
            }
        }

        #[test]
        fn any_text_comes_to_an_end(text in r#"[a1"\\{}\[\],: ]{0,30}"#) {
            let mut cursor = Cursor::new(text.as_bytes());
            read(&mut cursor);
            prop_assert!(text.as_bytes().ends_with(cursor.rest()));
        }
    }
}
