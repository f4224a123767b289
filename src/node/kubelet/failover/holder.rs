//! Holds the node's lease: reads it, has the guard renew it, and writes it. [`Holder`] decides each step.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::exclusive::Finder;
use super::failures::{CALL_RETRY, Failures};
use super::guard::{self, Order};
use super::refusals::Refusals;
use super::{Gate, guard_link, remains, resets, uptime};
use skiff_base::backoff::Backoff;
use skiff_base::problems::Problems;
use skiff_base::service::Scope;
use skiff_client::{Cache, Client, target};
use skiff_cri::paths::Paths;
use skiff_failover::fence::Renewal;
use skiff_failover::lease::{self, Holder, HolderStep, Lease, Pods, RENEW_INTERVAL, State};
use skiff_object::kind::{NODE, POD};
use skiff_object::tree::json;
use skiff_object::view::Pod;
use skiff_object::{Body, ObjectRef, PatchKind, Reason, Reply, Status, Verb};

pub const CANNOT_FENCE: &str = "CannotFence";
pub const LEASE_REFUSED: &str = "LeaseRefused";
/// Two calls in a row may get lost before the lease runs out.
const CALL_TIMEOUT: Duration = Duration::from_secs(6);
const GUARD_RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));
const GIVE_BACK_TIMEOUT: Duration = Duration::from_secs(8);

static IS_STOPPING: LazyLock<watch::Sender<bool>> = LazyLock::new(Default::default);
/// The lease may be held, by this process or the one before it.
static MAY_HOLD: LazyLock<watch::Sender<bool>> = LazyLock::new(Default::default);

#[derive(Clone)]
pub struct Setup {
    pub node: String,
    pub data_dir: PathBuf,
    /// `--kubelet-root-dir`
    pub kubelet_dir: Option<PathBuf>,
    /// `--watchdog-device`
    pub device: Option<PathBuf>,
    pub cache: Arc<Cache>,
    pub client: Client,
    pub problems: Problems,
}

struct LeaseKeeper {
    setup: Setup,
    gate: Gate,
    paths: Paths,
    /// This is `None` until the node's pods are known.
    wanted: watch::Receiver<Option<Pods>>,
    may_have_written: bool,
    may_guard_pods: bool,
    is_boot_recorded: bool,
    guard_failures: u32,
    /// Until this uptime, the node counts as unable to fence.
    unable_until: Duration,
    refusals: Refusals,
}

/// This says when the next round is due.
enum Next {
    After(Duration),
    /// The round is due when the Node has another lease than this one.
    Unless(Option<Lease>),
}

/// Gives the lease back before skiff stops, so that its pods keep running for as long as it takes.
pub async fn give_back() {
    set_stopping(true);
    if timeout(GIVE_BACK_TIMEOUT, MAY_HOLD.subscribe().wait_for(|may_hold| !may_hold)).await.is_err() {
        tracing::warn!(
            "cannot give the lease of fail-over back, so the pods that may start elsewhere will be killed; \
             if the servers are reachable, check whether a policy or a webhook refuses changes of this Node"
        );
    }
}

/// Begins to give the lease back, or to hold it again.
pub(crate) fn set_stopping(is_stopping: bool) {
    IS_STOPPING.send_replace(is_stopping);
}

impl Setup {
    fn paths(&self) -> Paths {
        let usual = Paths::of(&self.data_dir);
        Paths { kubelet: self.kubelet_dir.clone().unwrap_or(usual.kubelet), ..usual }
    }

    /// Returns the gate that the kubelet needs.
    pub fn start(self, scope: &Scope) -> Gate {
        let paths = self.paths();
        let may_guard_pods = guard::socket(&paths).exists();
        let gate = Gate::default();
        MAY_HOLD.send_replace(may_guard_pods);

        scope.supervise_with("stable boot", paths.kubelet.join(resets::FILE), |file| {
            Box::pin(async {
                sleep(resets::STABLE_AFTER.saturating_sub(uptime())).await;
                resets::forget(file);
            })
        });
        let (sender, wanted) = watch::channel(None);
        scope.supervise_with("exclusive pods", (self.clone(), sender, gate.clone()), |(setup, sender, gate)| {
            let paths = setup.paths();
            let Setup { node, cache, client, .. } = setup;
            Box::pin(Finder { node, paths, cache, client, gate }.run(sender))
        });
        let keeper = LeaseKeeper {
            setup: self,
            gate: gate.clone(),
            paths,
            wanted,
            may_have_written: true,
            may_guard_pods,
            is_boot_recorded: false,
            guard_failures: 0,
            unable_until: Duration::ZERO,
            refusals: Refusals::default(),
        };
        scope.supervise_with("fail-over lease", keeper, |keeper| Box::pin(keeper.run()));
        gate
    }
}

impl LeaseKeeper {
    async fn run(&mut self) {
        let mut is_stopping = IS_STOPPING.subscribe();
        let mut failures = Failures::default();
        loop {
            let round = self.round().await;
            self.gate.note_round(round.is_err() && !self.setup.client.is_offline());
            let next = match round {
                Ok(next) => {
                    failures = Failures::default();
                    next
                }
                Err(status) => {
                    tracing::debug!(%status, "cannot renew the lease of fail-over; retrying");
                    Next::After(failures.pause_after(&status, self.may_guard_pods))
                }
            };
            tokio::select! {
                () = until_due(&self.setup, next) => (),
                _ = self.wanted.changed() => (),
                _ = is_stopping.changed() => (),
            }
        }
    }

    async fn round(&mut self) -> Result<Next, Status> {
        // Unlike other requests, this read would be sent although the link is known to be down.
        if self.setup.client.is_offline() && !self.may_guard_pods {
            return Ok(Next::After(RENEW_INTERVAL));
        }

        // The guard ends the pods, and the leader, who sees that the node is not ready, starts them elsewhere.
        if self.gate.is_unfit() && !*IS_STOPPING.borrow() {
            return Ok(Next::After(RENEW_INTERVAL));
        }

        let until = uptime() + lease::DURATION;
        let node = self.call(Verb::Get, Body::None).await?;
        let lease = Lease::of(&node);
        // After a boot, no guard tells of a lease. One that was revoked is taken back without `Extend`.
        if lease.as_ref().is_some_and(|lease| matches!(lease.state, State::Held | State::Revoked)) {
            MAY_HOLD.send_replace(true);
        }
        let holder = self.knowledge(lease.as_ref()).await?;

        match holder.step(lease.as_ref(), node.revision().0) {
            HolderStep::Settle(pods) => {
                return Ok(self
                    .settle(lease, Renewal { pod_uids: pods.into_keys().collect(), until, is_settled: true })
                    .await);
            }
            HolderStep::Extend { guarded, write } => {
                MAY_HOLD.send_replace(true);
                if self.renew(Renewal { pod_uids: guarded.into_keys().collect(), until, is_settled: false }).await {
                    self.write(&node, &write).await?;
                }
            }
            HolderStep::Write(write) => self.write(&node, &write).await?,
            HolderStep::GiveBack(idle) => {
                self.write(&node, &idle).await?;
                // If the whole site shuts down, the quorum may end before another read.
                let renewal = Renewal { pod_uids: BTreeSet::new(), until, is_settled: true };
                return Ok(self.settle(Some(idle), renewal).await);
            }
            HolderStep::Wait(pods) => {
                self.gate.renew(&Renewal::none(pods));
                // A fenced node has nothing to give back.
                MAY_HOLD.send_replace(self.may_guard_pods);
                return Ok(Next::After(RENEW_INTERVAL));
            }
        }
        Ok(Next::After(Duration::ZERO))
    }

    /// Returns the Node as a server has stored it.
    async fn call(&self, verb: Verb, body: Body) -> Result<ObjectRef, Status> {
        let target = target(&NODE, "", &self.setup.node, "");
        match in_time(self.setup.client.send(verb, target, lease::call_options(), body)).await? {
            Reply::Object { object, .. } => Ok(object),
            _ => Err(Status::internal("the server has not answered with a Node")),
        }
    }

    async fn knowledge(&mut self, lease: Option<&Lease>) -> Result<Holder, Status> {
        let is_willing = !*IS_STOPPING.borrow() && uptime() >= self.unable_until;
        let wanted = self.wanted.borrow_and_update().clone().or_else(|| lease.map(|lease| lease.pods.clone()));
        let is_clean = match lease {
            Some(Lease { state: State::Fenced, pods, .. }) => self.are_gone(pods).await?,
            _ => false,
        };
        Ok(Holder { wanted: wanted.filter(|_| is_willing), may_have_written: self.may_have_written, is_clean })
    }

    async fn are_gone(&self, pods: &Pods) -> Result<bool, Status> {
        for (uid, name) in pods {
            let (namespace, name) = name.split_once('/').unwrap_or_default();
            match in_time(self.setup.client.get_current(&POD, namespace, name)).await {
                Ok(pod) if pod.meta().uid() == uid && !pod.view::<Pod>().is_terminal() => return Ok(false),
                // A node may read only its own pods.
                Err(status) if !status.is(Reason::NotFound) && !status.is(Reason::Forbidden) => return Err(status),
                _ => (),
            }
        }
        let cached = self.setup.cache.snapshot().pods_on_node(&self.setup.node);
        let is_cache_current = cached.iter().all(|pod| pod.is_terminal() || !pods.contains_key(pod.uid()));

        let paths = self.paths.clone();
        let pods = pods.clone();
        Ok(is_cache_current && Scope::blocking(move || pods.keys().all(|uid| remains::is_gone(&paths, uid))).await)
    }

    async fn settle(&mut self, lease: Option<Lease>, renewal: Renewal) -> Next {
        if !renewal.pod_uids.is_empty() {
            let is_renewed = self.renew(renewal).await;
            return Next::After(if is_renewed { RENEW_INTERVAL } else { Duration::ZERO });
        }

        self.gate.renew(&renewal);
        // If the guard has died, a new one has to stop its watchdog.
        if self.may_guard_pods {
            let sent = guard_link::send(
                &self.setup.data_dir,
                &Order { renewal, device: self.setup.device.clone(), kubelet_dir: self.paths.kubelet.clone() },
            )
            .await;
            if sent.is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
                return Next::After(CALL_RETRY);
            }
            // A socket that stays only makes the next start call a guard in vain.
            let _ = skiff_base::fs::remove_if_exists(&guard::socket(&self.paths));
            self.may_guard_pods = false;
        }

        let state = lease.as_ref().map(|lease| lease.state);
        let is_stopping = *IS_STOPPING.borrow();
        if is_stopping && std::mem::take(&mut self.is_boot_recorded) {
            resets::forget(&self.paths.kubelet.join(resets::FILE));
        }
        MAY_HOLD.send_replace(state == Some(State::Held));

        match state {
            None if self.refusals.is_recent(uptime()) => Next::After(RENEW_INTERVAL),
            None => {
                self.forget_refusals();
                self.setup.problems.set(CANNOT_FENCE, None);
                Next::Unless(None)
            }
            Some(State::Idle) if !is_stopping => Next::After(self.unable_until.saturating_sub(uptime())),
            _ => Next::Unless(lease),
        }
    }

    /// Returns whether the guard has confirmed the renewal. Otherwise the next round gives the lease back.
    async fn renew(&mut self, renewal: Renewal) -> bool {
        let order = Order { renewal, device: self.setup.device.clone(), kubelet_dir: self.paths.kubelet.clone() };
        let Err(error) = self.instruct_guard(&order).await else {
            self.gate.renew(&order.renewal);
            self.guard_failures = 0;
            self.setup.problems.set(CANNOT_FENCE, None);
            return true;
        };

        // After a pause of this process, only the read is too old.
        if !order.renewal.is_late(uptime()) {
            self.guard_failures = self.guard_failures.saturating_add(1);
            self.unable_until = uptime() + GUARD_RETRY.delay(self.guard_failures);
            let message =
                format!("pods that may run only once do not fail over, because the node cannot fence itself: {error}");
            self.setup.problems.set(CANNOT_FENCE, Some(message));
        }
        false
    }

    async fn instruct_guard(&mut self, order: &Order) -> io::Result<()> {
        let file = self.paths.kubelet.join(resets::FILE);
        if uptime() < resets::STABLE_AFTER && !self.is_boot_recorded && !order.renewal.pod_uids.is_empty() {
            let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
            Scope::blocking(move || resets::admit(&file, boot_id.trim())).await?;
            self.is_boot_recorded = true;
        }

        self.may_guard_pods |= !order.renewal.pod_uids.is_empty();
        guard_link::send(&self.setup.data_dir, order).await
    }

    async fn write(&mut self, node: &ObjectRef, lease: &Lease) -> Result<(), Status> {
        let annotations = json!({lease::ANNOTATION: lease.to_annotation()});
        let patch = json!({"metadata": {"resourceVersion": node.revision().to_string(), "annotations": annotations}});

        self.may_have_written = true;
        let status = match self.call(Verb::Patch, Body::Patch(PatchKind::Merge, patch.to_string().into())).await {
            Ok(stored) if Lease::of(&stored).as_ref() == Some(lease) => {
                self.may_have_written = false;
                self.forget_refusals();
                return Ok(());
            }
            // The server also reports success for a write that admission has changed.
            Ok(_) => Status::new(Reason::Invalid, "the server has stored another lease"),
            Err(status) => status,
        };

        if let Some(message) = self.refusals.add(&status, uptime()) {
            self.setup.problems.set(LEASE_REFUSED, Some(message));
        }
        Err(status)
    }

    fn forget_refusals(&mut self) {
        self.refusals = Refusals::default();
        self.setup.problems.set(LEASE_REFUSED, None);
    }
}

async fn until_due(setup: &Setup, next: Next) {
    match next {
        Next::After(pause) => sleep(pause).await,
        Next::Unless(known) => {
            // The cache may be behind the read.
            sleep(CALL_RETRY).await;
            let mut nodes = setup.cache.subscribe(&[&NODE]);
            while setup.cache.snapshot().object(&NODE.key("", &setup.node)).and_then(Lease::of) == known {
                nodes.next().await;
            }
        }
    }
}

async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    // The pool of servers repeats a call after an internal error, so a broken webhook ends here too.
    timeout(CALL_TIMEOUT, call).await.map_err(|_| Status::new(Reason::Timeout, "no server has accepted it in time"))?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestNode, object};

    #[tokio::test]
    async fn a_write_that_leaves_the_lease_as_it_was_gives_nothing_back() {
        let held = Lease { state: State::Held, pods: Pods::from([("uid".into(), "default/db-0".into())]), serial: 0 };
        let annotations = json!({lease::ANNOTATION: held.to_annotation()});
        let node = TestNode::with(vec![object(&NODE, "n1", json!({"metadata": {"annotations": annotations}}))]).await;
        let setup = Setup {
            node: "n1".into(),
            data_dir: node.ctx.config.data_dir.clone(),
            kubelet_dir: None,
            device: None,
            cache: node.ctx.cache.clone(),
            client: node.ctx.client.clone(),
            problems: Problems::in_dir(&node.ctx.paths.run),
        };
        let mut keeper = LeaseKeeper {
            gate: Gate::default(),
            setup,
            paths: node.ctx.paths.clone(),
            wanted: watch::channel(None).1,
            may_have_written: false,
            may_guard_pods: false,
            is_boot_recorded: false,
            guard_failures: 0,
            // This has the effect of `IS_STOPPING`, which other tests change.
            unable_until: Duration::MAX,
            refusals: Refusals::default(),
        };

        assert!(keeper.round().await.is_err_and(|status| status.is(Reason::Invalid)));
        assert_eq!(node.patches(), 1);
        assert!(*MAY_HOLD.borrow() && keeper.may_have_written);
        assert!(matches!(keeper.setup.problems.all()[..], [(LEASE_REFUSED, _)]));
    }
}
