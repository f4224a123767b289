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
