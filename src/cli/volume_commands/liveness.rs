//! Looks for signs that a machine still runs, before a command gives it up.
//!
//! A Node that is deleted or NotReady is no sign of death: containers outlive skiff, and its disks keep their data.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, ensure};

use super::api::Api;
use skiff_client::volumes::Volume;
use skiff_object::kind::PERSISTENT_VOLUME;
use skiff_object::tree::json;
use skiff_object::{PatchKind, TreePath};
use skiff_transport::pulse;
use skiff_volume_api::machine::{self, MACHINE, PROBE_TIMEOUT};

/// A machine that drops pings usually refuses or accepts a connection at the kubelet's port.
const KUBELET_PORT: u16 = 10250;

/// Fails if a machine answers at the last address of the node `name`, or at `member_address`.
pub async fn refuse_answering(api: &Api, name: &str, member_address: Option<SocketAddr>) -> Result<()> {
    for address in last_addresses(api, name).await?.into_iter().chain(member_address) {
        ensure!(
            !pulse::answers(address, PROBE_TIMEOUT).await,
            "a machine answers at {}, so the pods of {name} may still run. Switch it off, or set --address-reused if it \
             is another machine",
            address.ip()
        );
    }
    Ok(())
}

/// Records that the machine is given up. Without that, the leader restores no volume while its address answers.
pub async fn forget_address(api: &Api, name: &str) -> Result<()> {
    let patch = json!({"metadata": {"annotations": {MACHINE: null}}});
    for (volume, _) in noted_addresses(api, name).await? {
        let patched = api.client.patch(&PERSISTENT_VOLUME, volume.key(), "", PatchKind::Merge, &patch).await;
        patched.with_context(|| format!("cannot update the volume {}", volume.name()))?;
    }
    Ok(())
}

async fn last_addresses(api: &Api, name: &str) -> Result<BTreeSet<SocketAddr>> {
    if let Some(address) = api.node(name).await?.and_then(|node| machine::address_of(&node.view())) {
        return Ok([address].into());
    }
    let of_volumes: BTreeSet<SocketAddr> = noted_addresses(api, name).await?.into_iter().map(|(_, at)| at).collect();
    if !of_volumes.is_empty() {
        return Ok(of_volumes);
    }

    let pods = api.pods_on(name).await?;
    let hosts = pods.iter().filter_map(|pod| pod.tree().text("status.hostIP").parse::<IpAddr>().ok());
    Ok(hosts.map(|ip| SocketAddr::new(ip, KUBELET_PORT)).collect())
}

async fn noted_addresses(api: &Api, name: &str) -> Result<Vec<(Volume, SocketAddr)>> {
    let volumes = api.list(&PERSISTENT_VOLUME, "").await.context("cannot list the volumes")?;
    let with_address = |volume: Volume| machine::noted_address(volume.meta(), name).map(|address| (volume, address));
    Ok(volumes.iter().filter_map(Volume::new).filter_map(with_address).collect())
}
