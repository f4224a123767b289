//! Runs CPU-heavy work for clients on threads of low priority, so that Raft, health checks and cheap requests go first.

use std::num::NonZero;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio::sync::Notify;

use super::Erased;
use super::priority::set_niceness;
use crate::turns::Turns;

/// Such a thread gets about a tenth of a core that another thread wants too.
const NICENESS: i32 = 10;
const THREADS_PER_CORE: usize = 4;
const THREAD_IDLE_MAX: Duration = Duration::from_secs(2);

static CORES: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(1, NonZero::get));

/// Only its pool for blocking work is used.
static THREADS: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_current_thread();
    builder.thread_name("compute").max_blocking_threads(THREADS_PER_CORE * *CORES).thread_keep_alive(THREAD_IDLE_MAX);
    builder.on_thread_start(|| set_niceness(NICENESS)).build().expect("a runtime without drivers needs no resources")
});

struct Wakeup(Notify);

/// The number of cores, as the cgroup limits them. It is read once.
pub fn cores() -> usize {
    *CORES
}

/// Turns for heavy work. One party leaves a core free, and never has all turns.
pub fn turns() -> Turns {
    let each_max = (*CORES - 1).max(1);
    Turns::new(each_max + 1, each_max)
}

/// Runs `work`, which continues if the caller is cancelled. It should own its turn.
pub async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    *run_erased(Box::new(|| Box::new(work()))).await.downcast().expect("the result of this work")
}

/// Runs a future that computes for long between its awaits. If the caller is cancelled, it ends at its next await.
///
/// Each poll takes a turn of `party`. None is held while the future waits, perhaps for a lock of another party.
pub async fn poll<T: Send + 'static>(turns: &Turns, party: &str, mut work: BoxFuture<'static, T>) -> T {
    // With a single thread the clock may be simulated, and would run ahead of other threads.
    if Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
        return work.await;
    }

    let wakeup = Arc::new(Wakeup(Notify::new()));
    loop {
        let turn = turns.take(party).await;
        let waker = Waker::from(wakeup.clone());
        let runtime = Handle::current();
        let polled;
        (polled, work) = run(move || {
            // Timers, sockets and tasks belong to the caller's runtime.
            let _held = (turn, runtime.enter());
            (work.poll_unpin(&mut Context::from_waker(&waker)), work)
        })
        .await;
        match polled {
            Poll::Ready(output) => return output,
            Poll::Pending => wakeup.0.notified().await,
        }
    }
}

/// For new threads of the main runtime. They inherit the low priority if heavy work happens to start them.
pub fn restore_priority() {
    set_niceness(0);
}

fn run_erased(work: Box<dyn FnOnce() -> Erased + Send>) -> BoxFuture<'static, Erased> {
    let done = THREADS.spawn_blocking(work);
    done.map(|done| done.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))).boxed()
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::{getpid, getpriority_process};
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_a_long_computation() {
        let (finish, may_finish) = std::sync::mpsc::channel();
        let computation = async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            tokio::spawn(async move { finish.send(()).unwrap() });
            (may_finish.recv_timeout(Duration::from_secs(30)), getpriority_process(None).unwrap())
        };

        let (finished, niceness) =
            tokio::spawn(async { poll(&turns(), "a", computation.boxed()).await }).await.unwrap();
        assert_eq!(finished, Ok(()));
        assert_eq!(niceness, (getpriority_process(Some(getpid())).unwrap() + NICENESS).min(19));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn work_is_dropped_with_its_caller() {
        let (started, has_started) = oneshot::channel();
        let (alive, ended) = oneshot::channel::<()>();
        let work = async move {
            let _alive = alive;
            started.send(()).unwrap();
            std::future::pending::<()>().await;
        };
        let caller = tokio::spawn(async { poll(&turns(), "a", work.boxed()).await });

        has_started.await.unwrap();
        caller.abort();
        assert!(ended.await.is_err());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn every_poll_has_a_turn_and_a_waiting_future_has_none() {
        let turns = Arc::new(Turns::new(1, 1));
        let (started, has_started) = oneshot::channel();
        let (resume, resumed) = oneshot::channel();
        let inner = turns.clone();
        let outer = turns.clone();
        let work = async move {
            started.send(()).unwrap();
            resumed.await.unwrap();
            inner.try_take("b").is_none()
        };
        let caller = tokio::spawn(async move { poll(&outer, "a", work.boxed()).await });

        has_started.await.unwrap();
        drop(turns.take("b").await);
        resume.send(()).unwrap();
        assert!(caller.await.unwrap(), "the second poll had no turn");
    }
}
