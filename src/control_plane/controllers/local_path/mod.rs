//! Local volumes: a directory on a node for each claim of a storage class whose provisioner is `rancher.io/local-path`.
//!
//! Compatible with the ConfigMap and parameters of k3s's provisioner, but needs no helper pods: the selected node's
//! kubelet creates, limits and removes the directory. If it cannot, the claim gets an event and another node may be
//! selected. This file does the IO; [`volume`], [`reclaim`], [`snapshot`], [`config`] and [`pattern`] decide.

mod adoption;
mod closing;
mod config;
mod old_directories;
mod orphans;
mod pattern;
pub mod placement;
pub(crate) mod reclaim;
mod replicated;
mod restore;
mod revival;
mod snapshot;
mod snapshotter;
pub(crate) mod sources;
mod visits;
mod volume;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use self::adoption::DIRECTORY_ADOPTED;
use self::config::Config;
use self::visits::Errand;
use crate::runtime::plan::reference;
use crate::volumes::reclaim::PROTECTION as VOLUME_PROTECTION;
use skiff_base::backoff::Backoff;
use skiff_base::service::Scope;
use skiff_base::work_queue::WorkQueue;
use skiff_client::volumes::local::{self, PROVISIONER, SNAPSHOT_CLASS, SNAPSHOT_CONTENT, VOLUME_SNAPSHOT};
use skiff_client::volumes::{Claim, SELECTED_NODE, matching};
use skiff_client::{Cache, Change, Client, DeleteOptions, EventRecorder, EventType, ObjectEvent, ObjectView, Snapshot};
use skiff_object::kind::{CONFIG_MAP, NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, STORAGE_CLASS};
use skiff_object::local_volume::{Action, Done, LocalVolume};
use skiff_object::tree::json;
use skiff_object::view::{Node, PersistentVolume, PersistentVolumeClaim, Reference, StorageClass};
use skiff_object::{Key, Kind, ObjectRef, PatchKind, Reason, Status, User, View};
use skiff_volume_api::backups::VOLUME_BACKUP;
use skiff_volume_api::jobs::JobState;
use skiff_volume_api::mirror;
use skiff_volume_api::replicated::{self as replicated_api, REPLICATED_VOLUME, ReplicatedVolume};

const ACCOUNT: &str = "local-path-provisioner-service-account";
const CONFIG: (&str, &str) = ("kube-system", "local-path-config");
/// The finalizer of a claim that may have a directory, but no PersistentVolume yet.
const PROVISIONING: &str = "local.path.provisioner/provisioning";
/// A node that hangs must not take up the turns of others for good.
const NODE_TIMEOUT: Duration = Duration::from_secs(120);
const SWEEP_PERIOD: Duration = Duration::from_secs(300);
const PARALLEL_KEYS_MAX: usize = 8;
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(300));
/// How often to ask for the end of a copy.
const COPY_PAUSE: Duration = Duration::from_secs(1);
/// The status code of a kubelet that cannot provide the volume.
const REFUSED: u16 = 422;
/// The reason of the Event that says what a clone or a snapshot lacks.
const INCOMPLETE_COPY: &str = "IncompleteCopy";

/// A client for kubelets.
pub trait Nodes: Send + Sync + 'static {
    fn ask<'a>(&'a self, node: &'a str, volume: &'a LocalVolume) -> BoxFuture<'a, Result<Done, Status>>;

    /// The directories in `dirs`.
    fn list<'a>(&'a self, node: &'a str, dirs: &'a [String]) -> BoxFuture<'a, Result<Vec<String>, Status>>;

    /// Returns the body of the answer.
    fn ask_mirror<'a>(&'a self, node: &'a str, request: &'a mirror::Request) -> BoxFuture<'a, Result<Vec<u8>, Status>>;

    /// One round of filling `volume` from the VolumeBackup that is the claim's data source.
    fn restore<'a>(
        &'a self,
        node: &'a str,
        claim: &'a Claim,
        volume: &'a LocalVolume,
    ) -> BoxFuture<'a, Result<JobState, Status>>;

    fn cancel_restore<'a>(&'a self, node: &'a str, claim: &'a Claim) -> BoxFuture<'a, Result<JobState, Status>>;
}

struct Provisioner {
    cache: Arc<Cache>,
    client: Client,
    recorder: EventRecorder,
    nodes: Arc<dyn Nodes>,
    /// The last valid configuration.
    config: Mutex<Arc<Config>>,
    usual: Config,
    /// When claims, by UID, were last told the progress of their restore.
    restore_events: Mutex<HashMap<String, Duration>>,
}

/// Why a sync has to be repeated.
enum Failure {
    /// Users have been told, if it concerns them.
    Error(String),
    /// The node is still copying or erasing.
    InProgress,
}

/// The claims and volumes to sync after a change.
struct AffectedKeys {
    keys: Vec<Key>,
    /// Whether a dependency changed, as opposed to the objects themselves.
    is_news: bool,
}

/// Starts the provisioner in tasks of `scope`. `path` is the default base directory.
pub fn start(
    scope: &Scope,
    cache: &Arc<Cache>,
    client: &Client,
    recorder: &EventRecorder,
    nodes: Arc<dyn Nodes>,
    path: &str,
) {
    let usual = Config::usual(path);
    let provisioner = Arc::new(Provisioner {
        cache: cache.clone(),
        client: client.acting_as(User::service_account("kube-system", ACCOUNT)),
        recorder: recorder.reporting_as(PROVISIONER),
        nodes,
        config: Mutex::new(Arc::new(usual.clone())),
        usual,
        restore_events: Mutex::default(),
    });
    for (name, errand) in [
        ("local-path orphans", Errand::ReportOrphans),
        ("local-path access", Errand::CloseVolumes),
        ("local-path revival", Errand::ReviveVolumes),
    ] {
        let visitor = provisioner.clone();
        scope.supervise(name, move || visitor.clone().visit_nodes(errand));
    }
    replicated::start(scope, &provisioner);
    let settler = provisioner.clone();
    scope.supervise("local-path old directories", move || settler.clone().settle_old_directories());
    scope.supervise("local-path", move || provisioner.clone().run());
}

impl Provisioner {
    async fn run(self: Arc<Self>) -> Result<(), !> {
        self.cache.synced().await;
        let mut changes = self.cache.subscribe(&[
            &CONFIG_MAP,
            &NODE,
            &STORAGE_CLASS,
            &PERSISTENT_VOLUME_CLAIM,
            &PERSISTENT_VOLUME,
            &VOLUME_SNAPSHOT,
            &SNAPSHOT_CONTENT,
            &SNAPSHOT_CLASS,
            &VOLUME_BACKUP,
            &REPLICATED_VOLUME,
        ]);
        let mut queue = WorkQueue::default();
        let mut failures: HashMap<Key, u32> = HashMap::new();
        let mut running = FuturesUnordered::new();
        let mut sweep_timer = std::pin::pin!(tokio::time::sleep(SWEEP_PERIOD));
        loop {
            let now = self.cache.elapsed();
            while running.len() < PARALLEL_KEYS_MAX {
                let Some(key) = queue.pop(now) else { break };
                running.push(self.turn(key));
            }
            let timer = queue.next_timer().map(|at| at.saturating_sub(now));
            tokio::select! {
                changes = changes.next() => {
                    let snap = self.cache.snapshot();
                    for (key, change) in &changes {
                        if NODE.is(key.resource()) {
                            // What has failed may have waited for this node. The backoff begins anew, because the next
                            // attempt can fail too: the node's tunnel may follow later, or its job has ended meanwhile.
                            if change.after.is_none() || has_become_ready(change) {
                                for (key, count) in &mut failures {
                                    *count = 0;
                                    queue.add(key.clone());
                                }
                            }
                            continue;
                        }
                        if is_deletion(change) {
                            failures.remove(key);
                        }
                        // A deleted snapshot waits for the claims that are filled from it.
                        let sources = change.states().filter_map(sources::source_of);
                        sources.filter(|key| VOLUME_SNAPSHOT.is(key.resource())).for_each(|key| queue.add(key));

                        let AffectedKeys { keys, is_news } = self.woken_by(&snap, key, change.latest());
                        for key in keys {
                            // A failed key waits for its backoff, unless a dependency changed.
                            if is_news || !failures.contains_key(&key) {
                                queue.add(key);
                            }
                        }
                    }
                }
                Some((key, result)) = running.next() => {
                    queue.done(&key);
                    match result {
                        Ok(()) => drop(failures.remove(&key)),
                        Err(Failure::InProgress) => queue.add_at(key, self.cache.elapsed() + COPY_PAUSE),
                        Err(Failure::Error(why)) => {
                            let count = failures.entry(key.clone()).or_default();
                            *count += 1;
                            tracing::debug!(%key, why, count, "cannot sync a local volume; retrying");
                            queue.add_at(key, self.cache.elapsed() + RETRY.delay(*count));
                        }
                    }
                }
                () = &mut sweep_timer => {
                    let keys = to_sweep(&self.cache.snapshot());
                    keys.into_iter().filter(|key| !failures.contains_key(key)).for_each(|key| queue.add(key));
                    sweep_timer.set(tokio::time::sleep(SWEEP_PERIOD));
                }
                () = tokio::time::sleep(timer.unwrap_or(Duration::MAX)), if timer.is_some() => (),
            }
        }
    }

    fn woken_by(&self, snap: &Snapshot, key: &Key, object: Option<&ObjectRef>) -> AffectedKeys {
        match key.resource() {
            PersistentVolumeClaim::RESOURCE => {
                // The cache may learn that a volume is released before it learns that the claim is gone.
                let claim = object.and_then(ObjectView::<PersistentVolumeClaim>::new);
                let volume = claim.and_then(|claim| snap.find::<PersistentVolume>("", &claim.spec.volume_name));
                let keys = volume.map(|volume| volume.key().clone()).into_iter().chain([key.clone()]).collect();
                AffectedKeys { keys, is_news: false }
            }
            PersistentVolume::RESOURCE => {
                let volume = object.and_then(ObjectView::<PersistentVolume>::new);
                let claim = volume.and_then(|volume| {
                    let claim = volume.spec.claim_ref.as_ref()?;
                    Some(PERSISTENT_VOLUME_CLAIM.key(&claim.namespace, &claim.name))
                });
                AffectedKeys { keys: claim.into_iter().chain([key.clone()]).collect(), is_news: false }
            }
            StorageClass::RESOURCE => AffectedKeys { keys: waiting(snap), is_news: true },
            resource if VOLUME_BACKUP.is(resource) => {
                AffectedKeys { keys: restore::waiting_for(snap, key), is_news: true }
            }
            resource if REPLICATED_VOLUME.is(resource) => {
                let volume = object.and_then(|object| ReplicatedVolume::read(object).ok());
                let claim = volume.iter().map(|volume| PERSISTENT_VOLUME_CLAIM.key(volume.claim().0, volume.claim().1));
                AffectedKeys { keys: claim.collect(), is_news: true }
            }
            resource if resource.ends_with(&*VOLUME_SNAPSHOT.group) => {
                let mut keys = snapshot::affected(snap, key, object);
                keys.extend(waiting(snap));
                // Their status has the last error, so their own changes must not end a back-off.
                AffectedKeys { keys, is_news: SNAPSHOT_CLASS.is(resource) }
            }
            _ if (key.namespace(), key.name()) == CONFIG => {
                self.read_config(snap);
                AffectedKeys { keys: waiting(snap), is_news: true }
            }
            _ => AffectedKeys { keys: Vec::new(), is_news: false },
        }
    }

    /// Loads the ConfigMap. An invalid one is ignored.
    fn read_config(&self, snap: &Snapshot) {
        let config = match snap.object(&CONFIG_MAP.key(CONFIG.0, CONFIG.1)) {
            None => self.usual.clone(),
            Some(map) => match Config::read(&map.tree()) {
                Ok((config, unused)) => {
                    for why in unused {
                        self.record_event(&CONFIG_MAP, map, EventType::Warning, "NotSupported", why);
                    }
                    config
                }
                Err(why) => {
                    let why = format!("{why}; keeping the previous configuration");
                    return self.record_event(&CONFIG_MAP, map, EventType::Warning, "InvalidConfiguration", why);
                }
            },
        };
        *self.config.lock() = Arc::new(config);
    }

    fn config(&self) -> Arc<Config> {
        self.config.lock().clone()
    }

    async fn turn(&self, key: Key) -> (Key, Result<(), Failure>) {
        let snap = self.cache.snapshot();
        let result = match (snap.get::<PersistentVolumeClaim>(&key), snap.get::<PersistentVolume>(&key)) {
            (Some(claim), _) if claim.is_deleting() => self.end_provisioning(&snap, &claim).await,
            (Some(claim), _) if claim.spec.volume_name.is_empty() => self.provision(&snap, &claim).await,
            (Some(claim), _) if claim.meta().has_finalizer(PROVISIONING) && claim.status.phase != "Pending" => {
                self.end_provisioning(&snap, &claim).await
            }
            (Some(claim), _) => self.expand(&snap, &claim).await,
            (_, Some(volume)) => self.reclaim(&snap, &volume).await,
            _ if VOLUME_SNAPSHOT.is(key.resource()) => self.execute(snapshot::next_for_snapshot(&snap, &key)).await,
            _ if SNAPSHOT_CONTENT.is(key.resource()) => self.execute(snapshot::next_for_content(&snap, &key)).await,
            _ => Ok(()),
        };
        (key, result)
    }

    async fn provision(&self, snap: &Snapshot, claim: &ObjectView<PersistentVolumeClaim>) -> Result<(), Failure> {
        let Some(class) = volume::class_of(snap, claim) else { return Ok(()) };
        let name = volume::name_for(claim);
        if snap.find::<PersistentVolume>("", &name).is_some() || matching::needs_no_provisioning(snap, claim) {
            return Ok(()); // the binder takes over
        }
        if volume::is_apart_from_source(snap, claim) {
            self.choose_another_node(claim).await;
        }
        let failed = |why: &str| {
            let why = format!("failed to provision volume with StorageClass {:?}: {why}", class.name());
            self.report_failure(claim, "ProvisioningFailed", why)
        };
        let mut new = match volume::new(snap, claim, &class, &self.config()) {
            Ok(Some(new)) => new,
            Ok(None) => return Ok(()),
            Err(why) => return Err(failed(&why)),
        };

        if !claim.meta().has_finalizer(PROVISIONING) {
            let body = json!({"metadata": {"uid": claim.uid(), "finalizers": [PROVISIONING]}});
            let patched =
                self.client.patch(&PERSISTENT_VOLUME_CLAIM, claim.key(), "", PatchKind::Strategic, &body).await;
            patched.map_err(|status| failed(&status.message))?;
        }
        if class.provisioner == replicated_api::PROVISIONER
            && !self.replicate(snap, claim, &mut new).await.map_err(|why| failed(&why))?
        {
            return Err(Failure::InProgress);
        }
        let adoption = self.retain_if_adopted(claim, &mut new).await;
        let answer = if let Err(status) = &adoption {
            Err(status.clone())
        } else if restore::backup_of(claim).is_some() {
            self.restore(claim, &new).await?;
            Ok(Done::default())
        } else {
            self.ask_node(&new.node, &new.request).await
        };
        let done = match answer {
            Ok(done) if done.is_in_progress => return Err(Failure::InProgress),
            Ok(done) => done,
            Err(status) => {
                let failure = failed(&format!("node {}: {}", new.node, status.message));
                // No other node has the source of a copy.
                if status.code() == REFUSED && new.request.source.is_empty() {
                    self.choose_another_node(claim).await;
                }
                return Err(failure);
            }
        };
        let mut flaw = None;
        if new.request.action == Action::Copy && restore::backup_of(claim).is_none() {
            let asked = self.flaw_of_copy(&new.node, &new.request.path).await;
            flaw = asked.map_err(|status| failed(&format!("node {}: {}", new.node, status.message)))?;
        }
        if let Some(flaw) = flaw {
            self.recorder.record(ObjectEvent::warning(reference(claim), INCOMPLETE_COPY, flaw));
        }
        match self.client.create(&PERSISTENT_VOLUME, new.volume).await {
            Ok(_) => {
                if let Ok(Some(message)) = adoption {
                    self.recorder.record(ObjectEvent::warning(reference(claim), DIRECTORY_ADOPTED, message));
                }
            }
            Err(status) if status.is(Reason::AlreadyExists) => (),
            Err(status) => return Err(failed(&status.message)),
        }
        let mut message = format!("Successfully provisioned volume {name}");
        if let Some(backup) = restore::backup_of(claim) {
            message.push_str(&format!(" from VolumeBackup {backup:?}"));
        } else if let Some(source) = claim.data_source().filter(|_| new.request.action == Action::Copy) {
            message.push_str(&format!(" from {} {:?} {}", source.kind, source.name, snapshot::describe(&done)));
        }
        if !done.unlimited.is_empty() {
            message.push_str(&format!("; its size is not enforced: {}", done.unlimited));
        }
        self.recorder.record(ObjectEvent::normal(reference(claim), "ProvisioningSucceeded", message));
        Ok(())
    }

    /// Leaves the directory of a bound or deleted claim to a PersistentVolume. So no deletion waits for a node.
    async fn end_provisioning(
        &self,
        snap: &Snapshot,
        claim: &ObjectView<PersistentVolumeClaim>,
    ) -> Result<(), Failure> {
        if !claim.meta().has_finalizer(PROVISIONING) {
            return Ok(());
        }
        self.cancel_restore(claim).await?;

        if claim.spec.volume_name.is_empty()
            && let Some(volume) = volume::abandoned(snap, claim, &self.config())
            && let Err(status) = self.client.create(&PERSISTENT_VOLUME, volume).await
            // A policy that refuses the volume must not keep the claim. The directory is then reported as an orphan.
            && ![Reason::AlreadyExists, Reason::Forbidden, Reason::Invalid, Reason::BadRequest].into_iter().any(|reason| status.is(reason))
        {
            return Err(status.into());
        }
        Ok(self.remove_finalizer(&PERSISTENT_VOLUME_CLAIM, claim.object(), PROVISIONING).await?)
    }

    async fn remove_finalizer(&self, kind: &Kind, object: &ObjectRef, name: &str) -> Result<(), Status> {
        let body = json!({"metadata": {"uid": object.meta().uid(), "$deleteFromPrimitiveList/finalizers": [name]}});
        match self.client.patch(kind, object.key(), "", PatchKind::Strategic, &body).await {
            Err(status) if !status.is(Reason::NotFound) => Err(status),
            _ => Ok(()),
        }
    }

    async fn ask_node(&self, node: &str, request: &LocalVolume) -> Result<Done, Status> {
        let config = self.config();
        let path = config.mark_base(node, &request.path);
        let source = config.mark_base(node, &request.source);
        let request = LocalVolume { path, source, ..request.clone() };

        in_time(self.nodes.ask(node, &request)).await
    }

    async fn ask_mirror<T: DeserializeOwned>(
        &self,
        node: &str,
        path: &str,
        action: mirror::Action,
    ) -> Result<T, Status> {
        let request = mirror::Request::about(path, action);
        let answer = in_time(self.nodes.ask_mirror(node, &request)).await?;
        Ok(mirror::decode(&answer).map_err(Status::internal)?.0)
    }

    /// What users have to know about a clone or a snapshot that is not exact.
    async fn flaw_of_copy(&self, node: &str, path: &str) -> Result<Option<String>, Status> {
        let path = self.config().mark_base(node, path);
        let omissions: String = self.ask_mirror(node, &path, mirror::Action::Report).await?;
        Ok((!omissions.is_empty()).then(|| format!("not copied: {omissions:.1000}")))
    }

    /// Lets the scheduler select another node for the claim's pod.
    async fn choose_another_node(&self, claim: &ObjectView<PersistentVolumeClaim>) {
        let body = json!({"metadata": {"uid": claim.uid(), "annotations": {SELECTED_NODE: null}}});
        if let Err(status) = self.client.patch(&PERSISTENT_VOLUME_CLAIM, claim.key(), "", PatchKind::Merge, &body).await
        {
            tracing::debug!(claim = %claim.key(), %status, "cannot clear the selected node of a claim");
        }
    }

    /// Expands a bound claim to its requested size.
    async fn expand(&self, snap: &Snapshot, claim: &ObjectView<PersistentVolumeClaim>) -> Result<(), Failure> {
        let wanted = volume::bytes(&claim.spec.resources.requests);
        let Some(volume) = snap.find::<PersistentVolume>("", &claim.spec.volume_name).filter(local::is_provisioned)
        else {
            return Ok(());
        };
        if claim.status.phase != "Bound" || wanted <= volume::bytes(&claim.status.capacity) {
            return Ok(());
        }
        let failed = |why: String| self.report_failure(claim, "VolumeResizeFailed", why);
        let size = claim.spec.resources.requests.get("storage").unwrap_or_default();
        if wanted > volume::bytes(&volume.spec.capacity) {
            if !self.resize(snap, &volume, wanted).await.map_err(failed)? {
                return Err(Failure::InProgress);
            }
            // A volume that has moved meanwhile has another directory to resize.
            let revision = volume.object().revision().to_string();
            let body = json!({"metadata": {"resourceVersion": revision}, "spec": {"capacity": {"storage": size}}});
            let grown = self.client.patch(&PERSISTENT_VOLUME, volume.key(), "", PatchKind::Merge, &body).await;
            match grown {
                Ok(_) => (),
                Err(status) if status.is(Reason::Conflict) => return Err(Failure::InProgress),
                Err(status) => return Err(failed(status.message)),
            }
        }
        let body = json!({"status": {"capacity": {"storage": size}}});
        let patched = self.client.patch(&PERSISTENT_VOLUME_CLAIM, claim.key(), "status", PatchKind::Merge, &body).await;
        patched.map_err(|status| failed(status.message))?;
        let message = format!("Resized volume {} to {size}", volume.name());
        self.recorder.record(ObjectEvent::normal(reference(claim), "VolumeResizeSuccessful", message));
        Ok(())
    }

    /// Returns whether the volume has the size now.
    async fn resize(&self, snap: &Snapshot, volume: &ObjectView<PersistentVolume>, bytes: u64) -> Result<bool, String> {
        if let Some(name) = replicated_api::name_of(volume) {
            let replicated =
                ReplicatedVolume::find(snap, &name).ok_or_else(|| format!("ReplicatedVolume {name} is gone"))?;
            return self
                .grow(&replicated, bytes)
                .await
                .map_err(|why| format!("resize volume {}: {why}", volume.name()));
        }

        let Some((node, request)) = volume::expansion(snap, volume, bytes) else {
            return Err(format!("the node of volume {} is gone", volume.name()));
        };
        let resized = self.ask_node(&node, &request).await;
        resized.map(|_| true).map_err(|status| format!("resize volume {} on {node}: {}", volume.name(), status.message))
    }

    /// Deletes a released volume, unless its reclaim policy is `Retain`.
    async fn reclaim(&self, snap: &Snapshot, volume: &ObjectView<PersistentVolume>) -> Result<(), Failure> {
        if let Some(id) = reclaim::missing_cluster_id(snap, volume) {
            let mut body = json!({"metadata": {"uid": volume.uid(), "annotations": {}}});
            body["metadata"]["annotations"][reclaim::CLUSTER] = id.into();
            self.client.patch(&PERSISTENT_VOLUME, volume.key(), "", PatchKind::Merge, &body).await?;
        }
        if volume.status.phase == "Released" && reclaim::is_imported(snap, volume) {
            let message =
                "its claim was in another cluster, so its files are kept: remove spec.claimRef.uid to bind it";
            self.record_event(&PERSISTENT_VOLUME, volume.object(), EventType::Warning, "DirectoryKept", message.into());
        }
        if !matches!(volume.status.phase.as_str(), "Released" | "Failed") || !reclaim::is_unwanted(snap, volume) {
            return Ok(());
        }
        let failed = |why: String| self.report_failure(volume, "VolumeFailedDelete", why);
        self.confirm_unwanted(volume).await?;

        if let Some(name) = replicated_api::name_of(volume) {
            self.retire(snap, volume, &name).await?;
        } else if let Some((node, request)) = volume::removal(snap, volume).map_err(failed)? {
            if let Some(other) = reclaim::kept_in(snap, &node, &request.path) {
                let message = format!("{} is not erased: volume {} has data in it", request.path, other.name());
                self.record_event(&PERSISTENT_VOLUME, volume.object(), EventType::Warning, "DirectoryKept", message);
            } else {
                let request = LocalVolume { keep_as: volume::successor(snap, volume), ..request };
                let removed = self.ask_node(&node, &request).await;
                if removed.map_err(|status| failed(format!("node {node}: {}", status.message)))?.is_in_progress {
                    return Err(Failure::InProgress);
                }
            }
        }

        // Until now, this has kept the volume as the record of its erasure.
        let unprotected = self.remove_finalizer(&PERSISTENT_VOLUME, volume.object(), VOLUME_PROTECTION).await;
        unprotected.map_err(|status| failed(status.message))?;
        match self.client.delete(&PERSISTENT_VOLUME, volume.key(), &DeleteOptions::of_uid(volume.uid())).await {
            Err(status) if !status.is(Reason::NotFound) => Err(failed(status.message)),
            _ => Ok(()),
        }
    }

    /// Fails unless the API server agrees with the cache, which may lack a new claim or a change to `Retain`.
    async fn confirm_unwanted(&self, volume: &ObjectView<PersistentVolume>) -> Result<(), Failure> {
        let current = self.client.get(&PERSISTENT_VOLUME, "", volume.name()).await?;
        let mut is_stale = current.revision() != volume.object().revision();

        if let Some(reference) = &volume.spec.claim_ref {
            let claim = self.client.find(&PERSISTENT_VOLUME_CLAIM, &reference.namespace, &reference.name).await;
            is_stale |= claim?.is_some_and(|claim| claim.meta().uid() == reference.uid);
        }
        if is_stale { Err(Failure::Error("the cache is stale".into())) } else { Ok(()) }
    }

    fn report_failure<V: View>(&self, object: &ObjectView<V>, reason: &str, why: String) -> Failure {
        self.recorder.record(ObjectEvent::warning(reference(object), reason, why.as_str()));
        Failure::Error(why)
    }

    fn record_event(&self, kind: &Kind, object: &ObjectRef, note: EventType, reason: &str, message: String) {
        self.recorder.record(ObjectEvent::new(Reference::to(kind, object), note, reason, message));
    }
}

/// Whether the deletion of the object has begun or ended.
fn is_deletion(change: &Change) -> bool {
    let was_deleting = change.before.as_ref().is_some_and(|object| object.meta().is_deleting());
    change.after.as_ref().is_none_or(|object| object.meta().is_deleting() && !was_deleting)
}

fn has_become_ready(change: &Change) -> bool {
    let is_ready = |node: &ObjectRef| node.view::<Node>().is_ready();
    change.after.as_ref().is_some_and(is_ready) && !change.before.as_ref().is_some_and(is_ready)
}

/// All that may have work, without what would only repeat an Event.
fn to_sweep(snap: &Snapshot) -> Vec<Key> {
    let all = |kind: &Kind| snap.range(&kind.resource().prefix()).map(|it| it.key().clone()).collect::<Vec<_>>();
    let is_work = |step| !matches!(step, snapshot::Step::Nothing | snapshot::Step::Warn { .. });

    let mut keys = all(&PERSISTENT_VOLUME);
    keys.retain(|key| snap.get(key).is_some_and(|volume| reclaim::is_unwanted(snap, &volume)));
    keys.extend(all(&PERSISTENT_VOLUME_CLAIM));
    keys.extend(all(&VOLUME_SNAPSHOT).into_iter().filter(|key| is_work(snapshot::next_for_snapshot(snap, key))));
    keys.extend(all(&SNAPSHOT_CONTENT).into_iter().filter(|key| is_work(snapshot::next_for_content(snap, key))));
    keys
}

/// Claims without a volume.
fn waiting(snap: &Snapshot) -> Vec<Key> {
    snap.claims_naming("").iter().map(|claim| claim.key().clone()).collect()
}

async fn in_time<T>(request: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let late = |_| Status::new(Reason::ServiceUnavailable, format!("no answer within {NODE_TIMEOUT:?}"));
    tokio::time::timeout(NODE_TIMEOUT, request).await.map_err(late)?
}
