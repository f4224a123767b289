//! Extracts parts of JSON text without deserializing the rest.
//!
//! Selectors read one field of every object and watch event, so most of each object is only skipped.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::tree::{Map, Tree};

/// The value at the dotted `path`, or `None` if it is missing or the JSON is invalid.
pub fn pick(json: &[u8], path: &str) -> Option<Tree> {
    let steps: Vec<&str> = path.split('.').collect();
    Walk(&steps).deserialize(&mut serde_json::Deserializer::from_slice(json)).ok().flatten()
}

/// The remaining path.
struct Walk<'p>(&'p [&'p str]);

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    type Value = Option<Tree>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        match self.0 {
            [] => <Tree as serde::Deserialize>::deserialize(deserializer).map(Some),
            _ => deserializer.deserialize_any(self),
        }
    }
}

/// A path cannot continue through a value that is not a map.
macro_rules! dead_ends {
    ($($name:ident($($of:ty)?),)*) => {$(
        fn $name<E>(self $(, _: $of)?) -> Result<Self::Value, E> {
            Ok(None)
        }
    )*};
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = Option<Tree>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some(key) = map.next_key::<std::borrow::Cow<'_, str>>()? {
            if self.0.first() == Some(&&*key) {
                found = map.next_value_seed(Walk(&self.0[1..]))?;
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        while items.next_element::<IgnoredAny>()?.is_some() {}
        Ok(None)
    }

    dead_ends! {
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_f64(f64),
        visit_str(&str),
        visit_unit(),
    }
}

/// The offset of the string at `path`, after its quote. `None` if it is missing or has escapes.
///
/// The JSON is read only up to that string.
pub(crate) fn locate_text(json: &[u8], path: &[&str]) -> Option<usize> {
    // A search is ten times as fast as the parser.
    let text = std::str::from_utf8(json).ok()?;
    if !text.contains(path.last()?) {
        return None;
    }

    let mut found = None;
    let _aborted = serde_json::Deserializer::from_str(text).deserialize_map(Locate { path, found: &mut found });
    Some(found?.as_ptr().addr() - text.as_ptr().addr())
}

/// Stores the string at the remaining path, and then aborts.
struct Locate<'p, 'de> {
    path: &'p [&'p str],
    found: &'p mut Option<&'de str>,
}

impl<'de> DeserializeSeed<'de> for Locate<'_, 'de> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        if self.path.is_empty() {
            *self.found = Some(serde::Deserialize::deserialize(deserializer)?);
            return Ok(());
        }
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Locate<'_, 'de> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(key) = map.next_key::<&str>()? {
            if self.path.first() == Some(&key) {
                map.next_value_seed(Locate { path: &self.path[1..], found: self.found })?;
                return Err(serde::de::Error::custom("the rest is not wanted"));
            }
            map.next_value::<IgnoredAny>()?;
        }
        Ok(())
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
        let rest = |json: &'static str| locate_text(json.as_bytes(), &["spec", "nodeName"]).map(|at| &json[at..]);
        let decoys = r#"{"metadata":{"nodeName":"a"},"spec":{"nodeSelector":{"nodeName":"b"},"nodeName":"c"}}"#;
        assert_eq!(rest(decoys), Some(r#"c"}}"#));
        assert_eq!(rest(r#"{"spec":{"nodeSelector":{"nodeName":"b"}}}"#), None);
        assert_eq!(rest(r#"{"spec":{"nodeName":"a\"b"}}"#), None);
        assert_eq!(rest(r#"{"spec":{"nodeName":1}}"#), None);
    }

    #[test]
    fn fields_are_also_omitted_inside_lists() {
        let json = br#"{"a":[{"b":{"c":1,"d":2}},{"b":null},3],"e":{"f":true},"b":"x"}"#;
        let left = without(json, &[&["a", "b", "c"], &["e", "f"]]);
        assert_eq!(left, Some(json!({"a": [{"b": {"d": 2}}, {"b": null}, 3], "e": {}, "b": "x"})));
        assert_eq!(without(b"{", &[]), None);
    }
}
