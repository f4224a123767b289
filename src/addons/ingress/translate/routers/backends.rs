//! The Services of routers, and the ServersTransports that say how to reach them.

use std::sync::Arc;

use http::StatusCode;
use http::header::HOST;

use super::fields::{Field, Read};
use super::references::within;
use crate::rule::{Backend, Filter, HeaderEdit, Policy, Protocol, Source, Upstream};
use crate::traefik::SERVERS_TRANSPORT;
use crate::traefik::middleware::{Headers, Middleware};
use crate::translate::annotations::{AFFINITY_COOKIE, cookie_name};
use crate::translate::limits::Limit;
use crate::translate::{Problem, Translator, traefik};
use crate::trust::{Authorities, BackendTls};
use skiff_object::kind::{CONFIG_MAP, SECRET, SERVICE};
use skiff_object::view::{IngressPort, Service};

/// The first fields have their effect. The others choose among ways to the same pods.
const SERVICE_FIELDS: [&str; 15] = [
    "kind",
    "name",
    "namespace",
    "passHostHeader",
    "port",
    "scheme",
    "serversTransport",
    "sticky",
    "weight",
    "healthCheck",
    "nativeLB",
    "nodePortLB",
    "passiveHealthCheck",
    "responseForwarding",
    "strategy",
];
const TRANSPORT_FIELDS: [&str; 8] = [
    "certificatesSecrets",
    "forwardingTimeouts",
    "insecureSkipVerify",
    "rootCAs",
    "rootCAsSecrets",
    "serverName",
    "disableHTTP2",
    "maxIdleConnsPerHost",
];
const TRANSPORT_BYTES_PER_ROUTE: usize = 4 << 10;

impl Translator<'_> {
    /// With `redirects`, a missing Service is no fault, since routes that redirect often name any.
    pub(super) fn router_backends(
        &mut self,
        source: &Source,
        services: &Field<'_>,
        redirects: bool,
        policy: &mut Policy,
    ) -> Read<Vec<Backend>> {
        let failing = |weight, status| Backend { weight, filters: Vec::new(), upstream: Err(status) };
        if redirects && let Some(verdict) = self.verdict(source) {
            verdict.answers_itself = true;
        }

        let mut backends = Vec::new();
        for service in services.items()? {
            service.allow(&SERVICE_FIELDS)?;
            let weight = service.at("weight").number()?.unwrap_or(1);

            backends.push(match (service.at("kind").text()?, service.at("name").required_text()?) {
                (_, "noop@internal") => failing(weight, StatusCode::IM_A_TEAPOT),
                (_, name) if name.ends_with("@internal") => {
                    let message =
                        format!("{name:.100} is a part of Traefik itself; `skiff ui` opens skiff's dashboard");
                    self.remark(source, Problem("NotServed", message));
                    failing(weight, StatusCode::NOT_FOUND)
                }
                ("" | "Service", _) => match self.router_backend(source, &service, policy) {
                    Ok(backend) => Backend { weight, ..backend },
                    Err(problem) if problem.0 == "BackendNotFound" => {
                        if redirects {
                            self.remark(source, problem)
                        } else {
                            self.warn(source, problem)
                        }
                        failing(weight, StatusCode::SERVICE_UNAVAILABLE)
                    }
                    Err(problem) => return Err(problem),
                },
                _ => return Err(service.at("kind").unsupported()),
            });
        }

        if backends.is_empty() {
            backends.push(failing(1, StatusCode::SERVICE_UNAVAILABLE));
        }
        Ok(backends)
    }

    fn router_backend(&mut self, source: &Source, service: &Field<'_>, policy: &mut Policy) -> Read<Backend> {
        let upstream = self.http_upstream(source, service, policy)?;

        if let Some(cookie) = service.at("sticky").at("cookie").given() {
            let name = Some(cookie.at("name").text()?).filter(|name| !name.is_empty()).unwrap_or(AFFINITY_COOKIE);
            policy.affinity_cookie = Some(cookie_name(name).map_err(|expected| cookie.at("name").invalid(expected))?);
        }

        // As a middleware, it follows those that read the client's host.
        let mut filters = Vec::new();
        if !service.at("passHostHeader").flag_or(true)?
            && let Some(Ok(host)) = own_authority(&upstream).map(TryInto::try_into)
        {
            let headers = Headers { request: vec![HeaderEdit::Set(HOST, host)], ..Headers::default() };
            filters.push(Filter::Middleware(Arc::new(Middleware::Headers(headers))));
        }
        Ok(Backend { weight: 1, filters, upstream: Ok(upstream) })
    }

    pub(super) fn http_upstream(
        &mut self,
        source: &Source,
        service: &Field<'_>,
        policy: &mut Policy,
    ) -> Read<Arc<Upstream>> {
        let scheme = service.at("scheme");
        let protocol = Some(scheme.text()?).filter(|text| !text.is_empty()).map(traefik::scheme).transpose();
        let upstream =
            self.service_upstream(source, service, protocol.map_err(|expected| scheme.invalid(expected))?)?;

        match service.at("serversTransport").text()? {
            "" | "default@internal" => Ok(self.verifying(upstream)),
            name => self.with_transport(source, name, &upstream, policy),
        }
    }

    /// Without `protocol`, the port decides as in Traefik.
    pub(super) fn service_upstream(
        &mut self,
        source: &Source,
        service: &Field<'_>,
        protocol: Option<Protocol>,
    ) -> Read<Arc<Upstream>> {
        let namespace = service.at("namespace");
        let namespace = self.target_namespace(source, &namespace)?;
        let name = service.at("name").required_text()?;
        if name.contains(['/', '@']) {
            return Err(service.at("name").invalid("the name of a Service"));
        }
        let port = match service.at("port").text_or_number()? {
            text if text.is_empty() => return Err(Problem("BackendNotFound", service.at("port").invalid("given").1)),
            text => text
                .parse()
                .map_or(IngressPort { name: text, number: 0 }, |number| IngressPort { name: String::new(), number }),
        };

        let key = SERVICE.key(namespace, name);
        let stored = self.inputs.services.get::<Service>(&key);
        let implies_tls = stored.as_ref().is_some_and(|stored| traefik::is_tls_port(stored, &port));
        let upstream =
            self.service_or_host(source, namespace, name, &port, protocol.or(implies_tls.then_some(Protocol::Https)))?;

        // The administrator has allowed the reference, and a NetworkPolicy still keeps other tenants out.
        let stored = stored.filter(|stored| !stored.is_external_name());
        let number = stored.and_then(|it| {
            it.spec
                .ports
                .iter()
                .find(|it| it.port == port.number || (it.name == port.name && port.number == 0))
                .map(|it| it.port)
        });
        number.map_or(Ok(()), |number| self.check_policies(source, &key, number, &upstream))?;
        Ok(upstream)
    }

    /// Traefik verifies a host outside the cluster. It cannot verify a pod without a ServersTransport.
    fn verifying(&mut self, upstream: Arc<Upstream>) -> Arc<Upstream> {
        match upstream.external.as_ref().filter(|_| !self.routers.state.chart.skips_verification) {
            Some(external) => {
                self.with_tls(&upstream, BackendTls::new(&external.host.0, Authorities::System, Vec::new(), None))
            }
            None => upstream,
        }
    }

    pub fn with_transport(
        &mut self,
        source: &Source,
        name: &str,
        upstream: &Arc<Upstream>,
        policy: &mut Policy,
    ) -> Read<Arc<Upstream>> {
        let transport = self.named(source, &SERVERS_TRANSPORT, name)?;
        // It is read for each backend, so a large one counts as several routes.
        self.usage.reserve(source, Limit::Routes, transport.object.bytes().len() / TRANSPORT_BYTES_PER_ROUTE)?;
        let is_trusted = transport.namespace() == source.namespace() || self.crosses_namespaces();
        self.apply_transport(&transport, is_trusted, upstream, policy).map_err(within(&transport))
    }

    fn apply_transport(
        &mut self,
        transport: &Source,
        is_trusted: bool,
        upstream: &Arc<Upstream>,
        policy: &mut Policy,
    ) -> Read<Arc<Upstream>> {
        let tree = transport.object.tree();
        let spec = Field::spec(&tree);
        spec.allow(&TRANSPORT_FIELDS)?;

        let timeouts = spec.at("forwardingTimeouts");
        policy.connect_timeout = timeouts.at("dialTimeout").duration()?.unwrap_or(policy.connect_timeout);
        // The limit also applies to pauses in a response, so it is only raised.
        policy.idle_timeout =
            timeouts.at("responseHeaderTimeout").duration()?.unwrap_or_default().max(policy.idle_timeout);
        if !matches!(upstream.protocol, Protocol::Https | Protocol::H2) {
            return Ok(upstream.clone());
        }

        let client = match spec.at("certificatesSecrets").texts()?.first() {
            Some(_) if !is_trusted => return Err(super::references::not_permitted("its client certificate")),
            Some(secret) => Some(self.certificate(transport.namespace(), secret)?.served),
            None => None,
        };
        let mut listed = Vec::from_iter(spec.at("rootCAsSecrets").texts()?.into_iter().map(|name| (&SECRET, name)));
        for item in spec.at("rootCAs").items()? {
            let named = [(&SECRET, item.at("secret").text()?), (&CONFIG_MAP, item.at("configMap").text()?)];
            listed.extend(named.into_iter().filter(|(_, name)| !name.is_empty()));
        }
        let authorities = match listed.is_empty() {
            _ if spec.at("insecureSkipVerify").flag()? => Authorities::Any,
            true => Authorities::System,
            false => Authorities::Listed(self.named_authorities(transport, &listed)?),
        };

        let own_name = upstream.external.as_ref().map_or(&upstream.service, |external| &external.host.0);
        let name = Some(spec.at("serverName").text()?).filter(|name| !name.is_empty()).unwrap_or(own_name);
        Ok(self.with_tls(upstream, BackendTls::new(name, authorities, Vec::new(), client)))
    }

    pub(super) fn with_tls(&self, upstream: &Upstream, tls: Arc<BackendTls>) -> Arc<Upstream> {
        Arc::new(Upstream {
            service: upstream.service.clone(),
            endpoints: upstream.endpoints.clone(),
            external: upstream.external.clone(),
            protocol: upstream.protocol,
            tls: Some(tls),
            sequence: self.sequence(),
        })
    }
}

/// Returns what Traefik would have in the URL of the backend.
fn own_authority(upstream: &Upstream) -> Option<String> {
    match &upstream.external {
        Some(external) => Some(format!("{}:{}", external.host.0, external.host.1)),
        None => upstream.endpoints.first().map(ToString::to_string),
    }
}
