//! The routing table: from port, host name and request to a [`Rule`]. Immutable; a change replaces the whole table.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderName, Method, StatusCode};

use super::expression::{Budget, Expression};
use super::matching::Search;
use super::path::PathMatch;
use super::reservation::{Certificate, Reservation};
use super::rule::{Rule, Source};
use super::settings::Settings;
use super::spelling::LooseMatch;
use super::trust::{ClientValidation, Fingerprint};
use skiff_security::dynamic_certificate::DynamicCertificate;

/// Certificate authorities fetch this over plain HTTP before a certificate exists.
pub const ACME_PATH: &str = "/.well-known/acme-challenge/";

#[derive(Default)]
pub struct Table {
    pub settings: Settings,
    /// The ports to listen on.
    pub ports: BTreeMap<(u16, Frontend), Port>,
    /// The addresses that belong to one Gateway each.
    pub addresses: BTreeMap<IpAddr, Frontend>,
    /// Routes of Ingresses, which are the same for HTTP and HTTPS.
    pub ingress_routes: HostMap<Vec<Route>>,
    pub ingress_tls: HostMap<(Source, Tls)>,
    /// For the hosts that have no other, in place of the self-signed one.
    pub default_certificate: Option<Arc<DynamicCertificate>>,
    /// Checked for each request, because an Ingress with a wildcard or without a host matches them too.
    pub reservations: HostMap<Vec<Reservation>>,
    /// By token.
    pub challenges: HashMap<String, Challenge>,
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
}

pub struct Port {
    pub protocol: PortProtocol,
    /// The first object that needs the port. It gets the event if the port is in use.
    pub source: Source,
    pub serves_ingresses: bool,
    /// Listeners of all Gateways.
    pub listeners: HostMap<Listener>,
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
    pub rule: Arc<Rule>,
    /// Where else the guards of the rule apply. `None` if it has none.
    pub loose_path: Option<LooseMatch>,
}

#[derive(Clone)]
pub enum Condition {
    Method(Method),
    Header(HeaderName, TextMatch),
    Query(String, TextMatch),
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
    /// Ingress rules with a host come first, then Gateways, then Ingress rules without a host. No Ingress gets a
    /// host that is reserved against it.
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
        let may_serve = |route: &Route| {
            (session.is_none() || !route.rule.policy.is_plain_only)
                && self.reserved_by(host, &route.rule.source, certificate).is_none()
        };
        if let Some(route) = ingresses.and_then(|routes| search.first(routes.named(host).flatten(), may_serve)) {
            if session.is_none()
                && let Some(solver) = port.solver(route, search)
            {
                return Ok(solver);
            }
            return self.check_server_name(route, session, certificate);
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
        let route = ingresses.and_then(|routes| search.first(routes.get("")?, may_serve));
        self.check_server_name(route.ok_or(StatusCode::NOT_FOUND)?, session, certificate)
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
    pub fn is_reserved(&self, host: &str) -> bool {
        self.reservations.matching(host).next().is_some()
    }

    /// Whether no Ingress decides what happens to TLS connections for `host`.
    pub fn lacks_certificate(&self, host: &str) -> bool {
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
        session: Option<&Session>,
        certificate: Certificate,
    ) -> Result<&'t Route, StatusCode> {
        let session = session.filter(|_| certificate == Certificate::OfGateway);
        match session.and_then(|session| self.reserved_by(&session.server_name, &route.rule.source, certificate)) {
            Some(_) => Err(StatusCode::MISDIRECTED_REQUEST),
            None => Ok(route),
        }
    }

    /// How to handle a TLS connection for a server name; `None` to close it.
    pub fn tls(&self, local: SocketAddr, sni: &str) -> Option<Tls> {
        let port = self.port(local)?;
        let ingresses = port.serves_ingresses.then_some(&self.ingress_tls);
        if let Some(tls) = ingresses.and_then(|_| self.tls_of_ingress(sni)) {
            return Some(tls.clone());
        }
        match port.listeners.matching(sni).next() {
            Some(listener) if listener.is_stream => {
                let route = listener.routes.matching(sni).flatten().next()?;
                Some(Tls::Stream(listener.certificate.clone(), route.rule.clone()))
            }
            Some(Listener { certificate: Some(certificate), validation: Some(validation), .. }) => {
                Some(Tls::Mutual(certificate.clone(), validation.clone()))
            }
            Some(listener) => Some(Tls::Http(listener.certificate.clone())),
            None => ingresses.map(|_| Tls::Http(self.default_certificate.clone())),
        }
    }

    /// Where to relay a connection to a TCP listener.
    pub fn tcp(&self, local: SocketAddr) -> Option<Arc<Rule>> {
        Some(self.port(local)?.listeners.get("")?.routes.get("")?.first()?.rule.clone())
    }

    /// The port that serves connections to this address.
    pub fn port(&self, local: SocketAddr) -> Option<&Port> {
        self.ports.get(&(local.port(), self.addresses.get(&local.ip()).copied().unwrap_or_default()))
    }

    /// The first object that needs a port, at any address.
    pub fn user_of(&self, number: u16) -> Option<&Source> {
        let ((found, _), port) = self.ports.range((number, Frontend::Shared)..).next()?;
        (*found == number).then_some(&port.source)
    }

    /// Puts the routes of each host in the order of their precedence, and otherwise leaves them as they were added.
    pub fn sort_routes(&mut self) {
        let listeners = self.ports.values_mut().flat_map(|port| port.listeners.0.values_mut());
        let hosts = listeners.map(|listener| &mut listener.routes).chain([&mut self.ingress_routes]);
        for routes in hosts.flat_map(|hosts| hosts.0.values_mut()) {
            routes.sort_by_key(|route| std::cmp::Reverse(route.precedence));
        }
    }

    /// The port with this key, added if it is new. `None` if it already serves another protocol.
    pub fn open(&mut self, key: (u16, Frontend), protocol: PortProtocol, source: &Source) -> Option<&mut Port> {
        let new = || Port { protocol, source: source.clone(), serves_ingresses: false, listeners: HostMap::default() };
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
        Self { path: PathMatch::prefix("/"), conditions: Arc::default(), precedence: [0; 5], rule, loose_path: None }
    }

    /// A route that comes before all others of its host.
    pub fn overriding(rule: Arc<Rule>) -> Self {
        Self { precedence: [usize::MAX; 5], ..Self::fallback(rule) }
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

    pub fn get_or_insert(&mut self, pattern: &str, new: impl FnOnce() -> T) -> &mut T {
        self.0.entry(pattern.trim_start_matches('*').into()).or_insert_with(new)
    }

    /// Matches by the rules of Ingress: the name, then a wildcard for its first label.
    fn named<'a>(&'a self, host: &str) -> impl Iterator<Item = &'a T> {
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
