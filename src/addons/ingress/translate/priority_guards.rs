//! Places the guards of Ingresses in [Traefik's order](crate::priority).

use http::StatusCode;

use super::Translator;
use super::annotations::Options;
use super::challenges::is_solver;
use super::ingress::PATTERN_MARKS;
use super::ingress_class::Dialect;
use super::traefik::EntryPoints;
use crate::path::PathMatch;
use crate::priority::{PriorityGuard, restricts_clients};
use crate::rule::{Filter, Policy, Source};
use crate::traefik::CHART_NAMESPACE;
use skiff_object::view::IngressRule;

impl Translator<'_> {
    /// `filters` are those of the rule's host. Also the paths that an older Ingress serves keep their guards.
    pub(super) fn add_priority_guards(
        &mut self,
        source: &Source,
        options: &Options,
        of_host: &IngressRule,
        filters: &[Filter],
    ) {
        let guards = Vec::from_iter(filters.iter().filter(|filter| restricts_clients(filter)).cloned());
        if guards.is_empty() || (options.dialect != Dialect::Traefik && options.priority.is_none()) {
            return;
        }

        let host = of_host.host.as_str();
        let is_exact_host = !host.is_empty() && !host.starts_with('*');
        let rule = self.rule(source, guards, Vec::new(), Policy::default());
        let for_others = if source.namespace() == CHART_NAMESPACE || (is_exact_host && self.owns_host(source, host)) {
            Some(rule.clone())
        } else if !self.names_own_middleware(source, &options.middlewares) {
            // Every tenant can write an Ingress for all hosts, but no Middleware.
            None
        } else if rule.guards().all(Filter::decides_alone) {
            Some(rule.clone())
        } else {
            // The service behind a forwardAuth would see the cookies of the other namespaces.
            Some(self.closed_rule(source, StatusCode::SERVICE_UNAVAILABLE))
        };

        let ports = self.ports_in_traefik(options);
        for path in of_host.http.iter().flat_map(|http| &http.paths).filter(|path| !is_solver(path)) {
            let mut route = self.ingress_route(host, path, options, rule.clone());
            // Traefik compares a prefix as a text, and not by whole segments.
            if matches!(route.path, PathMatch::Prefix(_)) && !path.path.contains(PATTERN_MARKS) {
                route.path = PathMatch::text(&path.path);
                self.guard_spellings(&mut route);
            }
            let guard = PriorityGuard { route, for_others: for_others.clone() };
            ports.iter().for_each(|port| self.out.table.priority_guards.add(*port, host, guard.clone()));
        }
    }

    fn ports_in_traefik(&self, options: &Options) -> Vec<u16> {
        let settings = &self.out.table.settings;
        let usual = match options.entry_points {
            EntryPoints::Both => vec![settings.http_port, settings.https_port],
            EntryPoints::Web => vec![settings.http_port],
            EntryPoints::WebSecure => vec![settings.https_port],
            EntryPoints::Further | EntryPoints::Unknown => Vec::new(),
        };
        let further = options.further_entry_points.iter().filter_map(|name| self.port_of_entry_point(name));
        usual.into_iter().chain(further).collect()
    }
}
