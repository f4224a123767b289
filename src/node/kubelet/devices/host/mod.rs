//! Devices of the machine that the node's configuration offers to pods, without a plugin.

mod scan;
mod selector;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::selector::Selector;
use super::proto::{Access, DeviceSpec};
use super::{Device, Inventory, Resource, Resources, Source};
use crate::context::Context;
use skiff_base::service::Scope;
use skiff_base::watch::{Watch, WatchFlags};

/// Of resources that are configured without a domain.
pub(crate) const PREFIX: &str = "devices.skiff.io/";
/// Drivers and udev create the nodes of a device one by one, and then set their owners.
const SETTLE: Duration = Duration::from_secs(1);
/// What a USB device is plugged in for. A serial adapter may also have GPIO lines, and a camera a button.
const MAIN_KINDS: [&str; 2] = ["/dev/tty", "/dev/video"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostDevice {
    pub resource: String,
    selector: Selector,
    /// The path of the main node in the container.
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

pub(crate) async fn refresh(configured: &[Arc<HostDevice>], inventory: &Inventory) {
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
        for (id, mut nodes) in scan::devices(Path::new("/"), &self.selector) {
            self.put_main_first(&mut nodes);
            let device = Device { is_healthy: true, topology: None, nodes };
            devices.extend((2..=self.shares).map(|share| (format!("{id}#{share}"), device.clone())));
            devices.insert(id, device);
        }
        devices
    }

    /// The main node is of the kind that the alias names, or else of one of [`MAIN_KINDS`].
    fn put_main_first(&self, nodes: &mut [DeviceNode]) {
        let named = self.alias.as_deref().map(without_number);
        nodes.sort_by_key(|node| {
            let rank = MAIN_KINDS.iter().position(|kind| node.path.starts_with(kind)).unwrap_or(MAIN_KINDS.len());
            (named != Some(without_number(&node.path)), rank)
        });
    }

    /// The path of `node` in a container. One that has the alias as its own path changes places with the main node.
    fn container_path<'a>(&'a self, node: &'a DeviceNode, main: Option<&'a DeviceNode>) -> &'a str {
        match (&self.alias, main) {
            (Some(alias), Some(main)) if node.path == main.path => alias,
            (Some(alias), Some(main)) if node.path == *alias => &main.path,
            _ => &node.path,
        }
    }

    /// The nodes, and a variable such as `SKIFF_DEVICE_ZIGBEE` with the path of each device's first one.
    pub fn access(&self, devices: &[&Device]) -> Access {
        let mut access = Access::default();
        let main = devices.first().and_then(|device| device.nodes.first());
        let mut firsts = Vec::new();
        for device in devices {
            for (index, node) in device.nodes.iter().enumerate() {
                let container_path = self.container_path(node, main).to_owned();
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

fn without_number(path: &str) -> &str {
    path.trim_end_matches(|last: char| last.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `CONTAINER=HOST` for each node of a device.
    fn given(options: &str, names: &str) -> String {
        let host: HostDevice = format!("stick=usb:10c4:ea60{options}").parse().unwrap();
        let identity = Identity { number: 0, inode: 0 };
        let node =
            |name: &str| DeviceNode { path: format!("/dev/{name}"), host_path: name.into(), identity, group: None };
        let mut nodes: Vec<_> = names.split(' ').map(node).collect();
        host.put_main_first(&mut nodes);

        let access = host.access(&[&Device { is_healthy: true, topology: None, nodes }]);
        assert_eq!(access.envs["SKIFF_DEVICE_STICK"], access.devices[0].container_path);
        let pairs: Vec<_> = access.devices.iter().map(|it| format!("{}={}", it.container_path, it.host_path)).collect();
        pairs.join(" ").replace("/dev/", "")
    }

    #[test]
    fn the_alias_and_the_variable_name_the_main_node() {
        assert_eq!(given(",as=/dev/zigbee", "gpiochip2 ttyUSB3"), "zigbee=ttyUSB3 gpiochip2=gpiochip2");
        assert_eq!(given(",as=/dev/gpiochip0", "gpiochip2 ttyUSB3"), "gpiochip0=gpiochip2 ttyUSB3=ttyUSB3");
        assert_eq!(given("", "media0 video2 video3"), "video2=video2 video3=video3 media0=media0");
    }

    #[test]
    fn no_other_node_gets_the_path_of_the_alias() {
        assert_eq!(given(",as=/dev/ttyUSB1", "ttyUSB0 ttyUSB1"), "ttyUSB1=ttyUSB0 ttyUSB0=ttyUSB1");
    }
}
