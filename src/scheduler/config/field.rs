//! Typed access to a YAML document, with errors that name the field and its line.

use std::cell::RefCell;
use std::fmt;
use std::ops::RangeInclusive;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_yaml::Value;

/// What is wrong with a configuration, or has no effect in it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Problem(String);

pub type Result<T> = std::result::Result<T, Problem>;

pub struct Document<'t> {
    text: &'t str,
    root: Value,
    pub warnings: RefCell<Vec<Problem>>,
}

/// A value of a document. One that is absent reads like `null`.
#[derive(Clone)]
pub struct Field<'d> {
    document: &'d Document<'d>,
    path: Vec<Step<'d>>,
    pub value: &'d Value,
}

#[derive(Clone, Copy)]
enum Step<'d> {
    Key(&'d str),
    Index(usize),
}

impl<'t> Document<'t> {
    pub fn parse(text: &'t str) -> Result<Self> {
        let invalid = |error: serde_yaml::Error| {
            let line = error.location().map(|at| format!("line {}: ", at.line())).unwrap_or_default();
            Problem(format!("{line}invalid YAML: {error}"))
        };
        let mut root: Value = serde_yaml::from_str(text).map_err(invalid)?;
        root.apply_merge().map_err(invalid)?;
        Ok(Self { text, root, warnings: RefCell::default() })
    }

    pub fn root(&self) -> Field<'_> {
        Field { document: self, path: Vec::new(), value: &self.root }
    }
}

impl<'d> Field<'d> {
    pub fn get(&self, key: &'d str) -> Self {
        self.child(Step::Key(key), &self.value[key])
    }

    pub fn is_set(&self) -> bool {
        !self.value.is_null()
    }

    /// Checks that it is a map with no other keys than these.
    pub fn only(&self, keys: &[&str]) -> Result<()> {
        let map = self.read("a map", Value::as_mapping)?;
        for (key, value) in map.into_iter().flatten() {
            let key = key.as_str().ok_or_else(|| self.problem("expected strings as keys"))?;
            if !keys.contains(&key) {
                let why = format!("unknown field; expected one of {}", keys.join(", "));
                return Err(self.child(Step::Key(key), value).problem(why));
            }
        }
        Ok(())
    }

    pub fn items(&self) -> Result<Vec<Self>> {
        let items = self.read("a list", Value::as_sequence)?.into_iter().flatten();
        Ok(items.enumerate().map(|(index, value)| self.child(Step::Index(index), value)).collect())
    }

    /// Empty if absent.
    pub fn text(&self) -> Result<&'d str> {
        Ok(self.read("a string", Value::as_str)?.unwrap_or(""))
    }

    pub fn required_text(&self) -> Result<&'d str> {
        Some(self.text()?).filter(|text| !text.is_empty()).ok_or_else(|| self.problem("required"))
    }

    /// An empty choice allows the field to be absent.
    pub fn one_of(&self, choices: &[&str]) -> Result<&'d str> {
        let text = self.text()?;
        if choices.contains(&text) {
            return Ok(text);
        }
        let named: Vec<&str> = choices.iter().copied().filter(|choice| !choice.is_empty()).collect();
        Err(self.problem(format!("expected {}, not {text:?}", named.join(" or "))))
    }

    pub fn flag(&self) -> Result<bool> {
        // Upstream reads YAML 1.1.
        let read = |value: &Value| match value.as_str().map(str::to_ascii_lowercase).as_deref() {
            Some("yes" | "on") => Some(true),
            Some("no" | "off") => Some(false),
            _ => value.as_bool(),
        };
        Ok(self.read("true or false", read)?.unwrap_or(false))
    }

    /// A `default` outside of the range makes the field required.
    pub fn number(&self, range: RangeInclusive<i64>, default: i64) -> Result<i64> {
        let number = self.read("an integer", Value::as_i64)?.unwrap_or(default);
        match range.contains(&number) {
            true => Ok(number),
            false => Err(self.problem(format!("expected an integer from {} to {}", range.start(), range.end()))),
        }
    }

    /// Fails with the first of the messages of a validation.
    pub fn check(&self, messages: impl IntoIterator<Item = impl fmt::Display>) -> Result<()> {
        messages.into_iter().next().map_or(Ok(()), |why| Err(self.problem(why)))
    }

    pub fn warn(&self, why: impl fmt::Display) {
        self.document.warnings.borrow_mut().push(self.problem(why));
    }

    /// Reports a field that is accepted only so that upstream's files can be used as they are.
    pub fn ignore(&self, why: &str) {
        if self.is_set() {
            self.warn(format!("has no effect: {why}"));
        }
    }

    pub fn problem(&self, why: impl fmt::Display) -> Problem {
        let name = |step: &Step| match step {
            Step::Key(key) => format!(".{key}"),
            Step::Index(index) => format!("[{index}]"),
        };
        let path: String = self.path.iter().map(name).collect();
        let path = path.strip_prefix('.').unwrap_or("the document");
        Problem(format!("line {}: {path}: {why}", self.line()))
    }

    /// The parser tells positions only with errors, so this reads the text again and fails at the field. For one that
    /// is absent, it fails at the nearest parent.
    fn line(&self) -> usize {
        let find = |steps: usize| {
            let parser = serde_yaml::Deserializer::from_str(self.document.text);
            FailAt(&self.path[..steps]).deserialize(parser).err()?.location()
        };
        (1..=self.path.len()).rev().find_map(find).map_or(1, |at| at.line())
    }

    fn child(&self, step: Step<'d>, value: &'d Value) -> Self {
        Self { document: self.document, path: [&self.path[..], &[step]].concat(), value }
    }

    fn read<T>(&self, expected: &str, read: impl FnOnce(&'d Value) -> Option<T>) -> Result<Option<T>> {
        match self.is_set() {
            true => read(self.value).map(Some).ok_or_else(|| self.problem(format!("expected {expected}"))),
            false => Ok(None),
        }
    }
}

/// Follows a path. It also fails at a scalar on the way.
struct FailAt<'p>(&'p [Step<'p>]);

/// Tells whether a key is the next of a path, and fails if it is the last.
struct IsNext<'p>(&'p [Step<'p>]);

impl<'de> DeserializeSeed<'de> for FailAt<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> std::result::Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for FailAt<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("a map or a list")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> std::result::Result<(), A::Error> {
        let [_, rest @ ..] = self.0 else { return Err(Error::custom("found")) };
        while let Some(is_next) = map.next_key_seed(IsNext(self.0))? {
            if is_next { map.next_value_seed(FailAt(rest))? } else { map.next_value::<IgnoredAny>().map(drop)? }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> std::result::Result<(), A::Error> {
        let [Step::Index(index), rest @ ..] = self.0 else { return Err(Error::custom("found")) };
        for _ in 0..*index {
            list.next_element::<IgnoredAny>()?;
        }
        list.next_element_seed(FailAt(rest))?;
        while list.next_element::<IgnoredAny>()?.is_some() {}
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for IsNext<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> std::result::Result<bool, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for IsNext<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: Error>(self, key: &str) -> std::result::Result<bool, E> {
        match self.0 {
            [Step::Key(last)] if *last == key => Err(E::custom("found")),
            [Step::Key(next), ..] => Ok(*next == key),
            _ => Ok(false),
        }
    }
}
