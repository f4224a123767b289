//! What the versions of restic differ in. Pure.

use std::fmt;

/// The minor and the patch number of a version 0.x. Any other counts as the newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(u32, u32);

impl Version {
    /// Parses the output of `restic version`.
    pub(crate) fn parse(text: &str) -> Self {
        let rest = text.split_once("restic 0.").map_or("", |(_, rest)| rest);
        let mut numbers = rest.split(['.', '-', ' ']).map_while(|number| number.parse().ok());
        Self(numbers.next().unwrap_or(u32::MAX), numbers.next().unwrap_or(0))
    }

    /// Whether it cannot open a repository with compression.
    pub(crate) fn is_too_old(self) -> bool {
        self < Self(14, 0)
    }

    /// Whether it can save what is readable in a damaged pack.
    pub fn salvages_packs(self) -> bool {
        self >= Self(17, 0)
    }

    /// Whether a restore leaves the holes of sparse files.
    pub fn keeps_holes(self) -> bool {
        self >= Self(15, 0)
    }

    /// Whether a backup keeps the target of a link that is not UTF-8.
    pub fn keeps_raw_links(self) -> bool {
        self >= Self(16, 0)
    }

    /// Whether a restore can leave out the attributes in `security.*`, which it may not set.
    pub fn skips_labels(self) -> bool {
        self >= Self(18, 0)
    }

    pub(crate) fn reindex_command(self) -> &'static [&'static str] {
        if self >= Self(16, 0) { &["repair", "index"] } else { &["rebuild-index"] }
    }

    pub(crate) fn backup_flags(self) -> Vec<&'static str> {
        // After 5 minutes without an answer, it would send a pack again. The relay has its own timeouts.
        if self >= Self(17, 1) { vec!["--stuck-request-timeout=720h"] } else { Vec::new() }
    }

    pub(crate) fn restore_flags(self) -> Vec<&'static str> {
        let mut flags = Vec::new();
        if self.keeps_holes() {
            flags.push("--sparse");
        }
        // Labels of security modules belong to their machine. Another may refuse them, which would fail the restore.
        if self.skips_labels() {
            flags.extend(["--exclude-xattr=security.*", "--exclude-xattr=!security.capability"]);
        }
        flags
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "0.{}.{}", self.0, self.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_before_0_14_is_too_old() {
        let versions = ["0.9.6", "0.13.1", "0.14.0", "1.0.0"];
        let versions = versions.map(|it| Version::parse(&format!("restic {it} compiled with go1.18")));
        assert_eq!(versions.map(Version::is_too_old), [true, true, false, false]);
    }

    #[test]
    fn a_version_gets_only_the_flags_that_it_knows() {
        let versions = ["0.14.0", "0.17.0", "0.17.1-dev", "0.18.1", "1.0.0"];
        let versions = versions.map(|it| Version::parse(&format!("restic {it} compiled with go1.25")));
        assert_eq!(versions.map(|it| it.restore_flags().len()), [0, 1, 1, 3, 3]);
        assert_eq!(versions.map(|it| it.backup_flags().len()), [0, 0, 1, 1, 1]);
    }
}
