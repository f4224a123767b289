//! Entry points: `web` and `websecure` are the ports of Ingresses, and the values of the chart can add more.

use std::sync::Arc;

use http::{HeaderName, StatusCode};

use super::fields::Field;
use crate::CLASS;
use crate::path::PathMatch;
use crate::rule::{Backend, Filter, Policy, Source};
use crate::table::{ACME_PATH, Condition, EntryPoint, Frontend, PortProtocol, Route, TextMatch};
use crate::traefik::chart::{Redirection, WEB, WEBSECURE};
use crate::traefik::matcher::Matcher;
use crate::traefik::middleware::{Middleware, Redirect, RedirectTarget};
use crate::translate::{Problem, Translator};
use skiff_object::kind::INGRESS_CLASS;

/// A route that skiff serves.
pub struct Served {
    pub source: Source,
    pub ports: Vec<(u16, Frontend)>,
}

impl Translator<'_> {
    pub(super) fn open_for_http(&mut self, source: Source) -> Served {
        // Certificate authorities and mistyped links come here.
        self.open_entry_point(&source, WEB, PortProtocol::Http);
        self.expect_websecure(&source);
        self.open_named(source, PortProtocol::Http)
    }

    pub(super) fn open_for_tcp(&mut self, source: Source) -> Served {
        self.open_named(source, PortProtocol::Tcp)
    }

    /// `plain` is the protocol of a route without TLS.
    fn open_named(&mut self, source: Source, plain: PortProtocol) -> Served {
        let tree = source.object.tree();
        let spec = Field::spec(&tree);
        let protocol = if spec.at("tls").given().is_some() { PortProtocol::Tls } else { plain };
        let names = self.entry_point_names(&source, &spec, plain);

        let mut ports = Vec::new();
        let mut problems = Vec::new();
        for name in names {
            match self.try_entry_point(&source, &name, protocol) {
                Ok(key) => ports.push(key),
                Err(problem) => problems.push(problem),
            }
        }
        ports.sort_unstable();
        ports.dedup();

        // A route with TLS often names `web` too, where Traefik does not serve it either.
        for problem in problems {
            if ports.is_empty() {
                self.warn(&source, problem);
            } else if problem.0 == "UnknownEntryPoint" {
                self.remark(&source, problem);
            }
        }
        Served { source, ports }
    }

    pub(super) fn entry_point_names(&mut self, source: &Source, spec: &Field<'_>, plain: PortProtocol) -> Vec<String> {
        match spec.at("entryPoints").texts() {
            Ok(listed) if listed.is_empty() => self.default_entry_points(plain),
            Ok(listed) => listed.into_iter().map(str::to_ascii_lowercase).collect(),
            Err(problem) => {
                self.warn(source, problem);
                Vec::new()
            }
        }
    }

    /// A further entry point has one protocol, so a route for HTTP must name it, unless it has the mark of a default.
    fn default_entry_points(&self, plain: PortProtocol) -> Vec<String> {
        let all = self.routers.state.chart.entry_points.iter();
        let marked: Vec<String> = all.clone().filter(|(_, it)| it.is_default).map(|(name, _)| name.clone()).collect();
        if !marked.is_empty() {
            return marked;
        }
        let further = all.filter(|_| plain == PortProtocol::Tcp).map(|(name, _)| name.clone());
        [WEB, WEBSECURE].map(str::to_owned).into_iter().chain(further).collect()
    }

    /// Returns the port, or warns and returns `None`.
    pub fn open_entry_point(&mut self, source: &Source, name: &str, protocol: PortProtocol) -> Option<(u16, Frontend)> {
        self.try_entry_point(source, name, protocol).map_err(|problem| self.warn(source, problem)).ok()
    }

    fn try_entry_point(
        &mut self,
        source: &Source,
        name: &str,
        wanted: PortProtocol,
    ) -> Result<(u16, Frontend), Problem> {
        let Some(number) = self.port_of_entry_point(name) else {
            let message = format!("there is no entry point {name:.200}: expose it in the HelmChartConfig traefik");
            return Err(Problem("UnknownEntryPoint", message));
        };

        let is_tls = name == WEBSECURE || self.routers.state.chart.entry_points.get(name).is_some_and(|it| it.is_tls);
        let protocol = if is_tls && wanted == PortProtocol::Http { PortProtocol::Tls } else { wanted };
        let is_possible = match name {
            WEB => protocol == PortProtocol::Http,
            WEBSECURE => protocol == PortProtocol::Tls,
            _ => true,
        };
        let key = (number, self.frontend_of(source));
        if !is_possible || self.out.table.open(key, protocol, source).is_none() {
            return Err(Problem("Conflict", format!("the entry point {name} serves another protocol than this route")));
        }

        if let Some(verdict) = self.verdict(source) {
            verdict.ports.insert(number);
        }
        Ok(key)
    }

    pub fn port_of_entry_point(&self, name: &str) -> Option<u16> {
        match name {
            WEB => Some(self.out.table.settings.http_port),
            WEBSECURE => Some(self.out.table.settings.https_port),
            _ => self.routers.state.chart.entry_points.get(name)?.port,
        }
    }

    /// Traefik answers 404 in HTTPS also where all routes are for `web`. Every route has a better claim to the port.
    pub fn open_websecure(&mut self) {
        if self.routers.state.chart.entry_points.get(WEBSECURE).is_some_and(|it| it.closed_by.is_some()) {
            return;
        }
        let table = &mut self.out.table;
        let https_port = table.settings.https_port;
        table.spare_port = table.user_of(https_port).is_none().then_some(https_port);
        for (frontend, source) in std::mem::take(&mut self.routers.first_routes) {
            table.open((https_port, frontend), PortProtocol::Tls, &source);
        }
    }

    /// Notes a route that was written for Traefik.
    pub fn expect_websecure(&mut self, source: &Source) {
        self.routers.first_routes.entry(self.frontend_of(source)).or_insert_with(|| source.clone());
    }

    /// Applies what the chart says of each entry point to its port.
    pub(super) fn complete_entry_points(&mut self) {
        let Some(class) = self.inputs.routes.object(&INGRESS_CLASS.key("", CLASS)) else { return };
        let class = Source { kind: &INGRESS_CLASS, object: class.clone() };
        let state = self.routers.state.clone();

        let is_for_pods = state.chart.is_internal || !state.chart.only_addresses.is_empty();
        let pods = is_for_pods.then(|| self.inputs.network.pod_networks.to_vec());
        self.out.table.external_addresses.clone_from(&state.chart.only_addresses);
        self.out.table.source_ranges = pods.or_else(|| state.chart.source_ranges.clone());

        for (name, wanted) in &state.chart.entry_points {
            let Some(number) = self.port_of_entry_point(name) else { continue };
            let unknown = wanted.closed_by.as_ref().map(|value| {
                Problem("UnsupportedField", format!("the value {value} of the HelmChartConfig may keep clients out"))
            });
            let chain = unknown.map_or_else(|| self.named_chain(&class, &wanted.middlewares), Err);
            let filters = chain.map(|chain| chain.filters).unwrap_or_else(|Problem(reason, why)| {
                let message = format!("{why}; all requests to the entry point {name} get status 503");
                self.close_entry_point(&class, number, Problem(reason, message));
                vec![Filter::Respond(StatusCode::SERVICE_UNAVAILABLE)]
            });

            let trusted_proxies = [&self.out.table.settings.trusted_proxies[..], &wanted.trusted_proxies].concat();
            let redirects_to = wanted.redirect.as_ref().map(|redirection| self.port_behind(redirection));
            let proxy_protocol = wanted.proxy_protocol.clone();
            let entry_point = EntryPoint { filters, trusted_proxies, proxy_protocol, redirects_to };
            self.out.table.entry_points.insert(number, entry_point);
            if let Some(redirection) = &wanted.redirect {
                self.redirect_entry_point(&class, number, redirection);
            }
        }
    }

    /// The owners of the routes look for the cause at their own objects.
    fn close_entry_point(&mut self, class: &Source, number: u16, problem: Problem) {
        for verdict in self.out.verdicts.values_mut().filter(|verdict| verdict.ports.contains(&number)) {
            verdict.faults.push((problem.0, problem.1.clone()));
        }
        self.warn(class, problem);
    }

    /// A number names the port that clients see, which is taken to be that of `websecure`.
    fn port_behind(&self, redirection: &Redirection) -> u16 {
        self.port_of_entry_point(&redirection.to).unwrap_or(self.out.table.settings.https_port)
    }

    fn redirect_entry_point(&mut self, class: &Source, number: u16, wanted: &Redirection) {
        let port =
            wanted.to.strip_prefix(':').and_then(|port| port.parse().ok()).or(self.port_of_entry_point(&wanted.to));
        let port = match (wanted.scheme.as_str(), port) {
            ("https", None | Some(443)) | ("http", None | Some(80)) | (_, None) => String::new(),
            (_, Some(port)) => format!(":{port}"),
        };
        let target = RedirectTarget::Scheme { scheme: wanted.scheme.clone(), port };
        let redirect = Middleware::Redirect(Redirect { target, is_permanent: wanted.is_permanent });
        let backend = Backend { weight: 1, filters: Vec::new(), upstream: Err(StatusCode::NOT_FOUND) };
        let rule = self.rule(class, vec![Filter::Middleware(Arc::new(redirect))], vec![backend], Policy::default());

        // A certificate authority may not accept the certificate yet, and a proxy in front may have ended TLS.
        let scheme = HeaderName::from_static("x-forwarded-proto");
        let exceptions = Matcher::Any(vec![
            Matcher::Header(scheme, TextMatch::Exact(wanted.scheme.clone())),
            Matcher::Path(PathMatch::Text(ACME_PATH.into()), None),
        ]);
        let conditions = [Condition::Rule(Arc::new(Matcher::Not(Box::new(exceptions))))].into();
        let route = Route { conditions, ..Route::overriding(rule) };

        let ports = self.out.table.ports.iter_mut();
        let ports =
            ports.filter(|((other, frontend), _)| *other == number && !matches!(frontend, Frontend::Dedicated(_)));
        ports.for_each(|(_, port)| port.routers.add("", route.clone()));
    }
}
