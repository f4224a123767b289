//! Access to shared devices: ResourceClaim checks that need the namespace's labels and the caller's permissions.
//!
//! This is not a plugin: upstream reports these as validation errors, before all others.

use super::{Attributes, Operation};
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{Target, User};

const CLAIMS: &str = "resourceclaims.resource.k8s.io";
const TEMPLATES: &str = "resourceclaimtemplates.resource.k8s.io";
const ADMIN_LABEL: &str = "resource.kubernetes.io/admin-access";
/// The node of the pod that a service account's token is bound to.
const NODE_OF_TOKEN: &str = "authentication.kubernetes.io/node-name";

/// `verb` is the request's verb.
pub fn check(on: &Attributes<'_>, verb: &str, new: &Tree, errors: &mut FieldErrors) {
    match (on.operation, on.resource.name.as_str(), on.subresource) {
        (Operation::Create, CLAIMS, "") => check_requests(on, new.items("spec.devices.requests"), errors),
        (Operation::Create, TEMPLATES, "") => check_requests(on, new.items("spec.spec.devices.requests"), errors),
        (Operation::Update, CLAIMS, "status") => {
            let Some(old) = on.old else { return };
            check_results(on, new, old, errors);
            check_binding(on, verb, new, old, errors);
            if new.has("status.allocation") {
                check_devices(on, verb, new, old, errors);
            }
        }
        _ => (),
    }
}

/// Errors use the field path of a claim, also for a template's requests.
fn check_requests(on: &Attributes<'_>, requests: &[Tree], errors: &mut FieldErrors) {
    if let Some(at) = requests.iter().position(|request| request.flag("exactly.adminAccess") == Some(true)) {
        require_label(on, format!("spec.devices.requests[{at}].adminAccess"), errors);
    }
}

fn check_results(on: &Attributes<'_>, new: &Tree, old: &Tree, errors: &mut FieldErrors) {
    let admin = |claim: &Tree| {
        claim.items("status.allocation.devices.results").iter().position(|one| one.flag("adminAccess") == Some(true))
    };
    if let (Some(at), None) = (admin(new), admin(old)) {
        require_label(on, format!("status.allocation.devices.results[{at}].adminAccess"), errors);
    }
}

fn require_label(on: &Attributes<'_>, path: String, errors: &mut FieldErrors) {
    let namespace = on.get("namespaces", "", on.namespace);
    if namespace.is_none_or(|namespace| namespace.meta().label(ADMIN_LABEL) != Some("true")) {
        let why =
            format!("admin access to devices requires the `{ADMIN_LABEL}: true` label on the containing namespace");
        errors.forbidden(path, why);
    }
}

fn target(on: &Attributes<'_>, subresource: &str, namespace: &str, name: &str) -> Target {
    let (subresource, namespace, name) = (subresource.into(), namespace.into(), name.into());
    Target { subresource, namespace, name, ..on.target.clone() }
}

/// Allocating or reserving a claim needs a separate permission.
fn check_binding(on: &Attributes<'_>, verb: &str, new: &Tree, old: &Tree, errors: &mut FieldErrors) {
    if ["status.allocation", "status.reservedFor"].iter().all(|path| new.at(path) == old.at(path)) {
        return;
    }
    if let Some(why) = on.ask_resource(on.user, verb, &target(on, "binding", "", "")) {
        let message = format!(
            "changing status.allocation or status.reservedFor requires resource=\"resourceclaims/binding\", \
             verb=\"{verb}\" permission: {why}"
        );
        errors.forbidden("status.allocation", message);
    }
}

/// Drivers may report only their own devices, and only on their node unless they are authorized for all nodes.
fn check_devices(on: &Attributes<'_>, verb: &str, new: &Tree, old: &Tree, errors: &mut FieldErrors) {
    let mut verbs = vec![format!("arbitrary-node:{verb}")];
    if is_on_node(on.user, new) {
        verbs.insert(0, format!("associated-node:{verb}"));
    }
    for driver in changed_drivers(new, old) {
        let place = target(on, "driver", on.namespace, driver);
        let refusals: Vec<String> = verbs.iter().map_while(|verb| on.ask_resource(on.user, verb, &place)).collect();
        if refusals.len() == verbs.len() {
            let (verbs, why) = (verbs.join(" "), &refusals[0]);
            let message = format!(
                "changing status.devices requires resource=\"resourceclaims/driver\", verb=\"[{verbs}]\" permission: {why}"
            );
            errors.forbidden("status.devices", message);
        }
    }
}

fn changed_drivers<'t>(new: &'t Tree, old: &'t Tree) -> Vec<&'t str> {
    let (new, old) = (new.items("status.devices"), old.items("status.devices"));
    let changed = new.iter().filter(|one| !old.contains(one)).chain(old.iter().filter(|one| !new.contains(one)));
    let mut drivers: Vec<&str> = changed.map(|device| device.text("driver")).collect();
    drivers.sort_unstable();
    drivers.dedup();
    drivers
}

/// Whether the user is a pod on the only node that the claim's devices are for.
fn is_on_node(user: &User, claim: &Tree) -> bool {
    let [term] = claim.items("status.allocation.nodeSelector.nodeSelectorTerms") else { return false };
    let ([], [field]) = (term.items("matchExpressions"), term.items("matchFields")) else { return false };
    let [node] = field.items("values") else { return false };
    field.text("key") == "metadata.name"
        && field.text("operator") == "In"
        && user.name.starts_with("system:serviceaccount:")
        && matches!(user.extra.get(NODE_OF_TOKEN).map(Vec::as_slice), Some([own]) if node == own.as_str())
}
