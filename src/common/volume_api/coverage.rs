//! Which claims the backups cover. The schedule, `skiff volume`, `skiff status` and `skiff restore` all ask here. Pure.

use std::fmt;

use super::backups::SCHEDULE;
use super::replicated;
use skiff_client::volumes::local::{PROVISIONER, is_provisioned, path_of};
use skiff_client::volumes::{Claim, Volume};

const CLAIM_PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";

/// Why a bound claim gets no scheduled backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusion {
    /// Its schedule is `never`. It can still be backed up by hand.
    OptedOut,
    /// It is deleted with its pod, and has no schedule of its own. It can still be backed up by hand.
    Ephemeral,
    /// The provisioner has put it on a file system that all nodes share.
    Shared,
    /// A `local` or `hostPath` volume that somebody else has written, which may name any directory of the host.
    HandWritten,
    /// CSI, NFS or iSCSI, or a volume that the user may not read and that the provisioner has not made.
    External,
}

impl Exclusion {
    /// `None` if the claim is covered. A tenant cannot read the `volume`, and so cannot tell that it is shared.
    pub fn of(claim: &Claim, volume: Option<&Volume>) -> Option<Self> {
        let schedule = claim.meta().annotation(SCHEDULE);
        if schedule == Some("never") {
            return Some(Self::OptedOut);
        }
        if is_ephemeral(claim) && schedule.is_none() {
            return Some(Self::Ephemeral);
        }

        match volume {
            Some(volume) => Self::of_volume(volume),
            None => (!is_local(claim)).then_some(Self::External),
        }
    }

    /// Why no backup of the volume can be made, not even by hand.
    pub fn of_volume(volume: &Volume) -> Option<Self> {
        if is_provisioned(volume) {
            volume.required_nodes().is_none().then_some(Self::Shared)
        } else if path_of(volume).is_some() {
            Some(Self::HandWritten)
        } else {
            Some(Self::External)
        }
    }

    /// Whether its owner may well expect backups: the volume is a directory of a node, and nobody has declined them.
    pub fn is_surprising(self) -> bool {
        matches!(self, Self::Shared | Self::HandWritten)
    }
}

impl fmt::Display for Exclusion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OptedOut => f.write_str("its backup schedule is never"),
            Self::Ephemeral => f.write_str("it is ephemeral, and is deleted with its pod"),
            Self::Shared => f.write_str("its volume is on a file system that all nodes share"),
            Self::HandWritten | Self::External => write!(f, "its volume was not made by {PROVISIONER}"),
        }
    }
}

/// Whether the claim is that of a generic ephemeral volume.
pub fn is_ephemeral(claim: &Claim) -> bool {
    claim.meta().controller().is_some_and(|owner| owner.kind == "Pod")
}

/// Whether the claim has asked the local provisioner for its volume.
pub fn is_local(claim: &Claim) -> bool {
    matches!(claim.meta().annotation(CLAIM_PROVISIONER), Some(PROVISIONER | replicated::PROVISIONER))
}

#[cfg(test)]
mod tests {
    use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
    use skiff_object::tree::json;
    use skiff_object::{Object, Revision, Tree};

    use super::*;
    use skiff_client::volumes::PROVISIONED_BY;

    fn exclusion(claim_meta: Tree, provisioner: &str, spec: Tree) -> Option<Exclusion> {
        let claim = json!({"metadata": claim_meta});
        let claim = Object::new(PERSISTENT_VOLUME_CLAIM.key("shop", "db"), Revision(1), claim.to_string().into());
        let volume = json!({"metadata": {"annotations": {PROVISIONED_BY: provisioner}}, "spec": spec});
        let volume = Object::new(PERSISTENT_VOLUME.key("", "pv"), Revision(1), volume.to_string().into());
        Exclusion::of(&Claim::new(&claim).unwrap(), Volume::new(&volume).as_ref())
    }

    fn on_a_node() -> Tree {
        let term = json!({"matchExpressions": [{"key": "one", "operator": "Exists"}]});
        json!({"local": {"path": "/srv/pv"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}})
    }

    #[test]
    fn only_volumes_that_the_provisioner_has_put_on_one_node_are_covered() {
        assert_eq!(exclusion(json!({}), PROVISIONER, on_a_node()), None);
        assert_eq!(exclusion(json!({}), PROVISIONER, json!({"hostPath": {"path": "/nas"}})), Some(Exclusion::Shared));
        assert_eq!(exclusion(json!({}), "", on_a_node()), Some(Exclusion::HandWritten));
        assert_eq!(exclusion(json!({}), "", json!({"nfs": {"path": "/nas"}})), Some(Exclusion::External));
        assert_eq!(exclusion(json!({"annotations": {SCHEDULE: "never"}}), "", on_a_node()), Some(Exclusion::OptedOut));
    }

    #[test]
    fn an_ephemeral_claim_is_covered_only_by_a_schedule_of_its_own() {
        let owners = json!([{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true}]);
        let plain = json!({"ownerReferences": owners.clone()});
        assert_eq!(exclusion(plain, PROVISIONER, on_a_node()), Some(Exclusion::Ephemeral));

        let scheduled = json!({"ownerReferences": owners, "annotations": {SCHEDULE: "@daily"}});
        assert_eq!(exclusion(scheduled, PROVISIONER, on_a_node()), None);
    }
}
