//! Versions of skiff and their order.

use std::fmt;

use serde::{Deserialize, Serialize};

const LEN_MAX: usize = 64;

/// A version such as `v1.36.2+skiff0.2.0-rc.1`. It is safe as an argument and in a URL's path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Version {
    kubernetes: [u32; 3],
    skiff: [u32; 3],
    is_final: bool,
    /// Numbers (`Ok`) come before words, as in Semantic Versioning.
    pre_release: Vec<Result<u32, String>>,
    text: String,
}

impl Version {
    /// Also accepts `-skiff`, as in an image tag.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim().to_ascii_lowercase().replacen("-skiff", "+skiff", 1);
        let text = text.strip_prefix('v').unwrap_or(&text);
        let (kubernetes, rest) = text.split_once("+skiff").filter(|(first, rest)| is_name(first) && is_name(rest))?;
        let (skiff, pre_release) = rest.split_once('-').unwrap_or((rest, ""));
        Some(Self {
            kubernetes: numbers(kubernetes)?,
            skiff: numbers(skiff)?,
            is_final: pre_release.is_empty(),
            pre_release: pre_release.split('.').map(|part| part.parse().map_err(|_| part.to_owned())).collect(),
            text: format!("v{text}"),
        })
    }
}

impl TryFrom<String> for Version {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
            .ok_or_else(|| format!("expected a version such as {}, not {text:?}", skiff_base::version::VERSION))
    }
}

impl From<Version> for String {
    fn from(version: Version) -> Self {
        version.text
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Whether `text` can be a channel or a part of a version.
pub fn is_name(text: &str) -> bool {
    text.len() <= LEN_MAX
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-'))
}

fn numbers(text: &str) -> Option<[u32; 3]> {
    text.split('.').map(|part| part.parse().ok()).collect::<Option<Vec<u32>>>()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_ordered_by_their_numbers() {
        let versions = ["0.9.0", "0.10.0-rc.2", "0.10.0-rc.10", "0.10.0", "1.0.0"];
        assert!(versions.map(|skiff| Version::parse(&format!("v1.36.2+skiff{skiff}")).unwrap()).is_sorted());
        assert_eq!(Version::parse("1.36.2-Skiff0.2.0\r\n").unwrap().to_string(), "v1.36.2+skiff0.2.0");
    }

    #[test]
    fn other_text_is_no_version() {
        for text in ["", "v1.36.2+k3s1", "v1.36+skiff0.1.0", "v1.36.2+skiff0.1.0-/..", "v1.36.2+skiff0.1.0-a b"] {
            assert_eq!(Version::parse(text), None, "{text}");
        }
    }
}
