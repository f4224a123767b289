//! DefaultStorageClass and DefaultIngressClass: set the default class on objects that specify none.

use super::Attributes;
use super::plugin::Plugin;
use skiff_object::tree::{Tree, TreePath};
use skiff_object::view::ingress::{CONTROLLER, DEFAULTED_ANNOTATION};
use skiff_object::{ObjectRef, Status};

const STORAGE: &str = "storageclass.kubernetes.io/is-default-class";
const STORAGE_BETA: &str = "storageclass.beta.kubernetes.io/is-default-class";
/// The annotation in which older clients specify a claim's class.
const CLASS_OF_CLAIM: &str = "volume.beta.kubernetes.io/storage-class";
const INGRESS: &str = "ingressclass.kubernetes.io/is-default-class";

pub struct DefaultStorageClass;
pub struct DefaultIngressClass;

impl Plugin for DefaultStorageClass {
    fn admit(&self, on: &Attributes<'_>, claim: &mut Tree, _: &mut Vec<String>) -> Result<(), Status> {
        let annotations = claim.map("metadata.annotations");
        let has_class =
            claim.has("spec.storageClassName") || annotations.is_some_and(|all| all.contains_key(CLASS_OF_CLAIM));
        if on.creates("persistentvolumeclaims")
            && !has_class
            && let Some(class) = newest(on, "storageclasses.storage.k8s.io", &[STORAGE, STORAGE_BETA])
        {
            claim.set("spec.storageClassName", class.key().name());
        }
        Ok(())
    }
}

impl Plugin for DefaultIngressClass {
    fn admit(&self, on: &Attributes<'_>, ingress: &mut Tree, _: &mut Vec<String>) -> Result<(), Status> {
        let has_class = |ingress: &Tree| {
            ingress.has("spec.ingressClassName")
                || ingress
                    .at("metadata.annotations")
                    .is_some_and(|all| all.get("kubernetes.io/ingress.class").is_some())
        };
        if on.creates("ingresses.networking.k8s.io")
            && !has_class(ingress)
            && let Some(class) = newest(on, "ingressclasses.networking.k8s.io", &[INGRESS])
        {
            ingress.set("spec.ingressClassName", class.key().name());
            // The built-in ingress gives the defaults of k3s only to an Ingress whose author has not chosen skiff.
            if class.tree().text("spec.controller") == CONTROLLER {
                ingress["metadata"]["annotations"][DEFAULTED_ANNOTATION] = "true".into();
            }
        }
        Ok(())
    }
}

/// The newest default class. Ties go to the first by name.
fn newest(on: &Attributes<'_>, resource: &str, marks: &[&str]) -> Option<ObjectRef> {
    let is_marked = |class: &ObjectRef| marks.iter().any(|mark| class.meta().annotation(mark) == Some("true"));
    let mut marked: Vec<ObjectRef> = on.list(resource, "").into_iter().filter(is_marked).collect();
    marked.sort_by(|a, b| {
        let time = |class: &ObjectRef| class.meta().creation_timestamp;
        time(b).cmp(&time(a)).then_with(|| a.key().cmp(b.key()))
    });
    marked.into_iter().next()
}
