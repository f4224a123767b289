//! Limits a pod to the Secrets that its service account lists, if the account's annotation asks for that.
//!
//! As in Kubernetes, this covers `secret` volumes, variables and pull secrets, but not projected volumes or the Secrets
//! of volume drivers.

use super::Attributes;
use skiff_object::tree::{Tree, TreePath};

const ANNOTATION: &str = "kubernetes.io/enforce-mountable-secrets";
/// What Go reads as true.
const TRUE: &[&str] = &["1", "t", "T", "true", "True", "TRUE"];

/// Lists of containers, and what messages call one of them.
const CONTAINERS: &[(&str, &str)] = &[("spec.initContainers", "init container"), ("spec.containers", "container")];
const EPHEMERAL_CONTAINERS: &[(&str, &str)] = &[("spec.ephemeralContainers", "ephemeral container")];

/// Checks a new pod, or one with new ephemeral containers. The error says what is forbidden.
pub fn check(on: &Attributes<'_>, pod: &Tree) -> Result<(), String> {
    let name = pod.text("spec.serviceAccountName");
    let account = on.get("serviceaccounts", on.namespace, name).ok_or_else(|| {
        format!("error looking up service account {}/{name}: serviceaccount {name:?} not found", on.namespace)
    })?;
    if !account.meta().annotation(ANNOTATION).is_some_and(|value| TRUE.contains(&value)) {
        return Ok(());
    }

    let account = account.tree();
    let is_listed = |list: &str, secret: &str| account.items(list).iter().any(|it| it.text("name") == secret);
    let refusal = |what: String, kind: &str| {
        Err(format!("{what} is not allowed because service account {name} does not reference that {kind}"))
    };

    // The rest of a running pod was admitted before, perhaps when the account listed other Secrets.
    let is_new = on.creates("pods");
    let mut uses = if is_new { of_volumes(pod) } else { Vec::new() };
    uses.extend(of_containers(pod, if is_new { CONTAINERS } else { EPHEMERAL_CONTAINERS }));
    if let Some(Use { user, secret }) = uses.into_iter().find(|it| !is_listed("secrets", it.secret)) {
        return refusal(format!("{user} secret.secretName={secret:?}"), "secret");
    }

    let mut pull_secrets = pod.items("spec.imagePullSecrets").iter().map(|it| it.text("name")).enumerate();
    match pull_secrets.find(|(_, secret)| is_new && !is_listed("imagePullSecrets", secret)) {
        Some((index, secret)) => refusal(format!("imagePullSecrets[{index}].name={secret:?}"), "imagePullSecret"),
        None => Ok(()),
    }
}

/// A reference to a Secret.
struct Use<'a> {
    /// The start of a message about it.
    user: String,
    secret: &'a str,
}

fn of_volumes(pod: &Tree) -> Vec<Use<'_>> {
    let volumes = pod.items("spec.volumes").iter().filter(|volume| volume.has("secret"));
    volumes.map(|volume| Use { user: "volume with".into(), secret: volume.text("secret.secretName") }).collect()
}

fn of_containers<'a>(pod: &'a Tree, lists: &[(&str, &str)]) -> Vec<Use<'a>> {
    let mut uses = Vec::new();
    for (list, kind) in lists {
        for container in pod.items(list) {
            let name = container.text("name");
            for variable in container.items("env").iter().filter(|it| it.has("valueFrom.secretKeyRef")) {
                let user = format!("{kind} {name} with envVar {} referencing", variable.text("name"));
                uses.push(Use { user, secret: variable.text("valueFrom.secretKeyRef.name") });
            }
            for source in container.items("envFrom").iter().filter(|it| it.has("secretRef")) {
                let user = format!("{kind} {name} with envFrom referencing");
                uses.push(Use { user, secret: source.text("secretRef.name") });
            }
        }
    }
    uses
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, world};
    use skiff_object::tree::json;

    const NAMESPACE: &str = "/api/v1/namespaces/default";

    /// With the accounts `strict` and `lax`, which both list the Secret `listed`.
    async fn accounts() -> World {
        let world = world().await;
        for (name, value) in [("strict", "True"), ("lax", "false")] {
            let mut account = json!({"metadata": {"name": name}, "secrets": [{"name": "listed"}]});
            account["imagePullSecrets"] = json!([{"name": "listed"}]);
            account["metadata"]["annotations"] = json!({(ANNOTATION.to_owned()): value});
            world.ok(&format!("POST {NAMESPACE}/serviceaccounts"), account).await;
        }
        world
    }

    fn pod(account: &str) -> Tree {
        let spec = json!({"serviceAccountName": account, "containers": [{"name": "c", "image": "i"}]});
        json!({"metadata": {"name": "p"}, "spec": spec})
    }

    /// A list with one container, for each way in which it can read a Secret.
    fn readers(secret: &str) -> [Tree; 2] {
        let variable = json!({"name": "V", "valueFrom": {"secretKeyRef": {"name": secret, "key": "k"}}});
        [
            json!([{"name": "r", "image": "i", "env": [variable]}]),
            json!([{"name": "r", "image": "i", "envFrom": [{"secretRef": {"name": secret}}]}]),
        ]
    }

    #[tokio::test]
    async fn a_pod_uses_only_the_secrets_that_a_strict_account_lists() {
        let world = accounts().await;
        for (account, secret, expected) in [("strict", "listed", 201), ("strict", "other", 403), ("lax", "other", 201)]
        {
            let mut fields = vec![
                ("spec.volumes", json!([{"name": "v", "secret": {"secretName": secret}}])),
                ("spec.imagePullSecrets", json!([{"name": secret}])),
            ];
            for list in ["spec.initContainers", "spec.containers"] {
                fields.extend(readers(secret).map(|containers| (list, containers)));
            }

            for (path, value) in fields {
                let mut pod = pod(account);
                pod.set(path, value);
                let (code, answer) = world.send(&format!("POST {NAMESPACE}/pods?dryRun=All"), pod).await;
                assert_eq!(code, expected, "{account} {secret} {path}: {answer}");
            }
        }
    }

    #[tokio::test]
    async fn an_ephemeral_container_uses_only_the_secrets_that_a_strict_account_lists() {
        let world = accounts().await;
        let created = world.ok(&format!("POST {NAMESPACE}/pods"), pod("strict")).await;
        for (secret, expected) in [("listed", 200), ("other", 403)] {
            for containers in readers(secret) {
                let mut pod = created.clone();
                pod.set("spec.ephemeralContainers", containers);
                let line = format!("PUT {NAMESPACE}/pods/p/ephemeralcontainers?dryRun=All");
                let (code, answer) = world.send(&line, pod).await;
                assert_eq!(code, expected, "{answer}");
            }
        }
    }
}
