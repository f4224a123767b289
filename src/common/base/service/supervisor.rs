//! Restarts long-lived tasks with exponential backoff.

use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::status::Registration;
use super::{Scope, faults};
use crate::backoff::Backoff;
use crate::health::Fault;

const RESTART: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
/// So many failures in a row take over 10 s.
const LASTING_FAILURES_MIN: u32 = 7;
/// A task that runs for this long after its restart counts as recovered.
const RECOVERED_AFTER: Duration = Duration::from_secs(15);

static KEEPS_FAILING: Fault = Fault::error(
    "TaskKeepsFailing",
    "a task of skiff keeps failing",
    "Correct what the error names. skiff tries again by itself.",
);

/// How one run of a task has ended, other than by a panic.
enum Ended {
    /// The task has nothing more to do.
    Finished,
    /// It should have kept running.
    Early,
    Failed(String),
}

/// What happens to a running task when its scope stops.
#[derive(Clone, Copy, PartialEq)]
enum OnStop {
    Drop,
    Wait,
}

trait Restartable: Send {
    fn run(&mut self) -> BoxFuture<'_, Ended>;
}

struct FromFactory<M>(M);

struct WithState<S> {
    state: S,
    run: fn(&mut S) -> BoxFuture<'_, ()>,
}

impl<M, F, E> Restartable for FromFactory<M>
where
    M: FnMut() -> F + Send,
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Display,
{
    fn run(&mut self) -> BoxFuture<'_, Ended> {
        self.0().map(|result| result.map_or_else(|error| Ended::Failed(error.to_string()), |()| Ended::Early)).boxed()
    }
}

impl<S: Send> Restartable for WithState<S> {
    fn run(&mut self) -> BoxFuture<'_, Ended> {
        (self.run)(&mut self.state).map(|()| Ended::Finished).boxed()
    }
}

impl Scope {
    /// Runs the task that `make` returns, and a new one whenever that panics, fails or returns, until the scope stops.
    pub fn supervise<F, E>(&self, name: &'static str, make: impl FnMut() -> F + Send + 'static)
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + Send + 'static,
    {
        self.start_supervisor(name, Box::new(FromFactory(make)), OnStop::Drop);
    }

    /// Runs `run` until it returns or the scope stops. After a panic it runs again, with `state` as the panic left it.
    pub fn supervise_with<S: Send + 'static>(
        &self,
        name: &'static str,
        state: S,
        run: fn(&mut S) -> BoxFuture<'_, ()>,
    ) {
        self.start_supervisor(name, Box::new(WithState { state, run }), OnStop::Drop);
    }

    /// As [`Scope::supervise_with`], for a task that cleans up: it has to return soon after [`Scope::stopping`] does.
    pub fn supervise_to_end<S: Send + 'static>(
        &self,
        name: &'static str,
        state: S,
        run: fn(&mut S) -> BoxFuture<'_, ()>,
    ) {
        self.start_supervisor(name, Box::new(WithState { state, run }), OnStop::Wait);
    }

    fn start_supervisor(&self, name: &'static str, task: Box<dyn Restartable>, on_stop: OnStop) {
        self.start(supervise(self.clone(), Registration::new(name), task, on_stop).boxed());
    }
}

async fn supervise(scope: Scope, registration: Registration, mut task: Box<dyn Restartable>, on_stop: OnStop) {
    let name = registration.name();
    let mut failures = 0;
    loop {
        let started = Instant::now();
        let run = AssertUnwindSafe(async {
            tokio::select! {
                biased;
                ended = registration.observe(task.run()) => ended,
                never = faults::injected_panic(name) => match never {},
            }
        });
        let ended = tokio::select! {
            biased;
            ended = run.catch_unwind() => ended,
            () = scope.stopping(), if on_stop == OnStop::Drop => return,
        };

        failures = if started.elapsed() > RESTART.max { 1 } else { failures + 1 };
        match ended {
            Ok(Ended::Finished) => return,
            Ok(Ended::Early) => tracing::debug!(scope = scope.name, task = name, "task ended; restarting it"),
            Ok(Ended::Failed(error)) => {
                tracing::warn!(scope = scope.name, task = name, %error, "task failed; restarting it");
                registration.failed();
                if failures >= LASTING_FAILURES_MIN {
                    KEEPS_FAILING.raise_for(name, &error, RESTART.delay(failures) + RECOVERED_AFTER);
                }
            }
            Err(_) => {
                tracing::error!(
                    scope = scope.name,
                    task = name,
                    "task panicked; restarting it. Please report this bug"
                );
                registration.crashed();
            }
        }

        tokio::select! {
            biased;
            () = scope.stopping() => return,
            () = tokio::time::sleep(RESTART.delay(failures)) => registration.restarted(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::sync::mpsc;

    use super::*;
    use crate::service::status;

    #[tokio::test(start_paused = true)]
    async fn failed_tasks_restart_until_the_service_stops() {
        let scope = Scope::root("test");
        let runs = Arc::new(AtomicU32::new(0));
        let seen = runs.clone();
        scope.supervise("fails", move || {
            let run = seen.fetch_add(1, Ordering::SeqCst);
            async move { if run == 1 { panic!("intentional panic") } else { Err::<(), _>("on purpose") } }
        });
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert!(runs.load(Ordering::SeqCst) > 3);
        assert!(scope.stop(Duration::from_secs(1)).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_keeps_its_queue_across_a_panic_and_is_reported_meanwhile() {
        let scope = Scope::root("test");
        let (numbers, inbox) = mpsc::unbounded_channel::<u32>();
        let (outbox, mut quotients) = mpsc::unbounded_channel();
        scope.supervise_with("divides", (inbox, outbox), |(inbox, outbox)| {
            Box::pin(async {
                while let Some(number) = inbox.recv().await {
                    outbox.send(12 / number).unwrap();
                }
            })
        });

        [0, 4].into_iter().for_each(|number| numbers.send(number).unwrap());
        tokio::time::sleep(RESTART.min / 2).await;
        assert!(status::check().unwrap_err().contains("divides"));
        assert_eq!(quotients.recv().await, Some(3));
        assert!(!status::check().is_err_and(|down| down.contains("divides")));

        drop(numbers);
        assert_eq!(quotients.recv().await, None, "a task that returns is not restarted");
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_cleans_up_is_awaited() {
        let scope = Scope::root("test");
        let cleaned = Arc::new(AtomicU32::new(0));
        scope.supervise_to_end("cleans", (scope.clone(), cleaned.clone()), |(scope, cleaned)| {
            Box::pin(async {
                scope.stopping().await;
                tokio::time::sleep(Duration::from_secs(1)).await;
                cleaned.store(1, Ordering::SeqCst);
            })
        });

        assert!(scope.stop(Duration::from_secs(2)).await);
        assert_eq!(cleaned.load(Ordering::SeqCst), 1);
    }
}
