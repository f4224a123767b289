//! Finds what is left of pods that no longer exist: containers in the runtime, and directories.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::Pods;
use crate::cri::CriResult;
use crate::pods::make::names;
use crate::pods::sources::Wanted;
use crate::pods::worker::PodUpdate;
use crate::spec::Pod;
use crate::volumes;
use skiff_object::kind::POD;
use skiff_object::{Options, StringMap};

const SWEEP_PERIOD: Duration = Duration::from_secs(120);

impl Pods {
    /// Terminates orphaned pods and removes orphaned directories.
    pub(super) async fn sweep(self: &Arc<Self>) {
        self.static_pods_known().await;
        self.ctx.cache.synced().await;
        let mut drivers = self.ctx.csi_drivers.subscribe();
        loop {
            if let Err(error) = self.remove_orphans().await {
                tracing::debug!(error, "cannot look for orphaned pods");
            }
            // A driver may be what an orphaned volume has been waiting for.
            let _ = tokio::time::timeout(SWEEP_PERIOD, drivers.changed()).await;
        }
    }

    /// The pods that have a sandbox, by UID. They have nothing but their names.
    pub(super) async fn in_runtime(&self) -> CriResult<BTreeMap<String, Pod>> {
        let mut found = BTreeMap::new();
        for sandbox in self.ctx.cri.sandboxes(&StringMap::new()).await? {
            let label = |name: &str| sandbox.labels.get(name).cloned().unwrap_or_default();
            let uid = label(names::POD_UID);
            if uid.is_empty() {
                continue;
            }
            let mut pod = Pod::default();
            pod.metadata.uid = uid.clone();
            pod.metadata.name = label(names::POD_NAME);
            pod.metadata.namespace = label(names::POD_NAMESPACE);
            found.insert(uid, pod);
        }
        Ok(found)
    }

    async fn remove_orphans(self: &Arc<Self>) -> Result<(), String> {
        let mut found = self.in_runtime().await.map_err(|error| error.to_string())?;
        let dirs = std::fs::read_dir(self.ctx.paths.pods()).into_iter().flatten().flatten();
        let mut dirs: Vec<String> = dirs.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        let live = self.live_uids();
        let is_unknown = |uid: &String| !live.contains(uid) && !self.lock().contains_key(uid);
        found.retain(|uid, _| is_unknown(uid));
        dirs.retain(is_unknown);
        if found.is_empty() && dirs.is_empty() {
            return Ok(());
        }

        // The cache may have what the node knew before an outage. A list with a limit comes from a server.
        let field_selector = format!("spec.nodeName={}", self.ctx.config.node_name);
        let options = Options { field_selector, limit: Some(i64::from(i32::MAX)), ..Options::default() };
        let bound = self.ctx.client.list(&POD, "", options).await.map_err(|status| status.message)?.items;
        let is_gone = |uid: &String| bound.iter().all(|pod| pod.meta().uid() != uid);
        found.retain(|uid, _| is_gone(uid));
        dirs.retain(is_gone);

        self.adopt_orphans(found);
        // Only now is it known which directories have no containers.
        self.remove_orphan_dirs(dirs).await;
        Ok(())
    }

    /// Starts workers that terminate pods which exist only in the runtime.
    fn adopt_orphans(self: &Arc<Self>, found: BTreeMap<String, Pod>) {
        let live = self.live_uids();
        let mut workers = self.lock();
        for (uid, mut pod) in found {
            if workers.contains_key(&uid) || live.contains(&uid) {
                continue;
            }
            tracing::info!(pod = %pod.display(), "terminating an orphaned pod");
            let key = POD.key(pod.namespace(), pod.name());
            pod.spec.termination_grace_period_seconds = Some(1);
            let desired = Arc::new(pod);
            let update = PodUpdate { is_gone: true, ..PodUpdate::of(desired.clone()) };
            self.spawn(&mut workers, &uid, &key, Wanted::default(), desired, update);
        }
    }

    /// UIDs of the pods that the API has on this node.
    pub fn live_uids(&self) -> std::collections::HashSet<String> {
        let snap = self.ctx.cache.snapshot();
        snap.pods_on_node(&self.ctx.config.node_name).iter().map(|pod| pod.uid().to_owned()).collect()
    }

    async fn remove_orphan_dirs(&self, uids: Vec<String>) {
        let orphans = uids.into_iter().filter(|uid| !self.lock().contains_key(uid) && !self.live_uids().contains(uid));

        // Side by side, and not for ever: a volume may be on a dead mount.
        let removals = orphans.map(|uid| async move {
            // Its record is in the directory.
            if let Err(error) = crate::dra::claims::unprepare(&self.ctx, &uid).await {
                return tracing::warn!(uid, %error, "cannot unprepare the ResourceClaims of an orphaned pod");
            }
            let removed = tokio::time::timeout(SWEEP_PERIOD, volumes::tear_down(&self.ctx, &uid)).await;
            if let Ok(Err(error)) = removed {
                tracing::warn!(uid, %error, "cannot remove the directory of an orphaned pod");
            }
        });
        futures_util::future::join_all(removals).await;
    }
}
