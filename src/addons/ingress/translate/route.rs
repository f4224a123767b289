//! Translates HTTPRoutes, GRPCRoutes, TLSRoutes and TCPRoutes, and attaches them to listeners.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;

use super::super::CONTROLLER;
use super::super::path::PathMatch;
use super::super::reservation::Basis;
use super::super::rule::{Backend, Filter, Policy, Protocol, Source, Upstream};
use super::super::status::{condition, outcome};
use super::super::table::{Frontend, Route};
use super::filters::is_supported;
use super::gateway::{GatewayState, Parent};
use super::limits::Limit;
use super::listener::ListenerState;
use super::reservations::reserve;
use super::{Problem, Translator};
use skiff_object::kind::SERVICE;
use skiff_object::time::go_duration;
use skiff_object::tree::json;
use skiff_object::view::IngressPort;
use skiff_object::view::gateway::{
    GATEWAY, GRPC_ROUTE, GrpcRoute, HttpRoute, ObjectReference, RouteFilter, RouteMatch, RouteRule, RouteSpec,
    TCP_ROUTE, TLS_ROUTE, TcpRoute, TlsRoute,
};
use skiff_object::{Tree, TreePath};

/// Idle timeout of gRPC streams, and of rules that set their own timeouts.
const LONG_IDLE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Indexes of parents, each with the index of one of its listeners.
type Attached = BTreeSet<(usize, usize)>;

/// One route during its translation.
pub struct RouteState<'a> {
    pub source: &'a Source,
    /// `None` if the route is translated only for its status.
    gateway: Option<Rc<GatewayState>>,
    /// The first reference that could not be resolved.
    pub unresolved: Option<Problem>,
    /// Why a rule was dropped.
    invalid: Option<String>,
    has_valid_rule: bool,
    /// Includes those that close the paths of dropped rules.
    routes: Vec<Route>,
}

impl Translator<'_> {
    pub(super) fn route(&mut self, source: &Source, served: &mut [Parent]) {
        let view = match source.kind {
            kind if *kind == GRPC_ROUTE => source.object.view::<GrpcRoute>().0.clone(),
            kind if *kind == TLS_ROUTE => source.object.view::<TlsRoute>().0.clone(),
            kind if *kind == TCP_ROUTE => source.object.view::<TcpRoute>().0.clone(),
            _ => source.object.view::<HttpRoute>().0.clone(),
        };
        let (mut parents, mut attached) = (Vec::new(), BTreeSet::new());
        for parent in &view.spec.parent_refs {
            let Some(index) = served.iter().position(|it| it.is_named_by(source, parent)) else { continue };
            let listeners = self.select_listeners(source, &view.spec.hostnames, parent, &served[index]);
            attached.extend(listeners.iter().flatten().map(|listener| (index, *listener)));
            parents.push((parent, listeners.err()));
        }
        if parents.is_empty() && view.status.parents.iter().all(|parent| parent.controller_name != CONTROLLER) {
            return;
        }

        let working = self.enter(source);
        let reserved = match working {
            Some(_) => self.usage.reserve(source, Limit::Routes, table_entries(&view.spec, &attached)),
            None => Err(Problem("Skipped", "skiff has crashed repeatedly while working on this route".into())),
        };
        let state = match reserved {
            Ok(()) => self.attach_rules(source, &view.spec, &attached, served),
            Err(problem) => self.close_route(source, &view.spec, &attached, served, problem),
        };
        let parents = parents.into_iter().map(|(parent, rejected)| state.status(parent, rejected));
        self.status(source, |_| json!({"parents": parents.collect::<Vec<_>>()}));
    }

    fn attach_rules<'s>(
        &mut self,
        source: &'s Source,
        spec: &RouteSpec,
        attached: &Attached,
        served: &mut [Parent],
    ) -> RouteState<'s> {
        let first = attached.first().map(|(index, _)| served[*index].gateway.clone());
        let mut state = self.route_rules(source, &spec.rules, first);
        for &(index, listener) in attached {
            let Parent { gateway, listeners, .. } = &mut served[index];
            // Gateways can present different certificates to the backends.
            if !state.gateway.as_ref().is_some_and(|last| Rc::ptr_eq(last, gateway)) {
                state = self.route_rules(source, &spec.rules, Some(gateway.clone()));
            }
            listeners[listener].attached_routes += usize::from(!state.is_rejected());
            self.attach(source, &state.routes, &spec.hostnames, gateway.frontend, &listeners[listener]);
        }
        state
    }

    /// Rejects a route. If it is skipped, or has a filter that may restrict access, its hosts get status 500.
    fn close_route<'s>(
        &mut self,
        source: &'s Source,
        spec: &RouteSpec,
        attached: &Attached,
        served: &[Parent],
        Problem(_, why): Problem,
    ) -> RouteState<'s> {
        let is_skipped = self.out.references.skipped.contains(source.object.key().as_str());
        let has_guards = is_skipped || spec.rules.iter().flat_map(all_filters).any(|filter| !is_supported(filter));
        let closed = [Route::overriding(self.closed_rule(source, StatusCode::INTERNAL_SERVER_ERROR))];
        for &(index, listener) in attached.iter().filter(|_| has_guards) {
            if self.usage.reserve(source, Limit::ClosedHosts, spec.hostnames.len().max(1)).is_ok() {
                let Parent { gateway, listeners, .. } = &served[index];
                self.attach(source, &closed, &spec.hostnames, gateway.frontend, &listeners[listener]);
            }
        }
        RouteState { invalid: Some(why), ..self.route_rules(source, &[], None) }
    }

    /// Resolves a backend, or records why that fails.
    pub(super) fn backend(&mut self, state: &mut RouteState<'_>, to: &ObjectReference) -> Option<Arc<Upstream>> {
        let port = IngressPort { name: String::new(), number: to.port.unwrap_or_default() };
        let protocol = (*state.source.kind == GRPC_ROUTE).then_some(Protocol::H2c);
        let namespace = match to.is(&SERVICE) {
            true => self.permit(state.source, &SERVICE, to),
            false => Err(Problem("InvalidKind", format!("backend {} is not a Service", to.name))),
        };
        let resolved = namespace.and_then(|it| Ok((it, self.upstream(it, &to.name, &port, protocol)?)));
        let (namespace, upstream) = resolved.map_err(|problem| state.unresolved.get_or_insert(problem)).ok()?;
        match state.gateway.as_ref().filter(|_| ![&TLS_ROUTE, &TCP_ROUTE].contains(&state.source.kind)) {
            Some(gateway) => self.with_tls_policy(gateway, &SERVICE.key(namespace, &to.name), port.number, upstream),
            None => Some(upstream),
        }
    }

    fn route_rules<'s>(
        &mut self,
        source: &'s Source,
        rules: &[RouteRule],
        gateway: Option<Rc<GatewayState>>,
    ) -> RouteState<'s> {
        let mut state =
            RouteState { source, gateway, unresolved: None, invalid: None, has_valid_rule: false, routes: Vec::new() };
        for (index, rule) in rules.iter().enumerate() {
            match self.route_rule(&mut state, rule) {
                None => state.has_valid_rule = true,
                Some(why) => state.invalid = Some(format!("Dropped Rule {index}: {why}")),
            }
        }
        state
    }

    /// Indexes of the listeners that a parent reference attaches the route to.
    fn select_listeners(
        &mut self,
        source: &Source,
        hosts: &[String],
        reference: &ObjectReference,
        parent: &Parent,
    ) -> Result<Vec<usize>, Problem> {
        let mut selected: Vec<usize> = (0..parent.listeners.len()).collect();
        let mut keep = |reason, message: &str, test: &mut dyn FnMut(&ListenerState) -> bool| {
            selected.retain(|index| test(&parent.listeners[*index]));
            if selected.is_empty() { Err(Problem(reason, message.into())) } else { Ok(()) }
        };
        keep("NoMatchingParent", "the parent is not accepted", &mut |_| parent.rejected.is_none())?;
        keep("NoMatchingParent", "no listener has this sectionName and port", &mut |listener| {
            reference.section_name.as_ref().is_none_or(|name| *name == listener.spec.name)
                && reference.port.is_none_or(|port| port == listener.spec.port)
        })?;
        keep("NotAllowedByListeners", "no listener allows this kind of route", &mut |it| {
            it.kinds.contains(&source.kind)
        })?;
        keep("NotAllowedByListeners", "no listener allows routes from this namespace", &mut |listener| {
            self.admits(&parent.source, &listener.spec.allowed_routes.namespaces, source)
        })?;
        keep("NoMatchingListenerHostname", "no listener matches the route's host names", &mut |listener| {
            hosts.is_empty() || hosts.iter().any(|host| intersect(host, &listener.spec.hostname))
        })?;
        Ok(selected)
    }

    fn attach(
        &mut self,
        source: &Source,
        routes: &[Route],
        hosts: &[String],
        frontend: Frontend,
        listener: &ListenerState,
    ) {
        let own = listener.spec.hostname.as_str();
        let hosts = hosts.iter().map(String::as_str).chain(hosts.is_empty().then_some(own));
        let hosts: Vec<&str> = hosts.filter(|host| intersect(host, own)).collect();
        if let Some(access) = listener.access.as_ref().filter(|_| !routes.is_empty()) {
            for host in &hosts {
                let narrower = if host.starts_with('*') && own.ends_with(&host[1..]) { own } else { host };
                reserve(&mut self.out.table, narrower, source, Basis::Route, access);
            }
        }

        let port = self.out.table.ports.get_mut(&(listener.spec.port, frontend));
        let Some(port) = port.filter(|_| listener.is_programmed) else {
            return;
        };
        let table = &mut port.listeners.get_or_insert(own, Default::default).routes;
        let mut winner = None;
        for host in hosts {
            let place = self.inputs.addresses.map(|_| format!("{frontend:?} {} {own} {host}", listener.spec.port));
            for route in routes {
                if let Some(id) = place.as_ref().and_then(|place| route.match_id(place)) {
                    let oldest = self.match_owners.entry(id).or_insert_with(|| source.clone());
                    if oldest.object.key() != source.object.key() {
                        winner = Some(oldest.clone());
                    }
                }
                table.add(host, route.clone());
            }
        }
        if let Some(winner) = winner {
            self.warn(source, Problem("Conflict", format!("an identical match is already served by {winner}")));
        }
    }

    /// Adds the routes of a rule to `state`. Returns the reason if the rule is invalid.
    fn route_rule(&mut self, state: &mut RouteState<'_>, spec: &RouteRule) -> Option<String> {
        let mut filters = self.filters(state, &spec.filters);
        // A rule without a backend is the usual way to block a path.
        if spec.backend_refs.is_empty() && !filters.iter().any(|filter| matches!(filter, Filter::Redirect(_))) {
            filters.push(Filter::Respond(StatusCode::INTERNAL_SERVER_ERROR));
        }

        let backend = |to: &ObjectReference| Backend {
            weight: to.weight.unwrap_or(1),
            filters: self.filters(state, &to.filters),
            upstream: self.backend(state, to).ok_or(StatusCode::INTERNAL_SERVER_ERROR),
        };
        let backends = spec.backend_refs.iter().map(backend).collect();
        let (policy, mut invalid) = match policy(state.source, spec) {
            Ok(policy) => (policy, None),
            Err(why) => (Policy::default(), Some(why)),
        };
        let rule = self.rule(state.source, filters, backends, policy);

        let any = [RouteMatch::default()];
        let matches = if spec.matches.is_empty() { &any[..] } else { &spec.matches };
        let mut routes: Vec<Route> =
            matches.iter().map(|it| self.route_match(it, rule.clone(), &mut invalid)).collect();

        // The requests of a dropped rule go to other rules, unless it has guards or nobody can tell which they are.
        if invalid.is_some() {
            let closed = self.closed_rule(state.source, StatusCode::INTERNAL_SERVER_ERROR);
            routes.retain(|route| rule.has_guards() || matches!(route.path, PathMatch::Start(_)));
            routes.iter_mut().for_each(|route| route.rule = closed.clone());
        }
        routes.iter_mut().for_each(|route| self.guard_spellings(route));
        state.routes.extend(routes);
        invalid
    }
}

impl RouteState<'_> {
    fn is_rejected(&self) -> bool {
        self.invalid.is_some() && !self.has_valid_rule
    }

    fn status(&self, parent: &ObjectReference, rejected: Option<Problem>) -> Tree {
        let invalid = self.invalid.clone().filter(|_| self.is_rejected());
        let rejected = rejected.or(invalid.map(|why| Problem("UnsupportedValue", why)));
        let mut conditions =
            vec![outcome("Accepted", rejected.as_ref()), outcome("ResolvedRefs", self.unresolved.as_ref())];
        if let (None, Some(why)) = (&rejected, &self.invalid) {
            conditions.push(condition("PartiallyInvalid", true, "UnsupportedValue", why));
        }
        let kind = parent.kind.as_deref().unwrap_or(&GATEWAY.kind);
        let mut reference = json!({"group": GATEWAY.group, "kind": kind, "name": parent.name});
        let optional = [
            ("namespace", json!(parent.namespace)),
            ("sectionName", json!(parent.section_name)),
            ("port", json!(parent.port)),
        ];
        for (field, value) in optional.into_iter().filter(|(_, value)| !value.is_null()) {
            reference.set(field, value);
        }
        json!({"parentRef": reference, "controllerName": CONTROLLER, "conditions": conditions})
    }
}

/// The size of a route for [`Limit::Routes`].
fn table_entries(spec: &RouteSpec, attached: &Attached) -> usize {
    let matches: usize = spec.rules.iter().map(|rule| rule.matches.len().max(1)).sum();
    let routes = matches.saturating_mul(spec.hostnames.len().max(1)).saturating_mul(attached.len().max(1));

    // Backends and filters are translated for each parent. The first backend of a rule is counted with its match.
    let parts = |rule: &RouteRule| rule.backend_refs.len().saturating_sub(1) + all_filters(rule).count();
    let parents = attached.iter().map(|(parent, _)| parent).collect::<BTreeSet<_>>().len().max(1);
    routes.saturating_add(spec.rules.iter().map(parts).sum::<usize>() * parents)
}

fn all_filters(rule: &RouteRule) -> impl Iterator<Item = &RouteFilter> {
    rule.filters.iter().chain(rule.backend_refs.iter().flat_map(|backend| &backend.filters))
}

fn policy(source: &Source, spec: &RouteRule) -> Result<Policy, String> {
    let timeouts = spec.timeouts.request.iter().chain(&spec.timeouts.backend_request);
    let nanos = timeouts.map(|text| go_duration(text)).collect::<Result<Vec<_>, _>>()?;
    let shortest = nanos.iter().filter(|nanos| **nanos > 0).min();
    let mut policy =
        Policy { total_timeout: shortest.map(|it| Duration::from_nanos(it.unsigned_abs())), ..Policy::default() };
    if !nanos.is_empty() || *source.kind == GRPC_ROUTE {
        policy.idle_timeout = LONG_IDLE_TIMEOUT;
    }
    Ok(policy)
}

/// Whether some host matches both patterns.
fn intersect(a: &str, b: &str) -> bool {
    let includes =
        |wide: &str, narrow: &str| wide.is_empty() || wide.strip_prefix('*').is_some_and(|it| narrow.ends_with(it));
    a == b || includes(a, b) || includes(b, a)
}
