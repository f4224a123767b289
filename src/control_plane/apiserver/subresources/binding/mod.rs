//! `pods/binding` and `bindings`: assign an unbound pod to a node. Admission sees the Binding, not the pod's update.

mod shortcut;

use crate::pipeline::parts::Part;
use crate::pipeline::resolved_request::ResolvedRequest;
use crate::pipeline::{Api, deposed, metadata};
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath, json};
use skiff_object::{Answer, Call, Reason, Reply, Status, Target, Timestamp, Verb};
use skiff_resources::Resource;
use skiff_store::{Command, Outcome};

pub async fn bind(api: &Api, mut resolved: ResolvedRequest) -> Result<Answer, Status> {
    let mut binding = api.decode_as(&mut resolved, "v1", "Binding")?;
    if binding.text("metadata.name").is_empty() {
        binding.set("metadata.name", resolved.name());
    }
    api.admit_posted(&mut resolved, &mut binding, |resolved, binding| {
        match resolved.name() {
            "" if binding.text("metadata.name").is_empty() => return Err(Status::bad_request("name must be provided")),
            "" => (),
            name => metadata::match_name(binding, name, false)?,
        }
        check(binding)
    })
    .await?;

    let name = binding.text("metadata.name");
    let call = resolved.call;
    let target = Target { resource: "pods".into(), name: name.into(), subresource: "binding".into(), ..call.target };
    let update = ResolvedRequest::admitted(&api.registry, Call { target, verb: Verb::Update, ..call })?;
    store(api, update, &binding).await.map_err(|status| status.with_warnings(&resolved.warnings))?;

    let done = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    Ok(Answer { reply: Reply::Success(done), warnings: resolved.warnings })
}

/// Updates the pod of an admitted Binding.
async fn store(api: &Api, update: ResolvedRequest, binding: &Tree) -> Result<(), Status> {
    let now = api.now();
    let pod = api.state().get(&update.key()).filter(|_| !update.is_dry_run()).cloned();
    if let Some(pod) = pod
        && let Some(payload) = shortcut::bound(&pod, binding, now)
    {
        match api.propose(Command::update(pod.key().clone(), pod.revision(), payload)).await? {
            Outcome::Committed { .. } => return Ok(()),
            Outcome::Deposed { .. } => return Err(deposed()),
            // The pod has changed meanwhile.
            Outcome::Failed { .. } => (),
        }
    }

    let changed = api.change(update, Part::Special("binding"), |_, update, pod| match obstacle(pod, binding) {
        Some(why) => Err(conflict(&update.resource, update.name(), &why)),
        None => Ok(bound(pod.clone(), binding, now)),
    });
    Box::pin(changed).await.map(drop)
}

/// Why the pod cannot be bound.
fn obstacle(pod: &Tree, binding: &Tree) -> Option<String> {
    let name = pod.text("metadata.name");
    let node = pod.text("spec.nodeName");
    if let Some(why) = metadata::failed_uid_precondition(binding, pod) {
        Some(why)
    } else if pod.has("metadata.deletionTimestamp") {
        Some(format!("pod {name} is being deleted, cannot be assigned to a host"))
    } else if !node.is_empty() {
        Some(format!("pod {name} is already assigned to node {node:?}"))
    } else if !pod.items("spec.schedulingGates").is_empty() {
        Some(format!("pod {name} has non-empty .spec.schedulingGates"))
    } else {
        None
    }
}

fn bound(mut pod: Tree, binding: &Tree, now: Timestamp) -> Tree {
    pod.set("spec.nodeName", binding.text("target.name"));
    pod.unset("status.nominatedNodeName");
    set_scheduled(&mut pod, now);

    for path in ["metadata.annotations", "metadata.labels"] {
        let Some(added) = binding.map(path).filter(|added| !added.is_empty()) else { continue };
        let mut merged = pod.map(path).cloned().unwrap_or_default();
        for (key, value) in added {
            merged.insert(key.clone(), value.clone());
        }
        pod.set(path, merged);
    }

    // The update takes it as a precondition.
    let version = binding.text("metadata.resourceVersion");
    if !version.is_empty() {
        pod.set("metadata.resourceVersion", version);
    }
    pod
}

/// Rejects a binding without a valid target, with a plain error as upstream does.
fn check(binding: &Tree) -> Result<(), Status> {
    let mut errors = FieldErrors::default();
    let kind = binding.text("target.kind");
    if !matches!(kind, "" | "Node") {
        errors.not_supported("target.kind", json!(kind), &["Node", "<empty>"]);
    }
    if binding.text("target.name").is_empty() {
        errors.required("target.name", "");
    }
    match errors.list.first() {
        Some(error) => Err(Status::new(Reason::Unknown, format!("{}: {}", error.field, error.body))),
        None => Ok(()),
    }
}

fn conflict(resource: &Resource, name: &str, why: &str) -> Status {
    // Upstream names the subresource as the resource here.
    let mut status = Status::conflict(&resource.name, name, why);
    status.message = format!("Operation cannot be fulfilled on pods/binding {name:?}: {why}");
    if let Some(details) = &mut status.details {
        details.kind = "pods/binding".into();
    }
    status
}

fn set_scheduled(pod: &mut Tree, now: Timestamp) {
    let condition = json!({
        "type": "PodScheduled", "status": "True", "lastProbeTime": Tree::Null, "lastTransitionTime": now.to_string(),
    });
    let mut conditions = pod.items("status.conditions").to_vec();
    match conditions.iter_mut().find(|present| present.text("type") == "PodScheduled") {
        Some(present) => *present = condition,
        None => conditions.push(condition),
    }
    pod.set("status.conditions", conditions);
}
