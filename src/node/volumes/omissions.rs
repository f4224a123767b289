//! What a copy of a volume lacks, and the file in which its node keeps that for the leader to ask.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::volume_dir::{id_of, if_exists};

/// In the kubelet's directory. Only a copy that lacks something has a file.
const DIR: &str = "volume-omissions";
/// The text has to fit into an Event.
const NAMED_MAX: usize = 5;
const PART_CHARS_MAX: usize = 80;

/// Why a copy has an empty directory in place of a mount point.
pub const MOUNTED: &str = "mounted file system";

#[derive(Clone, PartialEq, prost::Message)]
pub struct Omissions {
    #[prost(string, repeated, tag = "1")]
    named: Vec<String>,
    #[prost(bool, tag = "2")]
    has_more: bool,
}

impl Omissions {
    /// `path` is relative to the volume. Without anything in `lacking`, this does nothing.
    pub fn add(&mut self, path: &Path, lacking: &[impl AsRef<str>]) {
        if lacking.is_empty() {
            return;
        }
        let lacking: Vec<&str> = lacking.iter().map(AsRef::as_ref).collect();
        let shown = path.to_string_lossy().replace(char::is_control, "?");
        self.push(format!("/{shown:.PART_CHARS_MAX$} ({:.PART_CHARS_MAX$})", lacking.join(", ")));
    }

    pub fn merge(&mut self, other: &Self) {
        other.named.iter().for_each(|text| self.push(text.clone()));
        self.has_more |= other.has_more;
    }

    pub fn is_empty(&self) -> bool {
        self.named.is_empty()
    }

    /// Empty if the copy is exact.
    pub fn text(&self) -> String {
        self.named.join(", ") + if self.has_more { ", and more" } else { "" }
    }

    /// Durably, before the copy at `path` gets its name.
    pub fn save(&self, state: &Path, path: &Path) -> io::Result<()> {
        if self.is_empty() {
            return remove(state, path);
        }
        skiff_base::fs::private_dir(&state.join(DIR))
            .and_then(|()| skiff_base::fs::write_atomic(&file_of(state, path), self.text().as_bytes(), 0o600))
            .map_err(|error| error.into_parts().2)
    }

    fn push(&mut self, text: String) {
        if self.named.contains(&text) {
            return;
        }
        if self.named.len() < NAMED_MAX { self.named.push(text) } else { self.has_more = true }
    }
}

/// The text that was saved for the copy at `path`.
pub fn load(state: &Path, path: &Path) -> io::Result<String> {
    Ok(if_exists(fs::read_to_string(file_of(state, path)))?.unwrap_or_default())
}

pub fn remove(state: &Path, path: &Path) -> io::Result<()> {
    if_exists(fs::remove_file(file_of(state, path))).map(drop)
}

fn file_of(state: &Path, path: &Path) -> PathBuf {
    state.join(DIR).join(id_of(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_is_named_once_and_the_text_stays_short() {
        let mut omissions = Omissions::default();
        for name in ["a\n", "a\n", "b", "c", "d", "e", "f"] {
            omissions.add(name.as_ref(), &["x"]);
        }
        assert_eq!(omissions.text(), "/a? (x), /b (x), /c (x), /d (x), /e (x), and more");
    }
}
