//! Version skew between servers: at most one minor version.
//!
//! Every request between servers carries the sender's version, so that a server that was upgraded too far is rejected
//! with the reason.

use super::Member;
use skiff_base::version::{VERSION, major_and_minor, skiff_release};
use skiff_object::{Reason, Status};

/// The first release that knows the further keys which a rotation of the token or the CAs brings.
const ROTATING_RELEASE: (u64, u64) = (0, 5);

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

/// Checks that the `others` can follow a rotation. An earlier release would go on with the old keys, and would take the
/// last volume backup from before the rotation for the newest.
pub fn check_rotation(others: &[Member]) -> Result<(), Status> {
    let names = earlier_than(ROTATING_RELEASE, others);
    if names.is_empty() {
        return Ok(());
    }

    let why = format!(
        "these servers run a version that would go on with the old keys: {}. Upgrade or remove them first; nothing was \
         changed",
        names.join(", ")
    );
    Err(Status::new(Reason::Forbidden, why))
}

/// The names of the members that run an earlier release of skiff.
pub(super) fn earlier_than(first: (u64, u64), members: &[Member]) -> Vec<&str> {
    let is_earlier = |member: &&Member| skiff_release(&member.version).is_none_or(|release| release < first);
    members.iter().filter(is_earlier).map(|member| member.name.as_str()).collect()
}

/// Whether servers of these versions can be in the same cluster.
fn are_compatible(theirs: &str, ours: &str) -> bool {
    match (major_and_minor(theirs), major_and_minor(ours)) {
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

    #[test]
    fn a_server_of_an_earlier_release_holds_up_a_rotation() {
        let versions =
            [VERSION, "v1.36.2+skiff0.10.0", "v1.37.0+skiff1.0.0", "v1.36.2+skiff0.4.9", "v1.36.0+skiff1", ""];
        let allows = |version: &str| check_rotation(&[Member { version: version.into(), ..Member::default() }]).is_ok();
        assert_eq!(versions.map(allows), [true, true, true, false, false, false]);
    }
}
