//! The host names that Gateways keep from the Ingresses of other namespaces, on the ports that they share.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::rule::Source;

/// One reason why a host belongs to a Gateway.
pub struct Reservation {
    /// The Gateway, ListenerSet or route.
    pub owner: Source,
    pub basis: Basis,
    pub access: Arc<ListenerAccess>,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Basis {
    /// A listener has exactly this name, or it has none and its certificate does.
    Listener,
    /// An attached route has exactly this name.
    Route,
    /// The host only matches a wildcard of one of these.
    Wildcard,
}

/// Who may use a listener.
pub struct ListenerAccess {
    /// The namespaces of the Gateway, and of the listener's parent.
    pub owners: [String; 2],
    /// The namespaces with Ingresses that `allowedRoutes` admits.
    pub admitted: BTreeSet<String>,
}

/// Whose certificate a request for an Ingress has come through.
#[derive(Clone, Copy, PartialEq)]
pub enum Certificate {
    OfGateway,
    /// An Ingress's, the self-signed one, or none.
    Other,
}

impl Reservation {
    pub(crate) fn excludes(&self, ingress: &Source, certificate: Certificate) -> bool {
        let namespace = ingress.namespace();
        if namespace == self.owner.namespace() || self.access.owners.iter().any(|owner| owner == namespace) {
            return false;
        }

        let is_older = ingress.object.meta().creation_timestamp < self.owner.object.meta().creation_timestamp;
        match (self.access.admitted.contains(namespace), self.basis) {
            // The namespace could attach a route, so this is a conflict between equals.
            (true, Basis::Route) => !is_older,
            (true, Basis::Listener | Basis::Wildcard) => false,
            // Age does not count: an old Ingress can be given a new host.
            (false, Basis::Listener | Basis::Route) => true,
            // A new Gateway for a whole domain must not take down the Ingresses in it.
            (false, Basis::Wildcard) => !is_older || certificate == Certificate::OfGateway,
        }
    }
}
