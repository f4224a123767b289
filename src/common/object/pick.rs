//! Extracts parts of JSON text without deserializing the rest.
//!
//! Selectors read one field of every object and watch event, so most of each object is only skipped. The JSON must be
//! valid, as that of a stored object is.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::codec::Cursor;
use super::tree::{Map, Name, Tree};

/// The value at the dotted `path`, or `None` if it is missing.
pub fn pick(json: &[u8], path: &str) -> Option<Tree> {
    serde_json::from_slice(raw(json, path)?).ok()
}

/// The JSON of the value at the dotted `path`.
pub fn raw<'a>(json: &'a [u8], path: &str) -> Option<&'a [u8]> {
    from(json, path).map(first_value)
}

/// The value with which `json` begins.
pub fn first_value(json: &[u8]) -> &[u8] {
    Cursor::new(json).value()
}

/// The string at the dotted `path`, unless it has escapes.
pub fn text<'a>(json: &'a [u8], path: &str) -> Option<&'a str> {
    serde_json::from_slice(raw(json, path)?).ok()
}

/// The text from the value at the dotted `path` to the end. The JSON is read only up to that value.
pub fn from<'a>(json: &'a [u8], path: &str) -> Option<&'a [u8]> {
    let mut cursor = Cursor::new(json);
    for step in path.split('.') {
        cursor.enter(b'{').then_some(())?;
        while *cursor.key()? != *step.as_bytes() {
            cursor.value();
        }
    }
    Some(cursor.rest())
}

/// The parts of a value that a reader needs. Paths pass through maps and list elements.
#[derive(Clone, Debug, PartialEq)]
pub enum Fields {
    Whole,
    /// The members of a list or a map, each as `null`.
    Members,
    Only(Vec<(Name, Fields)>),
}

impl Fields {
    pub const NONE: Self = Self::Only(Vec::new());

    /// Adds the parts `wanted` of the value at `path`.
    pub fn add(&mut self, mut path: impl Iterator<Item = impl Into<Name>>, wanted: Self) {
        match (path.next(), &mut *self) {
            (Some(step), Self::Only(children)) => {
                let name = step.into();
                let at = children.iter().position(|(known, _)| *known == name).unwrap_or_else(|| {
                    children.push((name, Self::NONE));
                    children.len() - 1
                });
                children[at].1.add(path, wanted);
            }
            (None, known) if *known == Self::NONE || *known == wanted => *known = wanted,
            (_, known) => *known = Self::Whole,
        }
    }

    /// Parses these parts of an object.
    pub fn parse(&self, json: &[u8]) -> Tree {
        self.read(&mut Cursor::new(json), true)
    }

    /// Nothing follows the root, so its reading ends with the last wanted field.
    fn read(&self, json: &mut Cursor<'_>, is_root: bool) -> Tree {
        match (self, json.peek()) {
            (Self::Only(children), b'{') if json.enter(b'{') => {
                let mut map = Map::with_capacity(children.len());
                while !(is_root && map.len() == children.len())
                    && let Some(key) = json.key()
                {
                    match children.iter().find(|(name, _)| name.as_bytes() == &*key) {
                        Some((name, child)) => drop(map.insert(name.clone(), child.read(json, false))),
                        None => _ = json.value(),
                    }
                }
                Tree::Object(map)
            }
            (Self::Only(_), b'[') if json.enter(b'[') => {
                std::iter::from_fn(|| json.has_next().then(|| self.read(json, false))).collect()
            }
            (Self::Members, b'{') if json.enter(b'{') => {
                let mut map = Map::new();
                while let Some(key) = json.key() {
                    map.insert(String::from_utf8_lossy(&key).into_owned().into(), Tree::Null);
                    json.value();
                }
                Tree::Object(map)
            }
            (Self::Members, b'[') if json.enter(b'[') => {
                std::iter::from_fn(|| json.has_next().then(|| json.value())).map(|_| Tree::Null).collect()
            }
            _ => serde_json::from_slice(json.value()).unwrap_or_default(),
        }
    }
}

/// Parses JSON without the fields at `paths`, which pass through maps and list elements. `None` for invalid JSON.
pub fn without(json: &[u8], paths: &[&[&str]]) -> Option<Tree> {
    Rest(paths.to_vec()).deserialize(&mut serde_json::Deserializer::from_slice(json)).ok()
}

/// The remaining paths of the omitted fields.
struct Rest<'p>(Vec<&'p [&'p str]>);

impl<'de> DeserializeSeed<'de> for Rest<'_> {
    type Value = Tree;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        match self.0.is_empty() {
            true => <Tree as serde::Deserialize>::deserialize(deserializer),
            false => deserializer.deserialize_any(self),
        }
    }
}

macro_rules! scalars {
    ($($name:ident($of:ty),)*) => {$(
        fn $name<E>(self, value: $of) -> Result<Tree, E> {
            Ok(value.into())
        }
    )*};
}

impl<'de> Visitor<'de> for Rest<'_> {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Tree, A::Error> {
        let mut kept = Map::new();
        while let Some(key) = map.next_key::<std::borrow::Cow<'_, str>>()? {
            let below = self.0.iter().filter_map(|path| path.split_first()).filter(|(first, _)| **first == key);
            let below: Vec<&[&str]> = below.map(|(_, rest)| rest).collect();
            if below.iter().any(|rest| rest.is_empty()) {
                map.next_value::<IgnoredAny>()?;
            } else {
                let value = map.next_value_seed(Rest(below))?;
                kept.insert(key.into_owned().into(), value);
            }
        }
        Ok(Tree::Object(kept))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Tree, A::Error> {
        let mut kept = Vec::new();
        while let Some(item) = items.next_element_seed(Rest(self.0.clone()))? {
            kept.push(item);
        }
        Ok(Tree::Array(kept))
    }

    fn visit_unit<E>(self) -> Result<Tree, E> {
        Ok(Tree::Null)
    }

    scalars! {
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_f64(f64),
        visit_str(&str),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::json;

    #[test]
    fn paths_traverse_only_maps() {
        let json = br#"{"kind":"Pod","spec":{"list":[{"nodeName":"x"}],"nodeName":"n1","n":null},"status":{"phase":"Running"}}"#;
        assert_eq!(pick(json, "spec.nodeName"), Some("n1".into()));
        assert_eq!(pick(json, "status.phase"), Some("Running".into()));
        assert_eq!(pick(json, "spec.list.nodeName"), None);
        assert_eq!(pick(json, "kind.spec"), None);
        assert_eq!(pick(json, "spec.n"), Some(Tree::Null));
        assert_eq!(pick(b"{", "spec"), None);
    }

    #[test]
    fn a_string_is_located_by_its_whole_path() {
        let node = |json: &'static str| text(json.as_bytes(), "spec.nodeName");
        let decoys = r#"{"metadata":{"nodeName":"a"},"spec":{"nodeSelector":{"nodeName":"b"},"nodeName":"c"}}"#;
        assert_eq!(node(decoys), Some("c"));
        assert_eq!(node(r#"{"spec":{"nodeSelector":{"nodeName":"b"}},"nodeName":"c"}"#), None);
        assert_eq!(node(r#"{"spec":{"nodeName":"a\"b"}}"#), None);
        assert_eq!(node(r#"{"spec":{"nodeName":1}}"#), None);
    }

    #[test]
    fn only_the_wanted_fields_are_parsed() {
        let json = br#"{"a":[{"b":1,"c":2},null],"d":{"e":"x","f":[1]},"g":[1,[2]],"h":{"i":1,"j":2},"k":3}"#;
        let mut fields = Fields::NONE;
        for path in ["a.b", "h.i", "missing"] {
            fields.add(path.split('.'), Fields::Whole);
        }
        for path in ["d", "g", "h"] {
            fields.add(path.split('.'), Fields::Members);
        }
        let expected =
            json!({"a": [{"b": 1}, null], "d": {"e": null, "f": null}, "g": [null, null], "h": {"i": 1, "j": 2}});
        assert_eq!(fields.parse(json), expected);
    }

    #[test]
    fn fields_are_also_omitted_inside_lists() {
        let json = br#"{"a":[{"b":{"c":1,"d":2}},{"b":null},3],"e":{"f":true},"b":"x"}"#;
        let left = without(json, &[&["a", "b", "c"], &["e", "f"]]);
        assert_eq!(left, Some(json!({"a": [{"b": {"d": 2}}, {"b": null}, 3], "e": {}, "b": "x"})));
        assert_eq!(without(b"{", &[]), None);
    }
}
