//! The problems of the certificates for Ingresses and Gateways, as the leader has stored them.

use super::report::Problem;
use skiff_apiserver::Api;
use skiff_object::kind::CONFIG_MAP;

pub fn problems(api: &Api) -> Vec<Problem> {
    let key = CONFIG_MAP.key(skiff_acme::NAMESPACE, skiff_acme::STATE);
    let Some(state) = api.store.state().get(&key).cloned() else { return Vec::new() };

    skiff_acme::problems(&state).into_iter().map(line).collect()
}

/// Only a warning while there is time, because any tenant's typing error causes one.
fn line(problem: skiff_acme::Problem) -> Problem {
    let line = if problem.is_urgent {
        Problem::error(&problem.reason, problem.message, "")
    } else {
        Problem::warning(&problem.reason, problem.message, "")
    };
    if problem.secret.is_empty() { line } else { line.about("secret", &problem.secret) }
}
