//! ServiceAccount: gives every pod a service account and mounts its token at the standard path.

use super::plugin::Plugin;
use super::{Attributes, mountable_secrets};
use skiff_base::rand::name_suffix;
use skiff_object::Status;
use skiff_object::pick::pick;
use skiff_object::pod_references::{SECRETS, is_mirror};
use skiff_object::tree::{Tree, TreePath, json};

const VOLUME_PREFIX: &str = "kube-api-access-";
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Upstream uses this lifetime to mark tokens that replace non-expiring ones.
const TOKEN_SECS: i64 = 3607;

pub struct ServiceAccount;

impl Plugin for ServiceAccount {
    fn admit(&self, on: &Attributes<'_>, pod: &mut Tree, _: &mut Vec<String>) -> Result<(), Status> {
        if !on.creates("pods") {
            return Ok(());
        }
        if is_mirror(pod) {
            return check_mirror(on, pod);
        }
        if pod.text("spec.serviceAccountName").is_empty() {
            pod.set("spec.serviceAccountName", "default");
        }
        let name = pod.text("spec.serviceAccountName").to_owned();
        pod.set("spec.serviceAccount", name.as_str());
        let account = on.get("serviceaccounts", on.namespace, &name).ok_or_else(|| {
            let why =
                format!("error looking up service account {}/{name}: serviceaccount {name:?} not found", on.namespace);
            on.forbidden(pod, why)
        })?;
        let of_account = |field| pick(&account.bytes(), field);
        let mounts = pod.flag("spec.automountServiceAccountToken");
        if mounts.or_else(|| of_account("automountServiceAccountToken")?.as_bool()).unwrap_or(true) {
            mount_token(on, pod);
        }
        if pod.items("spec.imagePullSecrets").is_empty()
            && let Some(Tree::Array(secrets)) = of_account("imagePullSecrets")
            && !secrets.is_empty()
        {
            pod.set("spec.imagePullSecrets", secrets);
        }
        Ok(())
    }

    fn validate(&self, on: &Attributes<'_>, pod: Option<&Tree>, _: &mut Vec<String>) -> Result<(), Status> {
        match pod.filter(|_| on.creates("pods") || on.is("pods/ephemeralcontainers")) {
            // Again, since a mutating webhook may have added a reference.
            Some(pod) if is_mirror(pod) => check_mirror(on, pod),
            Some(pod) => mountable_secrets::check(on, pod).map_err(|why| on.forbidden(pod, why)),
            None => Ok(()),
        }
    }
}

/// A mirror pod may not reference objects that its kubelet cannot read.
fn check_mirror(on: &Attributes<'_>, pod: &Tree) -> Result<(), Status> {
    if !pod.text("spec.serviceAccountName").is_empty() {
        return Err(on.forbidden(pod, "a mirror pod may not reference service accounts"));
    }
    if !SECRETS.names_in(pod).is_empty() {
        return Err(on.forbidden(pod, "a mirror pod may not reference secrets"));
    }
    for (at, volume) in pod.items("spec.volumes").iter().enumerate() {
        for (source, projected) in volume.items("projected.sources").iter().enumerate() {
            if projected.has("serviceAccountToken") {
                let why = format!(
                    "spec.volumes[{at}].projected.sources[{source}].serviceAccountToken: a mirror pod may not use service account volume projections"
                );
                return Err(on.forbidden(pod, why));
            }
        }
    }
    Ok(())
}

fn mount_token(on: &Attributes<'_>, pod: &mut Tree) {
    let present = pod.items("spec.volumes").iter().map(|volume| volume.text("name"));
    let volume = present.into_iter().find(|name| name.starts_with(VOLUME_PREFIX)).map(str::to_owned);
    let is_new = volume.is_none();
    let name = volume.unwrap_or_else(|| format!("{VOLUME_PREFIX}{}", name_suffix(on.rand, 5)));
    let mut needed = false;
    for list in ["spec.initContainers", "spec.containers"] {
        let Some(containers) = pod.at_mut(list).and_then(Tree::as_array_mut) else { continue };
        for container in containers {
            if container.items("volumeMounts").iter().any(|mount| mount.text("mountPath") == MOUNT_PATH) {
                continue;
            }
            needed = true;
            container.push_at("volumeMounts", json!({"name": name, "readOnly": true, "mountPath": MOUNT_PATH}));
        }
    }
    if needed && is_new {
        pod.push_at("spec.volumes", token_volume(&name));
    }
}

fn token_volume(name: &str) -> Tree {
    json!({"name": name, "projected": {"defaultMode": 420, "sources": [
        {"serviceAccountToken": {"expirationSeconds": TOKEN_SECS, "path": "token"}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [
            {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}},
        ]}},
    ]}})
}
