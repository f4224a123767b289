//! YAML for files that people write by hand: every node knows its line, and scalars keep their spelling.
//!
//! Scalars have the types of YAML 1.2, so that `0644` and `no` stay as they are written.

use std::collections::{HashMap, HashSet};

use libyaml_safer::{EventData, ScalarStyle};
use serde::{Serialize, Serializer};

use super::events::{Events, SyntaxError};
use super::read::COPIED_BYTES_MAX;
use super::resolve::NULLS;

const DEPTH_MAX: usize = 128;
/// What a node that an alias copies counts besides its text.
const NODE_BYTES: usize = 16;

#[derive(Clone, Debug)]
pub struct Node {
    /// Counted from 1.
    pub line: usize,
    pub value: Value,
}

#[derive(Clone, Debug)]
pub enum Value {
    Null,
    Text(String),
    /// A number or a boolean, as it is written.
    Literal(String),
    List(Vec<Node>),
    /// Merged entries (`<<`) that the map does not override, then its own in order.
    Map(Vec<Entry>),
}

#[derive(Clone, Debug)]
pub struct Entry {
    pub key: String,
    /// The line of the key.
    pub line: usize,
    pub node: Node,
}

/// Something wrong in a line of a file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct Problem {
    pub line: usize,
    pub message: String,
}

/// The program whose files are read.
#[derive(Clone, Copy, PartialEq)]
enum Dialect {
    /// A key may be repeated. A local tag is an error: it is probably a password that lacks its quotes.
    K3s,
    /// A repeated key is an error. Local tags mean nothing.
    Kubernetes,
}

/// An event of the parser, kept for aliases to read again.
#[derive(Clone)]
struct Token {
    line: usize,
    tag: Option<String>,
    kind: Kind,
}

#[derive(Clone)]
enum Kind {
    Scalar(String, ScalarStyle),
    /// With the index of the anchor's token.
    Alias(usize),
    List,
    Map,
    Document,
    End,
}

struct Reader<'t> {
    text: &'t str,
    dialect: Dialect,
    events: Events<'t>,
    tokens: Vec<Token>,
    /// The index of the next token.
    position: usize,
    anchors: HashMap<String, usize>,
    copied_bytes: usize,
}

impl Node {
    /// The first document, as k3s reads it; null if there is none. A further one with content is named in a warning.
    pub fn parse(text: &str, warnings: &mut Vec<Problem>) -> Result<Self, Problem> {
        let (root, further) = Reader::new(text, Dialect::K3s).read()?;
        warnings.extend(further.map(|line| Problem::new(line, "ignoring everything after the first YAML document")));
        Ok(root)
    }

    /// The only document, in which no key is repeated.
    pub fn parse_strict(text: &str) -> Result<Self, Problem> {
        match Reader::new(text, Dialect::Kubernetes).read()? {
            (root, None) => Ok(root),
            (_, Some(line)) => Err(Problem::new(line, "expected only one YAML document")),
        }
    }

    /// The value of a number: `0x10` is 16.
    pub fn number(&self) -> Option<serde_yaml::Number> {
        let Value::Literal(text) = &self.value else { return None };
        text.parse().ok()
    }

    /// A scalar as it is written. Null is the empty text.
    pub fn text(&self) -> Result<&str, Problem> {
        match &self.value {
            Value::Null => Ok(""),
            Value::Text(text) | Value::Literal(text) => Ok(text),
            Value::List(_) | Value::Map(_) => Err(Problem::new(self.line, "expected a single value")),
        }
    }

    /// A boolean in any spelling of YAML 1.1, also in quotes. Null is false.
    pub fn boolean(&self) -> Result<bool, Problem> {
        match self.text()?.to_ascii_lowercase().as_str() {
            "true" | "yes" | "y" | "on" => Ok(true),
            "false" | "no" | "n" | "off" | "" => Ok(false),
            _ => Err(Problem::new(self.line, "expected true or false")),
        }
    }

    /// The items of a list. Null has none, and any other node is a list of itself.
    pub fn items(&self) -> &[Self] {
        match &self.value {
            Value::Null => &[],
            Value::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }

    /// The entries of a map. Null has none.
    pub fn entries(&self) -> Result<&[Entry], Problem> {
        match &self.value {
            Value::Null => Ok(&[]),
            Value::Map(entries) => Ok(entries),
            _ => Err(Problem::new(self.line, "expected KEY: VALUE, with a space after the colon")),
        }
    }
}

impl Entry {
    /// The warning about a key that is not among `known`. It suggests the most similar one.
    pub fn unknown<'a>(&self, known: impl IntoIterator<Item = &'a str>) -> Problem {
        let suggestion = self.resembles(known).map_or_else(String::new, |name| format!("; did you mean '{name}'?"));
        Problem::new(self.line, format!("ignoring the unknown key '{}'{suggestion}", self.key))
    }

    /// Returns the name that the key is most likely a typing mistake for.
    pub fn resembles<'a>(&self, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
        let normal = |name: &str| name.to_ascii_lowercase().replace(['-', '_'], "");
        let key = normal(&skiff_base::text::abbreviate(&self.key, 100));
        let scored = known.into_iter().filter_map(|name| {
            let other = normal(name);
            let edits = strsim::levenshtein(&key, &other);
            (edits * 3 <= key.len() || (key.len() > 3 && other.starts_with(&key))).then_some((edits, name))
        });
        scored.min().map(|(_, name)| name)
    }
}

impl Problem {
    pub fn new(line: usize, message: impl Into<String>) -> Self {
        Self { line, message: message.into() }
    }
}

impl Serialize for Node {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match (&self.value, self.number()) {
            (_, Some(number)) => number.serialize(to),
            (Value::Null, _) => to.serialize_unit(),
            (Value::Text(text), _) => to.serialize_str(text),
            (Value::Literal(_), _) => to.serialize_bool(self.boolean() == Ok(true)),
            (Value::List(items), _) => to.collect_seq(items),
            (Value::Map(entries), _) => to.collect_map(entries.iter().map(|entry| (&entry.key, &entry.node))),
        }
    }
}

impl<'t> Reader<'t> {
    fn new(text: &'t str, dialect: Dialect) -> Self {
        let text = text.trim_start_matches('\u{feff}');
        let events = Events::of(text.as_bytes());
        Self { text, dialect, events, tokens: Vec::new(), position: 0, anchors: HashMap::new(), copied_bytes: 0 }
    }

    /// The first document, and the line at which further content begins.
    fn read(mut self) -> Result<(Node, Option<usize>), Problem> {
        let Some(root) = self.node(0)? else { return Ok((Node { line: 1, value: Value::Null }, None)) };
        loop {
            let start = self.position;
            let line = match self.node(0) {
                Ok(None) => return Ok((root, None)),
                Ok(Some(Node { value: Value::Null, .. })) => continue,
                Ok(Some(Node { line, .. })) | Err(Problem { line, .. }) => line,
            };
            return Ok((root, Some(self.tokens.get(start).map_or(line, |separator| separator.line))));
        }
    }

    /// `None` at the end of a list, a document or the text.
    fn node(&mut self, depth: usize) -> Result<Option<Node>, Problem> {
        let Token { line, tag, kind } = self.next()?;
        if self.dialect == Dialect::K3s && tag.as_ref().is_some_and(|tag| tag.starts_with('!')) {
            return Err(Problem::new(line, "expected a value without a tag: put one that begins with ! in quotes"));
        }

        let value = match kind {
            Kind::End => return Ok(None),
            Kind::Alias(anchor) => return self.replay(anchor, |reader| reader.node(depth)),
            Kind::Document => {
                let root = self.node(depth)?;
                return self.next().map(|_end| root);
            }
            Kind::Scalar(text, style) => scalar(text, style, tag.as_deref()),
            _ if depth == DEPTH_MAX => return Err(Problem::new(line, format!("more than {DEPTH_MAX} levels deep"))),
            Kind::List => {
                Value::List(std::iter::from_fn(|| self.node(depth + 1).transpose()).collect::<Result<_, _>>()?)
            }
            Kind::Map => Value::Map(self.entries(depth + 1)?),
        };
        Ok(Some(Node { line, value }))
    }

    fn entries(&mut self, depth: usize) -> Result<Vec<Entry>, Problem> {
        let mut keys = HashSet::new();
        let mut own = Vec::new();
        let mut merged = Vec::new();
        while let Some((key, line)) = self.key()? {
            let Some(node) = self.node(depth)? else { break };
            if !keys.insert(key.clone()) && self.dialect == Dialect::Kubernetes {
                return Err(Problem::new(line, format!("duplicate key {key:?}")));
            }
            if key != "<<" {
                own.push(Entry { key, line, node });
                continue;
            }
            // Of several merged maps the first wins, so it comes last.
            for map in node.items().iter().rev() {
                merged.extend_from_slice(map.entries()?);
            }
        }

        merged.retain(|entry| !keys.contains(&entry.key));
        merged.extend(own);
        Ok(merged)
    }

    /// A key as it is written, and its line; `None` at the end of the map.
    fn key(&mut self) -> Result<Option<(String, usize)>, Problem> {
        let token = self.next()?;
        match token.kind {
            Kind::End => Ok(None),
            Kind::Scalar(text, _) => Ok(Some((text, token.line))),
            Kind::Alias(anchor) => self.replay(anchor, Self::key),
            _ => Err(Problem::new(token.line, "expected a single value as the key")),
        }
    }

    fn replay<T>(&mut self, anchor: usize, read: impl FnOnce(&mut Self) -> T) -> T {
        let after_alias = std::mem::replace(&mut self.position, anchor);
        let result = read(self);
        self.position = after_alias;
        result
    }

    fn next(&mut self) -> Result<Token, Problem> {
        self.position += 1;
        let Some(token) = self.tokens.get(self.position - 1) else {
            return self.parse().inspect(|token| self.tokens.push(token.clone()));
        };

        let text_bytes = if let Kind::Scalar(text, _) = &token.kind { text.len() } else { 0 };
        self.copied_bytes += NODE_BYTES + text_bytes;
        if self.copied_bytes > COPIED_BYTES_MAX + self.text.len() {
            return Err(Problem::new(token.line, format!("aliases copy more than {} MiB", COPIED_BYTES_MAX >> 20)));
        }
        Ok(token.clone())
    }

    fn parse(&mut self) -> Result<Token, Problem> {
        let event = self.events.next().map_err(|error| self.locate(&error))?;
        let line = event.start_mark.line as usize + 1;
        let (kind, anchor, tag) = match event.data {
            EventData::StreamStart { .. } => return self.parse(),
            EventData::DocumentStart { .. } => (Kind::Document, None, None),
            EventData::Scalar { anchor, tag, value, style, .. } => (Kind::Scalar(value, style), anchor, tag),
            EventData::SequenceStart { anchor, tag, .. } => (Kind::List, anchor, tag),
            EventData::MappingStart { anchor, tag, .. } => (Kind::Map, anchor, tag),
            // The message leaves out the name, which may be a password that begins with `*`.
            EventData::Alias { anchor } => match self.anchors.get(&anchor) {
                Some(index) => (Kind::Alias(*index), None, None),
                None => return Err(Problem::new(line, "not YAML: unknown anchor")),
            },
            _ => (Kind::End, None, None),
        };
        self.anchors.extend(anchor.map(|name| (name, self.tokens.len())));
        Ok(Token { line, tag, kind })
    }

    fn locate(&self, error: &SyntaxError) -> Problem {
        let forbidden = || self.text.lines().position(|line| line.contains(|c: char| c.is_control() && c != '\t'));
        let line = error.mark.map(|mark| mark.line as usize).or_else(forbidden).unwrap_or(0);
        Problem::new(line + 1, format!("not YAML: {}", error.problem))
    }
}

fn scalar(text: String, style: ScalarStyle, tag: Option<&str>) -> Value {
    let has_type = match tag.filter(|tag| !tag.starts_with('!')) {
        Some(tag) => matches!(tag.strip_prefix("tag:yaml.org,2002:"), Some("null" | "bool" | "int" | "float")),
        None => style == ScalarStyle::Plain,
    };
    match text.as_str() {
        _ if !has_type => Value::Text(text),
        word if NULLS.contains(&word) => Value::Null,
        "true" | "True" | "TRUE" | "false" | "False" | "FALSE" => Value::Literal(text),
        word if word.parse::<serde_yaml::Number>().is_ok() => Value::Literal(text),
        _ => Value::Text(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_those_of_serde_yaml() {
        for text in [
            "",
            "[0644, 0x10, 1_000, 1.10, no, True, ~, '1', !!str 1, !!int '1']",
            "a: &a {x: 1, y: 1}\nb: &b {x: 2, z: 2}\nc: {y: 3, <<: [*a, *b]}",
            "&k a: &v b\n*v : *k",
            "a: |\r\n  x\r\n  y",
        ] {
            let mut expected: serde_yaml::Value = serde_yaml::from_str(text).unwrap();
            expected.apply_merge().unwrap();
            assert_eq!(serde_json::json!(Node::parse_strict(text).unwrap()), serde_json::json!(expected), "{text}");
        }
    }

    #[test]
    fn escaped_and_folded_scalars_have_their_own_line() {
        for end in ["\n", "\r\n", "\r"] {
            let text = "\u{feff}- ä\n- \"a\\tb\"\n- >\n  c\n-\n- d".replace('\n', end);
            let lines: Vec<_> = Node::parse_strict(&text).unwrap().items().iter().map(|item| item.line).collect();
            assert_eq!(lines, [1, 2, 3, 5, 6]);
        }
    }

    #[test]
    fn problems_name_their_line_and_cause() {
        let levels: String = (0..30).map(|n| format!(", &a{} [*a{n}, *a{n}]", n + 1)).collect();
        for (value, cause) in [
            (format!("[&a0 x{levels}]").as_str(), "aliases copy more than 4 MiB"),
            (&"[".repeat(100_000), "128 levels"),
            ("&a [*a]", "128 levels"),
            ("*secret", "unknown anchor"),
            ("!secret", "in quotes"),
            ("\u{1}", "control characters"),
            ("{<<: 1}", "KEY: VALUE"),
        ] {
            let problem = Node::parse(&format!("a: 1\nb: {value}"), &mut Vec::new()).unwrap_err();
            assert!(problem.line == 2 && problem.message.contains(cause), "{problem}");
        }
    }

    #[test]
    fn only_strict_reading_refuses_repeated_keys_and_further_documents() {
        for text in ["a: 1\na: 2", "a: 1\n---\nb: 2", "a: 1\n---\n]"] {
            assert!(Node::parse(text, &mut Vec::new()).is_ok());
            assert_eq!(Node::parse_strict(text).unwrap_err().line, 2);
        }
    }
}
