//! Keeps the node's `volumesInUse` equal to the attachable volumes that its pods hold. No such volume is detached.

use std::collections::BTreeSet;
use std::time::Duration;

use super::holds::{self, Held, Progress};
use super::{VolumeError, blocking};
use crate::context::Context;
use skiff_base::backoff::Backoff;
use skiff_base::health::Fault;
use skiff_client::volumes::attachment::AttachableId;
use skiff_object::kind::NODE;
use skiff_object::tree::json;
use skiff_object::view::Node;
use skiff_object::{PatchKind, Revision};

const ATTACH_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

static NOT_REPORTED: Fault = Fault::warning(
    "VolumesNotReported",
    "the node cannot tell which volumes it uses, so none is detached",
    "Correct what the error names, and check the disk of the data directory.",
)
.after_secs(60);

/// Reports the volume as in use, and then waits until it is attached. In this order, it cannot be on its way out.
pub(crate) async fn acquire(ctx: &Context, held: &mut Held, id: &AttachableId) -> Result<(), VolumeError> {
    held.hold.in_use = Some(id.to_string());
    held.save().await?;
    ctx.volumes_changed.notify_one();
    let (reported, _) = report(ctx).await?;

    let attached = ctx.cache.until(|snap| {
        let node = snap.find::<Node>("", &ctx.node_name)?;
        (node.object().revision() >= reported && id.is_attached_to(&node)).then_some(())
    });
    tokio::time::timeout(ATTACH_TIMEOUT, attached).await.map_err(|_| VolumeError::NotAttached)
}

/// For a volume that was waiting to be attached when its CSIDriver said that there is no need. It can then be detached.
pub async fn withdraw(ctx: &Context, held: &mut Held) -> Result<(), VolumeError> {
    if held.hold.progress == Progress::Claimed && held.hold.in_use.take().is_some() {
        held.save().await?;
        ctx.volumes_changed.notify_one();
    }
    Ok(())
}

/// Reports releases, which must not wait for the API server, and everything to a Node that was created anew.
pub async fn run(ctx: &Context) {
    let mut nodes = ctx.cache.subscribe(&[&NODE]);
    let mut failures = 0;
    loop {
        let (reported, names) = match report(ctx).await {
            Ok(reported) => reported,
            Err(error) => {
                failures += 1;
                NOT_REPORTED.set("", (!matches!(error, VolumeError::Api(_))).then(|| error.to_string()).as_deref());
                if failures == 1 && !matches!(error, VolumeError::Api(_)) {
                    tracing::warn!(%error, "cannot report the volumes in use, so none is detached");
                }
                tokio::time::sleep(RETRY.delay(failures)).await;
                continue;
            }
        };

        failures = 0;
        NOT_REPORTED.clear("");
        let is_outdated = || {
            let node = ctx.cache.snapshot().find::<Node>("", &ctx.node_name);
            node.is_some_and(|node| node.object().revision() > reported && node.status.volumes_in_use != names)
        };
        let differs = async {
            while !is_outdated() {
                nodes.next().await;
            }
        };
        tokio::select! {
            () = ctx.volumes_changed.notified() => (),
            // Also without volumes: a restored Node may list some, which would then never be detached.
            () = differs => (),
        }
    }
}

/// Returns a revision of the node that has the list, and the list.
async fn report(ctx: &Context) -> Result<(Revision, Vec<String>), VolumeError> {
    let _alone = ctx.volume_locks.lock("volumesInUse").await;
    let holds = blocking(&ctx.paths.pods(), holds::all).await?;
    let names: BTreeSet<String> = holds.into_iter().filter_map(|(_, hold)| hold.in_use).collect();
    let names: Vec<String> = names.into_iter().collect();

    let mut node = ctx.client.get(&NODE, "", &ctx.node_name).await?;
    if node.view::<Node>().status.volumes_in_use != names {
        // The version keeps a request whose caller was cancelled from overtaking a later one.
        let body = json!({
            "metadata": {"resourceVersion": node.revision().to_string()},
            "status": {"volumesInUse": (!names.is_empty()).then_some(&names)},
        });
        node = ctx.client.patch(&NODE, node.key(), "status", PatchKind::Merge, &body).await?;
    }
    Ok((node.revision(), names))
}
