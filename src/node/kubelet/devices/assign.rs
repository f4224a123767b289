//! Reserves devices and CPUs for the containers of a pod: all that they need, or none.

use std::collections::BTreeSet;

use prost::Message;

use super::needs::{self, Need};
use super::proto::Choice;
use super::records::{self, Assignment, Holders};
use super::{Device, Resource, Source, cpus};
use crate::context::Context;
use crate::dra::{self, claims::ClaimError};
use skiff_base::error::ErrorChain;
use skiff_base::fs::FileError;
use skiff_base::platform::boot_id;
use skiff_base::service::Scope;
use skiff_cri::client::CriError;
use skiff_cri::plugin::CallError;
use skiff_pod::spec::NodePod;

/// Of a container that waits because of a [`DeviceError`].
pub const REASON: &str = "DeviceUnavailable";

#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    #[error("no device plugin is registered for {0}, and no --host-device has that name")]
    NoSource(String),
    #[error("not enough {resource}: {wanted} requested, {free} free and healthy")]
    TooFew { resource: String, wanted: usize, free: usize },
    #[error("the device plugin for {0} failed: {1}")]
    Plugin(String, CallError),
    #[error("the device plugin for {0} has answered for no container")]
    NoAnswer(String),
    #[error("the container needs CDI, which requires containerd 1.7 or later")]
    NoCdi,
    #[error("cannot list the containers that have devices: {0}")]
    Runtime(#[from] CriError),
    #[error("cannot record the devices: {}", ErrorChain(.0))]
    Record(#[from] FileError),
    #[error("prepare dynamic resources: {0}")]
    Claim(#[from] ClaimError),
}

/// Keeps what the pod has if that still works. Returns the assignments of `container`, or with `None` those of all.
pub async fn ensure(ctx: &Context, pod: &NodePod, container: Option<&str>) -> Result<Vec<Assignment>, DeviceError> {
    let is_meant = |name: &str| container.is_none_or(|meant| meant == name);
    let is_device = |name: &str| super::is_device(ctx, name) && !dra::usage::is_claimed(pod, name);
    let mut needs = needs::of_pod(pod, is_device, ctx.cpus.is_some());
    needs.retain(|need| is_meant(need.container));
    if needs.is_empty() {
        return Ok(Vec::new());
    }

    // In order of name, so that two pods cannot wait for each other.
    let mut locks = Vec::new();
    for resource in needs.iter().map(|need| need.resource).collect::<BTreeSet<_>>() {
        locks.push(ctx.device_locks.lock(resource).await);
    }
    let holders = Holders::read(ctx).await?;
    let before = holders.assignments.get(pod.uid()).cloned().unwrap_or_default();

    let mut own = before.clone();
    for need in &needs {
        let is_same = |it: &mut Assignment| it.container == need.container && it.resource == need.resource;
        let earlier = own.extract_if(.., is_same).last();
        let chooser = Chooser { ctx, pod, need, holders: &holders, own: &own };
        let assignment = chooser.assign(earlier).await?;
        own.push(assignment);
    }

    if own.iter().any(|assignment| !before.contains(assignment)) {
        let (dir, assignments) = (ctx.paths.pod(pod.uid()), own.clone());
        Scope::blocking(move || (records::write(dir, &assignments), locks).0).await?;
        ctx.cpus_changed.notify_one();
    }
    own.retain(|it| needs.iter().any(|need| it.container == need.container && it.resource == need.resource));
    Ok(own)
}

struct Chooser<'a> {
    ctx: &'a Context,
    pod: &'a NodePod,
    need: &'a Need<'a>,
    holders: &'a Holders,
    /// The pod's other assignments.
    own: &'a [Assignment],
}

impl Chooser<'_> {
    async fn assign(&self, earlier: Option<Assignment>) -> Result<Assignment, DeviceError> {
        let name = self.need.resource;
        let busy = self.busy();
        let resource = self.ctx.devices.borrow().get(name).cloned();
        let free = self.free(resource.as_ref(), &busy);

        if let Some(earlier) = earlier.filter(|earlier| earlier.ids.len() == self.need.count) {
            // A container may restart while its plugin does. After a reboot, the driver may not be loaded yet.
            let is_unchallenged =
                free.is_none() && earlier.boot_id == boot_id() && !name.starts_with(super::host::PREFIX);
            let works =
                |id: &String| free.as_ref().map_or(is_unchallenged && !busy.contains(id), |free| free.contains(id));
            if earlier.ids.iter().all(works) {
                return Ok(Assignment { boot_id: boot_id(), ..earlier });
            }
        }

        let free = free.ok_or_else(|| DeviceError::NoSource(name.to_owned()))?;
        if free.len() < self.need.count {
            return Err(DeviceError::TooFew { resource: name.to_owned(), wanted: self.need.count, free: free.len() });
        }
        let (ids, access) = self.choose(resource.map(|resource| resource.source), free).await?;
        Ok(Assignment { container: self.need.container.into(), resource: name.into(), ids, access, boot_id: boot_id() })
    }

    /// What other pods have, and the containers of this one that may run at the same time.
    fn busy(&self) -> BTreeSet<&String> {
        let Need { container, resource, .. } = *self.need;
        let overlaps = |other: &str| other != container && needs::may_overlap(self.pod, container, other);
        let mut busy = self.holders.taken(resource, self.pod.uid());

        let reserved = self.own.iter().filter(|it| it.resource == resource && overlaps(&it.container));
        busy.extend(reserved.flat_map(|assignment| &assignment.ids));
        let running = self.holders.live.iter().filter(|live| live.pod_uid == self.pod.uid() && overlaps(&live.name));
        busy.extend(running.filter_map(|live| live.granted.ids.get(resource)).flatten());
        busy
    }

    /// `None` if nothing offers the resource now.
    fn free(&self, resource: Option<&Resource>, busy: &BTreeSet<&String>) -> Option<Vec<String>> {
        // An exclusive device that is back under another ID may have the number that a stopping container can still open.
        let is_open = |device: &Device| {
            let others = self.holders.live.iter().filter(|live| live.pod_uid != self.pod.uid());
            let mut open = others.flat_map(|live| &live.granted.nodes);
            open.any(|open| device.nodes.iter().any(|node| node.identity.number == open.number))
        };
        let mut ids: Vec<String> = match (resource, &self.ctx.cpus) {
            (_, Some(cpus)) if self.need.resource == cpus::RESOURCE => {
                cpus.assignable().map(|id| id.to_string()).collect()
            }
            (None | Some(Resource { source: Source::Disconnected, .. }), _) => return None,
            (Some(resource), _) => {
                let is_exclusive = matches!(&resource.source, Source::Host(host) if host.shares == 1);
                resource.healthy().filter(|(_, it)| !is_exclusive || !is_open(it)).map(|(id, _)| id.clone()).collect()
            }
        };
        ids.retain(|id| !busy.contains(id));
        Some(ids)
    }

    /// What an init container of the pod leaves behind comes first: the scheduler has counted it only once.
    async fn choose(&self, source: Option<Source>, free: Vec<String>) -> Result<(Vec<String>, Vec<u8>), DeviceError> {
        let Need { resource, count, .. } = *self.need;
        let is_own = |id: &&String| self.own.iter().any(|it| it.resource == resource && it.ids.contains(id));
        let reused: Vec<String> = free.iter().filter(is_own).take(count).cloned().collect();
        let failed = |error| DeviceError::Plugin(resource.to_owned(), error);

        let preferred = match (&source, &self.ctx.cpus) {
            _ if reused.len() == count => Vec::new(),
            (Some(Source::Plugin(plugin)), _) => {
                let choice = Choice { available: free.clone(), must_include: reused.clone(), size: count as i32 };
                plugin.preferred(choice).await.map_err(failed)?
            }
            (None, Some(cpus)) => {
                let others = free.iter().filter(|id| !reused.contains(id)).filter_map(|id| id.parse().ok());
                cpus.choose(&others.collect(), count - reused.len()).iter().map(ToString::to_string).collect()
            }
            _ => Vec::new(),
        };
        let mut seen = BTreeSet::new();
        let candidates = reused.iter().chain(preferred.iter().filter(|id| free.contains(id))).chain(&free);
        let ids: Vec<String> = candidates.filter(|id| seen.insert(*id)).take(count).cloned().collect();

        let Some(Source::Plugin(plugin)) = source else { return Ok((ids, Vec::new())) };
        let access = plugin.allocate(&ids).await.map_err(failed)?;
        Ok((ids, access.ok_or_else(|| DeviceError::NoAnswer(resource.to_owned()))?.encode_to_vec()))
    }
}
