//! The scheduler's writes: bindings, reservations, conditions, evictions and Events.

use std::sync::Arc;
use std::time::Duration;

use super::config::{Config, Profile};
use super::cycle::Diagnosis;
use super::devices::allocation::Reservation;
use super::devices::write::Writer;
use super::extender::Extenders;
use super::info::PodRef;
use super::metrics;
use super::prebind::{Binding, Placed};
use super::preempt::{NoPreemption, Nomination, Preemption};
use skiff_base::rand::RandRef;
use skiff_client::volumes::SELECTED_NODE;
use skiff_client::{Cache, Client, DeleteOptions, EventRecorder, ObjectEvent};
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD};
use skiff_object::tree::json;
use skiff_object::view::{Pod, Reference};
use skiff_object::{Key, PatchKind, Reason, Status, Tree, TreePath};

pub struct Context {
    pub config: Arc<Config>,
    pub cache: Arc<Cache>,
    pub client: Client,
    /// One for each profile.
    pub recorders: Vec<EventRecorder>,
    pub rand: RandRef,
    pub extenders: Extenders,
}

/// The result of an asynchronous operation.
pub enum Done {
    Bound(PodRef),
    /// The pod has to be tried again, if it still exists. With an error to report.
    NotBound(PodRef, Option<String>),
    /// The bindings and reservations of its claims are written and in the cache, unless there is an error.
    Reserved(Placed, Vec<Binding>, Vec<Reservation>, Result<(), Status>),
    /// A scheduling failure was reported, and the deallocation of this ResourceClaim has ended.
    Reported(Option<Key>),
}

impl Context {
    /// `None` for a pod of another scheduler.
    pub(crate) fn profile_of(&self, pod: &Pod) -> Option<&Profile> {
        self.config.profiles.iter().find(|profile| profile.name == scheduler_name(pod))
    }

    pub fn devices(&self) -> Writer<'_> {
        Writer { client: &self.client, cache: &self.cache, rand: &*self.rand }
    }

    pub async fn bind(&self, pod: PodRef, node: String, started: Duration, first_attempt: Duration) -> Done {
        let bound = match self.extenders.binder(&pod) {
            Some(extender) => extender.bind(&pod, &node).await.map_err(|error| Some(error.to_string())),
            None => self.post_binding(&pod, &node).await,
        };
        let now = self.cache.elapsed();
        metrics::attempt(scheduler_name(&pod.pod), if bound.is_ok() { "scheduled" } else { "error" }, now - started);
        match bound {
            Ok(()) => {
                metrics::POD_SECONDS.with(&[]).observe(now - first_attempt);
                let message = format!("Successfully assigned {}/{} to {node}", pod.pod.namespace(), pod.pod.name());
                self.record_event(&pod, ObjectEvent::normal(reference(&pod), "Scheduled", message), "Binding");
                Done::Bound(pod)
            }
            Err(None) => Done::NotBound(pod, None),
            Err(Some(why)) => {
                tracing::info!(pod = %pod.pod.key(), node, why, "cannot bind");
                Done::NotBound(pod, Some(format!("binding rejected: {why}")))
            }
        }
    }

    /// The error is `None` if the pod is gone or has a node.
    async fn post_binding(&self, pod: &PodRef, node: &str) -> Result<(), Option<String>> {
        let binding = json!({
            "apiVersion": "v1", "kind": "Binding",
            "metadata": {"namespace": pod.pod.namespace(), "name": pod.pod.name(), "uid": pod.uid()},
            "target": {"kind": "Node", "name": node},
        });
        let bound = self.client.post(&POD, pod.pod.key(), "binding", binding).await;
        let is_news = |status: &Status| !matches!(status.reason, Reason::NotFound | Reason::Conflict);
        bound.map(drop).map_err(|status| is_news(&status).then(|| status.to_string()))
    }

    /// Reports an attempt that failed for another reason than the state of the cluster.
    pub(crate) async fn report_error(&self, pod: PodRef, message: String) -> Done {
        self.report(&pod, "SchedulerError", &message, Nomination::Keep).await;
        Done::Reported(None)
    }

    pub fn warn(&self, pod: &PodRef, message: &str) {
        self.record_event(pod, ObjectEvent::warning(reference(pod), "FailedScheduling", message), "Scheduling");
    }

    async fn report(&self, pod: &PodRef, reason: &str, message: &str, nomination: Nomination<'_>) {
        self.warn(pod, message);
        if let Err(status) = self.set_condition(pod, reason, message, nomination).await {
            tracing::debug!(pod = %pod.pod.key(), %status, "cannot update the status of an unschedulable pod");
        }
    }

    /// Begins the bindings, and waits until the cache has them. Each write fails if its object has changed.
    pub async fn reserve(&self, bindings: &[Binding], node: &str) -> Result<(), Status> {
        for binding in bindings {
            let (kind, object) = match binding {
                Binding::Take(claim, volume) => (&PERSISTENT_VOLUME, volume.given_to(claim)),
                Binding::Provision(claim) => {
                    let mut object = claim.object().tree();
                    object["metadata"]["annotations"][SELECTED_NODE] = node.into();
                    (&PERSISTENT_VOLUME_CLAIM, object)
                }
                Binding::Wait(_) | Binding::Later(_) => continue,
            };
            let written = self.client.update(kind, object).await?;
            self.cache.reached(&kind.resource(), written.revision()).await;
        }
        Ok(())
    }

    /// Reports the pod as unschedulable and preempts any victims. `preemption` is `None` if the profile has none.
    pub(crate) async fn refuse(
        &self,
        pod: PodRef,
        diagnosis: Diagnosis,
        preemption: Option<Result<Preemption, NoPreemption>>,
    ) -> Done {
        let why = preemption.as_ref().and_then(|found| found.as_ref().err()).map(NoPreemption::to_string);
        let found = preemption.as_ref().and_then(|found| found.as_ref().ok());
        let message = diagnosis.message(why.as_deref());
        self.report(&pod, "Unschedulable", &message, Nomination::after(preemption.as_ref())).await;
        if let Some(Preemption { node, victims, .. }) = found {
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

    async fn set_condition(
        &self,
        pod: &PodRef,
        reason: &str,
        message: &str,
        nomination: Nomination<'_>,
    ) -> Result<(), Status> {
        // An extender may have bound the pod and failed afterwards.
        if self.cache.snapshot().get::<Pod>(pod.pod.key()).is_some_and(|seen| seen.is_scheduled()) {
            return Ok(());
        }
        let old = pod.pod.condition("PodScheduled");
        let mut condition = json!({
            "type": "PodScheduled", "status": "False", "reason": reason, "message": message,
            "lastProbeTime": Tree::Null,
        });
        if pod.pod.meta().generation > 0 {
            condition.set("observedGeneration", pod.pod.meta().generation);
        }
        if old.is_none_or(|old| old.status != "False") {
            condition.set("lastTransitionTime", self.cache.now());
        }
        let node = match nomination {
            Nomination::Keep => None,
            Nomination::Set(node) => Some(node),
            Nomination::Clear => Some(""),
        };
        let nominated = &pod.pod.status.nominated_node_name;
        let is_same = old.is_some_and(|old| old.status == "False" && old.reason == reason && old.message == message);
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
            "message": format!("{}: preempting to accommodate a higher priority pod", scheduler_name(&pod.pod)),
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
        self.record_event(pod, note, "Preempting");
        Ok(())
    }

    /// Reports in the name of the profile that schedules `pod`.
    fn record_event(&self, pod: &PodRef, note: ObjectEvent, action: &'static str) {
        let mut recorders = self.config.profiles.iter().zip(&self.recorders);
        if let Some((_, recorder)) = recorders.find(|(profile, _)| profile.name == scheduler_name(&pod.pod)) {
            recorder.record(ObjectEvent { action: Some(action), ..note });
        }
    }
}

fn scheduler_name(pod: &Pod) -> &str {
    if pod.spec.scheduler_name.is_empty() { super::NAME } else { &pod.spec.scheduler_name }
}

fn reference(pod: &PodRef) -> Reference {
    Reference::to(&POD, pod.pod.object())
}
