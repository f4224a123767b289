//! Finds the host names of Gateways, which Ingresses of other namespaces must not take.
//!
//! A listener reserves its name even if it is invalid, or its certificate has not been read yet.

use std::sync::Arc;

use super::gateway::Parent;
use super::{Problem, Translator};
use crate::reservation::{Basis, Certificate, ListenerAccess, Reservation};
use crate::rule::Source;
use crate::table::{Frontend, Table};

impl Translator<'_> {
    /// `ingresses` has one Ingress of each namespace.
    pub(super) fn reserve_listeners(&mut self, parent: &mut Parent, ingresses: &[&Source]) {
        if ingresses.is_empty() || parent.rejected.is_some() || parent.gateway.frontend != Frontend::Shared {
            return;
        }

        let shared_ports = [self.out.table.settings.http_port, self.out.table.settings.https_port];
        for listener in parent.listeners.iter_mut().filter(|listener| shared_ports.contains(&listener.spec.port)) {
            let allowed = &listener.spec.allowed_routes.namespaces;
            let admitted = ingresses.iter().filter(|ingress| self.admits(&parent.source, allowed, ingress));
            let access = Arc::new(ListenerAccess {
                admitted: admitted.map(|ingress| ingress.namespace().to_owned()).collect(),
                owners: [&parent.gateway.source, &parent.source].map(|owner| owner.namespace().to_owned()),
            });

            let own = std::slice::from_ref(&listener.spec.hostname);
            let names = if listener.spec.hostname.is_empty() { &listener.certificate_names[..] } else { own };
            for name in names {
                reserve(&mut self.out.table, name, &parent.source, Basis::Listener, &access);
            }
            listener.access = Some(access);
        }
    }

    /// Returns whether no Gateway keeps `host` from the Ingress, and warns otherwise.
    pub(super) fn may_use_host(&mut self, ingress: &Source, host: &str, certificate: Certificate) -> bool {
        let Some(owner) = self.out.table.reserved_by(host, ingress, certificate) else { return true };
        let what = if certificate == Certificate::OfGateway { "the certificate for" } else { "host" };
        self.warn(ingress, Problem("Conflict", format!("{what} {host} belongs to {owner}")));
        false
    }
}

/// `basis` is for an exact name. What is for all hosts reserves none.
pub fn reserve(table: &mut Table, pattern: &str, owner: &Source, basis: Basis, access: &Arc<ListenerAccess>) {
    if pattern.trim_start_matches('*').is_empty() {
        return;
    }
    let basis = if pattern.starts_with('*') { Basis::Wildcard } else { basis };

    // Routes come from the oldest to the newest, and only the oldest of a namespace matters.
    let known = table.reservations.get_or_insert(pattern, Vec::new);
    let is_same = |it: &Reservation| {
        it.basis == basis && Arc::ptr_eq(&it.access, access) && it.owner.namespace() == owner.namespace()
    };
    if !known.iter().any(is_same) {
        known.push(Reservation { owner: owner.clone(), basis, access: access.clone() });
    }
}
