//! RoleBindings and ClusterRoleBindings that grant nothing, because what they name is not where they look for it.

use crate::problem::Problem;
use crate::reader::{FAILURE_GRACE_SECS, Lookup, Reader};
use skiff_object::kind::{CLUSTER_ROLE, ROLE, SERVICE_ACCOUNT};
use skiff_object::{ObjectRef, Tree, TreePath};

/// The cluster's own bindings name accounts that exist only beside upstream's controllers.
const BOOTSTRAPPING: &str = "kubernetes.io/bootstrapping";

pub fn problem(reader: &Reader<'_>, binding: &ObjectRef) -> Option<Problem> {
    if reader.age_secs(binding) < FAILURE_GRACE_SECS || binding.meta().label(BOOTSTRAPPING).is_some() {
        return None;
    }
    let tree = reader.tree(binding);
    of_role(reader, binding, &tree).or_else(|| of_accounts(reader, binding, &tree))
}

fn of_role(reader: &Reader<'_>, binding: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let kind = if tree.text("roleRef.kind") == ROLE.kind { &ROLE } else { &CLUSTER_ROLE };
    let name = tree.text("roleRef.name");
    let is_missing = matches!(reader.find(kind, binding.key().namespace(), name), Lookup::Missing);
    let message = format!("it grants nothing: the {} {name} does not exist", kind.kind);
    let remedy = "Create the role, or create the binding again with the right kind and name in `roleRef`.";
    (is_missing && tree.has("subjects")).then(|| Problem::new("RoleMissing", binding, &message, remedy))
}

/// A binding may be made before its account, or outlive it. So only a namesake shows a mistake.
fn of_accounts(reader: &Reader<'_>, binding: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let own_namespace = binding.key().namespace();
    let is_missing = |subject: &Tree| {
        let namespace = subject.at("namespace").and_then(Tree::as_str).unwrap_or(own_namespace);
        subject.text("kind") == SERVICE_ACCOUNT.kind
            && matches!(reader.find_anywhere(&SERVICE_ACCOUNT, namespace, subject.text("name")), Lookup::Missing)
    };
    let subjects = tree.items("subjects");
    // Every namespace has an account `default`.
    let first = subjects.first().filter(|it| it.text("name") != "default" && subjects.iter().all(is_missing))?;

    let name = first.text("name");
    // Any tenant can create a namesake, so one outside the binding's own namespace is never recommended.
    let remedy = if own_namespace.is_empty() {
        reader.everywhere(&SERVICE_ACCOUNT)?.iter().find(|account| account.key().name() == name)?;
        "Correct the namespace in `subjects`, or delete the binding if its application is gone.".to_owned()
    } else {
        reader.find(&SERVICE_ACCOUNT, own_namespace, name).found()?;
        format!("If the one in the namespace {own_namespace} is meant, correct `subjects`.")
    };
    let message = format!("it grants nothing: the namespace {} has no ServiceAccount {name}", first.text("namespace"));
    Some(Problem::new("ServiceAccountMissing", binding, &message, &remedy))
}
