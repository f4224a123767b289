//! Expands the file system of a volume after the driver's controller has expanded its disk.
//!
//! The first node that succeeds updates the claim. Other nodes that have the volume mounted follow the claim's capacity.

use tonic::Code;

use super::operation::Operation;
use super::proto::{CapacityRange, ExpandRequest};
use super::publish::{Publication, text};
use super::request::Request;
use super::{CsiError, Driver};
use crate::VolumeError;
use crate::context::Context;
use crate::holds::Held;
use skiff_client::ObjectEvent;
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
use skiff_object::tree::json;
use skiff_object::view::Reference;
use skiff_object::{Quantity, Timestamp, Tree, TreePath};

const STATE: &str = "status.allocatedResourceStatuses.storage";
const CAPACITY: &str = "status.capacity.storage";
/// Set by the resizer if the driver's controller has done everything.
const NOT_REQUIRED_ANNOTATION: &str = "volume.kubernetes.io/node-expansion-not-required";
const ERROR_CONDITION: &str = "NodeResizeError";
const CONDITIONS: [&str; 4] = ["Resizing", "FileSystemResizePending", "ControllerResizeError", ERROR_CONDITION];

/// A failure of the driver is reported and does not keep the pod from starting: it has the volume at its old size.
pub async fn if_needed(
    ctx: &Context,
    driver: &Driver,
    request: &Request<'_>,
    publication: &Publication,
    held: &mut Held,
) -> Result<(), VolumeError> {
    let Request { pod, wanted, .. } = request;
    // An obstacle lasts as long as the mount, so it is reported once.
    let obstacle = obstacle(request);
    let Some(name) = wanted.claim.as_ref().filter(|_| obstacle.is_none() || !held.is_ready) else { return Ok(()) };
    let object = ctx.client.get(&PERSISTENT_VOLUME_CLAIM, pod.namespace(), name).await?;
    let mut claim = object.tree();

    if let Some(obstacle) = obstacle {
        if is_pending(&claim) {
            let message = format!("volume {:?} is not expanded: {obstacle}", wanted.name);
            for regarding in [pod.reference(None), Reference::to(&PERSISTENT_VOLUME_CLAIM, &object)] {
                ctx.recorder.record(ObjectEvent::warning(regarding, "FileSystemResizeFailed", message.as_str()));
            }
        }
        return Ok(());
    }

    let is_shared = is_expanded_on_each_node(&claim);
    if is_shared && held.hold.capacity.is_none() {
        held.set_capacity(claim.text(CAPACITY)).await?;
    }

    let is_first = is_pending(&claim);
    let size = if is_first {
        allocated_size(ctx, &claim, &wanted.name).await?
    } else if is_shared && held.hold.capacity.as_deref().is_some_and(|own| has_outgrown(&claim, own)) {
        claim.text(CAPACITY).to_owned()
    } else {
        return Ok(());
    };
    if claim.text(STATE) == "NodeResizePending" {
        claim.set(STATE, "NodeResizeInProgress");
        claim = ctx.client.update_status(&PERSISTENT_VOLUME_CLAIM, claim).await?.tree();
    }

    let message = ExpandRequest {
        volume_id: publication.volume_id.clone(),
        volume_path: text(&publication.target_path),
        capacity_range: Quantity::parse(&size).ok().map(|size| CapacityRange { required_bytes: size.value() }),
        staging_target_path: if request.needs_staging() { text(&publication.staging_path) } else { String::new() },
        volume_capability: Some(request.capability()),
        secrets: wanted.secret(ctx, pod, request.source.node_expand_secret_ref.as_ref()).await?,
    };
    let result = Operation::Expand.run(ctx, driver, publication, message).await;
    report(ctx, request, Reference::to(&PERSISTENT_VOLUME_CLAIM, &object), &result);

    if is_shared && result.is_ok() {
        held.set_capacity(&size).await?;
    }
    if is_first {
        let updated = after(claim.clone(), &size, result.as_ref().err(), ctx.now());
        if updated != claim {
            ctx.client.update_status(&PERSISTENT_VOLUME_CLAIM, updated).await?;
        }
    }
    Ok(())
}

/// Why this mount cannot expand its volume.
pub(super) fn obstacle(request: &Request<'_>) -> Option<&'static str> {
    if !request.can_expand() {
        return Some("its driver on this node lacks the capability EXPAND_VOLUME");
    }
    request.wanted.read_only.then_some("this pod mounts it read-only")
}

async fn allocated_size(ctx: &Context, claim: &Tree, volume: &str) -> Result<String, VolumeError> {
    Ok(match claim.text("status.allocatedResources.storage") {
        // Older resizers do not say how much they have allocated.
        "" => ctx.client.get(&PERSISTENT_VOLUME, "", volume).await?.tree().text("spec.capacity.storage").to_owned(),
        allocated => allocated.to_owned(),
    })
}

fn report(ctx: &Context, Request { pod, wanted, .. }: &Request<'_>, claim: Reference, result: &Result<(), CsiError>) {
    let volume = &wanted.name;
    match result {
        Ok(()) => {
            let message = format!("MountVolume.NodeExpandVolume succeeded for volume {volume:?} {}", ctx.node_name);
            ctx.recorder.record(ObjectEvent::normal(claim, "FileSystemResizeSuccessful", message.as_str()));
            ctx.recorder.record(ObjectEvent::normal(pod.reference(None), "FileSystemResizeSuccessful", message));
        }
        Err(error) => {
            let message = format!("MountVolume.NodeExpandVolume failed for volume {volume:?} : {error}");
            ctx.recorder.record(ObjectEvent::warning(pod.reference(None), "VolumeResizeFailed", message));
        }
    }
}

fn is_expanded_on_each_node(claim: &Tree) -> bool {
    let is_waived = claim.map("metadata.annotations").is_some_and(|all| all.get(NOT_REQUIRED_ANNOTATION).is_some());
    !is_waived && claim.items("spec.accessModes").iter().any(|mode| mode.as_str() == Some("ReadWriteMany"))
}

fn has_outgrown(claim: &Tree, capacity: &str) -> bool {
    Quantity::parse(claim.text(CAPACITY)).ok() > Quantity::parse(capacity).ok()
}

fn is_pending(claim: &Tree) -> bool {
    match claim.text(STATE) {
        "" => claim.items("status.conditions").iter().any(|it| it.text("type") == "FileSystemResizePending"),
        state => matches!(state, "NodeResizePending" | "NodeResizeInProgress"),
    }
}

/// The claim after an attempt to expand it to `size`.
fn after(mut claim: Tree, size: &str, error: Option<&CsiError>, now: Timestamp) -> Tree {
    let mut conditions = claim.items("status.conditions").to_vec();
    match error {
        None => {
            conditions.retain(|condition| !CONDITIONS.contains(&condition.text("type")));
            claim.set(CAPACITY, size);
            claim.unset(STATE);
        }
        Some(error) if error.is_final() => {
            let message = format!("failed to expand pvc with {error}");
            if !conditions.iter().any(|condition| condition.text("message") == message) {
                conditions.retain(|condition| condition.text("type") != ERROR_CONDITION);
                conditions.push(
                    json!({"type": ERROR_CONDITION, "status": "True", "message": message, "lastTransitionTime": now}),
                );
            }
            // The resizer takes up a changed request only when the attempt at the old size has been given up.
            let is_withdrawn =
                Quantity::parse(claim.text("spec.resources.requests.storage")).ok() != Quantity::parse(size).ok();
            if is_withdrawn || matches!(error.code(), Some(Code::InvalidArgument | Code::OutOfRange | Code::NotFound)) {
                claim.set(STATE, "NodeResizeInfeasible");
            }
        }
        Some(_) => return claim,
    }
    claim.set("status.conditions", conditions);
    claim
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_expands_a_shared_volume_unless_the_resizer_waives_that() {
        let mut claim = json!({"spec": {"accessModes": ["ReadWriteOnce"]}});
        assert!(!is_expanded_on_each_node(&claim));

        claim.set("spec.accessModes", json!(["ReadWriteOnce", "ReadWriteMany"]));
        assert!(is_expanded_on_each_node(&claim));

        claim.set("metadata.annotations", json!({"volume.kubernetes.io/node-expansion-not-required": "true"}));
        assert!(!is_expanded_on_each_node(&claim));
    }

    #[test]
    fn a_failing_expansion_is_given_up_once_the_user_asks_for_another_size() {
        let source = tonic::Status::permission_denied("too large").into();
        let error = CsiError::Call { method: "NodeExpandVolume", source };
        let state_with = |request: &str| {
            let mut claim = json!({"spec": {"resources": {"requests": {"storage": request}}}});
            claim.set(STATE, "NodeResizeInProgress");
            after(claim, "9Gi", Some(&error), Timestamp::UNIX_EPOCH).text(STATE).to_owned()
        };
        assert_eq!(["9Gi", "5Gi"].map(state_with), ["NodeResizeInProgress", "NodeResizeInfeasible"]);
    }
}
