//! The pending HTTP-01 challenges, which the leader publishes in a ConfigMap as `TOKEN: HOST KEY_AUTHORIZATION`.

use bytes::Bytes;

use super::Translator;
use super::host_claims::asks_for_certificate;
use crate::rule::Source;
use crate::table::{ACME_PATH, Challenge, Frontend, PortProtocol};
use crate::{ACME_CHALLENGES, ACME_CHALLENGES_NAMESPACE};
use skiff_object::kind::{CONFIG_MAP, INGRESS};
use skiff_object::view::IngressPath;
use skiff_object::view::gateway::{GATEWAY, LISTENER_SET};
use skiff_object::{Kind, Tree, TreePath};

/// The start of the names that cert-manager generates for the Services of its solvers.
const SOLVER_SERVICE: &str = "cm-acme-http-solver-";

/// Whether cert-manager has added the path. It can do so in the Ingress of an application, which may demand a password.
pub fn is_solver(path: &IngressPath) -> bool {
    path.path.starts_with(ACME_PATH)
        && path.backend.service.as_ref().is_some_and(|service| service.name.starts_with(SOLVER_SERVICE))
}

impl Translator<'_> {
    /// Has to follow the Gateways, so that it takes no port from them.
    pub(super) fn challenges(&mut self) {
        // Without a request, nodes need neither the right to read the ConfigMap nor a watch.
        let mut kinds = [&INGRESS, &GATEWAY, &LISTENER_SET].into_iter().chain(crate::traefik::route_kinds());
        let Some(source) = kinds.find_map(|kind| self.requester(kind)) else { return };
        let Ok(published) = self.load(&CONFIG_MAP, ACME_CHALLENGES_NAMESPACE, ACME_CHALLENGES) else { return };

        let tree = published.tree();
        let Some(data) = tree.at("data").and_then(Tree::as_object) else { return };
        let table = &mut self.out.table;
        for (token, entry) in data.iter() {
            let Some((host, answer)) = entry.as_str().and_then(|entry| entry.split_once(' ')) else { continue };
            let challenge = Challenge { host: host.to_owned(), answer: Bytes::copy_from_slice(answer.as_bytes()) };
            table.challenges.insert(token.as_str().to_owned(), challenge);
        }

        // A Gateway may have only listeners for HTTPS, and addresses of its own.
        if !table.challenges.is_empty() {
            let port = table.settings.http_port;
            let frontends: Vec<Frontend> = table.addresses.values().copied().chain([Frontend::Shared]).collect();
            for frontend in frontends {
                table.open((port, frontend), PortProtocol::Http, &source);
            }
        }
    }

    fn requester(&self, kind: &'static Kind) -> Option<Source> {
        let prefix = kind.resource().prefix();
        let objects = self.inputs.routes.range(&prefix);
        objects
            .map(|object| Source { kind, object: object.clone() })
            .find(|source| asks_for_certificate(source, &self.routers.state))
    }
}
