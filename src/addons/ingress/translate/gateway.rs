//! Translates Gateways and their ListenerSets.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use super::super::rule::Source;
use super::super::status::{condition, outcome};
use super::super::table::Frontend;
use super::class::no_parameters;
use super::listener::{ListenerState, is_insecure};
use super::{Problem, Translator, addresses};
use skiff_object::kind::{NAMESPACE, SECRET};
use skiff_object::tree::json;
use skiff_object::view::gateway::{
    GATEWAY, GRPC_ROUTE, Gateway, GatewaySpec, GatewayTls, HTTP_ROUTE, LISTENER_SET, ListenerSet, ObjectReference,
    ReferenceGrant, RouteNamespaces, TCP_ROUTE, TLS_ROUTE,
};
use skiff_object::{Kind, ObjectRef, Tree, TreePath};
use skiff_security::dynamic_certificate::DynamicCertificate;

/// What a Gateway decides for all its listeners and routes.
pub struct GatewayState {
    pub source: Source,
    pub frontend: Frontend,
    pub tls: GatewayTls,
    /// Presented to backends.
    pub client_certificate: Result<Option<Arc<DynamicCertificate>>, Problem>,
    dedicated: Option<Result<Vec<IpAddr>, Problem>>,
}

/// What routes attach to: a Gateway or a ListenerSet.
pub struct Parent {
    pub source: Source,
    pub gateway: Rc<GatewayState>,
    pub listeners: Vec<ListenerState>,
    pub rejected: Option<Problem>,
}

impl Translator<'_> {
    /// `ingresses` has one Ingress of each namespace.
    pub(super) fn gateways(&mut self, ingresses: &[&Source]) {
        let (classes, mut parents) = (self.gateway_classes(), Vec::new());
        for source in self.oldest_first(&[&GATEWAY]) {
            let spec = &source.object.view::<Gateway>().spec;
            if let Some(class) = classes.iter().find(|class| class.key().name() == spec.gateway_class_name)
                && let Some(_working) = self.enter(&source)
            {
                parents.push(self.gateway(&source, spec, class, parents.len()));
            }
        }
        for source in self.oldest_first(&[&LISTENER_SET]) {
            let Some(_working) = self.enter(&source) else { continue };
            parents.extend(self.listener_set(&source, &parents));
        }
        parents.iter_mut().for_each(|parent| self.reserve_listeners(parent, ingresses));
        self.read_tls_policies();
        for source in self.oldest_first(&[&HTTP_ROUTE, &GRPC_ROUTE, &TLS_ROUTE, &TCP_ROUTE]) {
            self.route(&source, &mut parents);
        }
        self.report_tls_policies();
        for parent in &parents {
            self.status(&parent.source, |nodes| match parent.is_set() {
                true => parent.set_status(),
                false => parent.gateway_status(nodes, &parents),
            });
        }
    }

    /// The namespace of `to`, if it is that of `from` or a ReferenceGrant allows the reference.
    pub(super) fn permit<'r>(
        &self,
        from: &'r Source,
        kind: &Kind,
        to: &'r ObjectReference,
    ) -> Result<&'r str, Problem> {
        let namespace = to.namespace.as_deref().filter(|name| !name.is_empty()).unwrap_or(from.namespace());
        let allows = |grant: &ReferenceGrant| {
            grant.spec.from.iter().any(|it| it.is(from.kind) && it.namespace.as_deref() == Some(from.namespace()))
                && grant.spec.to.iter().any(|it| it.is(kind) && (it.name.is_empty() || it.name == to.name))
        };
        let is_granted = || self.inputs.routes.list::<ReferenceGrant>(namespace).iter().any(|grant| allows(grant));
        if namespace == from.namespace() || is_granted() {
            return Ok(namespace);
        }
        Err(Problem(
            "RefNotPermitted",
            format!("no ReferenceGrant allows the use of {} {namespace}/{}", kind.kind, to.name),
        ))
    }

    /// Whether `owner` lets `other` attach to it.
    pub(super) fn admits(&mut self, owner: &Source, allowed: &RouteNamespaces, other: &Source) -> bool {
        match (allowed.from.as_str(), &allowed.selector) {
            ("All", _) => true,
            ("Same" | "", _) => other.namespace() == owner.namespace(),
            ("Selector", Some(selector)) => {
                self.out.references.has_namespaces = true;
                let namespace = self.inputs.routes.object(&NAMESPACE.key("", other.namespace()));
                namespace.is_some_and(|namespace| selector.matches(&namespace.meta().labels))
            }
            _ => false,
        }
    }

    fn gateway(&mut self, source: &Source, spec: &GatewaySpec, class: &ObjectRef, index: usize) -> Parent {
        let (rejected, dedicated) = (unsupported(spec), self.dedicated_addresses(source, spec, class));
        let frontend = if dedicated.is_some() { Frontend::Dedicated(index) } else { Frontend::Shared };
        self.out.table.addresses.extend(dedicated.iter().flatten().flatten().map(|address| (*address, frontend)));
        let client = spec.tls.backend.client_certificate_ref.as_ref();
        let client_certificate = client.map(|secret| self.client_certificate(source, secret)).transpose();
        let state =
            GatewayState { source: source.clone(), frontend, tls: spec.tls.clone(), client_certificate, dedicated };
        let mut parent = Parent { source: source.clone(), gateway: Rc::new(state), listeners: Vec::new(), rejected };
        self.add_listeners(&mut parent, &spec.listeners, &[]);
        parent
    }

    fn client_certificate(
        &mut self,
        source: &Source,
        to: &ObjectReference,
    ) -> Result<Arc<DynamicCertificate>, Problem> {
        const INVALID: &str = "InvalidClientCertificateRef";
        if !to.is(&SECRET) {
            return Err(Problem(INVALID, "clientCertificateRef must name a Secret".into()));
        }
        let certificate = self.certificate(self.permit(source, &SECRET, to)?, &to.name);
        certificate.map(|it| it.served).map_err(|Problem(_, message)| Problem(INVALID, message))
    }

    /// `None` if the set belongs to no served Gateway.
    fn listener_set(&mut self, source: &Source, older: &[Parent]) -> Option<Parent> {
        let spec = &source.object.view::<ListenerSet>().spec;
        let owner = older.iter().find(|it| !it.is_set() && it.is_named_by(source, &spec.parent_ref))?;
        let allowed = &owner.source.object.view::<Gateway>().spec.allowed_listeners.namespaces;
        let rejected = if allowed.from.is_empty() || !self.admits(&owner.source, allowed, source) {
            Some(Problem("NotAllowed", "the Gateway's allowedListeners do not include this namespace".into()))
        } else {
            owner.rejected.as_ref().map(|Problem(_, why)| Problem("ParentNotAccepted", why.clone()))
        };
        let mut set =
            Parent { source: source.clone(), gateway: owner.gateway.clone(), listeners: Vec::new(), rejected };
        self.add_listeners(&mut set, &spec.listeners, older);
        Some(set)
    }
}

/// Why the Gateway cannot be served as specified.
fn unsupported(spec: &GatewaySpec) -> Option<Problem> {
    if spec.listeners.iter().any(|listener| listener.tls.frontend_validation.is_some()) {
        return Some(Problem("Invalid", "frontendValidation is not supported: use spec.tls.frontend".into()));
    }
    addresses::requested(spec).err().or(spec.infrastructure.parameters_ref.as_ref().map(|_| no_parameters()))
}

impl Parent {
    pub fn is_named_by(&self, from: &Source, reference: &ObjectReference) -> bool {
        reference.name == self.source.object.key().name()
            && reference.namespace.as_deref().unwrap_or(from.namespace()) == self.source.namespace()
            && reference.is(self.source.kind)
    }

    pub fn is_set(&self) -> bool {
        *self.source.kind == LISTENER_SET
    }

    pub fn shares_gateway(&self, other: &Self) -> bool {
        Rc::ptr_eq(&self.gateway, &other.gateway)
    }

    fn is_programmed(&self) -> bool {
        self.listeners.iter().any(|listener| listener.is_programmed)
    }

    fn accepted(&self, is_invalid: fn(&&ListenerState) -> bool) -> Tree {
        let invalid: Vec<&str> = self.listeners.iter().filter(is_invalid).map(|it| it.spec.name.as_str()).collect();
        if self.rejected.is_some() || invalid.is_empty() {
            return outcome("Accepted", self.rejected.as_ref());
        }
        let message = format!("invalid listeners: {}", invalid.join(", "));
        condition("Accepted", invalid.len() < self.listeners.len(), "ListenersNotValid", &message)
    }

    fn status(&self, conditions: Vec<Tree>) -> Tree {
        let listeners: Vec<Tree> = self.listeners.iter().map(|listener| listener.status(self.is_set())).collect();
        json!({"conditions": conditions, "listeners": listeners})
    }

    fn set_status(&self) -> Tree {
        let invalid = (!self.is_programmed()).then(|| Problem("ListenersNotValid", "no listener is programmed".into()));
        let programmed = outcome("Programmed", self.rejected.as_ref().or(invalid.as_ref()));
        self.status(vec![self.accepted(|listener| !listener.is_programmed), programmed])
    }

    fn gateway_status(&self, nodes: &[IpAddr], all: &[Self]) -> Tree {
        let GatewayState { dedicated, client_certificate, tls, .. } = &*self.gateway;
        let sets = all.iter().filter(|it| it.shares_gateway(self) && it.is_set() && it.is_programmed()).count();
        let addresses = dedicated.as_ref().map_or(Ok(nodes), Result::as_deref);
        let pending = match addresses {
            _ if !self.is_programmed() && sets == 0 => Some(Problem("Invalid", "no listener is programmed".into())),
            Ok([]) => Some(Problem("AddressNotAssigned", "no node is ready".into())),
            other => other.err().cloned(),
        };
        let unresolved = self.listeners.iter().find(|listener| listener.unresolved.is_some());
        let unresolved = unresolved.map(|it| Problem("ListenersNotResolved", format!("see listener {}", it.spec.name)));
        let mut conditions = vec![
            self.accepted(|listener| listener.rejection().is_some()),
            outcome("Programmed", pending.as_ref()),
            outcome("ResolvedRefs", client_certificate.as_ref().err().or(unresolved.as_ref())),
        ];
        if is_insecure(&tls.frontend.default) || tls.frontend.per_port.iter().any(|port| is_insecure(&port.tls)) {
            let message = "clients need no valid certificate";
            conditions.push(condition("InsecureFrontendValidationMode", true, "ConfigurationChanged", message));
        }
        let addresses = addresses.unwrap_or_default().iter().filter(|_| self.rejected.is_none());
        let mut status = self.status(conditions);
        status.set(
            "addresses",
            Vec::from_iter(addresses.map(|ip| json!({"type": "IPAddress", "value": ip.to_string()}))),
        );
        if sets > 0 {
            status.set("attachedListenerSets", sets);
        }
        status
    }
}
