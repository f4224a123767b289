//! Writes one object of a manifest, also if `kubectl apply` takes it and server-side apply does not.

use skiff_client::Client;
use skiff_object::kind::JOB;
use skiff_object::tree::json;
use skiff_object::{Kind, ObjectRef, PatchKind, Reason, Status, Tree, TreePath};

use super::MANAGER;

/// What `kubectl get` saves of the original object's identity.
const OF_THE_ORIGINAL: [&str; 6] =
    ["uid", "resourceVersion", "generation", "creationTimestamp", "selfLink", "managedFields"];
/// The labels with which a Job selects its own pods.
const JOB_UID_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];
/// The last declaration of an object that is patched instead of applied.
const LAST_PATCHED: &str = "skiff.io/last-applied";
const DISOWN_ATTEMPTS_MAX: usize = 10;

pub(super) async fn write(client: &Client, kind: &Kind, mut object: Tree) -> Result<ObjectRef, Status> {
    for field in OF_THE_ORIGINAL {
        object.unset(&format!("metadata.{field}"));
    }
    if kind == &JOB && object.flag("spec.manualSelector") != Some(true) {
        drop_generated_selector(&mut object);
    }

    let mut applied = client.apply(kind, object.clone(), MANAGER, true).await;
    if let Some(patch) = applied.as_ref().err().and_then(|refusal| without_rolling_update(&object, refusal)) {
        let key = kind.key(object.text("metadata.namespace"), object.text("metadata.name"));
        let patched = client.patch(kind, &key, "", PatchKind::Merge, &patch).await?;
        disown(client, kind, patched).await?;
        applied = client.apply(kind, object.clone(), MANAGER, true).await;
    }

    match applied {
        // Applying cannot remove the fields that an earlier patch has set.
        Ok(applied) if applied.meta().annotation(LAST_PATCHED).is_none() => Ok(applied),
        Ok(_) => patch(client, kind, object).await,
        // Dropping one would change the meaning: a repeated variable may refer to its earlier value.
        Err(status) if status.message.contains("duplicate entries for key") => patch(client, kind, object).await,
        Err(status) => Err(status),
    }
}

/// A saved Job selects by the UID of the original, which the API refuses in a new one.
fn drop_generated_selector(job: &mut Tree) {
    let selects_uid = |labels: &Tree| JOB_UID_LABELS.iter().any(|label| labels.get(label).is_some());
    if !job.at("spec.selector.matchLabels").is_some_and(selects_uid) {
        return;
    }

    job.unset("spec.selector");
    for path in ["metadata.labels", "spec.template.metadata.labels"] {
        let Some(labels) = job.at_mut(path).and_then(Tree::as_object_mut) else { continue };
        for label in JOB_UID_LABELS {
            labels.remove(label);
        }
    }
}

/// The patch that changes the type of a strategy. Applying keeps the defaults of a rolling update, which other types forbid.
fn without_rolling_update(object: &Tree, refusal: &Status) -> Option<Tree> {
    ["strategy", "updateStrategy"].into_iter().find_map(|field| {
        let defaults = format!("spec.{field}.rollingUpdate");
        let wanted = object.at(&format!("spec.{field}.type"))?;
        let is_left_over = refusal.message.contains(&defaults) && object.at(&defaults).is_none();
        is_left_over.then(|| json!({"spec": {field: {"type": wanted, "rollingUpdate": null}}}))
    })
}

/// The object's controller answers a patch by writing the status, so the first attempt may well meet a conflict.
async fn disown(client: &Client, kind: &Kind, mut object: ObjectRef) -> Result<(), Status> {
    let mut attempts = 1;
    loop {
        let patch = disowning(&object.tree());
        match client.patch(kind, object.key(), "", PatchKind::Merge, &patch).await {
            Err(status) if status.is(Reason::Conflict) && attempts < DISOWN_ATTEMPTS_MAX => {
                let current = client.find(kind, object.key().namespace(), object.key().name()).await?;
                object = current.ok_or(status)?;
            }
            result => return result.map(drop),
        }
        attempts += 1;
    }
}

/// The patch that gives up the fields of an earlier patch. A later apply could not remove them otherwise.
fn disowning(patched: &Tree) -> Tree {
    let is_of_patch = |entry: &&Tree| entry.text("manager") == MANAGER && entry.text("operation") == "Update";
    let others: Vec<Tree> =
        patched.items("metadata.managedFields").iter().filter(|it| !is_of_patch(it)).cloned().collect();
    let version = patched.text("metadata.resourceVersion");
    json!({"metadata": {"resourceVersion": version, "managedFields": Tree::Array(others)}})
}

/// Creates the object, or replaces its declared fields and lists.
async fn patch(client: &Client, kind: &Kind, mut object: Tree) -> Result<ObjectRef, Status> {
    let declaration = object.to_string();
    if object.map("metadata.annotations").is_none() {
        object.set("metadata.annotations", json!({}));
    }
    object["metadata"]["annotations"][LAST_PATCHED] = declaration.into();

    let Some(live) = client.find(kind, object.text("metadata.namespace"), object.text("metadata.name")).await? else {
        return client.create(kind, object).await;
    };
    if let Some(Ok(last)) = live.meta().annotation(LAST_PATCHED).map(serde_json::from_str::<Tree>) {
        mark_removed(&mut object, &last);
    }
    client.patch(kind, live.key(), "", PatchKind::Merge, &object).await
}

/// Sets the fields to null that only `last` has.
fn mark_removed(patch: &mut Tree, last: &Tree) {
    let Some(fields) = last.as_object().filter(|_| patch.is_object()) else { return };
    for (name, value) in fields {
        let name: &str = name.as_ref();
        match patch.get_mut(name) {
            Some(kept) => mark_removed(kept, value),
            None => patch[name] = Tree::Null,
        }
    }
}
