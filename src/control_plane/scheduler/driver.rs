//! Feeds the queue from the API and executes scheduling decisions.
//!
//! Node selection is sequential and fast. Bindings wait for the store, so they run concurrently while their pods are
//! assumed. While a cycle waits for an extender, changes wait too: the cluster stays as the cycle saw it, and no event
//! that could help its pod is missed.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::api::{Context, Done};
use super::cluster::Cluster;
use super::config::{Config, Profile};
use super::cycle::{self, Decision, Diagnosis};
use super::extender::{ExtenderError, Extenders};
use super::framework::ClusterEvent;
use super::info::{PodInfo, PodRef};
use super::metrics;
use super::prebind::{Binding, Placed, Progress, WaitingPods};
use super::preempt::{self, NoPreemption, Nomination, Preemption};
use super::queue::Queue;
use skiff_base::rand::RandRef;
use skiff_base::service::Scope;
use skiff_client::volumes::Volume;
use skiff_client::{Cache, Change, Client, EventRecorder, ObjectView, quarantine};
use skiff_object::kind::{
    CSI_DRIVER, CSI_NODE, CSI_STORAGE_CAPACITY, DEVICE_CLASS, DEVICE_TAINT_RULE, NAMESPACE, NODE, PERSISTENT_VOLUME,
    PERSISTENT_VOLUME_CLAIM, POD, RESOURCE_CLAIM, RESOURCE_SLICE, SERVICE, STORAGE_CLASS, VOLUME_ATTACHMENT,
};
use skiff_object::view::Pod;
use skiff_object::{Key, Kind};
use skiff_volume_api::backups::{HELD, VOLUME_MOVE};
use skiff_volume_api::replicated::REPLICATED_VOLUME;

/// Maximum pods scheduled before new changes are processed.
const BATCH_PODS_MAX: usize = 64;
const BINDINGS_MAX: usize = 512;
const COMPONENT: &str = "scheduler";

/// Starts scheduling in a task of `scope`. `client` acts as `system:kube-scheduler`.
pub fn start(
    scope: &Scope,
    config: &Arc<Config>,
    cache: &Arc<Cache>,
    client: &Client,
    recorder: &EventRecorder,
    rand: &RandRef,
) {
    let context = Arc::new(Context {
        cache: cache.clone(),
        client: client.clone(),
        config: config.clone(),
        extenders: Extenders::new(&config.extenders, scope),
        recorders: config.profiles.iter().map(|profile| recorder.reporting_as(&profile.name)).collect(),
        rand: rand.clone(),
    });
    scope.supervise("scheduler", move || run(context.clone()));
}

const FOLLOWED: &[&Kind] = &[
    &NODE,
    &POD,
    &NAMESPACE,
    &SERVICE,
    &PERSISTENT_VOLUME_CLAIM,
    &PERSISTENT_VOLUME,
    &STORAGE_CLASS,
    &CSI_DRIVER,
    &CSI_NODE,
    &CSI_STORAGE_CAPACITY,
    &VOLUME_ATTACHMENT,
    &REPLICATED_VOLUME,
    &VOLUME_MOVE,
];
const OF_DEVICES: &[&Kind] = &[&RESOURCE_CLAIM, &RESOURCE_SLICE, &DEVICE_CLASS, &DEVICE_TAINT_RULE];

type InFlight<'c> = FuturesUnordered<BoxFuture<'c, Done>>;

async fn run(context: Arc<Context>) -> Result<(), !> {
    context.cache.synced().await;
    let mut changes = context.cache.subscribe(&[FOLLOWED, OF_DEVICES].concat());
    let mut state = State {
        cluster: Cluster::new(context.cache.snapshot()),
        queue: Queue::new(context.config.backoff),
        cursor: 0,
        waiting: WaitingPods::default(),
        to_review: Vec::new(),
    };
    let mut in_flight = InFlight::new();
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
            let Some(profile) = context.profile_of(&pod.pod) else { continue };
            if context.extenders.are_interested_in(&pod) {
                let (next, finished) = drive(state.try_extended(&context, profile, pod), &mut in_flight).await;
                in_flight.extend(next);
                in_flight.extend(finished.into_iter().filter_map(|done| state.finish(&context, done)));
                break;
            }
            match quarantine::enter(COMPONENT, pod.pod.object()) {
                Some(_working) => in_flight.push(state.try_pod(&context, profile, pod)),
                None => state.queue.remove(pod.pod.key()),
            }
        }

        let may_try = state.queue.has_active() && in_flight.len() < BINDINGS_MAX;
        // Timers of the queue are of no use while no binding can start.
        let requeue = state.queue.next_timer().filter(|_| in_flight.len() < BINDINGS_MAX);
        let timer = requeue.into_iter().chain(state.waiting.next_timeout().map(|(at, _)| at)).min();
        let pause = timer.map(|at| at.saturating_sub(context.cache.elapsed()));
        tokio::select! {
            biased;
            Some(done) = in_flight.next() => in_flight.extend(state.finish(&context, done)),
            () = tokio::task::yield_now(), if may_try || !state.to_review.is_empty() => (),
            updates = changes.next() => state.handle_changes(&context, updates).await,
            () = tokio::time::sleep(pause.unwrap_or(Duration::MAX)), if pause.is_some() => (),
        }
        while let Some(Some(done)) = in_flight.next().now_or_never() {
            in_flight.extend(state.finish(&context, done));
        }
    }
}

/// Waits for `work` while the operations in flight go on. Also returns the results of those that have ended.
async fn drive<T>(work: impl Future<Output = T>, in_flight: &mut InFlight<'_>) -> (T, Vec<Done>) {
    let mut work = std::pin::pin!(work);
    let mut finished = Vec::new();
    loop {
        tokio::select! {
            result = &mut work => return (result, finished),
            Some(done) = in_flight.next() => finished.push(done),
        }
    }
}

struct State {
    cluster: Cluster,
    queue: Queue,
    /// Where the next search for nodes starts.
    cursor: usize,
    waiting: WaitingPods,
    /// Pods that may be waiting, and whose claims or node have changed.
    to_review: Vec<Key>,
}

/// The outcome of a cycle.
struct Attempt {
    pod: PodRef,
    started: Duration,
    decision: Decision,
    preemption: Option<Result<Preemption, NoPreemption>>,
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
                "pods" => self.handle_pod(context, &key, &change, now),
                "services" => {
                    let events = self.cluster.update_service(change.before.as_ref(), change.after.as_ref());
                    self.requeue(events, now);
                }
                "namespaces" => {
                    let events = self.cluster.update_namespace();
                    self.requeue(events, now);
                }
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

    fn requeue(&mut self, events: Vec<ClusterEvent>, now: Duration) {
        events.into_iter().for_each(|event| self.queue.on_event(event, now));
    }

    fn handle_storage(&mut self, key: &Key, change: &Change) {
        self.review_pods_of(key);
        for volume in change.states().filter_map(Volume::new) {
            if let Some(claim) = &volume.spec.claim_ref {
                self.review_pods_of(&PERSISTENT_VOLUME_CLAIM.key(&claim.namespace, &claim.name));
            }
        }

        // An application is down while its volume is held. A backoff would add to that.
        let was_held = change.before.as_ref().is_some_and(|volume| volume.meta().annotation(HELD).is_some());
        let released = change.after.as_ref().filter(|volume| was_held && volume.meta().annotation(HELD).is_none());
        if let Some(volume) = released.and_then(Volume::new)
            && let Some(claim) = &volume.spec.claim_ref
        {
            for pod in self.cluster.snap.pods_with_claim(&claim.namespace, &claim.name) {
                self.queue.retry_now(pod.key());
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
                Progress::Bound if placed.has_later_claims => _ = self.retry(&placed.pod, now),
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
        context.warn(pod, &message);
        self.retry(pod, context.cache.elapsed());
    }

    /// Frees the place of a pod that was not bound, and requeues it. Returns `false` if it is bound after all.
    fn retry(&mut self, pod: &PodRef, now: Duration) -> bool {
        let is_unbound = self.unassume(pod);
        if is_unbound {
            self.queue.retry(pod.pod.key(), now);
            self.queue.on_event(ClusterEvent::PodGone, now);
        }
        is_unbound
    }

    fn handle_node(&mut self, key: &Key, change: &Change, now: Duration) {
        let events = self.cluster.update_node(key.name(), change.after.as_ref());
        self.requeue(events, now);
        if change.after.is_none() {
            self.to_review.extend(self.waiting.on_node(key.name()));
        }
    }

    fn handle_pod(&mut self, context: &Context, key: &Key, change: &Change, now: Duration) {
        let events = self.cluster.update_pod(change.before.as_ref(), change.after.as_ref());
        self.requeue(events, now);

        let read = |object: &Option<_>| object.as_ref().and_then(ObjectView::<Pod>::new);
        let (before, after) = (read(&change.before), read(&change.after));
        let Some(pod) = after.filter(|pod| !pod.is_scheduled() && pod.is_active() && context.profile_of(pod).is_some())
        else {
            if let Some(placed) = self.waiting.take(key) {
                self.unassume(&placed.pod);
                self.queue.on_event(ClusterEvent::PodGone, now);
            }
            return self.queue.remove(key);
        };
        if self.cluster.is_placed(pod.uid()) {
            return; // its binding is in flight
        }
        let was_nominated = before.as_ref().is_some_and(|before| !before.status.nominated_node_name.is_empty());
        let changed = before.is_some_and(|before| {
            before.meta().generation != pod.meta().generation
                || before.meta().labels != pod.meta().labels
                || before.meta().annotations != pod.meta().annotations
                || before.status.resource_claim_statuses != pod.status.resource_claim_statuses
        });
        // Only pods that wait can be skipped. Those on nodes take room, whatever they have crashed.
        let Some(_working) = quarantine::enter(COMPONENT, pod.object()) else { return self.queue.remove(key) };
        let info = PodInfo::new(pod);
        let frees_room = match info.pod.status.nominated_node_name.as_str() {
            "" => was_nominated && self.cluster.denominate(info.uid()).is_some(),
            node => self.cluster.nominate(info.clone(), node),
        };
        if frees_room {
            self.queue.on_event(ClusterEvent::PodGone, now);
        }
        self.queue.set(info, changed, now);
    }

    fn try_pod<'c>(&mut self, context: &'c Context, profile: &Profile, pod: PodRef) -> BoxFuture<'c, Done> {
        let started = context.cache.elapsed();
        let decision = cycle::schedule(&self.cluster, profile, &pod, &mut self.cursor, context.rand.next_u64());
        let preemption = self.candidates(profile, &pod, &decision).map(|found| found.and_then(preempt::cheapest));
        self.execute(context, profile, Attempt { pod, started, decision, preemption })
    }

    /// As [`State::try_pod`], with calls to extenders between the steps. `None` if the pod is in quarantine.
    async fn try_extended<'c>(
        &mut self,
        context: &'c Context,
        profile: &Profile,
        pod: PodRef,
    ) -> Option<BoxFuture<'c, Done>> {
        let started = context.cache.elapsed();
        match self.ask_extenders(context, profile, &pod, started).await {
            Ok(Some(attempt)) => Some(self.execute(context, profile, attempt)),
            Ok(None) => {
                self.queue.remove(pod.pod.key());
                None
            }
            Err(why) => {
                let now = context.cache.elapsed();
                metrics::attempt(&profile.name, "error", now - started);
                self.queue.retry(pod.pod.key(), now);
                Some(Box::pin(context.report_error(pod, why.to_string())))
            }
        }
    }

    async fn ask_extenders(
        &mut self,
        context: &Context,
        profile: &Profile,
        pod: &PodRef,
        started: Duration,
    ) -> Result<Option<Attempt>, ExtenderError> {
        let enter = || quarantine::enter(COMPONENT, pod.pod.object());
        let Some(found) = enter().map(|_working| cycle::filter(&self.cluster, profile, pod, &mut self.cursor)) else {
            return Ok(None);
        };
        let nodes = found.nodes.iter().filter_map(|(id, _)| Some((*id, self.cluster.at(*id).node.clone()?))).collect();
        let feasible = context.extenders.review(pod, nodes).await?;

        let Some((decision, candidates)) = enter().map(|_working| {
            let decision = cycle::select(&self.cluster, profile, pod, feasible, context.rand.next_u64());
            let candidates = self.candidates(profile, pod, &decision);
            (decision, candidates)
        }) else {
            return Ok(None);
        };
        let preemption = match candidates {
            Some(Ok(candidates)) => {
                let residents = |it: &Preemption| Some((it.node.clone(), self.cluster.node(&it.node)?.pods.clone()));
                let residents = candidates.iter().filter_map(residents).collect();
                let reviewed = context.extenders.preempt(pod, candidates, residents).await;
                Some(reviewed.map_err(NoPreemption::from).and_then(preempt::cheapest))
            }
            Some(Err(why)) => Some(Err(why)),
            None => None,
        };
        Ok(Some(Attempt { pod: pod.clone(), started, decision, preemption }))
    }

    /// `None` if the pod has a node, or the profile does not preempt.
    fn candidates(
        &self,
        profile: &Profile,
        pod: &PodRef,
        decision: &Decision,
    ) -> Option<Result<Vec<Preemption>, NoPreemption>> {
        match decision {
            Decision::Refused(why) if profile.preempts => Some(preempt::candidates(&self.cluster, profile, pod, why)),
            _ => None,
        }
    }

    fn execute<'c>(&mut self, context: &'c Context, profile: &Profile, attempt: Attempt) -> BoxFuture<'c, Done> {
        let Attempt { pod, started, decision, preemption } = attempt;
        let now = context.cache.elapsed();
        metrics::ALGORITHM_SECONDS.with(&[]).observe(now - started);
        let (node, bindings, reservations) = match decision {
            Decision::Place { node, bindings, reservations } => (node, bindings, reservations),
            Decision::Refused(diagnosis) => {
                metrics::attempt(&profile.name, "unschedulable", now - started);
                self.park(&pod, &diagnosis, Nomination::after(preemption.as_ref()), now);
                return Box::pin(context.refuse(pod, diagnosis, preemption));
            }
        };
        if self.cluster.denominate(pod.uid()).is_some_and(|nominated| nominated != node) {
            self.queue.on_event(ClusterEvent::PodGone, now);
        }
        self.cluster.assume(pod.clone(), &node);
        self.queue.on_event(ClusterEvent::PodPlaced, now);

        let (later, due): (Vec<_>, Vec<_>) = bindings.iter().partition(|it| matches!(it, Binding::Later(_)));
        let volumes = due.iter().map(|binding| binding.claim().key());
        let claims = volumes.chain(reservations.iter().map(|it| &it.key)).cloned().collect();
        let deadline = started + profile.args.bind_timeout;
        let placed = Placed { pod, node, started, deadline, claims, has_later_claims: !later.is_empty() };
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

    fn park(&mut self, pod: &PodRef, diagnosis: &Diagnosis, nomination: Nomination<'_>, now: Duration) {
        let frees_room = match nomination {
            Nomination::Keep => false,
            Nomination::Set(node) => self.cluster.nominate(pod.clone(), node),
            Nomination::Clear => self.cluster.denominate(pod.uid()).is_some(),
        };
        if frees_room {
            self.queue.on_event(ClusterEvent::PodGone, now);
        }
        self.queue.park(pod.pod.key(), diagnosis.plugins(), now);
        if let Some(claim) = &diagnosis.to_deallocate {
            self.cluster.assumed_claims.begin_deallocation(claim.key());
        }
    }

    /// Returns the report of an error, if there is one.
    fn finish<'c>(&mut self, context: &'c Context, done: Done) -> Option<BoxFuture<'c, Done>> {
        match done {
            Done::Bound(pod) => self.queue.remove_pod(&pod),
            Done::NotBound(pod, error) => {
                let is_unbound = self.retry(&pod, context.cache.elapsed());
                if is_unbound && let Some(why) = error {
                    return Some(Box::pin(context.report_error(pod, why)));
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
        None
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
