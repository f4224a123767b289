//! Structured concurrency: the tree of all tasks. Only this module spawns tasks.
//!
//! A [`Scope`] owns tasks and child scopes. Stopping a scope notifies its tasks and waits for them, so that components
//! can stop in reverse order of their start. A long-lived task is supervised: after a panic it is restarted with
//! exponential backoff, and [`status`] reports it. `clippy.toml` forbids the other ways to start one.
//!
//! Tasks are boxed before they are spawned. Otherwise the runtime's task code is compiled several times for each caller.

#![expect(clippy::disallowed_methods, reason = "the module that others use instead")]

pub mod compute;
pub mod faults;
pub mod priority;
pub mod status;
mod supervisor;

use std::any::Any;
use std::cell::Cell;
use std::future::Future;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::gate::Gate;

/// Blocks this thread on a future, in synchronous code that is called by a task. Other tasks continue on other threads;
/// requires a multi-threaded runtime.
pub fn wait_here<T>(work: impl Future<Output = T>) -> T {
    tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(work))
}

/// A group of tasks that stop together. Clones are the same group.
#[derive(Clone)]
pub struct Scope {
    name: &'static str,
    stop: CancellationToken,
    tasks: TaskTracker,
    gate: Option<Gate>,
}

/// A scope that stops when it is dropped.
pub struct OwnedScope(Scope);

/// The result of blocking work, without its type.
type Erased = Box<dyn Any + Send>;

/// Duration of simulated blocking work: called before it for the delay, and after it for the time that it took.
pub type Pace = fn() -> Duration;

thread_local! {
    static PACE: Cell<Option<Pace>> = const { Cell::new(None) };
}

impl Scope {
    pub fn root(name: &'static str) -> Self {
        Self { name, stop: CancellationToken::new(), tasks: TaskTracker::new(), gate: None }
    }

    /// A group whose tasks, including those of child groups, are controlled by `gate`.
    pub fn behind(name: &'static str, gate: Gate) -> Self {
        Self { gate: Some(gate), ..Self::root(name) }
    }

    /// A group that stops with this one, or on its own.
    pub fn child(&self, name: &'static str) -> Self {
        Self { name, stop: self.stop.child_token(), tasks: TaskTracker::new(), gate: self.gate.clone() }
    }

    /// A child for the tasks that a supervised task starts. They stop when it panics, so its next run can start them again.
    pub fn owned_child(&self, name: &'static str) -> OwnedScope {
        OwnedScope(self.child(name))
    }

    /// Spawns a task that serves one connection or request, and that nobody misses after a panic.
    ///
    /// It should end soon after [`Scope::stopping`] returns.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, task.boxed(), |_| ());
    }

    /// Spawns a task that cannot be restarted alone. If it panics, [`status::vital_task_lost`] ends the process.
    pub fn spawn_vital(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, task.boxed(), status::lose);
    }

    fn spawn_boxed(&self, name: &'static str, task: BoxFuture<'static, ()>, on_panic: fn(&'static str)) {
        let scope = self.name;
        self.start(async move {
            if AssertUnwindSafe(task).catch_unwind().await.is_err() {
                tracing::error!(scope, task = name, "task panicked; please report this bug");
                on_panic(name);
            }
        });
    }

    fn start(&self, task: impl Future<Output = ()> + Send + 'static) {
        match self.gate.clone() {
            Some(gate) => drop(self.tasks.spawn(gate.pass(task))),
            None => drop(self.tasks.spawn(task)),
        }
    }

    /// Starts blocking work on the blocking thread pool. The returned future waits for the result.
    pub fn blocking<T: Send + 'static>(
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send + 'static {
        let done = Self::blocking_erased(Box::new(|| Box::new(work())));
        done.map(|result| *result.downcast().expect("the result of this work"))
    }

    fn blocking_erased(work: Box<dyn FnOnce() -> Erased + Send>) -> BoxFuture<'static, Erased> {
        let pace = PACE.get();
        let started = match pace {
            Some(pace) => Err((pace(), work)),
            None => Ok(tokio::task::spawn_blocking(work)),
        };
        Box::pin(async move {
            match started {
                Ok(started) => match started.await {
                    Ok(done) => done,
                    Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
                },
                Err((wait, work)) => {
                    tokio::time::sleep(wait).await;
                    let done = work();
                    tokio::time::sleep(pace.map_or(Duration::ZERO, |pace| pace())).await;
                    done
                }
            }
        })
    }

    /// From now on, tasks of this thread run blocking work inline, with a simulated duration.
    pub fn simulate_blocking(pace: Pace) {
        PACE.set(Some(pace));
    }

    /// Runs `work` immediately; in a simulation on a separate thread, because the simulated servers share one and some
    /// libraries have thread-local state.
    pub fn apart<T: Send>(work: impl FnOnce() -> T + Send) -> T {
        if PACE.get().is_none() {
            return work();
        }
        let done = std::thread::scope(|scope| scope.spawn(work).join());
        done.unwrap_or_else(|panicked| std::panic::panic_any(panicked))
    }

    /// Returns when the scope is told to stop.
    pub async fn stopping(&self) {
        self.stop.cancelled().await;
    }

    /// Tells all tasks to stop, without waiting for them.
    pub fn cancel(&self) {
        self.stop.cancel();
    }

    pub fn is_stopping(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Tells all tasks to stop and waits for them, up to `limit`. Returns whether all have ended.
    pub async fn stop(&self, limit: Duration) -> bool {
        self.stop.cancel();
        self.tasks.close();
        tokio::time::timeout(limit, self.tasks.wait()).await.is_ok()
    }
}

impl Deref for OwnedScope {
    type Target = Scope;

    fn deref(&self) -> &Scope {
        &self.0
    }
}

impl Drop for OwnedScope {
    fn drop(&mut self) {
        self.0.cancel();
    }
}
