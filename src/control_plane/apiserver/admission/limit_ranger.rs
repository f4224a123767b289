//! LimitRanger: applies the namespace's default resources to containers and enforces its limits.

use std::collections::{BTreeMap, HashSet};

use super::plugin::Plugin;
use super::{Attributes, Operation};
use skiff_object::quantity::Quantity;
use skiff_object::sums::add;
use skiff_object::tree::{Tree, TreePath, json};
use skiff_object::{Status, StringMap};

const ANNOTATION: &str = "kubernetes.io/limit-ranger";

pub struct LimitRanger;

/// Quantities by resource name, in their original format.
type Amounts = BTreeMap<String, Quantity>;

impl Plugin for LimitRanger {
    fn admit(&self, on: &Attributes<'_>, pod: &mut Tree, _: &mut Vec<String>) -> Result<(), Status> {
        if !is_sized_pod(on) || is_terminating(on) {
            return Ok(());
        }
        for range in on.list("limitranges", on.namespace) {
            set_defaults(&range.tree(), pod);
        }
        Ok(())
    }

    fn validate(&self, on: &Attributes<'_>, object: Option<&Tree>, _: &mut Vec<String>) -> Result<(), Status> {
        let is_pod = is_sized_pod(on);
        let is_claim = matches!(on.operation, Operation::Create | Operation::Update) && on.is("persistentvolumeclaims");
        let Some(object) = object.filter(|_| (is_pod || is_claim) && !is_terminating(on)) else { return Ok(()) };
        for range in on.list("limitranges", on.namespace) {
            let violations = if is_pod { check_pod(&range.tree(), object) } else { check_claim(&range.tree(), object) };
            if let Some(details) = aggregate(violations) {
                return Err(on.forbidden(object, details));
            }
        }
        Ok(())
    }
}

/// Whether the request can set the resources of a pod.
fn is_sized_pod(on: &Attributes<'_>) -> bool {
    on.creates("pods") || on.is("pods/resize")
}

/// A limit that is newer than an object must not prevent the removal of its finalizers.
fn is_terminating(on: &Attributes<'_>) -> bool {
    on.old.is_some_and(|old| old.has("metadata.deletionTimestamp"))
}

/// Joins errors into one message, without duplicates.
fn aggregate(violations: Vec<String>) -> Option<String> {
    let mut seen = HashSet::new();
    let distinct: Vec<&str> = violations.iter().map(String::as_str).filter(|message| seen.insert(*message)).collect();
    match distinct.as_slice() {
        [] => None,
        [one] => Some((*one).to_owned()),
        many => Some(format!("[{}]", many.join(", "))),
    }
}

fn set_defaults(range: &Tree, pod: &mut Tree) {
    let (mut requests, mut limits) = (StringMap::new(), StringMap::new());
    for limit in range.items("spec.limits").iter().filter(|limit| limit.text("type") == "Container") {
        requests.extend(&texts(limit, "defaultRequest"));
        limits.extend(&texts(limit, "default"));
    }
    let mut details: Vec<String> = Vec::new();
    for (list, what) in [("spec.containers", "container"), ("spec.initContainers", "init container")] {
        let containers = pod.at_mut(list).and_then(Tree::as_array_mut).map(Vec::as_mut_slice).unwrap_or_default();
        for container in containers {
            let name = container.text("name").to_owned();
            // Limits first: requests default to them.
            let set_limits = add_missing(container, "limits", &limits);
            let set_requests = add_missing(container, "requests", &requests);
            for (set, kind) in [(set_requests, "request"), (set_limits, "limit")] {
                if !set.is_empty() {
                    details.push(format!("{} {kind} for {what} {name}", set.join(", ")));
                }
            }
        }
    }
    if !details.is_empty() {
        pod["metadata"]["annotations"][ANNOTATION] = format!("LimitRanger plugin set: {}", details.join("; ")).into();
    }
}

/// Adds the defaults that the container lacks. Returns their resource names.
fn add_missing(container: &mut Tree, kind: &str, defaults: &StringMap) -> Vec<String> {
    let path = format!("resources.{kind}");
    let mut added = Vec::new();
    for (name, amount) in defaults {
        if container.at(&path).and_then(|given| given.get(name)).is_some() {
            continue;
        }
        container.set_default(&path, json!({}));
        if let Some(amounts) = container.at_mut(&path).and_then(Tree::as_object_mut) {
            amounts.insert(name.to_owned().into(), amount.into());
            added.push(name.to_owned());
        }
    }
    added
}

fn texts(tree: &Tree, path: &str) -> StringMap {
    let entries = tree.map(path).into_iter().flatten();
    entries.filter_map(|(name, amount)| Some((name.as_str(), amount.as_str()?))).collect()
}

fn amounts(tree: &Tree, path: &str) -> Amounts {
    texts(tree, path).iter().filter_map(|(name, text)| Some((name.to_owned(), Quantity::parse(text).ok()?))).collect()
}

fn check_pod(range: &Tree, pod: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for limit in range.items("spec.limits") {
        match limit.text("type") {
            "Container" => {
                let containers = pod.items("spec.containers").iter().chain(pod.items("spec.initContainers"));
                for container in containers {
                    let (requests, limits) =
                        (amounts(container, "resources.requests"), amounts(container, "resources.limits"));
                    check(limit, &requests, &limits, &mut violations);
                }
            }
            "Pod" => check(limit, &total(pod, "requests"), &total(pod, "limits"), &mut violations),
            _ => (),
        }
    }
    violations
}

fn check_claim(range: &Tree, claim: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    let requests = amounts(claim, "spec.resources.requests");
    for limit in range.items("spec.limits").iter().filter(|limit| limit.text("type") == "PersistentVolumeClaim") {
        let kind = limit.text("type");
        for (name, least) in amounts(limit, "min") {
            at_least(kind, &name, least, requests.get(&name), None, &mut violations);
        }
        for (name, most) in amounts(limit, "max") {
            match requests.get(&name) {
                None => violations.push(format!("maximum {name} usage per {kind} is {most}.  No request is specified")),
                Some(request) if *request > most => {
                    violations.push(format!("maximum {name} usage per {kind} is {most}, but request is {request}"));
                }
                Some(_) => (),
            }
        }
    }
    violations
}

fn check(limit: &Tree, requests: &Amounts, limits: &Amounts, violations: &mut Vec<String>) {
    let kind = limit.text("type");
    for (name, least) in amounts(limit, "min") {
        at_least(kind, &name, least, requests.get(&name), limits.get(&name), violations);
    }
    for (name, most) in amounts(limit, "max") {
        let (request, limit) = (requests.get(&name), limits.get(&name));
        let usage = format!("maximum {name} usage per {kind} is {most}");
        match (limit, request) {
            (None, _) => violations.push(format!("{usage}.  No limit is specified")),
            (Some(limit), _) if *limit > most => violations.push(format!("{usage}, but limit is {limit}")),
            (_, Some(request)) if *request > most => violations.push(format!("{usage}, but request is {request}")),
            _ => (),
        }
    }
    for (name, most) in amounts(limit, "maxLimitRequestRatio") {
        let usage = format!("{name} max limit to request ratio per {kind} is {most}, but");
        let nonzero = |amount: Option<&Quantity>| amount.filter(|amount| !amount.is_zero()).copied();
        match (nonzero(requests.get(&name)), nonzero(limits.get(&name))) {
            (None, _) => violations.push(format!("{usage} no request is specified or request is 0")),
            (_, None) => violations.push(format!("{usage} no limit is specified or limit is 0")),
            (Some(request), Some(limit)) => {
                // In integers: as floats, 2.1 / 0.7 exceeds 3.
                let [limit, request, most] = [limit, request, most].map(|amount| i128::from(amount.millis()));
                if limit * 1_000 > most * request {
                    let ratio = limit as f64 / request as f64;
                    violations.push(format!("{usage} provided ratio is {ratio:.6}"));
                }
            }
        }
    }
}

fn at_least(
    kind: &str,
    name: &str,
    least: Quantity,
    request: Option<&Quantity>,
    limit: Option<&Quantity>,
    violations: &mut Vec<String>,
) {
    let usage = format!("minimum {name} usage per {kind} is {least}");
    match (request, limit) {
        (None, _) => violations.push(format!("{usage}.  No request is specified")),
        (Some(request), _) if *request < least => violations.push(format!("{usage}, but request is {request}")),
        (_, Some(limit)) if *limit < least => violations.push(format!("{usage}, but limit is {limit}")),
        _ => (),
    }
}

/// A pod's total: the sum of its containers, or the peak during initialization if that is higher.
pub(super) fn total(pod: &Tree, kind: &str) -> Amounts {
    let path = format!("resources.{kind}");
    let mut sum = Amounts::new();
    for container in pod.items("spec.containers") {
        add(&mut sum, &amounts(container, &path));
    }
    let (mut sidecars, mut starting) = (Amounts::new(), Amounts::new());
    for container in pod.items("spec.initContainers") {
        let mine = amounts(container, &path);
        let mut now = sidecars.clone();
        add(&mut now, &mine);
        if container.text("restartPolicy") == "Always" {
            add(&mut sum, &mine);
            sidecars = now.clone();
        }
        raise(&mut starting, &now);
    }
    raise(&mut sum, &starting);
    sum.extend(amounts(pod, &format!("spec.resources.{kind}")));
    sum
}

fn raise(sum: &mut Amounts, least: &Amounts) {
    for (name, amount) in least {
        if sum.get(name).is_none_or(|present| present < amount) {
            sum.insert(name.clone(), *amount);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range() -> Tree {
        json!({"spec": {"limits": [{
            "type": "Container", "default": {"cpu": "500m"}, "defaultRequest": {"cpu": "100m"}, "max": {"cpu": "1"},
        }]}})
    }

    #[test]
    fn defaults_are_applied_and_annotated() {
        let mut pod = json!({"spec": {"containers": [{"name": "c"}]}});
        set_defaults(&range(), &mut pod);
        assert_eq!(pod.items("spec.containers")[0]["resources"]["limits"]["cpu"], "500m");
        let details = pod["metadata"]["annotations"][ANNOTATION].as_str().unwrap();
        assert_eq!(details, "LimitRanger plugin set: cpu request for container c; cpu limit for container c");
        assert!(check_pod(&range(), &pod).is_empty());
    }

    #[test]
    fn limits_above_the_maximum_are_rejected() {
        let pod = json!({"spec": {"containers": [{"name": "c", "resources": {"limits": {"cpu": "2"}}}]}});
        assert_eq!(check_pod(&range(), &pod), ["maximum cpu usage per Container is 1, but limit is 2"]);
    }
}
