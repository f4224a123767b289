//! The supported annotations of ingress-nginx.

use std::sync::Arc;
use std::time::Duration;

use http::header::HOST;
use http::{HeaderName, HeaderValue, StatusCode};

use super::super::path::PathRewrite;
use super::super::rule::{Cors, Filter, HeaderEdit, Policy, Protocol};
use super::super::settings::{Annotations, Parsed, Unused, boolean, list, networks, number};
use super::super::template::{self, Template};
use super::auth::AuthOptions;
use super::ingress_class::Dialect;
use super::traefik::{self, EntryPoints, PathMatcher};
use super::{Problem, guards};
use crate::traefik::chart::Chart;
use skiff_object::StringMap;

pub const PREFIX: &str = "nginx.ingress.kubernetes.io/";
pub const CONFIGURATION_SNIPPET: &str = "configuration-snippet";
pub const SERVER_SNIPPET: &str = "server-snippet";
pub const AFFINITY_COOKIE: &str = "INGRESSCOOKIE";
const REWRITE_TARGET: &str = "nginx.ingress.kubernetes.io/rewrite-target";
const TRIES_MAX: usize = 10;
const LOCATION: &str = "a URL or a path with known variables, such as $host and $request_uri";

/// What the annotations of one Ingress ask for.
pub struct Options {
    pub dialect: Dialect,
    pub filters: Vec<Filter>,
    pub auth: AuthOptions,
    /// The filter for basic authentication, once its Secret has been read.
    pub password: Option<Filter>,
    pub policy: Policy,
    pub protocol: Option<Protocol>,
    pub entry_points: EntryPoints,
    pub further_entry_points: Vec<String>,
    /// The names of Traefik's Middlewares and of a TLSOption, as in the annotations.
    pub middlewares: Vec<String>,
    pub tls_options: Option<String>,
    pub path_matcher: PathMatcher,
    /// It replaces the priority that Traefik derives from the length of a path.
    pub priority: Option<i64>,
    pub uses_regex: bool,
    pub is_passthrough: bool,
    /// Redirect to HTTPS for hosts in `spec.tls`. If unset, the dialect and the settings decide.
    pub redirects_to_tls: Option<bool>,
    /// Redirect to HTTPS for all hosts.
    pub forces_tls: bool,
    pub redirects_www: bool,
    pub configuration_snippet: Option<Arc<str>>,
    pub server_snippet: Option<Arc<str>>,
}

impl Options {
    /// Whether it has snippets, or names objects of Traefik. Both are read in a pass of their own.
    pub(crate) fn has_parts_to_read(&self) -> bool {
        self.configuration_snippet.is_some()
            || self.server_snippet.is_some()
            || !self.middlewares.is_empty()
            || self.tls_options.is_some()
    }

    /// Whether some clients may be kept out.
    pub(crate) fn has_guards(&self) -> bool {
        self.auth.is_required()
            || self.entry_points == EntryPoints::WebSecure
            || self.filters.iter().any(Filter::is_guard)
            || !self.middlewares.is_empty()
            || self.configuration_snippet.is_some()
            || self.server_snippet.is_some()
    }
}

pub fn read(all: &StringMap, dialect: Dialect, chart: &Chart) -> (Options, Vec<Problem>) {
    let mut nginx = Annotations::new(all, PREFIX);
    let mut traefik = Annotations::new(all, traefik::PREFIX);
    let (entry_points, further_entry_points, unknown_entry_point) = traefik::entry_points(&mut traefik, all, chart);
    let filters = filters(&mut nginx);
    // Also for an invalid target: the closed paths have to be the ones that were meant.
    let rewrites = all.get(REWRITE_TARGET).is_some_and(|target| !target.trim().is_empty());
    let mut options = Options {
        dialect,
        filters,
        auth: AuthOptions::read(&mut nginx),
        password: None,
        entry_points,
        further_entry_points,
        middlewares: traefik.take("router.middlewares", traefik::names).unwrap_or_default(),
        tls_options: traefik.take(traefik::TLS_OPTIONS, traefik::names).and_then(|names| names.into_iter().next()),
        path_matcher: traefik.take("router.pathmatcher", traefik::path_matcher).unwrap_or(PathMatcher::Prefix),
        priority: traefik.take("router.priority", number).filter(|priority| *priority != 0),
        policy: policy(&mut nginx, dialect),
        protocol: nginx.take("backend-protocol", protocol),
        uses_regex: nginx.take("use-regex", boolean).unwrap_or(false) || rewrites,
        is_passthrough: nginx.take("ssl-passthrough", boolean).unwrap_or(false),
        redirects_to_tls: nginx.take("ssl-redirect", boolean),
        forces_tls: nginx.take("force-ssl-redirect", boolean).unwrap_or(false),
        redirects_www: nginx.take("from-to-www-redirect", boolean).unwrap_or(false),
        configuration_snippet: nginx.take(CONFIGURATION_SNIPPET, |text| Ok(text.into())),
        server_snippet: nginx.take(SERVER_SNIPPET, |text| Ok(text.into())),
    };
    nginx.take("canary", boolean);
    // The leader reads this one, and orders the certificate.
    traefik.take("router.tls.certresolver", |_| Ok(()));

    let (mut problems, foreign) = guards::of_other_controllers(all);
    let mut is_closed = !problems.is_empty() || entry_points == EntryPoints::Unknown;
    problems.extend(unknown_entry_point);
    for Unused { name, value, reason, message } in nginx.unused().chain(traefik.unused()) {
        if guards::may_restrict(name, value) {
            is_closed = true;
            // First, because only some warnings of an object are recorded.
            problems.insert(0, Problem(reason, format!("{message}; {}", guards::CONSEQUENCE)));
        } else {
            problems.push(Problem(reason, message));
        }
    }
    problems.extend(foreign);
    if is_closed {
        options.filters = vec![Filter::Respond(StatusCode::SERVICE_UNAVAILABLE)];
    }
    (options, problems)
}

/// The filters, in the order in which they run.
fn filters(from: &mut Annotations<'_>) -> Vec<Filter> {
    let set = |name: HeaderName| move |value| Filter::RequestHeader(HeaderEdit::Set(name, value));
    let permanent = from.take("permanent-redirect-code", redirect_status).unwrap_or(StatusCode::MOVED_PERMANENTLY);
    let temporal = from.take("temporal-redirect-code", redirect_status).unwrap_or(StatusCode::FOUND);
    let filters = [
        from.take_list("denylist-source-range", networks).map(|it| Filter::Deny(it.into())),
        from.take_list("allowlist-source-range", networks).map(|it| Filter::Allow(it.into())),
        from.take_list("whitelist-source-range", networks).map(|it| Filter::Allow(it.into())),
        from.take("app-root", header).map(Filter::AppRoot),
        from.take("temporal-redirect", url).map(|url| Filter::RedirectTo(temporal, url)),
        from.take("permanent-redirect", url).map(|url| Filter::RedirectTo(permanent, url)),
        cors(from).map(|cors| Filter::Cors(Arc::new(cors))),
        from.take("rewrite-target", rewrite),
        from.take("upstream-vhost", header).map(set(HOST)),
        from.take("x-forwarded-prefix", header).map(set(HeaderName::from_static("x-forwarded-prefix"))),
    ];
    filters.into_iter().flatten().collect()
}

fn policy(from: &mut Annotations<'_>, dialect: Dialect) -> Policy {
    let mut default = Policy::default();
    if dialect != Dialect::Nginx {
        default.idle_timeout = traefik::IDLE_TIMEOUT;
    }
    let cookie = from.take("session-cookie-name", cookie_name);
    let affinity = from.take("affinity", |text| text.eq_ignore_ascii_case("cookie").then_some(()).ok_or("cookie"));
    let read_timeout = from.take("proxy-read-timeout", seconds).unwrap_or(default.idle_timeout);
    Policy {
        connect_timeout: from.take("proxy-connect-timeout", seconds).unwrap_or(default.connect_timeout),
        idle_timeout: read_timeout.max(from.take("proxy-send-timeout", seconds).unwrap_or_default()),
        total_timeout: None,
        tries: match from.take("proxy-next-upstream-tries", number).unwrap_or(default.tries) {
            0 => TRIES_MAX,
            tries => tries.min(TRIES_MAX),
        },
        body_bytes_max: from.take("proxy-body-size", size).filter(|size| *size > 0).unwrap_or(default.body_bytes_max),
        affinity_cookie: affinity.map(|()| cookie.unwrap_or_else(|| AFFINITY_COOKIE.into())),
        ..default
    }
}

fn cors(from: &mut Annotations<'_>) -> Option<Cors> {
    // All annotations are taken also without `enable-cors`, or they would count as unsupported.
    let origins: Option<Vec<String>> =
        from.take_list("cors-allow-origin", |text| Ok(list(text).map(str::to_owned).collect()));
    let methods = from.take("cors-allow-methods", header);
    let headers = from.take("cors-allow-headers", header);
    let exposed = from.take("cors-expose-headers", header);
    let allows_credentials = from.take("cors-allow-credentials", boolean);
    let max_age_secs = from.take("cors-max-age", number);
    if !from.take("enable-cors", boolean)? {
        return None;
    }

    let origins = origins.unwrap_or_else(|| vec!["*".into()]);
    Some(Cors {
        methods: methods.unwrap_or(HeaderValue::from_static("GET, PUT, POST, DELETE, PATCH, OPTIONS")),
        headers: headers.unwrap_or(HeaderValue::from_static(
            "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization",
        )),
        exposed: exposed.unwrap_or(HeaderValue::from_static("")),
        // ingress-nginx answers with a literal `*`, for which browsers refuse credentials.
        allows_credentials: allows_credentials.unwrap_or(true) && origins.iter().all(|origin| origin != "*"),
        max_age_secs: max_age_secs.unwrap_or(1_728_000),
        origins,
    })
}

fn protocol(text: &str) -> Parsed<Protocol> {
    match text.to_ascii_uppercase().as_str() {
        "HTTP" => Ok(Protocol::Http),
        "HTTPS" => Ok(Protocol::Https),
        "GRPC" => Ok(Protocol::H2c),
        "GRPCS" => Ok(Protocol::H2),
        _ => Err("HTTP, HTTPS, GRPC or GRPCS"),
    }
}

fn seconds(text: &str) -> Parsed<Duration> {
    let secs = text.trim_end_matches('s').parse::<u32>().ok().filter(|secs| *secs > 0);
    secs.map(|secs| Duration::from_secs(secs.into())).ok_or("a positive number of seconds")
}

fn size(text: &str) -> Parsed<u64> {
    let text = text.to_ascii_lowercase();
    let units = [("k", 1 << 10), ("m", 1 << 20), ("g", 1 << 30), ("", 1)];
    let bytes =
        units.iter().find_map(|(unit, bytes)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(*bytes));
    bytes.ok_or("a size such as 512k, 8m or 1g")
}

fn header(text: &str) -> Parsed<HeaderValue> {
    text.as_bytes().try_into().map_err(|_| "a single line of text")
}

pub fn cookie_name(text: &str) -> Parsed<Arc<str>> {
    text.parse::<HeaderName>().map(|_| Arc::from(text)).map_err(|_| "a cookie name")
}

fn url(text: &str) -> Parsed<Arc<Template>> {
    let is_valid = (text.contains("://") || text.starts_with(['/', '$'])) && header(text).is_ok();
    Template::parse(text).filter(|_| is_valid).map(Arc::new).ok_or(LOCATION)
}

fn rewrite(text: &str) -> Parsed<Filter> {
    if template::is_url(text) {
        let url = Template::parse_replacement(text).filter(|_| header(text).is_ok()).ok_or(LOCATION)?;
        return Ok(Filter::RedirectTo(StatusCode::FOUND, Arc::new(url)));
    }
    let is_valid = text.starts_with(['/', '$']) && format!("/{text}").parse::<http::Uri>().is_ok();
    is_valid.then(|| Filter::Rewrite(PathRewrite::Template(text.into()))).ok_or("a path or a URL")
}

fn redirect_status(text: &str) -> Parsed<StatusCode> {
    text.parse().ok().filter(StatusCode::is_redirection).ok_or("a redirect status such as 308")
}
