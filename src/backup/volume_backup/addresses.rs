//! Keeps the address of each local volume's machine in the PersistentVolume, where it outlives the Node.
//!
//! Deleting a Node stops no machine and erases no disk. The address lets skiff ask whether the machine still runs
//! before a volume goes back to a backup.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::Context;
use skiff_client::volumes::Volume;
use skiff_client::volumes::local::{is_provisioned, named_node};
use skiff_client::{Change, Snapshot};
use skiff_object::kind::{NODE, PERSISTENT_VOLUME};
use skiff_object::tree::json;
use skiff_object::view::{Node, PersistentVolume};
use skiff_object::{Key, ObjectRef, PatchKind, Reason, Status};
use skiff_volume_api::machine::{self, MACHINE};

const RETRY_PAUSE: Duration = Duration::from_secs(5);

pub async fn run(ctx: &Context) {
    ctx.cache.synced().await;
    let mut changes = ctx.cache.subscribe(&[&NODE, &PERSISTENT_VOLUME]);
    let mut due = BTreeSet::new();
    loop {
        let changed = if due.is_empty() { changes.next().await } else { changes.take() };
        due.extend(affected(&ctx.cache.snapshot(), &changed));

        for key in std::mem::take(&mut due) {
            if let Err(status) = note(ctx, &key).await {
                tracing::debug!(%key, %status, "cannot record the address of a volume's machine; retrying");
                due.insert(key);
            }
        }
        if !due.is_empty() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

fn affected(snap: &Snapshot, changes: &[(Key, Change)]) -> Vec<Key> {
    let address = |node: &Option<ObjectRef>| -> Option<SocketAddr> { machine::address_of(&node.as_ref()?.view()) };
    let has_new_address =
        |(key, change): &(Key, Change)| NODE.is(key.resource()) && address(&change.before) != address(&change.after);

    if changes.iter().any(has_new_address) {
        return snap.list::<PersistentVolume>("").iter().map(|volume| volume.key().clone()).collect();
    }
    changes.iter().map(|(key, _)| key).filter(|key| PERSISTENT_VOLUME.is(key.resource())).cloned().collect()
}

async fn note(ctx: &Context, key: &Key) -> Result<(), Status> {
    let snap = ctx.cache.snapshot();
    let Some(volume) = snap.get::<PersistentVolume>(key) else { return Ok(()) };
    let Some(value) = missing_note(&snap, &volume) else { return Ok(()) };

    // A volume that has changed meanwhile is looked at again anyway.
    let version = volume.object().revision().to_string();
    let patch = json!({"metadata": {"resourceVersion": version, "annotations": {MACHINE: value}}});
    match ctx.client.patch(&PERSISTENT_VOLUME, key, "", PatchKind::Merge, &patch).await {
        Err(status) if !status.is(Reason::Conflict) && !status.is(Reason::NotFound) => Err(status),
        _ => Ok(()),
    }
}

fn missing_note(snap: &Snapshot, volume: &Volume) -> Option<String> {
    if !is_provisioned(volume) {
        return None;
    }
    let name = named_node(volume)?;
    let node = snap.find::<Node>("", &name)?;
    // Somebody has declared the machine dead, and another one may get its address.
    let address = machine::address_of(&node).filter(|_| !node.is_out_of_service())?;
    (machine::noted_address(volume.meta(), &name) != Some(address)).then(|| machine::note(&name, address))
}
