//! Prepares a pod's claims, and unprepares those that no other pod on the node has.

use std::io;

use tokio::sync::OwnedMutexGuard;

use super::drivers::DriverError;
use super::proto::ClaimId;
use super::records::{self, Record, Unreadable};
use super::usage::claim_names;
use crate::context::Context;
use skiff_base::error::ErrorChain;
use skiff_base::fs::FileError;
use skiff_base::platform::boot_id;
use skiff_base::service::Scope;
use skiff_object::Status;
use skiff_object::kind::RESOURCE_CLAIM;
use skiff_object::view::{ClaimName, ResourceClaim};
use skiff_pod::spec::NodePod;

#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    #[error("ResourceClaim not created yet")]
    NotGenerated,
    #[error("fetch ResourceClaim {0}: {1}")]
    Fetch(String, Box<Status>),
    #[error("the pod is not allowed to use ResourceClaim {0}: it is not allocated and reserved for it")]
    NotReserved(String),
    #[error(
        "old ResourceClaim with same name {name} and different UID {uid} still exists: its pod was deleted by force"
    )]
    Replaced { name: String, uid: String },
    #[error("device {0} is still prepared for a pod that was deleted without a grace period")]
    StillPrepared(String),
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error("cannot record the ResourceClaims: {}", ErrorChain(.0))]
    Record(#[from] FileError),
    #[error("cannot remove the record of the ResourceClaims: {0}")]
    Forget(#[from] io::Error),
}

/// The records of one pod. Only its worker changes them.
struct PodClaims<'a> {
    ctx: &'a Context,
    uid: &'a str,
    records: Vec<Record>,
}

/// Asks neither the API nor a driver about claims that were prepared since the last boot.
pub async fn prepare(ctx: &Context, pod: &NodePod) -> Result<Vec<Record>, ClaimError> {
    let names = claim_names(pod);
    if names.is_empty() {
        return Ok(Vec::new());
    }

    let mut claims = PodClaims::read(ctx, pod.uid()).await;
    for name in names {
        let name = match name {
            ClaimName::NotNeeded => continue,
            name => name.get().ok_or(ClaimError::NotGenerated)?,
        };
        if !claims.records.iter().any(|record| record.claim.name == name && is_prepared(record)) {
            claims.prepare(fetch(ctx, pod, name).await?).await?;
        }
    }
    Ok(claims.records)
}

/// Whether [`unprepare`] has something to do.
pub(crate) fn has_any(ctx: &Context, uid: &str) -> bool {
    ctx.paths.pod(uid).join(records::FILE).exists()
}

pub(crate) async fn unprepare(ctx: &Context, uid: &str) -> Result<(), ClaimError> {
    if !has_any(ctx, uid) {
        return Ok(());
    }
    let mut claims = PodClaims::read(ctx, uid).await;
    while let Some(record) = claims.records.pop() {
        // Until the record is gone: two pods that end together must not each leave the claim to the other.
        let lock = ctx.device_locks.lock(&record.claim.uid).await;
        let others = claims.of_others().await;
        if others.iter().all(|other| other.as_ref().is_ok_and(|other| other.claim.uid != record.claim.uid)) {
            for driver in record.devices.keys() {
                ctx.dra_drivers.unprepare(driver, &record.claim).await?;
            }
        }
        claims.write(lock).await?;
    }
    Ok(std::fs::remove_file(ctx.paths.pod(uid).join(records::FILE))?)
}

fn is_prepared(record: &Record) -> bool {
    record.prepared_in == Some(boot_id())
}

/// A pod that is deleted without a grace period leaves its claim at once, while its containers and drivers still have the devices.
fn check_no_conflict(new: &Record, old: &Record) -> Result<(), ClaimError> {
    if (&old.claim.namespace, &old.claim.name) == (&new.claim.namespace, &new.claim.name) {
        return Err(ClaimError::Replaced { name: old.claim.name.clone(), uid: old.claim.uid.clone() });
    }
    match new.exclusive.intersection(&old.exclusive).next() {
        Some(device) => Err(ClaimError::StillPrepared(device.clone())),
        None => Ok(()),
    }
}

/// The record of a claim that is not prepared yet.
async fn fetch(ctx: &Context, pod: &NodePod, name: &str) -> Result<Record, ClaimError> {
    let fetched = ctx.client.get(&RESOURCE_CLAIM, pod.namespace(), name).await;
    let object = fetched.map_err(|status| ClaimError::Fetch(name.into(), status.into()))?;
    let claim = object.view::<ResourceClaim>();
    if claim.status.allocation.is_none() || !claim.is_reserved_for(pod.uid()) {
        return Err(ClaimError::NotReserved(name.into()));
    }

    // A pod must not wait, when it is deleted, for a driver that was never asked.
    let registered = ctx.dra_drivers.connected();
    if let Some(device) = claim.devices().iter().find(|device| !registered.contains(&device.driver)) {
        return Err(DriverError::NotRegistered(device.driver.clone()).into());
    }
    let exclusive = claim.devices().iter().filter(|device| device.share_id.is_none() && !device.admin_access);
    Ok(Record {
        exclusive: exclusive.map(|it| format!("{}/{}/{}", it.driver, it.pool, it.device)).collect(),
        claim: ClaimId { namespace: pod.namespace().into(), uid: object.meta().uid().into(), name: name.into() },
        devices: claim.devices().iter().map(|device| (device.driver.clone(), Vec::new())).collect(),
        prepared_in: None,
    })
}

impl<'a> PodClaims<'a> {
    async fn read(ctx: &'a Context, uid: &'a str) -> Self {
        let dir = ctx.paths.pod(uid);
        Self { ctx, uid, records: Scope::blocking(move || records::read_own(&dir)).await }
    }

    async fn prepare(&mut self, mut record: Record) -> Result<(), ClaimError> {
        let mut lock = self.ctx.device_locks.lock(&record.claim.uid).await;
        let mut others = self.of_others().await;
        // The scheduler keeps the devices of a pod that the API still has.
        others.retain(|other| !other.as_ref().is_err_and(|unreadable| self.is_of_live_pod(unreadable)));
        let others: Vec<Record> = others.into_iter().collect::<Result<_, _>>()?;
        let (sharing, others): (Vec<_>, Vec<_>) = others.into_iter().partition(|it| it.claim.uid == record.claim.uid);
        others.iter().try_for_each(|other| check_no_conflict(&record, other))?;

        match sharing.into_iter().find(is_prepared) {
            Some(shared) => record = shared,
            None => {
                self.put(record.clone());
                lock = self.write(lock).await?;
                for (driver, devices) in &mut record.devices {
                    *devices = self.ctx.dra_drivers.prepare(driver, &record.claim).await?;
                }
                record.prepared_in = Some(boot_id());
            }
        }
        self.put(record);
        self.write(lock).await?;
        Ok(())
    }

    fn put(&mut self, record: Record) {
        self.records.retain(|known| known.claim.uid != record.claim.uid);
        self.records.push(record);
    }

    fn is_of_live_pod(&self, unreadable: &Unreadable) -> bool {
        let pods = self.ctx.cache.snapshot().pods_on_node(&self.ctx.config.node_name);
        pods.iter().any(|pod| pod.is_active() && unreadable.dir.ends_with(pod.uid()))
    }

    async fn of_others(&self) -> Vec<Result<Record, Unreadable>> {
        let pods = self.ctx.paths.pods();
        let uid = self.uid.to_owned();
        Scope::blocking(move || records::of_others(&pods, &uid)).await
    }

    /// The write keeps the claim's lock, also if the caller is cancelled.
    async fn write(&self, lock: OwnedMutexGuard<()>) -> Result<OwnedMutexGuard<()>, FileError> {
        let dir = self.ctx.paths.pod(self.uid);
        let records = self.records.clone();
        Scope::blocking(move || records::write(&dir, &records).map(|()| lock)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestNode, object};
    use skiff_object::kind::POD;
    use skiff_object::tree::json;

    #[tokio::test]
    async fn a_damaged_record_holds_up_a_claim_only_if_the_scheduler_may_have_given_its_devices_away() {
        let pod = |name: &str, phase: &str| {
            object(&POD, name, json!({"spec": {"nodeName": "n1"}, "status": {"phase": phase}}))
        };
        for (owner, is_prepared) in [("running", true), ("ended", false), ("deleted", false)] {
            let node = TestNode::with(vec![pod("running", "Running"), pod("ended", "Succeeded")]).await;
            std::fs::create_dir(node.ctx.paths.pod(owner)).unwrap();
            std::fs::write(node.ctx.paths.pod(owner).join(records::FILE), "damaged").unwrap();

            let claim = ClaimId { namespace: "default".into(), uid: "c".into(), name: "c".into() };
            let record =
                Record { claim, devices: Default::default(), exclusive: Default::default(), prepared_in: None };
            let result = PodClaims::read(&node.ctx, "new").await.prepare(record).await;
            assert_eq!(matches!(result, Err(ClaimError::Unreadable(_))), !is_prepared, "{owner}: {result:?}");
            assert_eq!(has_any(&node.ctx, "new"), is_prepared, "{owner}");
        }
    }
}
