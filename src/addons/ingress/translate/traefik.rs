//! The annotations of Traefik: where an Ingress is served, and how a Service is reached.
//!
//! skiff has the two entry points of k3s: `web` is its HTTP port, and `websecure` its HTTPS port. The values of the
//! chart can add further ones.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;

use skiff_object::StringMap;
use skiff_object::kind::SERVICE;
use skiff_object::view::{Ingress, IngressBackend, IngressPort, Service};

use super::annotations::{AFFINITY_COOKIE, Options, cookie_name};
use super::ingress_class::Dialect;
use super::{Problem, Translator, guards};
use crate::rule::{Filter, Policy, Protocol, Reach, Source, Upstream};
use crate::settings::{Annotations, Parsed, Unused, boolean, list, string};
use crate::table::{Frontend, PortProtocol};
use crate::traefik::chart::{Chart, WEB, WEBSECURE};

pub const PREFIX: &str = "traefik.ingress.kubernetes.io/";
pub const TLS_OPTIONS: &str = "router.tls.options";
const TLS_SETTINGS: &str = "traefik.ingress.kubernetes.io/router.tls.";
/// Traefik waits for a backend without any limit, and long polls rely on that.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, PartialEq)]
pub enum EntryPoints {
    Both,
    /// In the dialect of nginx, or with guards, also served in HTTPS where no other Ingress is.
    Web,
    /// Plain HTTP is redirected.
    WebSecure,
    /// Only further ones, which the chart defines.
    Further,
    /// Only ones that the user had added to Traefik, usually for an internal network. Requests get status 503.
    Unknown,
}

/// The meaning of paths of the type `ImplementationSpecific`.
#[derive(Clone, Copy, PartialEq)]
pub enum PathMatcher {
    Exact,
    Prefix,
    Regexp,
}

/// What the Service of a backend asks for.
#[derive(Default)]
pub struct ServiceOptions {
    pub protocol: Option<Protocol>,
    pub affinity_cookie: Option<Arc<str>>,
    /// The name of a ServersTransport.
    pub transport: Option<String>,
    /// Whether it has a guard that cannot be applied.
    pub is_closed: bool,
}

impl Translator<'_> {
    pub(super) fn service_options(&mut self, source: &Source, to: &IngressBackend, dialect: Dialect) -> ServiceOptions {
        let Some(to) = &to.service else { return ServiceOptions::default() };
        let key = SERVICE.key(source.namespace(), &to.name);
        let Some(service) = self.inputs.services.get::<Service>(&key) else { return ServiceOptions::default() };
        self.out.references.services.insert(key);

        let mut from = Annotations::new(&service.meta().annotations, PREFIX);
        let implies_tls = dialect == Dialect::Traefik && is_tls_port(&service, &to.port);
        let protocol = from.take("service.serversscheme", scheme).or(implies_tls.then_some(Protocol::Https));
        let cookie = from.take("service.sticky.cookie.name", cookie_name);
        let is_sticky = from.take("service.sticky.cookie", boolean).unwrap_or(cookie.is_some());
        let affinity_cookie = is_sticky.then(|| cookie.unwrap_or_else(|| AFFINITY_COOKIE.into()));
        from.take("service.passhostheader", |text| boolean(text)?.then_some(()).ok_or("true"));

        let transport = from.take("service.serverstransport", string);

        let mut is_closed = false;
        for Unused { name, value, reason, message } in from.unused() {
            let mut message = format!("Service {}: {message}", to.name);
            if guards::may_restrict(name, value) {
                is_closed = true;
                message = format!("{message}; {}", guards::CONSEQUENCE);
            }
            self.warn(source, Problem(reason, message));
        }
        ServiceOptions { protocol, affinity_cookie, transport, is_closed }
    }

    /// Adds what the Middlewares and the TLSOption of an Ingress ask for, or closes the Ingress.
    pub(super) fn read_traefik_objects(&mut self, source: &Source, options: &mut Options) {
        let consequence = |annotation: &str, Problem(reason, why)| {
            Problem(reason, format!("{PREFIX}{annotation}: {why}; {}", guards::CONSEQUENCE))
        };

        if !options.middlewares.is_empty() {
            match self.named_chain(source, &options.middlewares) {
                Ok(chain) => chain.add_to(&mut options.filters, &mut options.policy),
                Err(problem) => {
                    self.warn(source, consequence("router.middlewares", problem));
                    options.filters = vec![Filter::Respond(StatusCode::SERVICE_UNAVAILABLE)];
                }
            }
        }

        let Some(name) = &options.tls_options else { return };
        let ingress = source.object.view::<Ingress>();
        let hosts = ingress.spec.rules.iter().map(|rule| rule.host.as_str());
        match self.named_tls_options(source, name, hosts) {
            Ok(found) => options.policy.tls_options = found,
            Err(problem) => {
                self.warn(source, consequence(TLS_OPTIONS, problem));
                self.close_whole_hosts(source, &format!("{PREFIX}{TLS_OPTIONS}"));
                options.filters = vec![Filter::Respond(StatusCode::SERVICE_UNAVAILABLE)];
            }
        }
        // A proxy in front can vouch for TLS, but not for the client's certificate.
        if options.policy.tls_options.as_ref().is_some_and(|found| found.required_client().is_some()) {
            options.policy.reach = Reach::Tls;
        }
    }

    /// Opens the ports of the further entry points of an Ingress.
    pub(super) fn further_ports(&mut self, source: &Source, options: &Options) -> Vec<(u16, Frontend)> {
        if options.further_entry_points.is_empty() {
            return Vec::new();
        }
        let tls_setting = format!("{PREFIX}router.tls");
        let mut annotations = source.object.meta().annotations.iter();
        let has_tls =
            annotations.any(|(key, value)| key.to_lowercase().starts_with(&tls_setting) && boolean(value) != Ok(false));
        let protocol = if has_tls { PortProtocol::Tls } else { PortProtocol::Http };
        options.further_entry_points.iter().filter_map(|name| self.open_entry_point(source, name, protocol)).collect()
    }

    /// Fails if the ServersTransport cannot be applied, since the backend would then not be verified.
    pub(super) fn through_transport(
        &mut self,
        source: &Source,
        service: &ServiceOptions,
        upstream: Arc<Upstream>,
        policy: &mut Policy,
    ) -> Result<Arc<Upstream>, Problem> {
        match service.transport.as_ref().filter(|_| self.routers.state.has_served) {
            Some(name) => self.with_transport(source, name, &upstream, policy),
            None => Ok(upstream),
        }
    }
}

/// Returns the length of the rule that Traefik makes of a path of an Ingress.
pub fn priority(host: &str, path: &str, is_exact: bool) -> i64 {
    rule_length((!host.is_empty()).then(|| "Host(``)".len() + host.len()), path, is_exact)
}

/// As [`priority`], but counts a wildcard as the expression that Traefik makes of it.
pub fn priority_of_pattern(host: &str, path: &str, is_exact: bool) -> i64 {
    let Some(suffix) = host.strip_prefix('*') else { return priority(host, path, is_exact) };
    // Each dot gets a backslash, which the quoting doubles.
    let of_host = "HostRegexp(`^[a-zA-Z0-9-]+$`)".len() + suffix.len() + 2 * suffix.matches('.').count();
    rule_length(Some(of_host), path, is_exact)
}

fn rule_length(of_host: Option<usize>, path: &str, is_exact: bool) -> i64 {
    let matcher = if is_exact { "Path(``)" } else { "PathPrefix(``)" };
    let of_path = (!path.is_empty()).then(|| matcher.len() + path.len() + path.matches(['\\', '"']).count());
    let parts = of_host.into_iter().chain(of_path);
    parts.reduce(|first, second| first + " && ".len() + second).unwrap_or(0) as i64
}

pub fn has_priority(ingress: &Source) -> bool {
    ingress.object.meta().annotation(&format!("{PREFIX}router.priority")).is_some()
}

/// Traefik's rule. It does not know `appProtocol`, which says it better.
pub fn is_tls_port(service: &Service, wanted: &IngressPort) -> bool {
    let is_named = !wanted.name.is_empty();
    let mut ports = service.spec.ports.iter().filter(|port| port.protocol != "UDP");
    match ports.find(|port| if is_named { port.name == wanted.name } else { port.port == wanted.number }) {
        Some(port) => port.app_protocol.is_none() && (port.port == 443 || port.name.starts_with("https")),
        // An ExternalName need not list its ports.
        None => wanted.number == 443,
    }
}

pub fn scheme(text: &str) -> Parsed<Protocol> {
    match text.to_ascii_lowercase().as_str() {
        "http" => Ok(Protocol::Http),
        "https" => Ok(Protocol::Https),
        "h2c" => Ok(Protocol::H2c),
        _ => Err("http, https or h2c"),
    }
}

/// Also returns the further entry points, and a warning if the annotation names one that skiff lacks.
pub fn entry_points(
    from: &mut Annotations<'_>,
    all: &StringMap,
    chart: &Chart,
) -> (EntryPoints, Vec<String>, Option<Problem>) {
    let mut listed = from.take("router.entrypoints", string).unwrap_or_default().to_ascii_lowercase();
    if listed.is_empty() {
        let defaults = chart.entry_points.iter().filter(|(_, it)| it.is_default).map(|(name, _)| name.as_str());
        listed = Vec::from_iter(defaults).join(",");
    }
    let names: Vec<&str> = list(&listed).collect();
    let others = names.iter().copied().filter(|name| !matches!(*name, WEB | WEBSECURE));
    let (further, unknown): (Vec<&str>, Vec<&str>) =
        others.partition(|name| chart.entry_points.get(*name).is_some_and(|it| it.port.is_some()));
    let has = |name| names.is_empty() || names.contains(&name);

    // A router with any TLS setting ignores plain requests.
    let has_tls_settings =
        all.iter().any(|(key, value)| key.to_lowercase().starts_with(TLS_SETTINGS) && !value.is_empty());
    let needs_tls = from.take("router.tls", boolean).unwrap_or(has_tls_settings);

    let entry_points = match (has(WEB), has(WEBSECURE)) {
        (false, false) if !further.is_empty() => EntryPoints::Further,
        (false, false) => EntryPoints::Unknown,
        (false, true) => EntryPoints::WebSecure,
        (true, _) if needs_tls => EntryPoints::WebSecure,
        (true, false) => EntryPoints::Web,
        (true, true) => EntryPoints::Both,
    };
    let warning = unknown.first().map(|name| {
        let consequence = if entry_points == EntryPoints::Unknown { "; all requests get status 503" } else { "" };
        let message = format!("there is no entry point {name:.200} besides web and websecure{consequence}");
        Problem("UnknownEntryPoint", message)
    });
    (entry_points, further.into_iter().map(str::to_owned).collect(), warning)
}

/// An empty list is more likely a broken template than a decision.
pub fn names(text: &str) -> Parsed<Vec<String>> {
    Some(Vec::from_iter(list(text).map(str::to_owned))).filter(|names| !names.is_empty()).ok_or("a list of names")
}

pub fn path_matcher(text: &str) -> Parsed<PathMatcher> {
    match text {
        "Path" => Ok(PathMatcher::Exact),
        "PathPrefix" => Ok(PathMatcher::Prefix),
        "PathRegexp" => Ok(PathMatcher::Regexp),
        _ => Err("Path, PathPrefix or PathRegexp"),
    }
}
