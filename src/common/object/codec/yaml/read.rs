//! YAML documents to JSON text.
//!
//! An alias copies its anchor's JSON. The copies of a whole stream are limited, which stops alias bombs.

use std::collections::HashSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use libyaml_safer::{Event, EventData, ScalarStyle};

use super::super::super::schema::DecodeError;
use super::super::super::tree::Tree;
use super::super::json::{to_json as json_of, write_string};
use super::super::reader::DEPTH_MAX;
use super::anchors::Anchors;
use super::events::Events;
use super::resolve::{Scalar, resolve};
use skiff_base::text::to_utf8;

/// Maximum JSON output for one document.
const BYTES_MAX: usize = 16 << 20;
/// By how much the JSON that aliases and merges copy may exceed the length of the stream.
pub const COPIED_BYTES_MAX: usize = 4 << 20;
const TEXT_TAG: &str = "tag:yaml.org,2002:str";
const BINARY_TAG: &str = "tag:yaml.org,2002:binary";

/// The first document as JSON text; `null` if there is none.
pub fn to_json(text: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let decoded = to_utf8(text);
    let first = Reader::over(&decoded).document()?;
    Ok(first.unwrap_or_else(|| b"null".to_vec()))
}

/// Upstream's messages for duplicate keys in the first document, with line numbers.
pub fn repeated_keys(text: &[u8]) -> Vec<String> {
    let decoded = to_utf8(text);
    let mut reader = Reader::over(&decoded);
    // Syntax errors are reported elsewhere.
    let _ = reader.document();
    reader.repeated
}

/// Every document that is not empty, as JSON text.
pub fn documents(text: &[u8]) -> Result<Vec<Vec<u8>>, DecodeError> {
    documents_with_strings(text, &[])
}

/// Like [`documents`], but the words in `strings` count as quoted, in upper and lower case.
pub fn documents_with_strings(text: &[u8], strings: &[&str]) -> Result<Vec<Vec<u8>>, DecodeError> {
    let decoded = to_utf8(text);
    let mut reader = Reader { strings, ..Reader::over(&decoded) };
    let mut documents = Vec::new();
    while let Some(document) = reader.document()? {
        if document != b"null" {
            documents.push(document);
        }
    }
    Ok(documents)
}

type Read<T> = Result<T, DecodeError>;

struct Reader<'r> {
    events: Events<'r>,
    strings: &'r [&'r str],
    out: Vec<u8>,
    anchors: Anchors,
    repeated: Vec<String>,
    /// How many bytes aliases and merges may still copy.
    copy_budget: usize,
}

fn bad(why: impl std::fmt::Display) -> DecodeError {
    DecodeError::Syntax(format!("error converting YAML to JSON: yaml: {why}"))
}

impl<'r> Reader<'r> {
    fn over(text: &'r [u8]) -> Self {
        Self {
            events: Events::of(text),
            strings: &[],
            out: Vec::new(),
            anchors: Anchors::default(),
            repeated: Vec::new(),
            copy_budget: COPIED_BYTES_MAX + text.len(),
        }
    }

    fn next(&mut self) -> Read<Event> {
        self.events.next().map_err(bad)
    }

    /// The next document; `None` at the end of the stream.
    fn document(&mut self) -> Read<Option<Vec<u8>>> {
        loop {
            match self.next()?.data {
                EventData::StreamEnd => return Ok(None),
                EventData::DocumentStart { .. } => {
                    let first = self.next()?;
                    self.node(first, 0)?;
                    self.anchors = Anchors::default();
                    return Ok(Some(std::mem::take(&mut self.out)));
                }
                _ => (), // the stream's start, or the end of a document
            }
        }
    }

    fn node(&mut self, event: Event, depth: u32) -> Read<()> {
        if depth > DEPTH_MAX {
            return Err(bad("exceeded max depth"));
        }
        if self.out.len() > BYTES_MAX {
            return Err(bad("document contains excessive aliasing"));
        }
        let start = self.out.len();
        let anchor = match event.data {
            EventData::Alias { anchor } => {
                let json = self.aliased(&anchor)?;
                self.out.extend(json);
                None
            }
            EventData::Scalar { anchor, tag: Some(tag), value, .. } if tag == BINARY_TAG => {
                let decoded = BASE64_STANDARD.decode(value.replace(['\r', '\n'], ""));
                let bytes = decoded.map_err(|_| bad("!!binary value contains invalid base64 data"))?;
                self.scalar(&String::from_utf8_lossy(&bytes), false)?;
                anchor
            }
            EventData::Scalar { anchor, tag, value, style, .. } => {
                self.scalar(&value, self.is_plain(&value, style, tag.as_deref()))?;
                anchor
            }
            EventData::SequenceStart { anchor, .. } => {
                self.sequence(depth)?;
                anchor
            }
            EventData::MappingStart { anchor, .. } => {
                self.mapping(depth)?;
                anchor
            }
            _ => None,
        };
        if let Some(anchor) = anchor {
            self.anchors.insert(anchor, start..self.out.len());
        }
        Ok(())
    }

    fn is_plain(&self, text: &str, style: ScalarStyle, tag: Option<&str>) -> bool {
        let is_string = tag == Some(TEXT_TAG) || self.strings.iter().any(|word| word.eq_ignore_ascii_case(text));
        style == ScalarStyle::Plain && !is_string
    }

    fn scalar(&mut self, text: &str, is_plain: bool) -> Read<()> {
        match if is_plain { resolve(text) } else { Scalar::Text } {
            Scalar::NoNumber => return Err(bad(format!("json: unsupported value: {text}"))),
            Scalar::Text => write_string(&mut self.out, text),
            scalar => self.out.extend(shown(&scalar)),
        }
        Ok(())
    }

    fn sequence(&mut self, depth: u32) -> Read<()> {
        self.out.push(b'[');
        let start = self.out.len();
        loop {
            let event = self.next()?;
            if matches!(event.data, EventData::SequenceEnd) {
                self.out.push(b']');
                return Ok(());
            }
            if self.out.len() > start {
                self.out.push(b',');
            }
            self.node(event, depth + 1)?;
        }
    }

    fn mapping(&mut self, depth: u32) -> Read<()> {
        self.out.push(b'{');
        let start = self.out.len();
        let (mut keys, mut merged) = (HashSet::new(), Vec::new());
        loop {
            let event = self.next()?;
            let line = event.start_mark.line + 1;
            let (key, is_merge) = match event.data {
                EventData::MappingEnd => break,
                EventData::Scalar { anchor, value, style, tag, .. } => {
                    let is_plain = self.is_plain(&value, style, tag.as_deref());
                    if let Some(anchor) = anchor {
                        let before = self.out.len();
                        self.scalar(&value, is_plain)?;
                        self.anchors.insert_aside(anchor, &self.out[before..]);
                        self.out.truncate(before);
                    }
                    (key(&value, is_plain), is_plain && value == "<<")
                }
                EventData::Alias { anchor } => (self.aliased_key(&anchor)?, false),
                _ => return Err(bad("invalid map key")),
            };
            let before = self.out.len();
            if !is_merge {
                if before > start {
                    self.out.push(b',');
                }
                write_string(&mut self.out, &key);
                self.out.push(b':');
            }
            let (value_start, anchors) = (self.out.len(), self.anchors.count());
            let event = self.next()?;
            self.node(event, depth + 1)?;
            if is_merge {
                self.charge(self.out.len() - value_start)?;
                merged.push(serde_json::from_slice::<Tree>(&self.out[value_start..]).unwrap_or_default());
                self.anchors.put_aside(anchors, &self.out, value_start);
                self.out.truncate(before);
            } else {
                if keys.contains(&key) {
                    self.repeated.push(format!("line {line}: key {key:?} already set in map"));
                }
                keys.insert(key);
            }
        }
        for source in merged {
            self.merge(source, start, &mut keys)?;
        }
        self.out.push(b'}');
        Ok(())
    }

    fn charge(&mut self, copied_bytes: usize) -> Read<()> {
        let left = self.copy_budget.checked_sub(copied_bytes);
        self.copy_budget = left.ok_or_else(|| bad("document contains excessive aliasing"))?;
        Ok(())
    }

    /// Adds the entries of `<<` that the mapping does not have itself.
    fn merge(&mut self, source: Tree, start: usize, keys: &mut HashSet<String>) -> Read<()> {
        let maps = match source {
            Tree::Object(map) => vec![Tree::Object(map)],
            Tree::Array(list) => list,
            _ => Vec::new(),
        };
        if maps.is_empty() || !maps.iter().all(Tree::is_object) {
            return Err(bad("map merge requires map or sequence of maps as the value"));
        }
        for (key, value) in maps.iter().filter_map(Tree::as_object).flatten() {
            if !keys.insert(key.to_string()) {
                continue;
            }
            if self.out.len() > start {
                self.out.push(b',');
            }
            write_string(&mut self.out, key);
            self.out.push(b':');
            self.out.extend(json_of(value, None));
        }
        Ok(())
    }

    fn aliased(&mut self, anchor: &str) -> Read<Vec<u8>> {
        let json = self.anchors.json(anchor, &self.out);
        let json = json.ok_or_else(|| bad(format!("unknown anchor '{anchor}' referenced")))?.to_vec();
        self.charge(json.len())?;
        Ok(json)
    }

    fn aliased_key(&mut self, anchor: &str) -> Read<String> {
        match serde_json::from_slice(&self.aliased(anchor)?) {
            Ok(Tree::String(text)) => Ok(text),
            Ok(scalar @ (Tree::Bool(_) | Tree::Number(_))) => Ok(scalar.to_string()),
            _ => Err(bad("invalid map key")),
        }
    }
}

/// Converts a scalar key to a string, as upstream does.
fn key(text: &str, is_plain: bool) -> String {
    match if is_plain { resolve(text) } else { Scalar::Text } {
        Scalar::Text | Scalar::NoNumber => text.to_owned(),
        scalar => String::from_utf8_lossy(&shown(&scalar)).into_owned(),
    }
}

fn shown(scalar: &Scalar) -> Vec<u8> {
    match scalar {
        Scalar::Bool(flag) => flag.to_string().into_bytes(),
        Scalar::Int(value) => value.to_string().into_bytes(),
        Scalar::Unsigned(value) => value.to_string().into_bytes(),
        Scalar::Float(value) => json_of(&(*value).into(), None),
        Scalar::Null | Scalar::NoNumber | Scalar::Text => b"null".to_vec(),
    }
}
