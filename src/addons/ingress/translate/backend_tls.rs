//! Translates BackendTLSPolicies. A backend whose policy is invalid gets no requests.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::super::CONTROLLER;
use super::super::rule::{Protocol, Source, Upstream};
use super::super::status::outcome;
use super::super::trust::{Authorities, BackendTls};
use super::gateway::GatewayState;
use super::{Problem, Translator};
use skiff_object::kind::SERVICE;
use skiff_object::tree::json;
use skiff_object::view::Service;
use skiff_object::view::gateway::{BACKEND_TLS_POLICY, BackendTlsPolicy, GATEWAY, TlsValidation};
use skiff_object::{Key, Tree};

/// The limit of Gateway API.
const ANCESTORS_MAX: usize = 16;

#[derive(Default)]
pub struct Policies {
    states: Vec<PolicyState>,
    /// Indexes of `states`, the oldest first, by Service and the name of a port or for all ports.
    by_target: HashMap<(Key, Option<String>), Vec<usize>>,
    /// The results so far, by Gateway, Service, port and protocol.
    upstreams: HashMap<(Key, Key, u16, Protocol), Option<Arc<Upstream>>>,
}

struct PolicyState {
    source: Source,
    /// The Gateways with routes to a target.
    ancestors: BTreeSet<Key>,
    rejected: Option<Problem>,
    unresolved: Option<Problem>,
}

impl Translator<'_> {
    pub(super) fn read_tls_policies(&mut self) {
        for source in self.oldest_first(&[&BACKEND_TLS_POLICY]) {
            let spec = &source.object.view::<BackendTlsPolicy>().spec;
            let services = spec.target_refs.iter().filter(|target| target.is(&SERVICE));
            let Policies { states, by_target, .. } = &mut self.tls_policies;

            let mut older: Option<&PolicyState> = None;
            for service in services {
                let target = (SERVICE.key(source.namespace(), &service.name), service.section_name.clone());
                let policies = by_target.entry(target).or_default();
                older = older.or(policies.first().and_then(|index| states.get(*index)));
                policies.push(states.len());
            }

            let rejected = older.map(|older| Problem("Conflicted", format!("{} has the same target", older.source)));
            states.push(PolicyState { source, ancestors: BTreeSet::new(), rejected, unresolved: None });
        }
    }

    /// `upstream` with the policy of its Service port, if there is one. `None` if that cannot be applied.
    pub(super) fn with_tls_policy(
        &mut self,
        gateway: &GatewayState,
        service: &Key,
        port: u16,
        upstream: Arc<Upstream>,
    ) -> Option<Arc<Upstream>> {
        let id = (gateway.source.object.key().clone(), service.clone(), port, upstream.protocol);
        if let Some(known) = self.tls_policies.upstreams.get(&id) {
            return known.clone();
        }
        let result = match self.tls_policy(gateway, service, port) {
            Some(index) => self.apply_tls_policy(gateway, index, &upstream),
            None => Some(upstream),
        };
        self.tls_policies.upstreams.insert(id, result.clone());
        result
    }

    fn apply_tls_policy(&mut self, gateway: &GatewayState, index: usize, upstream: &Upstream) -> Option<Arc<Upstream>> {
        let source = self.tls_policies.states[index].source.clone();
        let (validation, mut unresolved) = (&source.object.view::<BackendTlsPolicy>().spec.validation, None);
        let authorities = self.policy_authorities(&source, validation, &mut unresolved);
        let policy = &mut self.tls_policies.states[index];
        policy.unresolved = unresolved;
        let authorities = authorities.map_err(|problem| policy.rejected = Some(problem)).ok()?;
        let names =
            validation.subject_alt_names.iter().map(|it| if it.uri.is_empty() { &it.hostname } else { &it.uri });
        let client = gateway.client_certificate.clone().ok()?;
        Some(Arc::new(Upstream {
            service: upstream.service.clone(),
            endpoints: upstream.endpoints.clone(),
            external: None,
            protocol: if upstream.protocol == Protocol::H2c { Protocol::H2 } else { Protocol::Https },
            tls: Some(BackendTls::new(&validation.hostname, authorities, names.cloned().collect(), client)),
            sequence: self.sequence(),
        }))
    }

    pub(super) fn report_tls_policies(&mut self) {
        for policy in std::mem::take(&mut self.tls_policies.states) {
            let stored = &policy.source.object.view::<BackendTlsPolicy>().status.parents;
            let foreign = stored.iter().filter(|ancestor| ancestor.controller_name != CONTROLLER).count();
            if !policy.ancestors.is_empty() || foreign < stored.len() {
                let own = policy.ancestors.iter().take(ANCESTORS_MAX.saturating_sub(foreign));
                self.status(&policy.source, |_| json!({"ancestors": Vec::from_iter(own.map(|it| policy.status(it)))}));
            }
        }
    }

    /// The index of the oldest policy for the port, or else for the whole Service. Records the Gateway as an ancestor.
    fn tls_policy(&mut self, gateway: &GatewayState, service: &Key, port: u16) -> Option<usize> {
        let view = self.inputs.services.get::<Service>(service)?;
        let port = view.spec.ports.iter().find(|it| it.port == port && it.protocol == "TCP")?;
        let mut chosen = None;
        for target in [Some(port.name.clone()), None].map(|section| (service.clone(), section)) {
            for index in self.tls_policies.by_target.get(&target).into_iter().flatten() {
                self.tls_policies.states[*index].ancestors.insert(gateway.source.object.key().clone());
                chosen.get_or_insert(*index);
            }
        }
        chosen
    }

    fn policy_authorities(
        &mut self,
        source: &Source,
        validation: &TlsValidation,
        unresolved: &mut Option<Problem>,
    ) -> Result<Authorities, Problem> {
        match (validation.well_known_ca_certificates.as_str(), &validation.ca_certificate_refs[..]) {
            ("", references) => self.authorities(source, references, unresolved).map(Authorities::Listed),
            ("System", []) => Ok(Authorities::System),
            _ => Err(Problem("Invalid", "use either caCertificateRefs or wellKnownCACertificates: System".into())),
        }
    }
}

impl PolicyState {
    fn status(&self, gateway: &Key) -> Tree {
        let (namespace, name) = (gateway.namespace(), gateway.name());
        json!({
            "ancestorRef": {"group": GATEWAY.group, "kind": GATEWAY.kind, "namespace": namespace, "name": name},
            "controllerName": CONTROLLER,
            "conditions": [outcome("Accepted", self.rejected.as_ref()), outcome("ResolvedRefs", self.unresolved.as_ref())],
        })
    }
}
