//! Translates IngressRoutes.

use std::collections::BTreeSet;
use std::sync::Arc;

use http::StatusCode;

use super::entry_points::Served;
use super::fields::{Field, Read};
use super::{CLOSED, rules};
use crate::priority::{PriorityGuard, in_traefik};
use crate::reservation::Certificate;
use crate::rule::{Filter, Policy, Rule, Source};
use crate::spelling::LooseMatch;
use crate::table::{Condition, PortProtocol, Route};
use crate::traefik::matcher::Matcher;
use crate::traefik::syntax;
use crate::translate::ingress::Claims;
use crate::translate::limits::Limit;
use crate::translate::{Problem, Translator, traefik};
use crate::trust::TlsOptions;

const ROUTE_FIELDS: [&str; 7] = ["kind", "match", "middlewares", "observability", "priority", "services", "syntax"];

impl Translator<'_> {
    pub(super) fn ingress_route_object(&mut self, served: &Served, claims: &mut Claims) {
        let source = &served.source;
        let tree = source.object.tree();
        let spec = Field::spec(&tree);
        let routes = spec.at("routes").items().map_err(|problem| self.warn(source, problem)).unwrap_or_default();

        let of_object = self.router_spec(source, &spec, claims);
        let of_object = of_object.and_then(|options| self.check_unplaced_guards(source, &routes).map(|()| options));
        for route in &routes {
            let rule = of_object.clone().and_then(|options| self.router_rule(source, route, options)).unwrap_or_else(
                |problem| {
                    self.warn(source, Problem(problem.0, format!("{}; {CLOSED}", problem.1)));
                    self.closed_rule(source, StatusCode::SERVICE_UNAVAILABLE)
                },
            );
            if let Err(Problem(reason, why)) = self.add_router(served, route, rule) {
                self.warn(source, Problem(reason, format!("{why}; {CLOSED}")));
                self.close_hosts_of(served, route);
            }
        }
    }

    /// A guarded rule that fails and lists no host cannot be closed by itself. Its neighbours would get its requests.
    fn check_unplaced_guards(&mut self, source: &Source, routes: &[Field<'_>]) -> Read<()> {
        let mut unplaced = routes.iter().filter(|route| may_guard(route) && hosts_of(route).is_empty());
        unplaced.try_for_each(|route| priority(route).and(self.matcher(source, route, true)).map(drop))
    }

    /// Its rules may be what has crashed, so only their hosts are read.
    pub(super) fn close_skipped_route(&mut self, served: &Served) {
        let tree = served.source.object.tree();
        for route in Field::spec(&tree).at("routes").items().unwrap_or_default() {
            self.close_hosts_of(served, &route);
        }
    }

    fn router_rule(
        &mut self,
        source: &Source,
        route: &Field<'_>,
        tls_options: Option<Arc<TlsOptions>>,
    ) -> Read<Arc<Rule>> {
        route.allow(&ROUTE_FIELDS)?;
        if !matches!(route.at("kind").text()?, "" | "Rule") {
            return Err(route.at("kind").invalid("Rule"));
        }
        let chain = self.referenced_chain(source, &route.at("middlewares"))?;

        let mut policy = Policy { idle_timeout: traefik::IDLE_TIMEOUT, tls_options, ..Policy::default() };
        let backends = self.router_backends(source, &route.at("services"), chain.redirects(), &mut policy)?;

        let settings = &self.out.table.settings;
        let mut filters = Vec::from_iter(settings.redirects_to_tls.then_some(Filter::PreferTls(settings.https_port)));
        chain.add_to(&mut filters, &mut policy);
        Ok(self.rule(source, filters, backends, policy))
    }

    /// The route publishes nothing. But an Ingress for the same host must not serve what the route protects.
    pub(super) fn keep_guards_of_held_route(&mut self, source: &Source) {
        let tree = source.object.tree();
        let spec = Field::spec(&tree);
        let names = self.entry_point_names(source, &spec, PortProtocol::Http);
        let ports = Vec::from_iter(names.iter().filter_map(|name| self.port_of_entry_point(name)));

        for route in spec.at("routes").items().unwrap_or_default().iter().filter(|route| may_guard(route)) {
            let rule = match self.referenced_chain(source, &route.at("middlewares")) {
                Ok(chain) => self.rule(source, chain.filters, Vec::new(), Policy::default()),
                Err(Problem(reason, why)) => {
                    self.warn(source, Problem(reason, format!("{why}; {CLOSED}")));
                    self.closed_rule(source, StatusCode::SERVICE_UNAVAILABLE)
                }
            };
            // The guards of a rule that is not understood cover its whole hosts.
            let (router, hosts) = self.router(source, route, rule.clone(), ports.len()).unwrap_or_else(|_| {
                let hosts = hosts_of(route);
                let has_room = self.usage.reserve(source, Limit::ClosedHosts, hosts.len() * ports.len()).is_ok();
                (Route::overriding(rule), if has_room { hosts } else { BTreeSet::new() })
            });
            hosts.iter().for_each(|host| self.add_guards_of_router(ports.iter().copied(), host, &router));
        }
    }

    fn add_router(&mut self, served: &Served, route: &Field<'_>, rule: Arc<Rule>) -> Read<()> {
        let (router, hosts) = self.router(&served.source, route, rule, served.ports.len())?;
        for host in hosts {
            self.add_to_ports(served, &host, &router);
        }
        Ok(())
    }

    /// Also returns the hosts under which the table has to list the router.
    fn router(
        &mut self,
        source: &Source,
        route: &Field<'_>,
        rule: Arc<Rule>,
        port_count: usize,
    ) -> Read<(Route, BTreeSet<String>)> {
        let matcher = Arc::new(self.matcher(source, route, rule.has_guards())?);
        let hosts = BTreeSet::from_iter(matcher.hosts().unwrap_or_else(|| vec![""]).into_iter().map(str::to_owned));
        self.usage.reserve(source, Limit::Routes, hosts.len() * port_count + matcher.size() / 8)?;

        // The table has compared the host already.
        let needs_matcher = !matches!(*matcher, Matcher::Host(_));
        let router = Route {
            conditions: needs_matcher.then(|| Condition::Rule(matcher.clone())).into_iter().collect(),
            loose_path: (rule.has_guards() && matcher.reads_path()).then(|| LooseMatch::prefix("/")),
            ..with_priority(rule, priority(route)?)
        };
        Ok((router, hosts))
    }

    fn add_guards_of_router(&mut self, ports: impl Iterator<Item = u16>, host: &str, router: &Route) {
        if router.rule.has_guards() {
            let guard = PriorityGuard { route: router.clone(), for_others: Some(router.rule.clone()) };
            ports.for_each(|port| self.out.table.priority_guards.add(port, host, guard.clone()));
        }
    }

    /// Closes the hosts of a rule that is not understood. Only a route that may have guards hides the other routes.
    fn close_hosts_of(&mut self, served: &Served, route: &Field<'_>) {
        let rule = self.closed_rule(&served.source, StatusCode::SERVICE_UNAVAILABLE);
        let priority = if may_guard(route) { priority(route).unwrap_or(i64::MAX) } else { i64::MIN };
        let router = with_priority(rule, priority);

        for host in hosts_of(route) {
            if self.usage.reserve(&served.source, Limit::ClosedHosts, served.ports.len()).is_ok() {
                self.add_to_ports(served, &host, &router);
            }
        }
    }

    fn add_to_ports(&mut self, served: &Served, host: &str, router: &Route) {
        if !self.may_use_host(&served.source, host, Certificate::Other) {
            return;
        }
        for key in &served.ports {
            self.out.table.ports.get_mut(key).into_iter().for_each(|port| port.routers.add(host, router.clone()));
        }
        self.add_guards_of_router(served.ports.iter().map(|(port, _)| *port), host, router);

        // The setting also covers the hosts that only HTTPS serves.
        let settings = &self.out.table.settings;
        let web = (settings.http_port, self.frontend_of(&served.source));
        if settings.redirects_to_tls && !served.ports.contains(&web) && !host.is_empty() {
            let filters = vec![Filter::PreferTls(settings.https_port), Filter::Respond(StatusCode::NOT_FOUND)];
            let redirect = Route::fallback(self.rule(&served.source, filters, Vec::new(), Policy::default()));
            self.out.table.ports.get_mut(&web).into_iter().for_each(|port| port.routers.add(host, redirect.clone()));
        }
    }
}

fn with_priority(rule: Arc<Rule>, priority: i64) -> Route {
    Route { priority, traefik_priority: in_traefik(priority), ..Route::fallback(rule) }
}

fn may_guard(route: &Field<'_>) -> bool {
    route.at("middlewares").items().map_or(true, |middlewares| !middlewares.is_empty())
}

/// Returns the names in the `Host` and `HostSNI` matchers of a route, also if its rule is invalid.
pub fn hosts_of(route: &Field<'_>) -> BTreeSet<String> {
    let rule = route.at("match").long_text();
    let arguments =
        ["host", "hostheader", "hostsni"].into_iter().flat_map(|matcher| syntax::arguments_of(rule, matcher));
    arguments.filter_map(|argument| rules::host(&argument).ok()).collect()
}

/// By default, the longer rule wins.
pub fn priority(route: &Field<'_>) -> Read<i64> {
    let given = route.at("priority").number::<i64>()?.filter(|priority| *priority != 0);
    Ok(given.unwrap_or(route.at("match").long_text().len() as i64))
}
