//! The leader's part of replicated volumes. The nodes decide who may write, and nothing here is a proof for that.
//!
//! [`steering`] gives the nodes their advice, and [`siting`] chooses the nodes. The two run apart, because asking a node
//! for its room must not delay a takeover. [`claims`] is the provisioner's part.

mod claims;
mod siting;
mod sitter;
mod steering;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use self::steering::Step;
use super::Provisioner;
use crate::shared::unlisted::is_cached;
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_client::{Client, DeleteOptions, ObjectEvent, Snapshot, Subscription};
use skiff_object::kind::{NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD};
use skiff_object::tree::json;
use skiff_object::view::{PersistentVolume, Reference};
use skiff_object::{PatchKind, Reason, Status, Tree, TreePath, User};
use skiff_volume_api::backups::{VOLUME_MOVE, VOLUME_RESTORE};
use skiff_volume_api::replicated::{self, FINALIZER, REPLICATED_VOLUME, ReplicatedVolume, VOLUMES_OF_NODE};

/// Only this service account may change the affinity of a PersistentVolume.
const ACCOUNT: &str = "local-volume-controller";
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// In a busy cluster, some pod changes all the time.
const DEBOUNCE: Duration = Duration::from_millis(100);
/// A pod on the wrong node may get its volume by a handover after a short resynchronization.
const STRAY_GRACE: Duration = Duration::from_secs(20);
const COUNT_PERIOD: Duration = Duration::from_secs(600);

static NOT_STEERED: Fault = Fault::error(
    "ReplicatedVolumeNotUpdated",
    "the leader cannot update a replicated volume, which may then not fail over",
    "See the leader's log, and check whether a policy or a webhook refuses the change.",
)
.after_secs(60);

struct Steward {
    provisioner: Arc<Provisioner>,
    client: Client,
}

/// What this leader has seen, by its monotonic clock. Losing it only makes the next leader wait longer.
#[derive(Default)]
struct Times {
    /// Since when each pod, by UID, is on a node without its volume.
    strays: HashMap<String, Duration>,
    /// Since when the day of each retired volume has not been counted.
    uncounted: HashMap<String, Duration>,
}

pub(super) fn start(scope: &Scope, provisioner: &Arc<Provisioner>) {
    let client = provisioner.client.acting_as(User::service_account("kube-system", ACCOUNT));
    let steward = Arc::new(Steward { provisioner: provisioner.clone(), client });
    scope.supervise_with("replicated volumes", steward.clone(), |steward| Box::pin(steward.steer()));
    scope.supervise_with("nodes of replicated volumes", steward, |steward| Box::pin(steward.site()));
}

fn has_volumes(snap: &Snapshot) -> bool {
    snap.range(&REPLICATED_VOLUME.resource().prefix()).next().is_some()
}

impl Steward {
    async fn steer(&self) {
        let _fault = NOT_STEERED.clear_on_drop();
        let cache = &self.provisioner.cache;
        cache.synced().await;
        cache.until(|snap| is_cached(snap, &REPLICATED_VOLUME).then_some(())).await;

        let mut changes = None;
        let mut times = Times::default();
        loop {
            let snap = cache.snapshot();
            let steps = self.decide(&snap, &mut times);
            let of_volumes = join_all(steps.iter().map(|(volume, step)| self.take(volume, step)));
            let (results, of_nodes) = tokio::join!(of_volumes, self.tell_nodes(&snap));

            let names = steps.iter().map(|(volume, _)| volume.name());
            let failures = names.zip(results).chain(of_nodes.err().map(|status| ("its Node", Err(status))));
            let mut failed = Vec::new();
            for (name, status) in failures.filter_map(|(name, result)| Some((name, result.err()?))) {
                if !status.is(Reason::Conflict) && !status.is(Reason::NotFound) {
                    tracing::debug!(volume = name, %status, "cannot update a replicated volume; retrying");
                    failed.push(name.to_owned());
                }
            }
            NOT_STEERED.set_parts(&failed);

            if has_volumes(&snap) || !failed.is_empty() {
                let kinds = [
                    &REPLICATED_VOLUME,
                    &NODE,
                    &POD,
                    &PERSISTENT_VOLUME,
                    &PERSISTENT_VOLUME_CLAIM,
                    &VOLUME_MOVE,
                    &VOLUME_RESTORE,
                ];
                until_changed(changes.get_or_insert_with(|| cache.subscribe(&kinds))).await;
            } else {
                changes = None;
                self.until_any_volume().await;
            }
        }
    }

    /// A cluster without replicated volumes pays nothing for them.
    async fn until_any_volume(&self) {
        let cache = &self.provisioner.cache;
        let mut volumes = cache.subscribe(&[&REPLICATED_VOLUME]);
        while !has_volumes(&cache.snapshot()) {
            volumes.next().await;
        }
    }

    fn decide(&self, snap: &Snapshot, times: &mut Times) -> Vec<(ReplicatedVolume, Step)> {
        let now = self.provisioner.cache.elapsed();
        let before = std::mem::take(times);

        let mut steps = Vec::new();
        for volume in ReplicatedVolume::all(snap) {
            let mut own = steering::steps(snap, &volume);
            for pod in steering::strays(snap, &volume) {
                let since = before.strays.get(pod.uid()).copied().unwrap_or(now);
                times.strays.insert(pod.uid().to_owned(), since);
                own.extend((now >= since + STRAY_GRACE).then_some(Step::DeletePod(pod)));
            }

            if volume.spec.retirement.as_ref().is_some_and(|it| it.seconds_left > 0) {
                let mut since = before.uncounted.get(volume.name()).copied().unwrap_or(now);
                if now >= since + COUNT_PERIOD && own.is_empty() {
                    own.push(steering::count_down(&volume, COUNT_PERIOD));
                    since = now;
                }
                times.uncounted.insert(volume.name().to_owned(), since);
            }
            steps.extend(own.into_iter().map(|step| (volume.clone(), step)));
        }
        steps
    }

    async fn take(&self, volume: &ReplicatedVolume, step: &Step) -> Result<(), Status> {
        match step {
            Step::WriteSpec(spec) => self.write_spec(volume, spec).await,
            Step::WriteStatus(status) => self.write_status(volume, status).await,
            Step::Erase(status) => {
                // The cache may lack a PersistentVolume that has just brought the claim back.
                let current = self.client.find(&PERSISTENT_VOLUME, "", &volume.spec.volume_name).await?;
                let cached = self.provisioner.cache.snapshot().find::<PersistentVolume>("", &volume.spec.volume_name);
                let is_current = current.map(|it| it.revision()) == cached.map(|it| it.object().revision());
                if !is_current || !steering::is_ending(&self.provisioner.cache.snapshot(), volume) {
                    return Ok(());
                }
                tracing::info!(volume = volume.name(), claim = volume.spec.claim, "erasing a replicated volume");
                self.write_status(volume, status).await
            }
            Step::FollowOwner(tree) => self.client.update(&PERSISTENT_VOLUME, tree.clone()).await.map(drop),
            Step::DeletePod(pod) => {
                self.client.delete(&POD, pod.key(), &DeleteOptions::of_uid(pod.uid())).await?;
                let message = format!(
                    "Node {} has the only current copy of claim {}",
                    volume.status.owner_node,
                    volume.claim().1
                );
                self.provisioner.recorder.record(ObjectEvent::warning(
                    Reference::to(&POD, pod.object()),
                    "VolumeOnOtherNode",
                    message,
                ));
                Ok(())
            }
            Step::Forget => {
                let mut tree = volume.object.tree();
                let others = volume.object.meta().finalizers.iter().filter(|name| *name != FINALIZER);
                tree.set("metadata.finalizers", json!(Vec::from_iter(others.map(String::as_str))));
                self.client.update(&REPLICATED_VOLUME, tree).await?;
                let options = DeleteOptions::of_uid(volume.object.meta().uid());
                self.client.delete(&REPLICATED_VOLUME, volume.object.key(), &options).await.map(drop)
            }
        }
    }

    async fn write_spec(&self, volume: &ReplicatedVolume, spec: &replicated::Spec) -> Result<(), Status> {
        let written = self.client.update(&REPLICATED_VOLUME, volume.with_spec(spec)).await?;
        self.observe(written.revision()).await;
        Ok(())
    }

    async fn write_status(&self, volume: &ReplicatedVolume, status: &replicated::Status) -> Result<(), Status> {
        let written = self.client.update_status(&REPLICATED_VOLUME, volume.with_status(status)).await?;
        self.observe(written.revision()).await;
        Ok(())
    }

    /// The next decision has to see this write, or two volumes could get one port.
    async fn observe(&self, revision: skiff_object::Revision) {
        self.provisioner.cache.reached(&REPLICATED_VOLUME.resource(), revision).await;
    }

    /// Names the volumes of each node in its Node.
    async fn tell_nodes(&self, snap: &Snapshot) -> Result<(), Status> {
        let mut names: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        let prefix = REPLICATED_VOLUME.resource().prefix();
        for volume in snap.range(&prefix) {
            for copy in volume.tree().items("status.copies") {
                names.entry(copy.text("node").to_owned()).or_default().push(volume.key().name());
            }
        }

        let mut result = Ok(());
        for node in snap.range(&NODE.resource().prefix()) {
            let wanted = names.remove(node.key().name()).map(|mut names| {
                names.dedup();
                names.join(",")
            });
            if node.meta().annotation(VOLUMES_OF_NODE) != wanted.as_deref() {
                let body =
                    json!({"metadata": {"annotations": {VOLUMES_OF_NODE: wanted.map_or(Tree::Null, Tree::from)}}});
                result = result.and(self.client.patch(&NODE, node.key(), "", PatchKind::Merge, &body).await.map(drop));
            }
        }
        result
    }
}

async fn until_changed(changes: &mut Subscription) {
    let _ = tokio::time::timeout(LOOK_INTERVAL, changes.next()).await;
    tokio::time::sleep(DEBOUNCE).await;
    changes.take();
}
