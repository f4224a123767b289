//! Chooses between a main backend and its canary.

use http::HeaderMap;

use super::super::expression::Budget;
use super::super::rule::{Backend, Rule};
use super::{forward, headers};

/// The backend that the request selects: by header, else by cookie, else by affinity. `None` leaves it to the weights.
pub fn select<'r>(rule: &'r Rule, request: &HeaderMap, budget: &mut Budget) -> Option<&'r Backend> {
    let canary = rule.policy.canary.as_ref()?;
    let header = canary.header.as_ref().and_then(|name| request.get(name)?.to_str().ok());
    let by_header = header.and_then(|value| match &canary.header_value {
        Some(expected) => expected.matches(value, budget).then_some(true),
        None => keyword(value),
    });
    if let Some(is_canary) = by_header.or_else(|| keyword(headers::cookie(request, canary.cookie.as_ref()?)?)) {
        return rule.backends.get(usize::from(is_canary));
    }
    let is_pinned = |backend: &&Backend| {
        backend
            .upstream
            .as_ref()
            .is_ok_and(|it| forward::pinned_endpoint(&it.endpoints, &rule.policy, request).is_some())
    };
    rule.backends.iter().filter(|backend| backend.weight > 0).find(is_pinned)
}

fn keyword(value: &str) -> Option<bool> {
    match value {
        "always" => Some(true),
        "never" => Some(false),
        _ => None,
    }
}
