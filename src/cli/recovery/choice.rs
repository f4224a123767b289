//! Decides whether a snapshot may be restored into a data directory, and whose CAs the cluster has afterwards. Pure.

use skiff_object::Key;
use skiff_store::{KeyRange, State};

/// The UID of this namespace identifies a cluster.
const CLUSTER: &str = "namespaces//kube-system";
const BUILT_IN_NAMESPACES: [&str; 4] = ["default", "kube-node-lease", "kube-public", "kube-system"];
/// Names of the objects that a new cluster has in the namespace `default`.
const BUILT_IN_NAMES: [&str; 3] = ["default", "kube-root-ca.crt", "kubernetes"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    OwnCluster,
    /// `--other-cluster`
    OtherCluster,
}

/// The state in the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    Nothing,
    Unreadable,
    SameCluster,
    /// Another cluster that nobody has used, as the installer leaves it.
    Unused,
    OtherCluster,
}

/// The CAs in the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authorities {
    Missing,
    /// Those of the snapshot, or their successors after a rotation.
    Own,
    Foreign,
}

/// Access to the keys in the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    NoKeys,
    Locked,
    /// The token of the data directory decrypts them.
    StoredToken,
    /// `--token` decrypts them.
    GivenToken,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    TakeKeys,
    KeepKeys,
    RefuseOtherCluster,
    RefuseWithoutToken,
}

pub fn choose(mode: Mode, existing: Existing, authorities: Authorities, access: Access) -> Choice {
    match (existing, authorities, access) {
        _ if mode == Mode::OtherCluster => Choice::KeepKeys,
        // The token does not prove the intent: two clusters may have the same one.
        (Existing::OtherCluster, ..) => Choice::RefuseOtherCluster,
        // Going back before a rotation would lock out the nodes, and trust CAs that were replaced for a reason.
        (_, Authorities::Own, _) => Choice::KeepKeys,

        (Existing::Unused, _, Access::GivenToken) => Choice::TakeKeys,
        (Existing::Unused, ..) => Choice::RefuseOtherCluster,
        (_, _, Access::NoKeys) => Choice::KeepKeys,
        (Existing::Unreadable, Authorities::Foreign, _) => Choice::RefuseOtherCluster,

        (_, _, Access::GivenToken | Access::StoredToken) => Choice::TakeKeys,
        (Existing::SameCluster, Authorities::Foreign, Access::Locked) => Choice::KeepKeys,
        (_, _, Access::Locked) => Choice::RefuseWithoutToken,
    }
}

impl Existing {
    /// `here` is `None` if it cannot be read.
    pub fn of(here: Option<&State>, given: &State) -> Self {
        let Some(here) = here else { return Self::Unreadable };
        let uid = |state: &State| Some(state.get(&Key::parse(CLUSTER)?)?.meta().uid().to_owned());
        let all = KeyRange::all();

        match (uid(here), uid(given)) {
            (None, _) => Self::Nothing,
            (Some(here), Some(given)) if here == given => Self::SameCluster,
            _ if is_unused(here.range(&all).map(|object| object.key())) => Self::Unused,
            _ => Self::OtherCluster,
        }
    }
}

/// Whether a cluster with these objects has no workloads, volumes, Secrets or further machines.
fn is_unused<'a>(mut keys: impl Iterator<Item = &'a Key>) -> bool {
    let mut nodes = 0;
    keys.all(|key| match key.resource() {
        "nodes" => {
            nodes += 1;
            nodes == 1
        }
        "namespaces" => BUILT_IN_NAMESPACES.contains(&key.name()),
        "secrets" => key.name().ends_with(".node-password.skiff"),
        "pods" | "persistentvolumes" | "persistentvolumeclaims" => false,
        "events" | "events.events.k8s.io" => true,
        _ => key.namespace() != "default" || BUILT_IN_NAMES.contains(&key.name()),
    })
}

#[cfg(test)]
mod tests {
    use super::Access::*;
    use super::Authorities::*;
    use super::Choice::*;
    use super::*;

    #[test]
    fn keys_are_taken_only_where_no_other_cluster_is_lost() {
        let cases = [
            (Existing::Nothing, Missing, GivenToken, TakeKeys),
            (Existing::Nothing, Missing, Locked, RefuseWithoutToken),
            (Existing::Nothing, Missing, NoKeys, KeepKeys),
            (Existing::Nothing, Own, Locked, KeepKeys),
            (Existing::SameCluster, Own, GivenToken, KeepKeys),
            (Existing::SameCluster, Missing, StoredToken, TakeKeys),
            (Existing::SameCluster, Foreign, GivenToken, TakeKeys),
            (Existing::SameCluster, Foreign, Locked, KeepKeys),
            (Existing::Unreadable, Own, Locked, KeepKeys),
            (Existing::Unreadable, Foreign, GivenToken, RefuseOtherCluster),
            (Existing::Unused, Foreign, GivenToken, TakeKeys),
            (Existing::Unused, Foreign, StoredToken, RefuseOtherCluster),
            (Existing::Unused, Foreign, NoKeys, RefuseOtherCluster),
            (Existing::OtherCluster, Foreign, GivenToken, RefuseOtherCluster),
        ];
        for (existing, authorities, access, expected) in cases {
            let choice = choose(Mode::OwnCluster, existing, authorities, access);
            assert_eq!(choice, expected, "{existing:?} {authorities:?} {access:?}");
            assert_eq!(choose(Mode::OtherCluster, existing, authorities, access), KeepKeys);
        }
    }

    #[test]
    fn one_object_of_a_user_makes_a_cluster_used() {
        let new = ["namespaces//default", "nodes//a", "services/default/kubernetes", "services/kube-system/kube-dns"];
        let is_unused_with = |more: &str| {
            let keys: Vec<Key> = new.iter().chain([&more]).map(|key| Key::parse(key).unwrap()).collect();
            is_unused(keys.iter())
        };

        assert!(is_unused_with("events/default/a.1"));
        for key in ["configmaps/default/a", "namespaces//a", "nodes//b", "pods/kube-system/a", "secrets/kube-system/a"]
        {
            assert!(!is_unused_with(key), "{key}");
        }
    }
}
