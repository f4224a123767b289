//! Finds the Nodes that an agent token alone cannot join as after the migration.
//!
//! The Secrets with k3s's node passwords are migrated like all others, and servers verify their hashes. kubeadm and k0s
//! have no passwords.

use super::{Objects, of_resource};
use skiff_base::names::shortened;
use skiff_security::node_password::{NAMESPACE, secret_names};

const LISTED_MAX: usize = 10;

/// A warning about the Nodes without a password, apart from this server's `own`.
pub fn check(objects: &Objects, own: &str) -> Option<String> {
    let has_password =
        |node: &str| secret_names(node).iter().any(|name| objects.contains_key(&format!("secrets/{NAMESPACE}/{name}")));
    let nodes = of_resource(objects, "nodes").map(|node| node.key().name());
    let without: Vec<&str> = nodes.filter(|node| *node != own && !has_password(node)).collect();
    if without.is_empty() {
        return None;
    }

    let listed = shortened(&without, LISTED_MAX);
    Some(format!(
        "these nodes have no password: {listed}. Keep the kubelet's client certificate on each until skiff has joined \
         there, or join it with the server token"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert;
    use skiff_object::tree::json;
    use skiff_object::{Key, Revision};

    #[test]
    fn other_nodes_without_a_password_are_named() {
        let object = |key: &str| {
            let tree = json!({"metadata": {"name": "x"}});
            (key.to_owned(), convert::encode(Key::parse(key).unwrap(), Revision(1), &tree))
        };
        let mut objects =
            Objects::from(["nodes//own", "nodes//a", "secrets/kube-system/a.node-password.k3s"].map(object));
        assert_eq!(check(&objects, "own"), None);

        objects.extend([object("nodes//b")]);
        assert!(check(&objects, "own").unwrap().starts_with("these nodes have no password: b. "));
    }
}
