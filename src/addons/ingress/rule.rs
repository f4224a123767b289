//! What happens to a matched request: filters, limits and backends. Ingresses and Gateway routes both become these.

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{HeaderName, HeaderValue, StatusCode};
use ipnet::IpNet;

use super::auth::Auth;
use super::closed::Restriction;
use super::path::PathRewrite;
use super::snippet::Snippets;
use super::table::{Frontend, TextMatch};
use super::template::Template;
use super::traefik::middleware::{Middleware, Redirect as Redirection, RedirectTarget};
use super::trust::{BackendTls, TlsOptions};
use skiff_base::metrics::Histogram;
use skiff_client::ObjectEvent;
use skiff_object::kind::INGRESS;
use skiff_object::view::Reference;
use skiff_object::{Kind, ObjectRef};

/// The API object that something was translated from.
#[derive(Clone)]
pub struct Source {
    pub kind: &'static Kind,
    pub object: ObjectRef,
}

pub struct Rule {
    pub source: Source,
    /// An Ingress answers only at the addresses of its class.
    pub frontend: Frontend,
    pub filters: Vec<Filter>,
    pub backends: Vec<Backend>,
    pub policy: Policy,
    pub sequence: Sequence,
    /// The metric of responses with status 200, which saves most requests the lookup.
    pub successes: OnceLock<Arc<Histogram>>,
    /// A backend has served a request of the rule's object.
    pub has_served: AtomicBool,
}

#[derive(Clone)]
pub struct Policy {
    pub connect_timeout: Duration,
    /// Longest time without progress of the request or the response.
    pub idle_timeout: Duration,
    /// Longest time until the end of the response.
    pub total_timeout: Option<Duration>,
    pub tries: usize,
    pub body_bytes_max: u64,
    /// Name of the cookie that keeps a client on one endpoint.
    pub affinity_cookie: Option<Arc<str>>,
    /// Lets requests choose between the first backend and the second, which is a canary.
    pub canary: Option<Arc<Canary>>,
    pub snippets: Snippets,
    pub reach: Reach,
    /// Without these, a request needs to have passed the default options.
    pub tls_options: Option<Arc<TlsOptions>>,
    /// Traefik does that before its middlewares see a path.
    pub cleans_path: bool,
}

/// Which of the two usual ports serve the rule of an Ingress.
#[derive(Clone, Copy, PartialEq)]
pub enum Reach {
    Both,
    Plain,
    Tls,
    /// It is only for further entry points.
    Neither,
}

pub struct Canary {
    pub header: Option<HeaderName>,
    /// Without it, the header has to be `always` or `never`, like the cookie.
    pub header_value: Option<TextMatch>,
    pub cookie: Option<String>,
}

pub struct Backend {
    pub weight: u32,
    pub filters: Vec<Filter>,
    /// The status to answer with if the reference is invalid.
    pub upstream: Result<Arc<Upstream>, StatusCode>,
}

/// The usable endpoints of a Service port, or a host outside the cluster.
pub struct Upstream {
    pub service: String,
    pub endpoints: Vec<SocketAddr>,
    /// Resolved in place of `endpoints`.
    pub external: Option<External>,
    pub protocol: Protocol,
    /// Without it, certificates are not verified.
    pub tls: Option<Arc<BackendTls>>,
    pub sequence: Sequence,
}

#[derive(Clone)]
pub struct External {
    /// With its port.
    pub host: (String, u16),
    pub restriction: Option<Restriction>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    Http,
    Https,
    H2c,
    H2,
}

/// Every path of an Ingress gets a clone, so large values are shared.
#[derive(Clone)]
pub enum Filter {
    Respond(StatusCode),
    Allow(Arc<[IpNet]>),
    Deny(Arc<[IpNet]>),
    Auth(Arc<Auth>),
    /// Redirects plain HTTP to this port, except ACME challenges.
    PreferTls(u16),
    /// Redirects all plain HTTP to this port.
    RequireTls(u16),
    /// Redirects `/` to this path.
    AppRoot(HeaderValue),
    /// Redirects to a URL or a path, which can have the groups of the matched expression.
    RedirectTo(StatusCode, Arc<Template>),
    Redirect(Box<Redirect>),
    Rewrite(PathRewrite),
    RequestHeader(HeaderEdit),
    ResponseHeader(HeaderEdit),
    Cors(Arc<Cors>),
    Mirror(Arc<Mirror>),
    /// Runs after all other filters and after authentication.
    Middleware(Arc<Middleware>),
}

/// A redirect to the request's URL with some parts replaced.
#[derive(Clone, Default)]
pub struct Redirect {
    pub status: StatusCode,
    pub is_tls: Option<bool>,
    pub host: Option<String>,
    pub port: Option<u16>,
    pub path: Option<PathRewrite>,
}

#[derive(Clone)]
pub enum HeaderEdit {
    Set(HeaderName, HeaderValue),
    Add(HeaderName, HeaderValue),
    Remove(HeaderName),
}

pub struct Cors {
    /// Each may contain one `*`.
    pub origins: Vec<String>,
    pub methods: HeaderValue,
    pub headers: HeaderValue,
    pub exposed: HeaderValue,
    pub allows_credentials: bool,
    pub max_age_secs: u32,
}

pub struct Mirror {
    pub upstream: Arc<Upstream>,
    /// The share of requests to copy, as numerator and denominator.
    pub fraction: (u32, u32),
    pub sequence: Sequence,
}

/// Counts requests, to distribute them.
pub struct Sequence(AtomicU32);

impl Sequence {
    pub(crate) fn starting_at(first: u32) -> Self {
        Self(AtomicU32::new(first))
    }

    pub fn advance(&self) -> u32 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }

    /// A number below `limit`. Steps of the golden ratio spread even a few consecutive ones evenly.
    pub fn spread(&self, limit: u32) -> u32 {
        ((u64::from(self.advance().wrapping_mul(0x9e37_79b9)) * u64::from(limit)) >> 32) as u32
    }
}

impl Filter {
    /// Whether the filter keeps some clients out.
    pub(crate) fn is_guard(&self) -> bool {
        match self {
            Self::Middleware(middleware) => middleware.is_guard(),
            Self::Respond(_) | Self::Allow(_) | Self::Deny(_) | Self::Auth(_) | Self::RequireTls(_) => true,
            Self::PreferTls(_)
            | Self::AppRoot(_)
            | Self::RedirectTo(..)
            | Self::Redirect(_)
            | Self::Rewrite(_)
            | Self::RequestHeader(_)
            | Self::ResponseHeader(_)
            | Self::Cors(_)
            | Self::Mirror(_) => false,
        }
    }

    /// Returns whether the filter may answer all requests, so that its backend need not exist.
    pub(crate) fn is_redirect(&self) -> bool {
        match self {
            Self::Middleware(middleware) => {
                matches!(**middleware, Middleware::Redirect(Redirection { target: RedirectTarget::Url(_), .. }))
            }
            other => matches!(other, Self::RedirectTo(..)),
        }
    }

    /// Returns whether the filter is a guard that is known to show the request to no other service.
    pub(crate) fn decides_alone(&self) -> bool {
        let is_local = |it: &Middleware| matches!(it, Middleware::AllowList(_) | Middleware::BasicAuth(_));
        matches!(self, Self::Respond(_) | Self::Allow(_) | Self::Deny(_))
            || matches!(self, Self::Middleware(middleware) if is_local(middleware))
    }

    pub(crate) fn is_same_middleware(&self, other: &Self) -> bool {
        matches!((self, other), (Self::Middleware(own), Self::Middleware(other)) if Arc::ptr_eq(own, other))
    }

    pub(crate) fn authenticates(&self) -> bool {
        matches!(self, Self::Auth(_)) || matches!(self, Self::Middleware(middleware) if middleware.authenticates())
    }
}

impl Reach {
    pub(crate) fn includes(self, is_tls: bool) -> bool {
        self == Self::Both || self == if is_tls { Self::Tls } else { Self::Plain }
    }
}

impl Rule {
    /// The filters that keep some clients out, also those of its backends.
    pub(crate) fn guards(&self) -> impl Iterator<Item = &Filter> {
        let of_backends = self.backends.iter().flat_map(|backend| &backend.filters);
        self.filters.iter().chain(of_backends).filter(|filter| filter.is_guard())
    }

    /// Returns whether the rule of an Ingress is served at one of the usual ports.
    pub fn is_at(&self, frontend: Frontend, is_tls: bool) -> bool {
        self.frontend == frontend && self.policy.reach.includes(is_tls)
    }

    pub(crate) fn has_guards(&self) -> bool {
        self.guards().next().is_some()
    }

    /// Whether the guards are known to be the same. All paths of an Ingress have the same, except those that are closed.
    pub(crate) fn shares_guards(&self, other: &Self) -> bool {
        let is_closed = |rule: &Self| rule.filters.iter().any(|filter| matches!(filter, Filter::Respond(_)));
        let is_same_ingress = *self.source.kind == INGRESS && self.source.object.key() == other.source.object.key();
        std::ptr::eq(self, other) || (is_same_ingress && is_closed(self) == is_closed(other))
    }

    /// Whether more than the backend depends on how the path of a request is read.
    pub(crate) fn reads_path(&self) -> bool {
        let mut filters = self.filters.iter().chain(self.backends.iter().flat_map(|backend| &backend.filters));
        let reads_path = |filter: &Filter| match filter {
            Filter::Middleware(middleware) if matches!(**middleware, Middleware::Path(_)) => true,
            other => other.authenticates() || matches!(other, Filter::Rewrite(_)),
        };
        !self.policy.snippets.is_empty() || filters.any(reads_path)
    }

    /// Chooses a backend by weight. `None` if none has a weight.
    pub fn backend(&self) -> Option<&Backend> {
        let total = self.backends.iter().fold(0, |sum, backend| backend.weight.saturating_add(sum));
        let mut rest = if self.backends.len() > 1 { self.sequence.spread(total) } else { 0 };
        self.backends.iter().find(|backend| {
            let is_chosen = rest < backend.weight;
            rest = rest.saturating_sub(backend.weight);
            is_chosen
        })
    }
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(5),
            idle_timeout: Duration::from_secs(60),
            total_timeout: None,
            tries: 3,
            body_bytes_max: u64::MAX,
            affinity_cookie: None,
            canary: None,
            snippets: Snippets::default(),
            reach: Reach::Both,
            tls_options: None,
            cleans_path: false,
        }
    }
}

impl Source {
    pub fn namespace(&self) -> &str {
        self.object.key().namespace()
    }

    pub fn warning(&self, reason: &str, message: impl Into<String>) -> ObjectEvent {
        ObjectEvent::warning(Reference::to(self.kind, &self.object), reason, message)
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}/{}", self.kind.kind, self.namespace(), self.object.key().name())
    }
}
