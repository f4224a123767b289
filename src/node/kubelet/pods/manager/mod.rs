//! Manages pod workers: follows the pods of this node and container events.

mod addresses;
mod admission;
mod pause;
mod predecessors;
mod readdress;
mod shims;
mod statics;
mod sweep;

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

pub use self::pause::Paused;
use super::plan::{EVICTED, Eviction};
use super::worker::{Handle, PodUpdate, Signals, Worker};
use super::{admit, allocate, resize};
use crate::cgroups::amounts::cpu_shares;
use crate::context::ContextRef;
use crate::devices::cpus;
use crate::evict::rank::is_critical;
use crate::failover::gate;
use crate::images::Images;
use crate::static_pods::{self, Manifest, mirror};
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_client::{Change, ObjectEvent, ObjectWatches, quarantine};
use skiff_object::kind::{CONFIG_MAP, POD, SECRET};
use skiff_object::{Key, ObjectRef, Timestamp};
use skiff_pod::qos::QosClass;
use skiff_pod::sources::Wanted;
use skiff_pod::spec::NodePod;
use skiff_runtime::containerd::events::{self, RuntimeEvent};

const COMPONENT: &str = "kubelet";
/// How often to reread ConfigMaps and Secrets while there are too many to watch.
const REREAD_PERIOD: Duration = Duration::from_secs(60);
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// How often to update the CPU shares of burstable pods, besides after changes.
const SHARES_PERIOD: Duration = Duration::from_secs(60);

pub struct Pods {
    ctx: ContextRef,
    images: Arc<Images>,
    scope: Scope,
    workers: Mutex<HashMap<String, WorkerEntry>>,
    /// Pods that run, and are about to get their workers. Admission and resizes have to count them.
    unloaded: Mutex<Vec<Arc<NodePod>>>,
    /// Notified when pods of this node have changed.
    changed: Notify,
    /// Notified when [`Self::residents`] may have changed.
    pub(crate) residents_changed: Notify,
    /// Notified when [`Self::evicted_without_grace`] may have more pods.
    pub(crate) eviction_ordered: Notify,
    /// Notified when a pod of the API may lack a worker.
    resync_due: Notify,
    sweep_due: Notify,
    /// Set while the machine shuts down.
    pauses_new: AtomicBool,
    knows_static_pods: CancellationToken,
    pub static_pod_ended: Notify,
    /// Notified when static pods or their mirror pods have changed.
    pub mirrors_changed: Notify,
}

struct WorkerEntry {
    handle: Handle,
    key: Key,
    wanted: Wanted,
    /// The pod as in the API. Its worker may run it with other resources: see [`allocate`].
    desired: Arc<NodePod>,
    /// Of a static pod.
    manifest: Option<Arc<Manifest>>,
}

impl Pods {
    /// Starts the background tasks.
    pub fn start(scope: &Scope, ctx: ContextRef) -> Arc<Self> {
        let pods = Self::new(scope, ctx);
        scope.supervise_with("pods", pods.clone(), |pods| Box::pin(pods.follow()));
        scope.supervise_with("static pods", pods.clone(), |pods| Box::pin(static_pods::run(&pods.ctx, pods)));
        scope.supervise_with("mirror pods", pods.clone(), |pods| Box::pin(mirror::run(&pods.ctx, pods)));
        scope.supervise_with("runtime events", pods.clone(), |pods| Box::pin(pods.listen()));
        scope.supervise_with("pod cpu shares", pods.clone(), |pods| Box::pin(pods.share_cpu()));
        scope.supervise_with("pod devices", pods.clone(), |pods| Box::pin(pods.follow_devices()));
        scope.supervise_with("pod addresses and times", pods.clone(), |pods| Box::pin(pods.follow_machine()));
        scope.supervise_with("pod sweep", pods.clone(), |pods| Box::pin(pods.sweep()));
        pods
    }

    pub(crate) fn new(scope: &Scope, ctx: ContextRef) -> Arc<Self> {
        Arc::new(Self {
            images: Arc::new(Images::new(ctx.config.settings.parallel_pulls_max)),
            ctx,
            scope: scope.child("pods"),
            workers: Mutex::default(),
            unloaded: Mutex::default(),
            changed: Notify::new(),
            residents_changed: Notify::new(),
            eviction_ordered: Notify::new(),
            resync_due: Notify::new(),
            sweep_due: Notify::new(),
            pauses_new: AtomicBool::new(false),
            knows_static_pods: CancellationToken::new(),
            static_pod_ended: Notify::new(),
            mirrors_changed: Notify::new(),
        })
    }

    /// Finds a pod and its state in the runtime.
    pub fn find(&self, namespace: &str, name: &str) -> Option<(Arc<NodePod>, Arc<super::seen::Seen>)> {
        let workers = self.lock();
        let named = workers.values().filter(|worker| {
            let pod = &worker.handle.updates.borrow().pod;
            pod.namespace() == namespace && pod.name() == name
        });
        // A predecessor of the same name may still be terminating.
        let worker = named.min_by_key(|worker| worker.handle.updates.borrow().is_gone)?;
        let pod = worker.handle.updates.borrow().pod.clone();
        Some((pod, worker.handle.signals.seen()))
    }

    /// All pods with a worker, but for orphans of which only a directory is left.
    pub fn all(&self) -> Vec<(Arc<NodePod>, Arc<super::seen::Seen>)> {
        let workers = self.lock();
        let read = |worker: &WorkerEntry| (worker.handle.updates.borrow().pod.clone(), worker.handle.signals.seen());
        workers.values().map(read).filter(|(pod, _)| !pod.name().is_empty()).collect()
    }

    /// Pods that can be evicted.
    pub(crate) fn evictable(&self) -> Vec<Arc<NodePod>> {
        let workers = self.lock();
        let updates = workers.values().map(|worker| worker.handle.updates.borrow().clone());
        let stays = |update: &PodUpdate| update.takes_room() && update.evicted.is_none();
        updates.filter(stays).map(|update| update.pod).collect()
    }

    /// The pods that a lack of memory may end, each with whether it is already evicted. A pod that was preempted or deleted
    /// is among them, since it keeps its memory through its grace period.
    pub(crate) fn residents(&self) -> Vec<(Arc<NodePod>, bool)> {
        let mut residents = Vec::new();
        for Handle { updates, signals } in self.lock().values().map(|worker| &worker.handle) {
            let update = updates.borrow();
            let is_evicted = update.evicted.as_ref().is_some_and(|eviction| eviction.reason == EVICTED);
            let has_memory = update.takes_room() || is_evicted || !signals.seen().is_quiet();
            if has_memory && !update.pod.is_static && !is_critical(&update.pod) {
                residents.push((update.pod.clone(), is_evicted));
            }
        }
        residents
    }

    /// The pods that are evicted for a hard threshold or a limit, until the API has their end.
    pub(crate) fn evicted_without_grace(&self) -> Vec<Arc<NodePod>> {
        let workers = self.lock();
        let updates = workers.values().map(|worker| worker.handle.updates.borrow().clone());
        let is_urgent = |eviction: &Eviction| eviction.reason == EVICTED && eviction.grace_seconds <= 1;
        updates.filter(|it| it.takes_room() && it.evicted.as_ref().is_some_and(is_urgent)).map(|it| it.pod).collect()
    }

    /// Evicts a pod. Its object is kept with phase Failed. A static pod stays, since nothing would replace it.
    pub fn evict(&self, pod: &NodePod, eviction: Eviction) {
        self.evict_annotated(pod, eviction, Vec::new());
    }

    /// As [`Self::evict`], with `annotations` on the Event.
    pub(crate) fn evict_annotated(&self, pod: &NodePod, eviction: Eviction, annotations: Vec<(&'static str, String)>) {
        if pod.is_static {
            return;
        }
        let event = ObjectEvent::warning(pod.reference(None), eviction.reason, eviction.message.clone());
        self.ctx.recorder.record(ObjectEvent { annotations, ..event });
        if let Some(worker) = self.lock().get(pod.uid()) {
            worker.handle.updates.send_modify(|update| update.evict(eviction));
        }
        self.residents_changed.notify_one();
        self.eviction_ordered.notify_one();
    }

    /// Stops a pod at once that still runs in the grace period of a soft eviction, and returns it.
    pub(crate) fn hurry_eviction(&self) -> Option<Arc<NodePod>> {
        for Handle { updates, signals } in self.lock().values().map(|worker| &worker.handle) {
            if !signals.seen().is_quiet() && updates.send_if_modified(PodUpdate::hurry_eviction) {
                self.eviction_ordered.notify_one();
                return Some(updates.borrow().pod.clone());
            }
        }
        None
    }

    /// Has the containers of ended pods removed. Returns whether there are any.
    pub(crate) fn reclaim_ended(&self) -> bool {
        let mut is_any = false;
        for Handle { updates, signals } in self.lock().values().map(|worker| &worker.handle) {
            let has_containers = !signals.seen().instances.is_empty();
            is_any |= updates.send_if_modified(|update| {
                has_containers && update.pod.is_terminal() && !std::mem::replace(&mut update.is_reclaimed, true)
            });
        }
        is_any
    }

    async fn follow(self: &Arc<Self>) {
        self.ctx.cache.synced().await;
        let mut subscription = self.ctx.cache.subscribe(&[&POD, &CONFIG_MAP, &SECRET]);
        self.end_deleted();
        self.reread_sources();

        // An agent may not list them, and watches those of its pods one by one.
        let has_all_sources = self.ctx.cache.snapshot().kinds().any(|kind| *kind == SECRET);
        let mut sources = ObjectWatches::new(self.scope.clone(), self.ctx.client.clone(), self.ctx.clock.clone());
        let mut reread = tokio::time::interval(REREAD_PERIOD);
        loop {
            let misses_sources = !has_all_sources && sources.watch(&self.sources()).is_err();
            let changes = tokio::select! {
                changes = subscription.next() => changes,
                () = self.resync_due.notified() => {
                    // They go first, since they may be older than a snapshot.
                    let pending = subscription.take();
                    self.apply(pending).await;
                    self.end_deleted();
                    self.without_worker()
                }
                keys = sources.changed() => {
                    keys.iter().for_each(|key| self.source_changed(key));
                    continue;
                }
                () = skiff_runtime::images::cluster::ARRIVED.notified() => {
                    self.retry_images();
                    continue;
                }
                _ = reread.tick(), if misses_sources => {
                    self.reread_sources();
                    continue;
                }
            };
            self.apply(changes).await;
        }
    }

    async fn apply(self: &Arc<Self>, mut changes: Vec<(Key, Change)>) {
        // Pods that are gone make room. Then older pods are admitted first.
        changes.sort_by_key(|(_, change)| (change.after.is_some(), created(change.latest())));
        *self.unloaded.lock() = self.started_without_worker(&changes);
        for (key, change) in &changes {
            match key.resource() {
                "pods" => {
                    quarantine::guard(COMPONENT, || change.after.clone(), pin!(self.pod_changed(key, change))).await;
                }
                _ => self.source_changed(key),
            }
        }
        self.unloaded.lock().clear();
        self.allocate_deferred();
        self.changed.notify_one();
        self.residents_changed.notify_one();
    }

    /// Returns the pods that an earlier process has started, with the resources that they hold.
    fn started_without_worker(&self, changes: &[(Key, Change)]) -> Vec<Arc<NodePod>> {
        let pods =
            changes.iter().filter(|(key, _)| POD.is(key.resource())).filter_map(|(_, change)| change.after.as_ref());
        let own = pods.filter(|pod| pod.node_name() == Some(&self.ctx.config.node_name) && !mirror::is_mirror(pod));
        let unknown = own.filter(|pod| !self.lock().contains_key(pod.meta().uid()));
        // `own_pod` reports one that cannot be parsed.
        let parsed = unknown.filter_map(|pod| NodePod::parse(&pod.bytes()).ok());
        let started = parsed.filter(|pod| pod.start_time().is_some() && !pod.is_terminal());
        started.map(|pod| Arc::new(allocate::held_by_status(&pod))).collect()
    }

    /// The pods of the API that have no worker, as if they were new.
    fn without_worker(&self) -> Vec<(Key, Change)> {
        let snap = self.ctx.cache.snapshot();
        let mut pods = snap.pods_on_node(&self.ctx.config.node_name);
        pods.retain(|pod| !self.lock().contains_key(pod.uid()));
        let objects = pods.iter().map(|pod| pod.object()).filter(|object| !mirror::is_mirror(object));
        objects.map(|object| (object.key().clone(), Change { before: None, after: Some(object.clone()) })).collect()
    }

    /// Keeps the CPU shares of the burstable QoS cgroup equal to its pods' requests.
    async fn share_cpu(&self) {
        let Some(cgroups) = &self.ctx.cgroups else { return };
        let mut given = None;
        loop {
            let shares = cpu_shares(self.burstable_cpu_millis());
            if given != Some(shares) {
                match cgroups.share_with_burstable(shares).await {
                    Ok(()) => given = Some(shares),
                    Err(error) => {
                        tracing::warn!(error = %ErrorChain(&error), "cannot set the CPU shares of burstable pods")
                    }
                }
            }
            let _ = tokio::time::timeout(SHARES_PERIOD, self.changed.notified()).await;
        }
    }

    /// The pods whose requests count.
    pub(crate) fn active(&self) -> Vec<Arc<NodePod>> {
        self.active_among(&self.lock())
    }

    fn active_among(&self, workers: &HashMap<String, WorkerEntry>) -> Vec<Arc<NodePod>> {
        let updates = workers.values().map(|worker| worker.handle.updates.borrow().clone());
        let mut active = Vec::from_iter(updates.filter(PodUpdate::takes_room).map(|update| update.pod));
        active.extend(self.unloaded.lock().iter().filter(|pod| !workers.contains_key(pod.uid())).cloned());
        active
    }

    fn burstable_cpu_millis(&self) -> i64 {
        let pods = self.active();
        let burstable = pods.iter().map(|pod| &**pod).filter(|pod| QosClass::of_pod(pod) == QosClass::Burstable);
        admit::count(&admit::requests_of(&burstable.collect::<Vec<&NodePod>>()), "cpu")
    }

    async fn pod_changed(self: &Arc<Self>, key: &Key, change: &Change) {
        if change.states().any(mirror::is_mirror) {
            self.mirror_changed(key);
        }
        if let Some(object) = change.after.as_ref().filter(|object| !mirror::is_mirror(object))
            && let Some(pod) = self.own_pod(object)
        {
            self.gone(key, Some(pod.uid()));
            self.dispatch(key, pod).await;
            return;
        }
        self.gone(key, None);
    }

    /// Parses a pod that is bound to this node.
    fn own_pod(&self, object: &ObjectRef) -> Option<NodePod> {
        let view = object.view::<skiff_object::view::Pod>();
        if view.spec.node_name != self.ctx.config.node_name {
            return None;
        }
        match NodePod::parse(&object.bytes()) {
            Ok(pod) => Some(pod),
            Err(error) => {
                tracing::error!(pod = %object.key(), %error, "cannot parse a pod: please report this bug");
                None
            }
        }
    }

    async fn dispatch(self: &Arc<Self>, key: &Key, pod: NodePod) {
        let uid = pod.uid().to_owned();
        let wanted = Wanted::by_pod(&pod);
        let desired = Arc::new(pod);
        if self.update(&uid, &desired, &wanted) {
            return;
        }
        let rejected = self.check_admission(&desired).await;
        if let Some(why) = &rejected {
            self.ctx.record_event(&desired, None, true, &why.reason, why.message.clone());
            if desired.is_static {
                tracing::warn!(pod = %desired.display(), why.message, "rejected a static pod");
            }
        }
        let held = Arc::new(allocate::held_by_status(&desired));
        let update = PodUpdate { rejected, ..PodUpdate::of(held) };
        let mut workers = self.lock();
        self.spawn(&mut workers, &uid, key, wanted, desired, update);
        self.allocate(&workers, &uid);
    }

    /// Updates the pod's worker; `false` if it has none.
    fn update(&self, uid: &str, desired: &Arc<NodePod>, wanted: &Wanted) -> bool {
        let mut workers = self.lock();
        let Some(worker) = workers.get_mut(uid) else { return false };
        worker.wanted = wanted.clone();
        worker.desired = desired.clone();
        self.allocate(&workers, uid);
        true
    }

    /// Allocates the pod's resources, if they fit.
    fn allocate(&self, workers: &HashMap<String, WorkerEntry>, uid: &str) {
        let Some(worker) = workers.get(uid) else { return };
        let before = worker.handle.updates.borrow().clone();
        if before.is_restored_as(&worker.desired) {
            worker.handle.updates.send_if_modified(|update| !std::mem::replace(&mut update.is_gone, true));
            return;
        }

        let active = self.active_among(workers);
        let others: Vec<&NodePod> = active.iter().map(AsRef::as_ref).filter(|pod| pod.uid() != uid).collect();
        let is_pinned = self.ctx.cpus.is_some() && (cpus::pins(&before.pod) || cpus::pins(&worker.desired));
        let (pod, pending) =
            allocate::allocate(NodePod::clone(&worker.desired), &before.pod, &others, &self.ctx.allocatable, is_pinned);
        if let Some(pending) = pending.as_ref().filter(|pending| before.pending.as_ref() != Some(pending)) {
            let reason = format!("Resize{}", pending.reason);
            let generation = worker.desired.metadata.generation;
            let message = resize::describe(pending.reason, &worker.desired, generation, Some(&pending.message));
            self.ctx.record_event(&pod, None, true, &reason, message);
        }
        worker.handle.updates.send_modify(|update| {
            update.pod = Arc::new(pod);
            update.pending_since = pending.as_ref().map(|_| before.pending_since.unwrap_or(self.ctx.clock.elapsed()));
            update.pending = pending;
        });
    }

    /// Retries pending resizes: by priority, then those of guaranteed pods, then the oldest.
    fn allocate_deferred(&self) {
        let workers = self.lock();
        let rank = |worker: &WorkerEntry| {
            let since = worker.handle.updates.borrow().pending_since?;
            let pod = &worker.desired;
            Some((Reverse(pod.priority()), QosClass::of_pod(pod) != QosClass::Guaranteed, since))
        };
        let waiting: BTreeSet<_> = workers.iter().filter_map(|(uid, worker)| Some((rank(worker)?, uid))).collect();
        for (_, uid) in waiting {
            self.allocate(&workers, uid);
        }
    }

    fn spawn(
        self: &Arc<Self>,
        workers: &mut HashMap<String, WorkerEntry>,
        uid: &str,
        key: &Key,
        wanted: Wanted,
        desired: Arc<NodePod>,
        update: PodUpdate,
    ) {
        let update = PodUpdate { is_paused: self.pauses_new.load(Ordering::Relaxed), ..update };
        let (mut worker, handle) = Worker::new(self.ctx.clone(), self.images.clone(), &self.scope, update);
        worker.set_manager(Arc::downgrade(self));
        self.scope.supervise_with(
            "pod",
            (worker, self.clone(), key.clone(), uid.to_owned()),
            |(worker, pods, key, uid)| Box::pin(pods.run_worker(worker, key, uid)),
        );
        workers.insert(uid.to_owned(), WorkerEntry { handle, key: key.clone(), wanted, desired, manifest: None });
    }

    /// A pod that has to be skipped only loses its worker. While the API has it, nothing removes its containers or volumes.
    async fn run_worker(&self, worker: &mut Worker, key: &Key, uid: &str) {
        let object = || self.ctx.cache.snapshot().object(key).filter(|pod| pod.meta().uid() == uid).cloned();
        let pod = self.lock().get(uid).map(|worker| worker.desired.clone());
        if let Some(pod) = pod.filter(|_| object().is_some()) {
            Box::pin(gate::until_classified(&self.ctx, &pod)).await;
        }
        let has_finished = quarantine::guard(COMPONENT, object, pin!(worker.run())).await.is_some();
        if self.lock().remove(uid).is_some_and(|worker| worker.desired.is_static) {
            self.static_pod_ended.notify_one();
        }
        // A restore has brought the pod back while it was being removed.
        if has_finished && object().is_some() {
            self.resync_due.notify_one();
        }
    }

    /// Terminates the pods of the API that are called `key`, except the one with `kept_uid`.
    fn gone(&self, key: &Key, kept_uid: Option<&str>) {
        for worker in self.lock().values() {
            if worker.key == *key && !worker.desired.is_static && kept_uid != Some(worker.desired.uid()) {
                worker.handle.updates.send_modify(PodUpdate::mark_gone);
            }
        }
    }

    /// Terminates the pods whose deletion was missed, as after a panic.
    fn end_deleted(&self) {
        let live = self.live_uids();
        for (_, worker) in self.lock().iter().filter(|(uid, worker)| !live.contains(*uid) && !worker.desired.is_static)
        {
            worker.handle.updates.send_modify(PodUpdate::mark_gone);
        }
    }

    /// The ConfigMaps and Secrets of the pods that may still use them.
    fn sources(&self) -> BTreeSet<Key> {
        let mut keys = BTreeSet::new();
        for worker in self.lock().values().filter(|worker| worker.handle.updates.borrow().takes_room()) {
            let namespace = worker.key.namespace();
            let pull_secrets = worker.desired.spec.image_pull_secrets.iter().map(|secret| &secret.name);
            let secrets = worker.wanted.secrets.iter().chain(pull_secrets).filter(|name| !name.is_empty());
            keys.extend(secrets.map(|name| SECRET.key(namespace, name)));
            keys.extend(worker.wanted.config_maps.iter().map(|name| CONFIG_MAP.key(namespace, name)));
        }
        keys
    }

    fn reread_sources(&self) {
        for worker in self.lock().values() {
            if !worker.wanted.secrets.is_empty() || !worker.wanted.config_maps.is_empty() {
                worker.handle.signals.source_changed();
            }
        }
    }

    /// A pod that could not pull an image need not wait out its back-off once the cluster has that image.
    fn retry_images(&self) {
        for (_, worker) in self.lock().iter().filter(|(uid, _)| self.images.has_failed_for(uid)) {
            worker.handle.signals.source_changed();
        }
    }

    /// A pod that waits for a replicated volume need not wait out its back-off once the node has that volume.
    pub(crate) fn retry_claims(&self) {
        let has_claim =
            |pod: &NodePod| pod.spec.volumes.iter().any(|it| skiff_volumes::claims::claim_name(pod, it).is_some());
        for worker in self.lock().values().filter(|worker| has_claim(&worker.desired)) {
            worker.handle.signals.source_changed();
        }
    }

    fn source_changed(&self, key: &Key) {
        let is_config_map = key.resource() == "configmaps";
        for worker in self.lock().values() {
            let names = if is_config_map { &worker.wanted.config_maps } else { &worker.wanted.secrets };
            if worker.key.namespace() == key.namespace() && names.iter().any(|name| name == key.name()) {
                worker.handle.signals.source_changed();
            }
        }
    }

    /// Passes container events to the pod workers.
    async fn listen(&self) {
        loop {
            match events::subscribe(self.ctx.cri.channel()).await {
                Ok(mut stream) => {
                    // Events may have been missed while disconnected.
                    self.wake_all();
                    while let Some(event) = stream.next().await {
                        if let RuntimeEvent::Exited { container_id } = event {
                            self.container_exited(&container_id);
                        }
                    }
                    tracing::debug!("the stream of container events ended");
                }
                Err(error) if error.code() == tonic::Code::Unimplemented => {
                    super::relist::run(&self.ctx.cri, |id| self.container_exited(id)).await
                }
                Err(error) => tracing::debug!(%error, "cannot subscribe to container events"),
            }
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }

    fn container_exited(&self, container_id: &str) {
        let workers = self.lock();
        match workers.values().find(|worker| worker.handle.signals.knows(container_id)) {
            Some(worker) => worker.handle.signals.container_ended(container_id),
            None => {
                for worker in workers.values().filter(|worker| worker.handle.signals.may_own(container_id)) {
                    worker.handle.signals.container_ended(container_id);
                }
            }
        }
    }

    /// Workers report the health of their devices, and stop containers whose devices have gone.
    async fn follow_devices(&self) {
        let mut devices = self.ctx.devices.subscribe();
        let mut drivers = self.ctx.dra_drivers.subscribe();
        loop {
            tokio::select! {
                _ = devices.changed() => (),
                _ = drivers.changed() => (),
            }
            let workers = self.lock();
            let signals = workers.values().map(|worker| &worker.handle.signals);
            let has_devices = |signals: &&Arc<Signals>| signals.seen().running().any(|one| !one.devices.is_empty());
            signals.filter(has_devices).for_each(|signals| signals.wake.notify_one());
        }
    }

    /// A pod's status has the node's addresses, and its tokens and back-offs end by the wall clock.
    async fn follow_machine(&self) {
        let mut addresses = self.ctx.config.node_ips.clone();
        loop {
            tokio::select! {
                Ok(()) = addresses.changed() => (),
                () = self.ctx.clock.set() => (),
            }
            self.wake_all();
        }
    }

    fn wake_all(&self) {
        self.lock().values().for_each(|worker| worker.handle.signals.wake.notify_one());
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, HashMap<String, WorkerEntry>> {
        self.workers.lock()
    }
}

fn created(object: Option<&ObjectRef>) -> Timestamp {
    object.and_then(|object| object.meta().creation_timestamp).unwrap_or(Timestamp::UNIX_EPOCH)
}
