//! What the ingress itself makes of each Ingress, for a diagnosis. It comes from the translation that the nodes run.

use std::collections::{BTreeSet, HashMap};

use crate::status;
use crate::translate::{Inputs, Memo, Network, route_kinds, translate, unless_quarantined};
use skiff_client::Snapshot;
use skiff_object::kind::{CUSTOM_RESOURCE_DEFINITION, NETWORK_POLICY, NODE, SERVICE};
use skiff_object::{Key, Kind, ObjectRef};

#[derive(Debug, Default)]
pub struct Verdict {
    /// The reason and the message of each warning about requests that are refused, lost or get a bad certificate.
    pub faults: Vec<(&'static str, String)>,
    /// It redirects or answers all requests, so its backends do not matter.
    pub answers_itself: bool,
    /// The ports of the nodes at which it is served.
    pub ports: BTreeSet<u16>,
}

/// The kinds that the snapshot for [`of_all`] needs.
pub fn kinds() -> Vec<&'static Kind> {
    [&route_kinds()[..], &[&SERVICE, &NETWORK_POLICY, &NODE, &CUSTOM_RESOURCE_DEFINITION]].concat()
}

/// `secrets` finds Secrets and ConfigMaps. It compiles expressions and parses certificates, so it may take long.
pub fn of_all(
    snap: &Snapshot,
    secrets: &dyn Fn(&Key) -> Option<ObjectRef>,
    cluster_domain: &str,
) -> HashMap<Key, Verdict> {
    let inputs = Inputs {
        routes: snap,
        services: snap,
        secrets,
        cluster_domain,
        network: Network { policies: Some(snap), pod_networks: &[], node: None },
        addresses: Some(&status::addresses(snap)),
        enter: &unless_quarantined,
    };
    translate(inputs, &mut Memo::default()).verdicts
}
