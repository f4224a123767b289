//! Refuses what is meant to keep Ingresses private, while a node would ignore it and serve them to everybody.

use super::Attributes;
use super::plugin::Plugin;
use skiff_base::version::skiff_release;
use skiff_object::tree::{Tree, TreePath};
use skiff_object::view::Node;
use skiff_object::view::ingress::{CLASS, CONTROLLER, STATE_ANNOTATION};
use skiff_object::view::servicelb::{IPS_ANNOTATION, NODES_POOL, POOL_ANNOTATION};
use skiff_object::{ObjectRef, Status};

const CLASSES: &str = "ingressclasses.networking.k8s.io";
const CHART_CONFIGS: &str = "helmchartconfigs.helm.cattle.io";
const SECRETS: &str = "secrets";
pub(super) const RESOURCES: &[&str] =
    &[CLASSES, CHART_CONFIGS, SECRETS, "tlsoptions.traefik.io", "tlsoptions.traefik.containo.us"];

/// The ingress of this release is the first that knows these guards.
const FIRST_RELEASE: (u64, u64) = (0, 5);
const NODES_NAMED_MAX: usize = 5;
const CHART_NAMESPACE: &str = "kube-system";
const CHART_NAME: &str = "traefik";

pub struct PrivateSites;

impl Plugin for PrivateSites {
    fn validate(&self, on: &Attributes<'_>, object: Option<&Tree>, _: &mut Vec<String>) -> Result<(), Status> {
        let Some(object) = object else { return Ok(()) };
        let Some(guard) = new_guard(on, object) else { return Ok(()) };

        let nodes = on.list("nodes", "");
        let older = nodes.iter().filter(|node| is_older(node)).take(NODES_NAMED_MAX);
        let names: Vec<&str> = older.map(|node| node.key().name()).collect();
        if names.is_empty() {
            return Ok(());
        }
        let why = format!(
            "nodes with an older skiff would ignore {guard}, and could serve private Ingresses to everybody: first \
             upgrade all nodes, such as {}",
            names.join(", ")
        );
        Err(on.forbidden(object, why))
    }
}

/// Names the guard that this request adds. An object that has one already stays writable, as after a rollback.
fn new_guard(on: &Attributes<'_>, object: &Tree) -> Option<&'static str> {
    let is_new = |has: fn(&Tree) -> bool| has(object) && !on.old.is_some_and(has);
    if on.is(CLASSES) {
        let agreement = is_new(agrees_to_traefiks_resources).then_some("Traefik's resources");
        return is_new(is_private_class).then_some("the address of this class").or(agreement);
    }

    let has_changed = |field| on.old.is_none_or(|old| old.at(field) != object.at(field));
    let name = on.name_of(Some(object));
    let guard = if on.is(CHART_CONFIGS) {
        ((on.namespace, name) == (CHART_NAMESPACE, CHART_NAME) && has_changed("spec")).then_some("these values")
    } else if on.is(SECRETS) {
        (on.namespace == CHART_NAMESPACE && has_values(on, name) && has_changed("data")).then_some("these values")
    } else {
        is_new(asks_all_clients_for_certificates).then_some("this TLSOption")
    };
    guard.filter(|_| serves_traefiks_resources(on))
}

/// The packaged class also answers on the nodes, so its address hides nothing.
fn is_private_class(class: &Tree) -> bool {
    let annotation = |key| class.map("metadata.annotations")?.get(key)?.as_str().map(str::trim);
    let has_address = match annotation(POOL_ANNOTATION) {
        Some(pool) if !pool.eq_ignore_ascii_case(NODES_POOL) => true,
        _ => annotation(IPS_ANNOTATION).is_some_and(|addresses| !addresses.is_empty()),
    };
    has_address && class.text("spec.controller") == CONTROLLER && class.text("metadata.name") != CLASS
}

fn agrees_to_traefiks_resources(class: &Tree) -> bool {
    let wish = class["metadata"]["annotations"]["ingress.skiff.io/traefik-resources"].as_str();
    class.text("metadata.name") == CLASS && wish.is_some_and(|wish| !wish.trim().eq_ignore_ascii_case("false"))
}

fn has_values(on: &Attributes<'_>, secret: &str) -> bool {
    let config = on.get(CHART_CONFIGS, CHART_NAMESPACE, CHART_NAME).map(|config| config.tree());
    config.is_some_and(|config| config.items("spec.valuesSecrets").iter().any(|listed| listed.text("name") == secret))
}

fn asks_all_clients_for_certificates(option: &Tree) -> bool {
    option.text("metadata.name") == "default" && option.has("spec.clientAuth")
}

fn serves_traefiks_resources(on: &Attributes<'_>) -> bool {
    let state = on.get(CLASSES, "", CLASS).and_then(|class| class.meta().annotation(STATE_ANNOTATION));
    let state = state.and_then(|state| serde_json::from_str::<serde_json::Value>(state).ok());
    state.is_some_and(|state| state["servesResources"] == true)
}

/// A kubelet that is not skiff's has no ingress.
fn is_older(node: &ObjectRef) -> bool {
    skiff_release(&node.view::<Node>().status.node_info.kubelet_version).is_some_and(|release| release < FIRST_RELEASE)
}
