//! Stops the pods of this node, in order of priority, when the machine shuts down, and all at once when it has left the cluster.
//!
//! Their objects stay, and they start again after the next boot as they do after a power cut. Only a pod that must not run
//! twice, or that can go on with the other copy of its volume, fails.
//! Only the handover of such a volume waits for the API server, and not for long, since that may be down already.

pub mod init;
pub(crate) mod interrupted;
pub mod leftovers;
pub(crate) mod logind;
pub mod periods;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use tokio_util::sync::CancellationToken;

use self::periods::{Periods, SLACK};
use crate::context::{Context, ContextRef};
use crate::node::Obstacle;
use crate::pods::manager::{Paused, Pods};
use crate::pods::plan::Eviction;
use crate::pods::seen::Seen;
use crate::pods::{kill, runtime};
use crate::replicas::Replicas;
use skiff_base::service::Scope;
use skiff_client::ObjectEvent;
use skiff_object::view::{Pod, SHUTTING_DOWN};
use skiff_pod::spec::{NodePod, RestartPolicy};

pub struct Shutdown {
    periods: Periods,
    obstacle: Obstacle,
    pub(crate) replicas: Arc<Replicas>,
    /// Set when the runtime is connected.
    kubelet: OnceLock<(ContextRef, Arc<Pods>)>,
    is_attached: CancellationToken,
    /// The machine has left the cluster, so a cancelled shutdown starts nothing.
    is_expelled: AtomicBool,
    /// logind and the service manager may both ask. Says whether the pods are stopped.
    is_done: tokio::sync::Mutex<bool>,
}

impl Shutdown {
    pub(crate) fn new(periods: Periods, obstacle: Obstacle, replicas: Arc<Replicas>) -> Self {
        Self {
            periods,
            obstacle,
            replicas,
            kubelet: OnceLock::new(),
            is_attached: CancellationToken::new(),
            is_expelled: AtomicBool::new(false),
            is_done: Default::default(),
        }
    }

    pub(crate) fn attach(self: &Arc<Self>, scope: &Scope, ctx: ContextRef, pods: Arc<Pods>) {
        let is_first = self.kubelet.set((ctx, pods)).is_ok();
        self.is_attached.cancel();
        if !is_first || self.periods.is_off() || !skiff_runtime::cgroup_driver::has_systemd() {
            return;
        }
        let shutdown = self.clone();
        scope.supervise("shutdown inhibitor", move || {
            let shutdown = shutdown.clone();
            async move { logind::run(&shutdown).await }
        });
    }

    /// How long [`Self::stop_pods`] takes at most.
    pub fn delay(&self) -> Duration {
        self.periods.delay() + self.replicas.leave_time()
    }

    pub async fn stop_pods(&self) {
        let Some((ctx, pods)) = self.kubelet.get().filter(|_| !self.periods.is_off()) else { return };
        let mut is_done = self.is_done.lock().await;
        if *is_done {
            return;
        }
        tracing::info!("the machine is shutting down: stopping all pods");
        // If the whole site shuts down, the quorum ends before the pods do, and the lease would run out.
        crate::failover::set_stopping(true);
        ctx.recorder.record(Notice::Begun.event(&ctx.config.node_name));
        self.obstacle.send_replace(Some(SHUTTING_DOWN.into()));

        for (group, &(priority, period)) in self.periods.groups().iter().enumerate() {
            let stopping = async {
                let members = pods.pause(|pod| self.periods.group_of(pod.priority()) == group).await;
                join_all(members.iter().map(|member| stop(ctx, pods, &self.replicas, member, period))).await
            };
            if tokio::time::timeout(period.saturating_add(SLACK), stopping).await.is_err() {
                tracing::warn!(priority, ?period, "some pods or their volumes did not stop in time");
            }
        }
        tracing::info!("stopped all pods");
        self.replicas.leave().await;
        *is_done = true;
    }

    /// Stops all pods of a machine that has left its cluster, and starts none until [`Self::readmit`]. Erases nothing.
    ///
    /// Waits for the container runtime. A repetition stops what the runtime has failed to stop.
    pub async fn expel(&self) {
        self.is_attached.cancelled().await;
        let Some((ctx, pods)) = self.kubelet.get() else { return };
        self.is_expelled.store(true, Ordering::Relaxed);

        let members = pods.pause(|_| true).await;
        join_all(members.iter().map(|member| stop(ctx, pods, &self.replicas, member, Duration::MAX))).await;
    }

    /// Starts the pods again that [`Self::expel`] has stopped.
    pub fn readmit(&self) {
        if let Some((_, pods)) = self.kubelet.get()
            && self.is_expelled.swap(false, Ordering::Relaxed)
            && self.is_done.try_lock().is_ok_and(|is_done| !*is_done)
        {
            pods.resume();
        }
    }

    /// Shuts down only the pods with these sandboxes, and starts them in new ones. To be repeated while any is left.
    pub async fn replace_sandboxes(&self, ids: &[String]) {
        if let Some((_, pods)) = self.kubelet.get() {
            pods.replace_sandboxes(ids).await;
        }
    }

    /// Starts the pods again after a shutdown that was cancelled.
    fn resume(&self) {
        if let Some((ctx, pods)) = self.kubelet.get()
            && self.is_done.try_lock().is_ok_and(|mut is_done| std::mem::take(&mut *is_done))
        {
            tracing::info!("the shutdown was cancelled: starting the pods again");
            ctx.recorder.record(Notice::Cancelled.event(&ctx.config.node_name));
            self.replicas.stay();
            if !self.is_expelled.load(Ordering::Relaxed) {
                crate::failover::set_stopping(false);
                pods.resume();
            }
            self.obstacle.send_replace(None);
        }
    }
}

/// What the Node's Events tell about a shutdown.
enum Notice {
    Begun,
    Cancelled,
}

impl Notice {
    fn event(self, node_name: &str) -> ObjectEvent {
        let message = match self {
            Self::Begun => "The machine is shutting down",
            Self::Cancelled => "The shutdown of the machine was cancelled",
        };
        ObjectEvent::normal(crate::node::reference(node_name), "Shutdown", message)
    }
}

async fn stop(ctx: &Context, pods: &Pods, replicas: &Replicas, member: &Paused, period: Duration) {
    let pod = &member.pod;
    let grace_seconds = pod.grace_seconds().min(period.as_secs().try_into().unwrap_or(i64::MAX));
    member.until_idle().await;
    let is_replicated = replicas.serve(ctx, pod.uid()).await;

    let stopped = async {
        let mut seen = runtime::look(&ctx.cri, pod.uid(), &Seen::default()).await?;
        seen.order_ips(pod, &ctx.config.node_ips());
        if seen.running().next().is_some() && !pod.metadata.is_deleting() {
            // Its controller then makes a pod on the node with the other copy.
            let moves = is_replicated && has_controller(ctx, pod);
            interrupted::try_to_record(&ctx.paths, pod, &seen).await;
            if moves || pod.restart_policy() == RestartPolicy::Never {
                let message = "Pod was terminated in response to imminent node shutdown.".to_owned();
                pods.evict(pod, Eviction { reason: "Terminated", message, is_disruption: true, grace_seconds });
            }
        }
        kill::pod(ctx, pod, &seen, grace_seconds).await
    };
    if let Err(error) = stopped.await {
        return tracing::warn!(pod = %pod.display(), %error, "cannot stop a pod");
    }

    // Its driver and the network are about to go. The machine would wait for a mount whose server it cannot reach.
    member.forget_volumes();
    let mut released = skiff_volumes::release(&ctx.volumes, pod.uid()).await;
    if is_replicated && released.is_ok() {
        released = skiff_volumes::persistent::leave_directories(&ctx.volumes, pod.uid()).await;
    }
    if let Err(error) = released {
        tracing::warn!(pod = %pod.display(), %error, "cannot unmount the volumes of a pod");
    }
}

fn has_controller(ctx: &Context, pod: &NodePod) -> bool {
    ctx.cache.snapshot().find::<Pod>(pod.namespace(), pod.name()).is_some_and(|it| it.meta().controller().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{DEADLINE, TestNode};

    #[test]
    fn a_shutdown_and_its_cancellation_are_events_of_the_node() {
        let events = [Notice::Begun, Notice::Cancelled].map(|notice| notice.event("n1"));
        assert!(events.iter().all(|event| event.reason == "Shutdown" && event.regarding.name == "n1"));
        assert_ne!(events[0].message, events[1].message, "equal Events would be counted as one");
    }

    #[tokio::test]
    async fn a_node_is_ready_again_after_a_cancelled_shutdown_and_stops_at_the_next() {
        let node = TestNode::with(Vec::new()).await;
        let obstacle = Obstacle::default();
        let shutdown =
            Shutdown::new(Periods::split(DEADLINE, Duration::ZERO), obstacle.clone(), crate::testing::no_replicas());
        // `attach` would also ask this machine's logind.
        shutdown.kubelet.get_or_init(|| (node.ctx.clone(), Pods::new(&node.scope, node.ctx.clone())));

        obstacle.send_replace(Some("another obstacle".into()));
        shutdown.resume();
        assert_eq!(obstacle.borrow().as_deref(), Some("another obstacle"));

        for _ in 0..2 {
            shutdown.stop_pods().await;
            assert_eq!(obstacle.borrow().as_deref(), Some(SHUTTING_DOWN));
            shutdown.resume();
            assert_eq!(*obstacle.borrow(), None);
        }
    }
}
