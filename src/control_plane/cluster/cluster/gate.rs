//! The gate behind which a feature waits until all members run a release that takes part in it.
//!
//! Such a feature gets a constant here and no second code path. The gate reads the member objects, so a member that is
//! down or refused keeps it closed.

use super::version::release_of;
use super::{Member, MemberDirectory};
use skiff_base::version::Release;
use skiff_object::{Reason, Status};
use skiff_store::Store;

/// Something that servers and witnesses of a release before `since` would get wrong.
#[derive(Clone, Copy)]
pub struct Feature {
    name: &'static str,
    since: Release,
}

/// The members that keep the gate closed.
#[derive(Debug, thiserror::Error)]
#[error("{feature} needs skiff {since} on all servers: upgrade or remove {} first", members.join(", "))]
pub struct Closed {
    feature: &'static str,
    since: Release,
    members: Vec<String>,
}

impl Feature {
    /// An earlier release would go on with the old keys, and take the last volume backup with them for the newest.
    pub const ROTATION: Self = Self { name: "a rotation", since: Release::new(0, 5) };
    /// An earlier release would take the taint of a fenced node for an administrator's word that the machine is off.
    pub const FAILOVER: Self = Self { name: "fail-over", since: Release::new(0, 5) };
    /// An earlier release would go on with its own flags whenever it leads.
    pub const SETTINGS: Self = Self { name: "`skiff config`", since: Release::new(0, 6) };

    /// Fails until all other members have been upgraded far enough.
    pub fn check(self, store: &Store, directory: &MemberDirectory) -> Result<(), Closed> {
        self.check_among(&directory.others(store))
    }

    fn check_among(self, members: &[Member]) -> Result<(), Closed> {
        let earlier = members.iter().filter(|member| release_of(&member.version) < self.since);
        let members: Vec<String> = earlier.map(|member| member.name.clone()).collect();
        if members.is_empty() { Ok(()) } else { Err(Closed { feature: self.name, since: self.since, members }) }
    }
}

impl From<Closed> for Status {
    fn from(closed: Closed) -> Self {
        Self::new(Reason::Forbidden, format!("{closed}; nothing was changed"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feature_waits_for_every_member_of_an_earlier_release() {
        let feature = Feature { name: "sailing", since: Release::new(0, 9) };
        let members =
            [("a", "v1.36.2+skiff0.10.0"), ("b", "v1.36.2+skiff0.9.0"), ("c", "v1.36.2+skiff0.8.9"), ("d", "")]
                .map(|(name, version)| Member { name: name.into(), version: version.into(), ..Member::default() });

        assert!(feature.check_among(&members[..2]).is_ok());
        let closed = feature.check_among(&members).unwrap_err();
        assert_eq!(closed.to_string(), "sailing needs skiff 0.9 on all servers: upgrade or remove c, d first");
    }
}
