//! Translates the listeners of Gateways and ListenerSets.
//!
//! Where Gateways share the addresses of the nodes, their listeners with the same port and host name are merged if they
//! agree on protocol and certificates.

use std::sync::Arc;

use super::super::reservation::ListenerAccess;
use super::super::rule::Source;
use super::super::status::{condition, outcome};
use super::super::table::{self, PortProtocol};
use super::super::trust::ClientValidation;
use super::gateway::{GatewayState, Parent};
use super::references::Certificate;
use super::{Problem, Translator};
use skiff_object::kind::SECRET;
use skiff_object::tree::json;
use skiff_object::view::gateway::{GROUP, GRPC_ROUTE, HTTP_ROUTE, Listener, TCP_ROUTE, TLS_ROUTE, TlsConfig};
use skiff_object::{Kind, Tree};

/// The supported protocols, with their kinds of routes.
static PROTOCOLS: [(&str, PortProtocol, &[&Kind]); 4] = [
    ("HTTP", PortProtocol::Http, &[&HTTP_ROUTE, &GRPC_ROUTE]),
    ("HTTPS", PortProtocol::Tls, &[&HTTP_ROUTE, &GRPC_ROUTE]),
    ("TLS", PortProtocol::Tls, &[&TLS_ROUTE]),
    ("TCP", PortProtocol::Tcp, &[&TCP_ROUTE]),
];

#[derive(Default)]
pub struct ListenerState {
    pub spec: Listener,
    pub kinds: Vec<&'static Kind>,
    pub attached_routes: usize,
    /// Whether the listener is in the table.
    pub is_programmed: bool,
    pub certificate_names: Arc<[String]>,
    /// `None` unless the listener shares its port with Ingresses.
    pub access: Option<Arc<ListenerAccess>>,
    rejected: Option<Problem>,
    conflict: Option<Problem>,
    pub unresolved: Option<Problem>,
}

pub fn is_insecure(config: &TlsConfig) -> bool {
    config.validation.as_ref().is_some_and(|validation| validation.mode == "AllowInsecureFallback")
}

impl Translator<'_> {
    pub(super) fn add_listeners(&mut self, parent: &mut Parent, specs: &[Listener], older: &[Parent]) {
        for spec in specs {
            let mut state = ListenerState { spec: spec.clone(), ..ListenerState::default() };
            if let Some(protocol) = state.read_protocol().filter(|_| parent.rejected.is_none())
                && let Some(listener) = self.resolve_listener(parent, &mut state, protocol)
            {
                state.conflict = self.program(parent, older, &state.spec, protocol, listener).err();
                state.is_programmed = state.conflict.is_none();
            }
            parent.listeners.push(state);
        }
    }

    /// Loads the certificates, or records why that fails.
    fn resolve_listener(
        &mut self,
        parent: &Parent,
        state: &mut ListenerState,
        protocol: PortProtocol,
    ) -> Option<table::Listener> {
        let is_stream = !state.spec.protocol.starts_with("HTTP");
        let mut listener = table::Listener { is_stream, ..Default::default() };
        if protocol != PortProtocol::Tls || (is_stream && state.spec.tls.mode == "Passthrough") {
            return Some(listener);
        }
        let certificate = self.listener_certificate(&parent.source, &state.spec);
        let certificate = certificate.map_err(|problem| state.unresolved = Some(problem)).ok()?;
        listener.certificate = Some(certificate.served);
        state.certificate_names = certificate.names;
        if !is_stream {
            let validation = self.client_validation(&parent.gateway, state);
            listener.validation = validation.map_err(|problem| state.rejected = Some(problem)).ok()?;
        }
        Some(listener)
    }

    fn listener_certificate(&mut self, source: &Source, spec: &Listener) -> Result<Certificate, Problem> {
        let secret = spec.tls.certificate_refs.first().filter(|reference| reference.is(&SECRET));
        let secret = secret.ok_or(Problem("InvalidCertificateRef", "tls.certificateRefs must name a Secret".into()))?;
        let certificate = self.certificate(self.permit(source, &SECRET, secret)?, &secret.name)?;
        self.check_certificate(source, &secret.name, &certificate, &spec.hostname);
        if spec.tls.certificate_refs.len() > 1 {
            self.warn(
                source,
                Problem("UnsupportedValue", format!("listener {} uses only its first certificate", spec.name)),
            );
        }
        Ok(certificate)
    }

    fn client_validation(
        &mut self,
        gateway: &GatewayState,
        state: &mut ListenerState,
    ) -> Result<Option<Arc<ClientValidation>>, Problem> {
        let frontend = &gateway.tls.frontend;
        let config =
            frontend.per_port.iter().find(|it| it.port == state.spec.port).map_or(&frontend.default, |it| &it.tls);
        let Some(validation) = &config.validation else { return Ok(None) };
        let bundle = self.authorities(&gateway.source, &validation.ca_certificate_refs, &mut state.unresolved)?;
        Ok(Some(ClientValidation::new(bundle, is_insecure(config))))
    }

    fn program(
        &mut self,
        parent: &Parent,
        older: &[Parent],
        spec: &Listener,
        protocol: PortProtocol,
        new: table::Listener,
    ) -> Result<(), Problem> {
        let key = (spec.port, parent.gateway.frontend);
        let Some(port) = self.out.table.open(key, protocol, &parent.source) else {
            let owner = &self.out.table.ports[&key].source;
            return Err(Problem("ProtocolConflict", format!("{owner} uses port {} with another protocol", spec.port)));
        };
        let mut siblings =
            older.iter().filter(|it| it.shares_gateway(parent)).chain([parent]).flat_map(|it| &it.listeners);
        if siblings.any(|it| it.is_programmed && it.spec.port == spec.port && it.spec.hostname == spec.hostname) {
            return Err(Problem("HostnameConflict", "the Gateway already has this port and host name".into()));
        }
        let identity = |it: &table::Listener| {
            (it.is_stream, it.certificate.as_ref().map(Arc::as_ptr), it.validation.as_ref().map(|it| it.id))
        };
        if identity(&new) != identity(port.listeners.get_or_insert(&spec.hostname, || new)) {
            let message = "an older listener has this port and host name, with another protocol or certificate";
            return Err(Problem("HostnameConflict", message.into()));
        }
        Ok(())
    }
}

impl ListenerState {
    pub fn rejection(&self) -> Option<&Problem> {
        self.rejected.as_ref().or(self.conflict.as_ref())
    }

    /// Sets the kinds of routes. `None` if the protocol is not supported.
    fn read_protocol(&mut self) -> Option<PortProtocol> {
        let (name, wanted) = (&self.spec.protocol, &self.spec.allowed_routes.kinds);
        let Some((_, protocol, kinds)) = PROTOCOLS.iter().find(|(known, ..)| known == name) else {
            self.rejected = Some(Problem("UnsupportedProtocol", format!("{name} is not HTTP, HTTPS, TLS or TCP")));
            return None;
        };
        self.kinds.extend(kinds.iter().filter(|kind| wanted.is_empty() || wanted.iter().any(|it| it.is(kind))));
        if let Some(other) = wanted.iter().find(|it| !kinds.iter().any(|kind| it.is(kind))) {
            let message = format!("{name} listeners do not support {}", other.kind.as_deref().unwrap_or_default());
            self.unresolved = Some(Problem("InvalidRouteKinds", message));
        }
        if *protocol == PortProtocol::Tcp {
            self.spec.hostname.clear();
        }
        Some(*protocol)
    }

    pub fn status(&self, is_in_set: bool) -> Tree {
        let cause = self.rejection().or(self.unresolved.as_ref()).map_or("its parent is not accepted", |it| &it.1);
        let invalid = (!self.is_programmed).then(|| Problem("Invalid", cause.into()));
        let conflicted = match &self.conflict {
            Some(Problem(reason, message)) => condition("Conflicted", true, reason, message),
            None => condition("Conflicted", false, "NoConflicts", ""),
        };
        json!({
            "name": self.spec.name,
            "attachedRoutes": self.attached_routes,
            "supportedKinds": self.kinds.iter().map(|it| json!({"group": GROUP, "kind": it.kind})).collect::<Vec<_>>(),
            "conditions": [
                outcome("Accepted", self.rejection()),
                outcome("ResolvedRefs", self.unresolved.as_ref()),
                outcome("Programmed", self.conflict.as_ref().filter(|_| is_in_set).or(invalid.as_ref())),
                conflicted,
            ],
        })
    }
}
