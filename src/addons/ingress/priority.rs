//! Guards at their place in Traefik's order of routes.
//!
//! The table chooses among Ingresses by Kubernetes' rules, keeps tenants from the requests of other namespaces, and
//! gives a tie to the older route. Traefik only compares priorities. Where it could have chosen a route with guards,
//! the request still goes to the route that the table has chosen, but has to pass those guards too.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::matching::Search;
use crate::rule::{Filter, Rule};
use crate::table::{ACME_PATH, Condition, HostMap, Route};

/// Traefik drops a route with a higher priority.
const PRIORITY_MAX: i64 = i64::MAX - 1000;

/// By the number of a port.
#[derive(Default)]
pub struct PriorityGuards(BTreeMap<u16, HostMap<Vec<PriorityGuard>>>);

#[derive(Clone)]
pub struct PriorityGuard {
    /// It matches as in Traefik. Only the guards of its rule count.
    pub route: Route,
    /// This rule has the guards for the routes of other namespaces. Without it, those routes get none.
    pub for_others: Option<Arc<Rule>>,
}

impl PriorityGuards {
    pub fn add(&mut self, port: u16, host: &str, guard: PriorityGuard) {
        self.0.entry(port).or_default().get_or_insert(host, Vec::new).push(guard);
    }

    /// Adds to `search` the guards of the routes at `port` that Traefik could prefer to `chosen`.
    pub fn enforce<'t>(
        &'t self,
        port: u16,
        chosen: &Route,
        search: &mut Search<'_, 't>,
        may_apply: impl Fn(&Route) -> bool,
    ) {
        // A certificate authority has no password.
        let Some(hosts) = self.0.get(&port).filter(|_| !chosen.path.start().starts_with(ACME_PATH)) else { return };

        for guard in hosts.named(search.host).chain(hosts.get("")).flatten() {
            if let Some(rule) = guard.rule_against(chosen).filter(|_| may_apply(&guard.route)) {
                search.require_if_matching(&guard.route, rule);
            }
        }
    }

    /// Returns whether some requests for `host` that go to `route` have to pass the guards of another object.
    pub fn cover(&self, port: u16, host: &str, route: &Route) -> bool {
        let Some(hosts) = self.0.get(&port) else { return false };
        let mut guards = hosts.named(host).chain(hosts.get("")).flatten().filter(|guard| guard.may_match_host(host));
        guards.any(|guard| guard.rule_against(route).is_some_and(|rule| !rule.shares_guards(&route.rule)))
    }
}

impl PriorityGuard {
    fn may_match_host(&self, host: &str) -> bool {
        let excludes = |condition: &Condition| matches!(condition, Condition::Rule(rule) if rule.excludes_host(host));
        !self.route.conditions.iter().any(excludes)
    }

    fn rule_against(&self, chosen: &Route) -> Option<&Rule> {
        let own = &self.route.rule;
        let other = &chosen.rule;
        let is_higher = self.route.traefik_priority > chosen.traefik_priority;
        let rule = if own.source.namespace() == other.source.namespace() {
            // Traefik decides a tie by chance, so either of two guarded routes is right.
            let is_tie = self.route.traefik_priority == chosen.traefik_priority;
            (is_higher || (is_tie && !other.guards().any(restricts_clients))).then_some(own)
        } else {
            self.for_others.as_ref().filter(|_| is_higher)
        }?;

        // A password that one Middleware has removed from the request would fail its second check.
        let is_passed_anyway = |guard: &Filter| other.guards().any(|it| it.is_same_middleware(guard));
        (!rule.guards().all(is_passed_anyway)).then_some(rule)
    }
}

/// The redirect to HTTPS stands for a route that Traefik does not have at the plain port at all.
pub fn restricts_clients(filter: &Filter) -> bool {
    filter.is_guard() && !matches!(filter, Filter::RequireTls(_))
}

/// Returns the priority that a route has in Traefik, if it asks for `wanted`.
pub fn in_traefik(wanted: i64) -> i64 {
    if wanted > PRIORITY_MAX { i64::MIN } else { wanted }
}
