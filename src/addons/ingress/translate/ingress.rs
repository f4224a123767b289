//! Translates Ingresses.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use http::{HeaderName, StatusCode};

use super::super::expression::{Anchor, Budget, literal_start};
use super::super::path::PathMatch;
use super::super::priority;
use super::super::reservation::Certificate;
use super::super::rule::{Backend, Filter, Reach, Rule, Source};
use super::super::snippet::{Snippets, Step};
use super::super::spelling::LooseMatch;
use super::super::status;
use super::super::table::{Condition, Frontend, PortProtocol, Route, TextMatch, Tls};
use super::super::traefik::chart::WEB;
use super::annotations::{self, Options, SERVER_SNIPPET};
use super::canary::{CanaryPath, is_canary};
use super::challenges::is_solver;
use super::host_claims::implied_tls;
use super::ingress_class::{self, Dialect};
use super::limits::Limit;
use super::snippets::HostSnippet;
use super::traefik::{self, EntryPoints, PathMatcher, TLS_OPTIONS};
use super::{Problem, Translator, guards};
use skiff_object::kind::INGRESS;
use skiff_object::view::{Ingress, IngressBackend, IngressClass, IngressPath, IngressSpec, IngressTls};

/// Of expressions, and of the patterns of Traefik 2.
pub const PATTERN_MARKS: [char; 4] = ['*', '(', '[', '{'];

/// The first Ingress that asked for something, by a description of it.
pub type Claims = HashMap<String, (Source, EntryPoints)>;

/// The Ingresses of skiff's classes, the oldest first.
pub struct Served {
    canaries: Vec<Source>,
    others: Vec<(Source, Options)>,
}

/// Which requests for a path an Ingress gets.
#[derive(Clone, Copy)]
enum Share {
    All,
    /// Those with this scheme. An older Ingress has the path for the other entry point.
    Scheme(&'static str),
    /// Those that no other Ingress has the path for.
    Rest,
    /// Those for which it has the higher priority. An older Ingress of its namespace has the same path.
    ByPriority,
}

impl Served {
    pub fn sources(&self) -> impl Iterator<Item = &Source> {
        self.others.iter().map(|(source, _)| source)
    }
}

impl Share {
    fn restrict(self, route: &mut Route) {
        route.precedence[2] = match self {
            Self::Rest | Self::ByPriority => 0,
            Self::All => 1,
            Self::Scheme(scheme) => {
                // The proxy sets this header before it chooses a route.
                let header = HeaderName::from_static("x-forwarded-proto");
                route.conditions = [Condition::Header(header, TextMatch::Exact(scheme.into()))].into();
                2
            }
        };
    }
}

/// Equal for paths that compete with each other.
pub fn describe(host: &str, path: &IngressPath) -> String {
    let host = if host.is_empty() { "*" } else { host };
    match path.path_type.as_str() {
        "Exact" => ["path ", host, &path.path].concat(),
        _ => ["prefix ", host, path.path.trim_end_matches('/')].concat(),
    }
}

/// The size of an Ingress for [`Limit::Routes`].
pub fn table_entries(spec: &IngressSpec) -> usize {
    let defaults = usize::from(spec.default_backend.is_some());
    let paths = spec.rules.iter().map(|rule| (rule.http.as_ref().map_or(0, |http| http.paths.len()) + defaults).max(1));
    let tls_hosts = spec.tls.iter().map(|tls| tls.hosts.len().max(1));
    paths.chain(tls_hosts).sum::<usize>() + defaults
}

/// Whether Traefik's way to match a prefix, in which `/api` is the start of `/api-docs`, is allowed and differs.
fn is_open_ended(path: &IngressPath) -> bool {
    let ends_within_segment = !path.path.is_empty() && !path.path.ends_with('/');
    path.path_type == "ImplementationSpecific" && ends_within_segment && !path.path.contains(PATTERN_MARKS)
}

/// The start of all that the author may have meant to protect with a prefix, if that is more than whole segments.
fn meant_start(path: &IngressPath, dialect: Dialect) -> Option<String> {
    // ingress-nginx reads it as an expression if another Ingress of the host has one, and Traefik 2 has `{patterns}`.
    if path.path.contains(PATTERN_MARKS) {
        return Some(literal_start(&path.path, Anchor::Start));
    }
    // Both take `/admin` for the start of `/admin.php`. Other characters would not be taken literally by `Start`.
    let is_word = |it: char| it.is_ascii_alphanumeric() || "/-_".contains(it);
    let is_textual = path.path_type == "ImplementationSpecific" || dialect == Dialect::Traefik;
    let is_open_ended = is_textual && !path.path.ends_with('/');
    (is_open_ended && path.path.chars().all(is_word)).then(|| path.path.clone())
}

/// Whether one of the names in `spec.tls` is valid for `host`.
fn has_tls(names: &HashSet<&str>, host: &str) -> bool {
    let parent = host.split_once('.').filter(|_| !names.is_empty());
    names.contains(host) || parent.is_some_and(|(_, rest)| names.contains(["*.", rest].concat().as_str()))
}

impl Translator<'_> {
    /// Reads the annotations, and opens the ports.
    pub(super) fn served_ingresses(&mut self) -> Served {
        let classes = self.inputs.routes.list::<IngressClass>("");
        let state = self.routers.state.clone();
        let sources = self.oldest_first(&[&INGRESS]);
        let mut served = Served { canaries: Vec::new(), others: Vec::with_capacity(sources.len()) };
        for source in sources {
            let Some(class) = ingress_class::serving_class(&source.object, &classes, &state) else {
                // Nodes record no warnings.
                let problem =
                    self.inputs.addresses.and_then(|_| ingress_class::why_unserved(&source.object, &classes, &state));
                problem.into_iter().for_each(|problem| self.warn(&source, problem));
                continue;
            };
            self.join_class(&source, class);
            if is_canary(&source) {
                served.canaries.push(source);
                continue;
            }

            let Some(_working) = self.enter(&source) else {
                self.close_skipped(&source);
                continue;
            };
            let dialect = ingress_class::dialect(&source.object, &state);
            let (options, problems) = annotations::read(&source.object.meta().annotations, dialect, &state.chart);
            problems.into_iter().for_each(|problem| self.warn(&source, problem));
            self.read_host_guards(&source, &options);

            self.listen(&source, PortProtocol::Http);
            let has_tls = !source.object.view::<Ingress>().spec.tls.is_empty();
            let has_websecure = match options.entry_points {
                EntryPoints::WebSecure => true,
                EntryPoints::Both => {
                    dialect == Dialect::Traefik || self.out.table.settings.default_certificate.is_some()
                }
                EntryPoints::Web | EntryPoints::Further | EntryPoints::Unknown => false,
            };
            if has_tls || has_websecure || options.is_passthrough || self.redirects_all_hosts(&options) {
                self.listen(&source, PortProtocol::Tls);
            } else if dialect == Dialect::Traefik && state.has_k3s_defaults {
                self.expect_websecure(&source);
            }
            served.others.push((source, options));
        }
        served
    }

    pub(super) fn ingresses(&mut self, mut served: Served) {
        let mut claims = Claims::with_capacity(served.others.len());
        for source in &served.canaries {
            if let Some(_working) = self.enter(source) {
                self.read_canary(source);
            }
        }
        for (source, options) in served.others.iter_mut().filter(|(_, options)| options.has_parts_to_read()) {
            if let Some(_working) = self.enter(source) {
                self.read_snippets(source, options);
                self.read_traefik_objects(source, options);
            }
        }
        for (source, options) in served.others {
            match self.enter(&source) {
                Some(_working) => self.ingress(&source, options, &mut claims),
                None => self.close_skipped(&source),
            }
            self.status(&source, status::of_ingress);
        }
        self.add_routers(&mut claims);
        self.complete_hosts();
        self.report_unused_canaries();
    }

    fn read_host_guards(&mut self, source: &Source, options: &Options) {
        let is_applied = |key: &&str| {
            let key = key.to_ascii_lowercase();
            (options.server_snippet.is_some() && key.ends_with(SERVER_SNIPPET))
                || (options.tls_options.is_some() && key == format!("{}{TLS_OPTIONS}", traefik::PREFIX))
        };
        if let Some(key) = guards::for_whole_host(&source.object.meta().annotations).find(|key| !is_applied(key)) {
            self.close_whole_hosts(source, key);
        }
    }

    /// Notes the hosts that an annotation restricts as a whole. Other namespaces are not affected by it.
    pub(super) fn close_whole_hosts(&mut self, source: &Source, key: &str) {
        let cause: Arc<str> = format!("{key} of {source}").into();
        for rule in &source.object.view::<Ingress>().spec.rules {
            self.closed_hosts
                .entry((source.namespace().to_owned(), rule.host.clone()))
                .or_insert_with(|| cause.clone());
        }
    }

    fn ingress(&mut self, source: &Source, mut options: Options, claims: &mut Claims) {
        let spec = &source.object.view::<Ingress>().spec;
        if let Err(problem) = self.usage.reserve(source, Limit::Routes, table_entries(spec)) {
            self.warn(source, problem);
            return self.close_hosts(source, if options.has_guards() { Route::overriding } else { Route::fallback });
        }

        options.password = self.password_filter(source, &options.auth);
        let offers_certificates = options.dialect == Dialect::Traefik || options.redirects_www;
        for tls in spec.tls.iter().filter(|_| !options.is_passthrough) {
            self.ingress_tls(source, offers_certificates, tls, claims);
        }
        // The user has not named this Secret, so it is no mistake that it is missing.
        if let Some(tls) = implied_tls(source, spec, &self.routers.state).filter(|_| !options.is_passthrough)
            && self.certificate(source.namespace(), &tls.secret_name).is_ok()
        {
            self.listen(source, PortProtocol::Tls);
            self.ingress_tls(source, offers_certificates, &tls, claims);
        }
        let further_ports = self.further_ports(source, &options);

        let tls_names = spec.tls.iter().flat_map(|tls| &tls.hosts).map(String::as_str).collect();
        for rule in &spec.rules {
            let host = rule.host.as_str();
            if !self.may_use_host(source, host, Certificate::Other) {
                continue;
            }
            let has_tls = has_tls(&tls_names, host);
            if has_tls && self.out.table.lacks_certificate(host) {
                // Only for the warning: plain HTTP is still served.
                self.may_use_host(source, host, Certificate::OfGateway);
            }

            if options.redirects_www {
                self.hosts.redirected_to.entry(host.to_owned()).or_insert_with(|| source.clone());
            }
            if options.dialect == Dialect::Traefik && !host.is_empty() {
                self.hosts.uncertified.push((host.to_owned(), source.clone()));
            }

            let shown = if host.is_empty() { "*" } else { host };
            let filters = self.ingress_filters(source, &options, host, has_tls || options.is_passthrough);
            self.add_priority_guards(source, &options, rule, &filters);
            for path in rule.http.iter().flat_map(|http| &http.paths) {
                let description = describe(host, path);
                let Some(share) = self.claim_path(source, &description, &options, claims) else { continue };
                let canary = self.take_canary(source, &description);
                let mut filters = filters.clone();
                // A certificate authority has no password. A canary would get these requests without one, too.
                if is_solver(path) && canary.is_none() {
                    filters.retain(|filter| !filter.authenticates());
                }
                let rule = self.ingress_rule(source, &options, host, filters, &path.backend, canary);
                if options.is_passthrough && self.claim(source, format!("TLS for {shown}"), claims) {
                    self.out
                        .table
                        .ingress_tls
                        .get_or_insert(host, || (source.clone(), Tls::Stream(None, rule.clone())));
                }

                let mut route = self.ingress_route(host, path, &options, rule);
                for key in &further_ports {
                    self.out
                        .table
                        .ports
                        .get_mut(key)
                        .into_iter()
                        .for_each(|port| port.routers.add(host, route.clone()));
                }
                share.restrict(&mut route);
                if options.priority.is_some() || matches!(share, Share::ByPriority) || route.rule.has_guards() {
                    self.rank(host, &options, &route, share);
                }
                self.add_ingress_route(host, route, &options);
            }
            if let Some(backend) = &spec.default_backend {
                let rule = self.ingress_rule(source, &options, host, filters, backend, None);
                self.out.table.ingress_routes.add(host, Route::fallback(rule));
            }
        }
        // Traefik ignores a default backend beside rules. Under another name, it would lack the guards of their hosts.
        if let Some(backend) = &spec.default_backend
            && (options.dialect != Dialect::Traefik || spec.rules.is_empty())
            && self.claim(source, "the default backend for other hosts".into(), claims)
        {
            let filters = self.ingress_filters(source, &options, "", false);
            let rule = self.ingress_rule(source, &options, "", filters, backend, None);
            self.out.table.ingress_routes.add("", Route::fallback(rule));
        }
    }

    /// Without reading its annotations, which may be what has crashed, and which may be guards.
    fn close_skipped(&mut self, source: &Source) {
        self.listen(source, PortProtocol::Http);
        if !source.object.view::<Ingress>().spec.tls.is_empty() {
            self.listen(source, PortProtocol::Tls);
        }
        self.close_hosts(source, Route::overriding);
    }

    /// Answers 503 in place of an Ingress. `place` decides whether other Ingresses keep their paths on its hosts.
    fn close_hosts(&mut self, source: &Source, place: fn(Arc<Rule>) -> Route) {
        let route = place(self.closed_rule(source, StatusCode::SERVICE_UNAVAILABLE));
        let spec = &source.object.view::<Ingress>().spec;
        for host in spec.rules.iter().map(|rule| rule.host.as_str()).collect::<BTreeSet<_>>() {
            if self.usage.reserve(source, Limit::ClosedHosts, 1).is_ok() {
                self.out.table.ingress_routes.add(host, route.clone());
            }
        }
    }

    fn listen(&mut self, source: &Source, protocol: PortProtocol) {
        let settings = &self.out.table.settings;
        let number = if protocol == PortProtocol::Tls { settings.https_port } else { settings.http_port };
        let frontend = self.frontend_of(source);
        match self.out.table.open((number, frontend), protocol, source) {
            Some(port) => port.serves_ingresses = true,
            None => self.warn(source, Problem("Conflict", format!("port {number} is set for both HTTP and HTTPS"))),
        }
        if let Some(verdict) = self.verdict(source) {
            verdict.ports.insert(number);
        }
    }

    /// Returns whether no older Ingress has `what`, and warns otherwise.
    fn claim(&mut self, source: &Source, what: String, claims: &mut Claims) -> bool {
        if let Some(owner) =
            claims.get(&what).map(|(owner, _)| owner).filter(|owner| owner.object.key() != source.object.key())
        {
            // The Ingresses of one host often each name a certificate or a default backend.
            self.remark(source, Problem("Conflict", format!("{what} is already served by {owner}")));
            return false;
        }
        claims.insert(what, (source.clone(), EntryPoints::Both));
        true
    }

    /// As [`Self::claim`]. With Traefik, a namespace often has the same path once for each entry point.
    fn claim_path(&mut self, source: &Source, path: &str, options: &Options, claims: &mut Claims) -> Option<Share> {
        let wanted = options.entry_points;
        if matches!(wanted, EntryPoints::Further | EntryPoints::Unknown) {
            return Some(Share::Rest);
        }
        // A site is often published in a public class and in a private one.
        let key = match self.frontend_of(source) {
            Frontend::Shared => path.to_owned(),
            other => format!("{other:?} {path}"),
        };
        let Some((owner, taken)) = claims.get_mut(&key) else {
            claims.insert(key, (source.clone(), wanted));
            return Some(Share::All);
        };

        let is_same_namespace = owner.namespace() == source.namespace();
        let scheme = match (*taken, wanted) {
            _ if owner.object.key() == source.object.key() => return Some(Share::All),
            (EntryPoints::Web, EntryPoints::WebSecure | EntryPoints::Both) if is_same_namespace => "https",
            (EntryPoints::WebSecure, EntryPoints::Web) if is_same_namespace => "http",
            _ if is_same_namespace && (options.priority.is_some() || traefik::has_priority(owner)) => {
                return Some(Share::ByPriority);
            }
            _ => {
                self.warn(source, Problem("Conflict", format!("{path} is already served by {owner}")));
                return None;
            }
        };
        *taken = EntryPoints::Both;
        Some(Share::Scheme(scheme))
    }

    pub(super) fn ingress_route(
        &mut self,
        host: &str,
        path: &IngressPath,
        options: &Options,
        mut rule: Arc<Rule>,
    ) -> Route {
        let matcher =
            if path.path_type == "ImplementationSpecific" { options.path_matcher } else { PathMatcher::Prefix };
        let is_exact = path.path_type == "Exact" || matcher == PathMatcher::Exact;
        let anchor = if matcher == PathMatcher::Regexp { Anchor::Anywhere } else { Anchor::Start };
        let mut length = path.path.trim_end_matches('/').len();

        let matched = if is_exact {
            PathMatch::exact(&path.path)
        } else if options.uses_regex || matcher == PathMatcher::Regexp {
            self.expression(&rule.source, &path.path, anchor).map(PathMatch::Regex).unwrap_or_else(|why| {
                let start = literal_start(&path.path, anchor);
                let message = format!("{:.200}: {why:.400}; requests for {start:.200}* get status 503", path.path);
                self.warn(&rule.source, Problem("InvalidPath", message));

                // Without guards, there is no reason to take requests from the longer paths that work.
                if !rule.has_guards() {
                    length = start.trim_end_matches('/').len();
                }
                rule = self.closed_rule(&rule.source, StatusCode::SERVICE_UNAVAILABLE);
                PathMatch::Start(start.into())
            })
        } else if options.dialect == Dialect::Traefik && is_open_ended(path) {
            PathMatch::text(&path.path)
        } else {
            PathMatch::prefix(&path.path)
        };

        // Everybody may lower the priority of their own path.
        let usual = traefik::priority(host, &path.path, is_exact);
        let wanted =
            options.priority.filter(|it| *it < usual || (!host.is_empty() && self.owns_host(&rule.source, host)));
        let priority = wanted.unwrap_or(usual);

        let rank = |number: i64| usize::try_from(number.max(1)).unwrap_or(usize::MAX);
        let precedence = match wanted {
            None => [1 + usize::from(is_exact), length, 0, 0, 0],
            // It follows all usual paths, and `rank` lifts it above those with a still lower priority.
            Some(wanted) if wanted < usual => [0, rank(wanted), 0, 0, 0],
            Some(wanted) => [1 + usize::from(is_exact), length.saturating_add(rank(wanted - usual)), 0, 0, 0],
        };
        let in_full = options.priority.unwrap_or_else(|| traefik::priority_of_pattern(host, &path.path, is_exact));
        let traefik_priority = priority::in_traefik(in_full);
        let mut route = Route { path: matched, precedence, priority, traefik_priority, ..Route::fallback(rule) };
        self.guard_spellings(&mut route);
        if let (Some(loose_path), PathMatch::Prefix(_)) = (&mut route.loose_path, &route.path)
            && let Some(start) = meant_start(path, options.dialect)
        {
            *loose_path = LooseMatch::start(&start);
        }
        route
    }

    /// Lets a route win by Traefik's priority, where Kubernetes' order of hosts and paths would choose another.
    fn rank(&mut self, host: &str, options: &Options, route: &Route, share: Share) {
        if host.is_empty() || host.starts_with('*') {
            if options.priority.is_some() || options.dialect == Dialect::Traefik {
                self.out.table.ranked_patterns.add(host, Route { priority: route.traefik_priority, ..route.clone() });
            }
        } else if (options.priority.is_some() || matches!(share, Share::ByPriority))
            && self.owns_host(&route.rule.source, host)
        {
            self.out.table.ranked_ingresses.add(host, route.clone());
        }
    }

    fn add_ingress_route(&mut self, host: &str, route: Route, options: &Options) {
        let mut budget = Budget::SHARED_THREAD;
        let has_app_root = options.filters.iter().any(|filter| matches!(filter, Filter::AppRoot(_)));
        if has_app_root && !route.path.matches("/", &mut budget) {
            let root = Route { path: PathMatch::exact("/"), ..Route::fallback(route.rule.clone()) };
            self.out.table.ingress_routes.add(host, root);
        }
        self.out.table.ingress_routes.add(host, route);
    }

    fn ingress_filters(&mut self, source: &Source, options: &Options, host: &str, has_tls: bool) -> Vec<Filter> {
        if !self.closed_hosts.is_empty()
            && let Some(cause) = self.closed_hosts.get(&(source.namespace().to_owned(), host.to_owned()))
        {
            let message = format!("{cause} is not supported, and applies to the whole host; {}", guards::CONSEQUENCE);
            self.warn(source, Problem("UnsupportedAnnotation", message));
            return vec![Filter::Respond(StatusCode::SERVICE_UNAVAILABLE)];
        }

        let https_port = self.out.table.settings.https_port;
        let redirects_tls_hosts = options.redirects_to_tls.unwrap_or(options.dialect != Dialect::Traefik);
        let prefers_tls = options.forces_tls || self.redirects_all_hosts(options) || (has_tls && redirects_tls_hosts);
        let redirect = match options.entry_points {
            EntryPoints::WebSecure => Some(Filter::RequireTls(https_port)),
            _ => prefers_tls.then_some(Filter::PreferTls(https_port)),
        };
        let auth_url = self.auth_url_filter(source, &options.auth, host);
        [redirect, options.password.clone(), auth_url]
            .into_iter()
            .flatten()
            .chain(options.filters.iter().cloned())
            .collect()
    }

    fn host_snippet(&self, source: &Source, host: &str) -> Option<&HostSnippet> {
        // Most clusters have none, and the key would be allocated for each path.
        if self.host_snippets.is_empty() {
            return None;
        }
        self.host_snippets.get(&(source.namespace().to_owned(), host.to_owned()))
    }

    fn redirects_all_hosts(&self, options: &Options) -> bool {
        self.out.table.settings.redirects_to_tls && options.redirects_to_tls != Some(false)
    }

    fn ingress_rule(
        &mut self,
        source: &Source,
        options: &Options,
        host: &str,
        mut filters: Vec<Filter>,
        to: &IngressBackend,
        canary: Option<CanaryPath>,
    ) -> Arc<Rule> {
        let service = self.service_options(source, to, options.dialect);
        if service.is_closed {
            filters = vec![Filter::Respond(StatusCode::SERVICE_UNAVAILABLE)];
        }

        let protocol = options.protocol.or(service.protocol);
        let of_host = self.host_snippet(source, host);
        let snippets = of_host.map(|known| &known.snippet).into_iter().chain(&options.policy.snippets.of_path);
        let answers_itself = filters.iter().any(Filter::is_redirect)
            || snippets.flat_map(|snippet| &snippet.block.steps).any(Step::answers_all);
        if answers_itself && let Some(verdict) = self.verdict(source) {
            verdict.answers_itself = true;
        }

        let mut policy = options.policy.clone();
        let upstream = self.ingress_upstream(source, to, protocol);
        let upstream = upstream.and_then(|upstream| self.through_transport(source, &service, upstream, &mut policy));
        let upstream = upstream.map_err(|problem| {
            if answers_itself {
                self.remark(source, problem)
            } else {
                self.warn(source, problem)
            }
            StatusCode::SERVICE_UNAVAILABLE
        });
        let mut backends = vec![Backend { weight: 1, filters: Vec::new(), upstream }];
        let canary = canary.and_then(|canary| self.add_canary(canary, protocol, &mut backends));

        policy.canary = canary;
        policy.affinity_cookie = policy.affinity_cookie.or(service.affinity_cookie);
        if filters.iter().any(|filter| matches!(filter, Filter::Respond(_))) {
            policy.snippets = Snippets::default();
        } else if let Some(known) = self.host_snippet(source, host) {
            policy.snippets.of_host = Some(known.snippet.clone());
            policy.idle_timeout = policy.idle_timeout.max(known.idle_timeout);
        }

        // Without the rule, its requests would get past its guards to other paths, or be redirected to nothing.
        let needs_tls_too = |filter: &Filter| filter.is_guard() || matches!(filter, Filter::PreferTls(_));
        let is_plain_only = options.dialect == Dialect::Traefik
            && options.entry_points == EntryPoints::Web
            && policy.snippets.is_empty()
            && !filters.iter().any(needs_tls_too);
        // But at the other port, they would get past the guards of the entry point.
        let web = self.routers.state.chart.entry_points.get(WEB);
        let is_behind_web = options.entry_points == EntryPoints::Web
            && web.is_some_and(|web| web.closed_by.is_some() || !web.middlewares.is_empty());
        if options.entry_points == EntryPoints::Further {
            policy.reach = Reach::Neither;
        } else if is_plain_only || is_behind_web {
            policy.reach = Reach::Plain;
        }
        self.rule(source, filters, backends, policy)
    }

    /// With `is_offered`, the certificate also serves the other hosts of its namespace that it names.
    pub(super) fn ingress_tls(&mut self, source: &Source, is_offered: bool, tls: &IngressTls, claims: &mut Claims) {
        if tls.secret_name.is_empty() {
            return;
        }
        let certificate = match self.certificate(source.namespace(), &tls.secret_name) {
            Ok(certificate) => certificate,
            Err(problem) => return self.warn(source, problem),
        };

        // Traefik goes by the names in a certificate, whatever hosts the Ingress lists.
        if is_offered {
            self.hosts.offer(source.namespace(), &tls.secret_name, &certificate);
        }

        // The first name was counted with the Ingress.
        let more_names = if tls.hosts.is_empty() { certificate.names.len().saturating_sub(1) } else { 0 };
        if let Err(problem) = self.usage.reserve(source, Limit::Routes, more_names) {
            return self.warn(source, problem);
        }

        for host in if tls.hosts.is_empty() { &certificate.names[..] } else { &tls.hosts } {
            if !self.may_use_host(source, host, Certificate::Other) {
                continue;
            }
            self.check_certificate(source, &tls.secret_name, &certificate, host);
            let served = &certificate.served;
            let known = self.out.table.ingress_tls.get(host);
            let is_same = matches!(known, Some((_, Tls::Http(Some(known)))) if Arc::ptr_eq(known, served));
            if !is_same && self.claim(source, format!("TLS for {host}"), claims) {
                self.out.table.ingress_tls.get_or_insert(host, || (source.clone(), Tls::Http(Some(served.clone()))));
            }
        }
    }
}
