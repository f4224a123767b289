//! Starts a component again when its settings change, so that the component itself can treat them as constant.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use skiff_base::service::{OwnedScope, Scope};
use skiff_config::shared::Values;

const STOP_LIMIT: Duration = Duration::from_secs(10);

type Start<S, T> = Box<dyn FnMut(&Scope, &Arc<S>) -> T + Send + Sync>;

struct Component<S, T> {
    scope: Scope,
    name: &'static str,
    source: watch::Receiver<Arc<S>>,
    values_of: fn(&S) -> Values,
    start: Start<S, T>,
    /// The running tasks, and the values with which they were started.
    running: (OwnedScope, Values),
    result: watch::Sender<T>,
}

/// Calls `start` at once, and again whenever `values_of` the source has changed. Returns the latest result of `start`.
///
/// The tasks of the previous call are stopped first.
pub fn restarting<S: Send + Sync + 'static, T: Send + Sync + 'static>(
    scope: &Scope,
    name: &'static str,
    mut source: watch::Receiver<Arc<S>>,
    values_of: fn(&S) -> Values,
    mut start: impl FnMut(&Scope, &Arc<S>) -> T + Send + Sync + 'static,
) -> watch::Receiver<T> {
    let first = source.borrow_and_update().clone();
    let tasks = scope.owned_child(name);
    let (result, receiver) = watch::channel(start(&tasks, &first));

    let running = (tasks, values_of(&first));
    let component =
        Component { scope: scope.clone(), name, source, values_of, start: Box::new(start), running, result };
    scope.supervise_to_end(name, component, |component| Box::pin(component.follow()));
    receiver
}

impl<S, T> Component<S, T> {
    async fn follow(&mut self) {
        loop {
            let values_of = self.values_of;
            let used = &self.running.1;
            let has_changed = tokio::select! {
                Ok(_) = self.source.wait_for(|now| values_of(now) != *used) => true,
                () = self.scope.stopping() => false,
            };
            if !self.running.0.stop(STOP_LIMIT).await {
                tracing::warn!(component = self.name, "a component did not stop in time");
            }
            if !has_changed || self.scope.is_stopping() {
                return;
            }

            let now = self.source.borrow_and_update().clone();
            let tasks = self.scope.owned_child(self.name);
            self.result.send_replace((self.start)(&tasks, &now));
            self.running = (tasks, values_of(&now));
        }
    }
}
