//! The difference between two states of an object, as parts to copy from the old bytes and text to insert.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use super::{around_revision, fingerprint};
use crate::{Key, Object, ObjectRef, Revision};

/// A shorter copy takes more bytes to describe than to send.
const COPY_BYTES_MIN: usize = 16;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Delta {
    key: String,
    revision: u64,
    /// Of the result.
    fingerprint: u64,
    /// Where the digits of the revision belong. Both states are compared without them.
    at: u32,
    parts: Vec<Part>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Part {
    /// Offset and length.
    Copy(usize, usize),
    Text(String),
}

impl Delta {
    pub fn between(old: &Object, new: &Object) -> Self {
        let (before, after) = around_revision(old);
        let old_bytes = [before, after].concat();
        let (before, after) = around_revision(new);
        Self {
            key: new.key().as_str().to_owned(),
            revision: new.revision().0,
            fingerprint: fingerprint(new),
            at: before.len() as u32,
            parts: parts(&old_bytes, &[before, after].concat()),
        }
    }

    pub fn key(&self) -> Option<Key> {
        Key::parse(&self.key)
    }

    /// `None` if `old` is not the state that the delta was made for.
    pub fn apply(&self, old: &Object) -> Option<ObjectRef> {
        let (before, after) = around_revision(old);
        let old_bytes = [before, after].concat();
        let mut bytes = Vec::with_capacity(old_bytes.len());
        for part in &self.parts {
            bytes.extend_from_slice(match part {
                Part::Copy(offset, len) => old_bytes.get(*offset..offset.checked_add(*len)?)?,
                Part::Text(text) => text.as_bytes(),
            });
        }

        let new = Object::spliced(old.key().clone(), Revision(self.revision), &bytes, self.at);
        (fingerprint(&new) == self.fingerprint).then_some(new)
    }
}

/// Compares the pieces between commas, so no part splits a character.
fn parts(old: &[u8], new: &[u8]) -> Vec<Part> {
    let is_comma = |byte: &u8| *byte == b',';
    let mut offsets: HashMap<&[u8], usize> = HashMap::new();
    let mut offset = 0;
    for piece in old.split_inclusive(is_comma) {
        offsets.entry(piece).or_insert(offset);
        offset += piece.len();
    }

    let mut parts = Vec::new();
    let mut rest = new;
    while let Some(piece) = rest.split_inclusive(is_comma).next() {
        let found = offsets.get(piece).map(|offset| (*offset, common_pieces_len(&old[*offset..], rest)));
        let len = match found.filter(|(_, len)| *len >= COPY_BYTES_MIN) {
            Some((offset, len)) => {
                parts.push(Part::Copy(offset, len));
                len
            }
            None => {
                match parts.last_mut() {
                    Some(Part::Text(text)) => text.push_str(&String::from_utf8_lossy(piece)),
                    _ => parts.push(Part::Text(String::from_utf8_lossy(piece).into_owned())),
                }
                piece.len()
            }
        };
        rest = &rest[len..];
    }
    parts
}

fn common_pieces_len(old: &[u8], new: &[u8]) -> usize {
    let common = old.iter().zip(new).take_while(|(one, other)| one == other).count();
    match common == new.len() {
        true => common,
        false => new[..common].iter().rposition(|byte| *byte == b',').map_or(0, |comma| comma + 1),
    }
}
