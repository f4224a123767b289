//! Feeds the queue from the API and executes scheduling decisions.
//!
//! Node selection is sequential and fast. Bindings wait for the store, so they run concurrently while their pods are
//! assumed.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use super::cluster::Cluster;
use super::cycle::{Decision, Diagnosis, schedule};
use super::devices::allocation::Reservation;
use super::devices::write::Writer;
use super::framework::ClusterEvent;
use super::info::{PodInfo, PodRef};
use super::metrics;
use super::prebind::{Binding, Placed, Progress, WaitingPods};
use super::preempt::{self, Preemption};
use super::queue::Queue;
use skiff_base::rand::RandRef;
use skiff_base::service::Scope;
use skiff_client::volumes::{SELECTED_NODE, Volume};
use skiff_client::{Cache, Change, Client, DeleteOptions, EventRecorder, ObjectEvent, ObjectView, quarantine};
use skiff_object::kind::{
    CSI_DRIVER, CSI_NODE, CSI_STORAGE_CAPACITY, DEVICE_CLASS, DEVICE_TAINT_RULE, NODE, PERSISTENT_VOLUME,
    PERSISTENT_VOLUME_CLAIM, POD, RESOURCE_CLAIM, RESOURCE_SLICE, STORAGE_CLASS, VOLUME_ATTACHMENT,
};
use skiff_object::tree::json;
use skiff_object::view::{Node, Pod, Reference};
use skiff_object::{Key, Kind, PatchKind, Reason, Status, Tree, TreePath};

/// Maximum pods scheduled before new changes are processed.
const BATCH_PODS_MAX: usize = 64;
const BINDINGS_MAX: usize = 512;
const COMPONENT: &str = "scheduler";

/// Starts scheduling in a task of `scope`. `client` acts as `system:kube-scheduler`.
pub fn start(scope: &Scope, cache: &Arc<Cache>, client: &Client, recorder: &EventRecorder, rand: &RandRef) {
    let context = Arc::new(Context {
        cache: cache.clone(),
        client: client.clone(),
        recorder: recorder.reporting_as(super::NAME),
        rand: rand.clone(),
    });
    scope.supervise("scheduler", move || {
        let context = context.clone();
        async move { run(context).await }
    });
}

struct Context {
    cache: Arc<Cache>,
    client: Client,
    recorder: EventRecorder,
    rand: RandRef,
}

/// The result of an asynchronous operation.
enum Done {
    Bound(PodRef),
    /// The pod has to be tried again, if it still exists.
    NotBound(PodRef),
    /// The bindings and reservations of its claims are written and in the cache, unless there is an error.
    Reserved(Placed, Vec<Binding>, Vec<Reservation>, Result<(), Status>),
    /// A scheduling failure was reported, and the deallocation of this ResourceClaim has ended.
    Reported(Option<Key>),
}

const FOLLOWED: &[&Kind] = &[
    &NODE,
    &POD,
    &PERSISTENT_VOLUME_CLAIM,
    &PERSISTENT_VOLUME,
    &STORAGE_CLASS,
    &CSI_DRIVER,
    &CSI_NODE,
    &CSI_STORAGE_CAPACITY,
    &VOLUME_ATTACHMENT,
];
const OF_DEVICES: &[&Kind] = &[&RESOURCE_CLAIM, &RESOURCE_SLICE, &DEVICE_CLASS, &DEVICE_TAINT_RULE];

async fn run(context: Arc<Context>) -> Result<(), Infallible> {
    context.cache.synced().await;
    let mut changes = context.cache.subscribe(&[FOLLOWED, OF_DEVICES].concat());
    let mut state = State {
        cluster: Cluster::new(context.cache.snapshot()),
        queue: Queue::default(),
        start: 0,
        waiting: WaitingPods::default(),
        to_review: Vec::new(),
    };
    let mut in_flight: FuturesUnordered<BoxFuture<'_, Done>> = FuturesUnordered::new();
    loop {
        let updates = changes.take();
        if !updates.is_empty() {
            state.handle_changes(&context, updates).await;
        }
        in_flight.extend(state.review_waiting(&context));
        for _ in 0..BATCH_PODS_MAX {
            if in_flight.len() >= BINDINGS_MAX {
                break;
            }
            let Some(pod) = state.queue.pop(context.cache.elapsed()) else { break };
            match quarantine::enter(COMPONENT, pod.pod.object()) {
                Some(_working) => in_flight.push(state.try_pod(&context, pod)),
                None => state.queue.remove(pod.pod.key()),
            }
        }
        let may_try = state.queue.has_active() && in_flight.len() < BINDINGS_MAX;
        let timers = state.queue.next_timer().into_iter().chain(state.waiting.next_timeout().map(|(at, _)| at));
        let timer = timers.min().map(|at| at.saturating_sub(context.cache.elapsed()));
        let pause = if may_try { Some(Duration::ZERO) } else { timer };
        tokio::select! {
            Some(done) = in_flight.next() => state.finish(&context, done),
            updates = changes.next() => state.handle_changes(&context, updates).await,
            () = tokio::time::sleep(pause.unwrap_or(Duration::MAX)), if pause.is_some() => (),
        }
    }
}

struct State {
    cluster: Cluster,
    queue: Queue,
    /// The node index at which the next search starts.
    start: usize,
    waiting: WaitingPods,
    /// Pods that may be waiting, and whose claims or node have changed.
    to_review: Vec<Key>,
}

impl State {
    async fn handle_changes(&mut self, context: &Context, updates: Vec<(Key, Change)>) {
        self.cluster.snap = context.cache.snapshot();
        let now = context.cache.elapsed();
        let mut has_volumes = false;
        let mut has_devices = false;
        for (key, change) in updates {
            tokio::task::consume_budget().await;
            match key.resource() {
                "nodes" => self.handle_node(&key, &change, now),
                "pods" => self.handle_pod(&key, &change, now),
                resource if OF_DEVICES.iter().any(|kind| kind.is(resource)) => {
                    has_devices = true;
                    self.review_pods_of(&key);
                }
                _ => {
                    has_volumes = true;
                    self.handle_storage(&key, &change);
                }
            }
        }
        if has_volumes {
            self.queue.on_event(ClusterEvent::Volumes, now);
        }
        if has_devices {
            self.queue.on_event(ClusterEvent::Devices, now);
        }
    }

    fn handle_storage(&mut self, key: &Key, change: &Change) {
        self.review_pods_of(key);
        for volume in change.states().filter_map(Volume::new) {
            if let Some(claim) = &volume.spec.claim_ref {
                self.review_pods_of(&PERSISTENT_VOLUME_CLAIM.key(&claim.namespace, &claim.name));
            }
        }
    }

    /// Does nothing unless the key is that of a claim of either kind.
    fn review_pods_of(&mut self, key: &Key) {
        let snap = &self.cluster.snap;
        let pods = match key.resource() {
            _ if self.waiting.is_empty() => return,
            resource if PERSISTENT_VOLUME_CLAIM.is(resource) => snap.pods_with_claim(key.namespace(), key.name()),
            resource if RESOURCE_CLAIM.is(resource) => snap.pods_with_resource_claim(key.namespace(), key.name()),
            _ => return,
        };
        self.to_review.extend(pods.iter().map(|pod| pod.key().clone()));
    }

    /// Binds the waiting pods whose claims are bound, and requeues those whose claims will not be.
    fn review_waiting<'c>(&mut self, context: &'c Context) -> Vec<BoxFuture<'c, Done>> {
        let now = context.cache.elapsed();
        let overdue = self.waiting.next_timeout().filter(|(at, _)| *at <= now).map(|(_, pod)| pod.clone());

        let mut bindings = Vec::new();
        for key in std::mem::take(&mut self.to_review).into_iter().chain(overdue) {
            let Some(placed) = self.waiting.take(&key) else { continue };
            // The pod was deleted meanwhile.
            if !self.cluster.is_placed(placed.pod.uid()) {
                continue;
            }
            match placed.progress(&self.cluster, now) {
                Progress::Waiting => self.waiting.add(placed),
                Progress::Bound => bindings.push(self.bind(context, placed)),
                Progress::Failed(why) => self.give_up(context, &placed, &why),
            }
        }
        bindings
    }

    fn bind<'c>(&self, context: &'c Context, Placed { pod, node, started, .. }: Placed) -> BoxFuture<'c, Done> {
        let first_attempt = self.queue.first_attempt(pod.pod.key()).unwrap_or(started);
        Box::pin(context.bind(pod, node, started, first_attempt))
    }

    /// Frees the place of a pod whose claims were not bound.
    fn give_up(&mut self, context: &Context, Placed { pod, claims, .. }: &Placed, why: &str) {
        let message = match claims.iter().any(|claim| RESOURCE_CLAIM.is(claim.resource())) {
            true => format!("waiting for the pod's claims: {why}"),
            false => format!("running PreBind plugin \"VolumeBinding\": binding volumes: {why}"),
        };
        context.record_event(ObjectEvent::warning(reference(pod), "FailedScheduling", message), "Scheduling");
        self.finish(context, Done::NotBound(pod.clone()));
        self.queue.on_event(ClusterEvent::PodGone, context.cache.elapsed());
    }

    fn handle_node(&mut self, key: &Key, change: &Change, now: Duration) {
        self.cluster.update_node(key.name(), change.after.as_ref());
        let read = |object: &Option<_>| object.as_ref().and_then(ObjectView::<Node>::new);
        match (read(&change.before), read(&change.after)) {
            (None, Some(_)) => self.queue.on_event(ClusterEvent::NodeAppeared, now),
            (Some(before), Some(after)) => {
                if before.meta().labels != after.meta().labels {
                    self.queue.on_event(ClusterEvent::NodeLabels, now);
                }
                if before.spec.taints != after.spec.taints || before.spec.unschedulable != after.spec.unschedulable {
                    self.queue.on_event(ClusterEvent::NodeTaints, now);
                }
                if before.status.allocatable != after.status.allocatable {
                    self.queue.on_event(ClusterEvent::NodeAllocatable, now);
                }
            }
            (_, None) => self.to_review.extend(self.waiting.on_node(key.name())),
        }
    }

    fn handle_pod(&mut self, key: &Key, change: &Change, now: Duration) {
        self.cluster.update_pod(change.before.as_ref(), change.after.as_ref());
        let read = |object: &Option<_>| object.as_ref().and_then(ObjectView::<Pod>::new);
        let (before, after) = (read(&change.before), read(&change.after));
        let is_on_node =
            |pod: &Option<ObjectView<Pod>>| pod.as_ref().is_some_and(|pod| pod.is_scheduled() && !pod.is_terminal());
        match (is_on_node(&before), is_on_node(&after)) {
            (false, true) => self.queue.on_event(ClusterEvent::PodPlaced, now),
            (true, false) => self.queue.on_event(ClusterEvent::PodGone, now),
            _ => (),
        }
        let Some(pod) = after.filter(|pod| !pod.is_scheduled() && pod.is_active() && is_ours(pod)) else {
            if let Some(placed) = self.waiting.take(key) {
                self.unassume(&placed.pod);
                self.queue.on_event(ClusterEvent::PodGone, now);
            }
            return self.queue.remove(key);
        };
        if self.cluster.is_placed(pod.uid()) {
            return; // its binding is in flight
        }
        let changed = before.is_some_and(|before| {
            before.meta().generation != pod.meta().generation
                || before.meta().labels != pod.meta().labels
                || before.status.resource_claim_statuses != pod.status.resource_claim_statuses
        });
        // Only pods that wait can be skipped. Those on nodes take room, whatever they have crashed.
        let Some(_working) = quarantine::enter(COMPONENT, pod.object()) else { return self.queue.remove(key) };
        let info = PodInfo::new(pod);
        if !info.pod.status.nominated_node_name.is_empty() {
            self.cluster.nominate(info.clone(), &info.pod.status.nominated_node_name);
        }
        self.queue.set(info, changed, now);
    }

    fn try_pod<'c>(&mut self, context: &'c Context, pod: PodRef) -> BoxFuture<'c, Done> {
        let started = context.cache.elapsed();
        let decision = schedule(&self.cluster, &pod, self.start, context.rand.next_u64());
        let took = context.cache.elapsed() - started;
        metrics::ALGORITHM_SECONDS.with(&[]).observe(took);
        match decision {
            Decision::Place { node, bindings, reservations, next_start } => {
                self.start = next_start;
                self.cluster.denominate(pod.uid());
                self.cluster.assume(pod.clone(), &node);

                let volumes = bindings.iter().map(|binding| binding.claim().key());
                let claims = volumes.chain(reservations.iter().map(|it| &it.key)).cloned().collect();
                let placed = Placed { pod, node, started, claims };
                if placed.claims.is_empty() && placed.pod.pod.status.extended_resource_claim_status.is_none() {
                    return self.bind(context, placed);
                }

                self.cluster.assumed_volumes.assume(&bindings, &placed.node);
                self.cluster.assumed_claims.assume(&reservations);
                Box::pin(async move {
                    let mut result = context.devices().reserve(&placed.pod.pod, &reservations).await;
                    if result.is_ok() {
                        result = context.reserve(&bindings, &placed.node).await;
                    }
                    Done::Reserved(placed, bindings, reservations, result)
                })
            }
            Decision::Refused(diagnosis) => {
                metrics::attempt("unschedulable", took);
                self.queue.park(pod.pod.key(), diagnosis.plugins(), context.cache.elapsed());
                let preemption = preempt::find(&self.cluster, &pod, &diagnosis);
                if let Ok(found) = &preemption {
                    self.cluster.nominate(pod.clone(), &found.node);
                }
                if let Some(claim) = &diagnosis.to_deallocate {
                    self.cluster.assumed_claims.begin_deallocation(claim.key());
                }
                Box::pin(context.refuse(pod, diagnosis, preemption))
            }
        }
    }

    fn finish(&mut self, context: &Context, done: Done) {
        match done {
            Done::Bound(pod) => self.queue.remove(pod.pod.key()),
            Done::NotBound(pod) => {
                if self.unassume(&pod) {
                    self.queue.retry(pod.pod.key(), context.cache.elapsed());
                }
            }
            Done::Reserved(placed, bindings, reservations, result) => {
                self.cluster.snap = context.cache.snapshot();
                self.cluster.assumed_volumes.forget(&bindings);
                self.cluster.assumed_claims.forget(&reservations);
                if reservations.iter().any(|reservation| reservation.allocation.is_some()) {
                    self.queue.on_event(ClusterEvent::Devices, context.cache.elapsed());
                }

                // Other pods may have relied on these bindings.
                placed.claims.iter().for_each(|claim| self.review_pods_of(claim));
                self.to_review.push(placed.pod.pod.key().clone());
                match result {
                    Ok(()) if self.cluster.is_placed(placed.pod.uid()) => self.waiting.add(placed),
                    Ok(()) => (),
                    Err(status) => self.give_up(context, &placed, &status.message),
                }
            }
            Done::Reported(None) => (),
            Done::Reported(Some(claim)) => {
                self.cluster.snap = context.cache.snapshot();
                self.cluster.assumed_claims.end_deallocation(&claim);
                self.queue.on_event(ClusterEvent::Devices, context.cache.elapsed());
            }
        }
    }

    /// Takes the pod off the node on which it was assumed. Returns `false` if it is bound after all.
    fn unassume(&mut self, pod: &PodRef) -> bool {
        let seen = self.cluster.snap.get::<Pod>(pod.pod.key());
        let is_bound = seen.is_some_and(|seen| seen.uid() == pod.uid() && seen.is_scheduled());
        if !is_bound {
            self.cluster.forget(pod.uid());
        }
        !is_bound
    }
}

fn is_ours(pod: &Pod) -> bool {
    matches!(pod.spec.scheduler_name.as_str(), "" | super::NAME)
}

impl Context {
    fn devices(&self) -> Writer<'_> {
        Writer { client: &self.client, cache: &self.cache, rand: &*self.rand }
    }

    async fn bind(&self, pod: PodRef, node: String, started: Duration, first_attempt: Duration) -> Done {
        let (namespace, name) = (pod.pod.namespace(), pod.pod.name());
        let binding = json!({
            "apiVersion": "v1", "kind": "Binding",
            "metadata": {"namespace": namespace, "name": name, "uid": pod.uid()},
            "target": {"kind": "Node", "name": node},
        });
        let bound = self.client.post(&POD, pod.pod.key(), "binding", binding).await;
        let now = self.cache.elapsed();
        metrics::attempt(if bound.is_ok() { "scheduled" } else { "error" }, now - started);
        match bound {
            Ok(_) => {
                metrics::POD_SECONDS.with(&[]).observe(now - first_attempt);
                let message = format!("Successfully assigned {namespace}/{name} to {node}");
                self.record_event(ObjectEvent::normal(reference(&pod), "Scheduled", message), "Binding");
                Done::Bound(pod)
            }
            Err(status) => {
                if !matches!(status.reason, Reason::NotFound | Reason::Conflict) {
                    tracing::info!(pod = %pod.pod.key(), node, %status, "cannot bind");
                }
                Done::NotBound(pod)
            }
        }
    }

    /// Begins the bindings, and waits until the cache has them. Each write fails if its object has changed.
    async fn reserve(&self, bindings: &[Binding], node: &str) -> Result<(), Status> {
        for binding in bindings {
            let (kind, object) = match binding {
                Binding::Take(claim, volume) => (&PERSISTENT_VOLUME, volume.given_to(claim)),
                Binding::Provision(claim) => {
                    let mut object = claim.object().tree();
                    object["metadata"]["annotations"][SELECTED_NODE] = node.into();
                    (&PERSISTENT_VOLUME_CLAIM, object)
                }
                Binding::Wait(_) => continue,
            };
            let written = self.client.update(kind, object).await?;
            self.cache.reached(&kind.resource(), written.revision()).await;
        }
        Ok(())
    }

    /// Reports the pod as unschedulable and preempts any victims.
    async fn refuse(&self, pod: PodRef, diagnosis: Diagnosis, preemption: Result<Preemption, String>) -> Done {
        let why = preemption.as_ref().err().map(String::as_str);
        let message = diagnosis.message(why);
        self.record_event(ObjectEvent::warning(reference(&pod), "FailedScheduling", message.as_str()), "Scheduling");
        let node = preemption.as_ref().ok().map(|found| found.node.as_str());
        if let Err(status) = self.set_unschedulable(&pod, &message, node).await {
            tracing::debug!(pod = %pod.pod.key(), %status, "cannot update the status of an unschedulable pod");
        }
        if let Ok(Preemption { node, victims }) = &preemption {
            for victim in victims.iter().filter(|victim| !victim.pod.is_deleting()) {
                if let Err(status) = self.preempt_victim(victim, &pod, node).await {
                    tracing::info!(victim = %victim.pod.key(), %status, "cannot preempt");
                }
            }
        }
        if let Some(claim) = &diagnosis.to_deallocate
            && let Err(status) = self.devices().deallocate(&pod.pod, claim).await
        {
            tracing::info!(claim = %claim.key(), %status, "cannot deallocate a ResourceClaim");
        }
        Done::Reported(diagnosis.to_deallocate.map(|claim| claim.key().clone()))
    }

    async fn set_unschedulable(&self, pod: &PodRef, message: &str, node: Option<&str>) -> Result<(), Status> {
        let old = pod.pod.condition("PodScheduled");
        let mut condition = json!({
            "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message,
            "lastProbeTime": Tree::Null,
        });
        if pod.pod.meta().generation > 0 {
            condition.set("observedGeneration", pod.pod.meta().generation);
        }
        if old.is_none_or(|old| old.status != "False") {
            condition.set("lastTransitionTime", self.cache.now());
        }
        let nominated = &pod.pod.status.nominated_node_name;
        let is_same =
            old.is_some_and(|old| old.status == "False" && old.reason == "Unschedulable" && old.message == message);
        if is_same && node.is_none_or(|node| node == nominated) {
            return Ok(());
        }
        let mut body = json!({"metadata": {"uid": pod.uid()}, "status": {"conditions": [condition]}});
        if let Some(node) = node {
            body.set("status.nominatedNodeName", node);
        }
        self.client.patch(&POD, pod.pod.key(), "status", PatchKind::Strategic, &body).await.map(drop)
    }

    async fn preempt_victim(&self, victim: &PodRef, pod: &PodRef, node: &str) -> Result<(), Status> {
        let mut condition = json!({
            "type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler",
            "message": format!("{}: preempting to accommodate a higher priority pod", super::NAME),
            "lastProbeTime": Tree::Null, "lastTransitionTime": self.cache.now(),
        });
        if victim.pod.meta().generation > 0 {
            condition.set("observedGeneration", victim.pod.meta().generation);
        }
        let kinds = victim.pod.status.conditions.iter().map(|known| known.kind.as_str());
        let order: Vec<Tree> = kinds
            .filter(|kind| *kind != "DisruptionTarget")
            .chain(["DisruptionTarget"])
            .map(|kind| json!({"type": kind}))
            .collect();
        let body = json!({
            "metadata": {"uid": victim.uid()},
            "status": {"$setElementOrder/conditions": order, "conditions": [condition]},
        });
        self.client.patch(&POD, victim.pod.key(), "status", PatchKind::Strategic, &body).await?;
        self.client.delete(&POD, victim.pod.key(), &DeleteOptions::of_uid(victim.uid())).await?;
        let message = format!("Preempted by pod {} on node {node}", pod.uid());
        let note = ObjectEvent {
            related: Some(reference(pod)),
            ..ObjectEvent::normal(reference(victim), "Preempted", message)
        };
        self.record_event(note, "Preempting");
        Ok(())
    }

    fn record_event(&self, note: ObjectEvent, action: &'static str) {
        self.recorder.record(ObjectEvent { action: Some(action), ..note });
    }
}

fn reference(pod: &PodRef) -> Reference {
    Reference::to(&POD, pod.pod.object())
}
