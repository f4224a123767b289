//! The value of a setting that names a file. The cluster stores what the file has, because other machines lack the file.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::file::read_limited;

/// Begins a stored value. No path and no argument of a process can have this character.
const STORED: char = '\0';

#[derive(Clone)]
pub enum Content {
    File(PathBuf),
    Stored(Text),
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Text {
    pub text: String,
    /// The files that the text names, by their paths.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attached: BTreeMap<String, String>,
}

impl Content {
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::File(path) => Some(path),
            Self::Stored(_) => None,
        }
    }

    /// Returns the stored value of a file that has `text`.
    pub(crate) fn value_of(text: String) -> String {
        Text { text, ..Text::default() }.to_value()
    }

    /// Names the value of `flag` in a message.
    pub(crate) fn describe(&self, flag: &str) -> String {
        self.path().map_or_else(|| flag.to_owned(), |path| format!("{flag} {}", path.display()))
    }

    pub(crate) fn open(&self) -> io::Result<Text> {
        match self {
            Self::File(path) => Ok(Text { text: read_limited(path)?, ..Text::default() }),
            Self::Stored(stored) => Ok(stored.clone()),
        }
    }

    pub(crate) fn read(&self, flag: &str) -> Result<String> {
        Ok(self.open().with_context(|| format!("cannot read {}", self.describe(flag)))?.text)
    }
}

impl Text {
    /// Returns the value that parses as [`Content::Stored`].
    pub(crate) fn to_value(&self) -> String {
        format!("{STORED}{}", serde_json::json!(self))
    }
}

impl FromStr for Content {
    type Err = &'static str;

    fn from_str(value: &str) -> Result<Self, Self::Err> {
        match value.strip_prefix(STORED) {
            Some(json) => serde_json::from_str(json).map(Self::Stored).map_err(|_| "the stored content is damaged"),
            None if value.is_empty() => Err("expected the path of a file"),
            None => Ok(Self::File(value.into())),
        }
    }
}

/// Omits the text, which may be secret.
impl std::fmt::Debug for Content {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Content").field(&self.path()).finish()
    }
}
