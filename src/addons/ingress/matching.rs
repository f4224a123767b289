//! Compares one request with routes, within a budget.

use http::request::Parts;

use crate::expression::Budget;
use crate::path::{self, PathMatch, PathRewrite};
use crate::rule::{Filter, Rule};
use crate::spelling::Readings;
use crate::table::{Condition, Route};

/// Each of them may ask another service, so a request that needs more is refused.
const MISSED_MAX: usize = 4;

pub struct Search<'r, 't> {
    pub host: &'r str,
    /// Normalized.
    pub path: &'r str,
    head: &'r Parts,
    pub budget: Budget,
    /// Whether some route has not matched.
    has_passed: bool,
    /// Computed for the first route with guards that does not match.
    readings: Option<Readings<'r>>,
    /// The rules of routes that were passed, and have guards for another spelling of the path.
    missed: Vec<&'t Rule>,
}

impl<'r, 't> Search<'r, 't> {
    pub fn new(host: &'r str, path: &'r str, head: &'r Parts, budget: Budget) -> Self {
        Self { host, path, head, budget, has_passed: false, readings: None, missed: Vec::new() }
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
            if route.path.matches(self.path, &mut self.budget) && self.meets_conditions(route) && may_serve(route) {
                self.spend_for_rule(route);
                return Some(route);
            }
            self.has_passed = true;
            if self.matches_loosely(route)
                && may_serve(route)
                && self.missed.len() <= MISSED_MAX
                && !self.missed.iter().any(|known| known.shares_guards(&route.rule))
            {
                self.missed.push(&route.rule);
            }
        }
        None
    }

    /// Whether the request would have got `chosen` with any other path.
    pub fn is_independent_of_path(&self, chosen: &Route) -> bool {
        !self.has_passed && matches!(&chosen.path, PathMatch::Prefix(prefix) if prefix.is_empty())
    }

    /// The rules whose guards the request has to pass besides those of `chosen`. `None` if there are too many.
    pub fn into_missed(mut self, chosen: &Rule) -> Option<Vec<&'t Rule>> {
        if self.missed.len() > MISSED_MAX {
            return None;
        }
        self.missed.retain(|rule| !rule.shares_guards(chosen));
        Some(self.missed)
    }

    fn matches_loosely(&mut self, route: &Route) -> bool {
        let Some(loose_path) = &route.loose_path else { return false };
        let head = self.head;
        let readings = self.readings.get_or_insert_with(|| Readings::of(head.uri.path()));
        loose_path.matches(readings, &mut self.budget) && self.meets_conditions(route)
    }

    fn meets_conditions(&mut self, route: &Route) -> bool {
        route.conditions.iter().all(|condition| match condition {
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
