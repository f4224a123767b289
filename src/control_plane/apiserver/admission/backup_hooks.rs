//! Keeps the hooks of volume backups from being an exec for those who may only update a pod.
//!
//! It is no plugin, since plugins see a Binding and not the annotations that it gives to the pod. It refuses nothing.
//! Whoever creates a pod chooses its commands anyway.

use super::Attributes;
use skiff_object::Target;
use skiff_object::backup_hooks::{UNTRUSTED, is_hook_key};
use skiff_object::tree::{Tree, TreePath};

const ANNOTATIONS: &str = "metadata.annotations";

/// Marks an updated pod if a user who may not exec into it changes a hook or removes the mark.
pub(crate) fn mark_untrusted(on: &Attributes<'_>, new: &mut Tree, old: &Tree, warnings: &mut Vec<String>) {
    if on.resource.name.as_str() != "pods" || !needs_exec(new, old) {
        return;
    }
    let exec = Target {
        group: String::new(),
        version: "v1".into(),
        resource: "pods".into(),
        namespace: on.namespace.into(),
        name: on.name.into(),
        subresource: "exec".into(),
    };
    if on.ask_resource(on.user, "create", &exec).is_none() {
        return;
    }

    let mut annotations = new.map(ANNOTATIONS).cloned().unwrap_or_default();
    annotations.insert(UNTRUSTED.into(), "true".into());
    new.set(ANNOTATIONS, annotations);
    warnings.push(format!(
        "skiff runs no backup hooks of this pod until a user who may create pods/exec removes the annotation {UNTRUSTED}"
    ));
}

fn needs_exec(new: &Tree, old: &Tree) -> bool {
    let is_marked = |pod: &Tree| pod.map(ANNOTATIONS).is_some_and(|all| all.contains_key(UNTRUSTED));
    (is_marked(old) && !is_marked(new)) || has_other_hooks(new, old) || has_other_hooks(old, new)
}

fn has_other_hooks(pod: &Tree, than: &Tree) -> bool {
    let Some(annotations) = pod.map(ANNOTATIONS) else { return false };
    annotations.iter().any(|(key, value)| {
        let key: &str = key;
        is_hook_key(key) && than.map(ANNOTATIONS).and_then(|all| all.get(key)) != Some(value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::subresource_tests::{binding, cluster, ok};
    use crate::testing::World;
    use skiff_object::tree::json;

    const PODS: &str = "/api/v1/namespaces/default/pods";
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

    async fn as_editor(world: &World, method: &str, path: &str, body: Tree) {
        let media_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        let headers = [("impersonate-user", "editor"), ("content-type", media_type)];
        let (code, answer) = world.send_with(&format!("{method} {PODS}/{path}"), body, &headers).await;
        assert!(code < 300, "{answer}");
    }

    async fn is_marked(world: &World, name: &str) -> bool {
        let pod = ok(world, &format!("GET pods/{name}"), Tree::Null).await;
        pod.map(ANNOTATIONS).is_some_and(|all| all.contains_key(UNTRUSTED))
    }

    #[tokio::test]
    async fn hooks_from_a_user_without_exec_stay_marked_until_one_with_exec_accepts_them() {
        let world = cluster().await;
        let rule = json!({"apiGroups": [""], "resources": ["pods", "pods/status", "pods/binding"], "verbs": ["*"]});
        ok(&world, &format!("POST {RBAC}/clusterroles"), json!({"metadata": {"name": "e"}, "rules": [rule]})).await;
        let grant = json!({
            "metadata": {"name": "e"},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "e"},
            "subjects": [{"kind": "User", "name": "editor"}],
        });
        ok(&world, &format!("POST {RBAC}/clusterrolebindings"), grant).await;
        let hook = |command: &str| json!({"metadata": {"annotations": {"volume.skiff.io/pre-backup": command}}});
        let unmark = json!({"metadata": {"annotations": {"volume.skiff.io/untrusted-hooks": Tree::Null}}});

        ok(&world, "PATCH pods/p", hook("first")).await;
        as_editor(&world, "PATCH", "p", json!({"metadata": {"annotations": {"other": "x"}}})).await;
        assert!(!is_marked(&world, "p").await);

        for path in ["p", "p/status"] {
            as_editor(&world, "PATCH", path, hook(path)).await;
            as_editor(&world, "PATCH", path, unmark.clone()).await;
            assert!(is_marked(&world, "p").await, "{path}");
            ok(&world, "PATCH pods/p", unmark.clone()).await;
            assert!(!is_marked(&world, "p").await, "{path}");
        }

        let mut with_hook = binding("q");
        with_hook.set(ANNOTATIONS, json!({"hook.backup.velero.io/command": "id"}));
        as_editor(&world, "POST", "q/binding", with_hook).await;
        assert!(is_marked(&world, "q").await);
    }
}
