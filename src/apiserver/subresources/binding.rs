//! `pods/binding`: assigns an unbound pod to a node.

use crate::admission::topology_labels::{COPIED, set_label};
use crate::pipeline::Api;
use crate::pipeline::parts::Part;
use crate::pipeline::resolved_request::ResolvedRequest;
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Map, Tree, TreePath, json};
use skiff_object::{Answer, Reason, Reply, Status, Target, Timestamp, Verb};
use skiff_resources::Resource;

pub async fn bind(api: &Api, mut resolved: ResolvedRequest) -> Result<Answer, Status> {
    let binding = api.decode_as(&mut resolved, "v1", "Binding")?;
    let name = match (resolved.name(), binding.text("metadata.name")) {
        ("", "") => return Err(Status::bad_request("name must be provided")),
        ("", name) => name.to_owned(),
        (name, "") => name.to_owned(),
        (url, name) if url != name => {
            return Err(Status::bad_request(format!(
                "the name of the object ({name}) does not match the name on the URL ({url})"
            )));
        }
        (name, _) => name.to_owned(),
    };
    check(&binding)?;
    let warnings = std::mem::take(&mut resolved.warnings);
    let call = resolved.call.clone();
    let target = Target { resource: "pods".into(), name: name.clone(), subresource: "binding".into(), ..call.target };
    let call = skiff_object::Call { target, verb: Verb::Update, ..call };
    let mut resolved = ResolvedRequest::find(&api.registry, call)?;
    resolved.tracks_fields = false;
    let now = api.now();
    let node = binding.text("target.name").to_owned();
    let node_labels = api.state().get(&skiff_object::Key::of("nodes", "", &node)).cloned();
    api.change(resolved, Part::Special("binding"), |_, resolved, old| {
        let mut pod = old.clone();
        let own_uid = old.text("metadata.uid");
        let uid = binding.text("metadata.uid");
        if !uid.is_empty() && uid != own_uid {
            let why = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {own_uid}");
            return Err(conflict(&resolved.resource, &name, &why));
        }
        if old.has("metadata.deletionTimestamp") {
            return Err(conflict(
                &resolved.resource,
                &name,
                &format!("pod {name} is being deleted, cannot be assigned to a host"),
            ));
        }
        let host = pod.text("spec.nodeName");
        if !host.is_empty() {
            return Err(conflict(
                &resolved.resource,
                &name,
                &format!("pod {name} is already assigned to node {host:?}"),
            ));
        }
        if !pod.items("spec.schedulingGates").is_empty() {
            return Err(conflict(
                &resolved.resource,
                &name,
                &format!("pod {name} has non-empty .spec.schedulingGates"),
            ));
        }
        pod.set("spec.nodeName", node.as_str());
        for (key, value) in binding.map("metadata.annotations").into_iter().flatten() {
            if !pod.has("metadata.annotations") {
                pod.set("metadata.annotations", Map::new());
            }
            if let Some(annotations) = pod.at_mut("metadata.annotations").and_then(Tree::as_object_mut) {
                annotations.insert(key.clone(), value.clone());
            }
        }
        if let Some(node) = &node_labels {
            for label in COPIED {
                if let Some(value) = node.meta().label(label) {
                    set_label(&mut pod, label, value);
                }
            }
        }
        pod.unset("status.nominatedNodeName");
        set_scheduled(&mut pod, now);
        Ok(pod)
    })
    .await?;
    let done = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    Ok(Answer { reply: Reply::Success(done), warnings })
}

/// Rejects a binding without a valid target, with a plain error as upstream does.
fn check(binding: &Tree) -> Result<(), Status> {
    let mut errors = FieldErrors::default();
    let kind = binding.text("target.kind");
    if !matches!(kind, "" | "Node") {
        crate::options::not_supported(&mut errors, "target.kind", json!(kind), &["Node", "<empty>"]);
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
    conditions.retain(|present| present.text("type") != "PodScheduled");
    conditions.push(condition);
    pod.set("status.conditions", conditions);
}
