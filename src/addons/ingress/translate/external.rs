//! Backends that Ingresses name by host: ExternalName Services and authentication URLs.

use std::sync::Arc;

use super::super::rule::{External, Protocol, Source, Upstream};
use super::super::trust::{Authorities, BackendTls};
use super::references::app_protocol;
use super::{Problem, Translator};
use skiff_object::kind::SERVICE;
use skiff_object::view::{IngressBackend, IngressPort, IngressService, IntOrPercent, Service};

impl Translator<'_> {
    pub(super) fn ingress_upstream(
        &mut self,
        source: &Source,
        to: &IngressBackend,
        protocol: Option<Protocol>,
    ) -> Result<Arc<Upstream>, Problem> {
        let Some(IngressService { name, port }) = &to.service else {
            return Err(Problem("InvalidKind", "only Services are supported as backends".into()));
        };
        self.service_or_host(source, source.namespace(), name, port, protocol)
    }

    /// The pods of a Service, or the host that an ExternalName stands for.
    pub(super) fn service_or_host(
        &mut self,
        source: &Source,
        namespace: &str,
        name: &str,
        port: &IngressPort,
        protocol: Option<Protocol>,
    ) -> Result<Arc<Upstream>, Problem> {
        let key = SERVICE.key(namespace, name);
        let service = self.inputs.services.get::<Service>(&key);
        let chart = &self.routers.state.chart;
        let is_refused = match crate::traefik::is_resource(source.kind) {
            true => chart.refuses_external_names_of_routes,
            false => chart.refuses_external_names_of_ingresses,
        };
        let is_allowed = self.out.table.settings.allows_external_names && !is_refused;
        let is_host = |service: &&Service| service.is_external_name() && is_allowed;
        let Some(service) = service.as_deref().filter(is_host) else {
            return self.upstream_of(key, service.as_deref(), port, protocol);
        };
        self.out.references.services.insert(key);
        let is_named = !port.name.is_empty();
        let listed =
            service.spec.ports.iter().find(|it| if is_named { it.name == port.name } else { it.port == port.number });
        if is_named && listed.is_none() {
            return Err(Problem("BackendNotFound", format!("Service {name} has no port {}", port.name)));
        }
        let target = listed.and_then(|it| match it.target_port {
            Some(IntOrPercent::Int(number)) => number.try_into().ok(),
            _ => Some(it.port),
        });
        let protocol = protocol.or(listed.map(app_protocol));
        self.host_upstream(
            source,
            &service.spec.external_name,
            target.unwrap_or(port.number),
            protocol,
            Authorities::Any,
        )
    }

    /// The pods of a Service if `host` is its name in cluster DNS, which nodes do not use. Otherwise the host itself.
    pub(super) fn host_upstream(
        &mut self,
        source: &Source,
        host: &str,
        port: u16,
        protocol: Option<Protocol>,
        authorities: Authorities,
    ) -> Result<Arc<Upstream>, Problem> {
        let host = host.trim_matches(['[', ']', '.']).to_ascii_lowercase();
        let short = host.strip_suffix(self.inputs.cluster_domain).and_then(|it| it.strip_suffix('.')).unwrap_or(&host);
        if let Some((name, namespace)) = short.strip_suffix(".svc").and_then(|rest| rest.rsplit_once('.')) {
            let upstream =
                self.upstream(namespace, name, &IngressPort { name: String::new(), number: port }, protocol)?;
            self.check_policies(source, &SERVICE.key(namespace, name), port, &upstream)?;
            return Ok(upstream);
        }
        Ok(Arc::new(Upstream {
            service: host.clone(),
            endpoints: Vec::new(),
            protocol: protocol.unwrap_or(Protocol::Http),
            tls: Some(BackendTls::new(&host, authorities, Vec::new(), None)),
            external: Some(External { host: (host, port), restriction: self.restriction(source) }),
            sequence: self.sequence(),
        }))
    }
}
