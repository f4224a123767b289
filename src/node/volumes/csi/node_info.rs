//! Publishes the registered drivers: in the node's CSINode, and in its labels and annotations.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Registered;
use crate::context::Context;
use skiff_base::backoff::Backoff;
use skiff_object::kind::{CSI_NODE, NODE};
use skiff_object::tree::json;
use skiff_object::{Status, Tree, TreePath};

/// The ID of this node for each driver. Older attachers read it.
const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";
/// Drivers register again within this time after a start. Until then, they stay in the CSINode.
const START_GRACE: Duration = Duration::from_secs(10);
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    #[error(transparent)]
    Api(#[from] Status),
    #[error("detected topology value collision: driver reported {key:?}:{wanted:?} but existing label is {value:?}")]
    Collision { key: String, wanted: String, value: String },
    #[error("driver {0} has reported an empty node ID")]
    NoNodeId(String),
}

/// What happens to the drivers that are published but not among those given.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Others {
    Keep,
    Remove,
}

pub(super) async fn add(ctx: &Context, driver: &Registered) -> Result<(), PublishError> {
    publish(ctx, std::slice::from_ref(driver), Others::Keep).await
}

/// Removes drivers that are gone, and publishes all again for a Node that was deleted and has registered again.
pub async fn run(ctx: &Context) {
    tokio::time::sleep(START_GRACE).await;
    let mut changes = ctx.csi_drivers.subscribe();
    let node_uid = |snap: &skiff_client::Snapshot| {
        snap.object(&NODE.key("", &ctx.node_name)).map(|node| node.meta().uid().to_owned())
    };

    let mut failures = 0;
    loop {
        changes.mark_unchanged();
        let uid = node_uid(&ctx.cache.snapshot());
        let drivers = ctx.csi_drivers.current();
        if let Err(error) = publish(ctx, &drivers, Others::Remove).await {
            tracing::debug!(%error, "cannot publish the CSI drivers of this node");
            failures += 1;
            tokio::time::sleep(RETRY.delay(failures)).await;
            continue;
        }

        failures = 0;
        tokio::select! {
            _ = changes.changed() => (),
            () = ctx.cache.until(|snap| (node_uid(snap) != uid).then_some(())), if !drivers.is_empty() => (),
        }
    }
}

async fn publish(ctx: &Context, drivers: &[Registered], others: Others) -> Result<(), PublishError> {
    let _alone = ctx.volume_locks.lock("CSINode").await;
    let name = &ctx.node_name;

    let node = ctx.client.get(&NODE, "", name).await?;
    let old = node.tree();
    let new = labelled(old.clone(), drivers, others)?;
    if new != old {
        ctx.client.update(&NODE, new).await?;
    }

    let owners = json!([{"apiVersion": "v1", "kind": "Node", "name": name, "uid": node.meta().uid()}]);
    let mut object = match ctx.client.find(&CSI_NODE, "", name).await? {
        Some(found) => found.tree(),
        None => {
            let empty = json!({"metadata": {"name": name, "ownerReferences": owners}, "spec": {"drivers": []}});
            ctx.client.create(&CSI_NODE, empty).await?.tree()
        }
    };

    // An entry is immutable but for its limit, so one that changes otherwise is removed first.
    let wanted: Vec<Tree> = drivers.iter().map(entry).collect();
    let is_replaced = |old: &Tree| others == Others::Remove || drivers.iter().any(|new| new.name == old.text("name"));
    let mut kept = object.items("spec.drivers").to_vec();
    for old in &mut kept {
        let is_same =
            |new: &&Tree| ["name", "nodeID", "topologyKeys"].iter().all(|field| old.get(field) == new.get(field));
        if let Some(new) = wanted.iter().find(is_same) {
            *old = new.clone();
        }
    }
    kept.retain(|old| wanted.contains(old) || !is_replaced(old));
    let all = kept.iter().chain(wanted.iter().filter(|new| !kept.contains(new))).cloned().collect();

    for entries in [kept, all] {
        if object.items("spec.drivers") != entries || object.at("metadata.ownerReferences") != Some(&owners) {
            object.set("spec.drivers", entries);
            object.set("metadata.ownerReferences", owners.clone());
            object = ctx.client.update(&CSI_NODE, object).await?.tree();
        }
    }
    Ok(())
}

fn topology(driver: &Registered) -> impl Iterator<Item = (&String, &String)> {
    driver.info.accessible_topology.iter().flat_map(|topology| &topology.segments)
}

fn entry(driver: &Registered) -> Tree {
    let keys: Vec<&String> = topology(driver).map(|(key, _)| key).collect();
    let keys = (!keys.is_empty()).then_some(keys);
    let mut entry = json!({"name": driver.name, "nodeID": driver.info.node_id, "topologyKeys": keys});
    if driver.info.max_volumes_per_node > 0 {
        entry.set("allocatable.count", driver.info.max_volumes_per_node.min(i32::MAX.into()));
    }
    entry
}

/// Labels stay when their driver goes: the node affinity of volumes needs them.
fn labelled(mut node: Tree, drivers: &[Registered], others: Others) -> Result<Tree, PublishError> {
    if let Some(driver) = drivers.iter().find(|driver| driver.info.node_id.is_empty()) {
        return Err(PublishError::NoNodeId(driver.name.clone()));
    }

    for (key, wanted) in drivers.iter().flat_map(topology) {
        let label = &mut node["metadata"]["labels"][key.as_str()];
        if let Some(value) = label.as_str().filter(|value| value != wanted) {
            return Err(PublishError::Collision { key: key.clone(), wanted: wanted.clone(), value: value.into() });
        }
        *label = wanted.as_str().into();
    }

    let old = node.at_mut("metadata.annotations").and_then(Tree::as_object_mut).and_then(|all| all.remove(NODE_IDS));
    let old = old.filter(|_| others == Others::Keep).and_then(|text| serde_json::from_str(text.as_str()?).ok());
    let mut ids: BTreeMap<String, String> = old.unwrap_or_default();
    ids.extend(drivers.iter().map(|driver| (driver.name.clone(), driver.info.node_id.clone())));
    if !ids.is_empty() {
        node["metadata"]["annotations"][NODE_IDS] = json!(ids).to_string().into();
    }
    Ok(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_without_a_node_id_leaves_no_trace_on_the_node() {
        let driver =
            Registered { name: "d".into(), socket: "/s".into(), endpoint: "/e".into(), info: Default::default() };
        assert!(matches!(labelled(json!({}), &[driver], Others::Keep), Err(PublishError::NoNodeId(_))));
    }
}
