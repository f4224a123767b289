//! Translates API objects into a routing table, statuses and warnings.
//!
//! Objects are translated from the oldest to the newest, so the oldest wins a conflict. An invalid object affects
//! only its own routes.

pub mod addresses;
mod annotations;
mod auth;
mod backend_tls;
mod canary;
mod challenges;
mod class;
mod class_addresses;
mod directives;
mod external;
mod filters;
mod gateway;
mod guards;
pub mod host_claims;
mod hosts;
mod ingress;
mod ingress_class;
mod isolation;
mod limits;
mod listener;
mod matches;
mod memo;
mod priority_guards;
mod references;
mod reservations;
mod route;
mod routers;
mod snippets;
mod traefik;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use http::StatusCode;

pub use isolation::{Network, has_host_port};
pub use memo::Memo;

use super::expression::{Anchor, Expression};
use super::rule::{Backend, Filter, Policy, Protocol, Rule, Sequence, Source, Upstream};
use super::settings::{self, Annotations, Settings, Unused};
use super::status::shorten;
use super::table::Table;
use super::traefik::state::{State, Wishes};
use super::trust::{Bundle, Fingerprint};
use super::verdict::Verdict;
use super::{CLASS, front_service};
use skiff_client::quarantine::{self, Working};
use skiff_client::{Change, ObjectEvent, Snapshot};
use skiff_object::kind::{
    CONFIG_MAP, CUSTOM_RESOURCE_DEFINITION, ENDPOINT_SLICE, INGRESS, INGRESS_CLASS, NAMESPACE, NETWORK_POLICY, POD,
    SECRET, SERVICE,
};
use skiff_object::view::gateway::KINDS;
use skiff_object::{Key, Kind, ObjectRef, Revision, Tree};

pub const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";
/// Different warnings for one object.
const WARNINGS_MAX: usize = 32;

#[derive(Clone, Copy)]
pub struct Inputs<'a> {
    /// Has the [`route_kinds`].
    pub routes: &'a Snapshot,
    /// Has Services and EndpointSlices.
    pub services: &'a Snapshot,
    /// Finds Secrets and ConfigMaps.
    pub secrets: &'a dyn Fn(&Key) -> Option<ObjectRef>,
    pub cluster_domain: &'a str,
    pub network: Network<'a>,
    /// The addresses to publish. `None` skips statuses and warnings, which nodes do not need.
    pub addresses: Option<&'a [IpAddr]>,
    /// Begins the work on an Ingress, a Gateway or a route. `None` skips it, which closes its hosts.
    pub enter: &'a dyn Fn(&ObjectRef) -> Option<Working>,
}

#[derive(Default)]
pub struct Translation {
    pub table: Table,
    pub statuses: Vec<(Source, Tree)>,
    pub warnings: Vec<ObjectEvent>,
    pub verdicts: HashMap<Key, Verdict>,
    pub references: References,
    /// The Services that reserve addresses for Gateways and IngressClasses.
    pub services: BTreeMap<Key, Tree>,
    /// Its address applies only in a cluster without skiff's own load balancer.
    pub front_service: Option<front_service::Wanted>,
    /// The addresses of each IngressClass that has its own.
    pub published: Vec<Vec<IpAddr>>,
}

/// The objects that routes refer to and may use, whether they exist or not.
#[derive(Default)]
pub struct References {
    /// Includes ConfigMaps.
    pub secrets: BTreeSet<Key>,
    pub services: HashSet<Key>,
    pub has_namespaces: bool,
    /// Whether a backend depends on NetworkPolicies.
    pub has_policies: bool,
    /// Whether one depends on all Services, and on the host ports of the node's pods.
    pub has_closed_addresses: bool,
    /// The keys of the objects that were skipped.
    pub skipped: BTreeSet<String>,
}

/// Reason and message of a false condition or a warning.
#[derive(Clone, Debug)]
pub struct Problem(pub &'static str, pub String);

struct Translator<'a> {
    inputs: Inputs<'a>,
    out: Translation,
    memo: &'a mut Memo,
    upstreams: HashMap<(Key, u16, Protocol), Arc<Upstream>>,
    /// Those that no main Ingress has taken yet.
    canaries: canary::Canaries,
    tls_policies: backend_tls::Policies,
    /// CA certificates, by the ConfigMaps and Secrets that they come from.
    bundles: HashMap<Vec<Key>, Arc<Bundle>>,
    /// The oldest Gateway route with each match. Only for warnings.
    match_owners: HashMap<Fingerprint, Source>,
    /// The regular expressions that each namespace has paid for.
    expressions: HashMap<(String, String, Anchor), Result<Arc<Expression>, String>>,
    /// Why all Ingresses of a namespace are closed for a host.
    closed_hosts: HashMap<(String, String), Arc<str>>,
    /// By namespace and host.
    host_snippets: BTreeMap<(String, String), snippets::HostSnippet>,
    hosts: hosts::Hosts,
    classes: class_addresses::Classes,
    routers: routers::Routers,
    isolation: isolation::Isolation,
    usage: limits::Usage,
    /// The messages of the warnings for each object.
    warned: HashMap<Key, HashSet<String>>,
}

/// For [`Inputs::enter`] in a server or an agent.
pub fn unless_quarantined(object: &ObjectRef) -> Option<Working> {
    quarantine::enter("ingress", object)
}

pub fn route_kinds() -> Vec<&'static Kind> {
    [&INGRESS, &INGRESS_CLASS, &NAMESPACE].into_iter().chain(KINDS).chain(crate::traefik::KINDS).collect()
}

/// Whether every defined Gateway API resource has been listed.
pub fn has_gateway_api(snap: &Snapshot) -> bool {
    has_listed(snap, &KINDS)
}

/// Returns whether each of these custom resources has been listed, or has no definition in `snap`.
pub(crate) fn has_listed(snap: &Snapshot, kinds: &[&Kind]) -> bool {
    kinds.iter().map(|kind| kind.resource()).all(|resource| {
        snap.object(&CUSTOM_RESOURCE_DEFINITION.key("", resource.as_str())).is_none()
            || snap.has_reached(&resource, Revision(1))
    })
}

pub fn translate(inputs: Inputs<'_>, memo: &mut Memo) -> Translation {
    let mut translator = Translator {
        inputs,
        out: Translation::default(),
        memo,
        upstreams: HashMap::new(),
        canaries: canary::Canaries::new(),
        tls_policies: backend_tls::Policies::default(),
        bundles: HashMap::new(),
        match_owners: HashMap::new(),
        expressions: HashMap::new(),
        closed_hosts: HashMap::new(),
        host_snippets: BTreeMap::new(),
        hosts: hosts::Hosts::default(),
        classes: class_addresses::Classes::default(),
        routers: routers::Routers::new(State::of(inputs.routes)),
        isolation: isolation::Isolation::default(),
        usage: limits::Usage::default(),
        warned: HashMap::new(),
    };
    translator.settings();
    translator.read_class_addresses();
    translator.read_default_tls_options();

    // Ingresses and routers decide the protocol of their ports, and Gateways which hosts are left for them.
    let ingresses = translator.served_ingresses();
    translator.open_routers();
    let mut namespaces = HashSet::new();
    let users = ingresses.sources().chain(translator.routers.sources());
    let users: Vec<Source> = users.filter(|source| namespaces.insert(source.namespace())).cloned().collect();
    translator.gateways(&Vec::from_iter(&users));
    translator.ingresses(ingresses);
    translator.read_default_tls_store();
    translator.reserve_class_addresses();

    translator.report_taken_ports();
    translator.open_websecure();
    translator.challenges();
    translator.out.table.sort_routes();
    translator.memo.sweep();
    translator.out
}

impl Problem {
    /// A setting that is ignored leaves its routes working, unless it closes them. Any other warning counts.
    fn is_fault(&self) -> bool {
        let is_ignored = ["UnsupportedAnnotation", "InvalidAnnotation", "IgnoredDirective"].contains(&self.0);
        !is_ignored || self.1.contains(guards::CONSEQUENCE)
    }
}

impl References {
    /// Whether a change can alter the translation.
    pub(crate) fn is_affected_by(&self, (key, change): &(Key, Change)) -> bool {
        let is_used = |name| self.services.contains(&SERVICE.key(key.namespace(), name));
        match key.resource() {
            resource if SECRET.is(resource) || CONFIG_MAP.is(resource) => self.secrets.contains(key),
            resource if SERVICE.is(resource) => self.has_closed_addresses || self.services.contains(key),
            resource if NETWORK_POLICY.is(resource) => self.has_policies,
            resource if POD.is(resource) => change.states().any(isolation::has_host_port),
            resource if NAMESPACE.is(resource) => self.has_namespaces,
            resource if ENDPOINT_SLICE.is(resource) => {
                change.states().filter_map(|slice| slice.meta().label(SERVICE_NAME_LABEL)).any(is_used)
            }
            _ => true,
        }
    }
}

impl Translator<'_> {
    fn settings(&mut self) {
        let Some(class) = self.inputs.routes.object(&INGRESS_CLASS.key("", CLASS)) else { return };
        let mut annotations = Annotations::new(&class.meta().annotations, settings::PREFIX);
        self.out.table.settings = Settings::read(&mut annotations, &self.routers.state.chart);
        // The leader follows these, and here they are only checked.
        Wishes::read(&mut annotations);
        for Unused { reason, message, .. } in annotations.unused() {
            self.warn(&Source { kind: &INGRESS_CLASS, object: class.clone() }, Problem(reason, message));
        }
    }

    fn enter(&mut self, source: &Source) -> Option<Working> {
        let working = (self.inputs.enter)(&source.object);
        if working.is_none() {
            self.out.references.skipped.insert(source.object.key().as_str().to_owned());
        }
        working
    }

    fn oldest_first(&self, kinds: &[&'static Kind]) -> Vec<Source> {
        let mut sources = Vec::new();
        for kind in kinds {
            let prefix = kind.resource().prefix();
            sources.extend(self.inputs.routes.range(&prefix).map(|object| Source { kind, object: object.clone() }));
        }
        sources.retain(|source| !crate::traefik::is_superseded(self.inputs.routes, source));
        sources.sort_by_key(|source| source.object.meta().creation_timestamp);
        sources
    }

    fn warn(&mut self, source: &Source, problem: Problem) {
        if problem.is_fault() {
            self.add_fault(source, &problem);
        }
        self.remark(source, problem);
    }

    fn add_fault(&mut self, source: &Source, Problem(reason, message): &Problem) {
        if let Some(verdict) = self.verdict(source).filter(|verdict| verdict.faults.len() < WARNINGS_MAX) {
            verdict.faults.push((reason, shorten(message).to_owned()));
        }
    }

    /// `None` on a node, which needs no verdicts.
    fn verdict(&mut self, source: &Source) -> Option<&mut Verdict> {
        self.inputs.addresses.map(|_| self.out.verdicts.entry(source.object.key().clone()).or_default())
    }

    /// A warning about something that costs no request.
    fn remark(&mut self, source: &Source, Problem(reason, message): Problem) {
        if self.inputs.addresses.is_none() {
            return;
        }
        let messages = self.warned.entry(source.object.key().clone()).or_default();
        let message = shorten(&message);
        if messages.len() < WARNINGS_MAX && messages.insert(message.to_owned()) {
            self.out.warnings.push(source.warning(reason, message));
        }
    }

    fn status(&mut self, source: &Source, status: impl FnOnce(&[IpAddr]) -> Tree) {
        if let Some(addresses) = self.inputs.addresses {
            let own = self.addresses_of(source);
            self.out.statuses.push((source.clone(), status(own.as_deref().unwrap_or(addresses))));
        }
    }

    fn rule(&self, source: &Source, filters: Vec<Filter>, backends: Vec<Backend>, policy: Policy) -> Arc<Rule> {
        let (sequence, successes) = (self.sequence(), OnceLock::new());
        Arc::new(Rule {
            source: source.clone(),
            frontend: self.frontend_of(source),
            filters,
            backends,
            policy,
            sequence,
            successes,
            has_served: false.into(),
        })
    }

    /// A rule that answers every request with `status`.
    fn closed_rule(&self, source: &Source, status: StatusCode) -> Arc<Rule> {
        self.rule(source, vec![Filter::Respond(status)], Vec::new(), Policy::default())
    }

    /// Each table starts counting elsewhere, or frequent changes would favor the first backend.
    fn sequence(&self) -> Sequence {
        Sequence::starting_at(self.memo.generation)
    }
}
