//! Defaults and validation of the status of pods.

use super::container_status;
use crate::check::{Field, at, immutable};
use crate::ip;
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::tree::{Tree, TreePath, json};

/// The condition of a pod with scheduling gates.
pub fn gated(since: &str) -> Tree {
    json!({
        "type": "PodScheduled", "status": "False", "reason": "SchedulingGated", "lastProbeTime": null,
        "lastTransitionTime": since, "message": "Scheduling is blocked due to non-empty scheduling gates",
    })
}

/// Keeps the singular and plural address fields in sync.
pub fn default(pod: &mut Tree) {
    for (one, many) in [("status.podIP", "status.podIPs"), ("status.hostIP", "status.hostIPs")] {
        let single = pod.text(one).to_owned();
        let first = pod.items(many).first().map(|entry| entry.text("ip").to_owned()).unwrap_or_default();
        if !single.is_empty() && first != single && (one == "status.podIP" || first.is_empty()) {
            pod.set(many, json!([{"ip": single}]));
        } else if single.is_empty() && !first.is_empty() {
            pod.set(one, first);
        }
    }
}

/// Keeps the old `observedGeneration` if the new status has none.
pub fn keep_observed_generations(new: &mut Tree, old: &Tree) {
    const FIELD: &str = "observedGeneration";
    let keep = |new: &mut Tree, old: Option<&Tree>| {
        if let (0, Some(before)) = (new.int(FIELD).unwrap_or(0), old.and_then(|old| old.int(FIELD))) {
            new.set(FIELD, before);
        }
    };
    if new.at("status").is_some_and(Tree::is_object) {
        keep(&mut new["status"], old.get("status"));
    }
    let mut before: Vec<&Tree> = old.items("status.conditions").iter().collect();
    for condition in new.at_mut("status.conditions").and_then(Tree::as_array_mut).into_iter().flatten() {
        let same = before.iter().position(|old| old.get("type") == condition.get("type"));
        keep(condition, same.map(|at| before.remove(at)));
    }
}

pub fn check(new: &Tree, old: &Tree, errors: &mut FieldErrors) {
    let status = Field::root(new).child("status");
    check_conditions(&status.child("conditions"), errors);
    if at(new, "spec.nodeName") != at(old, "spec.nodeName") {
        status.child("nodeName").forbidden(errors, "may not be changed directly");
    }
    let nominated = status.child("nominatedNodeName");
    if !nominated.is_empty() && nominated.str() != old.text("status.nominatedNodeName") {
        nominated.format(errors, names::is_dns1123_subdomain(nominated.str()));
        if !old.text("spec.nodeName").is_empty() {
            nominated.forbidden(errors, "may not be set on pods that are already bound to a node");
        }
    }
    status.child("observedGeneration").at_least(errors, 0, "must be a non-negative integer");
    immutable(errors, new, old, "status.qosClass");
    check_transitions(&status, old, "containerStatuses", "containers", errors);
    check_transitions(&status, old, "initContainerStatuses", "initContainers", errors);
    check_transitions(&status, old, "ephemeralContainerStatuses", "", errors);
    check_claim_statuses(&status, new, errors);
    let extended = status.child("extendedResourceClaimStatus");
    if extended.exists() && extended.value != at(old, "status.extendedResourceClaimStatus") {
        check_extended_claim(&extended, at(new, "spec"), errors);
    }
    check_addresses(&status, "podIPs", errors);
    let hosts = status.child("hostIPs");
    if let Some(first) = hosts.items().next()
        && first.text("ip") != status.text("hostIP")
    {
        first.child("ip").invalid_text(errors, "must be equal to `hostIP`");
    }
    check_addresses(&status, "hostIPs", errors);
    container_status::check(&status, at(new, "spec"), at(old, "status"), errors);
}

fn check_conditions(conditions: &Field, errors: &mut FieldErrors) {
    for condition in conditions.items() {
        condition.child("observedGeneration").at_least(errors, 0, "must be a non-negative integer");
        let kind = condition.text("type");
        if !matches!(kind, "PodScheduled" | "Ready" | "Initialized") {
            for message in names::is_qualified_name(kind) {
                errors.invalid(condition.path_to("Type"), kind, message);
            }
        }
    }
}

/// Validates that a container that terminated and will not restart is not running again.
fn check_transitions(status: &Field, old: &Tree, list: &str, specs: &str, errors: &mut FieldErrors) {
    let new = status.child(list);
    if !specs.is_empty() && all_may_restart(at(old, "spec")) {
        return;
    }
    for (place, before) in at(old, "status").items(list).iter().enumerate() {
        let Some(exit) = before.at("state.terminated").filter(|state| !state.is_null()) else { continue };
        let runs = |after: &Field| after.value.get("name") == before.get("name") && !after.has("state.terminated");
        if !new.items().any(|after| runs(&after)) {
            continue;
        }
        let spec = at(old, "spec");
        let container = spec.items(specs).iter().find(|container| container.get("name") == before.get("name"));
        let code = exit.int("exitCode").unwrap_or(0);
        if !container.is_some_and(|container| may_restart(container, spec, code)) {
            new.index(place).child("state").forbidden(errors, "may not be transitioned to non-terminated state");
        }
    }
}

/// Whether a container has a rule with the action `RestartAllContainers`.
fn all_may_restart(spec: &Tree) -> bool {
    let containers = spec.items("containers").iter().chain(spec.items("initContainers"));
    let mut rules = containers.flat_map(|container| container.items("restartPolicyRules"));
    rules.any(|rule| rule.text("action") == "RestartAllContainers")
}

fn may_restart(container: &Tree, spec: &Tree, exit_code: i64) -> bool {
    for rule in container.items("restartPolicyRules") {
        let listed = rule.items("exitCodes.values").iter().any(|value| value.as_i64() == Some(exit_code));
        let hit = match rule.text("exitCodes.operator") {
            "In" => listed,
            "NotIn" => !listed,
            _ => false,
        };
        if hit {
            return true;
        }
    }
    let own = container.text("restartPolicy");
    match if own.is_empty() { spec.text("restartPolicy") } else { own } {
        "Always" => true,
        "OnFailure" => exit_code != 0,
        _ => false,
    }
}

fn check_claim_statuses(status: &Field, pod: &Tree, errors: &mut FieldErrors) {
    let mut seen = std::collections::BTreeSet::new();
    for entry in status.child("resourceClaimStatuses").items() {
        let (name, claim) = (entry.child("name"), entry.child("resourceClaimName"));
        if !pod.items("spec.resourceClaims").iter().any(|known| known.text("name") == name.str()) {
            name.invalid_text(errors, "must match the name of an entry in `spec.resourceClaims`");
        }
        if !seen.insert(name.str()) {
            name.duplicate(errors);
        }
        claim.optional_format(errors, names::is_dns1123_subdomain);
    }
}

/// Validates the claim that the scheduler has made for the pod's extended resources.
fn check_extended_claim(claim: &Field, spec: &Tree, errors: &mut FieldErrors) {
    const NO_CONTAINER: &str = "must match the name of an entry in spec.initContainers.name or spec.containers.name";
    const NO_RESOURCE: &str = "must match the extended resource name of an entry in \
                               spec.initContainers.resources.requests or spec.containers.resources.requests";
    let mappings = claim.child("requestMappings");
    mappings.nonempty(errors, "at least one request mapping is required");

    let mut seen = std::collections::BTreeSet::new();
    for mapping in mappings.items() {
        let [name, resource, request] =
            ["containerName", "resourceName", "requestName"].map(|field| mapping.child(field));
        let mut containers = spec.items("containers").iter().chain(spec.items("initContainers"));
        match containers.find(|container| container.text("name") == name.str()) {
            None => name.invalid_text(errors, NO_CONTAINER),
            Some(container) if at(container, "resources.requests").get(resource.str()).is_none() => {
                resource.invalid_text(errors, NO_RESOURCE);
            }
            Some(_) => (),
        }
        // Upstream reports the error beside the list, not in it.
        Field::new(request.value, claim.path_to("requestName")).format(errors, names::is_dns1123_label(request.str()));
        if !seen.insert((name.str(), resource.str(), request.str())) {
            for field in [name, resource, request] {
                field.duplicate(errors);
            }
        }
    }
    claim.child("resourceClaimName").required_format(errors, names::is_dns1123_subdomain);
}

fn check_addresses(status: &Field, list: &str, errors: &mut FieldErrors) {
    let place = status.child(list);
    // Upstream reports the error under the entry, not the field.
    let named = place.items().map(|entry| Field::new(entry.child("ip").value, &*entry.path));
    let addresses: Vec<_> = named.filter_map(|address| ip::check_legacy(&address, errors)).collect();
    if place.len() > 1 && (!ip::is_dual_stack(&addresses) || place.len() > 2) {
        place.invalid(errors, "may specify no more than one IP for each IP family");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(status: &Tree) -> Tree {
        let resources = json!({"requests": {"a.io/gpu": "1"}, "claims": [{"name": "net", "request": "fast"}]});
        json!({"spec": {"containers": [{"name": "c", "resources": resources}]}, "status": status})
    }

    /// Whether a new status is valid. A stored one always is.
    fn is_valid(status: Tree) -> bool {
        let mut errors = FieldErrors::default();
        check(&pod(&status), &pod(&status), &mut errors);
        assert!(errors.is_empty(), "{errors:?}");

        check(&pod(&status), &pod(&json!({})), &mut errors);
        errors.is_empty()
    }

    #[test]
    fn a_container_runs_with_ids_that_linux_has() {
        let running_as =
            |uid: i64| json!({"containerStatuses": [{"name": "c", "user": {"linux": {"uid": uid, "gid": 0}}}]});
        assert!(is_valid(running_as(4_294_967_294)));
        assert!(!is_valid(running_as(-1)));
    }

    #[test]
    fn health_is_reported_for_the_devices_of_the_container() {
        let reporting = |name: &str, devices: &[(&str, &str)]| {
            let devices: Vec<Tree> =
                devices.iter().map(|(id, health)| json!({"resourceID": id, "health": health})).collect();
            json!({"containerStatuses": [{"name": "c", "allocatedResourcesStatus": [{"name": name, "resources": devices}]}]})
        };
        assert!(is_valid(reporting("a.io/gpu", &[("0", "Healthy"), ("1", "Unknown")])));
        assert!(is_valid(reporting("claim:net/fast", &[])));
        assert!(!is_valid(reporting("claim:net", &[])));
        assert!(!is_valid(reporting("a.io/other", &[])));
        assert!(!is_valid(reporting("a.io/gpu", &[("0", "Fine")])));
        assert!(!is_valid(reporting("a.io/gpu", &[("0", "Healthy"), ("0", "Healthy")])));
    }

    #[test]
    fn the_claim_for_extended_resources_names_requests_of_the_pod() {
        let mapping = |container: &str, resource: &str| {
            let mapping = json!({"containerName": container, "resourceName": resource, "requestName": "r"});
            json!({"extendedResourceClaimStatus": {"resourceClaimName": "claim", "requestMappings": [mapping]}})
        };
        assert!(is_valid(mapping("c", "a.io/gpu")));
        assert!(!is_valid(mapping("d", "a.io/gpu")));
        assert!(!is_valid(mapping("c", "a.io/other")));
    }
}
