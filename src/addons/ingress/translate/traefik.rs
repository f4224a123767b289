//! The annotations of Traefik: where an Ingress is served, and how a Service is reached.
//!
//! skiff has the two entry points of k3s: `web` is its HTTP port, and `websecure` its HTTPS port.

use std::sync::Arc;
use std::time::Duration;

use skiff_object::StringMap;
use skiff_object::kind::SERVICE;
use skiff_object::view::{IngressBackend, IngressPort, Service};

use super::annotations::{AFFINITY_COOKIE, cookie_name};
use super::ingress_class::Dialect;
use super::{Problem, Translator, guards};
use crate::rule::{Protocol, Source};
use crate::settings::{Annotations, Parsed, Unused, boolean, list, string};

pub const PREFIX: &str = "traefik.ingress.kubernetes.io/";
/// Traefik waits for a backend without any limit, and long polls rely on that.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, PartialEq)]
pub enum EntryPoints {
    Both,
    /// In the dialect of nginx, or with guards, also served in HTTPS where no other Ingress is.
    Web,
    /// Plain HTTP is redirected.
    WebSecure,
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

        let mut is_closed = false;
        for Unused { name, value, reason, message } in from.unused() {
            let mut message = format!("Service {}: {message}", to.name);
            if guards::may_restrict(name, value) {
                is_closed = true;
                message = format!("{message}; {}", guards::CONSEQUENCE);
            }
            self.warn(source, Problem(reason, message));
        }
        ServiceOptions { protocol, affinity_cookie, is_closed }
    }
}

/// Traefik's rule. It does not know `appProtocol`, which says it better.
fn is_tls_port(service: &Service, wanted: &IngressPort) -> bool {
    let is_named = !wanted.name.is_empty();
    let mut ports = service.spec.ports.iter().filter(|port| port.protocol != "UDP");
    match ports.find(|port| if is_named { port.name == wanted.name } else { port.port == wanted.number }) {
        Some(port) => port.app_protocol.is_none() && (port.port == 443 || port.name.starts_with("https")),
        // An ExternalName need not list its ports.
        None => wanted.number == 443,
    }
}

fn scheme(text: &str) -> Parsed<Protocol> {
    match text.to_ascii_lowercase().as_str() {
        "http" => Ok(Protocol::Http),
        "https" => Ok(Protocol::Https),
        "h2c" => Ok(Protocol::H2c),
        _ => Err("http, https or h2c"),
    }
}

/// Also returns a warning if the annotation names an entry point that skiff lacks.
pub fn entry_points(from: &mut Annotations<'_>, all: &StringMap) -> (EntryPoints, Option<Problem>) {
    let listed = from.take("router.entrypoints", string).unwrap_or_default();
    let names: Vec<&str> = list(&listed).collect();
    let has = |name| names.is_empty() || names.contains(&name);

    // A router with any TLS setting ignores plain requests.
    let tls_settings = format!("{PREFIX}router.tls.");
    let has_tls_settings =
        all.iter().any(|(key, value)| key.to_lowercase().starts_with(&tls_settings) && !value.is_empty());
    let needs_tls = from.take("router.tls", boolean).unwrap_or(has_tls_settings);

    let entry_points = match (has("web"), has("websecure")) {
        (false, false) => EntryPoints::Unknown,
        (false, true) => EntryPoints::WebSecure,
        (true, _) if needs_tls => EntryPoints::WebSecure,
        (true, false) => EntryPoints::Web,
        (true, true) => EntryPoints::Both,
    };
    let warning = names.iter().find(|name| !matches!(**name, "web" | "websecure")).map(|name| {
        let consequence = if entry_points == EntryPoints::Unknown { "; all requests get status 503" } else { "" };
        let message = format!("there is no entry point {name:.200}, only web and websecure{consequence}");
        Problem("UnknownEntryPoint", message)
    });
    (entry_points, warning)
}

pub fn path_matcher(text: &str) -> Parsed<PathMatcher> {
    match text {
        "Path" => Ok(PathMatcher::Exact),
        "PathPrefix" => Ok(PathMatcher::Prefix),
        "PathRegexp" => Ok(PathMatcher::Regexp),
        _ => Err("Path, PathPrefix or PathRegexp"),
    }
}
