//! How far back a machine may go: to the previous release, and no further.
//!
//! An older release may misread the data that this one has written, and the other machines refuse it.

use std::path::Path;

use anyhow::{Result, ensure};

use super::init::detached;
use skiff_base::version::Release;

const OLDEST: Release = Release::CURRENT.previous();

/// Fails if `version` is older than the previous release. A version that names no release passes.
pub fn check_version(version: &str) -> Result<()> {
    ensure!(
        Release::of(version).is_none_or(|release| release >= OLDEST),
        "cannot go back to {version}: the oldest release that can follow {} is {OLDEST}; install {OLDEST} with \
         `skiff upgrade --to VERSION` or `skiff upgrade FILE`",
        Release::CURRENT
    );
    Ok(())
}

/// Checks the version that `binary` prints. One that does not run passes, and fails where it is started.
pub fn check_binary(binary: &Path) -> Result<()> {
    let Ok(output) = detached(binary).arg("--version").output() else { return Ok(()) };
    check_version(String::from_utf8_lossy(&output.stdout).trim())
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_base::version::VERSION;

    #[test]
    fn only_releases_before_the_previous_one_are_refused() {
        for version in [VERSION, &format!("skiff v1.36.2+skiff{OLDEST}.0"), "v1.40.0+skiff99.0.0", "skiff v1"] {
            assert!(check_version(version).is_ok(), "{version}");
        }

        let refusal = check_version("skiff v1.36.2+skiff0.4.0").unwrap_err().to_string();
        assert!(refusal.contains(&format!("install {OLDEST} with")), "{refusal}");
    }
}
