//! Mirror pods: the objects that show static pods in the API. Changing or deleting one does nothing to its pod.

use std::sync::Arc;
use std::time::Duration;

use super::Manifest;
use crate::context::Context;
use crate::pods::manager::Pods;
use skiff_base::backoff::Backoff;
use skiff_client::{DeleteOptions, Snapshot};
use skiff_object::kind::{NODE, POD};
use skiff_object::tree::json;
use skiff_object::{ObjectRef, Reason, Status, Tree, TreePath};
use skiff_pod::spec::NodePod;

/// Has the UID of the static pod.
const ANNOTATION: &str = "kubernetes.io/config.mirror";
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));
/// Failures before the first warning. The Node may not be registered yet.
const QUIET_FAILURES: u32 = 4;

pub(crate) fn is_mirror(object: &ObjectRef) -> bool {
    object.meta().annotation(ANNOTATION).is_some()
}

pub(crate) fn is_of(object: &ObjectRef, pod: &NodePod) -> bool {
    object.meta().annotation(ANNOTATION) == Some(pod.uid())
}

pub fn of<'a>(snap: &'a Snapshot, pod: &NodePod) -> Option<&'a ObjectRef> {
    let object = snap.object(&POD.key(pod.namespace(), pod.name()));
    object.filter(|object| is_of(object, pod))
}

/// Keeps one mirror pod for each static pod.
pub async fn run(ctx: &Context, pods: &Pods) {
    pods.static_pods_known().await;
    ctx.cache.synced().await;

    let mut failures = 0;
    loop {
        let errors = reconcile(ctx, &pods.manifests()).await;
        failures = if errors.is_empty() { 0 } else { failures + 1 };
        for (pod, error) in errors.iter().filter(|_| failures == QUIET_FAILURES) {
            tracing::warn!(pod, %error, "cannot write a mirror pod; the static pod runs all the same");
        }
        tokio::select! {
            () = pods.mirrors_changed.notified() => (),
            () = tokio::time::sleep(RETRY.delay(failures)), if failures > 0 => (),
        }
    }
}

async fn reconcile(ctx: &Context, manifests: &[Arc<Manifest>]) -> Vec<(String, Status)> {
    let snap = ctx.cache.snapshot();
    let mut missing: Vec<&Manifest> = manifests.iter().map(Arc::as_ref).collect();
    let mut errors = Vec::new();

    for mirror in snap.pods_on_node(&ctx.config.node_name).iter().filter(|pod| is_mirror(pod.object())) {
        let is_its =
            |it: &&Manifest| it.key() == *mirror.key() && mirror.meta().annotation(ANNOTATION) == Some(it.uid());
        match missing.iter().position(is_its) {
            Some(index) if !mirror.is_deleting() => drop(missing.remove(index)),
            _ => {
                let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::of_uid(mirror.uid()) };
                let error = ctx.client.delete(&POD, mirror.key(), &options).await.err();
                errors.extend(error.filter(|it| !it.is(Reason::NotFound)).map(|it| (mirror.key().to_string(), it)));
            }
        }
    }

    let name = &ctx.config.node_name;
    for manifest in missing {
        let created = match snap.object(&NODE.key("", name)) {
            Some(node) => ctx.client.create(&POD, object_for(manifest, node)).await,
            None => Err(Status::new(Reason::NotFound, "the node is not registered")),
        };
        errors.extend(created.err().map(|error| (manifest.key().to_string(), error)));
    }
    errors
}

fn object_for(manifest: &Manifest, node: &ObjectRef) -> Tree {
    let mut mirror = manifest.pod.clone();
    mirror.unset("metadata.uid");
    mirror["metadata"]["annotations"][ANNOTATION] = manifest.uid().into();
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": node.key().name(), "uid": node.meta().uid(), "controller": true});
    mirror.set("metadata.ownerReferences", vec![owner]);
    mirror
}
