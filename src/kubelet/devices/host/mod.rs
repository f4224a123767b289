//! Devices of the machine that the node's configuration offers to pods, without a plugin.

mod scan;
mod selector;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::inotify::WatchFlags;
use serde::{Deserialize, Serialize};

use self::selector::Selector;
use super::proto::{Access, DeviceSpec};
use super::{Device, Inventory, Resource, Resources, Source};
use crate::context::Context;
use crate::files::Watch;
use skiff_base::service::Scope;

/// Of resources that are configured without a domain.
pub const PREFIX: &str = "devices.skiff.io/";
/// Drivers and udev create the nodes of a device one by one, and then set their owners.
const SETTLE: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostDevice {
    pub resource: String,
    selector: Selector,
    /// The path of the first node in the container.
    alias: Option<String>,
    /// How many containers may have each device at once.
    pub shares: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceNode {
    /// In the container. On the host, it may be a link.
    path: String,
    host_path: String,
    pub identity: Identity,
    /// Unless it is root's.
    pub group: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Identity {
    pub number: u64,
    /// A device that is plugged in again may get the same number, but its open files stay dead.
    inode: u64,
}

/// Follows the devices that are plugged in and out.
pub async fn run(ctx: &Context) {
    let configured = &ctx.config.settings.host_devices;
    while !configured.is_empty() {
        let mut watch = Watch::new();
        for dir in configured.iter().flat_map(|device| scan::directories(&device.selector)) {
            // Not `ATTRIB`: in /dev, every use of a terminal would wake this.
            watch.add(&dir, WatchFlags::empty());
        }
        refresh(configured, &ctx.devices).await;

        watch.changed().await;
        tokio::time::sleep(SETTLE).await;
    }
}

pub async fn refresh(configured: &[Arc<HostDevice>], inventory: &Inventory) {
    for host in configured {
        let moved = host.clone();
        let devices = Scope::blocking(move || moved.scan()).await;
        inventory.send_if_modified(|all| {
            let is_changed = all.get(&host.resource).is_none_or(|known| known.devices != devices);
            if is_changed {
                tracing::info!(
                    resource = host.resource,
                    present = devices.len() / usize::from(host.shares),
                    "host devices"
                );
                all.insert(host.resource.clone(), Resource { source: Source::Host(host.clone()), devices });
            }
            is_changed
        });
    }
}

/// Of the nodes that these devices have now.
pub fn identities(resources: &Resources, ids: &BTreeMap<String, Vec<String>>) -> BTreeSet<Identity> {
    let devices = ids.iter().flat_map(|(name, ids)| ids.iter().filter_map(|id| resources.get(name)?.devices.get(id)));
    devices.flat_map(|device| &device.nodes).map(|node| node.identity).collect()
}

impl HostDevice {
    fn scan(&self) -> BTreeMap<String, Device> {
        let mut devices = BTreeMap::new();
        for (id, nodes) in scan::devices(Path::new("/"), &self.selector) {
            let device = Device { is_healthy: true, topology: None, nodes };
            devices.extend((2..=self.shares).map(|share| (format!("{id}#{share}"), device.clone())));
            devices.insert(id, device);
        }
        devices
    }

    /// The nodes, and a variable such as `SKIFF_DEVICE_ZIGBEE` with the path of each device's first one.
    pub fn access(&self, devices: &[&Device]) -> Access {
        let mut access = Access::default();
        let mut alias = self.alias.as_ref();
        let mut firsts = Vec::new();
        for device in devices {
            for (index, node) in device.nodes.iter().enumerate() {
                let container_path = alias.take().unwrap_or(&node.path).clone();
                if index == 0 {
                    firsts.push(container_path.clone());
                }
                access.devices.push(DeviceSpec {
                    container_path,
                    host_path: node.host_path.clone(),
                    permissions: "rw".into(),
                });
            }
        }

        let name = self.resource.rsplit('/').next().unwrap_or_default().replace(['-', '.'], "_").to_ascii_uppercase();
        access.envs.insert(format!("SKIFF_DEVICE_{name}"), firsts.join(","));
        access
    }
}
