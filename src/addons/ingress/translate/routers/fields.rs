//! Reads the fields of Traefik's objects, which the API has not validated. Every problem names its field.

use std::fmt::Display;
use std::time::Duration;

use http::{HeaderName, HeaderValue};
use ipnet::IpNet;

use crate::settings::networks;
use crate::translate::Problem;
use skiff_object::Tree;
use skiff_object::time::go_duration;

/// A text, and so an expression, has at most this size. A policy for content security can have several KiB.
const TEXT_BYTES_MAX: usize = 16 << 10;
/// Lists of addresses can be long.
const ITEMS_MAX: usize = 10_000;

pub type Read<T> = Result<T, Problem>;

/// A value with its place in the object. A missing value and `null` are the same.
#[derive(Clone)]
pub struct Field<'a> {
    path: String,
    tree: &'a Tree,
}

impl<'a> Field<'a> {
    pub fn spec(object: &'a Tree) -> Self {
        Self { path: "spec".into(), tree: &object["spec"] }
    }

    pub fn at(&self, name: &str) -> Self {
        Self { path: format!("{}.{name:.100}", self.path), tree: &self.tree[name] }
    }

    pub fn given(self) -> Option<Self> {
        Some(self).filter(|field| !field.tree.is_null())
    }

    /// Fails if the value has other fields than these, or is no object.
    pub(crate) fn allow(&self, known: &[&str]) -> Read<()> {
        let entries = self.entries()?;
        entries.iter().find(|(name, _)| !known.contains(name)).map_or(Ok(()), |(_, other)| Err(other.unsupported()))
    }

    pub fn entries(&self) -> Read<Vec<(&'a str, Self)>> {
        match self.tree {
            Tree::Null => Ok(Vec::new()),
            Tree::Object(map) if map.len() <= ITEMS_MAX => {
                let given = map.iter().filter(|(_, value)| !value.is_null());
                Ok(given.map(|(name, _)| (name.as_str(), self.at(name.as_str()))).collect())
            }
            _ => Err(self.invalid(format!("an object with at most {ITEMS_MAX} fields"))),
        }
    }

    pub fn items(&self) -> Read<Vec<Self>> {
        match self.tree {
            Tree::Null => Ok(Vec::new()),
            Tree::Array(items) if items.len() <= ITEMS_MAX => {
                let item = |(index, tree)| Self { path: format!("{}[{index}]", self.path), tree };
                Ok(items.iter().enumerate().map(item).collect())
            }
            _ => Err(self.invalid(format!("a list of at most {ITEMS_MAX} items"))),
        }
    }

    /// Returns an empty text for a missing value.
    pub fn text(&self) -> Read<&'a str> {
        match self.tree {
            Tree::Null => Ok(""),
            Tree::String(text) if text.len() <= TEXT_BYTES_MAX => Ok(text),
            _ => Err(self.invalid(format!("a text of at most {TEXT_BYTES_MAX} bytes"))),
        }
    }

    pub(crate) fn required_text(&self) -> Read<&'a str> {
        Some(self.text()?).filter(|text| !text.is_empty()).ok_or_else(|| self.invalid("given"))
    }

    /// The caller limits the size.
    pub(crate) fn long_text(&self) -> &'a str {
        self.tree.as_str().unwrap_or_default()
    }

    pub(crate) fn texts(&self) -> Read<Vec<&'a str>> {
        self.items()?.iter().map(Self::text).collect()
    }

    /// Takes a number for its digits, as for a port.
    pub(crate) fn text_or_number(&self) -> Read<String> {
        self.tree.as_i64().map_or_else(|| self.text().map(str::to_owned), |number| Ok(number.to_string()))
    }

    pub fn flag(&self) -> Read<bool> {
        self.flag_or(false)
    }

    pub(crate) fn flag_or(&self, default: bool) -> Read<bool> {
        if self.tree.is_null() { Ok(default) } else { self.tree.as_bool().ok_or_else(|| self.invalid("true or false")) }
    }

    pub fn number<T: TryFrom<i64>>(&self) -> Read<Option<T>> {
        let number = self.tree.as_i64().and_then(|number| T::try_from(number).ok());
        if self.tree.is_null() {
            Ok(None)
        } else {
            number.map(Some).ok_or_else(|| self.invalid("a whole number in its range"))
        }
    }

    /// A plain number counts seconds. Returns `None` for zero, which Traefik takes for the default.
    pub fn duration(&self) -> Read<Option<Duration>> {
        let text = self.text_or_number()?;
        let nanos = go_duration(&text).or_else(|_| go_duration(&format!("0{text}s"))).ok();
        let nanos =
            nanos.and_then(|nanos| u64::try_from(nanos).ok()).ok_or_else(|| self.invalid("a duration such as 30s"))?;
        Ok(Some(Duration::from_nanos(nanos)).filter(|duration| !duration.is_zero()))
    }

    pub fn networks(&self) -> Read<Vec<IpNet>> {
        let one = |item: &Self| match networks(item.text()?).as_deref() {
            Ok([network]) => Ok(*network),
            _ => Err(item.invalid("an IP address or a CIDR")),
        };
        self.items()?.iter().map(one).collect()
    }

    pub(crate) fn header_name(&self) -> Read<Option<HeaderName>> {
        let text = Some(self.text()?).filter(|text| !text.is_empty());
        text.map(|text| text.parse().map_err(|_| self.invalid("the name of a header"))).transpose()
    }

    pub(crate) fn header_names(&self) -> Read<Vec<HeaderName>> {
        self.items()?.iter().filter_map(|item| item.header_name().transpose()).collect()
    }

    /// Returns `None` for an empty text. Like Go, it sends the line breaks of a YAML block as blanks.
    pub(crate) fn header_value(&self) -> Read<Option<HeaderValue>> {
        let text = Some(self.text()?.trim().replace(['\r', '\n'], " ")).filter(|text| !text.is_empty());
        text.map(|text| text.as_bytes().try_into().map_err(|_| self.invalid("a text without control characters")))
            .transpose()
    }

    pub fn invalid(&self, expected: impl Display) -> Problem {
        Problem("InvalidField", format!("{} must be {expected}", self.path))
    }

    pub fn unsupported(&self) -> Problem {
        Problem("UnsupportedField", format!("{} is not supported", self.path))
    }

    pub fn failed(&self, why: impl Display) -> Problem {
        Problem("InvalidField", format!("{}: {why:.400}", self.path))
    }
}
