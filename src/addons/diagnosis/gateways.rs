//! Why an HTTPRoute or a GRPCRoute gets no requests, or cannot pass them on.

use crate::problem::Problem;
use crate::reader::{FAILURE_GRACE_SECS, Lookup, Reader};
use crate::routes::{self, Backend};
use crate::traffic;
use skiff_object::kind::SERVICE;
use skiff_object::view::gateway::GATEWAY;
use skiff_object::{Kind, ObjectRef, Tree, TreePath};

pub fn of_route(reader: &Reader<'_>, route: &ObjectRef) -> Option<Problem> {
    if reader.age_secs(route) < FAILURE_GRACE_SECS {
        return None;
    }
    let tree = reader.tree(route);

    // No controller writes a status for a Gateway that does not exist.
    for parent in tree.items("spec.parentRefs").iter().filter(|parent| refers_to(parent, &GATEWAY)) {
        let namespace = namespace_of(parent, route);
        let name = parent.text("name");
        if matches!(reader.find(&GATEWAY, namespace, name), Lookup::Missing) {
            let message = format!("the Gateway {namespace}/{name} does not exist");
            let remedy = "Correct the name or the namespace in `parentRefs`, or create the Gateway.";
            return Some(Problem::new("GatewayMissing", route, &message, remedy));
        }
    }
    if let Some(why) = refusal(&tree, "Accepted") {
        let remedy = "Compare the route's `hostnames` and `parentRefs` with the listeners and their `allowedRoutes`.";
        return Some(Problem::new("RouteNotAccepted", route, &format!("its Gateway refuses it: {why}"), remedy));
    }

    if tree.items("spec.rules").iter().any(|rule| rule.items("backendRefs").is_empty() && !has_redirect(rule)) {
        let message = "one of its rules has neither a backend nor a redirect, so the requests that it matches fail";
        let remedy = "Give that rule `backendRefs`. A dash too many in the YAML splits one rule into two.";
        return Some(Problem::new("BackendMissing", route, message, remedy));
    }

    let references = tree.items("spec.rules").iter().flat_map(|rule| rule.items("backendRefs"));
    let used = references.filter(|it| refers_to(it, &SERVICE) && it.int("weight") != Some(0));
    let backends = used.map(|it| Backend {
        namespace: namespace_of(it, route),
        name: it.text("name"),
        port_number: it.int("port"),
        port_name: "",
    });
    let of_references = || {
        let message = format!("its Gateway cannot use a backend or a filter: {}", refusal(&tree, "ResolvedRefs")?);
        let remedy = "Correct what the message names. A backend in another namespace needs a ReferenceGrant there.";
        Some(Problem::new("BackendRefused", route, &message, remedy))
    };
    let of_backends = routes::of_backends(reader, route, backends.collect());
    of_backends.or_else(of_references).or_else(|| traffic::of_answers(reader, route))
}

/// An extension may answer too.
fn has_redirect(rule: &Tree) -> bool {
    rule.items("filters").iter().any(|filter| matches!(filter.text("type"), "RequestRedirect" | "ExtensionRef"))
}

/// The definitions fill in the group and the kind.
fn refers_to(reference: &Tree, kind: &Kind) -> bool {
    reference.text("group") == kind.group && reference.text("kind") == kind.kind
}

fn namespace_of<'a>(reference: &'a Tree, route: &'a ObjectRef) -> &'a str {
    reference.at("namespace").and_then(Tree::as_str).unwrap_or(route.key().namespace())
}

/// The reason and the message of a condition that is false for one of the parents.
fn refusal(route: &Tree, kind: &str) -> Option<String> {
    let mut conditions = route.items("status.parents").iter().flat_map(|parent| parent.items("conditions"));
    let found = conditions.find(|it| it.text("type") == kind && it.text("status") == "False")?;
    Some(format!("{}: {}", found.text("reason"), found.text("message")))
}
