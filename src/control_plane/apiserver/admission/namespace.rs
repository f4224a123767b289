//! NamespaceLifecycle: rejects creation in a missing or terminating namespace, and deletion of system namespaces.

use super::plugin::Plugin;
use super::{Attributes, Operation};
use skiff_object::status::{Cause, Details};
use skiff_object::tree::Tree;
use skiff_object::view::Namespace;
use skiff_object::{GroupResource, Status};

const IMMORTAL: &[&str] = &["default", "kube-system", "kube-public"];

pub struct NamespaceLifecycle;

impl Plugin for NamespaceLifecycle {
    fn admit(&self, on: &Attributes<'_>, object: &mut Tree, _: &mut Vec<String>) -> Result<(), Status> {
        if on.namespace.is_empty() || on.resource.name.as_str() == "localsubjectaccessreviews.authorization.k8s.io" {
            return Ok(());
        }
        let namespace = on
            .get("namespaces", "", on.namespace)
            .ok_or_else(|| Status::not_found(&GroupResource::new("", "namespaces"), on.namespace))?;
        let closing = namespace.meta().is_deleting() || namespace.view::<Namespace>().status.phase == "Terminating";
        if on.operation == Operation::Create && closing {
            return Err(terminating(on, object));
        }
        Ok(())
    }

    fn validate(&self, on: &Attributes<'_>, object: Option<&Tree>, _: &mut Vec<String>) -> Result<(), Status> {
        if object.is_none() && on.is("namespaces") && IMMORTAL.contains(&on.name) {
            return Err(Status::forbidden(&on.resource.name, on.name, "this namespace may not be deleted"));
        }
        Ok(())
    }
}

fn terminating(on: &Attributes<'_>, object: &Tree) -> Status {
    let namespace = on.namespace;
    let why = format!("unable to create new content in namespace {namespace} because it is being terminated");
    let status = on.forbidden(object, why);
    let cause = Cause {
        reason: "NamespaceTerminating".into(),
        message: format!("namespace {namespace} is being terminated"),
        field: "metadata.namespace".into(),
    };
    let details = status.details.as_deref().cloned().unwrap_or_default();
    status.with_details(Details { causes: vec![cause], ..details })
}
