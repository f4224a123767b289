//! Typed access to a YAML document, with errors that name the field and its line.

use std::cell::RefCell;
use std::fmt;
use std::ops::RangeInclusive;

use skiff_object::codec::yaml::located::{Node, Value};

static ABSENT: Node = Node { line: 0, value: Value::Null };

/// What is wrong with a configuration, or has no effect in it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Problem(String);

pub type Result<T> = std::result::Result<T, Problem>;

pub struct Document {
    root: Node,
    pub warnings: RefCell<Vec<Problem>>,
}

/// A value of a document. One that is absent reads like `null`.
#[derive(Clone)]
pub struct Field<'d> {
    document: &'d Document,
    /// Such as `.profiles[0].plugins`.
    path: String,
    /// For an absent field, that of the nearest parent.
    line: usize,
    pub node: &'d Node,
}

impl Document {
    pub fn parse(text: &str) -> Result<Self> {
        let root = Node::parse_strict(text).map_err(|problem| Problem(problem.to_string()))?;
        Ok(Self { root, warnings: RefCell::default() })
    }

    pub fn root(&self) -> Field<'_> {
        Field { document: self, path: String::new(), line: 1, node: &self.root }
    }
}

impl<'d> Field<'d> {
    pub fn get(&self, key: &str) -> Self {
        let entry = self.node.entries().into_iter().flatten().rfind(|entry| entry.key == key);
        let (line, node) = entry.map_or((self.line, &ABSENT), |entry| (entry.line, &entry.node));
        Self { document: self.document, path: format!("{}.{key}", self.path), line, node }
    }

    pub(crate) fn is_set(&self) -> bool {
        !matches!(self.node.value, Value::Null)
    }

    /// Checks that it is a map with no other keys than these.
    pub fn only(&self, keys: &[&str]) -> Result<()> {
        let entries = self.node.entries().map_err(|_| self.problem("expected a map"))?;
        let Some(unknown) = entries.iter().find(|entry| !keys.contains(&entry.key.as_str())) else { return Ok(()) };
        Err(self.get(&unknown.key).problem(format!("unknown field; expected one of {}", keys.join(", "))))
    }

    pub fn items(&self) -> Result<Vec<Self>> {
        let (Value::List(_) | Value::Null) = self.node.value else { return Err(self.problem("expected a list")) };
        let items = self.node.items().iter().enumerate();
        Ok(items
            .map(|(n, node)| Self { path: format!("{}[{n}]", self.path), line: node.line, node, ..*self })
            .collect())
    }

    /// Empty if absent.
    pub fn text(&self) -> Result<&'d str> {
        match &self.node.value {
            Value::Null => Ok(""),
            Value::Text(text) => Ok(text),
            _ => Err(self.problem("expected a string")),
        }
    }

    pub(crate) fn required_text(&self) -> Result<&'d str> {
        Some(self.text()?).filter(|text| !text.is_empty()).ok_or_else(|| self.problem("required"))
    }

    /// An empty choice allows the field to be absent.
    pub(crate) fn one_of(&self, choices: &[&str]) -> Result<&'d str> {
        let text = self.text()?;
        if choices.contains(&text) {
            return Ok(text);
        }
        let named: Vec<&str> = choices.iter().copied().filter(|choice| !choice.is_empty()).collect();
        Err(self.problem(format!("expected {}, not {text:?}", named.join(" or "))))
    }

    pub fn flag(&self) -> Result<bool> {
        self.node.boolean().map_err(|_| self.problem("expected true or false"))
    }

    /// A `default` outside of the range makes the field required.
    pub fn number(&self, range: RangeInclusive<i64>, default: i64) -> Result<i64> {
        let number = if self.is_set() { self.node.number().and_then(|number| number.as_i64()) } else { Some(default) };
        let number = number.ok_or_else(|| self.problem("expected an integer"))?;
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
    pub(crate) fn ignore(&self, why: &str) {
        if self.is_set() {
            self.warn(format!("has no effect: {why}"));
        }
    }

    pub fn problem(&self, why: impl fmt::Display) -> Problem {
        let path = self.path.strip_prefix('.').unwrap_or("the document");
        Problem(format!("line {}: {path}: {why}", self.line))
    }
}
