//! The state of all supervised tasks of the process, for health checks, metrics and the watchdog.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::SetOnce;

use crate::metrics::{GaugeGuard, metrics};

metrics! { Both:
    TASKS: Gauge = "skiff_tasks" ["task"] "Number of supervised tasks and child processes.";
    FAILURES: Counter = "skiff_task_failures_total" ["task", "cause"]
        "Number of times that a task or child process had to be restarted, after an error or a crash.";
}

static REGISTERED: Mutex<BTreeMap<u64, Arc<Task>>> = Mutex::new(BTreeMap::new());
static NEXT_ID: AtomicU64 = AtomicU64::new(0);
static LOST: LazyLock<SetOnce<&'static str>> = LazyLock::new(SetOnce::new);

struct Task {
    name: &'static str,
    /// It has crashed and waits for its restart.
    is_down: AtomicBool,
    /// Counts the starts and ends of polls, so it is odd while the task occupies a thread.
    polls: AtomicU64,
}

/// Lists a task until it is dropped.
pub struct Registration {
    id: u64,
    task: Arc<Task>,
    _counted: GaugeGuard,
}

/// Finds tasks that do not return to the runtime: they are in a deadlock, an endless loop or a system call that hangs.
#[derive(Default)]
pub struct StallDetector {
    /// The polls that were running at the last call, by task.
    running: BTreeMap<u64, u64>,
}

/// Fails with the names of the tasks that have crashed and are not running again yet.
pub fn check() -> Result<(), String> {
    let down: BTreeSet<&str> =
        registered().values().filter(|task| task.is_down.load(Relaxed)).map(|task| task.name).collect();
    if down.is_empty() { Ok(()) } else { Err(format!("restarting after a crash: {}", Vec::from_iter(down).join(", "))) }
}

/// Waits until a task has panicked that the process cannot do without, and returns its name.
pub async fn vital_task_lost() -> &'static str {
    LOST.wait().await
}

pub(super) fn lose(name: &'static str) {
    // The first one is the cause.
    let _ = LOST.set(name);
}

fn registered() -> MutexGuard<'static, BTreeMap<u64, Arc<Task>>> {
    REGISTERED.lock()
}

impl Registration {
    pub fn new(name: &'static str) -> Self {
        let id = NEXT_ID.fetch_add(1, Relaxed);
        let task = Arc::new(Task { name, is_down: AtomicBool::new(false), polls: AtomicU64::new(0) });
        registered().insert(id, task.clone());
        Self { id, task, _counted: TASKS.with(&[name]).hold() }
    }

    pub fn name(&self) -> &'static str {
        self.task.name
    }

    /// Runs `work` where a [`StallDetector`] sees it.
    pub async fn observe<T>(&self, mut work: BoxFuture<'_, T>) -> T {
        let polls = &self.task.polls;
        poll_fn(|context| {
            let started = polls.load(Relaxed) | 1;
            polls.store(started, Relaxed);
            let polled = work.poll_unpin(context);
            polls.store(started + 1, Relaxed);
            polled
        })
        .await
    }

    /// An error has its cause outside, such as a port in use. Restarting the process would not help, so it stays live.
    pub fn failed(&self) {
        FAILURES.with(&[self.name(), "error"]).add(1);
    }

    pub fn crashed(&self) {
        FAILURES.with(&[self.name(), "crash"]).add(1);
        self.task.is_down.store(true, Relaxed);
        // A panic has skipped the end of its poll.
        self.task.polls.store(self.task.polls.load(Relaxed).next_multiple_of(2), Relaxed);
    }

    pub fn restarted(&self) {
        self.task.is_down.store(false, Relaxed);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        registered().remove(&self.id);
    }
}

impl StallDetector {
    /// The tasks that have been in one poll since the last call.
    pub fn stalled(&mut self) -> Vec<&'static str> {
        let before = std::mem::take(&mut self.running);
        let mut stalled = Vec::new();
        for (id, task) in registered().iter() {
            let polls = task.polls.load(Relaxed);
            if polls % 2 == 1 {
                self.running.insert(*id, polls);
                stalled.extend((before.get(id) == Some(&polls)).then_some(task.name));
            }
        }
        stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_is_stalled_only_within_one_poll() {
        let registration = Registration::new("stalls");
        let mut detector = StallDetector::default();
        let mut is_stalled = move || detector.stalled().contains(&"stalls");

        let work = async {
            assert!(!is_stalled());
            tokio::task::yield_now().await;
            assert!(!is_stalled(), "it has made progress");
            assert!(is_stalled());
        };
        registration.observe(work.boxed()).await;
        assert!(!is_stalled() && !is_stalled());
    }
}
