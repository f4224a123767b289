//! Version skew between servers: at most one minor version.
//!
//! Every request between servers carries the sender's version, so that a server that was upgraded too far is rejected
//! with the reason.

use skiff_base::version::VERSION;
use skiff_object::{Reason, Status};

/// Checks the version of a server that wants to join.
pub fn check(version: &str) -> Result<(), Status> {
    if are_compatible(version, VERSION) {
        return Ok(());
    }
    let why = format!(
        "a server of version {version:?} cannot join this cluster, which runs {VERSION}: install a version that is at \
         most one minor version apart"
    );
    Err(Status::new(Reason::Forbidden, why))
}

/// Checks the version of a member. The first release does not send one.
pub fn check_running(version: &str) -> Result<(), Status> {
    if version.is_empty() || version == VERSION || are_compatible(version, VERSION) {
        return Ok(());
    }
    let why = format!(
        "version {version:?} is more than one minor version apart from this server's {VERSION}: upgrade servers by one \
         minor version at a time"
    );
    Err(Status::new(Reason::Forbidden, why))
}

/// Whether servers of these versions can be in the same cluster.
fn are_compatible(theirs: &str, ours: &str) -> bool {
    let parts = |text: &str| {
        let mut parts = text.trim_start_matches('v').split('.');
        Some((parts.next()?.parse::<u64>().ok()?, parts.next()?.parse::<u64>().ok()?))
    };
    match (parts(theirs), parts(ours)) {
        (Some((major, minor)), Some((our_major, our_minor))) => major == our_major && minor.abs_diff(our_minor) <= 1,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_may_differ_by_one_minor_version() {
        for (theirs, fit) in [
            ("v1.36.0+skiff1", true),
            ("1.35.9", true),
            ("v1.37.0", true),
            ("v1.34.0", false),
            ("v2.36.0", false),
            ("", false),
        ] {
            assert_eq!(are_compatible(theirs, "v1.36.2"), fit, "{theirs}");
        }
        assert!(check_running("").is_ok() && check_running(VERSION).is_ok());
        assert!(check_running("v1.99.0").unwrap_err().message.contains("one minor version at a time"));
    }
}
