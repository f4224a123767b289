//! Devices and exclusive CPUs: what the node has, and which container gets what.
//!
//! A pod whose devices are missing waits for them, where upstream would fail it. After a reboot, that is every pod that starts
//! before its plugin.

pub mod access;
pub(crate) mod assign;
pub mod cpus;
pub mod host;
mod needs;
pub mod plugins;
pub(crate) mod pod_resources;
pub mod proto;
pub(crate) mod records;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::watch;

use self::host::DeviceNode;
use self::plugins::Plugin;
use self::records::Granted;
pub use self::tasks::start;
use crate::context::Context;
use skiff_object::kind::NODE;
use skiff_object::tree::json;
use skiff_object::{Tree, TreePath};

/// On the Node: the extended resources that stand for devices. Others in its status were put there by somebody else.
pub const ANNOTATION: &str = "skiff.io/device-resources";

/// The devices of the node, by the name of their resource.
pub type Inventory = watch::Sender<Resources>;
pub type Resources = BTreeMap<String, Resource>;

#[derive(Clone)]
pub struct Resource {
    pub source: Source,
    /// By ID.
    pub devices: BTreeMap<String, Device>,
}

#[derive(Clone)]
pub enum Source {
    Plugin(Arc<Plugin>),
    /// Its plugin has gone.
    Disconnected,
    Host(Arc<host::HostDevice>),
}

#[derive(Clone, Default, PartialEq)]
pub struct Device {
    pub is_healthy: bool,
    pub topology: Option<proto::Topology>,
    /// Of a host device; the one that users mean comes first.
    pub nodes: Vec<DeviceNode>,
}

impl Resource {
    pub fn healthy(&self) -> impl Iterator<Item = (&String, &Device)> {
        self.devices.iter().filter(|(_, device)| device.is_healthy)
    }
}

/// Whether a container that asks for the resource must not start without devices.
pub(crate) fn is_device(ctx: &Context, name: &str) -> bool {
    let is_annotated = || {
        let snap = ctx.cache.snapshot();
        let node = snap.object(&NODE.key("", &ctx.config.node_name));
        node.and_then(|node| node.meta().annotation(ANNOTATION))
            .is_some_and(|names| names.split(',').any(|one| one == name))
    };
    name.contains('/') && (name.starts_with(host::PREFIX) || ctx.devices.borrow().contains_key(name) || is_annotated())
}

/// Writes the amounts into the Node. A resource that has gone stays with none, so that pods keep waiting for it.
pub(crate) fn advertise(resources: &Resources, node: &mut Tree) {
    let annotation = node.map("metadata.annotations").and_then(|all| all.get(ANNOTATION)?.as_str()).unwrap_or_default();
    let earlier = annotation.split(',').filter(|name| name.contains('/')).map(str::to_owned);
    let names: BTreeSet<String> = earlier.chain(resources.keys().cloned()).collect();

    for name in &names {
        let (all, healthy) = resources.get(name).map_or((0, 0), |it| (it.devices.len(), it.healthy().count()));
        for (field, count) in [("capacity", all), ("allocatable", healthy)] {
            // In the API's spelling, such as 1k. Otherwise each comparison would find a change.
            node["status"][field][name.as_str()] = skiff_object::Quantity::from_int(count as i64).to_string().into();
        }
    }
    if !names.is_empty() {
        node["metadata"]["annotations"][ANNOTATION] = Vec::from_iter(names).join(",").into();
    }
}

/// `allocatedResourcesStatus` of a container.
pub fn health(resources: &Resources, granted: &Granted) -> Vec<Tree> {
    let of_resource = |(name, ids): (&String, &Vec<String>)| {
        let of_device = |id: &String| {
            let health = match resources.get(name) {
                Some(resource) if resource.devices.get(id).is_some_and(|device| device.is_healthy) => "Healthy",
                Some(_) => "Unhealthy",
                None => "Unknown",
            };
            json!({"resourceID": id, "health": health})
        };
        json!({"name": name, "resources": ids.iter().map(of_device).collect::<Vec<_>>()})
    };
    granted.ids.iter().filter(|(name, _)| *name != cpus::RESOURCE).map(of_resource).collect()
}

/// Whether a host device of the container was unplugged or has other nodes now. Its old numbers may go to any other device.
pub(crate) fn is_outdated(resources: &Resources, granted: &Granted) -> bool {
    !granted.nodes.is_empty() && granted.nodes != host::identities(resources, &granted.ids)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_resources_of_devices_are_advertised_and_reset() {
        let devices =
            [true, false].map(|is_healthy| (is_healthy.to_string(), Device { is_healthy, ..Device::default() }));
        let resources = [("a.io/gpu".to_owned(), Resource { source: Source::Disconnected, devices: devices.into() })];
        let mut node = json!({"status": {"capacity": {"a.io/manual": "7"}}});

        advertise(&resources.into(), &mut node);
        assert_eq!(
            node["status"],
            json!({"capacity": {"a.io/manual": "7", "a.io/gpu": "2"}, "allocatable": {"a.io/gpu": "1"}})
        );
        advertise(&Resources::new(), &mut node);
        assert_eq!(node["status"]["capacity"], json!({"a.io/manual": "7", "a.io/gpu": "0"}));
    }
}
