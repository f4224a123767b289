//! ServiceAccount: an identity for processes in pods.

use crate::{Column, ResourceDef, Rules, Special, Version};
use skiff_object::tree::{Tree, TreePath, json};

pub static DEF: ResourceDef = ResourceDef {
    short_names: &["sa"],
    subresources: &[Special::foreign("token", "authentication.k8s.io", "v1", "TokenRequest", &["create"])],
    columns: &[Column::NAME, Column::AGE],
    rules: &ServiceAccount,
    ..ResourceDef::namespaced(
        "",
        "ServiceAccount",
        "serviceaccounts",
        "serviceaccount",
        &[Version::on("v1", "io.k8s.api.core.v1.ServiceAccount")],
    )
};

struct ServiceAccount;

impl Rules for ServiceAccount {
    fn prepare_create(&self, new: &mut Tree) {
        keep_names(new);
    }

    fn prepare_update(&self, new: &mut Tree, _old: &Tree) {
        keep_names(new);
    }

    fn warnings(&self, new: &Tree, old: Option<&Tree>) -> Vec<String> {
        const KEY: &str = "kubernetes.io/enforce-mountable-secrets";
        const ADVICE: &str = "deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets";
        let has_it = |account: &Tree| account.at("metadata.annotations").is_some_and(|map| map.get(KEY).is_some());
        let is_added = has_it(new) && !old.is_some_and(has_it);
        if is_added { vec![format!("metadata.annotations[{KEY}]: {ADVICE}")] } else { Vec::new() }
    }
}

/// Drops all fields of secret references except the name.
fn keep_names(account: &mut Tree) {
    for secret in account.at_mut("secrets").and_then(Tree::as_array_mut).into_iter().flatten() {
        *secret = match secret.text("name") {
            "" => json!({}),
            name => json!({"name": name}),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_references_keep_only_the_name() {
        let mut account = json!({"secrets": [{"name": "a", "namespace": "b", "kind": "Secret"}, {"kind": "Secret"}]});
        ServiceAccount.prepare_create(&mut account);
        assert_eq!(account, json!({"secrets": [{"name": "a"}, {}]}));
    }

    #[test]
    fn adding_the_deprecated_annotation_warns() {
        let account = json!({"metadata": {"annotations": {"kubernetes.io/enforce-mountable-secrets": "true"}}});
        assert_eq!(ServiceAccount.warnings(&account, None).len(), 1);
        assert!(ServiceAccount.warnings(&account, Some(&account)).is_empty());
    }
}
