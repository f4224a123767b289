//! The threads that serve clients, one for each core. Each has a runtime of its own.
//!
//! A connection stays on its thread, and so do the connections to backends that its requests use. On a shared runtime
//! that steals work, a request changes cores and its threads wake each other, which lowers the request rate.

use std::cell::{Cell, OnceCell};
use std::io;
use std::sync::Arc;

use futures_util::FutureExt;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use skiff_base::service::Scope;

/// The threads come from the pool for blocking work, and have to leave some for translations.
const WORKERS_MAX: usize = 256;

thread_local! {
    static INDEX: Cell<usize> = const { Cell::new(0) };
    static CONNECTIONS: OnceCell<Arc<()>> = const { OnceCell::new() };
}

pub struct Workers(Vec<Worker>);

struct Worker {
    runtime: Handle,
    /// Each task of a connection holds a reference.
    connections: Arc<()>,
}

/// Returns the index of the worker that runs the caller.
pub fn current() -> usize {
    INDEX.get()
}

/// Counts a connection for the caller's worker until the result is dropped. An upgraded connection outlives its first task.
pub fn count_connection() -> Option<Arc<()>> {
    CONNECTIONS.with(|connections| connections.get().cloned())
}

impl Workers {
    /// When `scope` stops, the threads drop their tasks and end.
    pub fn start(scope: &Scope, count: usize) -> io::Result<Self> {
        let mut workers = Vec::new();
        for index in 0..count.clamp(1, WORKERS_MAX) {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let connections = Arc::new(());
            workers.push(Worker { runtime: runtime.handle().clone(), connections: connections.clone() });

            let scope = scope.clone();
            // The work starts without being awaited. The runtime catches the panics of its tasks.
            drop(Scope::blocking(move || {
                INDEX.set(index);
                CONNECTIONS.with(|own| _ = own.set(connections));
                runtime.block_on(scope.stopping());
            }));
        }
        Ok(Self(workers))
    }

    /// Never returns if a worker hangs or has ended.
    pub async fn ping(&self, scope: &Scope) {
        for worker in &self.0 {
            let (answer, answered) = oneshot::channel();
            {
                let _entered = worker.runtime.enter();
                #[expect(clippy::disallowed_methods, reason = "one answer")]
                scope.spawn("ping", async { _ = answer.send(()) });
            }
            if answered.await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Runs the task of a connection on the worker that has the fewest.
    pub fn spawn(&self, scope: &Scope, connection: impl Future<Output = ()> + Send + 'static) {
        let worker = self.0.iter().min_by_key(|worker| Arc::strong_count(&worker.connections));
        let worker = worker.expect("there is at least one worker");
        let counted = worker.connections.clone();
        // An async block would hold the large future twice.
        let task = connection.map(move |()| drop(counted));

        let _entered = worker.runtime.enter();
        #[expect(clippy::disallowed_methods, reason = "one connection")]
        scope.spawn("connection", task);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns the worker of a connection that lasts until the sender is dropped.
    async fn connect(workers: &Workers, scope: &Scope) -> (usize, oneshot::Sender<()>) {
        let (started, worker) = oneshot::channel();
        let (open, closed) = oneshot::channel();
        workers.spawn(scope, async {
            started.send(current()).unwrap();
            let _ = closed.await;
        });
        (worker.await.unwrap(), open)
    }

    #[tokio::test]
    async fn a_connection_goes_to_the_worker_with_the_fewest() {
        let scope = Scope::root("test").owned_child("workers");
        let workers = Workers::start(&scope, 3).unwrap();
        let short_lived = scope.child("connection");

        let first = connect(&workers, &scope).await;
        let second = connect(&workers, &short_lived).await;
        let third = connect(&workers, &scope).await;
        assert_eq!([first.0, second.0, third.0], [0, 1, 2]);

        drop(second);
        assert!(short_lived.stop(Duration::from_secs(30)).await);
        assert_eq!(connect(&workers, &scope).await.0, 1);
    }

    #[tokio::test]
    async fn an_upgraded_connection_still_counts() {
        let scope = Scope::root("test").owned_child("workers");
        let workers = Workers::start(&scope, 2).unwrap();
        let (upgraded, counted) = oneshot::channel();
        let first_task = scope.child("connection");
        workers.spawn(&first_task, async { upgraded.send(count_connection()).unwrap() });
        let _tunnel = counted.await.unwrap();

        assert!(first_task.stop(Duration::from_secs(30)).await);
        assert_eq!(connect(&workers, &scope).await.0, 1);
    }

    #[tokio::test]
    async fn a_ping_waits_for_a_worker_that_hangs() {
        let scope = Scope::root("test").owned_child("workers");
        let workers = Workers::start(&scope, 2).unwrap();
        let (release, released) = std::sync::mpsc::channel::<()>();
        workers.spawn(&scope, async move { _ = released.recv() });

        assert!(tokio::time::timeout(Duration::from_millis(100), workers.ping(&scope)).await.is_err());
        drop(release);
        workers.ping(&scope).await;
    }

    #[tokio::test]
    async fn connections_end_with_the_workers() {
        let scope = Scope::root("test").owned_child("workers");
        let workers = Workers::start(&scope, 1).unwrap();
        let (_, mut open) = connect(&workers, &scope).await;

        drop(scope);
        open.closed().await;
    }
}
