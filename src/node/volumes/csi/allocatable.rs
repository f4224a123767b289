//! Drivers whose number of attachable volumes changes, as their CSIDriver's `nodeAllocatableUpdatePeriodSeconds` says.

use std::path::Path;
use std::time::Duration;

use super::Driver;
use super::proto::NodeInfo;
use crate::context::Context;
use skiff_cri::plugin::Empty;
use skiff_object::kind::{CSI_DRIVER, VOLUME_ATTACHMENT};
use skiff_object::{Tree, TreePath};

/// Nodes do not watch CSIDrivers. A period that is set later takes effect within this time.
const RECHECK_PERIOD: Duration = Duration::from_secs(3600);
/// The API's lower limit.
const PERIOD_MIN_SECONDS: u64 = 10;

fn period(driver: &Tree) -> Option<Duration> {
    let seconds = u64::try_from(driver.int("spec.nodeAllocatableUpdatePeriodSeconds")?).ok()?;
    Some(Duration::from_secs(seconds.max(PERIOD_MIN_SECONDS)))
}

/// Follows the driver that has registered at `socket` for ever. Returns at once if that is no CSI driver.
pub async fn monitor(ctx: &Context, socket: &Path) {
    let name = ctx.csi_drivers.0.borrow().iter().find(|it| it.socket == socket).map(|it| it.name.clone());
    let Some(name) = name else { return };
    loop {
        let object = ctx.client.find(&CSI_DRIVER, "", &name).await;
        let period = object.ok().flatten().and_then(|object| period(&object.tree()));
        tokio::time::sleep(period.unwrap_or(RECHECK_PERIOD)).await;
        if period.is_some() {
            refresh(ctx, &name).await;
        }
    }
}

/// Whether the driver has refused to attach the volume because the node is full, although the scheduler saw room.
pub(crate) async fn is_exceeded(ctx: &Context, driver: &Tree, attachment: &str) -> bool {
    if period(driver).is_none() {
        return false;
    }
    let Ok(Some(attachment)) = ctx.client.find(&VOLUME_ATTACHMENT, "", attachment).await else { return false };
    let is_full = attachment.tree().int("status.attachError.errorCode") == Some(tonic::Code::ResourceExhausted as i64);
    if is_full {
        refresh(ctx, driver.text("metadata.name")).await;
    }
    is_full
}

/// After a failure, the last number stays.
async fn refresh(ctx: &Context, name: &str) {
    let Ok(driver) = Driver::connect(ctx, name).await else { return };
    let Ok(info) = driver.call::<_, NodeInfo>("/csi.v1.Node/NodeGetInfo", Empty {}).await else { return };
    ctx.csi_drivers.0.send_if_modified(|all| {
        let Some(known) = all.iter_mut().rfind(|known| known.name == name) else { return false };
        std::mem::replace(&mut known.info.max_volumes_per_node, info.max_volumes_per_node) != info.max_volumes_per_node
    });
}
