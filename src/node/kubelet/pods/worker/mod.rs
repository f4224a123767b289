//! The worker of a pod: the loop around its state machine.
//!
//! `state` decides, `observe` reads the machine, `publish` writes the status, and `act` changes the machine. Signals only
//! end the wait for the next pass.

mod act;
mod end;
mod handle;
mod observe;
mod publish;
mod state;
mod volumes;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::watch;

use self::act::Executor;
pub use self::handle::{Handle, PodUpdate, Signals};
use self::observe::Observer;
use self::state::{Action, Begun, Outcome, PodState};
use super::backoff::BackOff;
use super::manager::Pods;
use crate::context::ContextRef;
use crate::images::Images;
use crate::metrics::POD_WORKER_SECONDS;
use skiff_base::service::Scope;

const FAILURE_PAUSE: Duration = Duration::from_secs(2);

pub struct Worker {
    state: PodState,
    observer: Observer,
    executor: Executor,
    signals: Arc<Signals>,
}

impl Worker {
    pub fn new(ctx: ContextRef, images: Arc<Images>, scope: &Scope, update: PodUpdate) -> (Self, Handle) {
        let restarts = BackOff::up_to(ctx.config.settings.restart_delay_max);
        let state = PodState::new(update.clone(), restarts, ctx.now());
        let (sender, updates) = watch::channel(update);
        let signals = Arc::new(Signals::default());
        let worker = Self {
            state,
            observer: Observer::new(ctx.clone(), scope, updates, signals.clone()),
            executor: Executor::new(ctx, images, signals.clone()),
            signals: signals.clone(),
        };
        (worker, Handle { updates: sender, signals })
    }

    /// Lets the pod wait for its predecessors among `pods`.
    pub(super) fn set_manager(&mut self, pods: Weak<Pods>) {
        self.executor.pods = pods;
    }

    /// Runs until the pod is terminated and deleted from the API.
    pub async fn run(&mut self) {
        while !self.state.is_finished() && !self.observer.is_abandoned() {
            self.pass().await;
        }
    }

    async fn pass(&mut self) {
        if let Err(error) = Box::pin(self.observer.observe(&mut self.state)).await {
            tracing::warn!(pod = %self.state.pod().display(), %error, "cannot read the state of a pod from the container runtime");
            return tokio::time::sleep(FAILURE_PAUSE).await;
        }
        if self.signals.volumes_released.swap(false, Ordering::Relaxed) {
            self.state.volumes.forget();
        }
        // A set-up skips these, so none may stay that the state has forgotten.
        self.executor.volumes.mounted.retain(|name, _| self.state.volumes.is_mounted(name));
        if self.executor.are_files_damaged(self.state.pod()).await {
            self.state.volumes.invalidate();
        }

        let agenda = self.state.agenda(self.observer.now());
        if agenda.actions.is_empty() {
            return self.observer.wait(agenda.wait).await;
        }

        let begun = self.state.begin();
        let operation = if begun.seen.sandboxes.is_empty() { "create" } else { "sync" };
        let _timer = begun.was_syncing.then(|| POD_WORKER_SECONDS.timer(&[operation]));
        for action in &agenda.actions {
            // Boxed, so that a waiting worker is small.
            let outcome = Box::pin(self.execute(action, &begun)).await;
            if self.state.record(action, &begun, outcome, self.observer.now()).is_break() {
                break;
            }
        }
    }

    /// Executes an action until the state machine interrupts it. The status is kept current meanwhile.
    async fn execute(&mut self, action: &Action, begun: &Begun) -> Outcome {
        let interrupted = async {
            self.observer.until_interrupted(&mut self.state, action, begun).await;
            // What a cancelled call creates could appear after the pod has been cleaned up.
            drop(self.signals.calls.lock().await);
        };
        tokio::select! {
            // An action that is obsolete already does not begin.
            biased;
            () = interrupted => Outcome::Interrupted,
            outcome = self.executor.execute(action, begun) => outcome,
        }
    }
}
