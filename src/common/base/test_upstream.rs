//! Where tests find upstream's files and recorded answers, which are not part of the repository.

use std::path::{Path, PathBuf};

/// The path of `name` in the folder that `SKIFF_UPSTREAM` names, relative to the repository. Panics if it is missing.
pub fn path(name: &str) -> PathBuf {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let folder = std::env::var_os("SKIFF_UPSTREAM").unwrap_or_else(|| "target/upstream".into());

    let path = repository.join(folder).join(name);
    assert!(path.exists(), "{} is missing: see \"Upstream's files\" in CONTRIBUTING.md", path.display());
    path
}
