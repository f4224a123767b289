//! The `/version` endpoint.

use skiff_object::tree::{Tree, json};

pub(crate) const MAJOR: &str = "1";
pub(crate) const MINOR: &str = concat!(skiff_base::kubernetes_minor!());

/// The body of `/version`. It includes the Go-specific fields, because clients parse them.
pub(crate) fn document() -> Tree {
    json!({
        "major": MAJOR,
        "minor": MINOR,
        "emulationMajor": MAJOR,
        "emulationMinor": MINOR,
        "minCompatibilityMajor": MAJOR,
        "minCompatibilityMinor": (skiff_base::kubernetes_minor!() - 1).to_string(),
        "gitVersion": skiff_base::version::VERSION,
        "gitCommit": option_env!("SKIFF_GIT_COMMIT").unwrap_or("unknown"),
        "gitTreeState": option_env!("SKIFF_GIT_TREE_STATE").unwrap_or("clean"),
        "buildDate": option_env!("SKIFF_BUILD_DATE").unwrap_or("1970-01-01T00:00:00Z"),
        "goVersion": "rust",
        "compiler": "rustc",
        "platform": skiff_base::platform::name(),
    })
}
