//! Version skew between servers: at most one release of skiff, and one minor version of Kubernetes.
//!
//! Every request between servers carries the sender's version. Only that version decides about a refusal, since the
//! member objects are outdated after all servers were upgraded together.

use super::Member;
use skiff_base::version::{Release, Skew, VERSION, major_and_minor};
use skiff_object::{Reason, Status};

/// Only this release sends no version.
const FIRST_RELEASE: Release = Release::new(0, 1);

/// Checks the version of another server or witness.
pub fn check(version: &str) -> Result<(), Status> {
    if version == VERSION {
        return Ok(());
    }
    if let Some(skew) = Skew::with(release_of(version)) {
        return Err(Status::new(Reason::Forbidden, skew.to_string()));
    }
    if are_compatible(version, VERSION) {
        return Ok(());
    }

    let why = format!(
        "version {version:?} is more than one minor version of Kubernetes apart from this server's {VERSION}: upgrade \
         servers by one minor version at a time"
    );
    Err(Status::new(Reason::Forbidden, why))
}

/// Says why this server cannot join `members`. One member that it can mix with is enough, because another one may have
/// been off since an older release.
pub(super) fn skew_with_all(members: &[Member]) -> Option<Skew> {
    let releases = || members.iter().filter_map(|member| Release::of(&member.version));
    if releases().any(|release| Release::CURRENT.can_mix(release)) {
        return None;
    }
    Skew::with(releases().max()?)
}

pub(super) fn release_of(server_version: &str) -> Release {
    Release::of(server_version).unwrap_or(FIRST_RELEASE)
}

/// Whether the versions of Kubernetes allow servers to be in the same cluster.
fn are_compatible(theirs: &str, ours: &str) -> bool {
    match (major_and_minor(theirs), major_and_minor(ours)) {
        (Some((major, minor)), Some((our_major, our_minor))) => major == our_major && minor.abs_diff(our_minor) <= 1,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_base::version::KUBERNETES;

    /// The version of the release that is `steps` after this one.
    fn version(steps: i64) -> String {
        let (major, minor) = major_and_minor(&Release::CURRENT.to_string()).unwrap();
        format!("{KUBERNETES}+skiff{major}.{}.0", minor.saturating_add_signed(steps))
    }

    #[test]
    fn servers_may_differ_by_one_release() {
        assert_eq!([-2, -1, 0, 1, 2].map(|steps| check(&version(steps)).is_ok()), [false, true, true, true, false]);

        let remedy = format!("install {} on", Release::CURRENT.previous());
        for old in [version(-2).as_str(), "", KUBERNETES] {
            assert!(check(old).unwrap_err().message.contains(&remedy), "{old}");
        }
    }

    #[test]
    fn servers_may_differ_by_one_minor_version_of_kubernetes() {
        for (theirs, fit) in [("1.35.9", true), ("v1.37.0", true), ("v1.34.0", false), ("v2.36.0", false)] {
            assert_eq!(are_compatible(theirs, "v1.36.2"), fit, "{theirs}");
        }
        let far = VERSION.replace(KUBERNETES, "v1.99.0");
        assert!(check(&far).unwrap_err().message.contains("one minor version at a time"));
    }

    #[test]
    fn an_outdated_member_object_keeps_no_server_from_joining() {
        let member = |steps: &i64| Member { version: version(*steps), ..Member::default() };
        let may_join = |steps: &[i64]| skew_with_all(&Vec::from_iter(steps.iter().map(member))).is_none();
        assert!(may_join(&[-2, 0]) && may_join(&[-1]) && may_join(&[]));
        assert!(!may_join(&[-3, -2]) && !may_join(&[2]));
    }
}
