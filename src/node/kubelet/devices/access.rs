//! Adds to a container's configuration what it needs to use its devices and CPUs.

use std::collections::BTreeSet;

use k8s_cri::v1::{self as cri, ContainerConfig};
use prost::Message;

use super::assign::{self, DeviceError};
use super::proto::{Access, CdiDevice};
use super::records::{self, Assignment, Granted, Holders};
use super::{Source, cpus, host};
use crate::context::Context;
use crate::dra;
use crate::pods::make::resolv::append_new;
use skiff_pod::spec::NodePod;

/// Everything for one container.
#[derive(Default)]
pub struct Grant {
    granted: Granted,
    access: Vec<Access>,
    /// Those that own the nodes of its host devices.
    groups: Vec<i64>,
    cpuset: Option<String>,
}

impl Grant {
    /// Call this before each start.
    pub async fn prepare(ctx: &Context, pod: &NodePod, container: &str) -> Result<Self, DeviceError> {
        let assignments = assign::ensure(ctx, pod, Some(container)).await?;
        let mut grant = Self::default();
        if let Some(cpus) = &ctx.cpus {
            grant.cpuset = Some(cpus.shared(&Holders::read(ctx).await?));
        }
        grant.granted.claimed = dra::usage::of_container(pod, container, &dra::claims::prepare(ctx, pod).await?);
        if assignments.is_empty() && grant.granted.is_empty() {
            return Ok(grant);
        }

        let cdi_ids: BTreeSet<&String> = grant.granted.claimed.iter().flat_map(|it| &it.device.cdi_ids).collect();
        let cdi_devices = cdi_ids.into_iter().map(|id| CdiDevice { name: id.clone() }).collect();
        grant.access.push(Access { cdi_devices, ..Access::default() });

        let resources = ctx.devices.borrow().clone();
        for Assignment { resource: name, ids, access, .. } in assignments {
            match resources.get(&name).map(|resource| (resource, &resource.source)) {
                _ if name == cpus::RESOURCE => grant.cpuset = Some(ids.join(",")),
                Some((resource, Source::Host(host))) => {
                    let devices: Vec<_> = ids.iter().filter_map(|id| resource.devices.get(id)).collect();
                    if devices.len() < ids.len() {
                        return Err(DeviceError::TooFew { resource: name, wanted: ids.len(), free: devices.len() });
                    }
                    grant.groups.extend(devices.iter().flat_map(|it| &it.nodes).filter_map(|node| node.group));
                    grant.access.push(host.access(&devices));
                }
                other => {
                    if let Some((_, Source::Plugin(plugin))) = other {
                        plugin.pre_start(&ids).await.map_err(|error| DeviceError::Plugin(name.clone(), error))?;
                    }
                    grant
                        .access
                        .push(Access::decode(access.as_slice()).map_err(|_| DeviceError::NoAnswer(name.clone()))?);
                }
            }
            grant.granted.ids.insert(name, ids);
        }
        grant.granted.nodes = host::identities(&resources, &grant.granted.ids);

        // Such a runtime would start the container without its devices.
        if !ctx.has_cdi && grant.access.iter().any(|access| !access.cdi_devices.is_empty()) {
            return Err(DeviceError::NoCdi);
        }
        Ok(grant)
    }

    /// The container's own variables and mounts win.
    pub fn apply(self, config: &mut ContainerConfig) {
        for access in self.access {
            add_access(access, config);
        }
        if !self.granted.is_empty() {
            config
                .annotations
                .insert(records::ANNOTATION.into(), skiff_object::tree::to_tree(&self.granted).to_string());
        }

        let Some(linux) = &mut config.linux else { return };
        if let Some(security) = &mut linux.security_context {
            append_new(&mut security.supplemental_groups, self.groups);
        }
        if let (Some(resources), Some(cpuset)) = (&mut linux.resources, self.cpuset) {
            resources.cpuset_cpus = cpuset;
            // On CPUs of its own, a quota could only throttle it by mistake.
            if self.granted.ids.contains_key(cpus::RESOURCE) {
                resources.cpu_quota = 0;
            }
        }
    }
}

fn add_access(access: Access, config: &mut ContainerConfig) {
    for (key, value) in access.envs {
        if config.envs.iter().all(|known| known.key != key) {
            config.envs.push(cri::KeyValue { key, value });
        }
    }
    for super::proto::Mount { container_path, host_path, read_only } in access.mounts {
        if config.mounts.iter().all(|known| known.container_path != container_path) {
            config.mounts.push(cri::Mount { container_path, host_path, readonly: read_only, ..Default::default() });
        }
    }
    for super::proto::DeviceSpec { container_path, host_path, permissions } in access.devices {
        if config.devices.iter().all(|known| known.container_path != container_path) {
            config.devices.push(cri::Device { container_path, host_path, permissions });
        }
    }
    for (key, value) in access.annotations {
        config.annotations.entry(key).or_insert(value);
    }
    config.cdi_devices.extend(access.cdi_devices.into_iter().map(|device| cri::CdiDevice { name: device.name }));
}
