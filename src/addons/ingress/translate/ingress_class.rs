//! Decides which Ingresses skiff serves, and in whose manner.

use super::{Problem, annotations, traefik};
use crate::traefik::CLASS as TRAEFIK;
use crate::traefik::state::State;
use crate::{CLASS, CONTROLLER};
use skiff_client::ObjectView;
use skiff_object::view::ingress::DEFAULTED_ANNOTATION;
use skiff_object::view::servicelb::IPS_ANNOTATION;
use skiff_object::view::{Ingress, IngressClass};
use skiff_object::{ObjectRef, TreePath};

/// In a new cluster, Ingresses can be created this long before the packaged class.
const CLASS_DELAY_SECS: i64 = 60;
const IS_DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";

/// The controller whose defaults an Ingress expects. The annotations of both apply in either case.
#[derive(Clone, Copy, PartialEq)]
pub enum Dialect {
    Nginx,
    Traefik,
    /// The Ingress is marked for neither, and has always been treated as nginx would, because it names the class `skiff`
    /// or its cluster is older. It keeps those defaults, but not the short timeout.
    Unmarked,
}

/// Returns the name of skiff's class that serves the Ingress, or `None`.
///
/// One without a class, or with that of k3s, is served only if no other controller can be meant, and if the Ingress does
/// not date from before skiff had an ingress controller.
pub fn serving_class<'c>(
    ingress: &ObjectRef,
    classes: &'c [ObjectView<IngressClass>],
    state: &State,
) -> Option<&'c str> {
    class_in_charge(ingress, classes, state).filter(|_| excluded_by(ingress, state).is_none())
}

/// Returns the value of Traefik's chart that excludes an Ingress. It has no say over one that names a class of skiff.
fn excluded_by(ingress: &ObjectRef, state: &State) -> Option<&'static str> {
    let is_defaulted = |name: &str| name == CLASS && ingress.meta().annotation(DEFAULTED_ANNOTATION).is_some();
    let written = class_name(ingress).filter(|name| !is_defaulted(name));
    let is_for_traefik = written.as_deref().is_none_or(|name| is_of_k3s(name, state));
    state.chart.ingresses.excluded_by(ingress, written.as_deref()).filter(|_| is_for_traefik)
}

fn class_in_charge<'c>(ingress: &ObjectRef, classes: &'c [ObjectView<IngressClass>], state: &State) -> Option<&'c str> {
    let name = class_name(ingress);
    if let Some(class) = classes.iter().find(|class| Some(class.name()) == name.as_deref()) {
        return is_own(class).then(|| class.name());
    }
    if name.as_deref().is_some_and(|name| !is_of_k3s(name, state)) {
        return None;
    }

    let packaged = classes.iter().find(|class| class.name() == CLASS);
    let times = packaged.and_then(|class| class.meta().creation_timestamp).zip(ingress.meta().creation_timestamp);
    let is_new = times.is_some_and(|(since, at)| since.secs_since(at) <= CLASS_DELAY_SECS);
    let may_be_meant = |class: &ObjectView<IngressClass>| {
        class.spec.controller == crate::traefik::CONTROLLER
            || (name.is_none() && is_default(class))
            || state.older_classes.as_ref().is_none_or(|older| older.contains(class.name()))
    };
    if is_new && !classes.iter().any(|class| !is_own(class) && may_be_meant(class)) {
        return Some(CLASS);
    }
    classes.iter().find(|class| is_own(class) && is_default(class)).map(|class| class.name())
}

pub fn dialect(ingress: &ObjectRef, state: &State) -> Dialect {
    // A class that the API has filled in does not tell which controller the author had in mind.
    let name = class_name(ingress);
    let has_chosen_skiff = name.as_deref() == Some(CLASS) && ingress.meta().annotation(DEFAULTED_ANNOTATION).is_none();
    let is_of_k3s_user = state.has_k3s_defaults && !has_chosen_skiff;
    let is_marked = |prefix| ingress.meta().annotations.keys().any(|key| key.starts_with(prefix));
    match name.as_deref() {
        Some(name) if is_of_k3s(name, state) => Dialect::Traefik,
        Some(name) if name.contains("nginx") => Dialect::Nginx,
        _ if is_marked(traefik::PREFIX) && (name.is_none() || is_of_k3s_user) => Dialect::Traefik,
        _ if is_marked(annotations::PREFIX) => Dialect::Nginx,
        _ if is_of_k3s_user => Dialect::Traefik,
        _ => Dialect::Unmarked,
    }
}

/// The class `skiff` has the addresses of the nodes, so the advice must not lead private sites there.
pub fn missing_class(name: &str) -> String {
    format!(
        "there is no IngressClass {name:.253}: create it with the controller {CONTROLLER}. If its sites are private, give \
         it an address of its own with the annotation {IPS_ANNOTATION}, or they are served on all addresses of the nodes"
    )
}

/// The warning for an Ingress that skiff does not serve. `None` if another controller seems to.
pub fn why_unserved(ingress: &ObjectRef, classes: &[ObjectView<IngressClass>], state: &State) -> Option<Problem> {
    if let Some(value) = class_in_charge(ingress, classes, state).and(excluded_by(ingress, state)) {
        let message =
            format!("providers.kubernetesIngress.{value} in the HelmChartConfig {TRAEFIK} excludes this Ingress");
        return Some(Problem("NotServed", message));
    }

    let name = class_name(ingress);
    let exists = |name: &str| classes.iter().any(|class| class.name() == name);
    let is_claimed = name.as_deref().map_or_else(|| classes.iter().any(is_default), exists);
    // Without the packaged class, the cluster is still starting.
    if is_claimed || !exists(CLASS) {
        return None;
    }

    // Controllers can be told to serve the old annotation, or Ingresses without a class, and then publish an address.
    let is_by_field = ingress.view::<Ingress>().spec.ingress_class_name.is_some();
    let has_other_controller = !classes.iter().all(is_own);
    let may_be_served = has_other_controller || name.as_deref().is_some_and(|name| name != TRAEFIK);
    if !is_by_field && may_be_served && !ingress.tree().items("status.loadBalancer.ingress").is_empty() {
        return None;
    }

    let make_default = format!("or run: kubectl annotate ingressclass {CLASS} {IS_DEFAULT}=true");
    let message = match name.as_deref() {
        None => format!("the Ingress has no class, and none is the default: set ingressClassName, {make_default}"),
        Some(TRAEFIK) => format!("there is no IngressClass {TRAEFIK}: use the class {CLASS}, {make_default}"),
        Some(name) => missing_class(name),
    };
    Some(Problem("NotServed", message))
}

fn class_name(ingress: &ObjectRef) -> Option<String> {
    let annotated = || ingress.meta().annotation("kubernetes.io/ingress.class").map(str::to_owned);
    ingress.view::<Ingress>().spec.ingress_class_name.clone().or_else(annotated)
}

fn is_of_k3s(name: &str, state: &State) -> bool {
    name == TRAEFIK || state.chart.ingress_class.as_deref() == Some(name)
}

fn is_own(class: &ObjectView<IngressClass>) -> bool {
    class.spec.controller == CONTROLLER
}

fn is_default(class: &ObjectView<IngressClass>) -> bool {
    class.meta().annotation(IS_DEFAULT) == Some("true")
}
