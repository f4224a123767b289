//! The routing table: from port, host name and request to a [`Rule`]. Immutable; a change replaces the whole table.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderName, Method, StatusCode};
use ipnet::IpNet;

use super::expression::{Budget, Expression};
use super::matching::Search;
use super::path::PathMatch;
use super::priority::PriorityGuards;
use super::reservation::{Certificate, Reservation};
use super::rule::{Filter, Rule, Source};
use super::settings::{Settings, contains};
use super::spelling::LooseMatch;
use super::traefik::CHART_NAMESPACE;
use super::traefik::matcher::Matcher;
use super::trust::{ClientValidation, Fingerprint, TlsOptions, self_signed};
use crate::ciphers::Negotiated;
use skiff_object::kind::INGRESS_CLASS;
use skiff_object::view::gateway;
use skiff_security::dynamic_certificate::DynamicCertificate;

/// Certificate authorities fetch this over plain HTTP before a certificate exists.
pub const ACME_PATH: &str = "/.well-known/acme-challenge/";

#[derive(Default)]
pub struct Table {
    pub settings: Settings,
    /// The ports to listen on.
    pub ports: BTreeMap<(u16, Frontend), Port>,
    /// No route needs this port, so it is no problem if another program has it.
    pub spare_port: Option<u16>,
    /// The addresses that belong to one Gateway or IngressClass each.
    pub addresses: BTreeMap<IpAddr, Frontend>,
    /// Routes of Ingresses, which are the same for HTTP and HTTPS.
    pub ingress_routes: HostMap<Vec<Route>>,
    /// Those of them that can win by Traefik's priority, for exact hosts.
    pub ranked_ingresses: HostMap<Vec<Route>>,
    /// The same for wildcards and for all hosts.
    pub ranked_patterns: HostMap<Vec<Route>>,
    pub priority_guards: PriorityGuards,
    pub ingress_tls: HostMap<(Source, Tls)>,
    /// For the hosts that have no other, in place of the self-signed one.
    pub default_certificate: Option<Arc<DynamicCertificate>>,
    /// Checked for each request, because an Ingress with a wildcard or without a host matches them too.
    pub reservations: HostMap<Vec<Reservation>>,
    /// By token.
    pub challenges: HashMap<String, Challenge>,
    /// By port.
    pub entry_points: BTreeMap<u16, EntryPoint>,
    /// Only these peers may connect to the shared addresses.
    pub source_ranges: Option<Vec<IpNet>>,
    /// The source ranges do not apply at these addresses of the node.
    pub external_addresses: Vec<IpAddr>,
    /// The certificates of Traefik's default TLSStore serve all namespaces.
    pub stored_certificates: HostMap<Arc<DynamicCertificate>>,
    pub tls_options: HostMap<Arc<TlsOptions>>,
    pub default_tls_options: Option<Arc<TlsOptions>>,
}

/// What the values of Traefik's chart say of one port.
pub struct EntryPoint {
    /// These precede the filters of every route, except those of Gateways.
    pub filters: Vec<Filter>,
    /// The list includes the proxies of the settings.
    pub trusted_proxies: Vec<IpNet>,
    /// These peers may send a PROXY protocol header.
    pub proxy_protocol: Vec<IpNet>,
    /// Requests are redirected to this port.
    pub redirects_to: Option<u16>,
}

/// A pending HTTP-01 challenge.
pub struct Challenge {
    pub host: String,
    /// The key authorization.
    pub answer: Bytes,
}

/// A set of addresses with its own ports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Frontend {
    /// The addresses of the nodes.
    #[default]
    Shared,
    /// The addresses of the Gateway with this index.
    Dedicated(usize),
    /// The addresses of the IngressClass with this index.
    Class(usize),
}

/// What clients send first.
#[derive(Clone, Copy, PartialEq)]
pub enum PortProtocol {
    Http,
    Tls,
    Tcp,
}

/// What a TLS handshake established.
pub struct Session {
    /// Empty if the client sent none.
    pub server_name: String,
    /// The [`ClientValidation`] that the client passed.
    pub validation: Option<Fingerprint>,
    pub negotiated: Negotiated,
}

pub struct Port {
    pub protocol: PortProtocol,
    /// The first object that needs the port. It gets the event if the port is in use.
    pub source: Source,
    pub serves_ingresses: bool,
    /// Listeners of all Gateways.
    pub listeners: HostMap<Listener>,
    /// The routes of IngressRoutes, and those of Ingresses for a further entry point.
    pub routers: HostMap<Vec<Route>>,
    /// The routes of IngressRouteTCPs, by server name.
    pub streams: HostMap<Stream>,
}

#[derive(Clone)]
pub struct Stream {
    pub rule: Arc<Rule>,
    pub priority: i64,
    pub ends_tls: bool,
}

#[derive(Default)]
pub struct Listener {
    /// Whether its routes are TLSRoutes or TCPRoutes.
    pub is_stream: bool,
    pub certificate: Option<Arc<DynamicCertificate>>,
    pub validation: Option<Arc<ClientValidation>>,
    pub routes: HostMap<Vec<Route>>,
}

/// What happens to a TLS connection.
#[derive(Clone)]
pub enum Tls {
    /// Serve HTTP. Without a certificate, a self-signed one is used.
    Http(Option<Arc<DynamicCertificate>>),
    /// Request a client certificate, then serve HTTP.
    Mutual(Arc<DynamicCertificate>, Arc<ClientValidation>),
    /// Relay the bytes: decrypted if there is a certificate, else as they are.
    Stream(Option<Arc<DynamicCertificate>>, Arc<Rule>),
}

/// Each host and listener gets a clone, so large values are shared.
#[derive(Clone)]
pub struct Route {
    pub path: PathMatch,
    pub conditions: Arc<[Condition]>,
    /// Of the matching routes of a host, the one with the highest precedence wins, then the oldest.
    pub precedence: [usize; 5],
    /// Traefik's priority orders routers, and decides between a router and an Ingress.
    pub priority: i64,
    /// The route would have this priority in Traefik, where a tenant's wish or a wildcard counts in full.
    pub traefik_priority: i64,
    pub rule: Arc<Rule>,
    /// Where else the guards of the rule apply. `None` if it has none.
    pub loose_path: Option<LooseMatch>,
}

#[derive(Clone)]
pub enum Condition {
    Method(Method),
    Header(HeaderName, TextMatch),
    Query(String, TextMatch),
    Rule(Arc<Matcher>),
}

#[derive(Clone)]
pub enum TextMatch {
    Exact(String),
    Regex(Arc<Expression>),
}

/// Values by host pattern: a name, `*.suffix`, or empty for any host.
pub struct HostMap<T>(HashMap<Box<str>, T>);

impl Table {
    /// The route for a request, or the status to answer with.
    ///
    /// Ingress rules and routers with a host come first, then Gateways, then those without a host. A route
    /// without a host can win over the first group by its priority. Nothing gets a host that is reserved against it.
    pub fn route<'t>(
        &'t self,
        local: SocketAddr,
        session: Option<&Session>,
        search: &mut Search<'_, 't>,
    ) -> Result<&'t Route, StatusCode> {
        let protocol = if session.is_some() { PortProtocol::Tls } else { PortProtocol::Http };
        let port = self.port(local).filter(|port| port.protocol == protocol).ok_or(StatusCode::NOT_FOUND)?;
        let host = search.host;
        let ingresses = port.serves_ingresses.then_some(&self.ingress_routes);
        let certificate = session.map_or(Certificate::Other, |session| self.certificate(port, session));
        let frontend = self.frontend(local);
        let is_free = |route: &Route| self.reserved_by(host, &route.rule.source, certificate).is_none();
        let may_serve = |route: &Route| route.rule.is_at(frontend, session.is_some()) && is_free(route);
        let for_any_host = port.routers.get("").map_or(&[][..], Vec::as_slice);

        let of_ingress = ingresses.and_then(|routes| search.first(routes.named(host).flatten(), may_serve));
        let ranked = self.ranked_ingresses.get(host).map_or(&[][..], Vec::as_slice);
        let of_ingress = of_ingress.and_then(|_| search.outrank(of_ingress, ranked, may_serve));
        let named = port.routers.named(host).fold(of_ingress, |best, routers| search.outrank(best, routers, is_free));
        if let Some(route) = named.and_then(|_| search.outrank(named, for_any_host, is_free)) {
            let route = self.outrank_by_pattern(port, route, search, may_serve);
            if session.is_none()
                && let Some(solver) = port.solver(route, search)
            {
                return Ok(solver);
            }
            self.enforce_priorities(local, route, search, is_free);
            return self.check_server_name(route, host, session, certificate);
        }
        if let Some(listener) = port.listeners.matching(host).next() {
            let is_negotiated = |session: &Session| {
                port.listeners.matching(&session.server_name).next().is_some_and(|it| std::ptr::eq(it, listener))
                    && listener.validation.as_ref().is_none_or(|required| session.validation == Some(required.id))
            };
            if listener.is_stream || !session.is_none_or(is_negotiated) {
                return Err(StatusCode::MISDIRECTED_REQUEST);
            }
            if let Some(route) = search.first(listener.routes.matching(host).flatten(), |_| true) {
                return Ok(route);
            }
        }
        let of_ingress = ingresses.and_then(|routes| search.first(routes.get("")?, may_serve));
        let route = search.outrank(of_ingress, for_any_host, is_free).ok_or(StatusCode::NOT_FOUND)?;
        let route = self.outrank_by_pattern(port, route, search, may_serve);
        self.enforce_priorities(local, route, search, is_free);
        self.check_server_name(route, host, session, certificate)
    }

    fn enforce_priorities<'t>(
        &'t self,
        local: SocketAddr,
        chosen: &Route,
        search: &mut Search<'_, 't>,
        is_free: impl Fn(&Route) -> bool,
    ) {
        let may_apply = |guard: &Route| guard.rule.frontend == self.frontend(local) && is_free(guard);
        // A request that is spared the redirect of its port gets the guards of the target.
        let skipped = self.entry_point(local).and_then(|it| it.redirects_to);
        for port in [local.port()].into_iter().chain(skipped) {
            self.priority_guards.enforce(port, chosen, search, may_apply);
        }
    }

    /// Every tenant can write an Ingress for all hosts, so it takes requests only from the routes of its own namespace.
    fn outrank_by_pattern<'t>(
        &'t self,
        port: &Port,
        route: &'t Route,
        search: &mut Search<'_, 't>,
        may_serve: impl Fn(&Route) -> bool,
    ) -> &'t Route {
        if !port.serves_ingresses || self.ranked_patterns.0.is_empty() {
            return route;
        }
        let namespaces = [route.rule.source.namespace(), CHART_NAMESPACE];
        let may_take = |other: &Route| {
            namespaces.contains(&other.rule.source.namespace())
                && other.traefik_priority > route.traefik_priority
                && may_serve(other)
        };
        let candidates = self.ranked_patterns.named(search.host).chain(self.ranked_patterns.get(""));
        candidates.fold(route, |best, ranked| search.outrank(Some(best), ranked, may_take).unwrap_or(best))
    }

    /// The answer, if the request is for a pending challenge of its host.
    pub fn challenge(&self, host: &str, path: &str) -> Option<Bytes> {
        let challenge = self.challenges.get(path.strip_prefix(ACME_PATH)?)?;
        challenge.host.eq_ignore_ascii_case(host).then(|| challenge.answer.clone())
    }

    /// The object that keeps `host` from an Ingress.
    pub fn reserved_by(&self, host: &str, ingress: &Source, certificate: Certificate) -> Option<&Source> {
        if self.reservations.0.is_empty() {
            return None;
        }
        self.reservations.matching(host).flatten().find(|it| it.excludes(ingress, certificate)).map(|it| &it.owner)
    }

    /// Whether a Gateway has `host`, even if it lets Ingresses use it.
    pub(crate) fn is_reserved(&self, host: &str) -> bool {
        self.reservations.matching(host).next().is_some()
    }

    /// Whether no Ingress decides what happens to TLS connections for `host`.
    pub(crate) fn lacks_certificate(&self, host: &str) -> bool {
        self.tls_of_ingress(host).is_none()
    }

    fn tls_of_ingress(&self, sni: &str) -> Option<&Tls> {
        let mut entries = self.ingress_tls.named(sni);
        entries.find(|(source, _)| self.reserved_by(sni, source, Certificate::Other).is_none()).map(|(_, tls)| tls)
    }

    fn certificate(&self, port: &Port, session: &Session) -> Certificate {
        let is_gateways = !self.reservations.0.is_empty()
            && port.listeners.matching(&session.server_name).next().is_some()
            && self.lacks_certificate(&session.server_name);
        if is_gateways { Certificate::OfGateway } else { Certificate::Other }
    }

    /// Browsers reuse a connection for every name in its certificate. Status 421 makes them open a new one.
    fn check_server_name<'t>(
        &self,
        route: &'t Route,
        host: &str,
        session: Option<&Session>,
        certificate: Certificate,
    ) -> Result<&'t Route, StatusCode> {
        // The options of a host also cover its routes that name none, whatever name the handshake had.
        let passes = |session: &Session| {
            let mut all = self.tls_options_of(&route.rule).into_iter().chain(self.tls_options.named(host).next());
            // A rule that names no single host cannot choose the algorithms of the handshake, which come first.
            let of_host = self.tls_options.named(host).next().or(self.default_tls_options.as_ref());
            of_host.is_none_or(|options| options.excluded.admits(session.negotiated))
                && all.all(|it| it.admits(session.validation) && it.excluded.admits_version(session.negotiated))
        };
        if !session.is_none_or(passes) {
            return Err(StatusCode::MISDIRECTED_REQUEST);
        }

        let session = session.filter(|_| certificate == Certificate::OfGateway);
        match session.and_then(|session| self.reserved_by(&session.server_name, &route.rule.source, certificate)) {
            Some(_) => Err(StatusCode::MISDIRECTED_REQUEST),
            None => Ok(route),
        }
    }

    fn tls_options_of<'t>(&'t self, rule: &'t Rule) -> Option<&'t Arc<TlsOptions>> {
        rule.policy.tls_options.as_ref().or(self.default_tls_options.as_ref())
    }

    /// How to handle a TLS connection for a server name, and the options for its handshake; `None` to close it.
    pub fn tls(&self, local: SocketAddr, sni: &str) -> Option<(Tls, Option<Arc<TlsOptions>>)> {
        let port = self.port(local)?;
        let frontend = self.frontend(local);
        if let Some(Stream { rule, ends_tls, .. }) = self.stream(port, frontend, sni) {
            if !ends_tls {
                return Some((Tls::Stream(None, rule.clone()), None));
            }
            let options = self.tls_options_of(rule);
            let certificate = self.certificate_for(sni, options)?;
            return Some((Tls::Stream(Some(certificate), rule.clone()), options.cloned()));
        }

        let has_no_routes = port.listeners.0.is_empty() && port.streams.0.is_empty();
        let is_shared = port.serves_ingresses
            || !port.routers.0.is_empty()
            || (has_no_routes && port.source.kind.group != gateway::GROUP);
        let http = || {
            let options = self.tls_options.named(sni).next().or(self.default_tls_options.as_ref());
            Some((Tls::Http(Some(self.certificate_for(sni, options)?)), options.cloned()))
        };
        match self.tls_of_ingress(sni).filter(|_| is_shared) {
            Some(tls @ Tls::Stream(_, rule))
                if port.serves_ingresses && rule.is_at(frontend, true) && !self.hides_from_guards(local, sni, rule) =>
            {
                return Some((tls.clone(), None));
            }
            Some(_) => return http(),
            None => (),
        }

        let tls = match port.listeners.matching(sni).next() {
            Some(listener) if listener.is_stream => {
                let route = listener.routes.matching(sni).flatten().next()?;
                Tls::Stream(listener.certificate.clone(), route.rule.clone())
            }
            Some(Listener { certificate: Some(certificate), validation: Some(validation), .. }) => {
                Tls::Mutual(certificate.clone(), validation.clone())
            }
            Some(listener) => Tls::Http(listener.certificate.clone()),
            None => return is_shared.then(http)?,
        };
        Some((tls, None))
    }

    /// Traefik ignores `ssl-passthrough`, and so applies guards that would never see a request of the relayed `rule`.
    fn hides_from_guards(&self, local: SocketAddr, sni: &str, rule: &Rule) -> bool {
        let options = self.tls_options.named(sni).next().or(self.default_tls_options.as_ref());
        let is_own = |route: &&Route| route.rule.source.object.key() == rule.source.object.key();
        let mut routes = self.ingress_routes.named(sni).flatten().filter(is_own);

        options.is_some_and(|options| !options.admits(None))
            || self.entry_point(local).is_some_and(|it| it.filters.iter().any(Filter::is_guard))
            || routes.any(|route| self.priority_guards.cover(local.port(), sni, route))
    }

    /// Returns `None` if the options refuse a name without a certificate of its own.
    fn certificate_for(&self, sni: &str, options: Option<&Arc<TlsOptions>>) -> Option<Arc<DynamicCertificate>> {
        let own = match self.tls_of_ingress(sni) {
            Some(Tls::Http(Some(own))) => Some(own),
            _ => self.stored_certificates.named(sni).next(),
        };
        if own.is_none() && options.is_some_and(|options| options.needs_known_name) {
            return None;
        }
        own.or(self.default_certificate.as_ref()).cloned().or_else(|| self_signed().ok())
    }

    /// As in Traefik, an IngressRouteTCP gets no name that has a route for HTTPS.
    fn stream<'t>(&self, port: &'t Port, frontend: Frontend, sni: &str) -> Option<&'t Stream> {
        let for_any_name = || port.streams.get("").filter(|_| port.listeners.matching(sni).next().is_none());
        let stream = port.streams.named(sni).next().or_else(for_any_name)?;

        let mut ingresses = self.ingress_routes.named(sni).flatten().filter(|_| port.serves_ingresses);
        let is_taken = port.routers.named(sni).next().is_some()
            || ingresses.any(|route| route.rule.is_at(frontend, true))
            || self.reserved_by(sni, &stream.rule.source, Certificate::Other).is_some();
        (!is_taken).then_some(stream)
    }

    /// Where to relay a connection to a TCP listener.
    pub fn tcp(&self, local: SocketAddr) -> Option<Arc<Rule>> {
        let port = self.port(local)?;
        let of_gateway = || Some(&port.listeners.get("")?.routes.get("")?.first()?.rule);
        of_gateway().or(port.streams.get("").map(|stream| &stream.rule)).cloned()
    }

    /// The port that serves connections to this address.
    pub fn port(&self, local: SocketAddr) -> Option<&Port> {
        self.ports.get(&(local.port(), self.frontend(local)))
    }

    fn frontend(&self, local: SocketAddr) -> Frontend {
        self.addresses.get(&local.ip()).copied().unwrap_or_default()
    }

    pub(crate) fn entry_point(&self, local: SocketAddr) -> Option<&EntryPoint> {
        self.entry_points.get(&local.port()).filter(|_| !matches!(self.frontend(local), Frontend::Dedicated(_)))
    }

    /// Returns the filters of the HTTPS port for a plain request that was spared its redirect there: a proxy has ended
    /// TLS, or the path is that of a challenge. Fails if that port would need a client certificate.
    pub(crate) fn filters_of_skipped_port(
        &self,
        local: SocketAddr,
        route: &Route,
        is_tls: bool,
    ) -> Result<&[Filter], StatusCode> {
        let rule = &route.rule;
        let required = rule.filters.iter().find_map(|filter| match filter {
            Filter::RequireTls(port) if is_tls => Some(*port),
            _ => None,
        });
        let is_redirect = *rule.source.kind == INGRESS_CLASS;
        let skipped = self.entry_point(local).and_then(|it| it.redirects_to).or(required);
        let Some(port) = skipped.filter(|_| !is_redirect && !route.path.start().starts_with(ACME_PATH)) else {
            return Ok(&[]);
        };

        if self.tls_options_of(rule).is_some_and(|it| !it.admits(None)) {
            return Err(StatusCode::FORBIDDEN);
        }
        Ok(self.entry_points.get(&port).map_or(&[], |it| &it.filters))
    }

    pub(crate) fn trusted_proxies(&self, local: SocketAddr) -> &[IpNet] {
        self.entry_point(local).map_or(&self.settings.trusted_proxies, |entry_point| &entry_point.trusted_proxies)
    }

    pub fn accepts(&self, local: SocketAddr, peer: IpAddr) -> bool {
        let ranges = self.source_ranges.as_ref().filter(|_| self.frontend(local) == Frontend::Shared);
        ranges.is_none_or(|ranges| contains(ranges, peer)) || self.external_addresses.contains(&local.ip())
    }

    /// The first object that needs a port, at any address.
    pub(crate) fn user_of(&self, number: u16) -> Option<&Source> {
        let ((found, _), port) = self.ports.range((number, Frontend::Shared)..).next()?;
        (*found == number).then_some(&port.source)
    }

    /// Puts the routes of each host in the order of their precedence, and otherwise leaves them as they were added.
    pub(crate) fn sort_routes(&mut self) {
        let listeners = self.ports.values_mut().flat_map(|port| port.listeners.0.values_mut());
        let hosts = listeners.map(|listener| &mut listener.routes).chain([&mut self.ingress_routes]);
        for routes in hosts.flat_map(|hosts| hosts.0.values_mut()) {
            routes.sort_by_key(|route| std::cmp::Reverse(route.precedence));
        }
        let ranked = [&mut self.ranked_ingresses, &mut self.ranked_patterns];
        let hosts = self.ports.values_mut().map(|port| &mut port.routers).chain(ranked);
        for routers in hosts.flat_map(|hosts| hosts.0.values_mut()) {
            routers.sort_by_key(|route| std::cmp::Reverse(route.priority));
        }
    }

    /// The port with this key, added if it is new. `None` if it already serves another protocol.
    pub fn open(&mut self, key: (u16, Frontend), protocol: PortProtocol, source: &Source) -> Option<&mut Port> {
        let new = || Port {
            protocol,
            source: source.clone(),
            serves_ingresses: false,
            listeners: HostMap::default(),
            routers: HostMap::default(),
            streams: HostMap::default(),
        };
        Some(self.ports.entry(key).or_insert_with(new)).filter(|port| port.protocol == protocol)
    }
}

impl Port {
    /// The route of a Gateway for exactly this ACME challenge, as cert-manager makes it, which `of_ingress` would hide.
    ///
    /// Only in the same namespace: whoever answers a challenge gets a certificate for the host.
    fn solver<'t>(&'t self, of_ingress: &Route, search: &mut Search<'_, 't>) -> Option<&'t Route> {
        let is_for_challenge = |route: &Route| matches!(&route.path, PathMatch::Exact(it) if it.starts_with(ACME_PATH));
        if !search.path.starts_with(ACME_PATH) || is_for_challenge(of_ingress) {
            return None;
        }

        let host = search.host;
        let namespace = of_ingress.rule.source.namespace();
        let routes = self.listeners.matching(host).next()?.routes.matching(host).flatten();
        let solvers = routes.filter(|route| is_for_challenge(route) && route.rule.source.namespace() == namespace);
        search.first(solvers, |_| true)
    }
}

impl Route {
    /// A route for everything that no other route of its host matches.
    pub fn fallback(rule: Arc<Rule>) -> Self {
        Self {
            path: PathMatch::prefix("/"),
            conditions: Arc::default(),
            precedence: [0; 5],
            priority: i64::MIN,
            traefik_priority: i64::MIN,
            rule,
            loose_path: None,
        }
    }

    /// A route that comes before all others of its host.
    pub(crate) fn overriding(rule: Arc<Rule>) -> Self {
        Self { precedence: [usize::MAX; 5], priority: i64::MAX, traefik_priority: i64::MAX, ..Self::fallback(rule) }
    }
}

impl TextMatch {
    pub fn matches(&self, text: &str, budget: &mut Budget) -> bool {
        match self {
            Self::Exact(exact) => exact == text,
            Self::Regex(regex) => regex.matches(text, budget),
        }
    }
}

impl<T> Default for HostMap<T> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<T> HostMap<T> {
    pub fn get(&self, pattern: &str) -> Option<&T> {
        self.0.get(pattern.trim_start_matches('*'))
    }

    pub(crate) fn get_or_insert(&mut self, pattern: &str, new: impl FnOnce() -> T) -> &mut T {
        self.0.entry(pattern.trim_start_matches('*').into()).or_insert_with(new)
    }

    /// Matches by the rules of Ingress: the name, then a wildcard for its first label.
    pub(crate) fn named<'a>(&'a self, host: &str) -> impl Iterator<Item = &'a T> {
        suffixes(host).take(2).filter_map(|key| self.0.get(key))
    }

    /// Matches by the rules of Gateway API, the most specific first: a wildcard stands for any number of labels.
    fn matching<'a>(&'a self, host: &str) -> impl Iterator<Item = &'a T> {
        suffixes(host).chain([""]).filter_map(|key| self.0.get(key))
    }
}

impl HostMap<Vec<Route>> {
    /// [`Table::sort_routes`] has to follow.
    pub fn add(&mut self, pattern: &str, route: Route) {
        self.get_or_insert(pattern, || Vec::with_capacity(1)).push(route);
    }
}

/// `a.b.c`, `.b.c`, `.c`.
fn suffixes(host: &str) -> impl Iterator<Item = &str> {
    let name = Some(host).filter(|host| !host.is_empty());
    name.into_iter().chain(host.match_indices('.').map(|(at, _)| &host[at..]))
}
