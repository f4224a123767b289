//! A pod waits for the default service account of a new namespace, so that one manifest can hold both.

use std::time::Duration;

use super::Api;
use super::resolved_request::ResolvedRequest;
use skiff_object::pod_references::is_mirror;
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{Key, ObjectRef, Revision};

const DEFAULT: &str = "default";
const TIMEOUT: Duration = Duration::from_millis(1_500);
/// An older namespace without a default account will not get one soon.
const NEW_NAMESPACE_AGE_MAX: Duration = Duration::from_secs(30);

/// Whether `object` is a pod that needs the default account of a new namespace, which a controller is about to create.
pub fn is_due(api: &Api, resolved: &ResolvedRequest, object: &Tree) -> bool {
    if resolved.resource.name.as_str() != "pods" || !matches!(object.text("spec.serviceAccountName"), "" | DEFAULT) {
        return false;
    }
    let state = api.state();
    let is_new = |namespace: &ObjectRef| {
        let meta = namespace.meta();
        !meta.is_deleting() && meta.creation_timestamp.is_some_and(|since| api.now() < since + NEW_NAMESPACE_AGE_MAX)
    };
    state.get(&default_key(resolved.namespace())).is_none()
        && !is_mirror(object)
        && state.get(&Key::of("namespaces", "", resolved.namespace())).is_some_and(is_new)
}

pub async fn wait(api: &Api, namespace: &str) {
    let key = default_key(namespace);
    let missing_at = || {
        let state = api.state();
        state.get(&key).is_none().then(|| state.revision())
    };
    let created = async {
        while let Some(revision) = missing_at() {
            if api.store.reached(Revision(revision.0 + 1)).await.is_err() {
                break;
            }
        }
    };
    // Admission reports an account that is still missing.
    let _ = tokio::time::timeout(TIMEOUT, created).await;
}

fn default_key(namespace: &str) -> Key {
    Key::of("serviceaccounts", namespace, DEFAULT)
}
