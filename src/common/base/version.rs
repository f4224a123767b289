//! The versions that skiff reports. `docs/development/upgrading-kubernetes.md` says how to change that of Kubernetes.
//!
//! [`Release::can_mix`] is the one rule for other versions of skiff: it decides which servers and agents may connect,
//! and how far a machine may be rolled back.

use std::fmt;

/// The minor version of Kubernetes that skiff implements, as a literal for `concat!`.
#[macro_export]
macro_rules! kubernetes_minor {
    () => {
        36
    };
}

macro_rules! kubernetes {
    () => {
        concat!("v1.", kubernetes_minor!(), ".2")
    };
}

/// The version of Kubernetes that skiff implements.
pub const KUBERNETES: &str = kubernetes!();

/// The version that clients see: that of Kubernetes, then that of skiff.
pub const VERSION: &str = concat!(kubernetes!(), "+skiff", env!("CARGO_PKG_VERSION"));

/// The HTTP header in which servers, and agents since 0.6, send their [`VERSION`].
pub const HEADER: &str = "x-skiff-version";

/// A release of skiff, such as 0.6. Its patch versions do not differ in what they send or store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    major: u64,
    minor: u64,
}

impl Release {
    /// The release of this program.
    pub const CURRENT: Self =
        Self::new(number(env!("CARGO_PKG_VERSION_MAJOR")), number(env!("CARGO_PKG_VERSION_MINOR")));

    pub const fn new(major: u64, minor: u64) -> Self {
        Self { major, minor }
    }

    /// Returns the release that a [`VERSION`] names, or `None` for the version of another program.
    pub fn of(version: &str) -> Option<Self> {
        let (major, minor) = major_and_minor(version.split_once("+skiff")?.1)?;
        Some(Self::new(major, minor))
    }

    /// The oldest release that [can mix](Self::can_mix) with this one. The first release of a major version has no
    /// earlier one, and returns itself.
    pub const fn previous(self) -> Self {
        Self::new(self.major, self.minor.saturating_sub(1))
    }

    /// Whether a cluster may run both releases at once, and a machine may be rolled back from one to the other.
    pub fn can_mix(self, other: Self) -> bool {
        self.min(other) >= self.max(other).previous()
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// Two releases that cannot mix. Both sides of a connection word the remedy alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "skiff {older} and skiff {newer} cannot run in one cluster: install {} on the machines with {older} first, or \
     upgrade all machines to {newer} together",
    newer.previous()
)]
pub struct Skew {
    older: Release,
    newer: Release,
}

impl Skew {
    /// Returns `None` if `other` can mix with this program.
    pub fn with(other: Release) -> Option<Self> {
        let own = Release::CURRENT;
        (!own.can_mix(other)).then(|| Self { older: own.min(other), newer: own.max(other) })
    }

    /// As [`Skew::with`], for a [`VERSION`]. The rule does not apply to other programs, such as upstream's kubelet.
    pub fn with_version(version: &str) -> Option<Self> {
        Release::of(version).and_then(Self::with)
    }
}

/// Returns the major and the minor number of a version such as `v1.36.2`.
pub fn major_and_minor(version: &str) -> Option<(u64, u64)> {
    let mut parts = version.trim_start_matches('v').split('.');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

const fn number(text: &str) -> u64 {
    match u64::from_str_radix(text, 10) {
        Ok(number) => number,
        Err(_) => panic!("Cargo's version numbers are decimal"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_is_read_from_the_part_of_skiff() {
        assert_eq!(Release::of(VERSION), Some(Release::CURRENT));
        assert_eq!(Release::of("v1.36.2+skiff0.10.3-rc.1").unwrap().to_string(), "0.10");
        for other in ["", "v1.36.2", "v1.36.2+k3s1", "v1.36.0+skiff1"] {
            assert_eq!(Release::of(other), None, "{other}");
        }
    }

    #[test]
    fn a_refusal_names_the_release_to_install_first() {
        let text = Skew { older: Release::new(0, 3), newer: Release::new(0, 6) }.to_string();
        assert!(text.contains("install 0.5 on the machines with 0.3 first"), "{text}");
        assert_eq!((Skew::with_version(VERSION), Skew::with_version("v1.30.0+k3s1")), (None, None));
    }

    #[test]
    fn only_neighbouring_releases_mix() {
        let own = Release::new(0, 6);
        for (major, minor, mixes) in
            [(0, 4, false), (0, 5, true), (0, 6, true), (0, 7, true), (0, 8, false), (1, 6, false)]
        {
            let other = Release::new(major, minor);
            assert_eq!((own.can_mix(other), other.can_mix(own)), (mixes, mixes), "{other}");
        }
    }
}
