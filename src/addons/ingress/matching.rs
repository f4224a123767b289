//! Compares one request with routes, within a budget.

use std::borrow::Cow;
use std::net::IpAddr;

use http::request::Parts;

use crate::expression::Budget;
use crate::path::{self, PathMatch, PathRewrite};
use crate::rule::{Filter, Rule};
use crate::spelling::Readings;
use crate::table::{Condition, Route};
use crate::traefik::matcher::{self, routing_path};

/// Each of them may ask another service, so a request that needs more is refused.
const MISSED_MAX: usize = 4;

pub struct Search<'r, 't> {
    pub host: &'r str,
    /// Normalized.
    pub path: &'r str,
    head: &'r Parts,
    peer: IpAddr,
    /// Computed for the first rule of Traefik.
    routing_path: Option<Cow<'r, str>>,
    pub budget: Budget,
    /// Whether some route has not matched.
    has_passed: bool,
    /// Computed for the first route with guards that does not match.
    readings: Option<Readings<'r>>,
    /// The rules of routes that were passed, and have guards for another spelling of the path or a higher priority.
    missed: Vec<&'t Rule>,
}

#[derive(Clone, Copy, PartialEq)]
enum Spelling {
    Exact,
    Any,
}

impl<'r, 't> Search<'r, 't> {
    pub fn new(host: &'r str, path: &'r str, head: &'r Parts, peer: IpAddr, budget: Budget) -> Self {
        Self {
            host,
            path,
            head,
            peer,
            routing_path: None,
            budget,
            has_passed: false,
            readings: None,
            missed: Vec::new(),
        }
    }

    /// The first route that matches and may serve the request. Worthless if the budget is exceeded afterwards.
    pub fn first(
        &mut self,
        routes: impl IntoIterator<Item = &'t Route>,
        may_serve: impl Fn(&Route) -> bool,
    ) -> Option<&'t Route> {
        for route in routes {
            if self.budget.is_exceeded() {
                break;
            }
            if self.matches_strictly(route) && may_serve(route) {
                self.spend_for_rule(route);
                return Some(route);
            }
            self.has_passed = true;
            if self.matches_loosely(route) && may_serve(route) {
                self.miss(&route.rule);
            }
        }
        None
    }

    /// Makes the request pass the guards of `rule`, if `route` matches some spelling of it.
    pub(crate) fn require_if_matching(&mut self, route: &Route, rule: &'t Rule) {
        if self.budget.is_exceeded() {
            return;
        }
        if self.matches_strictly(route) || self.matches_loosely(route) {
            self.miss(rule);
        }
        self.has_passed = true;
    }

    /// Returns the first of the `routers` that matches and has a higher priority than `best`, or else `best`.
    pub(crate) fn outrank(
        &mut self,
        best: Option<&'t Route>,
        routers: &'t [Route],
        may_serve: impl Fn(&Route) -> bool,
    ) -> Option<&'t Route> {
        let higher = routers.iter().take_while(|router| best.is_none_or(|best| router.priority > best.priority));
        self.first(higher, may_serve).or(best)
    }

    /// Whether the request would have got `chosen` with any other path.
    pub(crate) fn is_independent_of_path(&self, chosen: &Route) -> bool {
        let reads_path = |condition: &Condition| matches!(condition, Condition::Rule(rule) if rule.reads_path());
        !self.has_passed
            && !chosen.conditions.iter().any(reads_path)
            && matches!(&chosen.path, PathMatch::Prefix(prefix) if prefix.is_empty())
    }

    /// The rules whose guards the request has to pass besides those of `chosen`. `None` if there are too many.
    pub(crate) fn into_missed(mut self, chosen: &Rule) -> Option<Vec<&'t Rule>> {
        if self.missed.len() > MISSED_MAX {
            return None;
        }
        self.missed.retain(|rule| !rule.shares_guards(chosen));
        Some(self.missed)
    }

    fn miss(&mut self, rule: &'t Rule) {
        if self.missed.len() <= MISSED_MAX && !self.missed.iter().any(|known| known.shares_guards(rule)) {
            self.missed.push(rule);
        }
    }

    fn matches_strictly(&mut self, route: &Route) -> bool {
        route.path.matches(self.path, &mut self.budget) && self.meets_conditions(route, Spelling::Exact)
    }

    fn matches_loosely(&mut self, route: &Route) -> bool {
        let Some(loose_path) = &route.loose_path else { return false };
        let head = self.head;
        let readings = self.readings.get_or_insert_with(|| Readings::of(head.uri.path()));
        loose_path.matches(readings, &mut self.budget) && self.meets_conditions(route, Spelling::Any)
    }

    fn meets_conditions(&mut self, route: &Route, spelling: Spelling) -> bool {
        route.conditions.iter().all(|condition| match condition {
            Condition::Rule(rule) => {
                let head = self.head;
                let path = self.routing_path.get_or_insert_with(|| routing_path(head.uri.path()));
                let readings = self.readings.as_ref().filter(|_| spelling == Spelling::Any);
                rule.matches(
                    matcher::Request { host: self.host, path, readings, head, peer: self.peer },
                    &mut self.budget,
                )
            }
            Condition::Method(method) => self.head.method == method,
            Condition::Header(name, expected) => self.head.headers.get(name).is_some_and(|value| {
                self.budget.spend(value.len() as u64)
                    && expected.matches(&String::from_utf8_lossy(value.as_bytes()), &mut self.budget)
            }),
            Condition::Query(name, expected) => {
                let query = self.head.uri.query().filter(|query| self.budget.spend(query.len() as u64));
                let value = query.and_then(|query| path::query_value(query, name));
                value.is_some_and(|value| expected.matches(&value, &mut self.budget))
            }
        })
    }

    /// A rewrite runs the expression again, on the path as the client sent it.
    fn spend_for_rule(&mut self, route: &Route) {
        let needs_groups = |filter: &Filter| match filter {
            Filter::RedirectTo(_, url) => url.has_groups(),
            other => matches!(other, Filter::Rewrite(PathRewrite::Template(_))),
        };
        if let PathMatch::Regex(expression) = &route.path
            && route.rule.filters.iter().any(needs_groups)
        {
            self.budget.spend(2 * expression.cost(self.head.uri.path()));
        }
    }
}
