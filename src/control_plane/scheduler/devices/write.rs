//! Writes allocations and reservations. Each function returns once the cache has its writes.

use std::time::Duration;

use super::allocation::{Reservation, Source};
use super::extended;
use skiff_base::rand::Rand;
use skiff_client::devices::{self, Claim, FINALIZER};
use skiff_client::{Cache, Client, DeleteOptions, ObjectView};
use skiff_object::kind::{POD, RESOURCE_CLAIM};
use skiff_object::tree::json;
use skiff_object::view::Pod;
use skiff_object::{ObjectRef, PatchKind, Reason, Status, Tree, TreePath};

/// Pods that share a claim write to it at the same time.
const ATTEMPTS_MAX: u64 = 50;
const RETRY_PAUSE_MAX_MS: u64 = 200;

pub struct Writer<'a> {
    pub client: &'a Client,
    pub cache: &'a Cache,
    pub rand: &'a dyn Rand,
}

impl Writer<'_> {
    pub async fn reserve(&self, pod: &ObjectView<Pod>, reservations: &[Reservation]) -> Result<(), Status> {
        let mut extended = Tree::Null;
        for reservation in reservations {
            let claim = match &reservation.source {
                Source::Existing(claim) => claim.object().clone(),
                Source::New(claim) => {
                    extended = claim.pod_status(pod);
                    self.cached(self.client.create(&RESOURCE_CLAIM, claim.object(pod)).await?).await
                }
            };
            self.reserve_patiently(pod, claim, reservation).await?;
        }

        // Also to remove the claim of an earlier attempt.
        if !extended.is_null() || pod.status.extended_resource_claim_status.is_some() {
            let body = json!({"metadata": {"uid": pod.uid()}, "status": {"extendedResourceClaimStatus": extended}});
            self.client.patch(&POD, pod.key(), "status", PatchKind::Merge, &body).await?;
        }
        Ok(())
    }

    async fn reserve_patiently(
        &self,
        pod: &ObjectView<Pod>,
        seen: ObjectRef,
        reservation: &Reservation,
    ) -> Result<(), Status> {
        let mut claim = seen.clone();
        let mut attempts = 0;
        loop {
            attempts += 1;
            match self.reserve_once(pod, &seen, &claim, reservation).await {
                // After a timeout the write may still happen, so the devices stay assumed until another has settled it.
                Err(status) if attempts < ATTEMPTS_MAX && is_transient(&status) => (),
                result => return result,
            }
            tokio::time::sleep(Duration::from_millis(self.rand.next_u64() % RETRY_PAUSE_MAX_MS)).await;
            match self.client.get(&RESOURCE_CLAIM, pod.namespace(), reservation.key.name()).await {
                Ok(current) => claim = self.cached(current).await,
                Err(status) if is_transient(&status) => (),
                Err(status) => return Err(status),
            }
        }
    }

    /// `seen` is the state on which the decision was made.
    async fn reserve_once(
        &self,
        pod: &ObjectView<Pod>,
        seen: &ObjectRef,
        claim: &ObjectRef,
        reservation: &Reservation,
    ) -> Result<(), Status> {
        let changed =
            |how: &str| Err(Status::new(Reason::Gone, format!("claim {} {how} in the meantime", claim.key().name())));
        let mut object = claim.tree();
        if claim.meta().uid() != seen.meta().uid() || claim.meta().is_deleting() {
            return changed("got deleted");
        }
        let is_reserved = object.items("status.reservedFor").iter().any(|it| it.text("uid") == pod.uid());
        if is_reserved && object.has("status.allocation") {
            return Ok(());
        }
        if object.at("status.allocation") != seen.tree().at("status.allocation") {
            return changed("got another allocation");
        }

        if let Some(allocation) = &reservation.allocation {
            if !claim.meta().has_finalizer(FINALIZER) {
                object.push_at("metadata.finalizers", Tree::from(FINALIZER));
                object = self.client.update(&RESOURCE_CLAIM, object).await?.tree();
            }
            object.set("status.allocation", allocation.to_tree(self.cache.now(), self.rand));
        }
        devices::reserve(&mut object, pod);
        self.cached(self.client.update_status(&RESOURCE_CLAIM, object).await?).await;
        Ok(())
    }

    /// Frees the claim, unless it has changed. One for the pod's extended resources is deleted too.
    pub(crate) async fn deallocate(&self, pod: &ObjectView<Pod>, claim: &Claim) -> Result<(), Status> {
        let mut object = claim.object().tree();
        object.set("status", json!({}));
        self.cached(self.client.update_status(&RESOURCE_CLAIM, object).await?).await;

        if *claim.key() == extended::claim_key(pod) {
            self.client.delete(&RESOURCE_CLAIM, claim.key(), &DeleteOptions::of_uid(claim.uid())).await?;
        }
        Ok(())
    }

    async fn cached(&self, claim: ObjectRef) -> ObjectRef {
        self.cache.reached(&RESOURCE_CLAIM.resource(), claim.revision()).await;
        claim
    }
}

fn is_transient(status: &Status) -> bool {
    matches!(status.reason, Reason::Conflict | Reason::Timeout | Reason::ServerTimeout | Reason::ServiceUnavailable)
}
