//! Provisions, expands and reclaims the claims of replicated volumes. The nodes do the work, and this waits for them.

use crate::local_path::volume::{self, NewVolume};
use crate::local_path::{Failure, Provisioner, placement};
use skiff_client::Snapshot;
use skiff_client::volumes::{Claim, Volume};
use skiff_object::{Reason, TreePath};
use skiff_volume_api::replicated::{
    self, KEPT_SECONDS, Order, REPLICATED_VOLUME, ReplicatedVolume, Retirement, Spec, cached_incarnation, mount_point,
};

impl Provisioner {
    /// Points `new` into a replicated volume. Returns `false` until that has two current copies.
    pub(in crate::local_path) async fn replicate(
        &self,
        snap: &Snapshot,
        claim: &Claim,
        new: &mut NewVolume,
    ) -> Result<bool, String> {
        let name = volume::name_for(claim);
        let Some(replicated) = ReplicatedVolume::find(snap, &name) else {
            let spec = Spec {
                volume_name: name.clone(),
                claim: format!("{}/{}", claim.namespace(), claim.name()),
                storage_class_name: claim.class_name().into(),
                node_path: placement::class_parameter(snap, claim.class_name(), "nodePath"),
                bytes: replicated::size_for(new.request.bytes)?,
                first_node: new.node.clone(),
                order: Some(Order::of(snap, claim.object())),
                ..Spec::default()
            };
            return match self.client.create(&REPLICATED_VOLUME, ReplicatedVolume::new_object(&name, &spec)).await {
                Err(status) if !status.is(Reason::AlreadyExists) => Err(status.message),
                _ => Ok(false),
            };
        };
        let Some(place) = replicated.place().filter(|_| replicated.status.is_ready()) else {
            return replicated.status.obstacle().map_or(Ok(false), Err);
        };

        let field = if new.volume.has("spec.local") { "spec.local.path" } else { "spec.hostPath.path" };
        new.volume.set(field, place.plain_path());
        new.volume.set("spec.nodeAffinity", volume::affinity(snap, &place.node, ""));
        new.volume["metadata"]["annotations"][volume::NODE] = place.node.as_str().into();
        new.request.base = mount_point(&name).display().to_string();
        new.request.path = place.path;
        new.node = place.node;
        Ok(true)
    }

    /// Returns whether the file system has room for a claim of `bytes`.
    pub(in crate::local_path) async fn grow(&self, replicated: &ReplicatedVolume, bytes: u64) -> Result<bool, String> {
        // A claim may ask for less again after a failure.
        let bytes = replicated::size_for(bytes)?.max(replicated.status.bytes);
        if replicated.spec.bytes != bytes {
            let spec = Spec { bytes, ..replicated.spec.clone() };
            return match self.client.update(&REPLICATED_VOLUME, replicated.with_spec(&spec)).await {
                Err(status) if !status.is(Reason::Conflict) => Err(status.message),
                _ => Ok(false),
            };
        }

        match replicated.status.obstacle() {
            _ if replicated.status.filesystem_bytes >= bytes => Ok(true),
            Some(why) => Err(why),
            None if !replicated.status.is_paired() => Err("it grows when it has two current copies".into()),
            None => Ok(false),
        }
    }

    /// Orders the erasure of the copies of a deleted volume, after their day.
    pub(in crate::local_path) async fn retire(
        &self,
        snap: &Snapshot,
        volume: &Volume,
        name: &str,
    ) -> Result<(), Failure> {
        // The cache may not have the custom resources yet.
        let Some(object) = self.client.find(&REPLICATED_VOLUME, "", name).await? else { return Ok(()) };
        let replicated = ReplicatedVolume::read(&object).map_err(|error| Failure::Error(error.to_string()))?;
        // Somebody may have written a second PersistentVolume for the same files.
        if replicated.spec.volume_name != volume.name() || replicated.spec.retirement.is_some() {
            return Ok(());
        }

        let successor = volume::successor(snap, volume);
        let seconds_left = if successor.is_some() { KEPT_SECONDS } else { 0 };
        let retirement = Retirement { seconds_left, incarnation: cached_incarnation(snap), volume: successor };
        let spec = Spec { retirement: Some(retirement), order: None, ..replicated.spec.clone() };
        self.client.update(&REPLICATED_VOLUME, replicated.with_spec(&spec)).await?;
        Ok(())
    }
}
