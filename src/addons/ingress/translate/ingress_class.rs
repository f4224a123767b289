//! Decides which Ingresses skiff serves, and in whose manner.

use super::{Problem, traefik};
use crate::{CLASS, CONTROLLER};
use skiff_client::ObjectView;
use skiff_object::view::{Ingress, IngressClass};
use skiff_object::{ObjectRef, TreePath};

/// In a new cluster, Ingresses can be created this long before the packaged class.
const CLASS_DELAY_SECS: i64 = 60;
/// The class of k3s.
const TRAEFIK: &str = "traefik";
const IS_DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";

/// The controller whose defaults an Ingress expects. The annotations of both apply in either case.
#[derive(Clone, Copy, PartialEq)]
pub enum Dialect {
    Nginx,
    Traefik,
}

/// `None` if skiff does not serve the Ingress.
///
/// One without a class, or with that of k3s, is served only if no other controller can be meant: there is no class of
/// another controller, and the Ingress does not date from before skiff had an ingress controller.
pub fn dialect(ingress: &ObjectRef, classes: &[ObjectView<IngressClass>]) -> Option<Dialect> {
    let meta = ingress.meta();
    let name = class_name(ingress);
    let name = name.as_deref();

    let is_served = match classes.iter().find(|class| Some(class.name()) == name) {
        Some(class) => is_own(class),
        None => {
            let packaged = classes.iter().find(|class| class.name() == CLASS);
            let times = packaged.and_then(|class| class.meta().creation_timestamp).zip(meta.creation_timestamp);
            let is_new = times.is_some_and(|(since, at)| since.secs_since(at) <= CLASS_DELAY_SECS);
            let has_default = classes.iter().any(|class| is_own(class) && is_default(class));
            matches!(name, None | Some(TRAEFIK)) && (has_default || (is_new && classes.iter().all(is_own)))
        }
    };
    let is_for_traefik = match name {
        Some(name) => name == TRAEFIK,
        None => meta.annotations.keys().any(|key| key.starts_with(traefik::PREFIX)),
    };
    is_served.then_some(if is_for_traefik { Dialect::Traefik } else { Dialect::Nginx })
}

/// The warning for an Ingress that skiff does not serve. `None` if another controller seems to.
pub fn why_unserved(ingress: &ObjectRef, classes: &[ObjectView<IngressClass>]) -> Option<Problem> {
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
        Some(name) => format!(
            "there is no IngressClass {name:.253}: use the class {CLASS}, or create this one with the controller \
             {CONTROLLER}"
        ),
    };
    Some(Problem("NotServed", message))
}

fn class_name(ingress: &ObjectRef) -> Option<String> {
    let annotated = || ingress.meta().annotation("kubernetes.io/ingress.class").map(str::to_owned);
    ingress.view::<Ingress>().spec.ingress_class_name.clone().or_else(annotated)
}

fn is_own(class: &ObjectView<IngressClass>) -> bool {
    class.spec.controller == CONTROLLER
}

fn is_default(class: &ObjectView<IngressClass>) -> bool {
    class.meta().annotation(IS_DEFAULT) == Some("true")
}
