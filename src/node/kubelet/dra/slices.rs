//! Removes the node's ResourceSlices of drivers that have gone, so that no pod is scheduled for their devices.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::context::Context;
use skiff_client::DeleteOptions;
use skiff_object::kind::RESOURCE_SLICE;
use skiff_object::view::ResourceSlice;
use skiff_object::{Options, Reason, Status};

/// As upstream: time enough for the restart of a driver.
const DELAY: Duration = Duration::from_secs(30);

pub async fn run(ctx: &Context) {
    let drivers = &ctx.dra_drivers;
    let mut changes = drivers.subscribe();
    ctx.cache.synced().await;

    // Drivers may have gone while skiff was not running.
    tokio::time::sleep(DELAY).await;
    let mut known = drivers.connected();
    while remove(ctx, |_| true).await.is_err() {
        tokio::time::sleep(DELAY).await;
    }

    loop {
        known.extend(drivers.connected());
        let gone: BTreeSet<String> = &known - &drivers.connected();
        if gone.is_empty() {
            let _ = changes.changed().await;
            continue;
        }

        // Drivers that come and go meanwhile get their turn next.
        let note_new = async {
            while changes.changed().await.is_ok() {
                known.extend(drivers.connected());
            }
        };
        let _ = tokio::time::timeout(DELAY, note_new).await;
        if remove(ctx, |driver| gone.contains(driver)).await.is_ok() {
            known.retain(|driver| !gone.contains(driver));
        }
    }
}

/// Spares the slices of drivers that answer now.
async fn remove(ctx: &Context, is_meant: impl Fn(&str) -> bool) -> Result<(), Status> {
    let of_node = Options { field_selector: format!("spec.nodeName={}", ctx.config.node_name), ..Options::default() };
    let slices = match ctx.client.list(&RESOURCE_SLICE, "", of_node).await {
        // The API group is switched off.
        Err(status) if status.is(Reason::NotFound) => return Ok(()),
        result => result?.items,
    };

    for slice in slices {
        let driver = slice.view::<ResourceSlice>().spec.driver.clone();
        if is_meant(&driver) && !ctx.dra_drivers.connected().contains(&driver) {
            tracing::info!(
                driver,
                slice = slice.key().name(),
                "deleting the ResourceSlice of a DRA driver that is not running"
            );
            ctx.client.delete(&RESOURCE_SLICE, slice.key(), &DeleteOptions::of_uid(slice.meta().uid())).await?;
        }
    }
    Ok(())
}
