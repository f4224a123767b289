//! YAML for files that people write by hand: every node knows its line, and scalars keep their spelling.
//!
//! Like Go's library, it reads only the first document and allows a key to be repeated. serde_yaml gives the spelling
//! only to a caller that asks for a string, so a first pass finds out which nodes are scalars.

use std::fmt;

use serde::de::{self, Deserialize, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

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

/// The result of the first pass.
enum Shape {
    Null,
    Text,
    Literal,
    List(Vec<Shape>),
    Map(Vec<Shape>),
}

struct ShapeVisitor;

/// The second pass over one node.
#[derive(Clone, Copy)]
struct Reader<'a> {
    shape: &'a Shape,
    /// The addresses at which the lines of the text begin, and at which it ends.
    starts: &'a [usize],
    /// For nodes that are not a slice of the text.
    line: usize,
}

impl Node {
    /// The first document; null if there is none. A further one with content is named in a warning.
    pub fn parse(text: &str, warnings: &mut Vec<Problem>) -> Result<Self, Problem> {
        let text = text.trim_start_matches('\u{feff}');
        let invalid = |error: serde_yaml::Error| {
            Problem::new(error.location().map_or(1, |at| at.line()), format!("not YAML: {error}"))
        };
        let mut documents = serde_yaml::Deserializer::from_str(text);
        let (Some(first), Some(again)) = (documents.next(), serde_yaml::Deserializer::from_str(text).next()) else {
            return Ok(Self { line: 1, value: Value::Null });
        };
        let shape = Shape::deserialize(first).map_err(invalid)?;

        let breaks = text.match_indices('\n').map(|(at, _)| at + 1);
        let offsets = [0].into_iter().chain(breaks).chain([text.len()]);
        let starts: Vec<usize> = offsets.map(|offset| text.as_ptr().addr() + offset).collect();
        let root = Reader { shape: &shape, starts: &starts, line: 1 }.deserialize(again).map_err(invalid)?;

        // After an error the iterator never ends, but the search stops there.
        if documents.any(|next| !matches!(Shape::deserialize(next), Ok(Shape::Null))) {
            let separator = text.lines().skip(root.line).position(|line| line.starts_with("---"));
            let line = root.line + separator.map_or(0, |offset| offset + 1);
            warnings.push(Problem::new(line, "ignoring everything after the first YAML document"));
        }
        Ok(root)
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
        let normal = |name: &str| name.to_ascii_lowercase().replace(['-', '_'], "");
        let key = normal(&skiff_base::text::abbreviate(&self.key, 100));
        let scored = known.into_iter().filter_map(|name| {
            let other = normal(name);
            let edits = edit_distance(&key, &other);
            (edits * 3 <= key.len() || (key.len() > 3 && other.starts_with(&key))).then_some((edits, name))
        });

        let suggestion = scored.min().map_or_else(String::new, |(_, name)| format!("; did you mean '{name}'?"));
        Problem::new(self.line, format!("ignoring the unknown key '{}'{suggestion}", self.key))
    }
}

impl Problem {
    pub fn new(line: usize, message: impl Into<String>) -> Self {
        Self { line, message: message.into() }
    }
}

fn edit_distance(one: &str, other: &str) -> usize {
    let mut row: Vec<usize> = (0..=other.len()).collect();
    for (i, a) in one.bytes().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], i + 1);
        for (j, b) in other.bytes().enumerate() {
            let best = (diagonal + usize::from(a != b)).min(row[j] + 1).min(row[j + 1] + 1);
            diagonal = std::mem::replace(&mut row[j + 1], best);
        }
    }
    row[other.len()]
}

impl<'de> Deserialize<'de> for Shape {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(ShapeVisitor)
    }
}

macro_rules! scalars {
    ($($method:ident($($type:ty)?) => $shape:ident,)*) => {
        $(fn $method<E: de::Error>(self $(, _: $type)?) -> Result<Shape, E> { Ok(Shape::$shape) })*
    };
}

impl<'de> Visitor<'de> for ShapeVisitor {
    type Value = Shape;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value without a tag: put one that begins with ! in quotes")
    }

    scalars! {
        visit_unit() => Null,
        visit_none() => Null,
        visit_str(&str) => Text,
        visit_bool(bool) => Literal,
        visit_i64(i64) => Literal,
        visit_u64(u64) => Literal,
        visit_i128(i128) => Literal,
        visit_u128(u128) => Literal,
        visit_f64(f64) => Literal,
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Shape, A::Error> {
        std::iter::from_fn(|| items.next_element().transpose()).collect::<Result<_, _>>().map(Shape::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Shape, A::Error> {
        let mut shapes = Vec::new();
        while let Some((IgnoredAny, shape)) = entries.next_entry()? {
            shapes.push(shape);
        }
        Ok(Shape::Map(shapes))
    }
}

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = Node;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Node, D::Error> {
        match self.shape {
            Shape::Null => IgnoredAny::deserialize(from).map(|_| Node { line: self.line, value: Value::Null }),
            Shape::Text | Shape::Literal => from.deserialize_str(self),
            Shape::List(_) | Shape::Map(_) => from.deserialize_any(self),
        }
    }
}

impl<'de> Visitor<'de> for Reader<'_> {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a single value")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Node, E> {
        let line = self.starts.partition_point(|start| *start <= text.as_ptr().addr());
        let line = if (1..self.starts.len()).contains(&line) { line } else { self.line };
        let value = if matches!(self.shape, Shape::Literal) { Value::Literal } else { Value::Text };
        Ok(Node { line, value: value(text.to_owned()) })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Node, A::Error> {
        let Shape::List(shapes) = self.shape else { return Err(de::Error::custom("unexpected list")) };
        let mut items = Vec::new();
        for shape in shapes {
            items.extend(access.next_element_seed(Reader { shape, ..self })?);
        }
        Ok(Node { line: self.line, value: Value::List(items) })
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Node, A::Error> {
        let Shape::Map(shapes) = self.shape else { return Err(de::Error::custom("unexpected map")) };
        let mut own = Vec::new();
        let mut merged: Vec<Entry> = Vec::new();
        for shape in shapes {
            let Some(key) = access.next_key_seed(Reader { shape: &Shape::Text, ..self })? else { break };
            let node = access.next_value_seed(Reader { shape, line: key.line, ..self })?;
            match key.text().map_err(de::Error::custom)? {
                // Of several merged maps the first wins, so it comes last.
                "<<" => {
                    for map in node.items().iter().rev() {
                        merged.extend_from_slice(map.entries().map_err(de::Error::custom)?);
                    }
                }
                name => own.push(Entry { key: name.to_owned(), line: key.line, node }),
            }
        }

        let line = own.first().map_or(self.line, |entry| entry.line);
        merged.retain(|entry| own.iter().all(|other| other.key != entry.key));
        merged.extend(own);
        Ok(Node { line, value: Value::Map(merged) })
    }
}
