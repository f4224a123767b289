//! Writes the status of a pod in a task of its own, so that a slow link, disk or webhook holds up no action.
//!
//! One write is under way at a time, which keeps them in order. Statuses that arise meanwhile are merged into the next.

use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::oneshot;

use super::state::PodState;
use crate::context::ContextRef;
use crate::pods::{offline, report};
use crate::static_pods::mirror;
use skiff_base::service::Scope;
use skiff_client::outage::log_failure;
use skiff_object::kind::POD;
use skiff_object::{Status, Tree};
use skiff_volumes::persistent;

/// A pod that is to run waits so long for a new write. Other nodes' NetworkPolicies then usually know its address before
/// its containers start.
const HEAD_START: Duration = Duration::from_millis(250);

type Written = Result<Option<Tree>, Status>;

pub(super) struct Publisher {
    ctx: ContextRef,
    scope: Scope,
    writing: Option<oneshot::Receiver<Written>>,
    /// The result of a write, until the state has it.
    written: Option<Written>,
}

impl Publisher {
    pub fn new(ctx: ContextRef, scope: Scope) -> Self {
        Self { ctx, scope, writing: None, written: None }
    }

    /// Records a write that has ended, and begins the one that is due. Cancel-safe.
    pub async fn publish(&mut self, state: &mut PodState) {
        let was_behind = state.report.is_behind;
        self.until_written().now_or_never();
        self.record(state);
        if state.status().is_none() {
            return;
        }

        // Before the status tells that the pod has ended: a successor gets its `fsGroup` only on an unused volume.
        if state.has_idle_volumes() && !state.pod().is_terminal() {
            // `Action::Release` reports a failure.
            let _ = persistent::leave_directories(&self.ctx.volumes, state.pod().uid()).await;
        }

        let has_begun = self.begin(state);
        self.assume_readiness(state, was_behind);
        if has_begun && state.is_syncing() && tokio::time::timeout(HEAD_START, self.until_written()).await.is_ok() {
            self.record(state);
        }
    }

    /// Returns when the write that is under way has ended, and never without one. Cancel-safe.
    pub async fn until_written(&mut self) {
        let Some(writing) = &mut self.writing else { return std::future::pending().await };
        self.written = Some(writing.await.unwrap_or_else(|_| Err(Status::internal("the write was given up"))));
        self.writing = None;
    }

    /// Returns whether a write was due.
    fn begin(&mut self, state: &mut PodState) -> bool {
        let pod = state.pod().clone();
        let now = self.ctx.clock.elapsed();
        let (uid, due) = if pod.is_static {
            let Some(mirror) = mirror::of(&self.ctx.cache.snapshot(), &pod).cloned() else {
                state.report.settle();
                return false;
            };
            (mirror.meta().uid().to_owned(), state.report.begin(&mirror.tree()["status"], now))
        } else {
            (pod.uid().to_owned(), state.report.begin(&pod.status, now))
        };
        let Some((kind, status)) = due else { return false };

        let (sender, receiver) = oneshot::channel();
        self.writing = Some(receiver);
        let ctx = self.ctx.clone();
        let scope = self.scope.clone();
        #[expect(clippy::disallowed_methods, reason = "one write")]
        self.scope.spawn("pod status", async move {
            tokio::select! {
                written = report::write(&ctx, &pod, &uid, &status, kind) => drop(sender.send(written)),
                () = scope.stopping() => (),
            }
        });
        true
    }

    fn record(&mut self, state: &mut PodState) {
        let Some(written) = self.written.take() else { return };
        let was_behind = state.report.is_behind;
        let result = state.report.finish(written, self.ctx.clock.elapsed());
        self.assume_readiness(state, was_behind);

        if let Err(error) = result {
            log_failure(&error, format_args!("cannot write the status of pod {}", state.pod().display()));
            if state.status().is_some_and(report::is_terminal) {
                offline::note_end(&self.ctx, state.pod());
            }
        }
    }

    /// Also at the first success after a failure: the controllers have yet to update the endpoints.
    fn assume_readiness(&self, state: &PodState, was_behind: bool) {
        let Some(status) = state.status() else { return };
        let assumed = (was_behind || state.report.is_behind).then(|| report::is_ready(status));
        self.ctx.cache.assume_readiness(&POD.key(state.pod().namespace(), state.pod().name()), assumed);
    }
}
