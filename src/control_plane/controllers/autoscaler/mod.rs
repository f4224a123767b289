//! HorizontalPodAutoscaler: scales a target based on pod, object or external metrics.
//!
//! Each autoscaler syncs every 15 seconds, because metrics cannot be watched. This file does the IO: it reads the
//! scale, pods and metrics, and writes the scale and status. [`round`], [`metric`], [`replicas`] and [`limits`] make
//! the decisions. A target with zero replicas is left alone: Kubernetes disables scaling to and from zero by default.

mod limits;
mod metric;
mod replicas;
mod round;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;

use self::limits::ScaleHistory;
use self::metric::{Metric, MetricQuery, no_match};
use self::round::{Round, ScaleDecision};
use skiff_base::service::Scope;
use skiff_base::work_queue::WorkQueue;
use skiff_client::{Cache, Client, EventRecorder, ObjectView, Snapshot};
use skiff_object::kind::HORIZONTAL_POD_AUTOSCALER;
use skiff_object::selector::LabelQuery;
use skiff_object::tree::json;
use skiff_object::view::{HorizontalPodAutoscaler, LabelSelector, Pod, Requirement};
use skiff_object::{Body, Key, Kind, Reason, Reply, Status, Tree, TreePath, User};

const NAME: &str = "horizontal-pod-autoscaler";
const PERIOD: Duration = Duration::from_secs(15);
const PARALLEL_KEYS_MAX: usize = 5;
/// Maximum attempts for a conflicting scale update.
const ATTEMPTS_MAX: usize = 5;

struct Autoscaler {
    cache: Arc<Cache>,
    client: Client,
    recorder: EventRecorder,
    memories: Mutex<HashMap<Key, ScaleHistory>>,
    /// The pods that each autoscaler selected in its last sync. Two autoscalers must not control the same pods.
    found: Mutex<BTreeMap<Key, BTreeSet<String>>>,
}

/// Starts the autoscaler in tasks of `scope`.
pub fn start(scope: &Scope, cache: &Arc<Cache>, client: &Client, recorder: &EventRecorder) {
    let autoscaler = Arc::new(Autoscaler {
        cache: cache.clone(),
        client: client.acting_as(User::service_account("kube-system", NAME)),
        recorder: recorder.reporting_as(NAME),
        memories: Mutex::default(),
        found: Mutex::default(),
    });
    scope.supervise(NAME, move || autoscaler.clone().run());
}

/// The scale subresource of a target.
struct Scale {
    kind: Kind,
    tree: Tree,
}

impl Scale {
    fn replicas(&self) -> i64 {
        self.tree.int("spec.replicas").unwrap_or(0)
    }
}

impl Autoscaler {
    async fn run(self: Arc<Self>) -> Result<(), !> {
        self.cache.synced().await;
        let mut changes = self.cache.subscribe(&[&HORIZONTAL_POD_AUTOSCALER]);
        let mut queue = WorkQueue::default();
        let mut running = FuturesUnordered::new();
        loop {
            let now = self.cache.elapsed();
            while running.len() < PARALLEL_KEYS_MAX {
                let Some(key) = queue.pop(now) else { break };
                running.push(self.turn(key));
            }
            let timer = queue.next_timer().map(|at| at.saturating_sub(now));
            tokio::select! {
                // A change causes no immediate sync, and does not postpone one that is due earlier.
                changes = changes.next() => changes.into_iter().for_each(|(key, _)| queue.add_at(key, now + PERIOD)),
                Some((key, is_there)) = running.next() => {
                    queue.done(&key);
                    if is_there {
                        queue.add_at(key, self.cache.elapsed() + PERIOD);
                    }
                }
                () = tokio::time::sleep(timer.unwrap_or(Duration::MAX)), if timer.is_some() => (),
            }
        }
    }

    /// Syncs one autoscaler. Returns whether it still exists.
    async fn turn(&self, key: Key) -> (Key, bool) {
        let snap = self.cache.snapshot();
        let Some(hpa) = snap.get::<HorizontalPodAutoscaler>(&key) else {
            self.memories.lock().remove(&key);
            self.found.lock().remove(&key);
            return (key, false);
        };
        let mut memory = self.memories.lock().remove(&key).unwrap_or_default();
        let mut round = Round::new(&hpa, snap.now());
        self.evaluate(&snap, &hpa, &mut round, &mut memory).await;
        self.memories.lock().insert(key.clone(), memory);
        if let Some(object) = round.changed()
            && let Err(status) = self.client.update_status(&HORIZONTAL_POD_AUTOSCALER, object).await
            && !status.is(Reason::NotFound)
        {
            round.warn("FailedUpdateStatus", status.message);
        }
        round.notes.into_iter().for_each(|note| self.recorder.record(note));
        (key, true)
    }

    async fn evaluate(
        &self,
        snap: &Snapshot,
        hpa: &ObjectView<HorizontalPodAutoscaler>,
        round: &mut Round<'_>,
        memory: &mut ScaleHistory,
    ) {
        let mut scale = match self.scale(snap, hpa).await {
            Ok(scale) => scale,
            Err(why) => return round.no_scale(&why),
        };
        let current = scale.replicas();
        round.has_scale();
        memory.begin(current, round.now);
        let wish = match round.by_bounds(current) {
            Some(wish) => wish,
            None => match self.wish(snap, hpa, &scale, round).await {
                Ok(desired) => round.within_limits(memory, current, desired),
                Err((why, metrics)) => return round.metrics_failed(current, metrics, why),
            },
        };
        let ScaleDecision { replicas, reason, metrics } = wish;
        if replicas == current {
            return round.stays(current, metrics);
        }
        match self.resize(hpa, &mut scale, replicas).await {
            Ok(()) => {
                memory.scaled(current, replicas, &round.behavior, round.now);
                round.scaled(current, replicas, &reason, metrics);
            }
            Err(status) => round.not_scaled(current, replicas, &reason, &status.message, metrics),
        }
    }

    /// Reads the scale of an autoscaler's target.
    async fn scale(&self, snap: &Snapshot, hpa: &ObjectView<HorizontalPodAutoscaler>) -> Result<Scale, String> {
        let at = &hpa.spec.scale_target_ref;
        let (group, version) = at.api_version.split_once('/').unwrap_or(("", &at.api_version));
        if version.contains('/') {
            return Err(format!("unexpected GroupVersion string: {}", at.api_version));
        }
        let kind = snap.kind_named(&at.api_version, &at.kind).ok_or_else(|| no_match(&at.kind, group))?.clone();
        let tree = self.get_scale(&kind, hpa).await.map_err(|status| status.message)?;
        Ok(Scale { kind, tree })
    }

    async fn get_scale(&self, kind: &Kind, hpa: &ObjectView<HorizontalPodAutoscaler>) -> Result<Tree, Status> {
        self.client.read(kind, hpa.namespace(), &hpa.spec.scale_target_ref.name, "scale").await
    }

    async fn resize(
        &self,
        hpa: &ObjectView<HorizontalPodAutoscaler>,
        scale: &mut Scale,
        replicas: i64,
    ) -> Result<(), Status> {
        let mut attempt = 1;
        loop {
            scale.tree.set("spec.replicas", replicas);
            match self.client.put(&scale.kind, "scale", scale.tree.clone()).await {
                Err(status) if status.is(Reason::Conflict) && attempt < ATTEMPTS_MAX => {
                    attempt += 1;
                    scale.tree = self.get_scale(&scale.kind, hpa).await?;
                }
                result => return result.map(drop),
            }
        }
    }

    /// Computes the desired replicas from the metrics. An error includes the known metric statuses.
    async fn wish(
        &self,
        snap: &Snapshot,
        hpa: &ObjectView<HorizontalPodAutoscaler>,
        scale: &Scale,
        round: &mut Round<'_>,
    ) -> Result<round::Desired, (String, Tree)> {
        let selector = scale.tree.text("status.selector");
        let pods = self.pods(hpa, selector, round).await.map_err(|why| (why, Tree::Null))?;
        let mut answers = Vec::new();
        for spec in round.metrics.iter() {
            answers.push(match Metric::of(spec).question(snap, hpa.namespace(), selector) {
                Ok(question) => self.fetch_metric(question).await,
                Err(why) => Err(why),
            });
        }
        let replicas = (scale.replicas(), scale.tree.int("status.replicas").unwrap_or(0));
        round.compute_replicas(&pods, answers, replicas, hpa.namespace())
    }

    /// Lists the pods of a scale. Fails if another autoscaler also controls them.
    async fn pods(
        &self,
        hpa: &ObjectView<HorizontalPodAutoscaler>,
        selector: &str,
        round: &mut Round<'_>,
    ) -> Result<Vec<ObjectView<Pod>>, String> {
        if selector.is_empty() {
            return Err(round.bad_selector("SelectorRequired", "selector is required".into()));
        }
        let pods = match LabelQuery::parse(selector) {
            Ok(query) => self.cache.snapshot().select::<Pod>(hpa.namespace(), &selector_of(&query)),
            Err(status) => {
                let error_message = "couldn't convert selector into a corresponding internal selector object";
                return Err(round.bad_selector("InvalidSelector", format!("{error_message}: {}", status.message)));
            }
        };
        let mut found = self.found.lock();
        found.insert(hpa.key().clone(), pods.iter().map(|pod| pod.uid().to_owned()).collect());
        let is_ours = |uids: &BTreeSet<String>| pods.iter().any(|pod| uids.contains(pod.uid()));
        let steering: Vec<String> = found
            .range(HORIZONTAL_POD_AUTOSCALER.key(hpa.namespace(), "")..)
            .take_while(|(key, _)| key.namespace() == hpa.namespace())
            .filter(|(_, uids)| is_ours(uids))
            .map(|(key, _)| format!("{{{} {}}}", key.name(), key.namespace()))
            .collect();
        drop(found);
        if steering.len() > 1 {
            let all = steering.join(" ");
            let error_message = format!("pods by selector {selector} are controlled by multiple HPAs: [{all}]");
            return Err(round.bad_selector("AmbiguousSelector", error_message));
        }
        Ok(pods)
    }

    async fn fetch_metric(&self, question: MetricQuery) -> Result<Tree, String> {
        let MetricQuery { verb, target, options } = question;
        match self.client.send(verb, target.clone(), options, Body::None).await {
            Ok(Reply::Tree { tree, .. }) => Ok(tree),
            Ok(Reply::List(list)) => {
                let items: Vec<Tree> = list.items.iter().map(|item| item.tree()).collect();
                Ok(json!({"items": items}))
            }
            Ok(_) => Err("unexpected response from the metrics API".into()),
            Err(status) => Err(metric::error_message(&status, &target)),
        }
    }
}

fn selector_of(query: &LabelQuery) -> LabelSelector {
    let requirement = |tree: &Tree| Requirement {
        key: tree.text("key").into(),
        operator: tree.text("operator").into(),
        values: tree.items("values").iter().filter_map(Tree::as_str).map(str::to_owned).collect(),
    };
    LabelSelector {
        match_expressions: query.as_expressions().iter().map(requirement).collect(),
        ..LabelSelector::default()
    }
}
