//! Expands the file system of a volume after the driver's controller has expanded its disk.

use tonic::Code;

use super::proto::{CapacityRange, ExpandRequest};
use super::publish::{Publication, text};
use super::request::Request;
use super::{CsiError, Driver};
use crate::context::Context;
use crate::plugins::connection::Empty;
use crate::volumes::VolumeError;
use skiff_client::ObjectEvent;
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
use skiff_object::tree::json;
use skiff_object::view::Reference;
use skiff_object::{Quantity, Timestamp, Tree, TreePath};

const STATE: &str = "status.allocatedResourceStatuses.storage";
const ERROR_CONDITION: &str = "NodeResizeError";
const CONDITIONS: [&str; 4] = ["Resizing", "FileSystemResizePending", "ControllerResizeError", ERROR_CONDITION];

/// A failure of the driver is reported and does not keep the pod from starting: it has the volume at its old size.
pub async fn if_pending(
    ctx: &Context,
    driver: &Driver,
    request: &Request<'_>,
    publication: &Publication,
) -> Result<(), VolumeError> {
    let Request { pod, wanted, source, .. } = request;
    let Some(name) = wanted.claim.as_ref().filter(|_| !wanted.read_only) else { return Ok(()) };
    let object = ctx.client.get(&PERSISTENT_VOLUME_CLAIM, pod.namespace(), name).await?;
    let mut claim = object.tree();
    if !is_pending(&claim) {
        return Ok(());
    }

    // Older resizers do not say how much they have allocated.
    let size = match claim.text("status.allocatedResources.storage") {
        "" => {
            ctx.client.get(&PERSISTENT_VOLUME, "", &wanted.name).await?.tree().text("spec.capacity.storage").to_owned()
        }
        allocated => allocated.to_owned(),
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
        secrets: wanted.secret(ctx, pod, source.node_expand_secret_ref.as_ref()).await?,
    };
    let result = driver.call::<_, Empty>("/csi.v1.Node/NodeExpandVolume", message).await;

    let volume = &wanted.name;
    match &result {
        Ok(_) => {
            let message =
                format!("MountVolume.NodeExpandVolume succeeded for volume {volume:?} {}", ctx.config.node_name);
            let reference = Reference::to(&PERSISTENT_VOLUME_CLAIM, &object);
            ctx.recorder.record(ObjectEvent::normal(reference, "FileSystemResizeSuccessful", message.as_str()));
            ctx.record_event(pod, None, false, "FileSystemResizeSuccessful", message);
        }
        Err(error) => {
            let message = format!("MountVolume.NodeExpandVolume failed for volume {volume:?} : {error}");
            ctx.record_event(pod, None, true, "VolumeResizeFailed", message);
        }
    }

    let updated = after(claim.clone(), &size, result.as_ref().err(), ctx.now());
    if updated != claim {
        ctx.client.update_status(&PERSISTENT_VOLUME_CLAIM, updated).await?;
    }
    Ok(())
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
            claim.set("status.capacity.storage", size);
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
