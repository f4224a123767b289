//! Translates Traefik's custom resources. A router is one rule of an IngressRoute or an IngressRouteTCP.
//!
//! What is not understood closes the routers that depend on it, because it may be a guard.

mod auth;
mod backends;
pub mod certificates;
mod entry_points;
mod fields;
mod headers;
mod http;
mod middlewares;
mod references;
mod rules;
mod tcp;
mod tls;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use self::entry_points::Served;
use self::middlewares::Chain;
use super::ingress::Claims;
use super::{Problem, Translator};
use crate::CONTROLLER;
use crate::rule::Source;
use crate::table::Frontend;
use crate::traefik::state::{State, how_to_agree};
use crate::traefik::{self, Family, INGRESS_ROUTE, INGRESS_ROUTE_TCP, INGRESS_ROUTE_UDP};
use crate::trust::TlsOptions;
use skiff_client::Snapshot;
use skiff_object::kind::{INGRESS, INGRESS_CLASS};
use skiff_object::view::IngressClass;
use skiff_object::{Key, ObjectRef, TreePath};

const CLOSED: &str = "its requests get status 503";

/// What the translation has learnt of Traefik's objects.
#[derive(Default)]
pub struct Routers {
    pub state: Arc<State>,
    http: Vec<Served>,
    tcp: Vec<Served>,
    /// Traefik may have served these routes, and skiff does not.
    held: Vec<Source>,
    /// For each set of addresses, this is a route for HTTP that was written for Traefik.
    first_routes: BTreeMap<Frontend, Source>,
    /// A Middleware is translated once, however many routes use it.
    chains: HashMap<Key, Result<Chain, Problem>>,
    /// Whether the limit of nesting is reached depends on the depth at which a Middleware is used.
    over_limits: HashMap<(Key, usize), Problem>,
    /// The namespace of each host's oldest route. It is filled at its first use.
    host_owners: Option<HashMap<String, String>>,
    tls_options: HashMap<Key, Result<Arc<TlsOptions>, Problem>>,
}

/// Who serves a route.
enum Owner {
    /// The value is the name of one of skiff's IngressClasses.
    Skiff(String),
    /// Traefik may have served the route, so its guards still cover the requests that it would have got.
    Held(String),
    Nobody(String),
    Other,
}

impl Routers {
    pub fn new(state: State) -> Self {
        Self { state: Arc::new(state), ..Self::default() }
    }

    pub fn sources(&self) -> impl Iterator<Item = &Source> {
        self.http.iter().chain(&self.tcp).map(|served| &served.source)
    }
}

impl Translator<'_> {
    /// Finds the routes that skiff serves, and opens their ports.
    pub fn open_routers(&mut self) {
        self.routers.http = self.served_routes(&INGRESS_ROUTE, Self::open_for_http);
        self.routers.tcp = self.served_routes(&INGRESS_ROUTE_TCP, Self::open_for_tcp);

        for source in self.oldest_first(&INGRESS_ROUTE_UDP.each_ref()) {
            if !matches!(owner(&source.object, self.inputs.routes, &self.routers.state), Owner::Other) {
                let message = "the ingress serves no UDP: give the Service the type LoadBalancer";
                self.warn(&source, Problem("NotServed", message.into()));
            }
        }
    }

    /// Has to follow the Gateways, which reserve hosts.
    pub fn add_routers(&mut self, claims: &mut Claims) {
        for served in std::mem::take(&mut self.routers.http) {
            match self.enter(&served.source) {
                Some(_working) => self.ingress_route_object(&served, claims),
                None => self.close_skipped_route(&served),
            }
        }
        for source in std::mem::take(&mut self.routers.held) {
            if *source.kind.kind == *INGRESS_ROUTE[0].kind
                && let Some(_working) = self.enter(&source)
            {
                self.keep_guards_of_held_route(&source);
            }
        }
        for served in std::mem::take(&mut self.routers.tcp) {
            if let Some(_working) = self.enter(&served.source) {
                self.tcp_route_object(&served, claims);
            }
        }
        self.complete_entry_points();
    }

    /// Returns whether the route may change what other routes of `host` get. Only the host's first namespace may.
    pub fn owns_host(&mut self, route: &Source, host: &str) -> bool {
        if self.routers.host_owners.is_none() {
            let mut owners = HashMap::new();
            for source in self.oldest_first(&[&INGRESS, &INGRESS_ROUTE[0], &INGRESS_ROUTE[1]]) {
                let tree = source.object.tree();
                let of_ingress = tree.items("spec.rules").iter().map(|rule| rule.text("host").to_owned());
                for host in of_ingress.chain(certificates::hosts(&tree)) {
                    owners.entry(host).or_insert_with(|| source.namespace().to_owned());
                }
            }
            self.routers.host_owners = Some(owners);
        }
        let owner = self.routers.host_owners.as_ref().and_then(|owners| owners.get(host));
        owner.is_none_or(|owner| owner == route.namespace())
    }

    fn served_routes(&mut self, family: &'static Family, open: fn(&mut Self, Source) -> Served) -> Vec<Served> {
        let mut served = Vec::new();
        for source in self.oldest_first(&family.each_ref()) {
            match owner(&source.object, self.inputs.routes, &self.routers.state) {
                Owner::Skiff(class) => {
                    self.join_class(&source, &class);
                    served.push(open(self, source));
                }
                Owner::Held(why) => {
                    self.warn(&source, Problem("NotServed", why));
                    self.routers.held.push(source);
                }
                Owner::Nobody(why) => self.warn(&source, Problem("NotServed", why)),
                Owner::Other => (),
            }
        }
        served
    }
}

fn owner(route: &ObjectRef, snap: &Snapshot, state: &State) -> Owner {
    let tree = route.tree();
    let annotated = route.meta().annotation("kubernetes.io/ingress.class").filter(|name| !name.is_empty());
    let name = Some(tree.text("spec.ingressClassName")).filter(|name| !name.is_empty()).or(annotated);

    let class =
        name.filter(|name| !name.contains('/')).and_then(|name| snap.get::<IngressClass>(&INGRESS_CLASS.key("", name)));
    match class.map(|class| (class.spec.controller == CONTROLLER, class.name().to_owned())) {
        Some((true, name)) if state.has_served => return Owner::Skiff(name),
        Some((true, _)) => return Owner::Nobody(how_to_agree()),
        Some((false, _)) => return Owner::Other,
        None => (),
    }
    if state.foreign_namespaces.contains(route.key().namespace()) {
        return Owner::Other;
    }
    if !state.serves_resources {
        return state.why_held().map_or(Owner::Other, Owner::Held);
    }

    let wanted = state.chart.resource_class.as_deref();
    match (&state.chart.unknown_selection, name) {
        (Some(value), _) => Owner::Held(format!("the value {value} of the HelmChartConfig may exclude this route")),
        _ if name == wanted || (wanted.is_none() && name == Some(traefik::CLASS)) => Owner::Skiff(crate::CLASS.into()),
        (None, Some(name)) => Owner::Nobody(super::ingress_class::missing_class(name)),
        (None, None) => Owner::Nobody("the HelmChartConfig serves only routes with its ingressClass".into()),
    }
}
