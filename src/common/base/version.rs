//! The versions that skiff reports. `docs/development/upgrading-kubernetes.md` says how to change that of Kubernetes.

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

/// Returns the major and the minor number of a version such as `v1.36.2`.
pub fn major_and_minor(version: &str) -> Option<(u64, u64)> {
    let mut parts = version.trim_start_matches('v').split('.');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

/// Returns those numbers of skiff's part in a [`VERSION`], or `None` for the version of another program.
pub fn skiff_release(version: &str) -> Option<(u64, u64)> {
    major_and_minor(version.split_once("+skiff")?.1)
}
